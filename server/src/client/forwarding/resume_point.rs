//! What a forwarder keeps in order to resume a session on the next master: the newest mark, and the input
//! since that mark. The forwarder parses neither the input nor the output.

use std::collections::VecDeque;

use holdfast_ids::Epoch;
use holdfast_storage::slots::session_notes::SessionId;
use holdfast_storage::standby::format::Position;

use super::resumption::{Confirmation, Mark, MarkDetails, Resumable, Resumption, Unresumed};
use super::session_state::Start;

/// An idle session keeps at most this much memory for its input.
const IDLE_BYTES: usize = 1024;

/// The point from which one session can be resumed.
pub struct ResumePoint {
    id: SessionId,
    /// The state in the newest mark. `None` if the session cannot be resumed in that state.
    start: Option<Start>,
    state_number: u64,
    known: Resumption,
    /// When the remaining time in `known.blocked` was measured (monotonic clock, ms).
    blocked_at_ms: u64,
    /// The input that was sent to the master, from the offset `kept_from` on.
    kept: VecDeque<u8>,
    kept_from: u64,
    /// The requests that end at or before this offset may have ended one master.
    suspected: u64,
    confirmed: Confirmation,
    /// Whether the session was interrupted, and no master has resumed it yet.
    is_interrupted: bool,
}

/// How a session has lost its master. Only if the master has vanished, a request may have been the cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MasterEnd {
    /// The master has died, or has stopped answering.
    Vanished,
    /// The master has itself reported that it no longer serves.
    SteppedDown,
    /// The master has reported that it does not serve now, for example because it has lost its majority. It
    /// may continue in the same epoch.
    Suspended,
}

impl ResumePoint {
    /// The point at the beginning of a session that is opened in `epoch`. `position` is the newest one that a
    /// master has sent.
    pub fn new(id: SessionId, start: Start, epoch: Epoch, position: Option<Position>) -> Self {
        // A request that was blocked before a handover is known not to end a master.
        let blocked = if let Start::Moved(session) = &start { session.blocked.clone() } else { None };
        Self {
            id,
            start: Some(start),
            state_number: 0,
            known: Resumption { position, blocked, first_epoch: epoch.0, ..Resumption::default() },
            blocked_at_ms: crate::platform::monotonic_ms(),
            kept: VecDeque::new(),
            kept_from: 0,
            suspected: 0,
            confirmed: Confirmation::default(),
            is_interrupted: false,
        }
    }

    /// The bytes of input that are kept.
    pub fn kept_bytes(&self) -> usize {
        self.kept.len()
    }

    /// Whether the session waits until a master has resumed it. No input may be sent until then.
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Whether the next input that is sent was already given to an earlier master.
    pub fn is_repeating(&self) -> bool {
        self.sent() < self.known.given_once
    }

    fn sent(&self) -> u64 {
        self.kept_from + self.kept.len() as u64
    }

    /// Keeps input that was sent to the master.
    pub fn keep(&mut self, input: &[u8]) {
        self.kept.extend(input);
    }

    /// Frees the kept input. The session cannot be resumed until that input is answered.
    pub fn discard_input(&mut self) {
        self.kept_from = self.sent();
        self.kept = VecDeque::new();
    }

    /// Counts output that has arrived from the master.
    pub fn on_output(&mut self, bytes: usize) {
        self.known.received += bytes as u64;
    }

    /// Moves the point to `mark`. `now_ms` reads the monotonic clock.
    pub fn on_mark(&mut self, mark: Mark, now_ms: impl FnOnce() -> u64) {
        let known = &mut self.known;
        if mark.input != known.input {
            known.blocked = None;
        }
        (known.input, known.output, known.transaction_start) = (mark.input, mark.output, None);
        if let Some(details) = mark.details {
            let MarkDetails { state, transaction_start, blocked } = *details;
            known.transaction_start = transaction_start;
            if let Some(state) = state {
                (self.start, self.state_number) = (state.start, state.number);
            }
            if blocked.is_some() {
                (known.blocked, self.blocked_at_ms) = (blocked, now_ms());
                // This master has survived the blocked request, and has not run the requests behind it.
                (self.suspected, known.given_twice) = (0, 0);
            }
        }
        let answered = (known.first_input().saturating_sub(self.kept_from) as usize).min(self.kept.len());
        self.kept_from += answered as u64;
        if answered == self.kept.len() {
            self.kept.clear();
        } else {
            self.kept.drain(..answered);
        }
        if self.kept.capacity() > IDLE_BYTES.max(4 * self.kept.len()) {
            self.kept.shrink_to(IDLE_BYTES.max(2 * self.kept.len()));
        }
    }

    /// Takes a newer position. A master that has not resumed the session has not read its notes yet, so the
    /// positions of that master do not count.
    pub fn on_position(&mut self, position: Position) {
        if !self.is_interrupted {
            self.known.position = Some(position);
        }
    }

    /// Returns what the forwarder has received, unless the master has been told already.
    pub fn take_confirmation(&mut self) -> Option<Confirmation> {
        let now = Confirmation { output: self.known.received, state_number: self.state_number };
        (std::mem::replace(&mut self.confirmed, now) != now).then_some(now)
    }

    /// Records that the session has lost its master.
    ///
    /// # Errors
    /// When it is already clear that no master can resume the session.
    pub fn interrupt(&mut self, end: MasterEnd) -> Result<(), Unresumed> {
        // A master that had not resumed the session was given no input.
        if !std::mem::replace(&mut self.is_interrupted, true) {
            let sent = self.sent();
            self.known.given_once = self.known.given_once.max(sent);
            if end == MasterEnd::Vanished {
                self.known.given_twice = self.known.given_twice.max(self.suspected.min(sent));
                self.suspected = self.suspected.max(sent);
            }
        }
        self.state_number = 0;
        self.confirmed = Confirmation { output: self.known.received, state_number: 0 };
        match self.start {
            None => Err(Unresumed::State),
            _ if self.kept_from > self.known.first_input() => Err(Unresumed::LongInput),
            _ => Ok(()),
        }
    }

    /// The state with which a master begins the session, and what that master needs to know besides. Returns
    /// `None` if the session cannot be resumed. `now_ms` is a reading of the monotonic clock.
    pub fn opening(&self, now_ms: u64) -> Option<(Start, Resumable)> {
        let mut resumption = self.is_interrupted.then(|| Box::new(self.known.clone()));
        if let Some(left_ms) = resumption.as_mut().and_then(|it| it.blocked.as_mut()?.left_ms.as_mut()) {
            *left_ms = left_ms.saturating_sub(now_ms.saturating_sub(self.blocked_at_ms));
        }
        Some((self.start.clone()?, Resumable { id: self.id, resumption }))
    }

    /// Records that a master has resumed the session at this offset, and returns the input from there on.
    /// `unsent` is the input that follows the kept input. Returns `None` if the offset lies outside the
    /// input.
    pub fn resume_at(&mut self, offset: u64, unsent: &[u8]) -> Option<Vec<u8>> {
        let length = usize::try_from(offset.checked_sub(self.kept_from)?).ok()?;
        if !self.is_interrupted || length > self.kept.len() + unsent.len() {
            return None;
        }
        self.kept.extend(unsent);
        self.is_interrupted = false;
        Some(self.kept.split_off(length).into())
    }

    /// All input that an interrupted session may still need, from [`Resumption::first_input`] on.
    pub fn into_input(self) -> Vec<u8> {
        self.kept.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::forwarding::session_state::MovedWait;

    fn point() -> ResumePoint {
        ResumePoint::new(SessionId(1), Start::New(None), Epoch(1), None)
    }

    fn resumption(point: &ResumePoint, now_ms: u64) -> Resumption {
        *point.opening(now_ms).unwrap().1.resumption.unwrap()
    }

    fn fail_and_resume(point: &mut ResumePoint, end: MasterEnd) -> Resumption {
        point.interrupt(end).unwrap();
        let resumption = resumption(point, 0);
        let input = point.resume_at(resumption.first_input(), &[]).unwrap();
        point.keep(&input);
        resumption
    }

    #[test]
    fn only_a_master_that_was_given_a_request_and_has_vanished_counts_against_it() {
        let mut point = point();
        point.keep(b"first");
        point.interrupt(MasterEnd::Vanished).unwrap();
        assert_eq!(fail_and_resume(&mut point, MasterEnd::Vanished).given_twice, 0);
        assert_eq!(fail_and_resume(&mut point, MasterEnd::SteppedDown).given_twice, 0);
        point.keep(b"second");
        let Resumption { given_once, given_twice, .. } = fail_and_resume(&mut point, MasterEnd::Vanished);
        assert_eq!((given_once, given_twice), (11, 5));
    }

    #[test]
    fn a_blocked_request_is_cleared_of_suspicion_and_its_time_keeps_running() {
        let mut point = point();
        point.keep(b"BRPOP");
        let blocked = Some(MovedWait { left_ms: Some(900), arguments: None, number: 1 });
        for _ in 0..3 {
            assert_eq!(fail_and_resume(&mut point, MasterEnd::Vanished).given_twice, 0);
            let details = Some(Box::new(MarkDetails { blocked: blocked.clone(), ..MarkDetails::default() }));
            point.on_mark(Mark { details, ..Mark::default() }, || 100);
        }
        point.interrupt(MasterEnd::Vanished).unwrap();
        assert_eq!(resumption(&point, 300).blocked.unwrap().left_ms, Some(700));
    }

    #[test]
    fn a_position_counts_only_after_the_session_is_resumed() {
        let mut point = point();
        point.interrupt(MasterEnd::Vanished).unwrap();
        point.on_position(Position { lsn: 9, epoch: 2 });
        assert_eq!(resumption(&point, 0).position, None);
    }

    #[test]
    fn discarded_input_prevents_a_resumption_until_it_is_answered() {
        for (answered, outcome) in [(3, Err(Unresumed::LongInput)), (4, Ok(()))] {
            let mut point = point();
            point.keep(b"long");
            point.discard_input();
            point.keep(b"next");
            point.on_mark(Mark { input: answered, ..Mark::default() }, || 0);
            assert_eq!(point.interrupt(MasterEnd::Vanished), outcome);
            assert_eq!(point.resume_at(6, b"!").unwrap(), b"xt!");
        }
    }
}
