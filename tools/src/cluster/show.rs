//! Output for the operator: what a node's directory contains about its cluster, and what the result of a
//! recovery would be.

use std::fmt::Write as _;

use holdfast_cluster::Registry;
use holdfast_cluster::registry::change::NodeRecord;
use holdfast_cluster::registry::recover::{Recovered, ShardOutcome};
use holdfast_ids::{NodeId, SlotRange};
use holdfast_raft::offline::KnownMetadata;
use holdfast_server::platform::time::utc;

use crate::print::{Colour, Painter, table};

/// Where clients reach a node.
pub fn address(record: &NodeRecord) -> String {
    record.address.shown()
}

/// A node's short ID with its address, for messages.
pub fn name(registry: &Registry, node: NodeId) -> String {
    let at = registry.nodes.get(&node).map(|record| format!(" ({})", address(record)));
    format!("{}{}", &node.to_string()[..8], at.unwrap_or_default())
}

fn ranges(slots: &[SlotRange]) -> String {
    let range = |range: &SlotRange| match (range.first.number(), range.last.number()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    };
    if slots.is_empty() { "none".into() } else { slots.iter().map(range).collect::<Vec<_>>().join(" ") }
}

fn ago(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s ago"),
        seconds @ 120..7200 => format!("{} min ago", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h ago", seconds / 3600),
        seconds => format!("{} days ago", seconds / 86_400),
    }
}

/// Describes the nodes, shards, epochs and in-sync sets that a node's directory records, and how old this
/// information is.
pub fn known(known: &KnownMetadata, me: NodeId, now_ms: u64) -> String {
    let registry = &known.registry;
    let mut text = String::new();
    let (term, entry) = known.last.unwrap_or_default();
    let _ = writeln!(
        text,
        "This node ({me}) knows cluster {} up to registry version {}, Raft entry {entry} of term {term}, \
         epoch {};\nthat entry was written {} ({}). Recover on the survivor with the highest term and, in \
         that term, the highest entry.\n",
        registry.cluster,
        registry.version,
        registry.current_epoch.0,
        utc(known.written_ms),
        ago(now_ms.saturating_sub(known.written_ms)),
    );
    if let Some(name) = registry.set_name() {
        let _ = writeln!(text, "The nodes are the replica set {name}.\n");
    }
    let plain = |text: String| (text, Colour::Plain);
    let row = |record: &NodeRecord| {
        let shard_config = registry.shards.get(&record.shard);
        let is_master = shard_config.is_some_and(|shard_config| shard_config.master == record.id);
        let in_sync = shard_config.is_some_and(|shard_config| shard_config.in_sync.contains(&record.id));
        let slots: Vec<SlotRange> = registry.slots.of_shard(record.shard).collect();
        let (role, copy) = match (is_master, in_sync) {
            _ if record.address.is_witness() => ("witness", "none"),
            (true, _) => ("master", "was in sync"),
            (false, true) => ("replica", "was in sync"),
            (false, false) => ("replica", "was behind"),
        };
        vec![
            plain(record.id.to_string()),
            plain(address(record)),
            plain(record.zone.0.clone()),
            plain(role.into()),
            plain(copy.into()),
            plain(if registry.voters.contains(&record.id) { "voter" } else { "" }.into()),
            plain(record.shard.to_string()[..8].into()),
            plain(shard_config.map(|shard_config| shard_config.epoch.0.to_string()).unwrap_or_default()),
            plain(if is_master { ranges(&slots) } else { String::new() }),
        ]
    };
    let mut records: Vec<&NodeRecord> = registry.nodes.values().collect();
    records.sort_by_key(|record| (record.shard, !registry.is_master(record.id), record.id));
    let rows: Vec<_> = records.into_iter().map(row).collect();
    let head = ["node", "address", "zone", "role", "copy", "votes", "shard", "epoch", "slots"];
    text.push_str(&table(Painter::for_stdout(), &head, &rows));
    text.push_str(
        "\nThe table shows the last state that this node has learnt. If the node was down or cut off while the others\n\
         kept running, it lacks the writes that they accepted in that time, even if it was in sync.\n",
    );
    text
}

/// Describes what the recovery would do with each shard, and which data may be lost.
pub fn plan(known: &KnownMetadata, after: &Recovered, now_ms: u64) -> String {
    let registry = &known.registry;
    let mut text = String::from("\nWhat the recovery does with each shard:\n");
    let mut is_behind = false;
    // Skip the witnesses of a replica set: each has an empty shard of its own.
    for shard in after.shards.iter().filter(|shard| registry.set_name().is_none() || !shard.slots.is_empty())
    {
        let outcome = match shard.outcome {
            ShardOutcome::Stays { master } => format!("stays with its master {}", name(registry, master)),
            ShardOutcome::TakenOver { from, by } => {
                format!("{} becomes master in place of {}", name(registry, by), name(registry, from))
            }
            ShardOutcome::TakenOverOutOfSync { from, by } => {
                is_behind = true;
                let moved_in = match SlotRange::list(registry.moved_in(shard.shard)) {
                    slots if slots.is_empty() => slots,
                    slots => {
                        format!(
                            "; so are ALL keys of slots {slots}, if these slots moved to the shard while the new master was away"
                        )
                    }
                };
                format!(
                    "{} becomes master in place of {}, OUT OF SYNC: acknowledged writes it had not received are LOST{moved_in}",
                    name(registry, by),
                    name(registry, from)
                )
            }
            ShardOutcome::Lost => "no member is left: its keys are LOST, its slots will have no owner".into(),
        };
        let _ =
            writeln!(text, "  {} slots {}: {outcome}", &shard.shard.to_string()[..8], ranges(&shard.slots));
    }
    let gone: Vec<String> = after.registry.forgotten.iter().map(|node| name(registry, *node)).collect();
    let _ = write!(
        text,
        "\nWhat may be lost:\n  * Decisions that a majority took without this node after {} ({}): promotions, slots, members, in-sync \
         sets.\n  * Writes that a lost master acknowledged after such a decision had marked the replica that now becomes master as out of sync;\n    \
         with `write-ack local` also writes that this replica had not received. In all other cases a replica in \
         sync has every acknowledged write.\n",
        utc(known.written_ms),
        ago(now_ms.saturating_sub(known.written_ms)),
    );
    if is_behind {
        text.push_str("  * Where a replica is marked OUT OF SYNC: every write that was acknowledged after the replica fell behind.\n");
    }
    let _ = write!(
        text,
        "\nThe nodes that are left become cluster {}. The nodes below can never join it with their data. If a majority of the\nold voters \
         still runs somewhere, it may continue to serve clients as the old cluster: make sure that these nodes are off.\n  {}\n",
        after.registry.cluster,
        if gone.is_empty() { "none".to_owned() } else { gone.join("\n  ") },
    );
    text
}
