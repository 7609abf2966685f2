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

/// Follows the bytes of one connection to its socket, and reports what each depends on as it leaves. It
/// shares nothing with the reply gate, which it checks. Without the feature `simulation` it is empty.
#[derive(Default)]
pub struct SocketProbe {
    #[cfg(feature = "simulation")]
    sent: u64,
    /// For each unsent reply: the number of the connection's bytes up to its end, and what it depends on.
    #[cfg(feature = "simulation")]
    replies: std::collections::VecDeque<(u64, Lsn)>,
}

#[cfg(feature = "simulation")]
impl SocketProbe {
    /// A reply that depends on `lsn` has been written. It is the last of `unsent` bytes.
    pub fn reply_written(&mut self, unsent: usize, lsn: Lsn) {
        self.replies.push_back((self.sent + unsent as u64, lsn));
    }

    /// Bytes were taken back, so that `unsent` are left.
    pub fn truncated(&mut self, unsent: usize) {
        let end = self.sent + unsent as u64;
        self.replies.iter_mut().rev().take_while(|reply| reply.0 > end).for_each(|reply| reply.0 = end);
    }

    /// The socket has taken `count` bytes. They also depend on all replies before them, wanted or not.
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
