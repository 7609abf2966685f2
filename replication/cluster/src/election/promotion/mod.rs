//! The rules of elections: which members may win, which one has the freshest log, and when enough members
//! have answered. These are pure functions, which take what is known about the members and return a decision.
//! The winner is the member that reports the highest (epoch, LSN) after the election fence was raised. A
//! member never wins merely because it answered first.

use alloc::vec::Vec;
use core::cmp::Reverse;

use holdfast_ids::{Epoch, NodeId, ShardId};

use crate::gossip::message::LogReport;
use crate::gossip::view::Health;
use crate::in_sync::WriteAck;
use crate::registry::shard_config::ShardConfig;

/// The longest time that the metadata leader waits for the members' answers. If half the node timeout is
/// shorter, that limit applies instead.
const COLLECT_MS_MAX: u64 = 500;
/// How long a forced election waits for its candidate. After that any member may win.
const CANDIDATE_WAIT_MS_MAX: u64 = 5000;
/// Redis's repl-ping-replica-period, part of the replica validity rule.
const REPLICA_PING_PERIOD_MS: u64 = 10_000;

/// The configuration that an election depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// `cluster-node-timeout`.
    pub timeout_ms: u64,
    /// `cluster-replica-validity-factor`; with 0 any replica may win.
    pub validity_factor: u64,
}

impl Rules {
    /// The limit on staleness: a replica may win only if, when its master stopped responding, its replication
    /// stream had been down for at most this long.
    fn staleness_ms_max(&self) -> u64 {
        match self.validity_factor {
            0 => u64::MAX,
            factor => self.timeout_ms.saturating_mul(factor).saturating_add(REPLICA_PING_PERIOD_MS),
        }
    }

    fn collect_ms_max(&self) -> u64 {
        (self.timeout_ms / 2).min(COLLECT_MS_MAX)
    }
}

/// An election as recorded in the shard config, and how long the metadata leader has known of it.
#[derive(Clone, Copy, Debug)]
pub struct Election<'a> {
    /// The shard.
    pub shard: ShardId,
    /// Its shard config.
    pub shard_config: &'a ShardConfig,
    /// The epoch the winner will have.
    pub epoch: Epoch,
    /// The only node that may win; `None`: any member.
    pub candidate: Option<NodeId>,
    /// How long this metadata leader has known of the election.
    pub watched_ms: u64,
    /// A majority of the voters grants the old master no more leases, and the leases that they granted
    /// earlier have expired.
    pub lease_expired: bool,
}

/// What the metadata leader knows about a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberState {
    /// The member.
    pub node: NodeId,
    /// The member's health, as the metadata leader sees it.
    pub health: Health,
    /// The member was heard within the node timeout, either by the metadata leader or by a voter that
    /// forwarded the member's header to the leader. Also, the member's host has refused no connection since
    /// the member last answered.
    pub heard: bool,
    /// `cluster-replica-no-failover yes`.
    pub no_failover: bool,
    /// The positions of the member's log, as the member last reported them.
    pub positions: Option<LogReport>,
}

/// What to do about an election now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Wait for more answers.
    Wait,
    /// Promote this member.
    Promote(NodeId),
    /// Promote this member, which may lack acknowledged writes (`unclean-failover yes`, or an operator has
    /// accepted that).
    PromoteUnclean(NodeId),
    /// The candidate of a forced election does not answer or may not win: begin a new election, open to all
    /// members.
    Reopen,
}

impl Election<'_> {
    /// Decides what to do now. While no member may win, the election waits, for as long as it takes.
    pub fn decide(&self, rules: &Rules, members: &[MemberState]) -> Decision {
        let decision = match self.choose(rules, members) {
            Decision::Promote(winner) | Decision::PromoteUnclean(winner)
                if !self.only_winner_serves(members, winner) =>
            {
                Decision::Wait
            }
            decision @ (Decision::Promote(winner) | Decision::PromoteUnclean(winner))
                if self.shard_config.write_ack == WriteAck::InSync =>
            {
                let is_safe = self.leaves_second_member(decision) || self.winner_is_durable(members, winner);
                if is_safe { decision } else { Decision::Wait }
            }
            decision => decision,
        };
        if cfg!(debug_assertions) {
            self.check_decision(decision, members);
        }
        decision
    }

    /// Panics if `decision` breaks a rule that all ways of choosing a winner must keep. These rules hold
    /// whatever the members have reported.
    fn check_decision(&self, decision: Decision, members: &[MemberState]) {
        let (Decision::Promote(winner) | Decision::PromoteUnclean(winner)) = decision else { return };
        let report =
            members.iter().filter(|member| member.node == winner).find_map(|member| self.reported(member));
        let report = report.expect("a winner has stopped accepting records of the old epoch");
        assert!(report.can_write, "a winner can write its log");
        assert!(
            self.candidate.is_none_or(|node| node == winner),
            "only the candidate wins a forced election"
        );
        if decision == Decision::PromoteUnclean(winner) {
            assert!(
                self.shard_config.unclean_failover || self.shard_config.loss_is_accepted(),
                "acknowledged writes are lost only if an operator has allowed it"
            );
            return;
        }
        assert!(report.whole, "a winner has complete data");
        if self.shard_config.write_ack == WriteAck::InSync {
            assert!(self.shard_config.in_sync.contains(&winner), "a winner is in the in-sync set");
            assert!(
                report.trusted || report.synced || self.has_every_write(members),
                "a member that may have lost the end of its log wins only after the others have reported"
            );
        }
    }

    /// Whether the in-sync set has a member besides the winner after this promotion.
    fn leaves_second_member(&self, decision: Decision) -> bool {
        let in_sync = &self.shard_config.in_sync;
        match decision {
            Decision::Promote(winner) if winner == self.shard_config.master => in_sync.len() > 1,
            Decision::Promote(winner) => {
                in_sync.iter().any(|node| *node != winner && *node != self.shard_config.master)
            }
            _ => false,
        }
    }

    /// Whether the winner has its whole log on its disk. That is needed when it will be alone in the in-sync
    /// set: after a power cut no other member could restore what it lost. Members sync their logs when an
    /// election fences them.
    fn winner_is_durable(&self, members: &[MemberState], winner: NodeId) -> bool {
        let positions = members.iter().find(|s| s.node == winner).and_then(|s| s.positions);
        positions.is_some_and(|positions| positions.durable_lsn >= positions.written.lsn)
    }

    /// Whether no node except the winner can serve from now on. This is the case if the old master's lease
    /// has expired, if the old master has reported the election's fence (it raises its fence only after it
    /// has stopped serving), or if the old master is the winner.
    fn only_winner_serves(&self, members: &[MemberState], winner: NodeId) -> bool {
        let master = self.shard_config.master;
        let knows = |s: &MemberState| s.node == master && self.reported(s).is_some();
        winner == master || self.lease_expired || members.iter().any(knows)
    }

    fn choose(&self, rules: &Rules, members: &[MemberState]) -> Decision {
        if let Some(candidate) = self.candidate {
            return self.decide_forced(members, candidate);
        }
        // Wait for all members except failed ones, because a member that is only suspected may be back in a
        // moment and have the most recent log.
        let all_answered =
            members.iter().filter(|s| s.health != Health::Failed).all(|s| self.answer(s).is_some());
        if !all_answered && self.watched_ms < rules.collect_ms_max() {
            return Decision::Wait;
        }
        let leaders: Vec<(&MemberState, LogReport)> = members
            .iter()
            .filter_map(|s| Some((s, self.answer(s)?)))
            .filter(|(s, positions)| self.may_be_master(rules, s, positions))
            .collect();
        let is_safe = |(s, _): &&(&MemberState, LogReport)| self.keeps_write_ack(s.node);
        let mut eligible: Vec<_> = leaders.iter().filter(is_safe).copied().collect();
        if self.shard_config.write_ack == WriteAck::InSync {
            if eligible.iter().any(|(_, positions)| positions.trusted) {
                eligible.retain(|(_, positions)| positions.trusted);
            } else if !self.has_every_write(members) {
                eligible.clear();
            } else if let Some(other) = self.only_holder_of_writes(members, &eligible) {
                return Decision::Promote(other);
            }
        }
        if let Some(winner) = self.freshest(&eligible) {
            return Decision::Promote(winner);
        }
        match self.freshest(&leaders) {
            Some(winner) if self.shard_config.unclean_failover && self.in_sync_set_is_lost(members) => {
                Decision::PromoteUnclean(winner)
            }
            _ => Decision::Wait,
        }
    }

    /// Whether the in-sync member with the most recent log, among those that have answered, holds every
    /// acknowledged write that still exists. This is certain if one of the answering in-sync members has a
    /// trusted or synced log, and the election then does not wait for failed members. Otherwise each member
    /// may have lost the end of its log, and the election waits for all members.
    fn has_every_write(&self, members: &[MemberState]) -> bool {
        let is_trusted = |s: &MemberState| self.answer(s).is_some_and(|at| at.trusted || at.synced);
        self.all_in_sync(members, |s| self.answer(s).is_some())
            || self.in_sync(members).any(is_trusted)
                && self.all_in_sync(members, |s| s.health == Health::Failed || self.reported(s).is_some())
    }

    /// The in-sync member whose log is longer than the logs of all eligible members. That member wins despite
    /// its `cluster-replica-no-failover`, because acknowledged writes would be lost otherwise. Returns a
    /// member only if an in-sync member without that setting has reported an incomplete or untrusted log. If
    /// the members without the setting are merely unreachable, the shard waits for them.
    fn only_holder_of_writes(
        &self,
        members: &[MemberState],
        may_be_master: &[(&MemberState, LogReport)],
    ) -> Option<NodeId> {
        let has_lost = |s: &MemberState| self.reported(s).is_some_and(|at| !at.whole || !at.trusted);
        if !self.in_sync(members).any(|s| !self.is_barred(s) && has_lost(s)) {
            return None;
        }
        let known = may_be_master.iter().map(|(_, at)| at.written).max();
        let fresher: Vec<_> = self
            .in_sync(members)
            .filter_map(|s| Some((s, self.answer(s)?)))
            .filter(|(_, positions)| Some(positions.written) > known)
            .collect();
        self.freshest(&fresher)
    }

    fn in_sync<'m>(&self, members: &'m [MemberState]) -> impl Iterator<Item = &'m MemberState> {
        members.iter().filter(move |s| self.shard_config.in_sync.contains(&s.node))
    }

    fn all_in_sync(&self, members: &[MemberState], is: impl Fn(&MemberState) -> bool) -> bool {
        self.shard_config.in_sync.iter().all(|node| members.iter().any(|s| s.node == *node && is(s)))
    }

    fn freshest(&self, of: &[(&MemberState, LogReport)]) -> Option<NodeId> {
        let is_new = |node: NodeId| node != self.shard_config.master;
        let rank = |(s, at): &&(&MemberState, LogReport)| {
            (Reverse(at.freshness()), at.stalls, is_new(s.node), s.node)
        };
        of.iter().min_by_key(rank).map(|(winner, _)| winner.node)
    }

    /// Whether the whole in-sync set is lost: each member has failed, or has reported that its data or the
    /// end of its log are gone. A member that is only late, or that may not become master, is not lost.
    fn in_sync_set_is_lost(&self, members: &[MemberState]) -> bool {
        self.all_in_sync(members, |s| self.is_lost(s))
    }

    fn is_lost(&self, member: &MemberState) -> bool {
        match self.answer(member) {
            Some(positions) => !positions.trusted && !positions.synced,
            None => member.health == Health::Failed || self.reported(member).is_some_and(|at| !at.whole),
        }
    }

    fn decide_forced(&self, members: &[MemberState], candidate: NodeId) -> Decision {
        let member = members.iter().find(|s| s.node == candidate);
        let is_sure =
            |at: LogReport| at.trusted || at.synced || self.shard_config.write_ack == WriteAck::Local;
        let wins = |s: &MemberState| self.answer(s).is_some_and(is_sure) && self.keeps_write_ack(candidate);
        // The candidate's data need not be complete, because the operator has accepted the loss of writes.
        let wins_with_loss = |s: &MemberState| {
            self.shard_config.loss_is_accepted()
                && self.reported(s).is_some_and(|at| at.can_write)
                && self.all_in_sync(members, |other| other.node == candidate || self.is_lost(other))
        };
        match member {
            Some(member) if wins(member) => Decision::Promote(candidate),
            Some(member) if wins_with_loss(member) => Decision::PromoteUnclean(candidate),
            // Check `heard` too: a master that waits for an operator stays marked FAIL until it is master,
            // although it is running.
            Some(s) if (s.health != Health::Failed || s.heard) && self.watched_ms < CANDIDATE_WAIT_MS_MAX => {
                Decision::Wait
            }
            _ => Decision::Reopen,
        }
    }

    /// What the member has reported about this shard's log after it stopped accepting the old master's
    /// records for this election. Such a report is newer than the start of the election, so an earlier PFAIL
    /// or FAIL of the member does not matter.
    fn reported(&self, member: &MemberState) -> Option<LogReport> {
        member.positions.filter(|at| member.heard && at.shard == self.shard && at.fence >= self.epoch)
    }

    /// The member's report, if it is a valid answer to the election: the member has all data and can write
    /// its log.
    fn answer(&self, member: &MemberState) -> Option<LogReport> {
        self.reported(member).filter(|positions| positions.whole && positions.can_write)
    }

    fn may_be_master(&self, rules: &Rules, member: &MemberState, positions: &LogReport) -> bool {
        let is_master = member.node == self.shard_config.master;
        // Under `write-ack in-sync`, a member of the in-sync set holds every acknowledged write if its log is
        // trusted. Such a member is never too stale to win, however long its replication stream has been
        // down.
        let is_never_stale = self.shard_config.write_ack == WriteAck::InSync
            && self.shard_config.in_sync.contains(&member.node)
            && positions.trusted;
        !self.is_barred(member)
            && (is_master || is_never_stale || positions.stream_down_ms <= rules.staleness_ms_max())
    }

    /// Whether the member must not become master (`cluster-replica-no-failover`). That does not apply to the
    /// master.
    fn is_barred(&self, member: &MemberState) -> bool {
        member.no_failover && member.node != self.shard_config.master
    }

    /// Whether promoting this member keeps the guarantee of `write-ack`. Under `write-ack in-sync`, only
    /// members of the in-sync set are sure to hold every acknowledged write.
    fn keeps_write_ack(&self, node: NodeId) -> bool {
        self.shard_config.write_ack == WriteAck::Local || self.shard_config.in_sync.contains(&node)
    }
}

#[cfg(test)]
mod tests;
