//! Operator commands at the worst possible time: a member of a shard has just died, and its replica is about
//! to become master, or is the only node that holds the data. Whatever the nodes answer, no acknowledged
//! write may be lost.

use std::time::Duration;

use tokio::time::sleep;

use super::layout::NODES;
use super::operators::{args, ask};
use super::run::Simulation;
use super::trace::note;

/// Time between two looks at the slots.
const PAUSE: Duration = Duration::from_millis(300);

/// How soon after its start a node knows the present cluster.
const CAUGHT_UP_AFTER: Duration = Duration::from_secs(1);

/// A command that can destroy a copy of the data, or take slots away from the shard that has their keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// CLUSTER FORGET of this node.
    Forget(usize),
    /// CLUSTER RESET SOFT or HARD.
    Reset {
        /// HARD.
        hard: bool,
    },
    /// CLUSTER DELSLOTSRANGE for some slots of the shard; afterwards the node that took the command gets
    /// them.
    GiveUpSlots,
}

/// A command, and what happens before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperatorError {
    /// This member of the shard dies first.
    pub down: usize,
    /// Its whole machine loses its power; otherwise the process is killed.
    pub without_power: bool,
    /// The shard's master.
    pub master: usize,
    /// What the operator sends,
    pub command: Command,
    /// to this node,
    pub at: usize,
    /// so long after the death.
    pub after: Duration,
}

impl OperatorError {
    /// A random one in this shard.
    pub fn pick(rng: &mut fastrand::Rng, master: usize, replicas: &[usize]) -> Self {
        let members: Vec<usize> = std::iter::once(master).chain(replicas.iter().copied()).collect();
        let down = if rng.u32(..3) > 0 { master } else { members[rng.usize(..members.len())] };
        let alive: Vec<usize> = members.iter().copied().filter(|member| *member != down).collect();
        let mate = alive.get(rng.usize(..alive.len().max(1))).copied().unwrap_or(down);
        let command = match rng.u32(..6) {
            0 | 1 => Command::Forget(if rng.u32(..3) > 0 { mate } else { down }),
            2 => Command::Reset { hard: false },
            3 => Command::Reset { hard: true },
            _ => Command::GiveUpSlots,
        };
        let others: Vec<usize> =
            (0..NODES).filter(|node| *node != down && command != Command::Forget(*node)).collect();
        let at = if let Command::Reset { .. } = command { mate } else { others[rng.usize(..others.len())] };
        let longest_ms = [50, 600, 3000][rng.usize(..3)];
        let after = Duration::from_millis(rng.u64(..longest_ms));
        Self { down, without_power: rng.u32(..3) == 0, master, command, at, after }
    }

    /// Its name in a report.
    pub fn name(&self) -> &'static str {
        match self.command {
            Command::Forget(_) => "forget",
            Command::Reset { .. } => "reset",
            Command::GiveUpSlots => "give-up-slots",
        }
    }
}

impl Simulation {
    /// Lets a node die, and sends the command.
    pub fn begin_operator_error(&mut self, operator_error: &OperatorError) {
        let Some(command) = self.text_of(operator_error) else { return };
        if operator_error.without_power {
            self.cut_power(self.layout.machine(operator_error.down));
        } else if self.nodes[operator_error.down].is_up() {
            self.kill(operator_error.down);
        }
        let (at, after, address) =
            (operator_error.at, operator_error.after, self.nodes[operator_error.at].address());
        let unanswered = self.unanswered.clone();
        unanswered.set(unanswered.get() + 1);
        self.start_client(0, async move {
            sleep(after).await;
            let reply = ask(address, args(&command)).await;
            note(format_args!("{command} at n{at}: {reply:?}"));
            unanswered.set(unanswered.get() - 1);
        });
    }

    /// Waits until the operator knows what the command did, and undoes it.
    ///
    /// # Errors
    /// When a node does not come back to its shard in time, or slots have no owner.
    pub fn undo_operator_errors(&mut self, timeout: Duration) -> Result<(), String> {
        while self.unanswered.get() > 0 {
            self.step();
        }
        // The operator may have given up on a command that a slow cluster still carries out.
        self.run_for(self.conditions.proposal_time());
        // A node that has just started still knows an older cluster.
        self.run_for(CAUGHT_UP_AFTER);
        self.restore_membership(timeout)?;
        self.assign_given_up_slots(timeout)?;
        // A node that was removed has a new identity now, so its backup is obsolete.
        self.backups.clear();
        Ok(())
    }

    /// Restarts the nodes that died.
    pub fn end_operator_error(&mut self, operator_error: &OperatorError) {
        if operator_error.without_power {
            let nodes = self.layout.on(self.layout.machine(operator_error.down));
            nodes.into_iter().for_each(|node| self.restart(node));
        } else {
            self.restart(operator_error.down)
        }
    }

    fn text_of(&mut self, operator_error: &OperatorError) -> Option<String> {
        match operator_error.command {
            Command::Forget(node) => {
                let id = self.send_command(node, "CLUSTER MYID")?;
                Some(format!("CLUSTER FORGET {id}"))
            }
            Command::Reset { hard } => Some(format!("CLUSTER RESET {}", if hard { "HARD" } else { "SOFT" })),
            Command::GiveUpSlots => {
                let (first, last) = self.half_a_range_of(operator_error.master)?;
                self.given_up.push((operator_error.at, first, last));
                Some(format!("CLUSTER DELSLOTSRANGE {first} {last}"))
            }
        }
    }

    /// Up to half of one of a master's ranges of slots.
    pub fn half_a_range_of(&mut self, master: usize) -> Option<(u16, u16)> {
        let ranges = self.ranges_of(master);
        let &(first, last) = ranges.get(self.rng.usize(..ranges.len().max(1)))?;
        let half = (last - first) / 2;
        let first = first + self.rng.u16(..=half);
        Some((first, last.min(first + half)))
    }

    /// Assigns slots that are left without an owner to the shard of the node that received the DELSLOTSRANGE,
    /// as the instructions for a lost shard prescribe. If a node gives up slots that it serves itself, it
    /// gets them back.
    fn assign_given_up_slots(&mut self, timeout: Duration) -> Result<(), String> {
        let end = self.elapsed() + timeout;
        for (at, first, last) in std::mem::take(&mut self.given_up) {
            while !self.are_assigned(at, first, last) {
                if self.elapsed() > end {
                    return Err(format!("slots {first}-{last} have no owner after {timeout:?}"));
                }
                self.run_for(PAUSE);
            }
        }
        Ok(())
    }

    /// Whether the slots `first..=last` all have an owner. If not, tells the master of the home shard of node
    /// `at` to take the free ones.
    fn are_assigned(&mut self, at: usize, first: u16, last: u16) -> bool {
        let (layout, shards) = (self.layout, self.shards());
        let home = shards.iter().find(|(master, _)| layout.home(*master) == layout.home(at));
        let Some(&(master, _)) = home else { return false };
        let lines = self.lines_of(master);
        let owned: Vec<(u16, u16)> = lines.iter().flat_map(|line| line.ranges()).collect();
        let is_free = |slot: &u16| !owned.iter().any(|(first, last)| (first..=last).contains(&slot));
        let free: Vec<String> = (first..=last).filter(is_free).map(|slot| format!("{slot} {slot}")).collect();
        if !free.is_empty() {
            self.send_command(master, &format!("CLUSTER ADDSLOTSRANGE {}", free.join(" ")));
        }
        free.is_empty()
    }
}
