//! The answers of all nodes of a cluster, and the rules that derive each node's state from them.

use holdfast_ids::Cause;
use holdfast_protocol::node_line::{Fields, NodeLine};

use super::info::{Info, Membership};
use crate::health::node_state::{NodeState, ReportedCause, Silence, Takeover, WriteStop};
use crate::health::report::AfterPowerCut;

/// A script that has run for longer than this is a problem, because the clients of its slots wait for it.
const SCRIPT_MS_MAX: u64 = 2000;

/// Why there is no report of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoAnswer {
    /// The node cannot be reached, or takes too long to answer.
    Silent,
    /// Its machine refuses the connection.
    NotListening,
    /// The process at the node's address refuses the password. That process may be a different node.
    OtherPassword,
    /// The node cannot be reached from here, but other nodes can reach it.
    CutOff,
    /// Another node answers at the node's address.
    AnotherNode,
}

/// The fields of a node's INFO and CLUSTER INFO.
pub type Answer = Result<Fields, NoAnswer>;

/// The information about one node: its line in the CLUSTER NODES output of the node that was queried first,
/// and the node's own answer.
pub(super) struct Report<'a> {
    pub line: &'a NodeLine,
    pub answer: &'a Answer,
    /// The parsed answer.
    pub info: Result<Info, NoAnswer>,
}

impl Report<'_> {
    /// Whether the node is running. A rejected password alone does not prove that, because an empty node at
    /// the same address would reject the password, too. So in that case the node that was queried first must
    /// also be in contact with this node.
    pub fn is_alive(&self) -> bool {
        match self.info {
            Ok(_) => true,
            Err(NoAnswer::OtherPassword) => !self.is_suspected(),
            Err(NoAnswer::CutOff) => !self.line.has("fail"),
            Err(NoAnswer::Silent | NoAnswer::NotListening | NoAnswer::AnotherNode) => false,
        }
    }

    /// Whether the node has not answered in time, although the asked node does not suspect it.
    pub fn is_late(&self) -> bool {
        matches!(self.info, Err(NoAnswer::Silent)) && !self.is_suspected()
    }

    /// Whether the node runs, but nothing else is known about it because it rejects the password.
    pub fn is_unchecked(&self) -> bool {
        matches!(self.info, Err(NoAnswer::OtherPassword)) && self.is_alive()
    }

    fn is_suspected(&self) -> bool {
        self.line.has("fail") || self.line.has("fail?")
    }

    fn silence(&self, no_answer: NoAnswer) -> Silence {
        match no_answer {
            NoAnswer::AnotherNode => Silence::AnotherNode,
            _ if self.line.has("fail") => Silence::Failed,
            NoAnswer::CutOff => Silence::CutOff,
            NoAnswer::OtherPassword if self.is_suspected() => Silence::UnheardAndOtherPassword,
            NoAnswer::OtherPassword => Silence::OtherPassword,
            NoAnswer::Silent | NoAnswer::NotListening => Silence::NoAnswer,
        }
    }
}

/// What is known about a replica's master.
#[derive(Clone, Copy)]
enum Master<'a> {
    /// The master has given this report.
    Answers(&'a Info),
    /// The master runs, but gives no report.
    Hidden,
    /// The master has not answered in time, but the asked node does not suspect it. It may only be slow.
    Late,
    /// The master seems to be gone, but the voters have not marked it as failed. No election begins before
    /// they do.
    Missing,
    /// The voters have marked the master as failed.
    Failed,
}

/// The reports of all nodes.
pub(super) struct Reports<'a> {
    pub nodes: Vec<Report<'a>>,
    /// The IDs of the metadata group's voters. A lone node has none.
    pub voters: Vec<&'a str>,
}

impl<'a> Reports<'a> {
    /// `answers` has one answer for each of `lines`.
    pub fn new(lines: &'a [NodeLine], answers: &'a [Answer], voters: Vec<&'a str>) -> Self {
        let report = |(line, answer): (&'a NodeLine, &'a Answer)| Report {
            line,
            answer,
            info: answer.as_ref().map(Info::parse).map_err(|no_answer| *no_answer),
        };
        Self { nodes: lines.iter().zip(answers).map(report).collect(), voters }
    }

    pub fn of(&self, id: &str) -> Option<&Report<'a>> {
        self.nodes.iter().find(|node| node.line.id == id)
    }

    fn infos(&self) -> impl Iterator<Item = &Info> {
        self.nodes.iter().filter_map(|node| node.info.as_ref().ok())
    }

    /// The number of voters that run and can vote.
    pub fn available_votes(&self) -> usize {
        let voters = self.voters.iter().filter_map(|id| self.of(id));
        voters
            .filter(|voter| voter.is_alive() && voter.info.as_ref().ok().is_none_or(|info| info.can_vote))
            .count()
    }

    /// Whether this many votes let the metadata group decide.
    pub fn is_quorum(&self, votes: usize) -> bool {
        self.voters.is_empty() || votes * 2 > self.voters.len()
    }

    /// Whether any node names a metadata leader that runs.
    fn has_leader(&self) -> bool {
        let mut leaders = self.infos().filter_map(|info| self.of(info.metadata_leader.as_ref()?));
        self.voters.is_empty() || leaders.any(Report::is_alive)
    }

    /// What its master says about the replica with this ID. A former master that is cut off still reports on
    /// its replicas, and must be ignored.
    fn membership_of(&self, id: &str) -> Option<&Membership> {
        let master = self.of(self.of(id)?.line.master.as_ref()?)?;
        master.info.as_ref().ok()?.replicas.get(id)
    }

    /// Whether a master reports that the replica with this ID is out of its in-sync set.
    pub fn is_dropped(&self, id: &str) -> bool {
        matches!(self.membership_of(id), Some(Membership::Out(_)))
    }

    /// Returns what is known about the master of `node`, or `None` if `node` is not a replica.
    fn master_of(&self, node: &Report<'_>) -> Option<Master<'_>> {
        let Some(master) = self.of(node.line.master.as_ref()?) else { return Some(Master::Missing) };
        Some(match &master.info {
            Ok(info) => Master::Answers(info),
            Err(_) if master.is_alive() => Master::Hidden,
            Err(_) if master.line.has("fail") => Master::Failed,
            Err(_) if master.is_late() => Master::Late,
            Err(_) => Master::Missing,
        })
    }

    /// The state of `node`.
    pub fn state_of(&self, node: &Report<'_>) -> NodeState {
        let membership = self.membership_of(&node.line.id);
        let info = match &node.info {
            Ok(info) if info.hangs => return NodeState::Hangs,
            Ok(info) => info,
            Err(no_answer) => {
                let absence = if let Some(Membership::Out(absence)) = membership {
                    Some(absence.clone())
                } else {
                    None
                };
                return NodeState::NoReport(node.silence(*no_answer), absence);
            }
        };
        let master = self.master_of(node);
        match master {
            Some(Master::Hidden) if info.is_link_up == Some(false) => NodeState::LinkDown,
            Some(Master::Hidden) => state_by_own_report(info),
            _ if let Some(state) = state_if_not_serving(node.line, info, master) => state,
            None => state_of_master(node.line, info),
            Some(Master::Answers(master)) => state_beside_master(info, master, membership),
            Some(master) => self.state_without_master(node.line, info, master),
        }
    }

    /// The state of a replica whose master gives no report. The replica's own report decides.
    fn state_without_master(&self, line: &NodeLine, info: &Info, master: Master<'_>) -> NodeState {
        let has_all_writes = !info.may_lack_writes || info.after_power_cut == Some(AfterPowerCut::Synced);
        NodeState::MasterGone(match master {
            Master::Late if has_all_writes => return state_by_own_report(info),
            Master::Late => return NodeState::OutOfSync(None),
            _ if !info.is_in_sync => Takeover::OutOfSync,
            _ if !self.is_quorum(self.available_votes()) => Takeover::NoMajority,
            _ if line.has("nofailover") || info.lacks_new_connections => Takeover::Forbidden,
            _ if !has_all_writes => Takeover::OutOfSync,
            Master::Failed if self.has_leader() => Takeover::Expected,
            Master::Failed => Takeover::AwaitsLeader,
            _ => return state_by_own_report(info),
        })
    }
}

/// The state of a node of any role that has a fault of its own, or is cut off from its cluster.
fn state_if_not_serving(line: &NodeLine, info: &Info, master: Option<Master<'_>>) -> Option<NodeState> {
    if let Some(fault) = &info.log_fault {
        return Some(NodeState::TakesNoWrites(WriteStop::Log(fault.clone())));
    }
    // Every node reports that a master has failed. For that master's own replica, it is more useful to say
    // why the replica does not take over.
    let is_master_silent = master.is_some_and(|master| !matches!(master, Master::Answers(_)));
    let is_own_reason =
        |reason: &&ReportedCause| !(is_master_silent && reason.is_one_of(&[Cause::SlotFailed]));
    let Some(reason) = info.down_reason.as_ref().filter(is_own_reason) else {
        return line.has("fail").then_some(NodeState::UnheardByVoters);
    };
    Some(if info.is_refused_on_bus {
        // The different secret is the root cause. The reason that the node reports, for example a missing
        // majority, is only a consequence.
        NodeState::SecretDiffers
    } else if info.may_lack_writes && master.is_none() && reason.is_one_of(&[Cause::NoLease]) {
        NodeState::LacksWrites
    } else {
        NodeState::Down(reason.clone())
    })
}

/// The state of a node that serves and is not a replica.
fn state_of_master(line: &NodeLine, info: &Info) -> NodeState {
    if let Some(paused) = &info.pause {
        paused.clone()
    } else if info.longest_script_ms > SCRIPT_MS_MAX {
        NodeState::Busy { seconds: info.longest_script_ms / 1000 }
    } else if info.lacks_replicas && !line.slots.is_empty() {
        NodeState::TakesNoWrites(WriteStop::TooFewReplicas)
    } else if let Some(source) = &info.import_source {
        NodeState::TakesNoWrites(WriteStop::Import { source: source.clone() })
    } else {
        info.pair_state.clone().unwrap_or(NodeState::Ok)
    }
}

/// The state of a replica by its own report, whatever the state of its link.
fn state_by_own_report(info: &Info) -> NodeState {
    if info.acknowledges_locally {
        NodeState::Follows
    } else if info.is_in_sync {
        NodeState::InSync
    } else {
        NodeState::OutOfSync(None)
    }
}

/// The state of a replica whose master has answered, and has reported this `membership` of the replica.
fn state_beside_master(info: &Info, master: &Info, membership: Option<&Membership>) -> NodeState {
    /// The causes that a slow master produces in its healthy replicas.
    const LATENESS: [Cause; 4] = [Cause::Silent, Cause::Lag, Cause::LinkDown, Cause::Left];
    if master.hangs {
        return state_by_own_report(info);
    }
    // With `write-ack local` there is no in-sync set: writes wait for no replica, and any replica may take
    // over.
    match membership.filter(|_| !master.acknowledges_locally) {
        Some(Membership::InSync) if info.is_link_up == Some(false) && !master.is_slow_by_own_fault => {
            NodeState::LinkDown
        }
        Some(Membership::InSync) => NodeState::InSync,
        Some(Membership::Joining) => NodeState::Joining,
        Some(Membership::Out(absence))
            if master.is_slow_by_own_fault && absence.cause.is_one_of(&LATENESS) =>
        {
            NodeState::BehindSlowMaster
        }
        Some(Membership::Out(absence)) => NodeState::OutOfSync(Some(absence.clone())),
        None if info.is_link_up == Some(true) => NodeState::Follows,
        None => NodeState::LinkDown,
    }
}
