//! The records of the group's log as sentences, for `holdfast wal dump`. No sentence contains a password or
//! the hash of a password.

use std::collections::BTreeSet;
use std::fmt::Display;

use holdfast_cluster::{Change, NodeRecord, WriteAck};
use holdfast_ids::{NodeId, SlotRange};
use holdfast_net::wire::body;
use openraft::{EntryPayload, LogId};

use super::log_store::{Group, Record};

/// The body of a record of the group's log as one line, without the hashes of passwords.
pub fn describe(record: &[u8]) -> String {
    let index = |entry: Option<LogId<u64>>| entry.map_or(0, |entry| entry.index);
    match body::decode::<Record>(record) {
        Err(error) => format!("metadata that cannot be read: {error}"),
        Ok(Record::Begin(Group { cluster, founder })) => {
            format!("this node {} cluster {cluster}", if founder { "founds" } else { "joins" })
        }
        Ok(Record::Vote(vote)) => format!("a vote in term {}", vote.leader_id().term),
        Ok(Record::Entry(entry)) => {
            let what = match &entry.payload {
                EntryPayload::Blank => "a leader begins".to_owned(),
                EntryPayload::Normal(change) => describe_change(&change.0),
                EntryPayload::Membership(members) => {
                    let voters = members.voter_ids().filter_map(|id| Some(members.get_node(&id)?.node()));
                    format!("the voters are {}", nodes(&voters.collect()))
                }
            };
            format!("entry {} of term {}: {what}", entry.log_id.index, entry.log_id.leader_id.term)
        }
        Ok(Record::Truncate(first)) => format!("the entries from {first} on are discarded"),
        Ok(Record::Purge(last)) => format!("the entries up to {} are in the snapshot", last.index),
        Ok(Record::Snapshot(it)) => {
            format!("a snapshot of the registry at entry {}", index(it.meta.last_log_id))
        }
        Ok(Record::Committed(committed) | Record::State { committed, .. }) => {
            format!("the entries up to {} are committed", index(committed))
        }
        Ok(Record::Synced(_)) => "a copy of the registry, received from another member".to_owned(),
    }
}

/// The name of a change, followed by what the change asks for. The log also contains changes that the
/// registry has refused, so a sentence does not prove that its change took effect.
pub(crate) fn describe_change(change: &Change) -> String {
    if let Change::Stamped { change, .. } = change {
        return describe_change(change);
    }
    // Only the name of the variant is taken from `Debug`, because the fields may contain secrets.
    let name: String = format!("{change:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
    match request_of(change) {
        Some(request) => format!("{name}: {request}"),
        None => name,
    }
}

fn request_of(change: &Change) -> Option<String> {
    Some(match change {
        Change::Found { cluster, node, .. } => format!("{} founds cluster {cluster}", member(node)),
        Change::AddNode { node, claims, .. } if claims.is_empty() => format!("add {}", member(node)),
        Change::AddNode { node, claims, .. } => format!("add {} with {}", member(node), ranges(claims)),
        Change::AdmitNode { node, .. } => format!("add {} in a vacant place", member(node)),
        Change::ForgetNode { node, by, .. } => {
            format!("remove node {} at the request of node {}", short(node), short(by))
        }
        Change::ResetNode { node, .. }
        | Change::LeaveCluster { node, .. }
        | Change::RemoveReplaced { node, .. } => format!("remove node {}", short(node)),
        Change::UpdateNode { node, address, zone, .. } => {
            format!("node {} runs at {} in zone {}", short(node), address.shown(), zone.0.escape_debug())
        }
        Change::AssignSlots { node, slots, .. } => {
            format!("give {} to the shard of node {}", ranges(slots), short(node))
        }
        Change::UnassignSlots { slots, .. } => format!("leave {} without an owner", ranges(slots)),
        Change::FlushSlots { node, .. } => format!("take all slots from the shard of node {}", short(node)),
        Change::MoveSlots { slots, from, source, to, target, .. } => format!(
            "move {} from shard {} (epoch {}) to shard {} (epoch {})",
            ranges(slots),
            short(from),
            source.epoch,
            short(to),
            target.epoch
        ),
        Change::Replicate { node, master, .. } => {
            format!("make node {} a replica of node {}", short(node), short(master))
        }
        Change::BeginElection { shard, expected, candidate, .. } => format!(
            "begin a failover of shard {}, whose master in epoch {} is node {}{}",
            short(shard),
            expected.epoch,
            short(&expected.master),
            candidate.map(|node| format!("; only node {} may win", short(&node))).unwrap_or_default()
        ),
        Change::Promote { shard, expected, master, .. }
        | Change::PromoteUnclean { shard, expected, master, .. } => format!(
            "make node {} the master of shard {} in epoch {}, after node {}",
            short(master),
            short(shard),
            expected.pending.unwrap_or(expected.epoch),
            short(&expected.master)
        ),
        Change::BeginHandover { shard, expected, to, .. } => format!(
            "hand shard {} over from node {} to node {}",
            short(shard),
            short(&expected.master),
            short(to)
        ),
        Change::AbortHandover { shard, .. } => format!("cancel the handover of shard {}", short(shard)),
        Change::AcceptLoss { shard, node, .. } => {
            format!("let node {} take over shard {} even if it lacks writes", short(node), short(shard))
        }
        Change::SetInSync { shard, to, .. } => {
            format!("the in-sync set of shard {} is {}", short(shard), nodes(to))
        }
        Change::SetVoters { to, .. } => format!("the voters are {}", nodes(to)),
        Change::SetLearners { to: Some(to), .. } => format!("the learners are {}", nodes(to)),
        Change::SetLearners { to: None, .. } => "every node is a member of the metadata group".to_owned(),
        Change::ConfirmVoters { voters_version, .. } => {
            format!("enough members know change {voters_version} of the voters")
        }
        Change::RetireFormerVoters { voters_version, .. } => {
            format!("change {voters_version} of the voters is finished")
        }
        Change::SetWriteAck { shard, write_ack, .. } => {
            let rule = match write_ack {
                WriteAck::Local => "its master has the write",
                WriteAck::InSync => "its in-sync set has the write",
            };
            format!("shard {} acknowledges a write when {rule}", short(shard))
        }
        Change::SetUncleanFailover { shard, allowed, .. } => {
            format!("unclean-failover of shard {} is {}", short(shard), if *allowed { "yes" } else { "no" })
        }
        Change::ReportDurations { node, durations, .. } => format!(
            "node {} has a node timeout of {} ms and a lease of {} ms",
            short(node),
            durations.node_timeout_ms,
            durations.lease_ms
        ),
        Change::ReportPlacement { node, placement: Some(placement) } => format!(
            "node {} is in availability zone {}{}",
            short(node),
            placement.zone.0.escape_debug(),
            if placement.is_preferred { ", which is preferred for masters" } else { "" }
        ),
        Change::ReportPlacement { node, placement: None } => {
            format!("node {} is in no availability zone", short(node))
        }
        Change::SetDrained { shard, is_drained: true } => format!("mark shard {} as drained", short(shard)),
        Change::SetDrained { shard, is_drained: false } => {
            format!("let shard {} receive slots again", short(shard))
        }
        Change::SetConfigEpoch { node, epoch, .. } => {
            format!("give epoch {epoch} to the shard of node {}", short(node))
        }
        Change::BumpEpoch { node, .. } => format!("give a new epoch to the shard of node {}", short(node)),
        Change::SkipEpochs { shard, above, .. } => {
            format!("raise the epoch of shard {} above {above}", short(shard))
        }
        Change::NoteLoss { after, .. } => format!("writes may have been lost after epoch {after}"),
        Change::SetSettings { settings, .. } => list(settings.iter().map(|(name, value)| match value {
            Some(value) => format!("set {name} to \"{}\"", value.escape_debug()),
            None => format!("remove {name}"),
        })),
        Change::SetUsers(change) => list(change.users.iter().map(|(name, rules)| {
            format!("{} user {}", if rules.is_some() { "set" } else { "delete" }, name.escape_debug())
        })),
        Change::ReportLogins { node, logins, .. } => format!(
            "node {} reports the passwords of these users: {}",
            short(node),
            list(logins.keys().map(|name| name.escape_debug()))
        ),
        Change::SetSuccessor { to: Some(to), .. } => format!(
            "cluster {} at {} has replaced this cluster{}",
            to.cluster,
            to.address,
            if to.is_overruled { ", but an operator has overruled that" } else { "" }
        ),
        Change::SetSuccessor { to: None, .. } => "no other cluster has replaced this cluster".to_owned(),
        Change::SetPairRole { role, .. } => format!(
            "in term {} of its pair with cluster {}, this cluster {} writes",
            role.term,
            role.peer,
            if role.is_closed { "rejects" } else { "accepts" }
        ),
        Change::RaiseFormatLevel { level, .. } => format!("raise the format level to {level}"),
        // A change that is not listed is shown by its name alone, so that no secret is printed by accident.
        _ => return None,
    })
}

/// The first digits of an id, as the tools show them.
fn short(id: &impl Display) -> String {
    id.to_string().chars().take(8).collect()
}

fn list(items: impl Iterator<Item = impl Display>) -> String {
    let items = Vec::from_iter(items.map(|item| item.to_string()));
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

fn nodes(ids: &BTreeSet<NodeId>) -> String {
    list(ids.iter().map(short))
}

fn ranges(slots: &[SlotRange]) -> String {
    format!("slots {}", list(slots.iter()))
}

fn member(node: &NodeRecord) -> String {
    format!(
        "node {} ({}, zone {}, shard {})",
        short(&node.id),
        node.address.shown(),
        node.zone.0.escape_debug(),
        short(&node.shard)
    )
}
