//! How long clients wait while slots are handed over to another master. The network is fast here and nothing
//! else goes wrong, so all waiting is caused by the handover. In half of the migrations the new master stops
//! responding just when the slots are closed.

use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_storage::slots::MigrationPhase;

use super::findings::Finding;
use super::load::Load;
use super::run::Simulation;
use super::trace::note;
use crate::client::Reply;
use crate::history::{Operation, Tick};

/// A message between two hosts takes at most this long.
const LATENCY_MAX: Duration = Duration::from_micros(500);
/// No client may wait longer than this while slots move.
const WAIT_MS_MAX: Tick = 50;
/// The longest wait when the new master is silent. The old one waits 50 ms for it, and then serves the slots
/// again.
const WAIT_FOR_SILENT_MS_MAX: Tick = 100;
/// For how long the new master is silent.
const SILENCE: Duration = Duration::from_millis(400);
/// A migration may take this long.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(20);
const MIGRATIONS: usize = 8;
/// The masters between which slots move. Neither is node 0, which leads the metadata group and must stay
/// reachable for both.
const MASTERS: [usize; 2] = [1, 2];
/// The slots that move. At the beginning, the first of `MASTERS` owns them, among other slots.
const SLOTS: (u16, u16) = (5500, 9000);

impl Simulation {
    /// Moves slots to and fro, and checks that no client waits for long.
    ///
    /// # Errors
    /// Which client waited too long, or why the slots did not move.
    pub fn check_handovers(&mut self, load: &Load) -> Result<(), String> {
        let hosts = self.hosts();
        for (index, one) in hosts.iter().enumerate() {
            hosts[index + 1..].iter().for_each(|other| self.set_latency(one, other, LATENCY_MAX));
        }
        (0..self.nodes.len()).for_each(|node| self.set_job_pause(node, Some(Duration::ZERO)));
        self.run_for(Duration::from_millis(500));
        for number in 0..MIGRATIONS {
            let (from, to) = (MASTERS[number % 2], MASTERS[(number + 1) % 2]);
            let (is_silent, begun) = (number % 4 >= 2, self.elapsed());
            self.hand_over(from, to, is_silent)?;
            // Everything that waited for the handover is answered by then.
            self.run_for(Duration::from_millis(200));
            let limit = if is_silent { WAIT_FOR_SILENT_MS_MAX } else { WAIT_MS_MAX };
            self.check_waits(load, begun.as_millis() as Tick, limit)?;
        }
        (0..self.nodes.len()).for_each(|node| self.set_job_pause(node, None));
        Ok(())
    }

    fn hand_over(&mut self, from: usize, to: usize, is_silent: bool) -> Result<(), String> {
        let (id, (first, last)) = (self.ask(to, "CLUSTER MYID")?.text(), SLOTS);
        self.ask(from, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {id}"))?;
        let end = self.elapsed() + MIGRATION_TIMEOUT;
        if is_silent {
            while !self.has_closed(from, last) {
                if self.elapsed() > end {
                    return Err(format!("n{from} does not close the slots"));
                }
                self.step();
            }
            let (from, to) = (self.nodes[from].name.clone(), self.nodes[to].name.clone());
            self.set_held(&from, &to, true);
            self.run_for(SILENCE);
            self.set_held(&from, &to, false);
        }
        loop {
            // The newest migration comes first.
            let migrations = self.ask(from, "CLUSTER GETSLOTMIGRATIONS")?.array();
            let newest = migrations.first().map(Reply::flat).unwrap_or_default();
            if newest.contains("state success") {
                return Ok(());
            }
            if newest.contains("state failed") || self.elapsed() > end {
                return Err(format!("n{from} did not hand the slots over: {newest}"));
            }
            self.run_for(Duration::from_millis(10));
        }
    }

    /// Whether a node has closed a slot, to hand it over.
    fn has_closed(&self, node: usize, slot: u16) -> bool {
        let Some((slot, store)) = SlotId::new(slot).zip(self.nodes[node].store()) else { return false };
        store.slots().with(slot, |slot| slot.migration_phase() == MigrationPhase::Leaving)
    }

    /// Checks that no client has waited for an answer for longer than `limit` ms since this moment.
    fn check_waits(&self, load: &Load, since: Tick, limit: Tick) -> Result<(), String> {
        let (history, now) = (load.recorder.history(), self.elapsed().as_millis() as Tick);
        // An operation that is still open has waited until now.
        let waited = |operation: &Operation| operation.returned.min(now).saturating_sub(operation.invoked);
        let recent = history.operations.iter().filter(|operation| operation.invoked >= since);
        let Some(longest) = recent.max_by_key(|operation| waited(operation)) else {
            return Err("no client did anything while slots moved".into());
        };
        let (waited, Operation { client, key, call, invoked, .. }) = (waited(longest), longest);
        let text = format!("{waited} ms from {invoked} ms on, client {client}, {key}: {call}");
        note(format_args!("CHECK the longest wait was {text}"));
        if waited <= limit {
            Ok(())
        } else {
            Err(format!("{}, longer than {limit} ms: {text}", Finding::LongWait))
        }
    }
}
