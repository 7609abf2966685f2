//! FORMAT: this node's psync replicas (Redis and Valkey servers), and their positions in the log.
//!
//! A psync replica knows a stream's id, and how many bytes of the stream it has received. The stream is a
//! function of the log (`psync/commands.rs`). A *place* pairs a stream offset with its LSN. From one known
//! place, every member of the shard can compute the replica's LSN. The id contains the stream's first place.
//! Later places are stored as *notes* in slot 0 of the system database.
//!
//! ```text
//! id    = LSN, 16 hexadecimal digits | offset, 14 | check, 10
//! check = xxh3 of the text "version shard epoch" and the 30 digits before it; the epoch is that of the record before the LSN
//! note  = ":follower " id → offset " " LSN
//! ```
//!
//! An id is valid for one epoch, because the same LSN means the same records only within an epoch.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_ids::{DatabaseId, Lsn, SlotId};
use holdfast_storage::PSYNC_NOTE;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::log::Log;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::{NeededByReplicas, Store};
use holdfast_storage::types::ValueRef;
use tokio::sync::Semaphore;

/// Raise this when `psync/commands.rs` produces different bytes for the same log. Psync replicas then get a
/// new file.
const STREAM_VERSION: u8 = 1;
/// Maximum number of connected psync replicas, and maximum number of positions kept for disconnected ones.
pub const PSYNC_REPLICAS_MAX: usize = 16;

/// A position between two groups of records, both as a stream offset and as an LSN.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place {
    /// The number of bytes of the stream before this position.
    pub offset: u64,
    /// The corresponding position in the log.
    pub lsn: Lsn,
}

impl Place {
    /// The id of a stream that begins here.
    pub fn id(self, log: &Log) -> String {
        let digits = format!("{:016x}{:014x}", self.lsn.0, self.offset);
        format!("{digits}{}", self.check(log, &digits))
    }

    /// Where the stream with this id began.
    pub fn from_id(id: &str) -> Option<Self> {
        let number = |digits| u64::from_str_radix(id.get(digits)?, 16).ok();
        Some(Self { lsn: Lsn(number(0..16)?), offset: number(16..30)? })
    }

    /// Whether the stream `id` was made from the same history as `log`, up to this position.
    pub fn is_in_stream(self, id: &str, log: &Log) -> bool {
        id.split_at_checked(30).is_some_and(|(digits, check)| check == self.check(log, digits))
    }

    fn check(self, log: &Log, digits: &str) -> String {
        let before = log.epoch_history().into_iter().rfind(|(_, first)| *first < self.lsn);
        let epoch = before.map_or(0, |(epoch, _)| epoch.0);
        let text = format!("{STREAM_VERSION} {} {epoch}{digits}", log.owner());
        format!("{:010x}", xxhash_rust::xxh3::xxh3_64(text.as_bytes()) >> 24)
    }

    /// The text with which this position is stored as a note in slot 0.
    pub fn text(self) -> String {
        format!("{} {}", self.offset, self.lsn.0)
    }

    fn from_text(text: &[u8]) -> Option<Self> {
        let (offset, lsn) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        Some(Self { offset: offset.parse().ok()?, lsn: Lsn(lsn.parse().ok()?) })
    }
}

/// The ids and places of the notes among these keys.
pub fn notes(keys: &Keyspace) -> Vec<(String, Place)> {
    let mut found = Vec::new();
    keys.for_each(|key, value, _| {
        if let (Some(id), ValueRef::String(text)) = (key.strip_prefix(PSYNC_NOTE.as_bytes()), value)
            && let Some(place) = Place::from_text(text.bytes(&mut itoa::Buffer::new()))
        {
            found.push((String::from_utf8_lossy(id).into_owned(), place));
        }
    });
    found
}

/// The options that a client has set with REPLCONF, and its PSYNC or SYNC request.
#[derive(Clone, Default, Debug)]
pub struct ReplconfOptions {
    /// The port on which the psync replica serves its own clients.
    pub port: u16,
    /// The client wants only the RDB file, and no stream.
    pub is_file_only: bool,
    /// The client wants only functions in the RDB file, and no keys.
    pub is_functions_only: bool,
    /// The client has sent PSYNC or SYNC. The connection accepts no more commands.
    pub has_asked: bool,
    /// The arguments of PSYNC: a stream's id, and the number of the next byte, counted from 1.
    pub continues_at: Option<(String, i64)>,
}

/// A psync replica that is connected.
#[derive(Clone, Debug)]
pub struct PsyncReplica {
    /// The replica's host, and the port that the replica has announced.
    pub address: SocketAddr,
    /// The id of the replica's stream, or `None` while its RDB file is being made.
    pub id: Option<String>,
    /// The position that the replica has acknowledged, or at which it will begin.
    pub place: Place,
    /// The replica has loaded its RDB file.
    pub is_online: bool,
    /// When the replica was last heard from (monotonic clock, ms).
    pub heard_ms: u64,
}

#[derive(Default)]
struct Known {
    /// The connected psync replicas, by client id.
    connected: BTreeMap<u64, PsyncReplica>,
    /// The last positions of disconnected psync replicas, newest last. They are kept in memory because a node
    /// that is itself a replica cannot write them to the log.
    left: Vec<(String, Place)>,
    /// The positions that are stored as notes in slot 0, as they were last read.
    noted: Vec<(String, Place)>,
}

/// The node's psync replicas.
pub struct PsyncReplicas {
    known: Mutex<Known>,
    /// One file is made at a time.
    pub making_file: Arc<Semaphore>,
    /// Why the last file could not be made, and until when that error is reused (monotonic clock, ms). A
    /// psync replica retries at once, and an attempt may read all data before it fails.
    pub failure: Mutex<(String, u64)>,
}

impl Default for PsyncReplicas {
    fn default() -> Self {
        Self { known: Mutex::default(), making_file: Arc::new(Semaphore::new(1)), failure: Mutex::default() }
    }
}

impl PsyncReplicas {
    /// Adds a client's psync replica, or records its new state. Returns `false` if there are too many psync
    /// replicas.
    pub fn set(&self, client: u64, psync_replica: &PsyncReplica) -> bool {
        let connected = &mut self.known.lock().connected;
        let has_room = connected.len() < PSYNC_REPLICAS_MAX || connected.contains_key(&client);
        has_room.then(|| connected.insert(client, psync_replica.clone())).is_some()
    }

    /// The client has disconnected.
    pub fn remove(&self, client: u64) {
        let Known { connected, left, .. } = &mut *self.known.lock();
        if let Some(PsyncReplica { id: Some(id), place, .. }) = connected.remove(&client) {
            left.push((id, place));
            left.drain(..left.len().saturating_sub(PSYNC_REPLICAS_MAX));
        }
    }

    /// The connected psync replicas.
    pub fn connected(&self) -> Vec<PsyncReplica> {
        self.known.lock().connected.values().cloned().collect()
    }

    /// The known positions in the stream `id`. Waits for slot 0.
    pub fn places(&self, id: &str, store: &Store) -> Vec<Place> {
        let mut all = store.slots().with(SlotId::default(), |slot| notes(slot.keyspace(DatabaseId::SYSTEM)));
        let known = self.known.lock();
        all.extend_from_slice(&known.left);
        all.extend(known.connected.values().filter_map(|one| Some((one.id.clone()?, one.place))));
        all.into_iter().filter(|(of, _)| of == id).map(|(_, place)| place).chain(Place::from_id(id)).collect()
    }

    /// Tells the store how much log to retain for the psync replicas of all members of the shard. A psync
    /// replica that is not connected to this node is ignored once it is more than `retain_bytes` behind.
    pub fn keep_log(&self, store: &Store, retain_bytes: u64) {
        let Known { connected, left, noted } = &mut *self.known.lock();
        store
            .slots()
            .with_if_unlocked(SlotId::default(), |slot| *noted = notes(slot.keyspace(DatabaseId::SYSTEM)));
        let oldest = Lsn(store.log().end().lsn.0.saturating_sub(retain_bytes));
        let absent = left.iter().chain(&*noted).map(|(_, place)| place.lsn).filter(|lsn| *lsn >= oldest);
        let lsns = |is_online| {
            connected.values().filter(move |one| one.is_online == is_online).map(|one| one.place.lsn)
        };
        store.set_needed_by_psync_replicas(NeededByReplicas {
            for_full_copy: lsns(false).min(),
            for_lagging_replicas: absent.chain(lsns(true)).min(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::TestNode;

    #[test]
    fn an_id_has_its_place_and_is_good_for_one_shard_and_epoch() {
        let test = TestNode::standalone();
        assert_eq!(test.client().call("SET k v"), "OK");
        let log = test.node.store.log();
        let place = Place { offset: 0x1234, lsn: log.end().lsn };
        let id = place.id(log);
        assert_eq!((id.len(), &id[16..30], Place::from_id(&id)), (40, "00000000001234", Some(place)));
        assert_eq!(Place::from_text(b"4660 7"), Some(Place { lsn: Lsn(7), ..place }));
        let later = holdfast_ids::Epoch(log.epoch().0 + 1);
        let after = log.start_epoch(later, test.node.store.node_id(), 1).unwrap();
        assert!(place.is_in_stream(&id, log) && !Place { lsn: after, ..place }.is_in_stream(&id, log));
        assert!(!place.is_in_stream(&id.replacen('0', "1", 1), log) && Place::from_id("?").is_none());
    }
}
