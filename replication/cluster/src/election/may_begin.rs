//! Decides whether a node that the shard config names as master may begin to act as master. If the node's
//! data may lack acknowledged writes, the in-sync set must hold an election first. The member with the
//! freshest log wins, and that may be the node itself. ([`crate::election::promotion`] defines which members
//! may win.)

use holdfast_ids::ShardId;

use crate::gossip::message::LogReport;
use crate::registry::shard_config::ShardConfig;

/// Why a node does not act as master before an election has chosen it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// The master's slot snapshots are damaged, or come from an older copy of its directory.
    Damaged,
    /// The master's log may have lost its tail: the machine was rebooted, or the directory was copied.
    Untrusted,
}

/// Whether the node with this log has just won an election for the shard config's epoch. An election raises
/// each member's fence (the oldest epoch that the member accepts) to the winner's epoch. So a node that has
/// just won has its fence at that epoch, but its log has no record of that epoch yet.
pub fn is_elected(shard_config: &ShardConfig, log: &LogReport) -> bool {
    log.fence == shard_config.epoch && log.written.epoch < shard_config.epoch
}

/// Checks that the node may begin to act as master at `shard_config.epoch`. `log` describes the master's own
/// log.
///
/// # Errors
/// When an election has to come first.
pub fn may_begin_epoch(shard: ShardId, shard_config: &ShardConfig, log: &LogReport) -> Result<(), Doubt> {
    let is_elected = is_elected(shard_config, log);
    // An elected node may become master with outdated data: it can only have won because an operator accepted
    // the loss.
    if log.damaged && log.shard == shard && !(is_elected && log.outdated) {
        return Err(Doubt::Damaged);
    }
    // A master whose log may have lost its end (`trusted` is false) needs an election if it has replicas,
    // even if it is the only in-sync member. It wins that election at once, unless the metadata leader knows
    // that its directory is outdated.
    if log.trusted || is_elected || shard_config.replicas.is_empty() { Ok(()) } else { Err(Doubt::Untrusted) }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, LogPoint, Lsn};

    use super::*;
    use crate::testing::{node_id, shard_id};

    #[test]
    fn a_master_whose_data_may_lack_writes_serves_only_after_an_election() {
        let shard = shard_id(1);
        let alone = ShardConfig::new(node_id(1), Epoch(5));
        let shard_config = ShardConfig { replicas: [node_id(2)].into(), ..alone.clone() };
        let written = LogPoint { epoch: Epoch(4), lsn: Lsn(100) };
        let booted = LogReport { shard, fence: Epoch(4), written, ..LogReport::default() };
        let elected = LogReport { fence: Epoch(5), ..booted };
        let may = |log| may_begin_epoch(shard, &shard_config, &log);
        assert_eq!(may(LogReport { trusted: true, ..booted }), Ok(()));
        assert_eq!(may(booted), Err(Doubt::Untrusted));
        assert_eq!(may(elected), Ok(()));
        assert_eq!(may_begin_epoch(shard, &alone, &booted), Ok(()), "no other node can have more");
        assert_eq!(may(LogReport { trusted: true, damaged: true, ..elected }), Err(Doubt::Damaged));
        assert_eq!(may(LogReport { damaged: true, outdated: true, ..booted }), Err(Doubt::Damaged));
        assert_eq!(may(LogReport { damaged: true, outdated: true, ..elected }), Ok(()));
    }
}
