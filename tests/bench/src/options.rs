//! The command line of `holdfast-bench`.

use std::path::PathBuf;

use clap::Parser;

/// Runs redis-benchmark against holdfast and its peers in turn and prints the ratios of rate and of
/// server CPU per request
#[derive(Clone, Parser)]
#[command(name = "holdfast-bench", max_term_width = 100)]
pub struct Options {
    /// A server to compare with: valkey, redis, or the path of a program, which may be another build of
    /// holdfast. Repeat it for several; default: Valkey and the newest Redis. Sections other than single,
    /// pipelined, workers and front use only the first
    #[arg(long)]
    pub peer: Vec<String>,
    /// Runs of each server per test; the table shows the median of their ratios
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// Requests per run; four times as many in a pipeline, and fewer for LRANGE and MSET
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub requests: u64,
    /// Connections
    #[arg(long, default_value_t = 50)]
    pub clients: u32,
    /// Tests of redis-benchmark, separated by commas; default: redis-benchmark's own default list
    #[arg(long, value_delimiter = ',')]
    pub tests: Vec<String>,
    /// Requests sent at once on a connection; several values are separated by commas
    #[arg(long, value_delimiter = ',', default_value = "1,16")]
    pub pipeline: Vec<u32>,
    /// Number of different keys; with 0 redis-benchmark uses a single one
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Bytes of a value
    #[arg(long, default_value_t = 100)]
    pub value_size: u64,
    /// Run the servers as cluster nodes that own all slots
    #[arg(long)]
    pub cluster: bool,
    /// Instead, measure what clients see while a third of the slots moves to another master, on holdfast and
    /// on its peers
    #[arg(long)]
    pub moves: bool,
    /// Seconds of the measurement that --moves makes before slots move
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Measure all sections, and write a report with plots; see --docs
    #[arg(long)]
    pub all: bool,
    /// Measure only these sections of --all, separated by commas, and print the report
    #[arg(long, value_delimiter = ',')]
    pub section: Vec<String>,
    /// Measure only these rows of the section eviction, front, large, many-nodes or replica-set, separated by
    /// commas
    #[arg(long, value_delimiter = ',')]
    pub rows: Vec<String>,
    /// Directory for report.md and its plots; --all writes there (default: target/report), --section only if
    /// this is given
    #[arg(long)]
    pub docs: Option<PathBuf>,
    /// Factor for the amounts and durations of --all and --section; the goals apply to 1
    #[arg(long, default_value_t = 1.0)]
    pub scale: f64,
    /// Also measure a restart with 10 M keys (with --all or --section restart); takes some minutes and 8 GB
    /// of memory
    #[arg(long)]
    pub ten_million: bool,
    /// An older build of holdfast, with which the section large compares its counts of instructions
    #[arg(long)]
    pub baseline: Option<PathBuf>,
    /// Also write the table to this file
    #[arg(long)]
    pub out: Option<PathBuf>,
}

impl Options {
    /// The options of redis-benchmark, the same for all servers.
    pub fn load_options(&self, pipeline: u32) -> Vec<String> {
        let mut args = vec![
            "-n".to_owned(),
            self.requests.to_string(),
            "-c".to_owned(),
            self.clients.to_string(),
            "-P".to_owned(),
            pipeline.to_string(),
            "-d".to_owned(),
            self.value_size.to_string(),
        ];
        if self.keys > 0 {
            args.extend(["-r".to_owned(), self.keys.to_string()]);
        }
        args
    }
}
