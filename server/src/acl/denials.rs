//! The commands and logins that this node has refused most recently (ACL LOG).

use std::collections::VecDeque;

use holdfast_storage::platform::locks::Mutex;

/// A refusal that repeats within this time is merged into its earlier entry, if that entry is among the
/// newest `SAME_AMONG`.
const SAME_WITHIN_MS: u64 = 60_000;
const SAME_AMONG: usize = 10;
/// Most bytes kept of a key, a channel or a name. Untrusted clients choose these.
const TEXT_BYTES_MAX: usize = 1024;

/// A denied command or login, and its user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// `command`, `key`, `channel`, `database`, `auth` or `tls-cert`.
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The name of the refused command, key, channel or database; `AUTH`, for example, for a refused login.
    pub object: Vec<u8>,
    /// The user's name.
    pub user: Vec<u8>,
}

/// Truncates a key, channel or user name to the length that ACL LOG stores.
pub fn cut(text: &[u8]) -> Vec<u8> {
    text[..text.len().min(TEXT_BYTES_MAX)].to_vec()
}

/// An entry of ACL LOG.
#[derive(Clone, Debug)]
pub struct Entry {
    /// What was refused.
    pub refused: Refused,
    /// Sequence number, counted from 0 since the process started.
    pub id: u64,
    /// Number of refusals.
    pub count: u64,
    /// Time of the first refusal, wall clock, ms.
    pub first_ms: u64,
    /// Time of the latest refusal.
    pub last_ms: u64,
    /// The client of the latest refusal, as a line of CLIENT LIST.
    pub client: Vec<u8>,
}

/// The entries, newest first, and the next id.
#[derive(Default)]
pub struct Denials(Mutex<(VecDeque<Entry>, u64)>);

impl Denials {
    /// Notes a refusal, and keeps at most `length_max` entries.
    pub fn add(&self, refused: Refused, client: &str, now_ms: u64, length_max: usize) {
        let (entries, next_id) = &mut *self.0.lock();
        let is_same = |entry: &Entry| {
            entry.refused == refused && now_ms.saturating_sub(entry.last_ms) <= SAME_WITHIN_MS
        };
        let same = entries.iter().take(SAME_AMONG).position(is_same).and_then(|index| entries.remove(index));
        let entry = same.unwrap_or_else(|| {
            *next_id += 1;
            Entry { refused, id: *next_id - 1, count: 0, first_ms: now_ms, last_ms: 0, client: Vec::new() }
        });
        entries.push_front(Entry {
            count: entry.count + 1,
            last_ms: now_ms,
            client: cut(client.as_bytes()),
            ..entry
        });
        entries.truncate(length_max);
    }

    /// The newest entries.
    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.0.lock().0.iter().take(count).cloned().collect()
    }

    /// ACL LOG RESET.
    pub fn clear(&self) {
        self.0.lock().0.clear();
    }
}
