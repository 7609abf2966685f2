//! `holdfast restore`: restores keys as they were at a past point in time. The slots as of that time are
//! rebuilt in this program's memory, in rounds if they do not fit. The modules are listed in
//! layer order, lowest first.

/// Chooses the point in time, or explains why it cannot be restored.
mod point_in_time;
/// Selects the keys, and reads them from the archive.
mod reading;
/// Puts keys into a running cluster.
mod into_cluster;
/// Puts keys into a new data directory.
mod into_directory;
/// The checks that `--verify` makes in addition to restoring one point in time.
mod every_object;
/// The users and the configuration of a point in time.
mod setup;
/// Finds the keys that an unwanted flush or deletion has removed.
mod removed;
/// `holdfast undo`.
mod undo;
/// Adds the jobs that exist only in quarantined data to live queues.
mod queues;
/// Reads quarantined data.
mod quarantine;

use std::cell::Cell;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use clap::{ArgGroup, Args};
use holdfast_archive::catalog::Catalog;
use holdfast_archive::restore::{Rehearsal, bytes_to_read, rounds};
use holdfast_ids::SlotId;
use holdfast_server::platform::time::utc;
use holdfast_storage::platform::clock::wall_clock_ms;

use crate::archives::{ArchiveOptions, short};
use crate::client::servers::Servers;
use crate::print::{confirm, counted, grouped, print_line};
use crate::progress::new_bar;
use quarantine::Quarantine;
use reading::{Memory, Reading, Source as _, Wanted};
use setup::{Setups, Users};
pub use undo::{UndoArguments, undo};

/// Arguments of `holdfast restore`.
#[derive(Args)]
#[command(override_usage = "holdfast restore [OPTIONS] --into <HOST:PORT>\n       \
    holdfast restore [OPTIONS] <--dir <DIR>|--rdb <FILE>>\n       \
    holdfast restore [OPTIONS] <--verify|--show-config>")]
#[command(group = ArgGroup::new("target").args(["into", "dir", "verify", "show_config", "rdb"]).required(true))]
pub struct RestoreArguments {
    /// The point in time: '2026-12-23 14:02:59' (UTC, or with +01:00), -10m for ten minutes ago, or the name
    /// of a restore point or a backup. Default: the newest available
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// After a failover that lost writes: restore the shard's keys as its old master had them. `holdfast wal
    /// ls URL` shows the name to give here
    #[arg(long, value_name = "NAME", conflicts_with_all = ["until", "quarantine", "verify", "raise_tokens"])]
    lost_writes: Option<String>,
    /// Restore keys from a quarantine (data that a node has moved aside) instead of from an archive. Give the
    /// node's quarantine/ or wal/quarantine/, or a file or a folder in these. May be repeated
    #[arg(long, value_name = "PATH", conflicts_with_all = ["until", "dir", "verify", "show_config", "users", "raise_tokens", "archive"])]
    quarantine: Vec<PathBuf>,
    /// With --quarantine: treat lists that match this pattern as job queues, and add only the jobs that they
    /// have missed. May be repeated. Default: the target's at-least-once-keys
    #[arg(long, value_name = "PATTERN", requires = "quarantine", conflicts_with_all = ["replace", "rdb"])]
    queue: Vec<String>,
    /// With --quarantine: add a job even if an equal job is waiting in the queue
    #[arg(long, requires = "quarantine", conflicts_with_all = ["replace", "rdb"])]
    equal_jobs: bool,
    /// With --quarantine: write the keys to this new RDB file
    #[arg(long, value_name = "FILE", requires = "quarantine", conflicts_with_all = ["replace", "dry_run", "list_kept"])]
    rdb: Option<PathBuf>,
    /// With --quarantine and --replace: do not ask before keys are overwritten
    #[arg(long, requires = "quarantine")]
    yes: bool,
    /// Copy the keys into this running cluster or lone node. Keys that exist there stay as they are
    #[arg(long, value_name = "HOST:PORT")]
    into: Option<String>,
    /// Make a data directory with all slots, for `holdfast server --dir DIR`
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Rehearse: restore everything, compare it with newer slot snapshots, keep nothing. Exits with 1 on a
    /// difference
    #[arg(long, conflicts_with_all = ["pattern", "only"])]
    verify: bool,
    /// Print the masters' configuration without its secrets, and the names of the users
    #[arg(long)]
    show_config: bool,
    /// Restore missing users instead of keys; --only and --pattern then select users. A restore of all keys
    /// into another cluster restores the users even without this option
    #[arg(long, conflicts_with_all = ["dir", "verify", "show_config", "database", "list_kept", "raise_tokens"])]
    users: bool,
    /// Only keys that match this pattern, as SCAN's MATCH
    #[arg(long)]
    pattern: Option<String>,
    /// Restore only this key; may be repeated. In double quotes, as in '"a\xff"', the key may contain the
    /// escapes that holdfast prints
    #[arg(long, value_name = "KEY", conflicts_with = "pattern")]
    only: Vec<OsString>,
    /// Only keys of this database; may be repeated
    #[arg(long, value_name = "NUMBER", conflicts_with = "verify")]
    database: Vec<u8>,
    /// List in this file the keys that exist now and are left unchanged, one on each line
    #[arg(long, value_name = "FILE", conflicts_with_all = ["dir", "verify", "replace"])]
    list_kept: Option<PathBuf>,
    /// Also restore the old values of keys that exist now. Keys that did not exist then are never deleted
    #[arg(long, conflicts_with_all = ["dir", "verify"])]
    replace: bool,
    /// Show what would be restored, and change nothing
    #[arg(long, conflicts_with_all = ["dir", "verify"])]
    dry_run: bool,
    /// For a new cluster whose clients use HF.LOCK: make its fencing tokens begin above those of the old
    /// cluster
    #[arg(long, conflicts_with_all = ["verify", "dry_run", "pattern", "only"])]
    raise_tokens: bool,
    #[command(flatten)]
    memory: Memory,
    #[command(flatten)]
    from: ArchiveOptions,
}

/// Runs the restore, and prints the result.
///
/// # Errors
/// When the archive does not have the point in time or is damaged, or the target refuses keys.
pub fn restore(mut arguments: RestoreArguments) -> Result<()> {
    arguments.memory.apply_to_cold_files();
    if let Some(into) = &mut arguments.into {
        arguments.from.note_target(into)?;
    }
    let (arguments, login) = (&arguments, arguments.from.login());
    let servers = arguments.into.as_ref().map(|into| Servers::for_target(into, login)).transpose()?;
    let named_node = arguments.from.node.is_typed.then(|| arguments.from.node.data_address().ok()).flatten();
    // Use the source's clock to interpret a relative time such as `--until -10m`. Use the target's clock to
    // decide which keys have expired.
    let use_time_of = |address: Option<&String>| {
        address.into_iter().for_each(|address| crate::client::servers::use_time_of(address, login))
    };
    use_time_of(named_node.as_ref().or(arguments.into.as_ref()));
    let use_time_of_target = || use_time_of(arguments.into.as_ref().filter(|_| named_node.is_some()));
    if !arguments.quarantine.is_empty() {
        use_time_of_target();
        return from_quarantine(arguments, servers.as_ref());
    }
    // Check this here, because clap does not enforce `requires` when another option, such as --archive,
    // conflicts with the required option.
    ensure!(
        arguments.rdb.is_none(),
        "--rdb is only for --quarantine. To save an archive's keys, use --dir DIR"
    );
    let began = Instant::now();
    if let Some(directory) = &arguments.dir {
        into_directory::check(directory)?;
    }
    let target = arguments.into.as_ref().and_then(|address| into_cluster::cluster_at(address, login));
    let archive = arguments.from.open()?;
    let own = match &named_node {
        Some(address) => into_cluster::cluster_at(address, login),
        None if arguments.from.node.is_typed => None,
        // Do not assume that the operator wants the archived data of the --into cluster. That cluster may be
        // a new one that replaces the archived cluster.
        None if arguments.into.is_some() && arguments.until.is_none() && archive.catalogs.len() > 1 => None,
        None if arguments.into.is_some() => target,
        None => archive.running.filter(|_| arguments.verify || arguments.from.archive.is_none()),
    };
    let catalog = archive.meant(own)?;
    let is_named = arguments.from.cluster.is_some() || own == Some(catalog.cluster);
    // If the target has no archive, the operator cannot have meant the target's own history, so restoring
    // another cluster's data is not a mix-up.
    let is_harmless =
        || arguments.into.as_ref().is_some_and(|into| into_cluster::has_no_archive(into, login));
    ensure!(
        is_named || !arguments.replace || arguments.users || target == Some(catalog.cluster) || is_harmless(),
        "this data is from the cluster {0}, and the target does not report that it belongs to that cluster. To replace the target's keys anyway, add --cluster {0}",
        catalog.cluster
    );
    let chosen = match &arguments.lost_writes {
        Some(name) => point_in_time::choose_loss(&archive, catalog, name)?,
        None => point_in_time::choose(&archive, catalog, arguments.until.as_deref())?,
    };
    use_time_of_target();
    chosen.lines.iter().for_each(print_line);
    let is_newest = arguments.until.is_none() && arguments.lost_writes.is_none();
    let setups = Setups::read(&*catalog.objects, &chosen.cuts, is_newest);
    if arguments.show_config {
        return setups.show();
    }
    // Restore the users as of the point in time only if `--users` asks for that, because their passwords may
    // have been retired since. Otherwise use the newest users.
    let newest = Setups::newest(catalog);
    let reading = Reading {
        objects: chosen.catalog.objects.clone(),
        cuts: chosen.cuts,
        wanted: Wanted::new(arguments.pattern.as_deref(), &arguments.only),
        databases: arguments.database.clone(),
        database_count: setups.latest().ok().map(|setup| setup.databases),
        memory_bytes: arguments.memory.bytes(),
        is_partial_copy: Cell::default(),
    };
    let users = Users {
        wanted: &reading.wanted,
        replaces: arguments.replace,
        is_asked: arguments.users,
        is_dry: arguments.dry_run,
    };
    let mut of_users = Ok(());
    match (&servers, &arguments.dir) {
        (Some(servers), _) if arguments.users => users.restore(setups.latest()?, servers)?,
        (Some(servers), _) => {
            let options = into_cluster::RestoreOptions {
                replaces: arguments.replace,
                is_dry: arguments.dry_run,
                raises_tokens: arguments.raise_tokens,
            };
            into_cluster::restore(&reading, servers, options, arguments.list_kept.as_deref())?;
            // Restore users only into a different cluster. If users are missing in the same cluster, they
            // were deleted on purpose.
            let is_recovered = |into: &String| into_cluster::descends_from(into, login, catalog.cluster);
            if reading.is_all() && target != Some(catalog.cluster) && !arguments.into.iter().any(is_recovered)
            {
                let users = Users { replaces: false, ..users };
                let restored = newest.latest().and_then(|setup| users.restore(setup, servers));
                let are = if arguments.dry_run { "would be" } else { "are" };
                of_users = restored.with_context(|| {
                    format!("the keys {are} restored, but the users are not; to try only the users again, add --users")
                });
                print_line("The configuration is not restored; --show-config prints it");
            }
        }
        (None, Some(directory)) => {
            into_directory::restore(&reading, directory, arguments.raise_tokens, newest.latest().ok())?;
            if reading.is_all() {
                of_users = newest
                    .latest()
                    .map(drop)
                    .context("the directory has the keys, but no users: the users could not be restored");
            }
        }
        (None, None) => {
            setups.check()?;
            verify(&reading, chosen.catalog)?;
            match arguments.until {
                Some(_) => print_line(
                    "Other points in time were not checked. To check all of them, leave out --until",
                ),
                None => every_object::verify(chosen.catalog)?,
            }
            if arguments.until.is_none() && chosen.catalog.is_continuous() {
                check_age(&reading, chosen.catalog)?;
            }
        }
    }
    ensure!(
        !reading.is_partial_copy.get(),
        "these are NOT ALL KEYS: at that point in time the cluster was a standby whose copy was not complete"
    );
    of_users?;
    print_line(format!("It took {:.1} s", began.elapsed().as_secs_f64()));
    Ok(())
}

fn from_quarantine(arguments: &RestoreArguments, servers: Option<&Servers>) -> Result<()> {
    let wanted = Wanted::new(arguments.pattern.as_deref(), &arguments.only);
    let patterns = match servers.filter(|_| arguments.queue.is_empty() && !arguments.replace) {
        Some(servers) => queues::patterns_of(servers)?,
        None => arguments.queue.clone(),
    };
    let quarantine = Quarantine::read(&arguments.quarantine, wanted, arguments.database.clone(), patterns)?;
    if let Some(file) = &arguments.rdb {
        quarantine.write_file(file)?;
    }
    if let Some(servers) = servers {
        let run = |is_dry| {
            let options =
                into_cluster::RestoreOptions { replaces: arguments.replace, is_dry, raises_tokens: false };
            into_cluster::restore(&quarantine, servers, options, arguments.list_kept.as_deref())
        };
        if arguments.replace && !arguments.dry_run {
            run(true)?;
            confirm(arguments.yes, &mut std::io::stdin().lock(), &mut std::io::stdout())?;
        }
        run(arguments.dry_run)?;
        quarantine.queues.add_to(servers, arguments.equal_jobs, arguments.dry_run)?;
    }
    quarantine.check_whole()
}

/// Fails if a shard's archive ends over an hour ago: a stale archive must not pass `--verify`.
fn check_age(reading: &Reading, catalog: &Catalog) -> Result<()> {
    const AGE_MS_MAX: u64 = 3_600_000;
    let shards = catalog.shards();
    for cut in reading.cuts.iter().filter(|cut| shards[&cut.timeline.shard].is_none()) {
        let shard = short(cut.timeline.shard);
        let end = utc(cut.at_ms);
        let is_recent = wall_clock_ms().saturating_sub(cut.at_ms) < AGE_MS_MAX;
        ensure!(
            is_recent,
            "the archive of the shard {shard} ends at {end}, more than an hour ago: run holdfast status to see why"
        );
    }
    Ok(())
}

fn verify(reading: &Reading, catalog: &Catalog) -> Result<()> {
    let mut keys = 0;
    let mut compared = 0;
    reading.for_each_key(&mut |key| {
        keys += u64::from(key.database.is_selectable());
        Ok(())
    })?;
    let all: Vec<SlotId> = SlotId::all().collect();
    for timeline in
        catalog.timelines.iter().filter(|timeline| reading.cuts.iter().any(|cut| cut.timeline == timeline.id))
    {
        let Some(rehearsal) = Rehearsal::of(catalog, timeline)? else { continue };
        let cuts = std::slice::from_ref(&rehearsal.cut);
        let rounds = rounds(cuts, &all, reading.memory_bytes);
        let bar = new_bar(rounds.iter().map(|slots| bytes_to_read(cuts, slots)).sum());
        for slots in rounds {
            compared += rehearsal.compare(&reading.objects, &slots, &mut |bytes| bar.inc(bytes))?;
        }
        bar.finish_and_clear();
    }
    ensure!(!reading.cuts.is_empty(), "no shard is left to restore");
    let snapshots = match compared {
        0 => "there are no newer slot snapshots to compare with yet".to_owned(),
        _ => format!(
            "{} slots that were rebuilt from older slot snapshots and the log match their newest slot snapshots",
            grouped(compared)
        ),
    };
    print_line(format!(
        "{} restored, and every checksum of this point in time is correct; {snapshots}",
        counted(keys, "key")
    ));
    Ok(())
}
