//! Directed runs: the events are given, and the seed chooses their timing. All scenarios must pass as long as
//! no rule is broken.

use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_storage::platform::sabotage::{self, Switch};

use super::applications::Application;
use super::archive::Archive;
use super::faults::Fault;
use super::layout::{Layout, NODES};
use super::load::Shape;
use super::restores::WRITTEN_ONCE;
use super::run::Simulation;
use super::sick_machine::combination::{Combination, SickMember, Sickness, Writes};
use super::trace::note;

/// Scenarios in which slots move to other shards, or replicas would move to other masters.
mod moving;
/// Scenarios in which an operator makes an error, or a node has a gray failure.
mod people;
/// Scenarios in which disks are lost, and empty nodes join by themselves.
mod lost_disks;
/// A scenario in which the clock of one machine is wrong.
mod wrong_clock;
/// Scenarios in which replicas stand still, or apply slowly.
mod sick_members;

/// What happens to a cluster in a directed run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScriptedScenario {
    /// A master is cut off from all other nodes, but clients still reach it. Its replica takes over. Then the
    /// master comes back.
    IsolatedMaster,
    /// The same, with clients that wait up to 10 s for their replies.
    PatientClients,
    /// A replica is cut off until it has left the in-sync set. When it comes back, the master's machine loses
    /// its power.
    LoneMaster,
    /// A replica is cut off until it has left the in-sync set, and comes back. Before it joins the set again,
    /// the master's machine loses its power and is back at once. The master has lost the end of its log,
    /// which the replica has.
    LoneMasterIsBack,
    /// A master's machine loses its power and is back at once.
    QuickPowerCut,
    /// A replica takes over by force while its master lives. As soon as the master has learnt of the
    /// election, no message of another node reaches it any more.
    TakeOver,
    /// A master dies, and its replica takes over. Then every machine loses its power. Everything was synced.
    AllWithoutPower,
    /// A master that is cut off from all other nodes takes a checkpoint. The checkpoint is still running when
    /// the master has to truncate its log.
    TruncationInCheckpoint,
    /// One of three members lags. The other two die. The master starts again, and dies again as soon as the
    /// lagging member follows it.
    Laggard,
    /// A replica that is about to join the in-sync set dies while the metadata leader and the master do not
    /// reach each other.
    ReplicaDiesWhileJoining,
    /// A member of the in-sync set has to start over without data, and the new master dies before it has sent
    /// its log to that member.
    LeftAloneWithoutData,
    /// A master hands over while the third member lags. Then the two members that have everything die.
    HandOverOfThree,
    /// Both replicas of a master stand still for seconds. Then the one that has left the in-sync set goes on.
    BothReplicasPaused,
    /// As [`Self::IsolatedMaster`], with many registers in each slot, so that a read passes the uncommitted
    /// changes of other registers.
    IsolatedHashTags,
    /// As [`Self::IsolatedMaster`], with applications.
    IsolatedApplications,
    /// All machines lose their power while their disks are slow, and scripts run.
    PowerCutInScripts,
    /// Slots move from shard to shard, again and again.
    MovingSlots,
    /// Slots move between two masters while nothing else goes wrong, except that the new one is sometimes
    /// silent when the slots are closed. No client waits for long.
    ShortHandovers,
    /// A master and its replica hear each other in one direction only, and then the master dies. In the first
    /// round the replica has the master's unacknowledged writes; in the second round it lacks them. Clients
    /// use a partitioned sorted set.
    PartsThroughFailovers,
    /// Each master is cut off from all other nodes for a moment, which is too short for a failover.
    /// Connections that lost data stay silent afterwards, and neither end gets an error. Clients use a
    /// partitioned sorted set.
    InterruptedParts,
    /// Partitioned sorted sets are deleted and made again, while clients still use the other names of the old
    /// ones.
    DeletedSets,
    /// The slot of a queue moves to another shard and back, again and again. In one of these moves, the old
    /// master dies, perhaps before it has deleted the keys.
    SlotThereAndBack,
    /// The request to change the owner of moving slots reaches the metadata leader late. Meanwhile their old
    /// shard has got another master.
    DelayedMigration,
    /// Slots have moved, and their old master does not hear of it for four seconds.
    UnheardMigration,
    /// All machines lose their power as soon as slots have moved. Only data that a node has explicitly synced
    /// are on the disks.
    PowerCutAfterMigration,
    /// A master takes a checkpoint while clients write, and while slots come in from another shard. Then it
    /// dies.
    CheckpointDuringMigration,
    /// A master is without its replica for so long that another shard's replica would move to it, if any
    /// shard had one to spare. Then another master dies.
    NoReplicaToSpare,
    /// A copy of a master's directory is started beside it.
    CopyBesideMaster,
    /// A shard is stopped, and an older copy takes the place of its master's directory. The replica has
    /// everything.
    OlderDirectory,
    /// A replica that has found its directory to be older starts again before it has copied anything.
    OlderDirectoryRestarts,
    /// A master's machine loses its power, and its replica is reset at once.
    LastCopy,
    /// A master is killed, and another master is told to take over the slots before the replica is master.
    SlotsGivenUp,
    /// The workers of a master hang. It still answers all pings.
    HungMaster,
    /// The clock of one machine jumps by a day. With that clock its nodes start again, and later take over
    /// from the master on another machine.
    WrongClock,
    /// A password is changed while a master or a replica is cut off from the other nodes, but not from
    /// clients.
    PasswordChanged,
    /// Nodes lose their disks, and start empty with `cluster-auto-join`. Some of the disks come back.
    LostDisks,
    /// As [`Self::MovingSlots`], with an archive.
    ArchivedMigrations,
    /// As [`Self::IsolatedMaster`], with an archive.
    ArchivedFailover,
    /// The same with `write-ack local`, so that the failover loses writes that are already archived.
    ArchivedLoss,
    /// The master of a replica set hands over, again and again. Its clients notice nothing.
    SetHandovers,
    /// The same with two copies and a witness.
    SetHandoversWithWitness,
    /// The members of a replica set shut down cleanly and start again, one after the other.
    SetUpgrade,
    /// The master of a replica set with a witness is cut off from the other members. Later its successors are
    /// paused and killed.
    SetFailovers,
    /// The masters of a replica set crash, fall silent, and fail in handovers. The sessions on the other
    /// members survive.
    SetElections,
    /// The master of a replica set is cut off from the other members for a moment, which is too short for a
    /// failover. Connections that lost data stay silent afterwards, and neither end gets an error.
    SetInterruptedLinks,
    /// Random faults of a replica set, whose only client has the whole vocabulary.
    SetVocabulary,
    /// The witness of a replica set comes back from a snapshot, and elects the replica that was away.
    SetFork,
    /// As [`Self::LostDisks`], in a replica set with a witness.
    SetLostDisks,
    /// The master of a replica set dies while its replicas have not applied an acknowledged write.
    SetBacklog,
    /// A client pipelines more than the master's link can carry to the replica.
    BulkOverSlowLink,
    /// With `min-replicas-to-write 1`, the only replica stands still while writes wait for it.
    OnlyReplicaPaused,
    /// The master of a replica set loses its large packets, and is then destroyed.
    SetLargePacketsLost,
    /// The three machines are distant regions. The region that is preferred for the masters is destroyed.
    DistantZones,
    /// The same in a replica set.
    SetDistantZones,
    /// A source and its standby, with random faults and remedies on either side.
    TwoRegions,
}

/// All scenarios.
pub const SCRIPTED_SCENARIOS: [ScriptedScenario; 55] = [
    ScriptedScenario::IsolatedMaster,
    ScriptedScenario::PatientClients,
    ScriptedScenario::LoneMaster,
    ScriptedScenario::LoneMasterIsBack,
    ScriptedScenario::QuickPowerCut,
    ScriptedScenario::TakeOver,
    ScriptedScenario::AllWithoutPower,
    ScriptedScenario::TruncationInCheckpoint,
    ScriptedScenario::Laggard,
    ScriptedScenario::ReplicaDiesWhileJoining,
    ScriptedScenario::LeftAloneWithoutData,
    ScriptedScenario::HandOverOfThree,
    ScriptedScenario::BothReplicasPaused,
    ScriptedScenario::IsolatedApplications,
    ScriptedScenario::IsolatedHashTags,
    ScriptedScenario::PowerCutInScripts,
    ScriptedScenario::MovingSlots,
    ScriptedScenario::ShortHandovers,
    ScriptedScenario::PartsThroughFailovers,
    ScriptedScenario::InterruptedParts,
    ScriptedScenario::DeletedSets,
    ScriptedScenario::SlotThereAndBack,
    ScriptedScenario::DelayedMigration,
    ScriptedScenario::UnheardMigration,
    ScriptedScenario::PowerCutAfterMigration,
    ScriptedScenario::CheckpointDuringMigration,
    ScriptedScenario::NoReplicaToSpare,
    ScriptedScenario::CopyBesideMaster,
    ScriptedScenario::OlderDirectory,
    ScriptedScenario::OlderDirectoryRestarts,
    ScriptedScenario::LastCopy,
    ScriptedScenario::SlotsGivenUp,
    ScriptedScenario::HungMaster,
    ScriptedScenario::WrongClock,
    ScriptedScenario::PasswordChanged,
    ScriptedScenario::LostDisks,
    ScriptedScenario::ArchivedMigrations,
    ScriptedScenario::ArchivedFailover,
    ScriptedScenario::ArchivedLoss,
    ScriptedScenario::SetHandovers,
    ScriptedScenario::SetHandoversWithWitness,
    ScriptedScenario::SetUpgrade,
    ScriptedScenario::SetFailovers,
    ScriptedScenario::SetElections,
    ScriptedScenario::SetInterruptedLinks,
    ScriptedScenario::SetVocabulary,
    ScriptedScenario::SetFork,
    ScriptedScenario::SetLostDisks,
    ScriptedScenario::SetBacklog,
    ScriptedScenario::BulkOverSlowLink,
    ScriptedScenario::OnlyReplicaPaused,
    ScriptedScenario::SetLargePacketsLost,
    ScriptedScenario::DistantZones,
    ScriptedScenario::SetDistantZones,
    ScriptedScenario::TwoRegions,
];

impl ScriptedScenario {
    /// The layout of the cluster in the run with this seed.
    pub fn layout(self, seed: u64) -> Layout {
        match self {
            // The seed's remainders by 2, 3 and 4 choose the conditions and the faults.
            Self::SetElections if seed % 5 < 2 => Layout::TwoCopiesAndWitness,
            Self::SetElections => Layout::ThreeCopies,
            Self::Laggard
            | Self::ReplicaDiesWhileJoining
            | Self::LeftAloneWithoutData
            | Self::BothReplicasPaused
            | Self::HandOverOfThree => Layout::Triples,
            Self::SetHandovers
            | Self::SetUpgrade
            | Self::SetInterruptedLinks
            | Self::SetVocabulary
            | Self::SetLargePacketsLost
            | Self::SetDistantZones
            | Self::SetBacklog => Layout::ThreeCopies,
            Self::BulkOverSlowLink | Self::OnlyReplicaPaused => Layout::TwoCopiesAndWitness,
            Self::SetHandoversWithWitness | Self::SetFailovers | Self::SetFork | Self::SetLostDisks => {
                Layout::TwoCopiesAndWitness
            }
            Self::TwoRegions => Layout::TwoRegions,
            _ => Layout::Pairs,
        }
    }
}

impl Simulation {
    /// Plays a scenario. `switch` breaks a rule.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn play(&mut self, scripted: ScriptedScenario, switch: Option<Switch>) -> Result<String, String> {
        if let Some(switch) = switch {
            sabotage::set(switch, true);
        }
        match scripted {
            ScriptedScenario::BulkOverSlowLink => return self.pipeline_over_slow_link(),
            ScriptedScenario::OnlyReplicaPaused => return self.pause_required_replica(),
            ScriptedScenario::SetLargePacketsLost => {
                return self.destroy_sick_machine(Combination {
                    layout: self.layout,
                    sickness: Sickness::LargePacketsLost,
                    member: SickMember::Master,
                    writes: Writes::Light,
                });
            }
            ScriptedScenario::DistantZones | ScriptedScenario::SetDistantZones => {
                return self.lose_preferred_region();
            }
            ScriptedScenario::TwoRegions => return super::regions::play(self),
            _ if self.layout.is_replica_set() => return self.play_on_replica_set(scripted),
            _ => {}
        }
        let may_lose = scripted == ScriptedScenario::ArchivedLoss;
        if may_lose
            || matches!(scripted, ScriptedScenario::ArchivedMigrations | ScriptedScenario::ArchivedFailover)
        {
            self.archive = Some(Archive::begin(may_lose));
        }
        if scripted == ScriptedScenario::ArchivedMigrations {
            // Nodes correct clocks that are far off. These differ as much as clocks can without a correction,
            // so a restored time can be after a slot has left its source, and before it has reached its
            // target.
            for node in 0..self.nodes.len() {
                self.world.set_clock(node, [-95_000, 0, 95_000][self.layout.machine(node) % 3]);
            }
        }
        if matches!(scripted, ScriptedScenario::LeftAloneWithoutData | ScriptedScenario::HandOverOfThree) {
            // These need a member that lags and is still in the in-sync set.
            self.nodes.iter().for_each(|node| node.add_option("slow-replica-wait", "60000"));
        }
        self.begin();
        if self.archive.is_some() {
            let master = self
                .master_of(SlotId::from_key(WRITTEN_ONCE.as_bytes()).number())
                .ok_or("a slot has no master")?;
            self.ask(master, &format!("SET {WRITTEN_ONCE} 1"))?;
        }
        let usual = Shape { pause_ms: 10, ..Shape::default() };
        let shape = match scripted {
            ScriptedScenario::IsolatedMaster
            | ScriptedScenario::TakeOver
            | ScriptedScenario::MovingSlots
            | ScriptedScenario::ShortHandovers => Shape { clients: 8, readers: 3, registers: 30, ..usual },
            ScriptedScenario::IsolatedHashTags => {
                Shape { clients: 8, readers: 3, registers: 30, registers_per_slot: 5, pause_ms: 10, ..usual }
            }
            ScriptedScenario::IsolatedApplications => Shape {
                clients: 1,
                applications: &[
                    Application::Queue,
                    Application::Scripts,
                    Application::Events,
                    Application::Locks,
                    Application::Messages,
                ],
                ..usual
            },
            ScriptedScenario::PartsThroughFailovers | ScriptedScenario::InterruptedParts => {
                Shape { clients: 1, applications: &[Application::PartitionedSet], ..usual }
            }
            ScriptedScenario::DeletedSets => {
                Shape { clients: 1, applications: &[Application::DeletedSets], ..usual }
            }
            ScriptedScenario::SlotThereAndBack => {
                Shape { clients: 1, applications: &[Application::Queue], ..usual }
            }
            // A short timeout, so that clients without an answer soon ask another node.
            ScriptedScenario::UnheardMigration => {
                let timeout = Duration::from_millis(300);
                Shape { clients: 8, readers: 3, registers: 30, timeout, ..usual }
            }
            ScriptedScenario::PowerCutInScripts => {
                Shape { clients: 1, applications: &[Application::Scripts], ..usual }
            }
            ScriptedScenario::PatientClients => {
                Shape { timeout: Duration::from_secs(10), registers: 12, ..usual }
            }
            _ => usual,
        };
        let load = self.start_load(shape);
        let millis = self.rng.u64(500..1500);
        self.run_for(Duration::from_millis(millis));
        let mut shards = self.shards();
        // The leader of the metadata group, node 0, always learns its own decisions. So it cannot be the
        // master in these scenarios.
        let needs_the_leader = matches!(
            scripted,
            ScriptedScenario::TakeOver
                | ScriptedScenario::ReplicaDiesWhileJoining
                | ScriptedScenario::DelayedMigration
                | ScriptedScenario::SlotsGivenUp
        );
        shards.retain(|(master, _)| !needs_the_leader || *master != 0);
        if matches!(
            scripted,
            ScriptedScenario::Laggard
                | ScriptedScenario::LeftAloneWithoutData
                | ScriptedScenario::HandOverOfThree
                | ScriptedScenario::BothReplicasPaused
        ) {
            // Two members of the shard will die, and a majority of the voters has to stay. So take the shard
            // with the fewest voters.
            let voters = self.voters(0);
            let votes = |(master, replicas): &(usize, Vec<usize>)| {
                std::iter::once(master).chain(replicas).filter(|node| voters.contains(node)).count()
            };
            shards.sort_by_key(votes);
            shards.truncate(1);
        }
        let (master, replicas) = shards[self.rng.usize(..shards.len())].clone();
        let (replica, third) = (replicas[0], replicas.last().copied().unwrap_or(replicas[0]));
        let other = shards.iter().map(|(other, _)| *other).find(|other| *other != master).unwrap_or(master);
        note(format_args!("SCENARIO {scripted:?}: master n{master}, replica n{replica}"));
        match scripted {
            ScriptedScenario::IsolatedMaster
            | ScriptedScenario::IsolatedHashTags
            | ScriptedScenario::PatientClients
            | ScriptedScenario::IsolatedApplications
            | ScriptedScenario::ArchivedFailover => {
                self.set_isolated_from_nodes(master, true);
                self.run_for(Duration::from_millis(6000));
                self.set_isolated_from_nodes(master, false);
            }
            ScriptedScenario::SetHandovers
            | ScriptedScenario::SetHandoversWithWitness
            | ScriptedScenario::SetUpgrade
            | ScriptedScenario::SetFailovers
            | ScriptedScenario::SetElections
            | ScriptedScenario::SetInterruptedLinks
            | ScriptedScenario::SetVocabulary
            | ScriptedScenario::SetFork
            | ScriptedScenario::SetLostDisks
            | ScriptedScenario::SetBacklog
            | ScriptedScenario::BulkOverSlowLink
            | ScriptedScenario::OnlyReplicaPaused
            | ScriptedScenario::SetLargePacketsLost
            | ScriptedScenario::DistantZones
            | ScriptedScenario::SetDistantZones
            | ScriptedScenario::TwoRegions => {
                unreachable!("it has been played above")
            }
            ScriptedScenario::LostDisks => self.lose_disks()?,
            ScriptedScenario::WrongClock => self.set_one_clock_wrong(master)?,
            ScriptedScenario::BothReplicasPaused => self.pause_both_replicas(third, replica)?,
            ScriptedScenario::ArchivedLoss => {
                self.ask(master, "CONFIG SET write-ack local")?;
                self.set_isolated_from_nodes(master, true);
                self.run_for(Duration::from_millis(6000));
                self.set_isolated_from_nodes(master, false);
                self.ask(master, "CONFIG SET write-ack in-sync")?;
            }
            ScriptedScenario::LoneMaster => {
                // Syncs are so slow that the written LSN is ahead of the durable LSN.
                self.set_fault(&Fault::SlowSync(master, Duration::from_millis(400)), true);
                self.set_isolated(replica, true);
                let millis = self.rng.u64(4500..6000);
                self.run_for(Duration::from_millis(millis));
                self.set_isolated(replica, false);
                self.cut_power(self.layout.machine(master));
                self.run_for(Duration::from_millis(5000));
                self.set_fault(&Fault::SlowSync(master, Duration::ZERO), false);
                self.restart_machine(self.layout.machine(master));
            }
            ScriptedScenario::LoneMasterIsBack => {
                self.set_isolated(replica, true);
                let millis = self.rng.u64(4500..6000);
                self.run_for(Duration::from_millis(millis));
                self.set_fault(&Fault::SlowSync(master, Duration::from_millis(400)), true);
                self.set_isolated(replica, false);
                let millis = self.rng.u64(300..1800);
                self.run_for(Duration::from_millis(millis));
                self.cut_power(self.layout.machine(master));
                self.set_fault(&Fault::SlowSync(master, Duration::ZERO), false);
                let millis = self.rng.u64(20..200);
                self.run_for(Duration::from_millis(millis));
                self.restart_machine(self.layout.machine(master));
            }
            ScriptedScenario::TakeOver => {
                self.send_without_waiting(replica, "CLUSTER FAILOVER FORCE");
                self.run_until_traced(&format!("n{master} INFO Shard"), Duration::from_secs(3));
                let others = (0..NODES).filter(|node| *node != master).collect();
                let deaf = Fault::OneWay(others, vec![master]);
                self.set_fault(&deaf, true);
                self.run_for(Duration::from_millis(3000));
                self.set_fault(&deaf, false);
            }
            ScriptedScenario::QuickPowerCut => {
                for _ in 0..2 {
                    self.cut_power(self.layout.machine(master));
                    let millis = self.rng.u64(20..200);
                    self.run_for(Duration::from_millis(millis));
                    self.restart_machine(self.layout.machine(master));
                    self.check_available()?;
                }
            }
            ScriptedScenario::AllWithoutPower => {
                for node in 0..self.nodes.len() {
                    self.ask(node, "CONFIG SET appendfsync always")?;
                }
                self.kill(master);
                self.run_for(Duration::from_millis(3500));
                for machine in 0..3 {
                    self.cut_power(machine);
                }
                self.run_for(Duration::from_millis(200));
                for machine in 0..3 {
                    self.restart_machine(machine);
                }
            }
            ScriptedScenario::PowerCutInScripts => {
                for node in 0..NODES {
                    self.ask(node, "CONFIG SET appendfsync always")?;
                    self.nodes[node].add_option("appendfsync", "always");
                    self.set_fault(&Fault::SlowSync(node, Duration::from_millis(300)), true);
                }
                for _ in 0..3 {
                    let millis = self.rng.u64(500..1500);
                    self.run_for(Duration::from_millis(millis));
                    (0..3).for_each(|machine| self.cut_power(machine));
                    self.run_for(Duration::from_millis(200));
                    (0..3).for_each(|machine| self.restart_machine(machine));
                    self.check_available()?;
                }
                (0..NODES).for_each(|node| self.set_fault(&Fault::SlowSync(node, Duration::ZERO), false));
            }
            ScriptedScenario::MovingSlots | ScriptedScenario::ArchivedMigrations => {
                for _ in 0..12 {
                    self.set_fault(&Fault::MoveSlots, true);
                    let millis = self.rng.u64(100..500);
                    self.run_for(Duration::from_millis(millis));
                }
            }
            ScriptedScenario::ShortHandovers => self.check_handovers(&load)?,
            ScriptedScenario::PartsThroughFailovers => {
                for replica_hears in [true, false] {
                    self.run_for(Duration::from_millis(2000));
                    let pairs = self.shards().into_iter();
                    let pairs = pairs.filter_map(|(master, replicas)| Some((master, *replicas.first()?)));
                    let pairs: Vec<(usize, usize)> = pairs.collect();
                    let (master, replica) = pairs[self.rng.usize(..pairs.len())];
                    let (from, to) = if replica_hears { (replica, master) } else { (master, replica) };
                    self.set_cut_between(&[from], &[to], true);
                    let millis = self.rng.u64(300..900);
                    self.run_for(Duration::from_millis(millis));
                    self.kill(master);
                    self.set_cut_between(&[from], &[to], false);
                    self.run_for(Duration::from_millis(4000));
                    self.restart(master);
                    self.check_available()?;
                }
            }
            ScriptedScenario::InterruptedParts => {
                for (master, _) in self.shards() {
                    self.set_isolated_from_nodes(master, true);
                    let millis = self.rng.u64(100..300);
                    self.run_for(Duration::from_millis(millis));
                    self.set_isolated_from_nodes(master, false);
                    self.run_for(Duration::from_millis(3000));
                }
            }
            ScriptedScenario::DeletedSets => {
                self.run_for(Duration::from_millis(4000));
                self.kill(master);
                self.run_for(Duration::from_millis(4000));
            }
            ScriptedScenario::SlotThereAndBack => self.move_slot_there_and_back(Application::Queue)?,
            ScriptedScenario::DelayedMigration => self.delay_change_of_owner((master, replica), other),
            ScriptedScenario::UnheardMigration => self.hide_change_of_owner()?,
            ScriptedScenario::PowerCutAfterMigration => {
                self.cut_power_after_migration(&load, master, other)?
            }
            ScriptedScenario::CheckpointDuringMigration => {
                self.take_checkpoint_during_migration(other, master)?
            }
            ScriptedScenario::NoReplicaToSpare => self.be_without_replica(master, replica)?,
            ScriptedScenario::CopyBesideMaster => self.start_copy_beside(master)?,
            ScriptedScenario::OlderDirectory => self.restore_older_directory(master, replica),
            ScriptedScenario::OlderDirectoryRestarts => self.restart_on_older_directory(replica)?,
            ScriptedScenario::LastCopy => self.reset_last_copy(master, replica)?,
            ScriptedScenario::SlotsGivenUp => self.give_up_slots(master, other),
            ScriptedScenario::HungMaster => self.hang(master)?,
            ScriptedScenario::PasswordChanged => self.change_password(master, replica)?,
            ScriptedScenario::TruncationInCheckpoint => {
                self.set_job_pause(master, Some(Duration::from_millis(400)));
                self.set_isolated_from_nodes(master, true);
                // Until its lease is over, the master writes data that no other node has.
                let millis = self.rng.u64(300..900);
                self.run_for(Duration::from_millis(millis));
                self.ask(master, "BGSAVE")?;
                self.run_until_traced("; the previous master was ", Duration::from_secs(5));
                self.set_isolated_from_nodes(master, false);
                self.run_for(Duration::from_millis(6000));
                self.set_job_pause(master, None);
            }
            ScriptedScenario::Laggard => {
                self.set_isolated(third, true);
                self.run_until_traced("will be removed from the in-sync set", Duration::from_secs(8));
                let millis = self.rng.u64(300..1500);
                self.run_for(Duration::from_millis(millis));
                self.kill(replica);
                self.kill(master);
                self.set_isolated(third, false);
                self.restart(master);
                self.run_until_traced(&format!("n{master} INFO a replica follows"), Duration::from_secs(3));
                self.set_held_between(master, third, true);
                self.run_until_traced("will be added to the in-sync set", Duration::from_millis(900));
                let millis = self.rng.u64(20..150);
                self.run_for(Duration::from_millis(millis));
                self.kill(master);
                self.run_for(Duration::from_millis(4000));
                self.set_held_between(master, third, false);
            }
            ScriptedScenario::ReplicaDiesWhileJoining => {
                self.set_isolated(third, true);
                self.run_until_traced("will be removed from the in-sync set", Duration::from_secs(8));
                self.set_isolated(third, false);
                self.run_until_traced("will be added to the in-sync set", Duration::from_secs(8));
                // Node 0 is the metadata leader.
                self.set_cut_between(&[master], &[0], true);
                self.set_cut_between(&[0], &[master], true);
                self.kill(third);
                self.run_for(Duration::from_millis(3000));
                self.set_cut_between(&[master], &[0], false);
                self.set_cut_between(&[0], &[master], false);
                self.run_for(Duration::from_millis(4000));
                self.check_that_writes_are_answered()?;
            }
            ScriptedScenario::LeftAloneWithoutData => {
                self.set_cut_between(&[master], &[replica], true);
                let millis = self.rng.u64(100..400);
                self.run_for(Duration::from_millis(millis));
                self.ask(third, "BGSAVE")?;
                self.run_until_traced(
                    &format!("n{third} INFO checkpoint complete"),
                    Duration::from_millis(700),
                );
                self.set_isolated(third, true);
                self.kill(master);
                self.set_cut_between(&[master], &[replica], false);
                self.run_until_traced("; the previous master was ", Duration::from_secs(5));
                let slow = Fault::SlowLinks(third, Duration::from_millis(60));
                self.set_fault(&slow, true);
                self.set_isolated(third, false);
                self.run_until_traced("from_lsn=0 ", Duration::from_secs(2));
                // The first message of the new master has arrived, but its log has not.
                self.run_until(Duration::from_millis(500), |this| {
                    this.nodes[third].store().is_some_and(|store| store.is_complete())
                });
                self.set_held_between(replica, third, true);
                self.run_for(Duration::from_millis(100));
                self.kill(replica);
                self.set_fault(&slow, false);
                self.run_for(Duration::from_millis(4000));
                self.set_held_between(replica, third, false);
            }
            ScriptedScenario::HandOverOfThree => {
                self.set_held_between(master, third, true);
                self.set_held_between(replica, third, true);
                let millis = self.rng.u64(50..500);
                self.run_for(Duration::from_millis(millis));
                self.send_without_waiting(replica, "CLUSTER FAILOVER");
                self.run_until_traced(&format!("n{master} INFO Shard"), Duration::from_secs(3));
                let millis = self.rng.u64(5..100);
                self.run_for(Duration::from_millis(millis));
                self.kill(master);
                self.kill(replica);
                self.run_for(Duration::from_millis(4000));
                self.set_held_between(master, third, false);
                self.set_held_between(replica, third, false);
            }
        }
        for node in 0..NODES {
            self.restart(node);
        }
        self.check_available()?;
        self.run_for(Duration::from_millis(1000));
        if may_lose {
            self.stop_load(&load)?;
            self.check_archive(&load)?;
        } else {
            self.check_at_end(&load)?;
        }
        Ok(format!("{} operations were answered", load.progress.answered.get()))
    }

    /// Lets time pass until this text is in the trace. Returns whether it was found in time.
    fn run_until_traced(&mut self, what: &str, timeout: Duration) -> bool {
        let (length, end) = (self.trace.length(), self.elapsed() + timeout);
        while self.elapsed() < end {
            if self.trace.has_since(length, what) {
                return true;
            }
            self.step();
        }
        note(format_args!("SCENARIO waited {timeout:?} in vain for {what:?}"));
        false
    }

    /// Holds the messages between two nodes back, or delivers them.
    fn set_held_between(&mut self, one: usize, other: usize, is_held: bool) {
        let (one, other) = (self.nodes[one].name.clone(), self.nodes[other].name.clone());
        self.set_held(&one, &other, is_held);
    }

    fn restart_machine(&mut self, machine: usize) {
        self.layout.on(machine).into_iter().for_each(|node| self.restart(node));
    }

    fn set_isolated_from_nodes(&mut self, node: usize, is_cut: bool) {
        self.set_fault(&Fault::IsolateFromNodes(node), is_cut);
    }
}
