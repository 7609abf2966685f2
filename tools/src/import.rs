//! `holdfast import`: copies keys from any Redis or holdfast server into a running cluster, over their data
//! ports. The source can be an old Redis, or a backup that runs as a lone node. Each key is copied as it is
//! at the moment when it is read, so no client should write to the source meanwhile. The modules are listed
//! in layer order, lowest first.

/// Connections to the source and to the target.
mod connections;
/// Copies a key piece by piece, for servers that do not read each other's payloads.
mod pieces;
/// Copies partitioned sorted sets from the backups of a cluster's shards.
mod partitioned;
/// Copies the keys of one database.
mod copy;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;

use crate::login::Login;
use crate::nodes::{NodeClient, parse_address};
use crate::print::{counted, print_line};
use connections::{Source, Target, longest_argument};
use copy::{Copier, Counts};
use partitioned::{Outcome, copy_parts};

/// Arguments of `holdfast import`.
#[derive(Args)]
pub struct ImportArguments {
    /// Source of the keys: a lone Redis or holdfast server, or any node of a cluster
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    /// Target of the keys: any node of a cluster, or a lone node
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    to: String,
    #[command(flatten)]
    from_login: SourceLogin,
    #[command(flatten)]
    login: Login,
    /// Copy only keys that match this pattern, as SCAN's MATCH
    #[arg(long, default_value = "*")]
    pattern: String,
    /// Replace keys that the target has already; without this option they stay as they are
    #[arg(long)]
    replace: bool,
}

/// As [`Login`], which is for the target.
#[derive(Args, Clone)]
struct SourceLogin {
    /// Name of the user at the source; --user and the other options of Login are for the target
    #[arg(long, env = "HOLDFAST_FROM_USER")]
    from_user: Option<String>,
    /// Password of the source; better given in HOLDFAST_FROM_PASSWORD
    #[arg(long, env = "HOLDFAST_FROM_PASSWORD", hide_env_values = true)]
    from_password: Option<String>,
    /// As --tls, for the source
    #[arg(long)]
    from_tls: bool,
    /// As --cacert, for the source
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// As --cert, for the source
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// As --key, for the source
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
}

impl From<SourceLogin> for Login {
    fn from(source: SourceLogin) -> Self {
        Self {
            user: source.from_user,
            password: source.from_password,
            tls: source.from_tls,
            cacert: source.from_cacert,
            cert: source.from_cert,
            key: source.from_key,
        }
    }
}

/// Copies the keys of all databases, and prints how many were copied and how many were not. Of partitioned
/// sorted sets in a backup it copies the members that this backup has.
///
/// # Errors
/// When source and target are the same, when one of them does not answer or refuses a command, when the
/// target lacks a database that the source uses, and when there are keys that cannot be copied. Keys that
/// were copied before the error stay in the target.
pub fn import(arguments: &ImportArguments) -> Result<()> {
    let ImportArguments { from, to, .. } = arguments;
    let from_login = Login::from(arguments.from_login.clone());
    let (sources, is_from_cluster) = masters(from, &from_login)?;
    let (targets, is_to_cluster) = masters(to, &arguments.login)?;
    let from_processes = processes(&sources, &from_login)?;
    let to_processes = processes(&targets, &arguments.login)?;
    ensure!(
        from_processes.is_disjoint(&to_processes),
        "{from} and {to} are the same node or cluster: nothing was changed"
    );
    let longest = longest_argument(&targets, &arguments.login);
    let (mut counts, mut parts) = (Counts::default(), Outcome::default());
    let mut target = Target::new(to, &arguments.login, targets);
    for (host, port) in sources {
        let mut source = Source::connect(&host, port, &from_login, !is_from_cluster)?;
        for database in source.databases()? {
            let target = target.database(database)?;
            source.select(database)?;
            Copier::new(&mut source, target, arguments.replace, longest, &mut counts)
                .copy_all(&arguments.pattern)?;
        }
        if !is_from_cluster && is_to_cluster {
            parts = copy_parts(&mut source, &mut target, &arguments.pattern, arguments.replace)?;
        }
    }
    print_line(format!("{} copied from {from} to {to}", counted(counts.copied, "key")));
    if counts.kept > 0 {
        print_line(format!(
            "{} keys were there already and were not changed (--replace overwrites them)",
            counts.kept
        ));
    }
    parts.lines.iter().for_each(print_line);
    let mut problems = Vec::new();
    if parts.without_key > 0 {
        let text = format!(
            "{} members of partitioned sorted sets were not copied, because {to} does not have the keys of these sets: import the backup of the \
             shard that has their keys, then this one again. Where {to} has other values under these names, they stay, unless --replace is given",
            parts.without_key
        );
        // With a pattern, they may be members of sets that the operator has left out on purpose.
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
            "some keys were not copied, because one of the servers refused it: {}",
            kinds.join(", ")
        ));
    }
    match problems.is_empty() {
        true => Ok(()),
        false => bail!("{}", problems.join("; ")),
    }
}

/// The addresses of all nodes that have keys: the lone node itself, or the masters of its cluster. Also
/// returns whether it is a cluster.
fn masters(address: &str, login: &Login) -> Result<(Vec<(String, u16)>, bool)> {
    let (host, port) = parse_address(address)?;
    let mut node = NodeClient::connect(&host, port, login)?;
    if !node.is_in_cluster_mode()? {
        return Ok((vec![(host, port)], false));
    }
    let masters = node.cluster_nodes()?.into_iter().filter(|node| !node.slots.is_empty());
    Ok((masters.map(|node| (node.host, node.port)).collect(), true))
}

/// The `run_id` of each node's process. They tell whether two addresses are the same node.
fn processes(nodes: &[(String, u16)], login: &Login) -> Result<BTreeSet<String>> {
    let id = |(host, port): &(String, u16)| {
        let info = NodeClient::connect(host, *port, login)?.fields(&["INFO", "server"])?;
        info.get("run_id").cloned().with_context(|| format!("{host}:{port} reports no run_id"))
    };
    nodes.iter().map(id).collect()
}
