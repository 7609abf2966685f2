//! Frees the memory of huge collections on a thread of its own, so that the worker that deletes one does not
//! have to. Freeing a hash of 2 M fields took 80 ms, during which its slot was locked and its worker blocked.
//! A string is a single allocation of any length, and is freed at once.
//!
//! The thread runs at lower priority than the workers. While its backlog is too large, new values go to a
//! second thread with normal priority. Only the largest collections are handed over then. The others are
//! freed at once, which slows down the commands that produce garbage. The keys of an emptied slot are still
//! handed over, unless they are very few, because FLUSHALL empties all slots while it holds all their locks.
//!
//! Memory that waits to be freed counts towards the memory margin (the bound on the node's total memory). So
//! the backlog may not grow beyond `maxmemory`. At that limit, the caller frees its collection itself.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};

use super::limits::MAXMEMORY;
use crate::platform::{heap, threads};

/// Collections that take fewer bytes than this are freed immediately, which takes about ten microseconds at
/// most.
pub const DEFER_BYTES_MIN: usize = 64 << 10;
/// The keys of an emptied slot are freed at once when they take less memory than this.
const SLOT_BYTES: usize = 1 << 10;

/// While more bytes than this wait to be freed, new values go to a second thread with normal priority.
const BACKLOG_BYTES: usize = 64 << 20;
/// While more than `BACKLOG_BYTES` wait to be freed, this threshold is used instead of [`DEFER_BYTES_MIN`].
/// Smaller collections are freed at once, which takes a millisecond at most.
const BACKLOG_DEFER_BYTES_MIN: usize = 1 << 20;

/// Bytes that wait to be freed.
static BACKLOG: AtomicUsize = AtomicUsize::new(0);
/// Number of collections and emptied slots that wait to be freed.
static PENDING: AtomicUsize = AtomicUsize::new(0);
/// Number of collections and emptied slots that the threads have freed.
static FREED: AtomicUsize = AtomicUsize::new(0);

/// How many collections and emptied slots wait to be freed by the threads, and how many they have freed since
/// the start or [`reset_deferred_free_counts`] (INFO's `lazyfree…`).
pub fn deferred_free_counts() -> (usize, usize) {
    (PENDING.load(Ordering::Relaxed), FREED.load(Ordering::Relaxed))
}

/// Bytes that wait to be freed.
pub(crate) fn backlog_bytes() -> usize {
    BACKLOG.load(Ordering::Relaxed)
}

/// Resets the count of freed collections (CONFIG RESETSTAT).
pub fn reset_deferred_free_counts() {
    FREED.store(0, Ordering::Relaxed);
}

/// A value to free, and about how many bytes it takes.
type Garbage = (Box<dyn Send>, usize);

#[cfg(test)]
thread_local! {
    /// How often this thread handed a value to the freeing threads.
    static DEFERRED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Frees a collection of about `bytes` bytes: at once when it is small, else on another thread.
pub fn free_later<T: Send + 'static>(value: T, bytes: usize) {
    if bytes >= DEFER_BYTES_MIN && may_wait(bytes, backlog_bytes(), MAXMEMORY.get()) {
        free_on_thread(value, bytes);
    }
}

/// Whether a collection of `bytes` bytes may be added to the backlog.
fn may_wait(bytes: usize, backlog: usize, maxmemory: usize) -> bool {
    backlog < BACKLOG_BYTES
        || bytes >= BACKLOG_DEFER_BYTES_MIN && (maxmemory == 0 || backlog + bytes <= maxmemory)
}

/// Frees all keys of a slot, about `bytes` bytes: at once when they are few, else on another thread.
pub fn free_slot_later<T: Send + 'static>(keys: T, bytes: usize) {
    if bytes >= SLOT_BYTES {
        free_on_thread(keys, bytes);
    }
}

fn free_on_thread<T: Send + 'static>(value: T, bytes: usize) {
    if !threads::are_real() {
        return;
    }
    let is_low_priority = backlog_bytes() < BACKLOG_BYTES && bytes <= BACKLOG_BYTES;
    if let Some(thread) = thread(is_low_priority) {
        #[cfg(test)]
        DEFERRED.set(DEFERRED.get() + 1);
        // If the thread has ended, `send` returns the value, and it is freed here.
        BACKLOG.fetch_add(bytes, Ordering::Relaxed);
        PENDING.fetch_add(1, Ordering::Relaxed);
        let _not_sent = thread.send((Box::new(value), bytes));
    }
}

/// One of the two threads, started when it is first needed. `None` when the system cannot start it: values
/// are then freed at once.
fn thread(is_low_priority: bool) -> Option<&'static Sender<Garbage>> {
    static THREADS: [OnceLock<Option<Sender<Garbage>>>; 2] = [OnceLock::new(), OnceLock::new()];
    let start = || {
        let (sender, receiver) = mpsc::channel();
        let name = if is_low_priority { "free" } else { "free-much" };
        threads::spawn(name, move || free(&receiver, is_low_priority)).ok().map(|_| sender)
    };
    THREADS[usize::from(is_low_priority)].get_or_init(start).as_ref()
}

fn free(garbage: &Receiver<Garbage>, is_low_priority: bool) {
    if is_low_priority {
        threads::lower_priority();
    }
    for (value, bytes) in garbage {
        drop(value);
        if bytes > BACKLOG_BYTES {
            // Return the memory to the system now. Otherwise the process would keep it for a while, although
            // it no longer counts in the backlog.
            heap::purge();
        }
        BACKLOG.fetch_sub(bytes, Ordering::Relaxed);
        PENDING.fetch_sub(1, Ordering::Relaxed);
        FREED.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::apply;
    use crate::keyspace::Keyspace;
    use crate::mutation::{Bin, DeleteReason, Expiry, Mutation};

    const KEY: Bin<'static> = Bin::Borrowed(b"k");

    /// Serializes the tests: all share the process's threads and counters.
    static ALONE: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

    struct Witness(Sender<Option<String>>);

    impl Drop for Witness {
        fn drop(&mut self) {
            self.0.send(std::thread::current().name().map(str::to_owned)).unwrap();
        }
    }

    #[test]
    fn small_values_are_freed_at_once_and_large_ones_by_the_thread() {
        let _alone = ALONE.lock();
        let (sender, freed) = mpsc::channel();
        free_later(Witness(sender.clone()), DEFER_BYTES_MIN - 1);
        assert_eq!(freed.try_recv().unwrap().as_deref(), std::thread::current().name());
        free_later(Witness(sender), DEFER_BYTES_MIN);
        assert_eq!(freed.recv().unwrap().as_deref(), Some("free"));
    }

    /// Blocks the thread that frees it until the test sends a message.
    struct Slow(Receiver<()>);

    impl Drop for Slow {
        fn drop(&mut self) {
            self.0.recv().unwrap();
        }
    }

    #[test]
    fn with_a_backlog_small_collections_are_freed_at_once_and_large_ones_and_slots_by_another_thread() {
        let _alone = ALONE.lock();
        let (resume, slow) = mpsc::channel();
        free_later(Slow(slow), BACKLOG_BYTES);
        let (sender, freed) = mpsc::channel();
        free_later(Witness(sender.clone()), BACKLOG_DEFER_BYTES_MIN - 1);
        assert_eq!(freed.try_recv().unwrap().as_deref(), std::thread::current().name());
        free_later(Witness(sender.clone()), BACKLOG_DEFER_BYTES_MIN);
        assert_eq!(freed.recv().unwrap().as_deref(), Some("free-much"));
        free_slot_later(Witness(sender.clone()), SLOT_BYTES);
        assert_eq!(freed.recv().unwrap().as_deref(), Some("free-much"));
        resume.send(()).unwrap();
        while BACKLOG.load(Ordering::Relaxed) >= BACKLOG_BYTES {
            std::thread::yield_now();
        }
        free_later(Witness(sender), DEFER_BYTES_MIN);
        assert_eq!(freed.recv().unwrap().as_deref(), Some("free"));
    }

    #[test]
    fn the_backlog_does_not_grow_beyond_maxmemory() {
        let large = 800 << 20;
        assert!(may_wait(large, 0, 1 << 30) && may_wait(large, large, 0));
        assert!(!may_wait(large, large, 1 << 30));
    }

    #[test]
    fn a_long_string_is_freed_at_once() {
        let _alone = ALONE.lock();
        let long = || Bin::Owned(vec![7; 4 * DEFER_BYTES_MIN]);
        let mut keys = Keyspace::default();
        let before = DEFERRED.get();
        for _ in 0..2 {
            apply(&mut keys, &Mutation::SetString { key: KEY, value: long(), expiry: Expiry::Clear })
                .unwrap();
        }
        apply(&mut keys, &Mutation::Delete { key: KEY, reason: DeleteReason::Command }).unwrap();
        assert_eq!(DEFERRED.get(), before);
    }

    fn with_set(members: usize) -> Keyspace {
        let mut keys = Keyspace::default();
        let members = (0..members).map(|n| Bin::Owned(format!("member {n}").into_bytes())).collect();
        apply(&mut keys, &Mutation::SetAdd { key: KEY, members }).unwrap();
        keys
    }

    #[test]
    fn deleting_replacing_and_flushing_free_a_huge_collection_on_the_thread() {
        let _alone = ALONE.lock();
        let ways: [(&str, Mutation<'_>); 3] = [
            ("DEL", Mutation::Delete { key: KEY, reason: DeleteReason::Command }),
            ("SET", Mutation::SetString { key: KEY, value: KEY, expiry: Expiry::Clear }),
            ("FLUSHALL", Mutation::FlushSlot),
        ];
        for (way, mutation) in ways {
            for (members, expected) in [(5, 0), (20_000, 1)] {
                let mut keys = with_set(members);
                let before = DEFERRED.get();
                apply(&mut keys, &mutation).unwrap();
                assert_eq!(DEFERRED.get() - before, expected, "{way} of {members} members");
                assert!(keys.memory_bytes() < 100, "{way}: memory that was handed over still counts");
            }
        }
    }
}
