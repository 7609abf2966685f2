//! CLUSTER MEET: decides which of two nodes joins the other's cluster, and keeps track of the handshake. A
//! node that is alone in its cluster and holds no keys can abandon that cluster. Two clusters are never
//! merged if each of them has several nodes or holds keys.

use alloc::string::String;
use alloc::vec::Vec;

use holdfast_ids::{ClusterId, NodeId};

use crate::gossip::message::JoinRequest;
use crate::registry::Registry;
use crate::registry::change::{NodeRecord, Refusal};

/// A MEET with a node that cannot be reached is retried for the node timeout, but at least for this long.
const UNREACHED_MS_MIN: u64 = 5000;
/// While no connection attempt has failed, a MEET gets at least this long. The peer may be slow, and a join
/// takes a dozen fsyncs.
const MEET_MS_MIN: u64 = 50_000;
/// An unanswered Meet is repeated after this time.
const REPEAT_MEET_MS: u64 = 500;
/// Pause before retrying to join the cluster that has admitted this node.
const JOIN_AGAIN_MS: u64 = 1000;
/// The maximum number of members that a Welcome message lists for the new node to contact.
const SEEDS_MAX: usize = 16;

/// A node to meet.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Target {
    /// Its address.
    pub ip: String,
    /// Its bus port.
    pub bus_port: u16,
}

#[derive(Clone, Debug)]
struct Meeting {
    target: Target,
    token: u64,
    /// When the first and the latest Meet message of this meeting were sent, or `None` while the meeting
    /// waits for its turn.
    sent_ms: Option<(u64, u64)>,
    /// Why the last attempt to connect failed.
    last_error: Option<String>,
    /// `cluster-auto-join` has begun this meeting, and will begin another one if this one fails.
    is_automatic: bool,
}

/// The cluster that this node joins.
#[derive(Clone, Debug)]
struct NewCluster {
    cluster: ClusterId,
    /// Members to contact.
    seeds: Vec<NodeRecord>,
    /// When the driver last failed to leave the old cluster's metadata group; `None` while it has not failed.
    failed_ms: Option<u64>,
}

/// A MEET in which the other cluster has already admitted this node. The MEET succeeds when this node finds
/// itself in that cluster's registry.
#[derive(Clone, Debug)]
struct Admission {
    target: Target,
    cluster: ClusterId,
    since_ms: u64,
}

/// The CLUSTER MEET handshakes ("meetings") that this node has in progress.
#[derive(Clone, Debug, Default)]
pub struct Joining {
    meetings: Vec<Meeting>,
    admission: Option<Admission>,
    /// The cluster that this node has decided to join. Until the node is a member of that cluster, it joins
    /// no other cluster and admits no node.
    joining: Option<NewCluster>,
}

/// How to answer a Meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The sender is a member already: welcome it.
    Welcome,
    /// The sender can join: propose it as a member.
    Admit,
    /// This node can join the sender's cluster: send the sender a Meet, which asks it to admit this node.
    AskBack,
    /// Neither node can join the other's cluster.
    Refuse,
    /// Do not answer now. Either the sender will ask again, or the answer to this node's own Meet is still to
    /// come.
    Ignore,
}

impl Joining {
    /// Begins to meet `target`, unless it is being met already. `token` identifies the answers.
    pub fn meet(&mut self, target: Target, token: u64) {
        if self.meetings.iter().all(|meeting| meeting.target != target) {
            self.meetings.push(Meeting {
                target,
                token,
                sent_ms: None,
                last_error: None,
                is_automatic: false,
            });
        }
    }

    /// Begins a MEET with a seed node whose cluster has a place for this node, unless this node is already
    /// meeting another node or joining.
    pub fn apply_at(&mut self, target: Target, token: u64) {
        if !self.has_meetings() && !self.is_joining() {
            self.meetings.push(Meeting {
                target,
                token,
                sent_ms: None,
                last_error: None,
                is_automatic: true,
            });
        }
    }

    /// Whether [`Self::apply_at`] has begun the meeting with this token.
    pub fn is_automatic(&self, token: u64) -> bool {
        self.meetings.iter().any(|meeting| meeting.token == token && meeting.is_automatic)
    }

    /// Whether the outcome of meeting `target` is still open.
    #[cfg(test)]
    pub fn is_meeting(&self, target: &Target) -> bool {
        self.is_joining() || self.meetings.iter().any(|meeting| meeting.target == *target)
    }

    /// Whether a meeting is under way or waits for its turn.
    pub fn has_meetings(&self) -> bool {
        !self.meetings.is_empty()
    }

    /// Whether this node is about to join another cluster.
    pub fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Whether the driver has failed to join the cluster that admitted this node. The core makes it retry.
    pub fn has_failed(&self) -> bool {
        self.joining.as_ref().is_some_and(|new| new.failed_ms.is_some())
    }

    /// The driver could not leave the old cluster's metadata group.
    pub fn on_join_failed(&mut self, now_ms: u64) {
        if let Some(new) = &mut self.joining {
            new.failed_ms = Some(now_ms);
        }
    }

    /// If a failed join is due for a retry, returns the cluster and the members to contact. The join cannot
    /// be abandoned, because the cluster has already admitted this node.
    pub fn due_again(&mut self, now_ms: u64) -> Option<(ClusterId, Vec<NodeRecord>)> {
        let new = self.joining.as_mut()?;
        new.failed_ms.take_if(|then| now_ms.saturating_sub(*then) >= JOIN_AGAIN_MS)?;
        Some((new.cluster, new.seeds.clone()))
    }

    /// The nodes to which a Meet should be sent now, each with its token. A node that could itself join
    /// another cluster asks only one node at a time, so that it is not admitted by two clusters.
    pub fn due(&mut self, now_ms: u64, i_may_join: bool) -> Vec<(Target, u64)> {
        if self.is_joining() {
            return Vec::new();
        }
        let at_once = if i_may_join { 1 } else { usize::MAX };
        let mut due = Vec::new();
        for meeting in self.meetings.iter_mut().take(at_once) {
            let (first, last) = meeting.sent_ms.unwrap_or((now_ms, 0));
            if meeting.sent_ms.is_none() || now_ms.saturating_sub(last) >= REPEAT_MEET_MS {
                meeting.sent_ms = Some((first, now_ms));
                due.push((meeting.target.clone(), meeting.token));
            }
        }
        due
    }

    /// Removes the meetings whose time is up. Returns their targets, each with the reason for the failure if
    /// one is known.
    pub fn expired(&mut self, now_ms: u64, timeout_ms: u64) -> Vec<(Target, Option<Refusal>)> {
        let limit_ms = timeout_ms.max(MEET_MS_MIN);
        let is_over = |m: &mut Meeting| {
            let is_short = m.last_error.is_some() || m.is_automatic;
            let limit_ms = if is_short { timeout_ms.max(UNREACHED_MS_MIN) } else { limit_ms };
            m.sent_ms.is_some_and(|(first, _)| now_ms.saturating_sub(first) >= limit_ms)
        };
        let over = self.meetings.extract_if(.., is_over);
        let over = over.map(|meeting| (meeting.target, meeting.last_error.map(Refusal::NotReached)));
        let admission = self.admission.take_if(|at| now_ms.saturating_sub(at.since_ms) >= limit_ms);
        over.chain(admission.map(|at| (at.target, Some(Refusal::NotJoined)))).collect()
    }

    /// Removes all meetings, and returns their targets.
    pub fn end_meetings(&mut self) -> impl Iterator<Item = Target> {
        core::mem::take(&mut self.meetings).into_iter().map(|meeting| meeting.target)
    }

    /// The connection to `target` failed. If another attempt would fail in the same way, this ends the
    /// meeting and returns the reason.
    pub fn on_unreached(&mut self, target: &Target, why: String, is_final: bool) -> Option<Refusal> {
        let index = self.meetings.iter().position(|meeting| meeting.target == *target)?;
        if is_final {
            self.meetings.remove(index);
            return Some(Refusal::NotReached(why));
        }
        self.meetings[index].last_error = Some(why);
        None
    }

    /// Notes that this node is now in `cluster`. That is either the cluster that admitted it, or a new
    /// cluster of its own after a reset. In the second case, returns the target of the meeting that has
    /// failed.
    pub fn on_new_cluster(&mut self, cluster: ClusterId) -> Option<Target> {
        self.joining = None;
        self.admission.take_if(|admission| admission.cluster != cluster).map(|admission| admission.target)
    }

    /// Ends the meetings with nodes that have just become members, and the meeting by which this node has
    /// joined. Returns their targets. A meeting with a node that was already a member continues, because the
    /// address in the registry may belong to another node by now.
    pub fn follow(&mut self, before: &Registry, registry: &Registry, me: NodeId) -> Vec<Target> {
        let has_joined = |t: &Target| {
            let mut joined = registry.nodes.values().filter(|node| !before.nodes.contains_key(&node.id));
            joined.any(|node| node.address.bus_port == t.bus_port && node.address.ip == t.ip)
        };
        let met = self.meetings.extract_if(.., |meeting| has_joined(&meeting.target));
        let mut met: Vec<Target> = met.map(|meeting| meeting.target).collect();
        if registry.nodes.contains_key(&me) {
            let admission = self.admission.take_if(|admission| admission.cluster == registry.cluster);
            met.extend(admission.map(|admission| admission.target));
        }
        met
    }

    /// How to answer this request, which came from `sender`.
    pub fn on_meet(
        &self,
        registry: &Registry,
        me: NodeId,
        i_may_join: bool,
        request: &JoinRequest,
        sender: &Target,
    ) -> Verdict {
        if registry.nodes.contains_key(&request.node.id) {
            return if request.node.id == me { Verdict::Ignore } else { Verdict::Welcome };
        }
        if self.is_joining() || !registry.nodes.contains_key(&me) {
            return Verdict::Ignore;
        }
        match (request.may_join, i_may_join) {
            // This node may be about to join another cluster, so it admits no node. The exception is when two
            // nodes send each other a MEET: the one with the higher id joins, and the one with the lower id
            // admits it.
            (true, true) if !self.meetings.is_empty() => {
                let mutual = matches!(self.meetings.as_slice(), [only] if only.target == *sender);
                if mutual && me < request.node.id { Verdict::Admit } else { Verdict::Ignore }
            }
            (true, _) => Verdict::Admit,
            (false, true) => Verdict::AskBack,
            (false, false) => Verdict::Refuse,
        }
    }

    /// Notes that the sender's cluster has admitted this node. Returns whether this node joins that cluster.
    /// It joins only if it has asked with this token, and only on the first such answer.
    pub fn on_welcome(
        &mut self,
        now_ms: u64,
        cluster: ClusterId,
        seeds: &[NodeRecord],
        token: u64,
        i_may_join: bool,
    ) -> bool {
        if self.is_joining() || !i_may_join {
            return false;
        }
        let Some(target) = self.take_meeting(token) else { return false };
        self.admission = Some(Admission { target, cluster, since_ms: now_ms });
        self.joining = Some(NewCluster { cluster, seeds: seeds.to_vec(), failed_ms: None });
        true
    }

    /// Removes the meeting with this token because it was answered; `None` when there is none.
    pub fn take_meeting(&mut self, token: u64) -> Option<Target> {
        let has_token = |m: &Meeting| m.token == token && m.sent_ms.is_some();
        let index = self.meetings.iter().position(has_token)?;
        Some(self.meetings.remove(index).target)
    }

    /// Notes that the peer of this meeting claims to be in this node's cluster, although the registry does
    /// not list it. The registry may be stale, so the peer is asked again.
    pub fn note_unknown_member(&mut self, token: u64) {
        if let Some(meeting) = self.meetings.iter_mut().find(|meeting| meeting.token == token) {
            let why = "the other node claims to be in this node's cluster, but the cluster's registry does not list that node. Check \
             whether one of the two nodes runs on a copy of the other's directory";
            meeting.last_error = Some(String::from(why));
        }
    }

    /// Removes the meeting with this target because its outcome is known; `None` when there is none.
    pub fn take_meeting_with(&mut self, target: &Target) -> Option<Target> {
        let index = self.meetings.iter().position(|meeting| meeting.target == *target)?;
        Some(self.meetings.remove(index).target)
    }
}

/// The nodes that a joining node can contact, voters first.
pub fn seeds(registry: &Registry) -> Vec<NodeRecord> {
    let votes = |node: &&NodeRecord| registry.voters.contains(&node.id);
    let voters = registry.nodes.values().filter(votes);
    let others = registry.nodes.values().filter(|node| !votes(node));
    voters.chain(others).take(SEEDS_MAX).cloned().collect()
}
