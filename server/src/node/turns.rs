//! Ensures that an administrator's command is in effect on every thread before its reply is sent.
//!
//! A thread checks users, pauses and settings, and then works for a *turn* without any shared lock. A command
//! that changes users, pauses or settings marks all running turns as outdated, so that they start no further
//! request. The command replies when those turns have ended. This wait is the grace period of
//! read-copy-update (McKenney and Slingwine, 1998).

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU64, fence};

use holdfast_storage::platform::locks::Mutex;

use crate::platform;

const RUNS: u64 = 1;
const OUTDATED: u64 = 2;

/// The number of a thread's turn, in the bits above the two flags. The value has a cache line of its own.
#[derive(Default)]
#[repr(align(64))]
pub struct TurnState(AtomicU64);

impl TurnState {
    /// Call this before checking users, pauses and settings. Then either those checks see an administrator's
    /// change, or the administrator's command sees this turn.
    #[inline]
    pub fn begin(&self) {
        self.0.store((self.0.load(Relaxed) | RUNS | OUTDATED) + 1 + RUNS, Release);
        fence(SeqCst);
    }

    /// Whether the turn has to end, so that the checks are made again.
    #[inline]
    pub fn is_outdated(&self) -> bool {
        self.0.load(Relaxed) & OUTDATED != 0
    }

    /// Ends the thread's turn. Call this before the thread waits for anything other than a slot's lock.
    #[inline]
    pub fn end(&self) {
        self.0.store(self.0.load(Relaxed) & !(RUNS | OUTDATED), Release);
    }

    /// Runs `work` as one turn.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.begin();
        let done = work();
        self.end();
        done
    }
}

/// The turns of all threads that run requests or change data by themselves.
#[derive(Default)]
pub struct Turns(Mutex<Vec<Arc<TurnState>>>);

impl Turns {
    /// Adds a thread.
    pub fn register(&self) -> Arc<TurnState> {
        let (state, mut all) = (Arc::<TurnState>::default(), self.0.lock());
        all.retain(|other| Arc::strong_count(other) > 1);
        all.push(state.clone());
        state
    }

    /// Marks the running turns as outdated, and returns each turn with the value that it has until it ends.
    pub fn outdate(&self) -> Vec<(Arc<TurnState>, u64)> {
        fence(SeqCst);
        let mark = |state: &Arc<TurnState>| {
            let before =
                state.0.try_update(SeqCst, SeqCst, |flags| (flags & RUNS != 0).then_some(flags | OUTDATED));
            Some((state.clone(), before.ok()? | OUTDATED))
        };
        self.0.lock().iter().filter_map(mark).collect()
    }

    /// Returns when all turns that run now have ended.
    pub async fn outlast(&self) {
        for (state, running) in self.outdate() {
            platform::wait_until(1, || state.0.load(Acquire) != running).await;
        }
    }
}
