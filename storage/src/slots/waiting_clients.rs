//! Clients that watch keys of the locked slots, or are blocked on such keys.

use holdfast_ids::DatabaseId;

use super::set::LockedSlots;
use super::watch::{QueuedClientRef, WatchFlag};

/// Number of changed keys for which a worker keeps memory from one command to the next.
const KEPT_KEYS: usize = 64;

/// A key, and the database that has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DatabaseKey {
    /// The database.
    pub database: DatabaseId,
    /// The key.
    pub key: Box<[u8]>,
}

impl LockedSlots<'_> {
    /// From now on a change of `key` sets `flag`.
    pub fn watch(&mut self, key: &[u8], flag: &WatchFlag) {
        self.add_watcher(key).watch(key, flag);
    }

    /// Ends [`Self::watch`] of `key` for this flag.
    pub fn unwatch(&mut self, key: &[u8], flag: &WatchFlag) {
        let position = self.position_of_key(key);
        self.held[position].slot.unwatch(self.database, key, flag);
    }

    /// Queues a client that is blocked on `key`, behind all clients with a lower `number`.
    pub fn enqueue_client(&mut self, key: &[u8], number: u64, client: &QueuedClientRef) {
        self.add_watcher(key).enqueue_client(key, number, client);
    }

    /// Removes the client with this number from the queue of `key`.
    pub fn dequeue_client(&mut self, key: &[u8], number: u64) {
        let position = self.position_of_key(key);
        self.held[position]
            .slot
            .change_watchers(self.database, |watchers| watchers.dequeue_client(key, number));
    }

    /// The client at position `place` in the queue of `key`, with its number.
    pub fn queued_client(&self, key: &[u8], place: usize) -> Option<&(u64, QueuedClientRef)> {
        self.held[self.position_of_key(key)].slot.watchers(self.database)?.queued_client(key, place)
    }

    /// Whether a client that is blocked on `key` must be notified when the key is deleted.
    pub fn is_deletion_awaited(&self, key: &[u8]) -> bool {
        let watchers = self.held[self.position_of_key(key)].slot.watchers(self.database);
        watchers.is_some_and(|watchers| watchers.is_deletion_awaited(key))
    }

    /// The next key that this command has changed and on which clients are blocked, with its database, in the
    /// order of the changes. The caller serves those clients.
    #[inline]
    pub fn take_changed_key(&mut self) -> Option<DatabaseKey> {
        // Fast path: hardly any command changes a key on which clients are blocked.
        if self.scratch.changed_keys.is_empty() { None } else { self.take_first_changed_key() }
    }

    #[cold]
    fn take_first_changed_key(&mut self) -> Option<DatabaseKey> {
        let (database, key) = self.scratch.changed_keys.pop_front()?;
        if self.scratch.changed_keys.is_empty() {
            // The worker does not keep the memory of a transaction that changed very many keys.
            self.scratch.changed_keys.shrink_to(KEPT_KEYS);
        }
        let position = self.position_of_key(&key);
        self.held[position].slot.mark_served(database, &key);
        Some(DatabaseKey { database, key })
    }
}
