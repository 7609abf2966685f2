//! Rules that are broken on purpose, each with the scene that shows it. A checker that does not notice a
//! broken rule proves nothing.

use holdfast_storage::platform::sabotage::Switch;

use super::findings::Finding;
use super::scripted::Scene;

/// A broken rule, and how it is noticed.
#[derive(Clone, Copy, Debug)]
pub struct Sabotage {
    /// The switch that breaks the rule.
    pub switch: Switch,
    /// What happens to the cluster meanwhile.
    pub scene: Scene,
    /// Number of seeds that are tried. One of them must show the broken rule.
    pub seeds: u64,
    /// The finding that shows it. A run that fails in another way, or never ends, proves nothing about the
    /// rule.
    pub finding: Finding,
}

const fn broken(switch: Switch, scene: Scene, seeds: u64, finding: Finding) -> Sabotage {
    Sabotage { switch, scene, seeds, finding }
}

/// All rules whose breaking shows in runs of whole nodes. [`Switch::SequenceCheckSkipped`] shows only in the
/// simulation of storage, and [`Switch::DeltaLeftOut`] only in `replication/raft/tests/simulated_sync.rs`:
/// this cluster is too small for it.
pub const ALL: [Sabotage; 53] = [
    broken(Switch::AckBeforeReplica, Scene::IsolatedMaster, 3, Finding::Acknowledged),
    broken(Switch::ShrinkBeforeCommit, Scene::IsolatedMaster, 6, Finding::Acknowledged),
    broken(Switch::LeaseIgnored, Scene::IsolatedMaster, 24, Finding::TwoMasters),
    broken(Switch::RepliesSentAfterDemotion, Scene::PatientClients, 6, Finding::Acknowledged),
    broken(Switch::LoneMasterAcksUndurable, Scene::LoneMaster, 6, Finding::Acknowledged),
    broken(Switch::ReadsNotGated, Scene::IsolatedMaster, 6, Finding::History),
    broken(Switch::PromotionOutsideInSyncSet, Scene::LoneMaster, 6, Finding::Acknowledged),
    broken(Switch::FsyncSkipped, Scene::AllWithoutPower, 6, Finding::DoesNotStart),
    broken(Switch::BootIdIgnored, Scene::QuickPowerCut, 6, Finding::Acknowledged),
    broken(Switch::TornTailKept, Scene::QuickPowerCut, 12, Finding::DoesNotStart),
    broken(Switch::MetadataNotFlushed, Scene::PowerCutAfterMove, 6, Finding::Panic),
    broken(Switch::FenceIgnored, Scene::TakeOver, 12, Finding::TwoMasters),
    broken(Switch::TruncatedBelowImages, Scene::TruncationInCheckpoint, 12, Finding::EqualPositions),
    broken(Switch::EarlierEpochsForgotten, Scene::Laggard, 6, Finding::Acknowledged),
    broken(Switch::IncompleteCopyTrusted, Scene::LeftAloneWithoutData, 12, Finding::Acknowledged),
    broken(Switch::IncarnationIgnored, Scene::CopyBesideMaster, 3, Finding::CopyTakesPart),
    broken(Switch::BlockedClientsNotGated, Scene::IsolatedApplications, 24, Finding::Jobs),
    broken(Switch::BlockedClientsNotGated, Scene::IsolatedApplications, 24, Finding::Events),
    broken(Switch::TokensUnsafe, Scene::IsolatedApplications, 12, Finding::Tokens),
    broken(Switch::MessagesNotGated, Scene::IsolatedApplications, 12, Finding::Messages),
    broken(Switch::SilentTargetAwaited, Scene::ShortHandovers, 3, Finding::LongWait),
    broken(Switch::SlotsMovedTooEarly, Scene::MovingSlots, 12, Finding::History),
    broken(Switch::MovingSlotsServed, Scene::MovingSlots, 12, Finding::Acknowledged),
    broken(Switch::ReadsDuringHandOver, Scene::UnheardMove, 12, Finding::History),
    broken(Switch::LeftoversKept, Scene::SlotThereAndBack, 12, Finding::Jobs),
    broken(Switch::RegistersNotCompared, Scene::DelayedMove, 12, Finding::Acknowledged),
    broken(Switch::ReleasedBeforeSettled, Scene::PowerCutAfterMove, 24, Finding::Acknowledged),
    broken(Switch::CoveredPastDirty, Scene::CheckpointDuringMove, 12, Finding::DoesNotStart),
    broken(Switch::CoveredPastArrival, Scene::CheckpointDuringMove, 12, Finding::DoesNotStart),
    broken(Switch::BarrierIgnored, Scene::NoReplicaToSpare, 12, Finding::WritesHang),
    broken(Switch::ChangesLoggedSeparately, Scene::PowerCutInScripts, 24, Finding::Scripts),
    broken(Switch::PartsNotGated, Scene::PartsThroughFailovers, 12, Finding::PartitionedSet),
    broken(Switch::PartChangesRepeated, Scene::PartsThroughFailovers, 24, Finding::PartitionedSet),
    broken(Switch::SilentPartsAwaited, Scene::InterruptedParts, 6, Finding::WritesHang),
    broken(Switch::StaleDirectory, Scene::DeletedSets, 12, Finding::PartitionedSet),
    broken(Switch::SilentPartIsEmpty, Scene::PartsThroughFailovers, 12, Finding::PartitionedSet),
    broken(Switch::CopyTakesPlace, Scene::CopyBesideMaster, 3, Finding::CopyTakesPart),
    broken(Switch::OlderLogLeads, Scene::OlderDirectory, 12, Finding::Acknowledged),
    broken(Switch::LastCopyLeaves, Scene::LastCopy, 12, Finding::Acknowledged),
    broken(Switch::HeldSlotsGivenUp, Scene::SlotsGivenUp, 12, Finding::Acknowledged),
    broken(Switch::HangsIgnored, Scene::HungMaster, 3, Finding::WritesHang),
    broken(Switch::OldUsersTrusted, Scene::PasswordChanged, 3, Finding::OldPassword),
    broken(Switch::UncommittedArchived, Scene::ArchivedFailover, 12, Finding::Archive),
    broken(Switch::OlderEpochArchived, Scene::ArchivedLoss, 12, Finding::Archive),
    broken(Switch::MovedSlotNotRestored, Scene::ArchivedMoves, 12, Finding::Archive),
    broken(Switch::NeededImagesDeleted, Scene::ArchivedFailover, 12, Finding::Archive),
    broken(Switch::AckBeforeReplica, Scene::SetFailovers, 6, Finding::Transactions),
    broken(Switch::ServiceReadsOnReplica, Scene::SetHandovers, 6, Finding::ErrorReply),
    broken(Switch::RepliesLeftBehind, Scene::SetHandovers, 24, Finding::Closed),
    broken(Switch::WatchForgottenInMove, Scene::SetHandovers, 6, Finding::Transactions),
    broken(Switch::ArrivalsNotAwaited, Scene::SetHandovers, 6, Finding::Subscriber),
    broken(Switch::SilentLinkKept, Scene::SetInterruptedLinks, 3, Finding::WritesHang),
    broken(Switch::WitnessUnmarked, Scene::SetHandoversWithWitness, 2, Finding::WitnessHasData),
];
