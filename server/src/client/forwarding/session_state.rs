//! FORMAT: the state of a session, as it travels from one master to the next. Structs are MessagePack arrays
//! of their fields. A new field goes to the end and has a default.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// How a session begins on a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Start {
    /// The client has just connected. With `tls-auth-clients-user`: the names in its checked certificate.
    New(Option<Vec<String>>),
    /// The session continues with its state from another member.
    Moved(Box<MovedSession>),
    /// The state as a proxy holds it. Only a master can read it, and turns it into [`Self::Moved`].
    Sealed {
        /// The client's id and its [`MovedSession`].
        state: ByteBuf,
        /// Whether [`MovedSession::blocked`] is set.
        is_blocked: bool,
    },
}

impl Start {
    /// Whether the session's first request was blocked when the session moved.
    pub fn is_blocked(&self) -> bool {
        match self {
            Self::New(_) => false,
            Self::Moved(session) => session.blocked.is_some(),
            Self::Sealed { is_blocked, .. } => *is_blocked,
        }
    }
}

/// The state that a connection carries from one master to the next.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Carried {
    /// Its session.
    pub start: Start,
    /// Received bytes of requests that have not run yet. There is no other copy of these bytes, so no request
    /// can run twice.
    #[serde(with = "serde_bytes")]
    pub unread: Vec<u8>,
}

/// The state of a client's session while it moves to another master. The state is captured between two
/// commands.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MovedSession {
    /// The epoch of the master that the session has left.
    pub epoch: u64,
    /// The client's login, or `None` if the client has not logged in.
    pub login: Option<MovedLogin>,
    /// Whether the client uses RESP3.
    pub is_resp3: bool,
    /// The database that the client has chosen with SELECT.
    pub database: u8,
    /// The name that the client has set with CLIENT SETNAME.
    pub name: ByteBuf,
    /// CLIENT SETINFO: name and version.
    pub library: (ByteBuf, ByteBuf),
    /// The mode of CLIENT REPLY: 0 for ON, 1 for OFF, 2 to skip the next reply, 3 to skip the current reply.
    pub reply_mode: u8,
    /// Whether CLIENT NO-TOUCH is on.
    pub no_touch: bool,
    /// Whether CLIENT NO-EVICT is on.
    pub no_evict: bool,
    /// Its open MULTI.
    pub transaction: Option<MovedTransaction>,
    /// A watched key has changed.
    pub has_watched_key_changed: bool,
    /// The client's subscriptions, in this order: channels, patterns and shard channels.
    pub subscriptions: [Vec<ByteBuf>; 3],
    /// Set if the first request in `Carried::unread` was blocked when the session moved.
    pub blocked: Option<MovedWait>,
    /// The state of the client's WATCH, CLIENT TRACKING and MONITOR, or `None` if the client uses none of
    /// them.
    pub observed: Option<MovedObservations>,
}

/// The state of a moving client's WATCH, CLIENT TRACKING and MONITOR.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MovedObservations {
    /// Each watched key, with its database and the slot sequence up to which the key was watched.
    pub watched: Vec<(u8, ByteBuf, u64)>,
    /// The client's CLIENT TRACKING options, or `None` if tracking is off.
    pub tracking: Option<MovedTracking>,
    /// The client receives another client's invalidations (CLIENT TRACKING … REDIRECT).
    pub is_redirect_target: bool,
    /// It runs MONITOR.
    pub is_monitor: bool,
}

/// The CLIENT TRACKING options of a moving client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedTracking {
    /// The tracking mode: 0 for the keys that the client reads, 1 for OPTIN, 2 for OPTOUT, 3 for BCAST.
    pub mode: u8,
    /// Whether the option NOLOOP is set.
    pub no_loop: bool,
    /// The id of the client that gets the invalidations (REDIRECT).
    pub redirect: Option<u64>,
    /// The key prefixes that the client tracks (PREFIX).
    pub prefixes: Vec<ByteBuf>,
    /// CLIENT CACHING applies to the next request.
    pub is_caching_set: bool,
}

/// The login of a moved client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedLogin {
    /// The user's name.
    pub user: String,
    /// The hashes of that user's passwords; `None` for `nopass`. Different hashes may mean a new user of the
    /// same name.
    pub passwords: Option<Vec<String>>,
}

/// An open MULTI.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedTransaction {
    /// The arguments of each queued command.
    pub queue: Vec<Vec<ByteBuf>>,
    /// Whether a command was refused while it was being queued, so that EXEC will fail.
    pub failed: bool,
    /// The database that the last queued SELECT names.
    pub selected: Option<u8>,
}

/// The wait of a blocked request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedWait {
    /// The remaining time of the request's timeout, or `None` if the request has no timeout.
    pub left_ms: Option<u64>,
    /// The request's arguments, if they were resolved when the request began to wait (XREAD with `$`).
    pub arguments: Option<Vec<ByteBuf>>,
    /// The request's position among the blocked clients.
    pub number: u64,
}
