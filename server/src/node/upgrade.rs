//! Raises the format level: when an operator finishes an upgrade, and when a new cluster has formed.
//!
//! A member may be downgraded to the older version between the check and the change. No data is lost in that
//! case: the member cannot read the change, the other members reject its hello, and it never acknowledges a
//! record that it cannot read.

use std::sync::Arc;

use holdfast_cluster::Change;
use holdfast_ids::{FormatLevel, SLOT_COUNT, ShardId};
use holdfast_net::wire::frame::FrameKind;
use holdfast_replication::Handle;

use super::Node;
use crate::cluster::member_stats;
use crate::platform;

/// Pause after a failure, ms.
const AGAIN_MS: u64 = 1000;
/// How long a member may take to answer a request for its stats, in ms.
const STATS_MS_MAX: u64 = 10_000;
/// The name of the INFO field that shows [`unready_standby`]. Each master knows only the standbys of its own
/// shard.
pub const UNREADY_STANDBY_FIELD: &str = "upgrade_waits_for_standby";

/// Lets the whole cluster, or this lone node, write the newest formats.
///
/// # Errors
/// The text of the error reply: who is not ready, and what to do.
pub async fn finish(node: Arc<Node>) -> Result<(), String> {
    let level = FormatLevel::newest();
    if node.store.slots().format_level() >= level {
        return Ok(());
    }
    let refused = |why| format!("ERR {why}. Nothing was changed");
    if let Some(cluster) = &node.cluster {
        check_members(cluster, level).await.map_err(refused)?;
    }
    check_standbys(&node).map_err(refused)?;
    if let Some(cluster) = &node.cluster {
        cluster.propose(Change::RaiseFormatLevel { level }).await?;
    }
    use_level(&node, level).await.map_err(|why| format!("ERR {why}"))
}

async fn check_members(cluster: &Handle, level: FormatLevel) -> Result<(), String> {
    for member in cluster.view().nodes.iter().filter(|member| !member.myself) {
        let address = format!("{}:{}", member.record.address.ip, member.record.address.port);
        let silent =
            |why| format!("{address} does not answer ({why}): start it, or remove it from the cluster");
        let dialed = cluster.dial_server(member.record.id, FrameKind::NodeStats).await;
        let mut connection = dialed.map_err(|error| silent(error.to_string()))?;
        if connection.common_level < level {
            return Err(format!("{address} runs an older holdfast: upgrade it first"));
        }
        let stats = platform::within_ms(STATS_MS_MAX, member_stats::ask(&mut connection)).await.flatten();
        match stats.as_ref().and_then(|stats| stats.get(UNREADY_STANDBY_FIELD)) {
            Some(standby) if standby.is_empty() => {}
            Some(standby) => return Err(standby_is_not_ready(standby, &address)),
            None => return Err(silent("the node is starting, or hangs".to_owned())),
        }
    }
    Ok(())
}

/// Whether this node holds the newest stored state of a shard's standbys. A shard without slots counts too:
/// if a standby has not read from the shard since its slots migrated away, only that shard knows about the
/// standby.
fn has_notes(node: &Node) -> bool {
    node.cluster.as_ref().map_or(!node.is_replica(), |cluster| {
        let shard = node.store.shard_id();
        node.store.is_complete() && cluster.view().shards.iter().any(|listed| listed.id == shard)
    })
}

fn check_standbys(node: &Node) -> Result<(), String> {
    if !has_notes(node) {
        return Err(
            "this node does not know whether there is a standby: send the request to a master".to_owned()
        );
    }
    unready_standby(node).map_or(Ok(()), |standby| Err(standby_is_not_ready(&standby, "this node")))
}

/// The cluster id of a standby of this node's shard that could not read the newest formats.
pub fn unready_standby(node: &Node) -> Option<String> {
    let level = FormatLevel::newest();
    let notes =
        (node.store.slots().format_level() < level && has_notes(node)).then(|| node.standby_notes())?;
    let (id, _) = notes.needs.iter().find(|(_, needs)| needs.format_level < level.0)?;
    notes.role.standing.takes_writes().then(|| ShardId(id.0).to_string())
}

fn standby_is_not_ready(id: &str, known_by: &str) -> String {
    format!(
        "the standby {id} is not ready, as far as {known_by} knows: upgrade its nodes and its service, and finish the upgrade there first. If the standby is permanently gone, or that node has no slots any more, send each master HF.STANDBY FORGET {id}"
    )
}

async fn use_level(node: &Node, level: FormatLevel) -> Result<(), String> {
    let store = node.store.clone();
    let done =
        platform::spawn_blocking(move || store.use_format_level(level).map_err(|error| error.to_string()));
    done.await.map_err(|error| error.to_string())??;
    tracing::info!(%level, "switched this node to another format level, which determines the data formats \
     that it writes");
    Ok(())
}

/// Keeps a member at its cluster's format level. A new cluster that forms around this node gets the newest
/// level.
pub async fn follow(node: Arc<Node>) {
    let Some(cluster) = &node.cluster else { return };
    let mut views = cluster.view_changes();
    let mut unformed = None;
    let mut has_failed = false;
    loop {
        let registry = cluster.view().registry.clone();
        let slots = node.store.slots();
        if registry.is_founded() && registry.format_level != slots.format_level() {
            if let Err(error) = use_level(&node, registry.format_level).await {
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::warn!(error, "this node cannot record that the upgrade is finished; retrying");
                }
                platform::sleep_ms(AGAIN_MS).await;
            }
            continue;
        }
        // Every empty node founds a cluster. Such a cluster stays at the first level, because the node may
        // still join an older cluster.
        let assigned = registry.slots.assigned();
        if assigned == 0 && slots.key_count() == 0 && registry.nodes.keys().eq([&node.store.node_id()]) {
            unformed = Some(registry.cluster);
        } else if assigned == usize::from(SLOT_COUNT)
            && unformed.take() == Some(registry.cluster)
            && let level = FormatLevel::newest()
            && level > registry.format_level
        {
            let raised = async {
                check_members(cluster, level).await?;
                cluster.propose(Change::RaiseFormatLevel { level }).await
            };
            if let Err(why) = raised.await {
                tracing::warn!(
                    why,
                    "this new cluster keeps writing older data formats until you run `holdfast upgrade \
                     finish`"
                );
            }
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}
