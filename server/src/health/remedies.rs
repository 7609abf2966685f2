//! What an operator should do about a node that is not well.

use holdfast_ids::{Cause, FormatLevel};

use super::node_state::{NodeState, ReportedCause, Silence, Takeover, WriteStop};
use super::report::{AfterPowerCut, Node, POWER_CUT_PRICE};
use super::standby;

const START_MISSING_NODES: &str = "start the nodes that do not answer";
const RESTORE_MAJORITY: &str = "start the nodes that do not answer; if most of them are permanently lost, run holdfast cluster recover (docs/operations/runbook/majority-lost.md)";
const CHECK_NETWORK: &str = "check the network between the nodes, and this node's log";
const CHECK_SECRET: &str = "if this persists, check the node's log, its cluster-secret and the network between the nodes. If the nodes \
     check each other's certificates, also check the clock of the node's machine";
const READ_LOG: &str = "if the node has just started, wait. Otherwise see its log for the reason";

/// What is wrong with the node's state, and the remedy. `None` if the node is well. `nodes` is its whole
/// cluster.
pub(super) fn for_state(node: &Node, nodes: &[Node]) -> Option<(String, String)> {
    if node.is_well {
        return None;
    }
    match node.obstacle {
        Some(obstacle) if nodes.len() == 1 => {
            return Some((
                format!("it is empty, and does not join: {obstacle}"),
                obstacle.remedy().to_owned(),
            ));
        }
        Some(obstacle) if !node.is_alive => {
            let what = format!("{}. An empty node waits to take its place: {obstacle}", node.state);
            return Some((what, obstacle.remedy().to_owned()));
        }
        _ => {}
    }
    let remedy = match &node.state {
        NodeState::LacksWrites => &for_lacking_writes(node, nodes),
        NodeState::NoReport(Silence::AnotherNode, _) => &for_taken_address(node, nodes),
        NodeState::NoReport(_, _) if node.is_unchecked => {
            "correct its requirepass, or finish the change of the password (docs/operations/secret.md)"
        }
        NodeState::NoReport(Silence::CutOff, _) | NodeState::UnheardByVoters => CHECK_NETWORK,
        NodeState::NoReport(_, _) if node.is_late => {
            "the node is not marked as failed, so it may only be slow, paused by CLIENT PAUSE ALL, or at its limit of clients (maxclients): check its process, disk and network (docs/operations/runbook/slow.md). If it is down, start it"
        }
        NodeState::NoReport(_, _) => "start the node; if its disk or machine is lost, replace it",
        NodeState::Hangs => {
            "make the node's disk respond again. If a master's disk hangs for a long time, an in-sync replica takes over"
        }
        NodeState::WritesPaused | NodeState::AllPaused => {
            "wait for the end of CLIENT PAUSE, or send this node CLIENT UNPAUSE"
        }
        NodeState::Busy { .. } => "wait, or send this node SCRIPT KILL",
        NodeState::Down(ReportedCause::Known(Cause::SlotUnassigned)) => for_unassigned_slots(node, nodes),
        NodeState::Down(ReportedCause::Known(Cause::Minority)) if !do_most_voters_run(nodes) => {
            RESTORE_MAJORITY
        }
        // The node reports that it is in a minority although most voters are running. A node that has just
        // joined may not have heard from the voters yet.
        NodeState::Down(ReportedCause::Known(Cause::Minority)) => CHECK_SECRET,
        NodeState::Down(_) | NodeState::SecretDiffers if nodes.iter().all(|node| node.is_alive) => {
            CHECK_SECRET
        }
        NodeState::Down(_) | NodeState::SecretDiffers => START_MISSING_NODES,
        NodeState::TakesNoWrites(WriteStop::Switching | WriteStop::Superseded) => {
            return standby::closed(node);
        }
        NodeState::TakesNoWrites(WriteStop::Log(ReportedCause::Known(Cause::FilesDeleted))) => {
            "DO NOT STOP IT before another member or holdfast backup has its data: the node's files were deleted (docs/operations/runbook/files-deleted.md)"
        }
        NodeState::TakesNoWrites(WriteStop::Log(_) | WriteStop::UnknownRole(_)) => {
            "free space on its disk, or replace the disk"
        }
        NodeState::TakesNoWrites(WriteStop::TooFewReplicas) => {
            "start or add replicas, or lower min-replicas-to-write"
        }
        NodeState::TakesNoWrites(WriteStop::Import { .. }) => {
            "finish the import with holdfast import --switch, or abort it with --cancel (docs/operations/import-live.md)"
        }
        NodeState::MasterGone(takeover) => for_takeover(*takeover),
        NodeState::BehindSlowMaster => "repair its master; this replica then gets back in sync automatically",
        NodeState::OutOfSync(Some(absence))
            if absence.cause.is_one_of(&[Cause::Silent, Cause::Lag, Cause::Disk]) =>
        {
            "the replica gets back in sync once it can keep up: check its processor, disk and network (docs/operations/runbook/slow.md)"
        }
        NodeState::OutOfSync(_) | NodeState::Joining | NodeState::LinkDown => READ_LOG,
        NodeState::Ok | NodeState::Standby | NodeState::InSync | NodeState::Follows => return None,
    };
    Some((node.state.to_string(), remedy.to_owned()))
}

/// Whether no voter, or only a minority of the voters, is missing.
fn do_most_voters_run(nodes: &[Node]) -> bool {
    let voters = || nodes.iter().filter(|node| node.votes);
    nodes.iter().all(|node| node.is_alive)
        || 2 * voters().filter(|node| node.is_alive).count() > voters().count()
}

fn for_takeover(takeover: Takeover) -> &'static str {
    match takeover {
        Takeover::Expected => "no action is needed: this replica is about to take over",
        Takeover::AwaitsLeader => {
            "this replica takes over once the voters have elected a leader. If this persists, check the voters' disks and the network between them"
        }
        Takeover::NoMajority => RESTORE_MAJORITY,
        Takeover::Forbidden => {
            "start its master, or send this replica CLUSTER FAILOVER FORCE. The replica does not take over automatically, because it has replica-priority 0 or cluster-replica-no-failover, or because its new connections fail"
        }
        Takeover::OutOfSync => START_MISSING_NODES,
    }
}

fn for_unassigned_slots(node: &Node, nodes: &[Node]) -> &'static str {
    if nodes.len() == 1 {
        "the node is not in a cluster: form one with holdfast cluster create, or add the node to one with holdfast cluster add"
    } else if !node.is_of_replica_set {
        "give the slots a master: CLUSTER ADDSLOTSRANGE"
    } else if nodes.iter().any(|node| !node.slots.is_empty()) {
        // A member that is joining may not know the master yet.
        "if the node has just joined, wait. Otherwise see its log for the reason"
    } else {
        "the replica set has no master: run holdfast cluster create with all its members"
    }
}

/// The remedy for a member at whose address another node answers.
fn for_taken_address(gone: &Node, nodes: &[Node]) -> String {
    if nodes.iter().any(|new| new.is_alive && new.address == gone.address) {
        return format!(
            "if the new member has joined by itself (cluster-auto-join), no action is needed. If it was added by \
             a command, wait until it is in sync, then run holdfast cluster remove {}",
            gone.id
        );
    }
    // Without the option, a sharded cluster would get an empty master instead of the missing replica.
    let role = if gone.master.is_some() && !gone.is_of_replica_set { " --replica" } else { "" };
    let remedy = format!(
        "restore the node's directory. If the directory is lost, run CLUSTER FORGET {}, then holdfast cluster add{role}",
        gone.id
    );
    let mut members = nodes.iter().flat_map(|node| &node.stats).map(|stats| &stats.safety);
    match members.find(|member| member.format_level > u64::from(FormatLevel::FIRST.0)) {
        Some(member) => {
            format!("{remedy}. First install holdfast {}: an older version cannot join", member.version)
        }
        None => remedy,
    }
}

/// The remedy for a master that may lack its shard's newest writes.
fn for_lacking_writes(master: &Node, nodes: &[Node]) -> String {
    let members = || nodes.iter().filter(|node| node.master.as_ref() == Some(&master.id)).chain([master]);
    if members().any(|node| node.after_power_cut == Some(AfterPowerCut::Synced) && !node.is_never_promoted) {
        return "no action is needed: a member has synced every write, so the election will finish automatically".to_owned();
    }
    let choice = if members().any(|node| node.after_power_cut.is_some()) {
        format!("start the nodes that do not answer, or {POWER_CUT_PRICE}")
    } else {
        "start the nodes that have the newest writes; if their data are permanently lost, run".to_owned()
    };
    // Name the member with the longest log, because `accept-loss` is refused for any other.
    let fullest = members().max_by_key(|node| node.written_lsn).unwrap_or(master);
    format!("{choice}: holdfast cluster accept-loss {}", fullest.address)
}
