//! The `holdfast` command: a local cluster (`up`, `down`), commands (`cli`), health (`status`), imports from
//! other servers (`import`), a second region (`standby`), point-in-time recovery (`restore`, `undo`,
//! `restore_point`, `backup`, `feed`), the offline log tool (`wal`), slots and recovery of a cluster
//! (`cluster`), damaged logs (`salvage`). It is a library, so that the tests run the same entry point.
//! Modules in layer order, lowest first.

/// Makes new files private to their owner.
mod permissions;
/// Wrappers for threads, time, connections and output, which a simulation can replace.
mod runtime;
/// Waits for a condition, and retries.
mod wait;
/// Text for terminals: tables, colours, values as redis-cli prints them.
mod print;
/// How the tools talk to servers.
pub mod client;
/// A progress bar for reading a log.
mod progress;
/// Records that Ctrl-C or SIGTERM was received.
mod interrupt;
/// Finds a cluster's archive, and asks the masters to bring it up to date.
mod archives;
/// The arguments with which `wal diff` identifies an accident for `undo`.
mod accident;
/// `holdfast wal`: the offline log tool.
mod wal;
/// `holdfast status`: the state of a running cluster.
mod status;
/// `holdfast config`: the settings of all members.
mod config;
/// `holdfast upgrade`: finishes an upgrade.
mod upgrade;
/// `holdfast import`: copies keys into a cluster.
mod import;
/// `holdfast standby`: a second cluster that follows this one, and takes over.
mod standby;
/// `holdfast restore` and `holdfast undo`: bring back a past point in time, or what an accident has removed.
mod restore;
/// `holdfast restore-point`: names the present point in time.
mod restore_point;
/// `holdfast backup`: one backup of a running cluster.
mod backup;
/// `holdfast archive`: makes the masters check and repair their archive.
mod archive_repair;
/// `holdfast feed`: every change as a line of JSON.
mod feed;
/// `holdfast cluster`: migrates slots between masters, and recovers a cluster that has lost a majority for
/// good.
mod cluster;
/// `holdfast up` and `holdfast down`: a local cluster.
mod up;
/// `holdfast salvage`: repairs a damaged log, or lets its node go on without the lost part.
mod salvage;
/// `holdfast proxy`: forwards an application's connections to the master of a replica set.
mod proxy;
/// `holdfast cli`: sends commands.
mod cli;
/// The examples at the end of each command's help.
mod examples;
/// Manual pages and completions, for packages.
mod manuals;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

/// holdfast is a Redis whose acknowledged writes survive. It runs as one node, as a replica set with
/// automatic failover, or as a sharded cluster.
#[derive(Parser)]
#[command(name = "holdfast", bin_name = "holdfast", version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Start a replica set or a cluster on this machine, or start it again with its data
    Up(up::UpArguments),
    /// Stop the nodes that `up --detach` has started
    Down(up::DownArguments),
    /// Send one command, or get a prompt
    // As in `redis-cli`, -h names the host. A script that printed the help instead would seem to succeed.
    #[command(disable_help_flag = true, mut_arg("host", |it| it.short('h')), mut_arg("named_node", |it| it.short('u')))]
    Cli(cli::CliArguments),
    /// Show whether the nodes are healthy, how to fix any problems, and each node's role and lag
    Status(status::StatusArguments),
    /// Show or change the settings of all members
    Config(config::ConfigArguments),
    /// Finish an upgrade, when all members run the new version
    Upgrade(upgrade::UpgradeArguments),
    /// Run one node
    #[command(disable_help_flag = true, long_about = holdfast_server::lifecycle::start::HELP)]
    #[command(override_help = holdfast_server::lifecycle::start::HELP)]
    Server {
        /// A configuration file, and directives as options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Forward clients to the master of a replica set, and keep them connected when a member fails
    Proxy(Box<proxy::ProxyArguments>),
    /// Create a replica set or a cluster, add and remove nodes, move slots, recover from lost machines
    Cluster(cluster::ClusterArguments),
    /// Import data from Redis or Valkey, live or from files
    Import(Box<import::ImportArguments>),
    /// Make a backup of all data, as of one point in time
    Backup(backup::BackupArguments),
    /// Restore keys to a past point in time, from the archive, a backup or a quarantine
    Restore(Box<restore::RestoreArguments>),
    /// Restore what a flush or one client has deleted; `holdfast wal diff` prints the command
    Undo(Box<restore::UndoArguments>),
    /// Give the current point in time a name, for a later restore
    RestorePoint(restore_point::RestorePointArguments),
    /// Check the archive, and repair it
    Archive(archive_repair::ArchiveArguments),
    /// Find out what was changed, when and by whom, from the archive or a node's log
    Wal(wal::WalArguments),
    /// Print every change in the archive as a line of JSON, and wait for more
    Feed(feed::FeedArguments),
    /// Keep a standby up to date in another region, and let it take over
    Standby(Box<standby::StandbyArguments>),
    /// Repair the damaged log of a stopped node; first shows what would be lost
    Salvage(salvage::SalvageArguments),
    /// Write manual pages and completions into a folder
    #[command(hide = true)]
    WriteManuals { folder: PathBuf },
}

/// The definition of the whole command line, including the help texts.
fn command() -> clap::Command {
    examples::add_to(Arguments::command(), "")
}

/// Entry point of the `holdfast` command.
pub fn main() -> ExitCode {
    let args = holdfast_server::config::secrets::command_line();
    permissions::keep_new_files_private();
    if let [name, arguments @ ..] = &args[..]
        && Path::new(name).ends_with(holdfast_server::config::secrets::SERVER_NAME)
    {
        return holdfast_server::main(arguments.to_vec());
    }
    let verb = match command().try_get_matches_from(&args).and_then(|it| Arguments::from_arg_matches(&it)) {
        Ok(parsed) => parsed.verb,
        Err(error) if error.use_stderr() => {
            eprint!("{}", without_logins(error.to_string(), &args));
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };
    if !matches!(verb, Verb::Server { .. }) {
        allow_cold_data();
    }
    match run(verb) {
        Ok(code) => code,
        // The reader has closed the pipe, as `| head` does. That is no failure.
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            let text = without_logins(client::errors::chain_of(&error), &args);
            // If standard error cannot be written, the exit code still reports the failure.
            std::io::Write::write_all(&mut std::io::stderr(), format!("holdfast: {text}\n").as_bytes()).ok();
            ExitCode::FAILURE
        }
    }
}

/// Removes `USER:PASSWORD@` from the URLs of the command line that an error quotes.
fn without_logins(error: String, args: &[OsString]) -> String {
    let logins = args.iter().filter_map(|word| Some(word.to_str()?.split_once("://")?.1.rsplit_once('@')?.0));
    logins.fold(error, |error, login| error.replace(&format!("://{login}@"), "://"))
}

/// Runs a command line on the current host of a simulation. That works for `standby`, `salvage`, `cluster
/// recover`, `cluster accept-loss` and `restore --quarantine --rdb`.
///
/// # Errors
/// What the command would print as its error.
#[cfg(feature = "simulation")]
pub async fn run_simulated(line: &str) -> anyhow::Result<ExitCode> {
    let verb = Arguments::try_parse_from(line.split(' '))?.verb;
    holdfast_storage::platform::simulation::jobs::run(move || run(verb)).await
}

/// Lets a tool move data to nameless files once it has taken half of the available memory. So a tool
/// can restore or import whatever a node with `maxdata` holds on a machine of the same size.
fn allow_cold_data() {
    use holdfast_storage::types::cold::{self, Cooling};
    // `/tmp` is often in memory.
    let directory = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    cold::store().set_directory(Path::new(&directory));
    let bytes = holdfast_storage::platform::memory::available_memory_bytes() / 2;
    cold::store().set_cooling(Cooling::Above(bytes));
    cold::store().set_memory_limit(bytes / 2);
}

fn run(verb: Verb) -> anyhow::Result<ExitCode> {
    let done = match verb {
        Verb::Server { arguments } => return Ok(holdfast_server::main(arguments)),
        Verb::WriteManuals { folder } => permissions::as_started(|| manuals::write(command(), &folder)),
        Verb::Proxy(arguments) => proxy::proxy(*arguments),
        Verb::Up(arguments) => up::up(&arguments),
        Verb::Down(arguments) => up::down(&arguments),
        Verb::Cli(arguments) => return cli::cli(arguments),
        Verb::Status(arguments) => return status::status(&arguments),
        Verb::Config(arguments) => config::config(&arguments),
        Verb::Upgrade(arguments) => upgrade::upgrade(&arguments),
        Verb::Import(arguments) => import::import(&arguments),
        Verb::Standby(arguments) => return standby::standby(&arguments),
        Verb::Restore(arguments) => restore::restore(*arguments),
        Verb::Undo(arguments) => restore::undo(*arguments),
        Verb::Backup(arguments) => backup::backup(&arguments),
        Verb::Archive(arguments) => archive_repair::archive(&arguments),
        Verb::RestorePoint(arguments) if arguments.keep.is_some() => backup::kept_restore_point(&arguments),
        Verb::RestorePoint(arguments) => restore_point::restore_point(&arguments),
        Verb::Feed(arguments) => feed::feed(&arguments, &mut std::io::stdout().lock()),
        Verb::Cluster(arguments) => {
            cluster::cluster(&arguments, &mut std::io::stdin().lock(), &mut std::io::stdout().lock())
        }
        Verb::Wal(arguments) => wal::wal(&arguments, &mut std::io::stdout().lock()),
        Verb::Salvage(arguments) => salvage::salvage(&arguments, &mut std::io::stdout().lock()),
    };
    done.map(|()| ExitCode::SUCCESS)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let is_it = |cause: &std::io::Error| cause.kind() == std::io::ErrorKind::BrokenPipe;
    error.chain().any(|cause| cause.downcast_ref().is_some_and(is_it))
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::quoting;

    use super::*;

    #[test]
    fn no_two_options_of_a_command_have_the_same_name() {
        command().debug_assert();
    }

    /// The words that name each command that is shown.
    fn paths(command: &clap::Command, path: &[String]) -> Vec<Vec<String>> {
        let below = command.get_subcommands().filter(|below| !below.is_hide_set());
        let below = below.flat_map(|below| paths(below, &[path, &[below.get_name().to_owned()]].concat()));
        [path.to_vec()].into_iter().chain(below).collect()
    }

    #[test]
    fn every_help_fits_80_columns_and_ends_with_examples_that_are_accepted() {
        for path in paths(&command(), &[]) {
            let words = ["holdfast", "help"].into_iter().chain(path.iter().map(String::as_str));
            let help = command().term_width(80).try_get_matches_from(words).unwrap_err().to_string();
            assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
            let examples = help.rsplit_once("\nExample").expect(&help).1.trim_end().lines().skip(1);
            for line in examples {
                let line = line.replace("PLACE", "0123abcd/1:0-4096");
                let words = quoting::split(line.as_bytes()).unwrap().into_iter().map(String::from_utf8);
                let parsed = Arguments::try_parse_from(words.map(Result::unwrap));
                assert!(line.starts_with("  holdfast ") && parsed.is_ok(), "{line}: {:?}", parsed.err());
            }
        }
    }
}
