//! Detects a data directory that was restored from an older snapshot. A snapshot of a running node records
//! the same incarnations as the node, so only the log reveals that the snapshot is older. A master with
//! in-sync replicas compares its log with theirs. A master that is the only in-sync member relies on the
//! voters. The voters remember, even across their own restarts, how much of the master's log was on the
//! master's disk. They report this position in their answer to the master's first ping.

use alloc::collections::BTreeMap;

use holdfast_ids::NodeId;

use super::{Cluster, detector};
use crate::election::may_begin::is_elected;
use crate::gossip::message::{Header, SyncedLog};
use crate::gossip::view::Health;
use crate::interface::Outputs;
use crate::registry::change::Change;

/// A restarted master waits this long for in-sync members that do not answer. Its writes would wait for them
/// anyway.
const COMPARE_LOGS_MS: u64 = 2000;

impl Cluster {
    /// The positions that a voter must save across its own restart ([`crate::Input::Remembered`]): the
    /// durable log position of each master that is the only member of its in-sync set.
    pub fn to_remember(&self) -> BTreeMap<NodeId, SyncedLog> {
        let lone = self
            .registry
            .shards
            .values()
            .filter(|shard_config| self.table.i_vote() && shard_config.in_sync.len() == 1);
        let synced = |master: NodeId| {
            self.remembered.get(&master).copied().or_else(|| self.table.get(master)?.synced())
        };
        lone.filter_map(|shard_config| Some((shard_config.master, synced(shard_config.master)?))).collect()
    }

    /// Compares a member's message with the remembered log positions. Must be called before the message is
    /// recorded.
    pub(super) fn compare_with_remembered(&mut self, header: &Header) {
        if let Some(peer) = self.table.get_mut(header.sender) {
            peer.lacks_synced = peer.lacks_synced.max(self.remembered.remove(&header.sender));
        }
        // Compare only before this node has taken a role, because afterwards its log may have been truncated
        // or extended.
        if let (Some(end), Some(mine), None) = (header.remembers, self.positions, self.reported_role) {
            self.had_synced = self.had_synced.max(Some(SyncedLog { shard: mine.shard, end }));
        }
    }

    /// Whether the shard config lists this node as in sync, although its log lacks records that a voter
    /// remembers as durable. A log that an operator has discarded with `holdfast salvage` reports no end
    /// position, and is exempt.
    pub(super) fn is_older_than_remembered(&self) -> bool {
        let mine = self.positions.filter(|mine| !mine.is_salvaged());
        let lacks = mine.zip(self.had_synced).is_some_and(|(mine, synced)| mine.lacks(synced));
        let is_in_sync = || {
            self.registry
                .shard_of(self.me)
                .is_some_and(|(_, shard_config)| shard_config.in_sync.contains(&self.me))
        };
        lacks && self.settings.compares_logs && is_in_sync()
    }

    /// Whether this node should delay recording its new process start (incarnation) in the registry. If the
    /// node is a master and its directory is outdated, an election has to begin first. The election saves the
    /// previous incarnation, so that the newer directory is still accepted if an operator puts it back
    /// (`ShardConfig::last_acknowledging_start`). The delay is limited, because safety does not depend on it,
    /// and because other nodes might be unable to reach this node until its incarnation is recorded.
    ///
    /// This node's registry may be as outdated as its directory. The registry may show an election that has
    /// ended, or show this node as a replica although it has been promoted since.
    pub(super) fn delays_own_start(&mut self, now_ms: u64, has_moved: bool, out: &mut Outputs) -> bool {
        let registry = self.registry.clone();
        let (Some((shard, shard_config)), Some(mine)) =
            (registry.shard_of(self.me), self.my_positions(now_ms))
        else {
            return false;
        };
        let (since_ms, first_fence) = *self.unrecorded.get_or_insert((now_ms, shard_config.fence()));
        let waited_ms = now_ms.saturating_sub(since_ms);
        let is_master = shard_config.master == self.me && registry.serves_slots(self.me);
        if !(is_master && mine.outdated) {
            let is_in_doubt = !detector(&registry, self, now_ms).has_majority(&self.table)
                || self.had_synced.is_some() && !self.lease.is_caught_up();
            // The voters' answers do not reach a node at a new address, so a replica whose address has
            // changed would always wait in vain.
            return is_in_doubt && waited_ms < COMPARE_LOGS_MS && (is_master || !has_moved);
        }
        if shard_config.is_electing() && shard_config.fence() > first_fence {
            return false;
        }
        self.propose(
            now_ms,
            Change::BeginElection { shard, expected: shard_config.expected(), candidate: None },
            out,
        );
        waited_ms < COMPARE_LOGS_MS + self.node_timeout_ms()
    }

    /// Whether this node can take its role in its shard's current epoch. If it cannot, this function proposes
    /// a later epoch.
    ///
    /// A node that comes from the losing side of a fork (two diverged histories) may know later epochs than
    /// the registry. A master must also begin a new epoch at each start, because its directory may be one of
    /// several copies. For a master with replicas, recording its start in the registry has usually raised the
    /// epoch already.
    pub(super) fn has_unused_epoch(&mut self, now_ms: u64, out: &mut Outputs) -> bool {
        let Some(((shard, shard_config), mine)) = self.registry.shard_of(self.me).zip(self.positions) else {
            return true;
        };
        let becomes_master = self.reported_role.is_none()
            && self.registry.serves_slots(self.me)
            && !shard_config.is_electing();
        let above = match mine.written.epoch {
            _ if mine.shard != shard => return true,
            _ if mine.fence > shard_config.fence() => mine.fence,
            epoch if epoch > shard_config.epoch => epoch,
            epoch if epoch == shard_config.epoch && becomes_master && mine.written.lsn.0 > 0 => epoch,
            _ => return true,
        };
        self.propose(now_ms, Change::SkipEpochs { shard, above }, out);
        false
    }

    /// Whether the registry records the data loss of this master's `holdfast salvage`, if there was one. If
    /// it does not, this function proposes to record the loss. Standbys and fencing tokens rely on that
    /// record. If other members are in sync, an election decides what is lost.
    pub(super) fn is_salvage_noted(&mut self, now_ms: u64, out: &mut Outputs) -> bool {
        let is_alone = self.registry.shard_of(self.me).is_some_and(|(_, own)| own.in_sync.len() == 1);
        if !is_alone || !self.positions.is_some_and(|mine| mine.is_salvaged()) {
            return true;
        }
        let after = *self.salvaged_at.get_or_insert(self.registry.current_epoch);
        let is_noted = self.registry.token_base.epoch > after;
        if !is_noted {
            self.propose(now_ms, Change::NoteLoss { after }, out);
        }
        is_noted
    }

    /// Whether this restarted master's log is at least as long as the voters remember it to be, and at least
    /// as long as the logs of the other in-sync members. The log is shorter only if the directory was
    /// replaced by an older copy. In that case this function proposes an election. The master waits only
    /// briefly for members that do not answer.
    pub(super) fn has_newest_log(&mut self, now_ms: u64, out: &mut Outputs) -> bool {
        let registry = self.registry.clone();
        let since_ms = *self.recorded_ms.get_or_insert(now_ms);
        let (Some((shard, shard_config)), Some(mine)) = (registry.shard_of(self.me), self.positions) else {
            return true;
        };
        if is_elected(shard_config, &mine)
            || mine.shard != shard
            || self.reported_role.is_some()
            || !self.settings.compares_logs
        {
            return true;
        }
        let log_of = |node: &NodeId| {
            let header = self.table.get(*node)?.header.as_ref()?;
            header.positions.filter(|at| at.shard == shard).map(|at| at.written)
        };
        let others = || shard_config.in_sync.iter().filter(|node| **node != self.me);
        if self.is_older_than_remembered() || others().any(|node| log_of(node) > Some(mine.written)) {
            let expected = shard_config.expected();
            self.propose(now_ms, Change::BeginElection { shard, expected, candidate: None }, out);
            return false;
        }
        let is_known = |node: &NodeId| log_of(node).is_some() || self.table.health(*node) != Health::Fine;
        detector(&registry, self, now_ms).has_majority(&self.table)
            && (others().all(is_known) || now_ms.saturating_sub(since_ms) >= COMPARE_LOGS_MS)
    }
}
