//! `holdfast cluster recover`: makes a new cluster from the surviving nodes when a majority of voters is
//! permanently lost. `holdfast_cluster::registry::recover` makes the new registry, and
//! `holdfast_raft::offline` writes it. This file talks to the operator.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::registry::recover::recover as recovered;
use holdfast_cluster::{NodeRecord, Registry};
use holdfast_ids::{ClusterId, NodeId};
use holdfast_raft::offline::OfflineGroup;
use holdfast_server::config::BUS_PORT_OFFSET;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::platform::{clock, files, random};

use super::show;
use crate::client::named_node::NamedNode;
use crate::client::nodes::parse_address;
use crate::print::confirm;

/// An abbreviated ID must have at least this many digits.
const PREFIX_MIN: usize = 4;

/// Arguments of `holdfast cluster recover`.
#[derive(Args)]
pub struct RecoverArguments {
    /// The directory of a surviving node, which must be stopped
    dir: PathBuf,
    /// The surviving nodes, each as an id, a prefix of an id, or HOST:PORT. This node need not be named. All
    /// other nodes are treated as lost
    #[arg(long, value_delimiter = ',', value_name = "NODE", conflicts_with_all = ["lost", "into"])]
    keep: Vec<String>,
    /// The nodes that are permanently lost. All other nodes are treated as survivors
    #[arg(long, value_delimiter = ',', value_name = "NODE", conflicts_with = "into")]
    lost: Vec<String>,
    /// Join the recovered cluster with this id, and keep the data. Use this on every survivor except the
    /// first, whose recovery prints the id
    #[arg(long, value_name = "CLUSTER")]
    into: Option<ClusterId>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Recover even though a majority of the voters is left
    #[arg(long)]
    force: bool,
}

/// Arguments of `holdfast cluster unfence`.
#[derive(Args)]
pub struct UnfenceArguments {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NamedNode,
}

pub(super) fn unfence(
    arguments: &UnfenceArguments,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<()> {
    let at =
        arguments.node.connect()?.fields(&["INFO", "safety"])?.remove("recovered_at").unwrap_or_default();
    ensure!(
        !at.is_empty(),
        "{} is not superseded by a recovered cluster, so this command has nothing to undo: check with \
         holdfast status",
        arguments.node.address()
    );
    writeln!(
        out,
        "This cluster was recovered at {at}: a new cluster was made there from some of its nodes. This \
         cluster lacks all data written to the new cluster since the recovery.\n\
         The recovered cluster is NOT BLOCKED: stop its nodes first, or both clusters will accept writes."
    )?;
    confirm(arguments.yes, input, out)?;
    arguments.node.connect()?.call::<()>(&["HF.UNFENCE"])?;
    Ok(writeln!(
        out,
        "The cluster accepts writes again. Some of its members were used for the recovered cluster: \
         replace them with empty nodes."
    )?)
}

pub(super) fn recover(
    arguments: &RecoverArguments,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<()> {
    crate::permissions::check_owner(&arguments.dir)?;
    let data = DataDir::open_offline(&arguments.dir)?;
    let me = data.identity().node;
    let mut group = OfflineGroup::open(&data.metadata(), data.boot())?;
    let now_ms = clock::wall_clock_ms();
    if group.known().registry.is_founded() {
        write!(out, "{}", show::known(group.known(), me, now_ms))?;
    } else {
        writeln!(out, "This node ({me}) has no record of any cluster.")?;
    }
    if let Some(cluster) = arguments.into {
        return join(arguments, &data, &mut group, cluster, input, out);
    }
    let known = group.known().clone();
    if arguments.keep.is_empty() && arguments.lost.is_empty() {
        writeln!(out, "\nNothing is changed. Name the nodes that are left (--keep) or lost (--lost).")?;
        return Ok(());
    }
    let surviving = surviving(&known.registry, me, arguments)?;
    ensure!(
        !surviving.iter().all(|node| known.registry.nodes[node].address.is_witness()),
        "only witnesses are left, and they have no data. Make a new replica set of empty nodes; `holdfast \
         restore` can then restore the keys from an archive or a backup"
    );
    let voters_kept = known.registry.voters.intersection(&surviving).count();
    ensure!(
        !known.has_quorum_with(&surviving) || arguments.force,
        "a majority of the voters is left ({voters_kept} of {}): start those voters, and the cluster continues automatically. Only a shard without a \
         member in sync stays down: for such a shard, start a member that was in sync. If that is impossible, --force makes a new cluster of the nodes that \
         are left; data that only the lost nodes held is then lost",
        known.registry.voters.len()
    );
    let mut cluster = ClusterId::default();
    random::fill(&mut cluster.0).context("cannot generate an id for the new cluster")?;
    let after = recovered(&known.registry, me, &surviving, cluster);
    write!(out, "{}", show::plan(&known, &after, now_ms))?;
    confirm(arguments.yes, input, out)?;
    let quarantined = back_up_metadata(&data)?;
    group.begin_group(me, &after.registry)?;
    writeln!(
        out,
        "\nDone. The old metadata is kept in {}.\nStart this node. On each other survivor, while it is stopped, run",
        quarantined.display()
    )?;
    writeln!(
        out,
        "  holdfast cluster recover DIR --into {cluster}\n\
         and start it. It joins with its data, and becomes a member of the new cluster."
    )?;
    for node in surviving.iter().filter(|node| **node != me) {
        writeln!(out, "  * {}", show::name(&known.registry, *node))?;
    }
    if after.registry.slots.assigned() < known.registry.slots.assigned() {
        writeln!(
            out,
            "Slots without an owner keep the cluster down (cluster-require-full-coverage): give them to a \
             master with\n  holdfast cli --node HOST:PORT CLUSTER ADDSLOTSRANGE first last\nThese slots start \
             empty."
        )?;
    }
    Ok(())
}

fn join(
    arguments: &RecoverArguments,
    data: &DataDir,
    group: &mut OfflineGroup,
    cluster: ClusterId,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<()> {
    if group.known().group.is_some_and(|group| group.cluster == cluster) {
        bail!("this node belongs to cluster {cluster} already: start it");
    }
    writeln!(
        out,
        "\nThis node leaves its cluster and waits, with its data, for the nodes of cluster {cluster}.\n\
         That cluster's recovery must have counted this node as a survivor (--keep, --lost), or this node \
         waits for ever.\nWhen this node follows its shard's new master, records that the master does not \
         hold are quarantined: they are moved aside, and stay readable."
    )?;
    confirm(arguments.yes, input, out)?;
    let quarantined = back_up_metadata(data)?;
    group.join_group(cluster)?;
    writeln!(out, "\nDone. The old metadata is kept in {}. Start this node.", quarantined.display())?;
    Ok(())
}

/// The surviving nodes, according to `--keep` or `--lost`. Fails when a name matches no node, or several.
fn surviving(registry: &Registry, me: NodeId, arguments: &RecoverArguments) -> Result<BTreeSet<NodeId>> {
    ensure!(
        registry.nodes.contains_key(&me),
        "this node is not a member of the cluster that its directory describes: recover on another \
         survivor, then run this command with --into on this node"
    );
    let named =
        |names: &[String]| names.iter().map(|name| find(registry, name)).collect::<Result<BTreeSet<_>>>();
    // Ignore names in `--keep` that match this node. Such a name may be ambiguous, because this node may have
    // the same address as a member that it replaces.
    let is_other = |name: &&String| !is_named(&registry.nodes[&me], name);
    let others = Vec::from_iter(arguments.keep.iter().filter(is_other).cloned());
    let keep = named(&others)?;
    let lost = named(&arguments.lost)?;
    ensure!(
        !lost.contains(&me),
        "this node cannot be among the lost nodes, because it becomes the first member of the new cluster"
    );
    if lost.is_empty() {
        return Ok(keep.into_iter().chain([me]).collect());
    }
    Ok(registry.nodes.keys().copied().filter(|node| !lost.contains(node)).collect())
}

fn is_named(node: &NodeRecord, name: &str) -> bool {
    let own = &node.address;
    // Under `tls-cluster`, the registry stores the TLS port, and the plain port can be derived from the bus
    // port.
    let ports = [own.port, own.bus_port.saturating_sub(BUS_PORT_OFFSET)];
    name == show::address(node)
        || parse_address(name)
            .is_ok_and(|(host, port)| [&own.ip, &own.hostname].contains(&&host) && ports.contains(&port))
}

fn find(registry: &Registry, name: &str) -> Result<NodeId> {
    let is_meant = |node: &&NodeRecord| {
        is_named(node, name) || name.len() >= PREFIX_MIN && node.id.to_string().starts_with(name)
    };
    let mut found = registry.nodes.values().filter(is_meant);
    match (found.next(), found.next()) {
        (Some(record), None) => Ok(record.id),
        (None, _) => bail!(
            "no node {name:?} in this registry (the list of members that this directory stores): give the \
             node's id, at least the first {PREFIX_MIN} digits of the id, or ip:port"
        ),
        (Some(_), Some(_)) => bail!("{name:?} matches more than one node: give the whole id"),
    }
}

/// Copies `metadata/` to `quarantine/metadata-<n>`, durably.
fn back_up_metadata(data: &DataDir) -> Result<PathBuf> {
    let from = data.metadata();
    let quarantined = data.quarantine_dir();
    let copy = || {
        let mut numbered = (1u32..).map(|number| quarantined.join(format!("metadata-{number}")));
        let to = numbered
            .find(|path| !matches!(files::exists(path), Ok(true)))
            .ok_or(std::io::ErrorKind::AlreadyExists)?;
        files::create_dir_all(&to)?;
        for name in files::list(&from)? {
            if !files::is_directory(&from.join(&name))? {
                let file = files::create_new(&to.join(&name))?;
                file.write_all_at(&files::read(&from.join(&name))?, 0)?;
                file.sync_all()?;
            }
        }
        files::sync_directory(&to).and_then(|()| files::sync_directory(&quarantined)).map(|()| to)
    };
    copy().with_context(|| format!("cannot keep a copy of {}", from.display()))
}
