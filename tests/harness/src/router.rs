//! A small cluster client that follows MOVED and ASK and returns every other reply as it came, errors
//! included. Client libraries hide such replies behind retries, but the tests want to see them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::cluster::slot_of;

/// A command that is redirected more often than this is in a loop.
const REDIRECTIONS_MAX: usize = 16;
/// How long connecting may take. A machine that is switched off does not even refuse the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster client.
pub struct Router {
    seeds: Vec<SocketAddr>,
    password: Option<String>,
    /// Slot → node, as learnt from redirections.
    known: HashMap<u16, SocketAddr>,
    connections: HashMap<SocketAddr, Client>,
    timeout: Duration,
    /// The most redirections that one command needed.
    pub longest_chain: usize,
}

impl Router {
    /// A client that knows these ports of this machine, and nothing about slots yet.
    pub fn new(seeds: &[u16]) -> Self {
        let seeds: Vec<SocketAddr> = seeds.iter().map(|&port| ([127, 0, 0, 1], port).into()).collect();
        Self::of(&seeds, None)
    }

    /// A client that knows these nodes and their password, and nothing about slots yet.
    pub fn of(seeds: &[SocketAddr], password: Option<&str>) -> Self {
        Self {
            seeds: seeds.to_vec(),
            password: password.map(str::to_owned),
            known: HashMap::new(),
            connections: HashMap::new(),
            timeout: Duration::from_secs(20),
            longest_chain: 0,
        }
    }

    /// How long a reply may take before the connection counts as failed.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sends a command with one key, its second word, to the node that serves the key's slot.
    ///
    /// # Errors
    /// When the connection fails, or after too many redirections. The command may have been executed or not.
    /// After a failed connection, the next call tries another node.
    pub fn call<W: AsRef<str>>(&mut self, args: &[W]) -> io::Result<Reply> {
        let args: Vec<&str> = args.iter().map(AsRef::as_ref).collect();
        let slot = slot_of(args[1]);
        let mut node = *self.known.entry(slot).or_insert(self.seeds[usize::from(slot) % self.seeds.len()]);
        let mut asking = false;
        for chain in 1..=REDIRECTIONS_MAX {
            let reply = match self.send(node, asking, &args) {
                Ok(reply) => reply,
                Err(error) => {
                    self.connections.remove(&node);
                    self.forget(slot, node);
                    return Err(io::Error::new(error.kind(), format!("{node}: {error}")));
                }
            };
            let Reply::Error(text) = &reply else { return Ok(reply) };
            match redirected_to(text) {
                Some((is_moved, to)) => {
                    self.longest_chain = self.longest_chain.max(chain);
                    (node, asking) = (to, !is_moved);
                    if is_moved {
                        self.known.insert(slot, to);
                    }
                }
                None => return Ok(reply),
            }
        }
        Err(io::Error::other(format!("slot {slot}: redirected {REDIRECTIONS_MAX} times")))
    }

    fn send(&mut self, node: SocketAddr, asking: bool, args: &[&str]) -> io::Result<Reply> {
        if self.connections.get(&node).is_some_and(Client::is_closed) {
            self.connections.remove(&node);
        }
        let client = match self.connections.entry(node) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut client = Client::connect_to(node, self.timeout.min(CONNECT_TIMEOUT))?;
                client.set_timeout(self.timeout);
                if let Some(password) = &self.password {
                    client.try_call(&["AUTH", password])?;
                }
                entry.insert(client)
            }
        };
        client.set_timeout(self.timeout);
        if asking {
            client.try_call(&["ASKING"])?;
        }
        client.try_call(args)
    }

    /// The node does not answer, so the next call for this slot goes to the next node.
    fn forget(&mut self, slot: u16, node: SocketAddr) {
        let position = self.seeds.iter().position(|&seed| seed == node).unwrap_or(0);
        self.known.insert(slot, self.seeds[(position + 1) % self.seeds.len()]);
    }
}

/// Parses a redirection: whether it is MOVED (not ASK), and the port to go to. `None` for other errors.
pub fn redirection(error: &str) -> Option<(bool, u16)> {
    redirected_to(error).map(|(is_moved, to)| (is_moved, to.port()))
}

/// Parses a redirection: whether it is MOVED (not ASK), and the address to go to. `None` for other errors.
pub fn redirected_to(error: &str) -> Option<(bool, SocketAddr)> {
    let mut words = error.split(' ');
    let is_moved = match words.next()? {
        "MOVED" => true,
        "ASK" => false,
        _ => return None,
    };
    Some((is_moved, words.nth(1)?.parse().ok()?))
}
