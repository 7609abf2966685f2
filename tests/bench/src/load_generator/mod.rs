//! Our own load generator: one thread, one epoll. In a closed loop, a client sends its next request when it
//! has its answer. In an open loop, requests are due at a fixed rate, whether the server is ready or not.
//! Their latency counts from when they were due, so that a stall of the server shows in every request that
//! was due during the stall, not only in one.
//!
//! An open-loop `Class` is a pool of connections. A request that is due takes an idle connection, or waits
//! until one is idle. Modules in layer order, lowest first.

/// Requests as bytes, numbers filled in.
pub mod template;
/// Finds the end of a reply.
mod replies;
/// One connection: bytes to be sent, requests that wait for an answer.
mod connection;
/// The result of a run: latencies, counts, answers over time.
mod outcome;
/// The event loop.
mod run;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub use outcome::Outcome;
pub use run::run;
pub use template::Template;

/// The kind under which a request is counted, and how many replies answer it.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Index into [`Outcome::kinds`].
    pub kind: usize,
    /// Number of replies that answer it. The last one completes the request.
    pub replies: u32,
}

impl Request {
    /// A request of this kind that one reply answers.
    pub fn of(kind: usize) -> Self {
        Self { kind, replies: 1 }
    }
}

/// When the connections of a class send.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// As soon as every request that was sent is answered.
    Closed,
    /// At this many requests per second, evenly spaced, over all connections of the class.
    Open(f64),
}

/// Appends the next request to the output, and returns its kind and number of replies.
pub type Next<'a> = Box<dyn FnMut(&mut Vec<u8>) -> Request + 'a>;

/// A group of connections that do the same work.
pub struct Class<'a> {
    /// Number of connections.
    pub clients: usize,
    /// Requests that a closed-loop connection sends at once.
    pub pipeline: usize,
    /// When they send.
    pub pace: Pace,
    /// Appends the next request.
    pub next: Next<'a>,
}

/// When to stop sending.
#[derive(Clone, Copy)]
pub enum Until<'a> {
    /// After this time.
    Elapsed(Duration),
    /// After this many requests.
    Requests(u64),
    /// When this flag is set.
    FlagSet(&'a AtomicBool),
}
