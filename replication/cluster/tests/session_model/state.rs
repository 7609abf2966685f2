//! The state of the model: one client, the forwarder that holds its socket, the master, and the log.
//!
//! Requests are numbered from 0, and these numbers stand for the byte offsets of the real protocol. The data
//! are one counter, which every write raises, so each reply shows at which point of the log it was made.

/// A kind of request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request {
    Read,
    /// A read whose reply is sent in two frames.
    LongRead,
    /// Like [`Self::LongRead`], but the reply is too long for a note.
    HugeRead,
    Write,
    /// Changes the session's state to this value. It stands for SELECT, HELLO, MULTI and the like.
    Select(u8),
    /// A write that is blocked until the other client has written.
    BlockingPop,
    /// Has an effect that the log does not record.
    Publish,
    /// Ends the master's process.
    Fatal,
}

/// A rule of the protocol. The model can leave out one rule, to show that the rule is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// Every write has a note in its own group of records.
    WritesHaveNotes,
    /// A note also contains the unconfirmed replies to earlier reads.
    NotesHaveReads,
    /// A note contains the session's state if any request since the confirmed mark has changed the state. It
    /// is not enough to compare the state with that of the confirmed mark.
    NotesHaveTouchedState,
    /// A note that cannot hold its replies still says that the session must be closed.
    ShortNotes,
    /// A master resumes sessions only when the part of the log that it has searched is committed.
    RecoveredRepliesWait,
    /// A link's position counts for a session only after that session has been resumed on the link.
    PositionsFollowResumption,
    /// A link's position stays before each note whose reply has not been sent.
    PositionsWaitForReplies,
    /// The session is closed if a part of a reply has been delivered, and no note has the rest.
    PartialRepliesClose,
    /// The session is closed instead of repeating a request whose effect the log does not record.
    UnloggedRequestsClose,
    /// A request is given to at most two masters.
    OneReplay,
    /// A request that a master has reported as blocked may be given to any number of masters.
    BlockedRequestsAreHarmless,
    /// A master that has suspended a session searches its log again, up to the new end.
    SuspensionsRenewIndex,
    /// The note of a pop does not count if the pop was undone.
    UndonePopsCancelNotes,
}

/// Why the client's connection was closed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Closure {
    PartialReply,
    ShortNote,
    UnloggedRequest,
    TriedTwice,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Reply {
    pub request: usize,
    pub value: usize,
}

/// A point at which a session can be resumed: all earlier requests are answered.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Mark {
    pub next_request: usize,
    pub state: u8,
}

/// What a write's record says about its session.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Note {
    Full { replies: Vec<Reply>, state: Option<u8> },
    Short,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Record {
    EpochStart,
    /// The one write of another client.
    Other,
    /// A write of our client. The protocol may read `request` only if there is a note.
    Own {
        request: usize,
        note: Option<Note>,
    },
    /// The pop of this request is undone, because its reply was never sent.
    Undone {
        request: usize,
    },
}

impl Record {
    pub fn is_write_of(&self, number: usize) -> bool {
        matches!(self, Self::Own { request, .. } if *request == number)
    }
}

/// A message from the master to the forwarder. A frame arrives completely or not at all.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Frame {
    /// The first half of a long reply.
    Part(Reply),
    /// A reply, or the rest of it. A recovered reply has a mark only if it is the last one of its note.
    Reply(Reply, Option<Mark>),
    /// This request is blocked.
    Blocked(usize),
    /// The replies of all notes among this many records have been sent.
    Position(usize),
}

/// A reply that the master has not sent yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct HeldReply {
    pub reply: Reply,
    pub mark: Option<Mark>,
    /// The reply waits until this many records are committed.
    pub gate: usize,
    /// The index of the record whose note has the reply, if that is known.
    pub record: Option<usize>,
}

/// The session on the master.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Session {
    /// The number of requests that have arrived.
    pub received: usize,
    /// The next request to run, and the present state.
    pub now: Mark,
    /// The number of requests up to and including the latest one that has changed the state.
    pub state_changed_at: usize,
    /// The newest mark that the forwarder is known to have.
    pub confirmed: Mark,
    /// The replies since the last note.
    pub unnoted: Vec<Reply>,
    pub held: Vec<HeldReply>,
    /// Whether the first half of the first held reply has been sent.
    pub is_part_sent: bool,
    pub has_reported_block: bool,
    /// The attempts before this master, as the forwarder has reported them.
    pub attempts: Attempts,
}

/// How often requests have been given to masters that have failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Attempts {
    /// The requests below this number may have run on an earlier master. This is never lowered.
    pub may_have_run: usize,
    /// The requests below these numbers may have ended one master, and two masters.
    pub once: usize,
    pub twice: usize,
    /// The request that a master has last reported as blocked.
    pub blocked: Option<usize>,
}

/// The member or proxy that holds the client's socket. It never fails, because the client would fail with it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Forwarder {
    pub mark: Mark,
    /// The values of the replies that the client has received completely.
    pub delivered: Vec<usize>,
    /// The value of the reply of which the client has received half.
    pub part: Option<usize>,
    /// The index of the record at which a search for the session's notes begins.
    pub position: usize,
    pub attempts: Attempts,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct World {
    /// The present master's log.
    pub log: Vec<Record>,
    /// This many records survive every election.
    pub committed: usize,
    /// The master searches this many records for notes. `None` until it has begun to search.
    pub indexed: Option<usize>,
    /// `None` between an election or a suspension, and the resumption of the session.
    pub session: Option<Session>,
    /// The frames that are on their way to the forwarder, oldest first.
    pub link: Vec<Frame>,
    /// The newest position that the master has sent on this link.
    pub sent_position: usize,
    pub forwarder: Forwarder,
    pub closure: Option<Closure>,
    pub elections: u8,
    pub suspensions: u8,
    pub has_other_written: bool,
    pub publications: u8,
    pub fatal_runs: u8,
}

/// These records without the pops that were undone, and without the records that have undone them.
pub fn in_effect(records: &[Record]) -> Vec<Record> {
    let mut remaining = Vec::new();
    for record in records {
        match record {
            Record::Undone { request } => remaining.retain(|earlier: &Record| !earlier.is_write_of(*request)),
            _ => remaining.push(record.clone()),
        }
    }
    remaining
}

/// The value of the counter after these records.
pub fn value_after(records: &[Record]) -> usize {
    in_effect(records).iter().filter(|record| **record != Record::EpochStart).count()
}
