//! Decides whether a connection may be closed in a run whose sessions must survive elections. The decision
//! is based on the scenario's faults and the client's own requests. A member's log alone excuses nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::super::trace::Trace;

/// A master that runs requests has reported a request as blocked after this time, even over slow links.
const REPORTED_AS_BLOCKED: Duration = Duration::from_millis(500);
/// The reason that a master logs for [`Excuse::TwoMasters`].
const TRIED_TWICE: &str = "a request was already given to two masters";

/// A reason for which the manual allows a connection to be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Excuse {
    /// The member that holds the client's socket has had a fault.
    OwnMember,
    /// A request may have been given to two masters that have both failed.
    TwoMasters,
    /// The client is a subscriber, which may have missed messages.
    Subscriber,
    /// The log does not record the unanswered request, which is a PUBLISH for example.
    UnloggedRequest,
    /// An outstanding reply is too long for a note.
    TooLong,
}

impl Excuse {
    /// The name under which such connections are counted.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::OwnMember => "closed-with-member",
            Self::TwoMasters => "closed-two-masters",
            Self::Subscriber => "closed-subscribers",
            Self::UnloggedRequest => "closed-unlogged",
            Self::TooLong => "closed-too-long",
        }
    }
}

/// What a connection was doing when it was closed.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Activity {
    /// The member that holds the socket.
    pub(super) member: usize,
    /// The client's own address.
    pub(super) address: Option<SocketAddr>,
    /// When the client began to send its latest requests, or when it connected.
    pub(super) asked_at: Duration,
    /// Whether the only unanswered request is a blocking pop.
    pub(super) is_blocking: bool,
    /// The excuse that these requests give by themselves.
    pub(super) excuse: Option<Excuse>,
}

/// Two masters that have failed one right after the other.
#[derive(Clone, Copy)]
pub(super) struct DoubleFailure {
    /// When the first master failed.
    pub(super) first_at: Duration,
    /// Since when clients had been getting replies without a long pause then. After a handover, a master may
    /// wait for a second before it runs any request.
    pub(super) serving_since: Duration,
    /// When the second master was elected. No later request can have been given to the first master.
    pub(super) replaced_at: Duration,
}

/// The faults that can excuse a closed connection, and the connections that were excused.
#[derive(Default)]
pub(super) struct Excuses {
    trace: Rc<Trace>,
    /// When each member had recovered from its latest fault, or `Duration::MAX` while it has not.
    recovered_at: RefCell<BTreeMap<usize, Duration>>,
    /// This is set from the second failure until the replica set has recovered.
    pub(super) double_failure: Cell<Option<DoubleFailure>>,
    /// The first and the last of the newest replies that have followed each other without a long pause.
    replies: Cell<(Duration, Duration)>,
    /// The excused connections, by name.
    pub(super) closed: RefCell<BTreeMap<String, Excuse>>,
}

impl Excuses {
    /// The excuses in the run that has this trace.
    pub(super) fn new(trace: Rc<Trace>) -> Self {
        Self { trace, ..Self::default() }
    }

    /// Notes that a fault of this member begins.
    pub(super) fn note_fault(&self, member: usize) {
        self.recovered_at.borrow_mut().insert(member, Duration::MAX);
    }

    /// Notes that a client has got a reply.
    pub(super) fn note_reply(&self, now: Duration) {
        self.replies.set((self.serving_since(now), now));
    }

    /// See [`DoubleFailure::serving_since`].
    pub(super) fn serving_since(&self, now: Duration) -> Duration {
        let (first, last) = self.replies.get();
        if now > last + REPORTED_AS_BLOCKED / 2 { now } else { first }
    }

    /// Notes that all members have recovered.
    pub(super) fn note_recovery(&self, now: Duration) {
        self.recovered_at.borrow_mut().values_mut().for_each(|at| *at = now.min(*at));
        self.double_failure.set(None);
    }

    /// Returns the excuse for a closed connection, if it has one, and records it.
    pub(super) fn excuse(&self, connection: &str, activity: Activity) -> Option<Excuse> {
        let Activity { member, address, asked_at, is_blocking, excuse } = activity;
        // This excuse fits many connections, so it must not hide one that was closed for another reason.
        let is_logged = |why| {
            address.is_some_and(|client| self.trace.has_since(0, &format!("client={client} why={why}")))
        };
        let has_member_failed = self.recovered_at.borrow().get(&member).is_some_and(|at| asked_at < *at);
        let has_met_both = self.double_failure.get().is_some_and(
            |DoubleFailure { first_at, serving_since, replaced_at }| {
                asked_at <= replaced_at
                    && !(is_blocking && asked_at.max(serving_since) + REPORTED_AS_BLOCKED < first_at)
            },
        );
        let excuse = has_member_failed
            .then_some(Excuse::OwnMember)
            .or(excuse)
            .or((has_met_both && is_logged(TRIED_TWICE)).then_some(Excuse::TwoMasters))?;
        self.closed.borrow_mut().insert(connection.to_owned(), excuse);
        Some(excuse)
    }
}
