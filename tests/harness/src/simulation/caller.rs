//! A client that finds the master of a key by following MOVED, and the progress that all clients share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::connection::Connection;
use super::trace::note;
use crate::client::Reply;
use crate::history::Tick;

/// How long a client waits for a reply before it gives the operation up.
pub const TIMEOUT: Duration = Duration::from_millis(2500);
/// Redirections that one operation may take.
const REDIRECTIONS_MAX: usize = 6;
/// Codes of errors which say that nothing was executed.
const REFUSALS: [&str; 11] = [
    "CLUSTERDOWN",
    "READONLY",
    "NOREPLICAS",
    "MISCONF",
    "TRYAGAIN",
    "LOADING",
    "MASTERDOWN",
    "OOM",
    "EXECABORT",
    "MOVED",
    "UNBLOCKED",
];

/// Simulated time in ms.
pub fn now() -> Tick {
    turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Whether an error says that nothing was executed.
pub fn is_refusal(text: &str) -> bool {
    REFUSALS.iter().any(|code| text.split(' ').next() == Some(code))
}

/// The result of a command.
#[derive(Debug)]
pub enum Sent {
    /// It was answered.
    Reply(Reply),
    /// It was certainly not executed.
    NotExecuted,
    /// There was no answer. It may have been executed or not.
    Unknown,
}

/// The progress of all clients of a simulation.
#[derive(Default)]
pub struct Progress {
    /// Set when the clients are to end.
    pub stop: Cell<bool>,
    /// Clients that have not ended.
    pub running: Cell<usize>,
    /// Operations that were answered.
    pub answered: Cell<u64>,
    /// Replies that no client should get, with the number of each.
    pub unexpected: RefCell<BTreeMap<String, u64>>,
}

impl Progress {
    /// Counts an answered operation.
    pub fn count_answer(&self) {
        self.answered.set(self.answered.get() + 1);
    }

    /// Notes that a client has ended.
    pub fn end_client(&self) {
        self.running.set(self.running.get() - 1);
    }

    /// Counts a reply that this client did not expect, unless the reply says that nothing was executed.
    pub fn unexpected_reply(&self, client: &str, reply: &Reply) {
        match reply {
            Reply::Error(text) => self.unexpected(client, text),
            other => self.unexpected(client, &other.to_string()),
        }
    }

    /// As [`Self::unexpected_reply`], for the text of an error.
    pub fn unexpected(&self, client: &str, text: &str) {
        if !is_refusal(text) {
            note(format_args!("client {client}: unexpected reply {text}"));
            *self.unexpected.borrow_mut().entry(text.to_owned()).or_default() += 1;
        }
    }
}

/// A client that follows MOVED.
pub struct Caller {
    addresses: Vec<SocketAddr>,
    timeout: Duration,
    /// Its random numbers.
    pub rng: fastrand::Rng,
    /// Open connections that have no request in flight.
    pub connections: BTreeMap<SocketAddr, Connection>,
    owners: BTreeMap<Arc<str>, SocketAddr>,
}

impl Caller {
    /// A client that knows these nodes.
    pub fn new(addresses: Vec<SocketAddr>, timeout: Duration, rng: fastrand::Rng) -> Self {
        Self { addresses, timeout, rng, connections: BTreeMap::new(), owners: BTreeMap::new() }
    }

    /// The nodes that it knows.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.clone()
    }

    /// The node that serves the key, as far as the client knows; otherwise a random one.
    pub fn owner(&mut self, key: &Arc<str>) -> SocketAddr {
        let (addresses, rng) = (&self.addresses, &mut self.rng);
        *self.owners.entry(key.clone()).or_insert_with(|| addresses[rng.usize(..addresses.len())])
    }

    /// Sends a command to the node that serves the key, and follows redirections.
    pub async fn send(&mut self, key: &Arc<str>, args: &[&str]) -> Sent {
        for _ in 0..REDIRECTIONS_MAX {
            let owner = self.owner(key);
            let mut connection = match self.connections.remove(&owner) {
                Some(connection) => connection,
                None => match Connection::open(owner, self.timeout).await {
                    Ok(connection) => connection,
                    Err(_) => {
                        self.owners.remove(key);
                        return Sent::NotExecuted;
                    }
                },
            };
            match connection.call(args).await {
                Ok(Reply::Error(text)) if text.starts_with("MOVED ") => {
                    self.connections.insert(owner, connection);
                    match text.split(' ').nth(2).and_then(|address| address.parse().ok()) {
                        Some(address) => drop(self.owners.insert(key.clone(), address)),
                        None => return Sent::NotExecuted,
                    }
                }
                Ok(reply) => {
                    self.connections.insert(owner, connection);
                    if let Reply::Error(_) = reply {
                        self.owners.remove(key);
                    }
                    return Sent::Reply(reply);
                }
                Err(_) => {
                    self.owners.remove(key);
                    return Sent::Unknown;
                }
            }
        }
        Sent::NotExecuted
    }

    /// Sends a command until it is answered without an error.
    pub async fn call_until_answered(&mut self, key: &Arc<str>, args: &[&str]) -> Reply {
        loop {
            match self.send(key, args).await {
                Sent::Reply(reply) if !matches!(reply, Reply::Error(_)) => return reply,
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
}
