//! Finds out from the log how far an interrupted session has come. A new master reads the session notes once,
//! for all sessions. A write without a note has not run, because the log is a prefix of what the old master
//! has written, and the old master can add nothing to it.
//!
//! A master can also resume a session that it has *suspended* itself, because it had lost its majority for a
//! while. It then reads the notes again, up to a point after the end of that session.

use std::collections::BTreeMap;

use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::log::{Cursor, Log, ReplyPoint};
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::session_notes::{NotedOutcome, NotedReplies, SessionId, SessionNote};
use holdfast_storage::slots::writers::ChangeReader;
use tokio::task::JoinHandle;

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

/// The interrupted sessions whose notes an index can contain: those of all earlier epochs, and the first
/// `suspensions` sessions that this master has suspended in `epoch`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexScope {
    /// The epoch in which this node is master.
    pub epoch: Epoch,
    /// See above.
    pub suspensions: u64,
}

/// Counts the sessions that this node has suspended.
#[derive(Default)]
pub struct Suspensions(Mutex<SuspensionCounts>);

#[derive(Default)]
struct SuspensionCounts {
    total: u64,
    /// The newest epoch of such a session.
    newest_epoch: Option<Epoch>,
}

impl Suspensions {
    /// Counts a session of `epoch`. Call this after the session has ended, and before its forwarder is told.
    pub fn add(&self, epoch: Epoch) {
        let mut counts = self.0.lock();
        counts.total += 1;
        counts.newest_epoch = counts.newest_epoch.max(Some(epoch));
    }

    /// The scope that an index needs in order to resume any session in `epoch` now.
    pub fn scope(&self, epoch: Epoch) -> IndexScope {
        let counts = self.0.lock();
        IndexScope { epoch, suspensions: if counts.newest_epoch >= Some(epoch) { counts.total } else { 0 } }
    }
}

/// The session notes of interrupted sessions.
pub struct NoteIndex {
    /// The sessions that this index can resume.
    pub scope: IndexScope,
    /// None of these sessions has a note after this point. The recovered replies wait until it is committed,
    /// because until then another election could choose a log with other notes.
    pub end: ReplyPoint,
    /// The index has the notes from here to `end`.
    start: Lsn,
    /// The failed search that has reached furthest.
    failure: Option<FailedSearch>,
    /// The search whose result has not been added yet. It continues if its session ends. Otherwise a proxy
    /// could start any number of searches, by closing each session right after opening it.
    running: Option<JoinHandle<Result<FoundNotes, FailedSearch>>>,
    notes: Notes,
    bytes: usize,
}

/// Why a search has failed. Without this memory, a hostile proxy could make the master repeat the search
/// without end, and other sessions would have to wait.
#[derive(Clone, Copy)]
pub struct FailedSearch {
    /// Searches that begin before this LSN are refused, too.
    before: Lsn,
    why: Unresumed,
}

/// The notes in one part of the log.
pub struct FoundNotes {
    start: Lsn,
    notes: Notes,
    bytes: usize,
}

impl NoteIndex {
    /// An index without notes.
    pub fn new(scope: IndexScope, end: ReplyPoint) -> Self {
        Self { scope, end, start: end.lsn, failure: None, running: None, notes: Notes::new(), bytes: 0 }
    }

    /// If the index lacks the notes from `start` on, returns the work that reads them. That work blocks on
    /// the disk.
    ///
    /// # Errors
    /// When it is already clear that the search would fail.
    pub fn search(
        &self,
        start: Lsn,
    ) -> Result<Option<impl FnOnce(&Log) -> Result<FoundNotes, FailedSearch> + use<>>, Unresumed> {
        let (end, room) = (self.start, NOTES_BYTES_MAX.saturating_sub(self.bytes));
        if start >= end {
            return Ok(None);
        }
        if let Some(failure) = self.failure.filter(|failure| start < failure.before) {
            return Err(failure.why);
        }
        if self.end.lsn.since(start) > SEARCHED_BYTES_MAX {
            return Err(Unresumed::LongSearch);
        }
        Ok(Some(move |log: &Log| read_notes(log, start, end, room)))
    }

    /// Whether a search has begun since this index was created.
    pub fn has_searched(&self) -> bool {
        self.running.is_some() || self.failure.is_some() || self.start < self.end.lsn
    }

    /// Records that `task` runs the work of [`Self::search`]. The previous search must be finished.
    pub fn begin_search(&mut self, task: JoinHandle<Result<FoundNotes, FailedSearch>>) {
        self.running = Some(task);
    }

    /// Waits for the running search, if there is one, and adds its result. If this future is dropped, the
    /// next call waits for the same search.
    ///
    /// # Errors
    /// When the search has failed.
    pub async fn finish_search(&mut self) -> Result<(), Unresumed> {
        let Some(task) = &mut self.running else { return Ok(()) };
        let ended = task.await;
        self.running = None;
        self.add(ended.map_err(|_| Unresumed::History)?)
    }

    fn add(&mut self, result: Result<FoundNotes, FailedSearch>) -> Result<(), Unresumed> {
        let FoundNotes { start, notes, bytes } =
            result.map_err(|failure| self.failure.insert(failure).why)?;
        for (session, earlier) in notes {
            self.notes.entry(session).or_default().splice(..0, earlier);
        }
        (self.start, self.bytes) = (start, self.bytes + bytes);
        Ok(())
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

fn read_notes(log: &Log, start: Lsn, end: Lsn, bytes_max: usize) -> Result<FoundNotes, FailedSearch> {
    let missing = |before| FailedSearch { before, why: Unresumed::History };
    let unreadable = |before, error: &dyn std::fmt::Display| {
        tracing::warn!(%error, from = %start, "could not search the log for the requests that clients had sent to the previous master: these clients are disconnected");
        missing(before)
    };
    if start < log.first_lsn() {
        return Err(missing(log.first_lsn()));
    }
    log.write_up_to(end).map_err(|error| unreadable(end, &error))?;
    let mut found = FoundNotes { start, notes: Notes::new(), bytes: 0 };
    let (mut cursor, mut reader) = (Cursor::in_pieces(start), ChangeReader::default());
    while cursor.lsn() < end {
        // A search from this LSN or from an earlier one would meet the same error.
        let after = Lsn(cursor.lsn().0 + 1);
        let records = cursor.read(log, end, READ_BYTES).map_err(|error| unreadable(after, &error))?;
        if records.bytes.is_empty() {
            return Err(missing(after));
        }
        for record in records.iter() {
            for note in reader.read(&record).map_err(|error| unreadable(after, &error))?.session_notes {
                let key = note.key().unwrap_or_default();
                let note = SessionNote::decode(key)
                    .ok_or_else(|| unreadable(after, &"a session note is incomplete"))?;
                found.notes.entry(note.request.session).or_default().push(key.into());
                found.bytes += key.len() + NOTE_OVERHEAD_BYTES;
            }
        }
        if found.bytes > bytes_max {
            // A somewhat later search might fit. But if it were allowed, then so would be thousands that
            // fail. With this limit, all failed searches together read the log at most twice.
            let before = Lsn(start.0.midpoint(cursor.lsn().min(end).0));
            return Err(FailedSearch { before, why: Unresumed::LongSearch });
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
        for note in without_undone_pops(notes.filter(|note| note.request.input_end > resumption.input))? {
            let NotedReplies { output_end, bytes, details } = note.replies().ok_or(Unresumed::ShortNote)?;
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
            (recovered.input, answered) = (note.request.input_end, output_end);
        }
        if resumption.received > answered { Err(Unresumed::PartialReply) } else { Ok(recovered) }
    }
}

/// Removes the notes of pops that were undone. Such a request counts as if it had not run.
///
/// # Errors
/// When a later request of the session has run before the pop was undone, and has not been undone itself.
fn without_undone_pops<'n>(
    notes: impl Iterator<Item = SessionNote<'n>>,
) -> Result<Vec<SessionNote<'n>>, Unresumed> {
    // Undone pops that have a note behind them are marked, because that note may be cancelled next.
    let mut remaining: Vec<SessionNote<'n>> = Vec::new();
    for note in notes {
        if note.outcome != NotedOutcome::Undone {
            remaining.push(note);
            continue;
        }
        // The notes are sorted by their requests, and an undone pop is one of the last.
        let later =
            remaining.iter_mut().rev().take_while(|it| it.request.input_end >= note.request.input_end);
        later.filter(|it| it.request == note.request).for_each(|it| *it = note);
        while remaining.pop_if(|last| last.outcome == NotedOutcome::Undone).is_some() {}
    }
    let has_gap = remaining.iter().any(|note| note.outcome == NotedOutcome::Undone);
    if has_gap { Err(Unresumed::ReturnedElements) } else { Ok(remaining) }
}

#[cfg(test)]
mod tests {
    use holdfast_storage::slots::session_notes::NotedRequest;

    use super::*;

    fn note_of(input_end: u64, outcome: NotedOutcome<'_>) -> SessionNote<'_> {
        SessionNote { request: NotedRequest { session: SessionId(1), input_end }, outcome }
    }

    fn note(input_end: u64, output_end: u64, bytes: &[u8]) -> SessionNote<'_> {
        note_of(input_end, NotedOutcome::Replies(NotedReplies { output_end, bytes, details: &[] }))
    }

    fn recover(received: u64, notes: &[SessionNote<'_>]) -> Result<(u64, String), Unresumed> {
        let resumption = Resumption { input: 10, output: 2, received, ..Resumption::default() };
        let recovered = Recovered::from_notes(&resumption, notes.iter().copied())?;
        Ok((recovered.input, String::from_utf8(recovered.output).unwrap()))
    }

    #[test]
    fn the_client_gets_exactly_the_noted_output_that_it_lacks() {
        let notes = [note_of(10, NotedOutcome::Short), note(20, 4, b"abcd"), note(30, 7, b"defg")];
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
    fn a_search_that_has_failed_is_not_repeated() {
        let scope = Suspensions::default().scope(Epoch(1));
        let mut index = NoteIndex::new(scope, ReplyPoint { lsn: Lsn(100), reply_period: 0 });
        let why = Unresumed::LongSearch;
        assert_eq!(index.add(Err(FailedSearch { before: Lsn(50), why })), Err(why));
        let reads = |start| index.search(Lsn(start)).map(|work| work.is_some());
        assert_eq!([49, 50, 100].map(reads), [Err(why), Ok(true), Ok(false)]);
    }

    #[test]
    fn a_search_is_remembered_although_its_session_has_stopped_waiting() {
        let scope = Suspensions::default().scope(Epoch(1));
        let mut index = NoteIndex::new(scope, ReplyPoint { lsn: Lsn(100), reply_period: 0 });
        let why = Unresumed::LongSearch;
        crate::node::testing::block_on(async {
            let (finish, finished) = tokio::sync::oneshot::channel();
            index.begin_search(crate::platform::spawn(async move { finished.await.unwrap() }));
            assert_eq!(crate::platform::within_ms(1, index.finish_search()).await, None);
            assert!(finish.send(Err(FailedSearch { before: Lsn(50), why })).is_ok());
            assert_eq!(index.finish_search().await, Err(why));
            assert_eq!(index.finish_search().await, Ok(()));
        });
        assert_eq!(index.search(Lsn(49)).err(), Some(why));
    }

    #[test]
    fn an_index_has_searched_after_a_success_and_after_a_failure() {
        let found = FoundNotes { start: Lsn(99), notes: Notes::new(), bytes: 0 };
        for result in [Ok(found), Err(FailedSearch { before: Lsn(50), why: Unresumed::History })] {
            let scope = Suspensions::default().scope(Epoch(1));
            let mut index = NoteIndex::new(scope, ReplyPoint { lsn: Lsn(100), reply_period: 0 });
            assert!(!index.has_searched());
            _ = index.add(result);
            assert!(index.has_searched());
        }
    }

    #[test]
    fn a_gap_a_partial_reply_and_a_short_note_close_the_session() {
        assert_eq!(recover(2, &[note(20, 6, b"ef")]), Err(Unresumed::ShortNote));
        assert_eq!(recover(3, &[]), Err(Unresumed::PartialReply));
        assert_eq!(recover(5, &[note(20, 4, b"cd")]), Err(Unresumed::PartialReply));
        assert_eq!(recover(2, &[note_of(11, NotedOutcome::Short)]), Err(Unresumed::ShortNote));
    }

    #[test]
    fn an_undone_pop_runs_again_unless_a_later_request_has_kept_its_effect() {
        let (first, second) = (note(20, 4, b"cd"), note(30, 5, b"e"));
        let undone = |input_end| note_of(input_end, NotedOutcome::Undone);
        assert_eq!(recover(2, &[first, second, undone(30)]), Ok((20, "cd".into())));
        assert_eq!(recover(2, &[first, second, undone(20), undone(30)]), Ok((10, String::new())));
        assert_eq!(recover(2, &[first, undone(20), note(20, 3, b"x")]), Ok((20, "x".into())));
        assert_eq!(recover(2, &[first, second, undone(20)]), Err(Unresumed::ReturnedElements));
    }
}
