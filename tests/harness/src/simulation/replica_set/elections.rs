//! The ways in which a master is lost while the sessions on the other members must survive. A run has one
//! crash, one silent master, two elections in a row and one handover that fails, in a random order.

use std::time::Duration;

use super::super::checkers::WHOLE_AFTER;
use super::super::faults::Fault;
use super::super::findings::Finding;
use super::super::run::Simulation;
use super::super::trace::note;
use super::excuses::{DoubleFailure, Excuses};
use crate::client::field;

/// What a member logs when it has become the master.
const PROMOTED: &str = "This node is the master of shard";
/// What a master logs when it begins a handover.
const HOLDING_WRITES: &str = "Holding writes: handing shard";

/// One loss of a master. Its name is counted in the run's coverage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    /// The master is killed, and stays down until it is replaced.
    Killed,
    /// The master is killed, and starts again before the other members suspect it.
    Restarted,
    /// The master's machine loses its power.
    WithoutPower,
    Paused,
    CutOff,
    /// The master hears no member. Its records still reach the replicas, but it can acknowledge none.
    Deaf,
    /// No member hears the master. It still runs the requests that they forward.
    Mute,
    /// The master's successor is killed right after the election.
    TwoInARow,
    /// The successor in a handover is killed before it is promoted.
    SuccessorTooEarly,
    /// The successor in a handover is killed while the sessions move to it.
    SuccessorInMove,
    /// The master is killed during its handover, or while the sessions move away from it.
    MasterInHandover,
}

/// A run has one loss from each row. Consecutive seeds take turns within a row.
const LOSSES: [&[Loss]; 4] = [
    &[Loss::Killed, Loss::Restarted, Loss::WithoutPower],
    &[Loss::Paused, Loss::CutOff, Loss::Deaf, Loss::Mute],
    &[Loss::TwoInARow],
    &[Loss::SuccessorTooEarly, Loss::SuccessorInMove, Loss::MasterInHandover],
];

impl Simulation {
    /// See the module's comment.
    pub(super) fn lose_masters_under_sessions(&mut self, excuses: &Excuses) -> Result<(), String> {
        let mut losses = LOSSES.map(|row| row[(self.seed % row.len() as u64) as usize]);
        self.rng.shuffle(&mut losses);
        for loss in losses {
            note(format_args!("SCENARIO {loss:?}"));
            self.lose(loss, excuses)?;
            self.coverage.add(&format!("{loss:?}"), 1);
            self.check_available()?;
            // Clients whose connections were closed need this time to notice it.
            self.run_for(Duration::from_millis(300));
            excuses.note_recovery(self.elapsed());
            self.count_resumed_sessions()?;
            self.run_for_a_moment(200..700);
        }
        Ok(())
    }

    /// Collects the master's count now, because the next crash would lose it.
    fn count_resumed_sessions(&mut self) -> Result<(), String> {
        let master = self.master_and_replicas()?.0;
        let info = self.ask(master, "INFO everything")?.text();
        let count = field(&info, "resumed_sessions").and_then(|count| count.parse().ok());
        self.coverage.add("resumed-sessions", count.ok_or("INFO has no resumed_sessions")?);
        self.ask(master, "CONFIG RESETSTAT").map(drop)
    }

    fn lose(&mut self, loss: Loss, excuses: &Excuses) -> Result<(), String> {
        let (master, replicas) = self.master_and_replicas()?;
        let others: Vec<usize> = (0..self.nodes.len()).filter(|node| *node != master).collect();
        let successor = self.rng.choice(replicas).ok_or("the master has no replica")?;
        let fault = match loss {
            Loss::Killed => Fault::Kill(vec![master]),
            Loss::WithoutPower => Fault::PowerCut(self.layout.machine(master)),
            Loss::Paused => Fault::Pause(master),
            Loss::CutOff => Fault::IsolateFromNodes(master),
            Loss::Deaf => Fault::OneWay(others, vec![master]),
            Loss::Mute => Fault::OneWay(vec![master], others),
            Loss::Restarted => {
                self.crash_for(master, 0..300, excuses);
                return Ok(());
            }
            Loss::TwoInARow => return self.lose_two_masters(master, excuses),
            Loss::SuccessorTooEarly | Loss::SuccessorInMove | Loss::MasterInHandover => {
                let (event, victim, millis) = match loss {
                    Loss::SuccessorTooEarly => (HOLDING_WRITES, successor, 0..3),
                    Loss::SuccessorInMove => (PROMOTED, successor, 0..10),
                    _ if self.rng.bool() => (HOLDING_WRITES, master, 0..10),
                    _ => (PROMOTED, master, 0..3),
                };
                self.send_without_waiting(successor, "CLUSTER FAILOVER");
                self.run_until_logged(event)?;
                self.run_for_a_moment(millis);
                self.crash_for(victim, 500..2500, excuses);
                return Ok(());
            }
        };
        excuses.note_fault(master);
        self.set_fault(&fault, true);
        self.run_until_logged(PROMOTED)?;
        // The old master may come back while the sessions are being resumed.
        self.run_for_a_moment(0..200);
        self.set_fault(&fault, false);
        Ok(())
    }

    /// Kills a member, and starts it again after a random time, in ms.
    fn crash_for(&mut self, member: usize, millis: std::ops::Range<u64>, excuses: &Excuses) {
        excuses.note_fault(member);
        self.kill(member);
        self.run_for_a_moment(millis);
        self.restart(member);
    }

    /// Kills the master, and then its successor. The first master starts again in between, because a member
    /// that hears no majority closes all its connections.
    fn lose_two_masters(&mut self, master: usize, excuses: &Excuses) -> Result<(), String> {
        let first_at = self.elapsed();
        let serving_since = excuses.serving_since(first_at);
        excuses.note_fault(master);
        self.kill(master);
        let successor = self.run_until_logged(PROMOTED)?;
        // The other members learn of the election a little later than the successor.
        let replaced_at = self.elapsed() + self.conditions.round_trip + self.conditions.pause;
        self.restart(master);
        if self.rng.u32(..4) > 0 {
            // The successor gets the unanswered requests as soon as its log is committed.
            let inherited = self.nodes[successor].store().map(|store| store.log().end().lsn);
            self.run_until(WHOLE_AFTER, |this| {
                this.nodes[successor].store().map(|store| store.log().positions().committed_lsn())
                    >= inherited
            });
        }
        self.run_for(self.conditions.round_trip);
        self.run_for_a_moment(0..10);
        excuses.double_failure.set(Some(DoubleFailure { first_at, serving_since, replaced_at }));
        self.crash_for(successor, 500..2500, excuses);
        Ok(())
    }

    /// Lets time pass until a member logs `text`. Returns that member.
    fn run_until_logged(&mut self, text: &str) -> Result<usize, String> {
        let length = self.trace.length();
        self.run_until(WHOLE_AFTER, |this| this.trace.has_since(length, text));
        let lines = self.trace.since(length);
        let line = lines.lines().find(|line| line.contains(text));
        let member = line.and_then(|line| line.split_whitespace().nth(1)?.strip_prefix('n')?.parse().ok());
        member.ok_or_else(|| format!("{}: no member has logged {text:?}", Finding::WritesHang))
    }
}
