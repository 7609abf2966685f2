//! Directed runs in which slots move to other shards, or replicas would move to other masters.

use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_storage::platform::simulation::disk::Faults;
use holdfast_storage::slots::MigrationPhase;

use super::super::applications::Application;
use super::super::layout::NODES;
use super::super::load::Load;
use super::super::run::Simulation;
use super::super::trace::note;

/// How long a step of a migration may take.
const STEP: Duration = Duration::from_secs(3);
/// How often a slot moves there or back.
const MIGRATIONS: usize = 20;
/// The node that leads the metadata group as long as it runs.
const LEADER: usize = 0;

impl Simulation {
    /// Moves the slot of an application to another shard and back, again and again.
    pub(super) fn move_slot_there_and_back(&mut self, application: Application) -> Result<(), String> {
        let slot = SlotId::from_key(application.tag().as_bytes()).number();
        let mut homes = None;
        for number in 0..MIGRATIONS {
            let from = self.master_of(slot).ok_or("no master has the application's slot")?;
            let home = self.layout.home(from);
            let (first, second) = *homes.get_or_insert((home, (home + 1) % self.layout.shards()));
            let next = if home == first { second } else { first };
            let mut masters = self.shards().into_iter().map(|(master, _)| master);
            let to = masters.find(|master| self.layout.home(*master) == next);
            let to = to.ok_or("the other shard has no master")?;
            self.begin_migration(from, to, &[(slot, slot)]);
            if number == MIGRATIONS / 2 {
                self.run_until(STEP, |this| {
                    this.migration_phase(to, slot) == Some(MigrationPhase::ArrivedUndecided)
                });
                let millis = self.rng.u64(..30);
                self.run_for(Duration::from_millis(millis));
                self.kill(from);
                self.run_for(Duration::from_millis(3000));
                self.restart(from);
                self.check_available()?;
            } else {
                self.run_until_traced("INFO slots have moved", STEP);
            }
            let millis = self.rng.u64(100..600);
            self.run_for(Duration::from_millis(millis));
        }
        Ok(())
    }

    /// Begins to move all slots that clients use from the master `from` to the master `to`, and waits until
    /// one of them is in `state` at `to`.
    fn move_until(&mut self, from: usize, to: usize, state: MigrationPhase) {
        let slots = self.used_slots(from);
        self.begin_migration(from, to, &slots);
        let is_there =
            |this: &Self| slots.iter().any(|(slot, _)| this.migration_phase(to, *slot) == Some(state));
        self.run_until(STEP, is_there);
    }

    /// Holds back the request in which the master `from` asks the metadata leader to give slots to `to`. The
    /// replica of `from` takes over before the request arrives.
    pub(super) fn delay_change_of_owner(&mut self, (from, replica): (usize, usize), to: usize) {
        self.move_until(from, to, MigrationPhase::ArrivedUndecided);
        self.set_held_between(from, LEADER, true);
        // Let `from` receive the target's answer. Then hold its other links, too, so that no voter passes its
        // request on.
        self.run_for(Duration::from_millis(20));
        let others: Vec<usize> = (0..NODES).filter(|node| ![from, LEADER].contains(node)).collect();
        others.iter().for_each(|node| self.set_held_between(from, *node, true));
        self.send_without_waiting(replica, "CLUSTER FAILOVER FORCE");
        // The request is given up when each voter has had half a second.
        self.run_until_traced("; the previous master was ", Duration::from_millis(1500));
        let millis = self.rng.u64(200..700);
        self.run_for(Duration::from_millis(millis));
        others.iter().chain([&LEADER]).for_each(|node| self.set_held_between(from, *node, false));
        self.run_for(Duration::from_millis(3000));
    }

    /// Moves slots. After their old master has requested the change of owner, it hears nothing from the
    /// metadata leader. That master is not a voter, so the decision does not wait for it.
    pub(super) fn hide_change_of_owner(&mut self) -> Result<(), String> {
        for node in 0..NODES {
            self.ask(node, "CONFIG SET cluster-rebalance-masters no")?;
        }
        let (voters, shards) = (self.voters(LEADER), self.shards());
        let from = (0..NODES).find(|node| !voters.contains(node)).ok_or("all nodes vote")?;
        let own = shards.iter().find(|(master, replicas)| *master == from || replicas.contains(&from));
        let master = own.ok_or("a node is in no shard")?.0;
        let is_other = |other: &usize| ![master, LEADER].contains(other);
        let to = shards.iter().map(|(other, _)| *other).find(is_other).ok_or("there is no third master")?;
        note(format_args!("SCENARIO n{from} takes over from n{master}, and gives slots to n{to}"));
        if master != from {
            self.send_without_waiting(from, "CLUSTER FAILOVER");
            self.run_until_traced("; the previous master was ", STEP);
        }
        self.run_for(Duration::from_millis(500));
        self.move_until(from, to, MigrationPhase::ArrivedUndecided);
        // Without the other voters the leader cannot decide. Meanwhile the request reaches it.
        let others: Vec<usize> = voters.into_iter().filter(|voter| *voter != LEADER).collect();
        others.iter().for_each(|voter| self.set_held_between(LEADER, *voter, true));
        self.run_for(Duration::from_millis(40));
        self.set_held_between(LEADER, from, true);
        others.iter().for_each(|voter| self.set_held_between(LEADER, *voter, false));
        self.run_for(Duration::from_millis(4000));
        self.set_held_between(LEADER, from, false);
        Ok(())
    }

    /// Moves slots after the clients have ended, and cuts the power of all machines at once when that is
    /// done.
    pub(super) fn cut_power_after_migration(
        &mut self,
        load: &Load,
        from: usize,
        to: usize,
    ) -> Result<(), String> {
        load.progress.stop.set(true);
        for node in 0..NODES {
            self.ask(node, "CONFIG SET appendfsync everysec")?;
        }
        // The clients end within 2.5 s, and a second later everything that they have written is on the disks.
        self.run_for(Duration::from_millis(5000));
        // From here on the logs are synced only where a node waits for that.
        for node in 0..NODES {
            let faults = Faults { background_delay: Duration::from_secs(10), ..Faults::default() };
            self.set_disk_faults(node, Some(faults));
        }
        let slots = self.used_slots(from);
        self.begin_migration(from, to, &slots);
        self.run_until_traced("INFO slots have moved", STEP);
        let machines = self.layout.machines();
        machines.iter().for_each(|machine| self.cut_power(*machine));
        self.run_for(Duration::from_millis(200));
        for node in 0..NODES {
            self.set_disk_faults(node, None);
        }
        machines.into_iter().for_each(|machine| self.restart_machine(machine));
        Ok(())
    }

    /// Takes a checkpoint at `to` while it receives slots from `from`. The migration is held until the
    /// checkpoint is done.
    pub(super) fn take_checkpoint_during_migration(&mut self, from: usize, to: usize) -> Result<(), String> {
        self.move_until(from, to, MigrationPhase::Arriving);
        self.set_held_between(from, to, true);
        self.set_job_pause(to, Some(Duration::from_millis(30)));
        self.ask(to, "BGSAVE")?;
        self.run_until_traced(&format!("n{to} INFO checkpoint complete"), STEP);
        self.set_job_pause(to, None);
        self.set_held_between(from, to, false);
        // All slots get further records, so that a start notices if earlier ones are missing.
        let millis = self.rng.u64(800..1600);
        self.run_for(Duration::from_millis(millis));
        self.kill(to);
        self.run_for(Duration::from_millis(2000));
        Ok(())
    }

    /// A master has no replica for 14 s; after 10 s, a replica would move to it from any master that had two.
    /// Then, of the other masters, the one with the fewest replicas dies, and its replica has to take over.
    pub(super) fn be_without_replica(&mut self, master: usize, replica: usize) -> Result<(), String> {
        for node in 0..NODES {
            self.ask(node, "CONFIG SET cluster-allow-replica-migration yes")?;
        }
        self.kill(replica);
        self.run_for(Duration::from_secs(14));
        let others = self.shards().into_iter().filter(|(other, _)| *other != master);
        let fewest = others.min_by_key(|(_, replicas)| replicas.len());
        let (other, _) = fewest.ok_or("no node reports another master")?;
        self.kill(other);
        self.run_for(Duration::from_secs(5));
        self.check_that_writes_are_answered()
    }
}
