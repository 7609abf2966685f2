//! The positions up to which the log is written, durable and committed. Any thread can read these positions,
//! which are plain atomics. Code that waits for a position subscribes, and reads the position again when it
//! is woken.

use std::sync::Arc;

use holdfast_ids::{CommitLimit, Lsn};

use crate::platform::sabotage::{self, Switch};
use crate::platform::sync::{AtomicBool, AtomicU64, AtomicUsize, Ordering, RwLock};

/// The part of the log that a reply or a message depends on. The reply is sent when the log is safe up to
/// `lsn`. It is never sent if `reply_period` ends first, for example because the log is truncated
/// ([`Positions::reply_period`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyPoint {
    /// LSN at which the part of the log that the reply depends on ends.
    pub lsn: Lsn,
    /// The log's reply period when the reply was made.
    pub reply_period: u64,
}

/// The position that a reply waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum AckLevel {
    /// The record has been passed to the kernel: it survives `kill -9`.
    #[default]
    Written,
    /// The record is on this node's disk: it survives a power cut.
    Durable,
    /// The record is in the logs of all members of the in-sync set.
    Committed,
}

type Subscriber = Box<dyn Fn() + Send + Sync>;

/// A subscriber that is woken only while it waits for a position. Waking a thread costs about as much as a
/// request.
pub struct Waiter {
    /// Accessed only with `swap`, which guarantees that either the thread that moves a position sees that the
    /// waiter waits, or the waiter sees the new position.
    is_waiting: AtomicBool,
    wake: Subscriber,
}

impl Waiter {
    /// Arms the waiter: the next change of a position wakes it. Call this before reading the awaited
    /// position.
    pub fn begin_waiting(&self) {
        self.is_waiting.swap(true, Ordering::AcqRel);
    }

    /// Disarms the waiter. Returns whether it was armed.
    pub fn end_waiting(&self) -> bool {
        self.is_waiting.swap(false, Ordering::AcqRel)
    }
}

/// The positions of one log. The written and durable positions never go back, except in
/// [`Positions::restart`].
#[derive(Default)]
pub struct Positions {
    written: AtomicU64,
    durable: AtomicU64,
    commit_limit: RwLock<CommitLimit>,
    lacks_replicas: AtomicBool,
    reply_period: AtomicU64,
    history_version: AtomicU64,
    /// The newest reply period that began without a change to the log, through
    /// [`Self::drop_waiting_replies_only`]; 0 if there is none.
    period_with_same_history: AtomicU64,
    /// Number of senders that stream the log to a replica.
    streams: AtomicUsize,
    subscribers: RwLock<Vec<Subscriber>>,
    written_subscribers: RwLock<Vec<Subscriber>>,
    waiters: RwLock<Vec<Arc<Waiter>>>,
}

impl std::fmt::Debug for Positions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "written {}, durable {}, committed {}",
            self.written_lsn(),
            self.durable_lsn(),
            self.committed_lsn()
        )
    }
}

impl Positions {
    /// LSN up to which the log has been passed to the kernel.
    pub fn written_lsn(&self) -> Lsn {
        Lsn(self.written.load(Ordering::Acquire))
    }

    /// LSN up to which the log is on this node's disk.
    pub fn durable_lsn(&self) -> Lsn {
        Lsn(self.durable.load(Ordering::Acquire))
    }

    /// LSN up to which every member of the in-sync set has the log. It may go back when a node with a shorter
    /// log joins the set. Records acknowledged before that are still safe, because all members of that time
    /// had them.
    pub fn committed_lsn(&self) -> Lsn {
        self.committed_by(&self.commit_limit.read())
    }

    /// Whether no record can be committed at present, because the shard's master is not known.
    pub fn commits_nothing(&self) -> bool {
        *self.commit_limit.read() == CommitLimit::Nothing
    }

    /// Whether new records cannot be committed, because fewer replicas are following the master than
    /// `min-replicas-to-write` requires. The node then postpones optional writes, such as the deletion of an
    /// expired key, because all reads of that key would have to wait for the uncommitted record.
    pub fn lacks_replicas(&self) -> bool {
        self.lacks_replicas.load(Ordering::Relaxed)
    }

    /// Sets the answer of [`Self::lacks_replicas`]. Called by replication.
    pub fn set_lacks_replicas(&self, lacks_replicas: bool) {
        self.lacks_replicas.store(lacks_replicas, Ordering::Relaxed);
    }

    fn committed_by(&self, limit: &CommitLimit) -> Lsn {
        match *limit {
            CommitLimit::Nothing => Lsn::ZERO,
            CommitLimit::Written { others } => others.min(self.written_lsn()),
            CommitLimit::Durable { others } if sabotage::is_on(Switch::LoneMasterAcksUndurable) => {
                others.min(self.written_lsn())
            }
            CommitLimit::Durable { others } => others.min(self.durable_lsn()),
        }
    }

    /// The current value of the position that `level` names.
    pub fn reached(&self, level: AckLevel) -> Lsn {
        match level {
            AckLevel::Written => self.written_lsn(),
            AckLevel::Durable => self.durable_lsn(),
            AckLevel::Committed => self.committed_lsn(),
        }
    }

    /// Calls `wake` whenever a position may have moved, on any thread. `wake` must return quickly.
    pub fn subscribe(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.subscribers.write().push(Box::new(wake));
    }

    /// As [`Self::subscribe`], but a change of position calls `wake` only while the waiter waits. A new reply
    /// period or a failure always calls it.
    pub fn subscribe_waiter(&self, wake: impl Fn() + Send + Sync + 'static) -> Arc<Waiter> {
        let waiter = Arc::new(Waiter { is_waiting: AtomicBool::new(false), wake: Box::new(wake) });
        self.waiters.write().push(waiter.clone());
        waiter
    }

    /// Calls `wake` after every write, on the thread that wrote. For code that sends the log to replicas.
    pub fn subscribe_written(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.written_subscribers.write().push(Box::new(wake));
    }

    /// Called when the log begins to be sent to a replica. From then on records are written as soon as
    /// possible, because the replica waits for them.
    pub fn begin_streaming(&self) {
        self.streams.fetch_add(1, Ordering::AcqRel);
    }

    /// Called when the sending that [`Self::begin_streaming`] announced has ended.
    pub fn end_streaming(&self) {
        let before = self.streams.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(before > 0, "streaming ended more often than it began");
    }

    /// Whether the log is being sent to a replica.
    pub fn is_streamed(&self) -> bool {
        self.streams.load(Ordering::Acquire) > 0
    }

    /// The log's reply period, a counter. A reply that was made in an earlier reply period is never sent. The
    /// reply period changes with [`Self::history_version`], and in [`Self::drop_waiting_replies_only`].
    pub fn reply_period(&self) -> u64 {
        self.reply_period.load(Ordering::Acquire)
    }

    /// A counter that is incremented when the log is truncated or replaced, and when this node ceases to be
    /// master. Records that were read under an earlier version may no longer be part of the log.
    pub fn history_version(&self) -> u64 {
        self.history_version.load(Ordering::Acquire)
    }

    /// Returns the oldest reply period whose records were certainly still in the log during `reply_period`.
    /// If `reply_period` began only because waiting replies were dropped, with no change to the log, this is
    /// the previous period. Otherwise it is `reply_period` itself.
    pub fn oldest_period_kept_in(&self, reply_period: u64) -> u64 {
        if self.period_with_same_history.load(Ordering::Acquire) == reply_period {
            reply_period.saturating_sub(1)
        } else {
            reply_period
        }
    }

    /// Whether a reply that depends on `point` must never be sent, because its reply period is over.
    pub fn has_dropped(&self, point: ReplyPoint) -> bool {
        self.reply_period() != point.reply_period
    }

    /// Moves the written position, and wakes the code that sends the log to replicas. It wakes no waiting
    /// replies: the worker that wrote the records releases its own replies itself.
    pub(super) fn set_written(&self, lsn: Lsn) {
        self.written.fetch_max(lsn.0, Ordering::AcqRel);
        self.written_subscribers.read().iter().for_each(|wake| wake());
    }

    /// Moves the durable position and wakes all subscribers.
    pub(super) fn set_durable(&self, lsn: Lsn) {
        self.durable.fetch_max(lsn.0, Ordering::AcqRel);
        self.wake_after_move();
    }

    /// Sets which records count as committed, and wakes all subscribers if that has changed. Called by
    /// replication. Returns the LSN up to which the log was committed before: clients may have been told
    /// about records up to that LSN, but not about later ones.
    pub fn set_commit_limit(&self, limit: CommitLimit) -> Lsn {
        let (before, until_now) = {
            let mut now = self.commit_limit.write();
            // Read under the write lock, so that no thread uses the old limit after this.
            let until_now = self.committed_by(&now);
            (std::mem::replace(&mut *now, limit), until_now)
        };
        if before != limit {
            self.wake_after_move();
        }
        until_now
    }

    /// Called when this node is no longer the master, and its log may be truncated. Begins a new reply
    /// period, as a truncation does, so that waiting replies are never sent.
    pub fn drop_waiting_replies(&self) {
        self.history_version.fetch_add(1, Ordering::AcqRel);
        self.reply_period.fetch_add(1, Ordering::AcqRel);
        self.wake_all();
    }

    /// Begins a new reply period, so that waiting replies are never sent. All records stay in the log.
    pub fn drop_waiting_replies_only(&self) {
        let reply_period = self.reply_period.fetch_add(1, Ordering::AcqRel) + 1;
        self.period_with_same_history.store(reply_period, Ordering::Release);
        self.wake_all();
    }

    /// Wakes all subscribers, because something that they may wait for has changed. This includes a failure.
    pub fn wake_all(&self) {
        self.subscribers.read().iter().for_each(|wake| wake());
        self.waiters.read().iter().for_each(|waiter| (waiter.wake)());
    }

    fn wake_after_move(&self) {
        self.subscribers.read().iter().for_each(|wake| wake());
        self.waiters.read().iter().filter(|waiter| waiter.end_waiting()).for_each(|waiter| (waiter.wake)());
    }

    /// Sets all positions after the log was opened, truncated or replaced.
    pub(super) fn restart(&self, written: Lsn, durable: Lsn) {
        // Increment the counters first: a thread that sees a new position then also sees that earlier records
        // may be gone.
        self.history_version.fetch_add(1, Ordering::AcqRel);
        self.reply_period.fetch_add(1, Ordering::AcqRel);
        self.written.store(written.0, Ordering::Release);
        self.durable.store(durable.0, Ordering::Release);
        self.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    #[test]
    fn positions_never_go_back_and_wake_their_subscribers() {
        let positions = Positions::default();
        let woken = Arc::new(AtomicUsize::new(0));
        positions.subscribe({
            let woken = woken.clone();
            move || {
                woken.fetch_add(1, Ordering::Relaxed);
            }
        });
        positions.set_durable(Lsn(10));
        positions.set_durable(Lsn(5));
        assert_eq!(positions.reached(AckLevel::Durable), Lsn(10));
        assert_eq!(woken.load(Ordering::Relaxed), 2);
        positions.set_commit_limit(CommitLimit::Nothing);
        positions.set_commit_limit(CommitLimit::Nothing);
        assert_eq!(woken.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn a_move_wakes_only_a_waiter_that_waits_and_a_new_reply_period_wakes_every_one() {
        let positions = Positions::default();
        let woken = Arc::new(AtomicUsize::new(0));
        let waiter = positions.subscribe_waiter({
            let woken = woken.clone();
            move || {
                woken.fetch_add(1, Ordering::Relaxed);
            }
        });
        positions.set_durable(Lsn(10));
        positions.set_commit_limit(CommitLimit::Nothing);
        assert_eq!(woken.load(Ordering::Relaxed), 0);
        waiter.begin_waiting();
        positions.set_durable(Lsn(20));
        positions.set_durable(Lsn(30));
        assert_eq!(woken.load(Ordering::Relaxed), 1);
        positions.drop_waiting_replies();
        assert_eq!(woken.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn committed_is_the_lowest_position_of_all_members() {
        let positions = Positions::default();
        positions.set_written(Lsn(30));
        positions.set_durable(Lsn(20));
        let committed = |limit| {
            positions.set_commit_limit(limit);
            positions.reached(AckLevel::Committed).0
        };
        assert_eq!(positions.reached(AckLevel::Committed), Lsn(30), "alone");
        assert_eq!(committed(CommitLimit::Written { others: Lsn(25) }), 25);
        assert_eq!(committed(CommitLimit::Written { others: Lsn(40) }), 30);
        assert_eq!(committed(CommitLimit::Durable { others: Lsn(25) }), 20);
        assert_eq!(committed(CommitLimit::Durable { others: Lsn(15) }), 15);
        assert_eq!(committed(CommitLimit::Nothing), 0);
        assert_eq!(positions.set_commit_limit(CommitLimit::Durable { others: Lsn(25) }), Lsn::ZERO);
        assert_eq!(
            positions.set_commit_limit(CommitLimit::Nothing),
            Lsn(20),
            "what clients may have been told"
        );
    }

    #[test]
    fn the_records_of_a_reply_period_are_kept_only_if_nothing_but_replies_was_dropped() {
        let positions = Positions::default();
        positions.drop_waiting_replies_only();
        assert_eq!(positions.oldest_period_kept_in(positions.reply_period()), 0);
        positions.drop_waiting_replies();
        assert_eq!(positions.oldest_period_kept_in(positions.reply_period()), 2);
    }
}
