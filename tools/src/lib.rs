//! The `holdfast` command: a local cluster (`up`, `down`), the state of a cluster (`status`), imports from
//! other servers (`import`), a second region (`standby`), past moments (`restore`, `undo`, `restore_point`,
//! `backup`, `feed`), the offline log tool (`wal`), slots and recovery of a cluster (`cluster`), damaged logs
//! (`salvage`). It is a library, so that the tests run the same entry point. Modules in layer order, lowest
//! first.

/// Makes new files private to their owner.
mod permissions;
/// Threads, time, connections and output, as far as a simulation replaces them.
mod runtime;
/// Text for terminals: tables, colours, values as redis-cli prints them.
mod print;
/// How the tools talk to servers.
pub mod client;
/// A progress bar for reading a log.
mod progress;
/// Notes Ctrl-C and SIGTERM.
mod interrupt;
/// Finds a cluster's archive, and asks the masters to bring it up to date.
mod archives;
/// The arguments with which `wal diff` identifies an accident for `undo`.
mod accident;
/// `holdfast wal`: the offline log tool.
mod wal;
/// `holdfast status`: the state of a running cluster.
mod status;
/// `holdfast import`: copies keys into a cluster.
mod import;
/// `holdfast standby`: a second cluster that follows this one, and takes over.
mod standby;
/// `holdfast restore` and `holdfast undo`: bring back a past moment, or what an accident has removed.
mod restore;
/// `holdfast restore-point`: names the present moment.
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
/// Manual pages and completions, for packages.
mod manuals;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

/// A Redis Cluster whose acknowledged writes survive.
#[derive(Parser)]
#[command(name = "holdfast", version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Start a local cluster or replica set and keep it running until Ctrl-C; started again, it comes back
    /// with its data
    Up(up::UpArguments),
    /// Stop a local cluster that runs in the background
    Down(up::DownArguments),
    /// Show the nodes of a running cluster: roles, slots, log positions, lag
    Status(status::StatusArguments),
    /// Move in from Redis or Valkey, live or from files; or copy keys from a backup that runs as a lone node
    Import(Box<import::ImportArguments>),
    /// Keep a second cluster up to date in another region, and let it take over
    Standby(Box<standby::StandbyArguments>),
    /// Bring back keys as they were at a past moment, from the archive or a backup; or from a quarantine
    Restore(Box<restore::RestoreArguments>),
    /// Bring back exactly what a flush or one writer has deleted; `holdfast wal diff` prints the command
    Undo(Box<restore::UndoArguments>),
    /// Make one backup of a running cluster, as of one moment
    Backup(backup::BackupArguments),
    /// Give the present moment a name in the archive, exactly over all shards
    RestorePoint(restore_point::RestorePointArguments),
    /// Have the masters read their whole archive, and repair what is wrong there
    Archive(archive_repair::ArchiveArguments),
    /// Print every change in the archive as a line of JSON, and wait for more
    Feed(feed::FeedArguments),
    /// Find out what was changed, when and by whom: reads the archive or a node's log, without changing it
    Wal(wal::WalArguments),
    /// Create a replica set or a cluster, add and remove nodes, move slots, or recover when a majority is
    /// lost
    Cluster(cluster::ClusterArguments),
    /// Let a stopped node whose log is damaged start again; first shows what would be lost
    Salvage(salvage::SalvageArguments),
    /// Write manual pages and completions into a folder
    #[command(hide = true)]
    WriteManuals { folder: PathBuf },
    /// Run one node: server [CONFIG] [--OPTION VALUE …]
    #[command(disable_help_flag = true, long_about = holdfast_server::lifecycle::start::HELP)]
    #[allow(rustdoc::broken_intra_doc_links, reason = "the comment is clap's help text")]
    Server {
        /// A configuration file, and directives as options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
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
    match run(Arguments::parse_from(args).verb) {
        Ok(code) => code,
        // The reader has closed the pipe, as `| head` does. That is no failure.
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("holdfast: {error:#}");
            ExitCode::FAILURE
        }
    }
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

fn run(verb: Verb) -> anyhow::Result<ExitCode> {
    let done = match verb {
        Verb::Server { arguments } => return Ok(holdfast_server::main(arguments)),
        Verb::WriteManuals { folder } => {
            permissions::as_started(|| manuals::write(Arguments::command(), &folder))
        }
        Verb::Up(arguments) => up::up(&arguments),
        Verb::Down(arguments) => up::down(&arguments),
        Verb::Status(arguments) => return status::status(&arguments),
        Verb::Import(arguments) => import::import(&arguments),
        Verb::Standby(arguments) => return standby::standby(&arguments),
        Verb::Restore(arguments) => restore::restore(&arguments),
        Verb::Undo(arguments) => restore::undo(&arguments),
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
    #[test]
    fn no_two_options_of_a_command_have_the_same_name() {
        <super::Arguments as clap::CommandFactory>::command().debug_assert();
    }
}
