//! `holdfast import`: brings keys into a running cluster, in one of three ways.
//!
//! | source | how | where |
//! |---|---|---|
//! | a server, with `--follow` | as its replica, while its clients continue to work, until a switch | `follow.rs` |
//! | files | as that server would load them | `files.rs` |
//! | a server | key by key, each as it is when it is read, so no client should write meanwhile | `copy.rs` |
//!
//! The first two ways need an empty target, and make it reject other writers until the import is complete.
//! The modules are listed in layer order, lowest first.

/// Copies a key in chunks, for a target that cannot read the source's DUMP payloads.
mod chunked_copy;
/// Copies the keys of one database.
mod copy;
/// Keeps fencing tokens increasing.
mod tokens;
/// Copies users.
mod users;
/// The masters of the import target.
mod target;
/// Copies the definitions of search indexes.
mod indexes;
/// FORMAT: an import stream's commands for each master, and its position.
mod batches;
/// Splits commands whose keys are on several masters of the target.
mod spread;
/// Applies the source's file and commands to the target.
mod replay;
/// Finds what an import key by key cannot copy, before it begins.
mod obstacles;
/// Notices slots that move at the source.
mod slot_moves;
/// An import from files.
mod files;
/// A queue of bytes on disk.
mod spool;
/// The replication connection to a master of the source.
mod psync;
/// An import stream: replicates one shard of the source.
mod stream;
/// Manages the replication streams from all shards of the source.
mod live;
/// Compares source and target.
mod compare;
/// Checks the source's Sentinels before the switch, and makes them forget the source afterwards.
mod sentinels;
/// FORMAT: keeps clients from writing to the source.
mod write_block;
/// The switch of writes from source to target.
mod switch;
/// `--switch` and `--cancel`, and opening the target when the source is lost.
pub(crate) mod control;
/// `--follow`.
mod follow;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;

use crate::client::connections::{Source, Target};
use crate::client::login::{Login, SourceLogin};
use crate::client::nodes::NodeClient;
use crate::client::partitioned::{Outcome, copy_parts};
use crate::client::retry::through_failovers;
use crate::client::servers::{Masters, Servers};
use crate::print::{counted, print_line};
use copy::{Copier, Counts};
use follow::Follow;
use obstacles::{Selection, Survey};
use replay::Tally;
use slot_moves::SlotWatch;
use switch::SwitchOptions;

/// Arguments of `holdfast import`.
#[derive(Args)]
pub struct ImportArguments {
    /// The source: redis://[USER@]HOST:PORT (any node of a cluster will do), rediss://…,
    /// sentinel://[USER@]HOST:PORT,…/NAME, HOST:PORT; or dump.rdb or appendonlydir, once for each shard
    #[arg(long, value_name = "SOURCE", num_args = 1.., required_unless_present_any = ["switch", "cancel"])]
    #[allow(rustdoc::broken_intra_doc_links, reason = "the comment is clap's help text")]
    from: Vec<String>,
    /// The target: any member of a replica set or of a cluster, or a lone node
    #[arg(long, visible_alias = "node", value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    #[arg(env = "HOLDFAST_NODE", hide_env_values = true)]
    to: String,
    /// Copy the source's users, too
    #[arg(long)]
    with_users: bool,
    /// With --follow, or when importing files: leave out the keys of this module type, or skip this command.
    /// `*` is a wildcard
    #[arg(long, value_name = "TYPE")]
    without: Vec<String>,
    /// Copy only keys that match this pattern, as SCAN's MATCH; not with --follow or from files
    #[arg(long, default_value = "*", conflicts_with = "follow")]
    pattern: String,
    /// Replace keys that the target has already; without this option they stay as they are
    #[arg(long, conflicts_with = "follow")]
    replace: bool,
    /// Copy into an empty target and follow the source's changes until the switch. Run again to resume
    #[arg(long, requires = "from", help_heading = LIVE)]
    follow: bool,
    /// Tell the running import to switch the writes to the target. With --follow: switch as soon as source
    /// and target have been compared
    #[arg(long, help_heading = LIVE)]
    switch: bool,
    /// End an import before its switch: the target is emptied, and both source and target accept writes
    #[arg(long, conflicts_with_all = ["follow", "switch"], help_heading = LIVE)]
    cancel: bool,
    /// A shell command that redirects the clients to the target. It runs as soon as the target accepts writes
    #[arg(long, value_name = "CMD", help_heading = LIVE)]
    on_switch: Option<String>,
    /// Roll back a switch that would pause writes for longer than this; default: 1s
    #[arg(long, value_name = "TIME", value_parser = parse_pause, help_heading = LIVE)]
    max_pause: Option<Duration>,
    /// After the switch from one server to a lone node or a replica set, make that server a replica of the
    /// target
    #[arg(long, help_heading = LIVE)]
    keep_source: bool,
    /// Directory that buffers the source's stream; default: the directory for temporary files
    #[arg(long, value_name = "DIR", help_heading = LIVE)]
    spool: Option<PathBuf>,
    #[command(flatten)]
    from_login: SourceLogin,
    /// Password of the Sentinels; better given in HOLDFAST_SENTINEL_PASSWORD
    #[arg(
        long,
        env = "HOLDFAST_SENTINEL_PASSWORD",
        hide_env_values = true,
        help_heading = "Login at the source"
    )]
    sentinel_password: Option<String>,
    #[command(flatten)]
    login: Login,
}

const LIVE: &str = "Importing while the source serves clients";

/// Reads `1.5`, `1.5s` or `500ms`.
pub(crate) fn parse_pause(text: &str) -> Result<Duration, &'static str> {
    let (number, unit) =
        text.strip_suffix("ms").map_or((text.trim_end_matches('s'), 1.0), |number| (number, 0.001));
    let seconds = number
        .parse()
        .ok()
        .map(|number: f64| number * unit)
        .filter(|seconds| (0.001..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("give a time from 1ms to 3600s, such as 500ms or 2s")
}

/// Runs the import, and prints the result.
///
/// # Errors
/// When anything was not copied, or the switch was not made. The text says what state both sides are in.
pub fn import(arguments: &ImportArguments) -> Result<()> {
    let ImportArguments { from, from_login, .. } = arguments;
    let has_terms = arguments.max_pause.is_some()
        || arguments.on_switch.is_some()
        || arguments.keep_source
        || arguments.spool.is_some();
    ensure!(
        arguments.follow || !has_terms,
        "--max-pause, --on-switch, --keep-source and --spool belong to the import with --follow, not to \
         this command. Start that import again with these options; it continues where it stopped"
    );
    let to = Servers::for_target(&arguments.to, &arguments.login)?;
    let source =
        |name: &str| Servers::parse(name, from_login.clone().into(), arguments.sentinel_password.as_deref());
    if arguments.cancel {
        return control::cancel(&target::Target::new(to)?, |noted| {
            source(from.first().map_or(noted, String::as_str))
        });
    }
    if arguments.switch && !arguments.follow {
        return control::ask_for_switch(&target::Target::new(to)?);
    }
    // The remaining time to live of a key is turned into a point in time, which the target judges by its
    // clock.
    to.use_their_time();
    let for_import = |to| -> Result<_> {
        let target = target::Target::new(to)?;
        Ok((
            target,
            Arc::new(Tally {
                without: arguments.without.clone(),
                reads_indexes: arguments.follow,
                ..Tally::default()
            }),
        ))
    };
    let paths: Vec<&Path> = from.iter().map(Path::new).collect();
    if paths.len() > 1 || paths[0].exists() || !from[0].contains(':') {
        let is_plain =
            !(arguments.follow || arguments.replace || arguments.with_users) && arguments.pattern == "*";
        ensure!(
            is_plain,
            "--follow, --pattern, --replace and --with-users need one server as the source, such as redis://HOST:PORT"
        );
        let (target, tally) = for_import(to)?;
        return files::import(&paths, &target, &tally);
    }
    let source = source(&from[0])?;
    if !arguments.follow {
        return copy_keys(arguments, &source, &to);
    }
    let (target, tally) = for_import(to)?;
    let max_pause = arguments.max_pause.unwrap_or(Duration::from_secs(1));
    let hook = arguments.on_switch.clone();
    let keeps_source = arguments.keep_source;
    let options = SwitchOptions { max_pause, hook, keeps_source, counts_keys: arguments.without.is_empty() };
    let spool = arguments.spool.clone().unwrap_or_else(std::env::temp_dir);
    tempfile::tempfile_in(&spool)
        .with_context(|| format!("cannot write to {}; --spool names another directory", spool.display()))?;
    Follow {
        source: Arc::new(source),
        target,
        tally,
        spool,
        options,
        with_users: arguments.with_users,
        switches: arguments.switch,
    }
    .run()
}

/// Copies the keys of all databases one by one, and prints how many were copied and how many were not. If the
/// source is a backup of one shard, only that shard's members of each partitioned sorted set are copied.
///
/// # Errors
/// When source and target are the same, when [`obstacles::check`] finds an obstacle, when one side does not
/// answer or refuses a command, and when there are keys that cannot be copied. Keys that were copied before
/// the error stay in the target.
fn copy_keys(arguments: &ImportArguments, from_servers: &Servers, to_servers: &Servers) -> Result<()> {
    let from = &from_servers.first()?;
    let to = &to_servers.first()?;
    let from_login = &from_servers.login;
    let to_login = &to_servers.login;
    let sources = Masters::ask(from, from_login)?;
    let is_from_cluster = sources.members.is_some();
    ensure!(!sources.addresses.is_empty(), "{from} knows no master with slots: name a member that has data");
    let is_to_cluster = Masters::ask(to, to_login)?.members.is_some();
    let from_processes = processes(&sources.addresses, from_login)?;
    let to_processes = through_failovers(|| processes(&to_servers.masters()?.addresses, to_login))?;
    ensure!(
        from_processes.is_disjoint(&to_processes),
        "{from} and {to} are the same node or cluster: nothing was changed"
    );
    let selection = Selection {
        pattern: &arguments.pattern,
        without: &arguments.without,
        with_users: arguments.with_users,
    };
    let slots = SlotWatch::begin(&sources, from_login)?;
    let slot_problem = || slots.as_ref()?.check().err().map(|error| format!("{error:#}"));
    let early_slot_problem = slot_problem();
    early_slot_problem.iter().for_each(|problem| print_line(format!("warning: {problem}")));
    let Survey { indexes: definitions, mut problems } =
        obstacles::check(&selection, &sources, from_servers, to_servers)?;
    // Users come first, so that a rule that the target rejects is found before the long copy.
    if arguments.with_users {
        print_line(users::copy_users(&mut from_servers.connect(&sources.asked)?, to_servers)?);
    }
    let mut counts = Counts::default();
    let mut parts = Outcome::default();
    let mut target = Target::new(to_servers);
    let mut libraries = BTreeMap::new();
    // Raise the tokens now, because the target also serves its clients if the copy fails halfway.
    let are_tokens_raised = raise_tokens(&sources, from_login, &target);
    for (host, port) in sources.addresses.clone() {
        let mut node = NodeClient::connect(&host, port, from_login)?;
        let changes_before = writes_of(&mut node);
        match crate::client::libraries::libraries(&mut node) {
            Ok(found) => libraries.extend(found.into_iter().filter(|_| arguments.pattern == "*")),
            Err(error) => {
                print_line(format!("warning: functions are not copied, if there are any: {error:#}"))
            }
        }
        let mut source = Source::connect(&host, port, from_login, !is_from_cluster)?;
        for database in source.databases()? {
            let target = target.database(database);
            source.select(database)?;
            Copier::new(&mut source, target, arguments.replace, &mut counts)
                .copy_all(&arguments.pattern)
                .context("the copy is incomplete. Remove the cause, and run the import again")?;
        }
        if !is_from_cluster && is_to_cluster {
            parts = copy_parts(&mut source, &mut target, &arguments.pattern, arguments.replace)?;
        }
        if writes_of(&mut node) != changes_before {
            print_line(format!(
                "warning: {} took writes during the copy, and the target may lack them. Stop its writers first, or use --follow (from holdfast: holdfast standby follow)",
                node.address
            ));
        }
    }
    // A slot that was half moved at the start may be whole by now, but the copy may still lack its keys.
    problems.extend(slot_problem().or(early_slot_problem));
    // Raise them again, because the source may have issued more tokens during the copy.
    if are_tokens_raised {
        raise_tokens(&sources, from_login, &target);
    }
    if !libraries.is_empty() {
        let load =
            |mut master| crate::client::libraries::load_libraries(&mut master, &libraries, arguments.replace);
        // If one master refuses the functions, the other masters must still get them.
        let loaded: Result<()> =
            target.with_masters(|all| Vec::from_iter(all.into_iter().map(load)).into_iter().collect());
        problems.extend(loaded.err().map(|error| format!("functions were not copied: {error:#}")));
    }
    match indexes::create(to_servers, definitions) {
        Ok(line) => line.iter().for_each(print_line),
        Err(error) => problems.push(format!("{error:#}")),
    }
    print_line(format!("{} copied from {from} to {to}", counted(counts.copied, "key")));
    if counts.kept > 0 {
        print_line(format!(
            "{} keys were there already and were not changed (--replace overwrites them)",
            counts.kept
        ));
    }
    parts.lines.iter().for_each(print_line);
    if parts.without_key > 0 {
        let text = format!(
            "{} members of partitioned sorted sets were not copied, because {to} does not have the keys of \
             these sets: import the backup of the shard that has their keys, then import this backup again. If \
             {to} has other values under these names, those values stay unless --replace is given",
            parts.without_key
        );
        // With a pattern this is not an error, because the operator may have left these sets out on purpose.
        if arguments.pattern == "*" { problems.push(text) } else { print_line(text) }
    }
    if !counts.refused.is_empty() {
        let kinds: Vec<String> = counts
            .refused
            .iter()
            .map(|(kind, refused)| {
                format!("{} of type {kind} (such as {:?}: {})", refused.count, refused.name, refused.reason)
            })
            .collect();
        problems.push(format!(
            "some keys were not copied, because the source or the target rejected them: {}",
            kinds.join(", ")
        ));
    }
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("; ")) }
}

/// Raises the target's fencing tokens above the source's, and returns whether that has succeeded. A failure
/// is a warning and not an error, because most applications use no locks, and a user who may only read and
/// write keys cannot access the tokens.
fn raise_tokens(sources: &Masters, login: &Login, target: &Target<'_>) -> bool {
    let highest_of = |node: Result<NodeClient>| {
        let mut node = node?;
        tokens::highest(&mut node).with_context(|| format!("cannot read the tokens of {}", node.address))
    };
    let raised = sources.connect(login).map(highest_of).collect::<Result<Vec<_>>>().and_then(|all| {
        let Some(highest) = all.into_iter().flatten().max() else { return Ok(()) };
        tokens::raise(target, highest).context("cannot raise the tokens of the target")
    });
    if let Err(error) = &raised {
        print_line(format!(
            "warning: the target may give lower fencing tokens than the source did. If you use HF.LOCK, \
             import again from the masters, as an administrator on both sides: {error:#}"
        ));
    }
    raised.is_ok()
}

/// A number that changes with each write to the server; `None` if the server reports none.
fn writes_of(node: &mut NodeClient) -> Option<String> {
    node.fields(&["INFO", "persistence"]).ok()?.remove("rdb_changes_since_last_save")
}

/// The `run_id` of each node's process, used to detect that two addresses are the same node.
fn processes(nodes: &[(String, u16)], login: &Login) -> Result<BTreeSet<String>> {
    let id = |(host, port): &(String, u16)| {
        let info = NodeClient::connect(host, *port, login)?.fields(&["INFO", "server"])?;
        info.get("run_id").cloned().with_context(|| format!("{host}:{port} reports no run_id"))
    };
    nodes.iter().map(id).collect()
}
