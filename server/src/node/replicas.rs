//! Checks that a write may run: this node is a master, its log is healthy, and enough replicas are good. Also
//! counts replicas for WAIT and WAITAOF.

use holdfast_ids::Lsn;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_replication::ReplicaInfo;
use holdfast_storage::STANDBY_MARK;
use holdfast_storage::log::LogHealth;

use super::Node;
use crate::config::{Config, WriteAck};
use crate::platform;

/// What a replica must have done with a record before WAIT or WAITAOF counts it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acknowledged {
    /// The replica has passed the record to its kernel and has applied it, so the replica's clients see the
    /// change.
    Applied,
    /// The replica has synced the record to its disk.
    Durable,
}

impl Node {
    /// Checks whether a write may run now.
    ///
    /// # Errors
    /// As [`Self::may_append`], and READONLY on a witness, on a standby, and while an import fills the node.
    #[inline]
    pub fn may_write(&self, config: &Config) -> Result<(), CommandError> {
        // A witness is the master of its empty shard. So routing would not refuse a write without keys.
        if config.witness {
            return Err(CommandError::Text("READONLY This member is a witness, and holds no data".into()));
        }
        self.may_append(config)?;
        if self.store.slots().refuses_writes() { Err(self.importing_error()) } else { Ok(()) }
    }

    #[cold]
    fn importing_error(&self) -> CommandError {
        let slots = self.store.slots();
        let Some(source) = slots.import_source() else {
            return slots
                .write_block()
                .map_or(CommandError::ReadOnly, |why| CommandError::Text(format!("READONLY {why}").into()));
        };
        CommandError::Text(match source.strip_prefix(STANDBY_MARK) {
            Some(why) => format!("READONLY {why}").into(),
            None => format!("READONLY this node is importing from {source}").into(),
        })
    }

    /// Checks whether this node may change its data now.
    ///
    /// # Errors
    /// READONLY on a replica, MISCONF when the log takes no records, NOREPLICAS when too few replicas are
    /// good.
    #[inline]
    pub fn may_append(&self, config: &Config) -> Result<(), CommandError> {
        match self.store.log().health() {
            LogHealth::Good => {}
            unwell => return Err(CommandError::misconf(&unwell)),
        }
        if self.is_replica() {
            return Err(CommandError::ReadOnly);
        }
        match self.good_replicas(config) {
            Some((good, wanted)) if good < wanted => Err(CommandError::NoReplicas),
            _ => Ok(()),
        }
    }

    /// How many replicas are good, and how many must be (`min-replicas-to-write`). `None`: there is no such
    /// rule, as in Redis when either setting is 0. A good replica receives the log and was heard within
    /// `min-replicas-max-lag`. With `write-ack in-sync` it must also be in the in-sync set, and
    /// must not have held writes up without any progress for more than `replica-lag-max`.
    #[inline]
    pub fn good_replicas(&self, config: &Config) -> Option<(usize, usize)> {
        let wanted = config.min_replicas_to_write;
        let is_rule = wanted > 0 && config.min_replicas_max_lag > 0;
        is_rule.then(|| (self.count_good_replicas(config), wanted))
    }

    /// Whether a write would get NOREPLICAS now, but is expected to succeed in a moment. That happens after a
    /// change of master, or while one replica replaces another in the in-sync set.
    #[inline(never)]
    pub fn expects_replicas(&self, config: &Config) -> bool {
        let Some((peers, (good, wanted))) = self.cluster.as_ref().zip(self.good_replicas(config)) else {
            return false;
        };
        let lag_max_ms = config.replica_lag_max.min(config.min_replicas_max_lag * 1000);
        good < wanted
            && !self.is_replica()
            && peers.expected_replicas(lag_max_ms) >= wanted
            && self.replica_shortage.lock().is_brief(platform::monotonic_ms())
    }

    #[inline(never)]
    fn count_good_replicas(&self, config: &Config) -> usize {
        let Some(peers) = &self.cluster else { return 0 };
        let lag_max_ms = config.min_replicas_max_lag * 1000;
        let view = (config.write_ack == WriteAck::InSync).then(|| peers.view());
        let counts = |replica: &ReplicaInfo| {
            view.as_ref().is_none_or(|view| {
                !replica.is_late && view.node(replica.node).is_some_and(|node| node.in_sync)
            })
        };
        peers
            .replicas()
            .iter()
            .filter(|replica| replica.online && replica.lag_ms <= lag_max_ms && counts(replica))
            .count()
    }

    /// How many replicas have the log up to `lsn`.
    pub fn replicas_at(&self, lsn: Lsn, what: Acknowledged) -> usize {
        let Some(cluster) = self.replication() else { return 0 };
        let has = |replica: &ReplicaInfo| match what {
            Acknowledged::Applied => replica.applied_lsn >= lsn,
            Acknowledged::Durable => replica.durable_lsn >= lsn,
        };
        cluster.replicas().iter().filter(|replica| has(replica)).count()
    }
}
