//! Sabotage: switches that each break one safety rule, to prove that the simulation's checkers detect the
//! violation. In a release build [`is_on`] is the constant `false`, and the compiler removes all code that
//! depends on a switch. Some violations show up only with real threads. Those rules are broken with
//! `set_in_process`, which is called only by the program that is built for the tests.
//!
//! To add a switch: add a variant here that says which rule it breaks; put `if sabotage::is_on(Switch::X)` at
//! the one place that enforces the rule; add a test that sets the switch and expects a check to fail within a
//! stated number of seeds. A switch is set per thread, for all nodes simulated on that thread. All switches
//! are off again when the simulated world ends.
//!
//! [`is_on`]: crate::platform::sabotage::is_on

use std::sync::atomic::{AtomicU8, Ordering};

/// A rule that can be broken; each variant describes the faulty behaviour.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Switch {
    /// The CRC of a record is ignored, so recovery keeps a torn tail.
    TornTailKept,
    /// A record is applied even if its slot has it already, or if records before it are missing.
    SequenceCheckSkipped,
    /// A master that is alone in its in-sync set acknowledges records that are written but not durable.
    LoneMasterAcksUndurable,
    /// A machine that lost its page cache is treated as if the cache had survived.
    BootIdIgnored,
    /// The log reports records as durable without an fdatasync.
    FsyncSkipped,
    /// A master acknowledges everything that is in its own log, without waiting for the in-sync replicas.
    AckBeforeReplica,
    /// A master stops waiting for a replica before the metadata group has committed the smaller in-sync set.
    ShrinkBeforeCommit,
    /// A node outside the in-sync set may be promoted.
    PromotionOutsideInSyncSet,
    /// The metadata group's votes and entries are acknowledged before they are durable.
    MetadataNotFlushed,
    /// A master continues to serve after the voters' time-limited permission (its lease) has ended, or after
    /// it has lost contact with the voters.
    LeaseIgnored,
    /// Replies to reads are sent before the data that they return are committed.
    ReadsNotGated,
    /// A read that waits only for its own key does not wait for the key's newest changes.
    ChangedKeysForgotten,
    /// Replies that waited for a commit are sent although their node has become a replica.
    RepliesSentAfterDemotion,
    /// A node ignores that an election has ended its epoch, and still accepts records from the master of the
    /// old epoch.
    FenceIgnored,
    /// Restarts of a node are not counted, so every run of the node looks like its first run.
    IncarnationIgnored,
    /// Slot snapshots may contain records that are not committed, and the log is truncated although snapshots
    /// contain records of the removed part.
    TruncatedBelowSlotSnapshots,
    /// A master that begins an epoch adds replicas to the in-sync set that lack records acknowledged in
    /// earlier epochs.
    EarlierEpochsForgotten,
    /// A node that discarded its log to begin a full copy treats its new log as complete at once.
    IncompleteCopyTrusted,
    /// A blocked client gets a list element or a stream entry before the change that added it is committed.
    BlockedClientsNotGated,
    /// Each change of a command, transaction or script is logged on its own, so that some can survive without
    /// the others.
    ChangesLoggedSeparately,
    /// A lock's token does not depend on the master's epoch, and the client gets it before the lock is
    /// committed.
    TokensUnsafe,
    /// Messages are sent before the changes that they report are committed.
    MessagesNotGated,
    /// Migrating slots stay closed to commands while the target master is silent, up to the node timeout.
    SilentTargetAwaited,
    /// Slots are handed over to another shard before that shard has their newest records.
    SlotsMovedTooEarly,
    /// Slots are still served while they are being handed over.
    MovingSlotsServed,
    /// The old master of slots still answers reads while it does not know whether they have been handed over.
    ReadsDuringHandOver,
    /// Data that a shard still holds from an earlier time of owning a slot reappear when the slot migrates
    /// back.
    LeftoversKept,
    /// A request to migrate slots takes effect although a shard config has changed since the request was
    /// made.
    ShardConfigsNotCompared,
    /// The source shard deletes migrated slots before they are durable on the target shard.
    ReleasedBeforeSettled,
    /// A master gives away its last replica, to a master that has none.
    BarrierIgnored,
    /// A checkpoint treats records that were written while it ran as covered by its slot snapshots.
    CoveredPastDirty,
    /// A checkpoint leaves out slots that are coming in from another shard, and counts their records as
    /// covered.
    CoveredPastArrival,
    /// The registry sync to a node outside the metadata group omits one change.
    DeltaLeftOut,
    /// The master that holds one part of a partitioned sorted set replies before its change is committed.
    PartsNotGated,
    /// A change to a part of a partitioned sorted set is sent again although it may have run.
    PartChangesRepeated,
    /// A connection to a master that holds parts of a partitioned sorted set is kept although no replies
    /// arrive on it.
    SilentPartsAwaited,
    /// The parts of a partitioned sorted set can still be used when the set was deleted.
    StaleDirectory,
    /// The parts of a partitioned sorted set count as empty when their master does not answer.
    SilentPartIsEmpty,
    /// A process started on a copy of a node's directory is accepted as that node at once, although the
    /// original is still running.
    CopyTakesPlace,
    /// A master that starts again serves without comparing its log with those of the other members.
    OlderLogBecomesMaster,
    /// A node may leave its cluster although no other living member has its data.
    LastCopyLeaves,
    /// Slots can be taken from a shard whose master has failed, although a living replica has their keys.
    HeldSlotsReleased,
    /// A master whose workers hang is not replaced as long as it answers pings.
    HangsIgnored,
    /// The manifest (the index of slot snapshots) is trusted although it is older than the data directory's
    /// header.
    StaleIndexTrusted,
    /// A node that is cut off from the cluster keeps serving with its last known ACL users.
    OldUsersTrusted,
    /// Records are archived although they are not committed.
    UncommittedArchived,
    /// The archive treats an old epoch's records as valid beyond the LSN at which a newer epoch began.
    OlderEpochArchived,
    /// A restore drops the keys of a migrated slot from the source shard, although the target shard is
    /// restored to a position before these keys arrived.
    MovedSlotNotRestored,
    /// Archive objects are deleted although a retained index refers to them.
    NeededSlotSnapshotsDeleted,
    /// A member that is not the master runs the reads of a client of `service-port`.
    ServiceReadsOnReplica,
    /// A forwarded client session moves to another master before the old master has sent its replies.
    RepliesLeftBehind,
    /// A moved session's WATCH is forgotten, so that its transaction runs although the keys have changed.
    WatchForgottenInMove,
    /// After a handover the new master runs commands before the subscribers and scripts have arrived.
    ArrivalsNotAwaited,
    /// A forwarded write has no session note, so it runs again when its session is resumed.
    SessionNotesLeftOut,
    /// A session note lacks the replies to earlier reads. These reads run again when the session is resumed.
    NotedReadsRunAgain,
    /// A link that forwards clients is kept open although nothing is received on it.
    SilentLinkKept,
    /// The registry does not record that a member is a witness, so it can be made a replica.
    WitnessUnmarked,
    /// When a connection's output buffer is emptied, the markers that hold replies back until a commit keep
    /// their old buffer offsets.
    GatesOutliveBuffer,
    /// A master answers a read that declares no keys even if it does not hold a lease from the voters.
    KeylessReadsUnleased,
    /// Nodes whose copies of the metadata group's log have diverged (forked) continue to talk to each other.
    ForksIgnored,
    /// A replica applies the records of one command, transaction or script one by one, instead of atomically.
    GroupsAppliedInParts,
    /// Other commands run while a command iterates over a whole database.
    WalksInterrupted,
    /// When the source cluster's logs do not account for the state of a slot, a standby copies the slot again
    /// without being asked to.
    SlotsReplacedUnasked,
    /// An element popped from a list that matches `at-least-once-keys` is removed at once, instead of being
    /// kept until its receipt is confirmed.
    PopsNotKeptInFlight,
    /// A master with several replicas goes on alone without waiting for `last-replica-wait`.
    LastReplicaDropped,
    /// Clients may pipeline writes faster than the replicas can take them.
    WritersNotSlowed,
    /// `min-replicas-to-write` is checked when a write is admitted, but not when it is acknowledged.
    MinimumOnlyAtAdmission,
    /// A master assumes without evidence that its late replicas are at fault, and drops them from the in-sync
    /// set when their timeout expires.
    AloneWithoutEvidence,
    /// A replica becomes master before it has applied all records of its log.
    PromotedBeforeApply,
    /// A newer version of holdfast logs its new kinds of mutations before the upgrade is finished.
    UpgradeNotAwaited,
    /// A search is answered before the changes that it has seen in the index are committed.
    SearchesNotGated,
    /// A search returns the present contents of documents that have changed since it found them.
    ChangedDocumentsReturned,
    /// A search uses an index that is still being built.
    UnbuiltIndexSearched,
    /// A node uses its machine's clock instead of the median of the voters' clocks.
    OwnClockTrusted,
}

/// Whether the rule is broken on this thread.
#[cfg(not(feature = "simulation"))]
#[inline(always)]
pub fn is_on(switch: Switch) -> bool {
    cfg!(debug_assertions) && IN_PROCESS.load(Ordering::Relaxed) == switch as u8
}

/// The number of the switch that is on for the whole process; `u8::MAX` if there is none.
static IN_PROCESS: AtomicU8 = AtomicU8::new(u8::MAX);

/// Breaks the rule with this number (`Switch::X as u8`) on all threads. It has no effect in a release build.
pub fn set_in_process(number: u8) {
    IN_PROCESS.store(number, Ordering::Relaxed);
}

#[cfg(feature = "simulation")]
mod switches {
    use std::cell::Cell;

    use super::Switch;

    thread_local! {
        static ON: [Cell<bool>; 256] = const { [const { Cell::new(false) }; 256] };
    }

    /// Whether the rule is broken on this thread.
    pub fn is_on(switch: Switch) -> bool {
        ON.with(|all| all[switch as usize].get())
    }

    /// Breaks the rule on this thread, or restores it.
    pub fn set(switch: Switch, on: bool) {
        ON.with(|all| all[switch as usize].set(on));
    }

    /// Restores all rules on this thread.
    pub fn clear() {
        ON.with(|all| all.iter().for_each(|switch| switch.set(false)));
    }
}

#[cfg(feature = "simulation")]
pub use switches::{clear, is_on, set};
