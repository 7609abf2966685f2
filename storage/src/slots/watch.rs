//! Clients that must be told when a key changes: those that WATCH the key, and those that are blocked until
//! the key contains data for them (BLPOP …). This state belongs to a slot and is guarded by the slot's lock.
//! The state does not exist in a slot without such clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::HashMap;
use smallvec::SmallVec;

use super::QueuedClient;
use super::pops::PoppedKeys;

/// Set to true when a key that the client watches has changed. One flag serves all keys that a client
/// watches.
pub type WatchFlag = Arc<AtomicBool>;

/// A shared reference to a blocked client, as stored in a key's queue.
pub type QueuedClientRef = Arc<dyn QueuedClient>;

/// The queue of clients that are blocked on one key.
#[derive(Default)]
struct ClientQueue {
    /// Ordered by number, ascending: the client that came first is served first.
    clients: Vec<(u64, QueuedClientRef)>,
    /// Number of queued clients that must be notified when the key is deleted.
    want_deletion: usize,
    /// The key has changed, and its queue was not served since.
    has_changed: bool,
}

/// The keys of one slot that clients watch or are blocked on.
#[derive(Default)]
pub struct Watchers {
    /// The watched keys and the flags of their watchers. A short key with a single watcher needs no
    /// allocation, which matters because a WATCH of 500 keys adds 500 entries.
    keys: HashMap<SmallVec<u8, 32>, SmallVec<WatchFlag, 2>>,
    queues: HashMap<Box<[u8]>, ClientQueue>,
    /// Keys with blocked clients that have changed since the last [`Watchers::take_changed_keys`].
    changed_keys: Vec<Box<[u8]>>,
    /// Keys whose pops may be undone.
    pub(super) popped: PoppedKeys,
}

impl Watchers {
    /// From now on a change of `key` sets `flag`.
    pub fn watch(&mut self, key: &[u8], flag: &WatchFlag) {
        let flags = self.keys.entry(key.into()).or_default();
        if !flags.iter().any(|known| Arc::ptr_eq(known, flag)) {
            flags.push(flag.clone());
        }
    }

    /// Ends [`Self::watch`] of `key` for this flag.
    pub fn unwatch(&mut self, key: &[u8], flag: &WatchFlag) {
        if let Some(flags) = self.keys.get_mut(key) {
            flags.retain(|known| !Arc::ptr_eq(known, flag));
            if flags.is_empty() {
                self.keys.remove(key);
            }
        }
    }

    /// Queues a client that is blocked on `key`, behind all clients with a lower `number`.
    pub fn enqueue_client(&mut self, key: &[u8], number: u64, client: &QueuedClientRef) {
        let queue = self.queues.entry(key.into()).or_default();
        if let Err(place) = queue.clients.binary_search_by_key(&number, |(number, _)| *number) {
            queue.clients.insert(place, (number, client.clone()));
            queue.want_deletion += usize::from(client.wants_deletion());
        }
    }

    /// Removes the client with this number from the queue of `key`.
    pub fn dequeue_client(&mut self, key: &[u8], number: u64) {
        let Some(queue) = self.queues.get_mut(key) else { return };
        if let Ok(place) = queue.clients.binary_search_by_key(&number, |(number, _)| *number) {
            let (_, client) = queue.clients.remove(place);
            queue.want_deletion -= usize::from(client.wants_deletion());
        }
        if queue.clients.is_empty() {
            self.queues.remove(key);
        }
    }

    /// The client at position `place` in the queue of `key`, with its number.
    pub fn queued_client(&self, key: &[u8], place: usize) -> Option<&(u64, QueuedClientRef)> {
        self.queues.get(key)?.clients.get(place)
    }

    /// Whether a client that is blocked on `key` must be notified when the key is deleted.
    pub fn is_deletion_awaited(&self, key: &[u8]) -> bool {
        self.queues.get(key).is_some_and(|queue| queue.want_deletion > 0)
    }

    /// Wakes all clients that are blocked on keys that have changed; they check the keys themselves.
    pub fn wake_blocked_clients(&mut self) {
        for key in self.take_changed_keys() {
            if let Some(queue) = self.queues.get_mut(&key) {
                queue.has_changed = false;
                queue.clients.iter().for_each(|(_, client)| client.recheck());
            }
        }
    }

    /// Whether a key with blocked clients has changed since the last [`Self::take_changed_keys`].
    pub fn has_changed_keys(&self) -> bool {
        !self.changed_keys.is_empty()
    }

    /// The keys with blocked clients that have changed, in the order of their changes. A key is returned
    /// once; it can be returned again after [`Self::mark_served`].
    pub fn take_changed_keys(&mut self) -> Vec<Box<[u8]>> {
        std::mem::take(&mut self.changed_keys)
    }

    /// Notes that the clients blocked on `key` are being served, so that the key's next change is reported
    /// again.
    pub fn mark_served(&mut self, key: &[u8]) {
        if let Some(queue) = self.queues.get_mut(key) {
            queue.has_changed = false;
        }
    }

    /// Number of keys that clients watch.
    pub fn watched_keys(&self) -> usize {
        self.keys.len()
    }

    /// For each key on which clients are blocked: whether one of them must be notified when it is deleted.
    pub fn awaited_keys(&self) -> impl Iterator<Item = bool> {
        self.queues.values().map(|queue| queue.want_deletion > 0)
    }

    /// Whether no client watches a key here, is blocked on one, or may have a pop undone.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.queues.is_empty() && self.popped.is_empty()
    }

    /// The key has changed: sets the flags of its watchers and reports it for its blocked clients.
    pub fn touch(&mut self, key: &[u8]) {
        self.set_flags(key);
        self.touch_for_blocked(key);
    }

    /// Sets the flags of the key's watchers, so that their EXEC does nothing.
    pub fn set_flags(&self, key: &[u8]) {
        for flag in self.keys.get(key).into_iter().flatten() {
            flag.store(true, Ordering::Release);
        }
    }

    /// Reports a change of the key to its blocked clients, but not to clients that WATCH it. Used when the
    /// key's value is unchanged, but what a blocked client may take from it has changed.
    pub fn touch_for_blocked(&mut self, key: &[u8]) {
        if let Some(queue) = self.queues.get_mut(key)
            && !std::mem::replace(&mut queue.has_changed, true)
        {
            self.changed_keys.push(key.into());
        }
    }

    /// All keys were replaced or deleted. `is_there` says whether a key existed before or exists now.
    pub fn touch_all(&mut self, is_there: impl Fn(&[u8]) -> bool) {
        let changed = self.keys.iter().filter(|(key, _)| is_there(key));
        for flag in changed.flat_map(|(_, flags)| flags) {
            flag.store(true, Ordering::Release);
        }
        for (key, queue) in &mut self.queues {
            if !std::mem::replace(&mut queue.has_changed, true) {
                self.changed_keys.push(key.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::slots::testing::Client;

    #[test]
    fn a_watcher_is_notified_until_it_stops_watching() {
        let mut watchers = Watchers::default();
        let (mine, other) = (WatchFlag::default(), WatchFlag::default());
        watchers.watch(b"a", &mine);
        watchers.watch(b"b", &other);
        watchers.touch(b"a");
        assert!(mine.load(Ordering::Acquire) && !other.load(Ordering::Acquire));
        mine.store(false, Ordering::Release);
        watchers.unwatch(b"a", &mine);
        watchers.touch_all(|_| true);
        assert!(!mine.load(Ordering::Acquire) && other.load(Ordering::Acquire));
    }

    #[test]
    fn blocked_clients_are_queued_by_number_and_a_changed_key_is_reported_once() {
        let mut watchers = Watchers::default();
        let client = Arc::new(Client { wants_deletion: false, looks: AtomicUsize::new(0) });
        let queued: QueuedClientRef = client.clone();
        for number in [2, 1, 3, 2] {
            watchers.enqueue_client(b"a", number, &queued);
        }
        let queue = |watchers: &Watchers| -> Vec<u64> {
            (0..).map_while(|place| watchers.queued_client(b"a", place)).map(|(number, _)| *number).collect()
        };
        assert_eq!(queue(&watchers), [1, 2, 3]);
        watchers.touch(b"b");
        assert!(!watchers.has_changed_keys(), "no client is blocked on this key");
        watchers.touch(b"a");
        watchers.touch(b"a");
        assert_eq!(watchers.take_changed_keys(), [Box::from(&b"a"[..])]);
        watchers.touch(b"a");
        assert!(!watchers.has_changed_keys(), "a key was reported twice before its queue was served");
        watchers.mark_served(b"a");
        watchers.touch(b"a");
        watchers.dequeue_client(b"a", 2);
        assert_eq!(queue(&watchers), [1, 3]);
        assert!(watchers.has_changed_keys());
        watchers.wake_blocked_clients();
        assert_eq!((client.looks.load(Ordering::Relaxed), watchers.has_changed_keys()), (2, false));
        [1, 3].into_iter().for_each(|number| watchers.dequeue_client(b"a", number));
        assert!(watchers.is_empty());
    }

    #[test]
    fn a_keys_deletion_is_awaited_while_a_queued_client_wants_it() {
        let mut watchers = Watchers::default();
        for (number, wants_deletion) in [(1, false), (2, true)] {
            let client: QueuedClientRef = Arc::new(Client { wants_deletion, looks: AtomicUsize::new(0) });
            watchers.enqueue_client(b"a", number, &client);
            assert_eq!(watchers.is_deletion_awaited(b"a"), wants_deletion);
        }
        watchers.dequeue_client(b"a", 1);
        assert!(watchers.is_deletion_awaited(b"a"));
        watchers.dequeue_client(b"a", 2);
        assert!(!watchers.is_deletion_awaited(b"a") && watchers.is_empty());
    }
}
