//! Reports each action of a simulated node to the simulation as it happens, so that the simulation's checkers
//! need not infer it from outside. Without the feature `simulation`, the calls compile to nothing.

use holdfast_ids::Lsn;

pub use super::executed_command::ExecutedCommand;

/// Reports that a command was executed.
#[inline(always)]
pub fn command_executed(what: impl FnOnce() -> ExecutedCommand) {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        world.command_executed(what());
    }
    #[cfg(not(feature = "simulation"))]
    drop(what);
}

/// Reports that the client's replies that wait for `reached` or less are being sent.
#[inline(always)]
pub fn replies_released(client: u64, reached: Lsn) {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        world.replies_released(client, reached);
    }
    #[cfg(not(feature = "simulation"))]
    let _ = (client, reached);
}

/// Tracks the replies of one connection until they are written to its socket, and reports to the simulation
/// which LSN the sent bytes depend on. This checks the reply gate, which holds replies back until the log is
/// safe, so the two share no state. Without the feature `simulation`, the struct is empty.
#[derive(Default)]
pub struct SocketProbe {
    #[cfg(feature = "simulation")]
    sent: u64,
    /// For each unsent reply: the offset in the connection's output at which the reply ends, and the LSN that
    /// the reply depends on.
    #[cfg(feature = "simulation")]
    replies: std::collections::VecDeque<(u64, Lsn)>,
}

#[cfg(feature = "simulation")]
impl SocketProbe {
    /// Records that a reply that depends on `lsn` has been added to the end of the output buffer, which now
    /// holds `unsent` bytes.
    pub fn reply_written(&mut self, unsent: usize, lsn: Lsn) {
        self.replies.push_back((self.sent + unsent as u64, lsn));
    }

    /// Records that the output buffer was truncated, so that it now holds `unsent` bytes.
    pub fn truncated(&mut self, unsent: usize) {
        let end = self.sent + unsent as u64;
        self.replies.iter_mut().rev().take_while(|reply| reply.0 > end).for_each(|reply| reply.0 = end);
    }

    /// Records that `count` bytes were written to the socket. These bytes also depend on the LSNs of all
    /// earlier replies, including replies that were suppressed.
    pub fn bytes_sent(&mut self, count: usize) {
        let Some(world) = super::simulation::world().filter(|_| count > 0) else { return };
        self.sent += count as u64;
        while let Some(&(end, lsn)) = self.replies.front() {
            world.reply_left(lsn);
            if end <= self.sent {
                self.replies.pop_front();
            }
            if end >= self.sent {
                break;
            }
        }
    }
}

#[cfg(not(feature = "simulation"))]
impl SocketProbe {
    /// Does nothing.
    #[inline(always)]
    pub fn reply_written(&mut self, _unsent: usize, _lsn: Lsn) {}

    /// Does nothing.
    #[inline(always)]
    pub fn truncated(&mut self, _unsent: usize) {}

    /// Does nothing.
    #[inline(always)]
    pub fn bytes_sent(&mut self, _count: usize) {}
}

/// Reports that a frame of this many bytes is being sent to another node.
#[inline(always)]
pub fn frame_sent(bytes: usize) {
    #[cfg(feature = "simulation")]
    if let Some(world) = super::simulation::world() {
        world.frame_sent(bytes);
    }
    #[cfg(not(feature = "simulation"))]
    let _ = bytes;
}
