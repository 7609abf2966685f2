//! The rules that the model can switch off.

/// What keeps acknowledged writes safe. When one protection is switched off, a write must get lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protection {
    /// A master whose log may have lost its end becomes master only after an election.
    AskedFirst,
    /// A replica that is added to the set has everything that was acknowledged, in earlier epochs, too.
    AddedIsComplete,
    /// A member that threw its data away is not trusted before it has all of it again.
    DistrustEmptied,
    /// After a handover only the old and the new master are in sync.
    HandoverSet,
    /// A proposal is void when the shard config has changed since, even if the same set has come back.
    Generation,
    /// Writes wait for a replica that the master has asked to add, until the shard config has changed.
    WaitForProposed,
    /// A master becomes the only member of the set only when everything it has acknowledged is on its disk.
    LoneMasterDurable,
    /// An election's winner that will be the only member of the set has its whole log on its disk.
    SuccessorDurable,
    /// A master that is the only member of the set still waits for its disk while a replica is only being
    /// added.
    JoinerNotCounted,
    /// A promotion is void when a member has started again since it was proposed.
    RestartVoidsPromotion,
    /// No member is promoted while the old master may still serve.
    Lease,
    /// A member that has reported its positions accepts nothing from the old epoch.
    Fence,
    /// Writes wait for a replica that lags until the smaller set is committed.
    ShrinkCommitted,
    /// The master asks for the same set again when writes wait for a replica that may never be added.
    Confirm,
    /// A master acknowledges under `write-ack in-sync` only while the shard config says so.
    WriteAckRecorded,
    /// A master that has proposed `write-ack local` assumes that it may be recorded, until the shard config
    /// changes.
    LocalMayBeRecorded,
    /// No empty node takes the place of a replica in the in-sync set.
    InSyncNotReplaced,
    /// No empty node takes the place of a master.
    MasterNotReplaced,
    /// A member syncs its log before it marks it as synced.
    SyncedBeforeMark,
    /// A member with that mark counts only with what is on its disk, whatever its master's `appendfsync` is.
    MarkedAcksDurable,
    /// A successor with that mark syncs the held writes before it becomes master.
    MarkedSuccessorDurable,
    /// Nothing is acknowledged while the in-sync set has fewer replicas than `min-replicas-to-write`.
    MinimumAtCommit,
}

impl Protection {
    /// All protections.
    pub const ALL: [Self; 22] = [
        Self::AskedFirst,
        Self::AddedIsComplete,
        Self::DistrustEmptied,
        Self::HandoverSet,
        Self::Generation,
        Self::WaitForProposed,
        Self::LoneMasterDurable,
        Self::SuccessorDurable,
        Self::JoinerNotCounted,
        Self::RestartVoidsPromotion,
        Self::Lease,
        Self::Fence,
        Self::ShrinkCommitted,
        Self::Confirm,
        Self::WriteAckRecorded,
        Self::LocalMayBeRecorded,
        Self::InSyncNotReplaced,
        Self::MasterNotReplaced,
        Self::SyncedBeforeMark,
        Self::MarkedAcksDurable,
        Self::MarkedSuccessorDurable,
        Self::MinimumAtCommit,
    ];
}
