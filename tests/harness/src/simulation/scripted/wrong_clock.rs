//! A directed run in which the clock of one machine is a day ahead or behind.

use std::time::Duration;

use holdfast_ids::SlotId;

use super::super::faults::Fault;
use super::super::findings::Finding;
use super::super::run::Simulation;

const DAY_S: i64 = 86_400;
const TTL_S: i64 = 3600;
/// A key for each of the three shards.
const KEYS: [&str; 3] = ["{b}ttl", "{c}ttl", "{a}ttl"];

impl Simulation {
    /// The wrong clock is that of the machine of `master`.
    pub(super) fn set_one_clock_wrong(&mut self, master: usize) -> Result<(), String> {
        for key in KEYS {
            self.ask_master_of(key, &format!("SET {key} 1 EX {TTL_S}"))?;
        }
        let nodes = self.layout.on(self.layout.machine(master));
        let error_s = if self.seed.is_multiple_of(3) { -DAY_S } else { DAY_S };
        let set_wrong = |simulation: &mut Self, is_wrong: bool| {
            nodes.iter().for_each(|node| simulation.set_fault(&Fault::ClockJump(*node, error_s), is_wrong));
        };
        set_wrong(self, true);
        self.run_for(Duration::from_secs(2));
        self.check_ttls("while the clock is wrong")?;

        nodes.iter().for_each(|node| self.kill(*node));
        self.run_for_a_moment(0..300);
        nodes.iter().for_each(|node| self.restart(*node));
        self.check_available()?;
        self.check_ttls("after a start with the wrong clock")?;

        let is_followed_there = |(_, replicas): &(usize, Vec<usize>)| nodes.contains(&replicas[0]);
        if let Some((other, _)) = self.shards().into_iter().find(is_followed_there) {
            self.kill(other);
            self.run_for(Duration::from_secs(6));
            self.restart(other);
            self.check_available()?;
            self.check_ttls("after a failover to the wrong clock")?;
        }
        set_wrong(self, false);
        self.check_ttls("after the clock was corrected")
    }

    fn check_ttls(&mut self, when: &str) -> Result<(), String> {
        for key in KEYS {
            let left_s = self.ask_master_of(key, &format!("TTL {key}"))?;
            // The right clocks of a simulation differ by seconds, too.
            if !left_s.parse().is_ok_and(|left_s: i64| left_s.abs_diff(TTL_S) < 600) {
                return Err(format!("{}: {when}, TTL {key} answers {left_s}", Finding::WrongTtl));
            }
        }
        Ok(())
    }

    fn ask_master_of(&mut self, key: &str, command: &str) -> Result<String, String> {
        let slot = SlotId::from_key(key.as_bytes()).number();
        let master = self.master_of(slot).ok_or("a slot has no master")?;
        Ok(self.ask(master, command)?.flat())
    }
}
