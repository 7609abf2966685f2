//! Finds out from the log how far an interrupted session has come. A new master reads the session notes once,
//! for all sessions. A write without a note has not run, because the log is a prefix of what the old master
//! has written, and the old master can add nothing to it.

use std::collections::BTreeMap;

use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::log::{Cursor, Log, ReplyPoint};
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::session_notes::{NotedReplies, SessionId, SessionNote};
use holdfast_storage::slots::writers::ChangeReader;

use super::resumption::{NoteDetails, Resumption, Unresumed};
use super::session_state::MovedSession;

/// At most this many bytes of log are searched. Positions are about a second old, unless a client has
/// stopped reading its replies.
const SEARCHED_BYTES_MAX: u64 = 512 << 20;
/// The notes that were found may take this much memory.
const NOTES_BYTES_MAX: usize = 128 << 20;
/// The memory that a note takes in addition to its bytes.
const NOTE_OVERHEAD_BYTES: usize = 32;
const READ_BYTES: usize = 1 << 20;

/// The encoded notes of each session, in the order of the log.
type Notes = BTreeMap<SessionId, Vec<Box<[u8]>>>;

/// The session notes that earlier masters have logged.
pub struct NoteIndex {
    /// The epoch in which this node is master.
    pub epoch: Epoch,
    /// No earlier master has logged anything after this point. The recovered replies wait until it is
    /// committed, because until then another election could choose a log with other notes.
    pub end: ReplyPoint,
    /// The index has the notes from here to `end`.
    start: Lsn,
    notes: Notes,
    bytes: usize,
}

/// The notes in one part of the log.
pub struct FoundNotes {
    start: Lsn,
    notes: Notes,
    bytes: usize,
}

impl NoteIndex {
    /// An index without notes.
    pub fn new(epoch: Epoch, end: ReplyPoint) -> Self {
        Self { epoch, end, start: end.lsn, notes: Notes::new(), bytes: 0 }
    }

    /// If the index lacks the notes from `start` on, returns the work that reads them. That work blocks on
    /// the disk.
    pub fn search(&self, start: Lsn) -> Option<impl FnOnce(&Log) -> Result<FoundNotes, Unresumed> + use<>> {
        let (end, room) = (self.start, NOTES_BYTES_MAX.saturating_sub(self.bytes));
        let is_too_long = self.end.lsn.0.saturating_sub(start.0) > SEARCHED_BYTES_MAX;
        (start < end).then_some(move |log: &Log| {
            if is_too_long { Err(Unresumed::LongSearch) } else { read_notes(log, start, end, room) }
        })
    }

    /// Adds the result of [`Self::search`].
    pub fn add(&mut self, FoundNotes { start, notes, bytes }: FoundNotes) {
        for (session, earlier) in notes {
            self.notes.entry(session).or_default().splice(..0, earlier);
        }
        (self.start, self.bytes) = (start, self.bytes + bytes);
    }

    /// The notes of one session, oldest first.
    pub fn notes_of(&self, session: SessionId) -> impl Iterator<Item = SessionNote<'_>> {
        self.notes.get(&session).into_iter().flatten().filter_map(|key| SessionNote::decode(key))
    }
}

/// The LSN at which the search for a session's notes begins. `history` lists the epochs of a log that ends at
/// `end`, each with the LSN of its first record.
pub fn search_start(resumption: &Resumption, history: &[(Epoch, Lsn)], end: Lsn) -> Lsn {
    let of_epoch = match history.partition_point(|(epoch, _)| epoch.number().0 < resumption.first_epoch) {
        // The session may be older than all epochs that the log remembers.
        0 => Lsn::ZERO,
        earlier => history.get(earlier).map_or(end, |(_, first)| *first),
    };
    resumption.position.map_or(of_epoch, |position| of_epoch.max(Lsn(position.lsn)))
}

fn read_notes(log: &Log, start: Lsn, end: Lsn, bytes_max: usize) -> Result<FoundNotes, Unresumed> {
    let unreadable = |error: &dyn std::fmt::Display| {
        tracing::warn!(%error, from = %start, "could not search the log for the requests that clients had sent to the previous master: these clients are disconnected");
        Unresumed::History
    };
    if start < log.first_lsn() {
        return Err(Unresumed::History);
    }
    log.write_up_to(end).map_err(|error| unreadable(&error))?;
    let mut found = FoundNotes { start, notes: Notes::new(), bytes: 0 };
    let (mut cursor, mut reader) = (Cursor::in_pieces(start), ChangeReader::default());
    while cursor.lsn() < end {
        let records = cursor.read(log, end, READ_BYTES).map_err(|error| unreadable(&error))?;
        if records.bytes.is_empty() {
            return Err(Unresumed::History);
        }
        for record in records.iter() {
            for note in reader.read(&record).map_err(|error| unreadable(&error))?.session_notes {
                let key = note.key().unwrap_or_default();
                let note =
                    SessionNote::decode(key).ok_or_else(|| unreadable(&"a session note is incomplete"))?;
                found.notes.entry(note.session).or_default().push(key.into());
                found.bytes += key.len() + NOTE_OVERHEAD_BYTES;
            }
        }
        if found.bytes > bytes_max {
            return Err(Unresumed::LongSearch);
        }
    }
    Ok(found)
}

/// How an interrupted session continues.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The offset of the first request that this master has to run.
    pub input: u64,
    /// The replies that the forwarder lacks.
    pub output: Vec<u8>,
    /// The tickets for popped elements, each with the length of `output` at the end of its reply.
    pub tickets: Vec<(usize, Ticket)>,
    /// The session's state without the login, if it differs from that of the mark.
    pub state: Option<Box<MovedSession>>,
    /// See [`NoteDetails::waits_for_disk`].
    pub waits_for_disk: bool,
}

impl Recovered {
    /// Continues the forwarder's knowledge with the session's `notes`, which are in the order of the log.
    ///
    /// # Errors
    /// When the client would miss a reply, or might get a wrong one.
    pub fn from_notes<'n>(
        resumption: &Resumption,
        notes: impl Iterator<Item = SessionNote<'n>>,
    ) -> Result<Self, Unresumed> {
        let mut recovered = Self { input: resumption.first_input(), ..Self::default() };
        let mut answered = resumption.output;
        for note in notes.filter(|note| note.input_end > resumption.input) {
            let NotedReplies { output_end, bytes, details } = note.replies.ok_or(Unresumed::ShortNote)?;
            let details = NoteDetails::decode(details).ok_or(Unresumed::ShortNote)?;
            let present = resumption.received.saturating_add(recovered.output.len() as u64);
            let missing = output_end.saturating_sub(present) as usize;
            let first = bytes.len().checked_sub(missing).ok_or(Unresumed::ShortNote)?;
            recovered.output.extend_from_slice(&bytes[first..]);
            // A ticket travels in the same frame as the end of its reply.
            let ticket = details.ticket.filter(|_| missing > 0);
            recovered.tickets.extend(ticket.map(|ticket| (recovered.output.len(), ticket)));
            recovered.state = details.state.or(recovered.state);
            recovered.waits_for_disk |= details.waits_for_disk;
            (recovered.input, answered) = (note.input_end, output_end);
        }
        if resumption.received > answered { Err(Unresumed::PartialReply) } else { Ok(recovered) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(input_end: u64, output_end: u64, bytes: &[u8]) -> SessionNote<'_> {
        let replies = Some(NotedReplies { output_end, bytes, details: &[] });
        SessionNote { session: SessionId(1), input_end, replies }
    }

    fn recover(received: u64, notes: &[SessionNote<'_>]) -> Result<(u64, String), Unresumed> {
        let resumption = Resumption { input: 10, output: 2, received, ..Resumption::default() };
        let recovered = Recovered::from_notes(&resumption, notes.iter().copied())?;
        Ok((recovered.input, String::from_utf8(recovered.output).unwrap()))
    }

    #[test]
    fn the_client_gets_exactly_the_noted_output_that_it_lacks() {
        let short = SessionNote { replies: None, ..note(10, 0, b"") };
        let notes = [short, note(20, 4, b"abcd"), note(30, 7, b"defg")];
        assert_eq!(recover(2, &notes[..1]), Ok((10, String::new())));
        assert_eq!(recover(2, &notes), Ok((30, "cdefg".into())));
        assert_eq!(recover(5, &notes), Ok((30, "fg".into())));
    }

    #[test]
    fn a_search_begins_at_the_position_or_with_the_first_epoch_of_the_session() {
        use holdfast_storage::standby::format::Position;
        let history = [(2, 20), (3, 30), (5, 50)].map(|(epoch, lsn)| (Epoch(epoch).begin(0, 7), Lsn(lsn)));
        let start = |first_epoch, lsn: Option<u64>| {
            let position = lsn.map(|lsn| Position { lsn, epoch: 0 });
            search_start(&Resumption { first_epoch, position, ..Resumption::default() }, &history, Lsn(60)).0
        };
        assert_eq!([1, 3, 4, 6].map(|epoch| start(epoch, None)), [0, 30, 50, 60]);
        assert_eq!([start(3, Some(25)), start(3, Some(35))], [30, 35]);
    }

    #[test]
    fn a_gap_a_partial_reply_a_short_note_and_an_undone_pop_close_the_session() {
        assert_eq!(recover(2, &[note(20, 6, b"ef")]), Err(Unresumed::ShortNote));
        assert_eq!(recover(3, &[]), Err(Unresumed::PartialReply));
        assert_eq!(recover(5, &[note(20, 4, b"cd")]), Err(Unresumed::PartialReply));
        let short = SessionNote { replies: None, ..note(11, 0, b"") };
        assert_eq!(recover(2, &[short]), Err(Unresumed::ShortNote));
        let undone = SessionNote::of_undone_pop(SessionId(1));
        assert_eq!(recover(2, &[note(20, 4, b"cd"), undone]), Err(Unresumed::ShortNote));
    }
}
