//! Rules that are broken on purpose, each with the scenario that shows it. A checker that does not notice a
//! broken rule proves nothing.

use holdfast_storage::platform::sabotage::Switch;

use super::findings::Finding;
use super::scripted::ScriptedScenario;

/// A broken rule, and how it is noticed.
#[derive(Clone, Copy, Debug)]
pub struct Sabotage {
    /// The switch that breaks the rule.
    pub switch: Switch,
    /// What happens to the cluster meanwhile.
    pub scripted: ScriptedScenario,
    /// Number of seeds that are tried. One of them must show the broken rule, and the test stops there. A
    /// change of the code can change what a seed does, so this is several times what is usually needed.
    pub seeds: u64,
    /// Which of these seeds is tried first, from 0: the one that showed the rule when it was last looked for.
    /// It only saves time.
    pub first: u64,
    /// The finding that shows it. A run that fails in another way, or never ends, proves nothing about the
    /// rule.
    pub finding: Finding,
}

const fn broken(switch: Switch, scripted: ScriptedScenario, seeds: u64, finding: Finding) -> Sabotage {
    Sabotage { switch, scripted, seeds, first: 0, finding }
}

impl Sabotage {
    const fn last_seen_at(self, seed: u64) -> Self {
        Self { first: seed - 1, ..self }
    }
}

/// All rules whose breaking shows in runs of whole nodes. [`Switch::SequenceCheckSkipped`] shows only in the
/// simulation of storage, and [`Switch::DeltaLeftOut`] only in `replication/raft/tests/simulated_sync.rs`:
/// this cluster is too small for it. Those that need real threads are in `tests/integration/atomicity.rs`.
pub const ALL: [Sabotage; 69] = [
    broken(Switch::AckBeforeReplica, ScriptedScenario::IsolatedMaster, 3, Finding::Acknowledged),
    broken(Switch::ShrinkBeforeCommit, ScriptedScenario::IsolatedMaster, 24, Finding::Acknowledged)
        .last_seen_at(5),
    broken(Switch::LeaseIgnored, ScriptedScenario::IsolatedMaster, 24, Finding::TwoMasters),
    broken(Switch::RepliesSentAfterDemotion, ScriptedScenario::PatientClients, 6, Finding::Acknowledged),
    broken(Switch::LoneMasterAcksUndurable, ScriptedScenario::LoneMaster, 6, Finding::Acknowledged),
    broken(Switch::ReadsNotGated, ScriptedScenario::IsolatedMaster, 6, Finding::History),
    broken(Switch::ChangedKeysForgotten, ScriptedScenario::IsolatedHashTags, 12, Finding::History),
    broken(Switch::PromotionOutsideInSyncSet, ScriptedScenario::LoneMaster, 6, Finding::Acknowledged),
    broken(Switch::FsyncSkipped, ScriptedScenario::AllWithoutPower, 6, Finding::DoesNotStart),
    broken(Switch::BootIdIgnored, ScriptedScenario::QuickPowerCut, 6, Finding::Acknowledged),
    broken(Switch::TornTailKept, ScriptedScenario::QuickPowerCut, 12, Finding::DoesNotStart),
    broken(Switch::MetadataNotFlushed, ScriptedScenario::PowerCutAfterMigration, 96, Finding::Acknowledged)
        .last_seen_at(22),
    broken(Switch::FenceIgnored, ScriptedScenario::TakeOver, 12, Finding::TwoMasters),
    broken(
        Switch::TruncatedBelowSlotSnapshots,
        ScriptedScenario::TruncationInCheckpoint,
        12,
        Finding::EqualPositions,
    ),
    broken(Switch::EarlierEpochsForgotten, ScriptedScenario::Laggard, 6, Finding::Acknowledged),
    broken(Switch::IncompleteCopyTrusted, ScriptedScenario::LeftAloneWithoutData, 12, Finding::Acknowledged),
    broken(Switch::IncarnationIgnored, ScriptedScenario::CopyBesideMaster, 3, Finding::CopyTakesPart),
    broken(Switch::BlockedClientsNotGated, ScriptedScenario::IsolatedApplications, 160, Finding::Jobs)
        .last_seen_at(40),
    broken(Switch::BlockedClientsNotGated, ScriptedScenario::IsolatedApplications, 24, Finding::Events),
    broken(Switch::TokensUnsafe, ScriptedScenario::IsolatedApplications, 12, Finding::Tokens),
    broken(Switch::MessagesNotGated, ScriptedScenario::IsolatedApplications, 48, Finding::Messages)
        .last_seen_at(9),
    broken(Switch::SilentTargetAwaited, ScriptedScenario::ShortHandovers, 3, Finding::LongWait),
    broken(Switch::SlotsMovedTooEarly, ScriptedScenario::MovingSlots, 24, Finding::History).last_seen_at(4),
    broken(Switch::MovingSlotsServed, ScriptedScenario::MovingSlots, 12, Finding::Acknowledged),
    broken(Switch::ReadsDuringHandOver, ScriptedScenario::UnheardMigration, 24, Finding::History)
        .last_seen_at(5),
    broken(Switch::LeftoversKept, ScriptedScenario::SlotThereAndBack, 12, Finding::Jobs),
    broken(Switch::ShardConfigsNotCompared, ScriptedScenario::DelayedMigration, 12, Finding::Acknowledged),
    broken(
        Switch::ReleasedBeforeSettled,
        ScriptedScenario::PowerCutAfterMigration,
        24,
        Finding::Acknowledged,
    ),
    broken(Switch::CoveredPastDirty, ScriptedScenario::CheckpointDuringMigration, 12, Finding::DoesNotStart),
    broken(
        Switch::CoveredPastArrival,
        ScriptedScenario::CheckpointDuringMigration,
        12,
        Finding::DoesNotStart,
    ),
    broken(Switch::BarrierIgnored, ScriptedScenario::NoReplicaToSpare, 12, Finding::WritesHang),
    broken(Switch::ChangesLoggedSeparately, ScriptedScenario::PowerCutInScripts, 96, Finding::Scripts),
    broken(Switch::PartsNotGated, ScriptedScenario::PartsThroughFailovers, 12, Finding::PartitionedSet),
    broken(Switch::PartChangesRepeated, ScriptedScenario::PartsThroughFailovers, 24, Finding::PartitionedSet),
    broken(Switch::SilentPartsAwaited, ScriptedScenario::InterruptedParts, 6, Finding::WritesHang),
    broken(Switch::StaleDirectory, ScriptedScenario::DeletedSets, 12, Finding::PartitionedSet),
    broken(Switch::SilentPartIsEmpty, ScriptedScenario::PartsThroughFailovers, 12, Finding::PartitionedSet),
    broken(Switch::CopyTakesPlace, ScriptedScenario::CopyBesideMaster, 3, Finding::CopyTakesPart),
    broken(Switch::OlderLogBecomesMaster, ScriptedScenario::OlderDirectory, 12, Finding::Acknowledged),
    broken(Switch::LastCopyLeaves, ScriptedScenario::LastCopy, 12, Finding::Acknowledged),
    broken(Switch::HeldSlotsReleased, ScriptedScenario::SlotsGivenUp, 12, Finding::Acknowledged),
    broken(Switch::OwnClockTrusted, ScriptedScenario::WrongClock, 3, Finding::WrongTtl),
    broken(Switch::HangsIgnored, ScriptedScenario::HungMaster, 3, Finding::WritesHang),
    broken(Switch::OldUsersTrusted, ScriptedScenario::PasswordChanged, 3, Finding::OldPassword),
    broken(Switch::UncommittedArchived, ScriptedScenario::ArchivedFailover, 12, Finding::Archive),
    broken(Switch::OlderEpochArchived, ScriptedScenario::ArchivedLoss, 12, Finding::Archive),
    broken(Switch::MovedSlotNotRestored, ScriptedScenario::ArchivedMigrations, 12, Finding::Archive),
    broken(Switch::NeededSlotSnapshotsDeleted, ScriptedScenario::ArchivedFailover, 12, Finding::Archive),
    broken(Switch::AckBeforeReplica, ScriptedScenario::SetFailovers, 24, Finding::Transactions)
        .last_seen_at(4),
    broken(Switch::ServiceReadsOnReplica, ScriptedScenario::SetHandovers, 6, Finding::ErrorReply),
    broken(Switch::RepliesLeftBehind, ScriptedScenario::SetHandovers, 24, Finding::Closed),
    broken(Switch::WatchForgottenInMove, ScriptedScenario::SetHandovers, 6, Finding::Transactions),
    broken(Switch::ArrivalsNotAwaited, ScriptedScenario::SetHandovers, 6, Finding::Subscriber),
    broken(Switch::SilentLinkKept, ScriptedScenario::SetInterruptedLinks, 3, Finding::WritesHang),
    broken(Switch::WitnessUnmarked, ScriptedScenario::SetHandoversWithWitness, 2, Finding::WitnessHasData),
    broken(Switch::GatesOutliveBuffer, ScriptedScenario::SetVocabulary, 48, Finding::Panic).last_seen_at(8),
    broken(Switch::KeylessReadsUnleased, ScriptedScenario::SetFailovers, 12, Finding::StaleRead),
    broken(Switch::SearchesNotGated, ScriptedScenario::SetFailovers, 64, Finding::Search).last_seen_at(16),
    broken(Switch::UnbuiltIndexSearched, ScriptedScenario::SetHandovers, 12, Finding::Search),
    broken(Switch::PopsNotKeptInFlight, ScriptedScenario::SetFailovers, 6, Finding::Jobs),
    broken(Switch::SessionNotesLeftOut, ScriptedScenario::SetElections, 12, Finding::RanTwice)
        .last_seen_at(2),
    broken(Switch::NotedReadsRunAgain, ScriptedScenario::SetElections, 12, Finding::ReadRanAgain)
        .last_seen_at(2),
    broken(Switch::LastReplicaDropped, ScriptedScenario::BothReplicasPaused, 6, Finding::OneCopy),
    broken(Switch::WritersNotSlowed, ScriptedScenario::BulkOverSlowLink, 2, Finding::Backlog),
    broken(Switch::MinimumOnlyAtAdmission, ScriptedScenario::OnlyReplicaPaused, 2, Finding::OneCopy),
    broken(Switch::AloneWithoutEvidence, ScriptedScenario::SetLargePacketsLost, 2, Finding::OneCopy),
    broken(Switch::PromotedBeforeApply, ScriptedScenario::SetBacklog, 6, Finding::Acknowledged),
    broken(Switch::ForksIgnored, ScriptedScenario::SetFork, 6, Finding::Fork),
    broken(Switch::SlotsReplacedUnasked, ScriptedScenario::TwoRegions, 16, Finding::LastCopy).last_seen_at(3),
];
