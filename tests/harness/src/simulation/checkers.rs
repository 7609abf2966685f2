//! Checks what must hold when the faults of a run are over.

use std::rc::Rc;
use std::time::Duration;

use holdfast_ids::{DatabaseId, SLOT_COUNT, SlotId};
use holdfast_storage::slots::MigrationPhase;
use holdfast_storage::{MigrationNote, QUEUED};

use super::applications::LOCK_MS;
use super::conditions::Conditions;
use super::findings::Finding;
use super::layout::Layout;
use super::load::Load;
use super::operators::{Line, ask, lines};
use super::run::Simulation;
use super::trace::note;
use crate::client::Reply;
use crate::history::{self, Periods};

/// How soon after the last fault the cluster must be whole.
pub const WHOLE_AFTER: Duration = Duration::from_secs(40);

/// How long a write may take when no fault is left.
const ANSWERED_AFTER: Duration = Duration::from_secs(3);

impl Simulation {
    /// Checks that the cluster becomes whole again in time.
    ///
    /// # Errors
    /// What is missing.
    pub fn check_available(&mut self) -> Result<(), String> {
        let begin = self.elapsed();
        let timeout = self.conditions.timeline(WHOLE_AFTER);
        let mut whole = self.wait_until_whole(timeout);
        // Each pause takes one of several replicas out of the in-sync set for some seconds. With three
        // replicas, all of them may never be in the set at the same time while the pauses last.
        if whole.is_err() && self.layout == Layout::FourAndTwo && !self.conditions.pause.is_zero() {
            let conditions = self.conditions;
            self.set_conditions(Conditions { pause: Duration::ZERO, ..conditions });
            whole = self.wait_until_whole(timeout);
            self.set_conditions(conditions);
        }
        if let Err(missing) = whole {
            let ended = self.nodes.iter().find_map(|node| Some((node.index, node.ended()?)));
            return Err(match ended {
                Some((node, why)) => format!("{}: n{node}: {why}", Finding::DoesNotStart),
                None => format!("{}, {timeout:?} after the last fault: {missing}", Finding::NotWhole),
            });
        }
        self.world.two_copies.borrow_mut().note_whole(self.layout, self.elapsed());
        note(format_args!("CHECK whole again after {:?}", self.elapsed() - begin));
        Ok(())
    }

    /// Checks that every slot is served in time: a write to each range of slots is answered.
    ///
    /// # Errors
    /// When one is not.
    pub fn check_every_slot_is_served(&mut self) -> Result<(), String> {
        let begin = self.elapsed();
        let witness = self.nodes.iter().position(|node| node.is_up()).ok_or("no node runs")?;
        let ranges: Vec<(u16, u16)> = self.lines_of(witness).iter().flat_map(Line::ranges).collect();
        let slots: u16 = ranges.iter().map(|(first, last)| last - first + 1).sum();
        if slots != SLOT_COUNT {
            return Err(format!("{}: n{witness} knows the owners of {slots} slots", Finding::WritesHang));
        }
        let key_in = |(first, last): (u16, u16)| {
            let is_in = |key: &String| (first..=last).contains(&SlotId::from_key(key.as_bytes()).number());
            (0..u32::MAX).map(|number| format!("served{number}")).find(is_in)
        };
        let timeout = self.conditions.timeline(WHOLE_AFTER);
        if !self.write_all(ranges.into_iter().filter_map(key_in), timeout) {
            return Err(format!("{}: not every slot is served after {timeout:?}", Finding::WritesHang));
        }
        note(format_args!("CHECK every slot is served after {:?}", self.elapsed() - begin));
        Ok(())
    }

    /// Checks that every shard answers a write in time.
    ///
    /// # Errors
    /// Which shard does not.
    pub fn check_that_writes_are_answered(&mut self) -> Result<(), String> {
        let shards = self.shards();
        if shards.len() != self.layout.shards() {
            return Err(format!("{}: {} shards are served", Finding::WritesHang, shards.len()));
        }
        for (master, _) in shards {
            let address = self.nodes[master].address();
            let Ok(lines) =
                self.run_as_operator(ANSWERED_AFTER, lines(address)).unwrap_or_else(|| Err("".into()))
            else {
                return Err(format!("{}: n{master} does not answer", Finding::WritesHang));
            };
            let own = lines.iter().find(|line| line.flags.contains("myself"));
            let key = own.and_then(|own| (0..10_000).map(|n| format!("w{n}")).find(|key| own.serves(key)));
            let Some(key) = key else { continue };
            let write = ask(address, vec!["SET".into(), key, "x".into()]);
            match self.run_as_operator(ANSWERED_AFTER, write) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(format!("{}: n{master}: {error}", Finding::WritesHang)),
                None => {
                    return Err(format!(
                        "{}: n{master} has not answered after {ANSWERED_AFTER:?}",
                        Finding::WritesHang
                    ));
                }
            }
        }
        Ok(())
    }

    /// Stops the load, reads all data, and compares it with what clients saw. Checks that no two masters of a
    /// shard served at the same time. Then masters and replicas must have equal digests, and a replay of the
    /// whole log must give the same ones. After all nodes have been started again from checkpoint and log,
    /// the digests must still be the same.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check_at_end(&mut self, load: &Rc<Load>) -> Result<(), String> {
        let sets = self.stop_load(load)?;
        let findings = load.ledger.judge(&sets);
        if !findings.is_clean() {
            return Err(format!("{}: {findings}", Finding::Acknowledged));
        }
        let verdict = history::check(&load.recorder.history());
        if !verdict.is_linearizable() {
            return Err(format!("{}: {verdict}", Finding::History));
        }
        note(format_args!("CHECK {} operations are linearizable, {findings}", verdict.operations));
        let chosen = load.shape().applications;
        self.check_applications(&load.applications, chosen)?;
        self.check_one_master_at_a_time()?;
        // An unreleased lock could otherwise expire between the two comparisons.
        self.run_for(Duration::from_millis(2 * LOCK_MS));
        self.wait_for_migrations()?;
        self.check_archive(load)?;
        let before = self.check_digests()?;
        self.check_full_replays()?;
        for node in 0..self.nodes.len() {
            if self.rng.bool() {
                // A node that is already taking a checkpoint answers with an error, which is fine.
                let reply = self.ask(node, "BGSAVE");
                note(format_args!("BGSAVE at n{node}: {reply:?}"));
            }
        }
        self.run_for(Duration::from_millis(200));
        for node in 0..self.nodes.len() {
            self.kill(node);
        }
        for node in 0..self.nodes.len() {
            self.restart(node);
        }
        self.check_available()?;
        let after = self.check_digests()?;
        if before != after {
            return Err(format!("digests after a restart of all: {after:?}, before: {before:?}"));
        }
        Ok(())
    }

    /// Checks that the periods in which a shard's masters served do not overlap.
    pub(super) fn check_one_master_at_a_time(&mut self) -> Result<(), String> {
        let periods = Periods::of(self.world.served());
        if let Some(conflict) = periods.conflicts().first() {
            return Err(format!("{} (times in µs): {conflict}", Finding::TwoMasters));
        }
        note(format_args!("CHECK {} periods of masters, one after the other", periods.count()));
        self.coverage.add("masters-periods", periods.count() as u64);
        Ok(())
    }

    /// Waits until no slot is moving or queued to move. A migration that slow disks have delayed would change
    /// the digests during their comparison.
    fn wait_for_migrations(&mut self) -> Result<(), String> {
        for round in 0..120 {
            let mut is_moving = false;
            for store in self.nodes.iter().filter_map(|node| node.store()) {
                for id in SlotId::all() {
                    store.slots().with_if_unlocked(id, |slot| {
                        // A source has only its notes until it closes the slots, and may wait long for its
                        // target.
                        let notes = slot.keyspace(DatabaseId::SYSTEM);
                        let is_due = notes.contains(QUEUED, 0)
                            || matches!(MigrationNote::of(notes), Some(MigrationNote::Out(_)));
                        is_moving |= slot.migration_phase() != MigrationPhase::None || is_due && round < 30;
                    });
                }
            }
            if !is_moving {
                return Ok(());
            }
            self.run_for(Duration::from_secs(2));
        }
        Err("a slot migration does not end".into())
    }

    /// Waits until every replica has the same digest as its master. Returns the digests of the shards,
    /// sorted.
    pub(super) fn check_digests(&mut self) -> Result<Vec<String>, String> {
        let mut digests = Vec::new();
        for (master, replicas) in self.shards() {
            let mut complaint = String::new();
            let mut equal = None;
            for _ in 0..50 {
                self.run_for(Duration::from_millis(100));
                let mut seen = Vec::new();
                for node in std::iter::once(master).chain(replicas.iter().copied()) {
                    seen.push((node, self.digest(node)?));
                }
                complaint = format!("{seen:?}");
                if seen.iter().all(|(_, digest)| *digest == seen[0].1) {
                    equal = Some(seen[0].1.clone());
                    break;
                }
            }
            digests.push(equal.ok_or_else(|| format!("digests of a shard differ: {complaint}"))?);
        }
        digests.sort();
        Ok(digests)
    }

    fn digest(&mut self, node: usize) -> Result<String, String> {
        match self.ask(node, "DEBUG DIGEST")? {
            Reply::Simple(text) => Ok(text),
            Reply::Bulk(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            other => Err(format!("DEBUG DIGEST: {other}")),
        }
    }
}
