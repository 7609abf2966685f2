//! Wraps the `parking_lot` locks that holdfast uses, and checks the order in which they are acquired.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use super::order::{self, Class, DISK, Holding, SLOTS};

/// The lock `L`, which guards a `T`.
#[derive(Debug)]
pub struct Checked<L, T> {
    inner: L,
    class: Class,
    guarded: PhantomData<fn() -> T>,
}

/// The guard `G` of a checked lock.
#[derive(Debug)]
#[must_use = "the lock is released at once"]
pub struct Guard<G> {
    inner: G,
    _holding: Holding,
}

/// A mutex.
pub type Mutex<T> = Checked<parking_lot::Mutex<T>, T>;
/// A reader-writer lock.
pub type RwLock<T> = Checked<parking_lot::RwLock<T>, T>;
/// Holds a mutex.
pub type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
/// Holds a mutex, and gives access to a part of its value.
pub type MappedMutexGuard<'a, T> = Guard<parking_lot::MappedMutexGuard<'a, T>>;
/// Holds a lock as a reader.
pub type RwLockReadGuard<'a, T> = Guard<parking_lot::RwLockReadGuard<'a, T>>;
/// Holds a lock as the writer.
pub type RwLockWriteGuard<'a, T> = Guard<parking_lot::RwLockWriteGuard<'a, T>>;

/// A new lock of the class [`SLOTS`].
pub(crate) fn of_slots<L: Default, T>() -> Checked<L, T> {
    let lock = Checked::default();
    lock.class.set(SLOTS);
    lock
}

/// Tells the lock order check that this thread may wait for a slot lock. This is for code that waits only if
/// `try_lock` fails, whose lock order would otherwise be checked only when the lock is contended.
#[track_caller]
pub(crate) fn may_wait_for_slots() {
    order::may_wait_for(SLOTS, true);
}

/// Tells the lock order check that this thread may now wait for the disk. Every file operation calls this.
#[track_caller]
pub(crate) fn may_wait_for_disk() {
    order::may_wait_for(DISK, false);
}

/// From now on this thread must use no file, and take no lock whose holder may wait for the disk.
pub fn forbid_disk_waits() {
    std::mem::forget(Holding::begin(DISK));
}

impl<L: Default, T> Default for Checked<L, T> {
    #[track_caller]
    fn default() -> Self {
        Self { inner: L::default(), class: Class::of_caller(), guarded: PhantomData }
    }
}

impl<L, T> Checked<L, T> {
    #[track_caller]
    fn before_wait(&self, may_nest: bool) -> Holding {
        let class = self.class.id::<T>();
        order::may_wait_for(class, may_nest);
        Holding::begin(class)
    }
}

impl<T> Mutex<T> {
    /// Creates a lock. Its class for the lock order check is determined by the caller's source location and
    /// by `T`.
    #[track_caller]
    pub const fn new(value: T) -> Self {
        Self { inner: parking_lot::Mutex::new(value), class: Class::of_caller(), guarded: PhantomData }
    }

    /// As `parking_lot`'s `lock`.
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        let _holding = self.before_wait(false);
        Guard { inner: self.inner.lock(), _holding }
    }

    /// As `parking_lot`'s `try_lock`.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        Some(Guard { inner: self.inner.try_lock()?, _holding: Holding::begin(self.class.id::<T>()) })
    }

    /// As `parking_lot`'s `try_lock_for`.
    #[track_caller]
    pub fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T>> {
        let _holding = self.before_wait(false);
        Some(Guard { inner: self.inner.try_lock_for(timeout)?, _holding })
    }

    /// As `parking_lot`'s `get_mut`.
    pub fn get_mut(&mut self) -> &mut T {
        self.inner.get_mut()
    }

    /// As `parking_lot`'s `into_inner`.
    pub fn into_inner(self) -> T {
        self.inner.into_inner()
    }
}

impl<T> RwLock<T> {
    /// Creates a lock. Its class for the lock order check is determined by the caller's source location and
    /// by `T`.
    #[track_caller]
    pub const fn new(value: T) -> Self {
        Self { inner: parking_lot::RwLock::new(value), class: Class::of_caller(), guarded: PhantomData }
    }

    /// As `parking_lot`'s `read`.
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        let _holding = self.before_wait(false);
        Guard { inner: self.inner.read(), _holding }
    }

    /// As `parking_lot`'s `try_read`.
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        Some(Guard { inner: self.inner.try_read()?, _holding: Holding::begin(self.class.id::<T>()) })
    }

    /// As `parking_lot`'s `try_read_for`.
    #[track_caller]
    pub fn try_read_for(&self, timeout: Duration) -> Option<RwLockReadGuard<'_, T>> {
        let _holding = self.before_wait(false);
        Some(Guard { inner: self.inner.try_read_for(timeout)?, _holding })
    }

    /// As `parking_lot`'s `read_recursive`.
    #[track_caller]
    pub fn read_recursive(&self) -> RwLockReadGuard<'_, T> {
        let _holding = self.before_wait(true);
        Guard { inner: self.inner.read_recursive(), _holding }
    }

    /// As `parking_lot`'s `write`.
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        let _holding = self.before_wait(false);
        Guard { inner: self.inner.write(), _holding }
    }

    /// As `parking_lot`'s `try_write`.
    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        Some(Guard { inner: self.inner.try_write()?, _holding: Holding::begin(self.class.id::<T>()) })
    }

    /// As `parking_lot`'s `try_write_for`.
    #[track_caller]
    pub fn try_write_for(&self, timeout: Duration) -> Option<RwLockWriteGuard<'_, T>> {
        let _holding = self.before_wait(false);
        Some(Guard { inner: self.inner.try_write_for(timeout)?, _holding })
    }

    /// As `parking_lot`'s `is_locked_exclusive`.
    pub fn is_locked_exclusive(&self) -> bool {
        self.inner.is_locked_exclusive()
    }
}

impl<'a, T> MutexGuard<'a, T> {
    /// As `parking_lot`'s `map`.
    pub fn map<U>(guard: Self, part: impl FnOnce(&mut T) -> &mut U) -> MappedMutexGuard<'a, U> {
        Guard { inner: parking_lot::MutexGuard::map(guard.inner, part), _holding: guard._holding }
    }

    /// As `parking_lot`'s `unlock_fair`.
    pub fn unlock_fair(guard: Self) {
        parking_lot::MutexGuard::unlock_fair(guard.inner);
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl<G: fmt::Display> fmt::Display for Guard<G> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(formatter)
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.inner
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "possible deadlock")]
    fn a_cycle_is_found_although_no_thread_has_waited() {
        let (a, b, c) = (Mutex::new(0u8), RwLock::new(0u16), Mutex::new(0u32));
        drop((a.lock(), b.read()));
        drop((b.write(), c.lock()));
        drop((c.lock(), a.try_lock_for(Duration::from_secs(1))));
    }

    #[test]
    #[should_panic(expected = "possible deadlock")]
    fn two_locks_of_one_class_have_no_order() {
        let [a, b] = [0, 1].map(|value| Mutex::new(value + 1));
        drop((a.lock(), b.lock()));
    }

    #[test]
    #[should_panic(expected = "a slow disk can stop the bus")]
    fn the_bus_takes_no_lock_whose_holder_may_wait_for_the_disk() {
        let (outer, inner) = (Mutex::new(0u8), Mutex::new(0u16));
        drop((outer.lock(), inner.lock()));
        drop((inner.lock(), may_wait_for_disk()));
        let _bus = Holding::begin(DISK);
        drop(outer.lock());
    }

    #[test]
    fn a_lock_that_is_released_or_only_tried_makes_no_cycle() {
        let (a, b) = (Mutex::new(0u8), Mutex::new(0u16));
        drop((a.lock(), b.lock()));
        drop((b.lock(), a.try_lock()));
        drop(b.lock());
        drop(a.lock());
    }
}
