//! The requests of a resumed session that an earlier master may have run. The log has no note for them, so
//! they have changed no data, and most of them can simply run again.

use std::collections::VecDeque;

use super::resumption::Resumption;

/// What earlier masters have done with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Attempts {
    /// The request belongs to an open transaction, and the client already has its reply. It runs again only
    /// to rebuild that transaction.
    Queued,
    /// No master has received the whole request.
    None,
    /// A master may have run the request.
    Some,
    /// Two masters have failed while they had the request.
    TooMany,
}

/// Follows a resumed session through the input that earlier masters were given.
pub struct Replay {
    /// The offsets at which the current request begins and ends.
    start: u64,
    end: u64,
    queued_end: u64,
    /// The offset of the request that a master has reported as blocked.
    blocked_at: Option<u64>,
    given_once: u64,
    given_twice: u64,
    /// Only for `Switch::NotedReadsRunAgain`: the end of each noted write, and its reply.
    pub skipped_writes: VecDeque<(u64, Vec<u8>)>,
}

impl Replay {
    /// The replay of a session that continues at the offset `start`. Returns `None` if no master has received
    /// any input after that offset.
    pub fn from(start: u64, resumption: &Resumption) -> Option<Box<Self>> {
        let replay = Self {
            start,
            end: start,
            queued_end: resumption.input,
            blocked_at: resumption.blocked.as_ref().map(|_| resumption.input),
            given_once: resumption.given_once.max(resumption.input),
            given_twice: resumption.given_twice,
            skipped_writes: VecDeque::new(),
        };
        (start < replay.given_once).then(|| Box::new(replay))
    }

    /// Called before each attempt to run a request of `length` bytes. Returns the offset of its end.
    pub fn begin_request(&mut self, length: usize) -> u64 {
        self.end = self.start.saturating_add(length as u64);
        self.end
    }

    /// Called when the current request is answered.
    pub fn end_request(&mut self) {
        self.start = self.end;
    }

    /// What earlier masters have done with the current request.
    pub fn attempts(&self) -> Attempts {
        match self.end {
            end if end <= self.queued_end => Attempts::Queued,
            end if end <= self.given_twice && self.blocked_at != Some(self.start) => Attempts::TooMany,
            end if end <= self.given_once => Attempts::Some,
            _ => Attempts::None,
        }
    }

    /// Whether all requests that earlier masters were given are answered.
    pub fn is_over(&self) -> bool {
        self.start >= self.given_once
    }

    /// Whether earlier masters were given nothing after the current request.
    pub fn is_at_last_request(&self) -> bool {
        self.end >= self.given_once
    }
}
