//! This node as a member of its shard: the log positions that it reports to other nodes, and its election
//! fence, which is the oldest epoch that it still accepts. All code that changes the log at a master's
//! request goes through this module.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_cluster::gossip::message::LogReport;
use holdfast_ids::{Epoch, LogPoint, Lsn, ShardId};
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::platform::{self, LongMutex};
use holdfast_storage::log::{LogHealth, SLOW_OPERATION_MS};
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::{Store, StoreError};
use tokio::sync::Notify;

use super::acknowledged::Acknowledged;

/// A message came from an epoch that is over.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("rejected a message of epoch {found}: this node no longer accepts messages older than epoch {fence}")]
pub struct Fenced {
    /// The message's epoch.
    pub found: Epoch,
    /// The oldest epoch that is accepted.
    pub fence: Epoch,
}

/// The value of [`ShardMember::stream_down_since_ms`] while replication from the master works. A master
/// always has this value.
const STREAM_IS_UP: u64 = 0;
/// How often [`ShardMember::is_ready_for_log`] polls the state of the task that receives the log.
const READY_POLL_MS: u64 = 10;
/// A master that cannot read its uncommitted log tries to step down for this long.
const UNREADABLE_MS: u64 = 60_000;

/// This node as a member of its shard.
pub struct ShardMember {
    /// The node's data.
    pub store: Arc<Store>,
    /// How far this node has acknowledged writes as a master.
    pub(crate) acknowledged: Acknowledged,
    /// Held while this node carries out a request of its master, such as copying or truncating the log, which
    /// may take seconds. Raising the fence waits for this lock.
    working: LongMutex<()>,
    /// The shard and its oldest accepted epoch; each shard counts its own epochs. Held only for a moment, so
    /// that the bus's thread never waits for a disk here.
    fence: Mutex<(ShardId, Epoch)>,
    stream_down_since_ms: AtomicU64,
    /// If one write or sync takes longer than this, the disk counts as hanging.
    disk_timeout_ms: u64,
    /// Notified when positions changed in a way that the cluster core or a replica has to learn of at once.
    pub changed: Notify,
    /// Notified when this replica wants its master to have it dropped from the in-sync set.
    pub leave_requested: Notify,
    /// Notified when the master asks this replica to replace its connection for the log.
    pub reconnect_requested: Notify,
    /// This replica is waiting for the network: for the master's next message, or for a new connection.
    awaits_master: AtomicBool,
    /// For how long writes have waited for a sync that has not begun.
    unstarted_sync_ms: AtomicU64,
    /// See [`Self::note_unreadable_log`].
    unreadable_until_ms: AtomicU64,
    /// When each running read of the log for a replica began.
    log_reads_began_ms: Mutex<Vec<u64>>,
}

/// A read of the log that counts as running until this value is dropped.
pub(crate) struct LogRead {
    member: Arc<ShardMember>,
    began_ms: u64,
}

impl Drop for LogRead {
    fn drop(&mut self) {
        let mut reads = self.member.log_reads_began_ms.lock();
        let index = reads.iter().position(|began_ms| *began_ms == self.began_ms);
        reads.swap_remove(index.expect("a running read is listed"));
    }
}

impl ShardMember {
    /// Creates the member at startup. It accepts no messages from epochs older than its log's epoch. If one
    /// write or sync takes longer than `disk_timeout_ms`, this node reports that its log cannot be written.
    pub fn new(store: Arc<Store>, now_ms: u64, disk_timeout_ms: u64) -> Arc<Self> {
        let fence = Mutex::new((store.shard_id(), store.log().epoch().number()));
        Arc::new(Self {
            acknowledged: Acknowledged::new(store.directory().root()),
            store,
            working: LongMutex::default(),
            fence,
            stream_down_since_ms: AtomicU64::new(now_ms),
            disk_timeout_ms,
            changed: Notify::new(),
            leave_requested: Notify::new(),
            reconnect_requested: Notify::new(),
            awaits_master: AtomicBool::new(false),
            unstarted_sync_ms: AtomicU64::new(0),
            log_reads_began_ms: Mutex::default(),
            unreadable_until_ms: AtomicU64::new(0),
        })
    }

    /// Raises the fence: from now on, this node accepts nothing from an epoch of `shard` below `epoch`, and
    /// nothing from another shard. Any work in progress for an older epoch has finished when this returns.
    /// May wait for the disk.
    pub fn raise_fence(&self, shard: ShardId, epoch: Epoch) {
        let _working = self.working.lock();
        let mut fence = self.fence.lock();
        *fence = if fence.0 == shard { (shard, epoch.max(fence.1)) } else { (shard, epoch) };
    }

    /// The oldest epoch that is accepted.
    pub fn fence(&self) -> Epoch {
        self.fence.lock().1
    }

    /// Checks that messages of `epoch` are accepted. Does not wait for work that is under way.
    ///
    /// # Errors
    /// When the epoch is over.
    pub fn check_epoch(&self, epoch: Epoch) -> Result<(), Fenced> {
        let fence = self.fence();
        let is_over = epoch < fence && !sabotage::is_on(Switch::FenceIgnored);
        if is_over { Err(Fenced { found: epoch, fence }) } else { Ok(()) }
    }

    /// Does work that a master of `epoch` asks for, unless the epoch is over. May wait for the disk.
    ///
    /// # Errors
    /// When the epoch is over. Nothing was done then.
    pub fn run_for_master<R>(&self, epoch: Epoch, work: impl FnOnce(&Store) -> R) -> Result<R, Fenced> {
        let _working = self.working.lock();
        self.check_epoch(epoch)?;
        Ok(work(&self.store))
    }

    /// Records a fork (two diverged histories) in two cases: if an epoch of this log has a different identity
    /// in the master's `history`, or if this log has acknowledged writes that the master lacks. `loss_epoch`
    /// is the epoch of the last accepted data loss. Call this before the log is truncated to match the
    /// master's. Waits for the disk.
    ///
    /// # Errors
    /// When the note about the fork cannot be written.
    pub fn look_for_fork(&self, history: &[(u64, u64)], loss_epoch: Epoch) -> Result<(), StoreError> {
        let is_lost = |(own, start): &(Epoch, Lsn)| {
            // The master's history may no longer include older epochs.
            history.first().is_some_and(|first| first.1 <= start.0)
                && history.iter().all(|theirs| theirs.0 != own.0)
                && history.iter().any(|theirs| Epoch(theirs.0).number() == own.number())
        };
        let is_missing = self.acknowledged.is_missing_in(&self.store, history, loss_epoch).unwrap_or_else(|error| {
            tracing::warn!(%error, "this node is moving writes that its master lacks into quarantine, and \
                cannot tell whether it had acknowledged any of them");
            false
        });
        if is_missing || self.store.log().epoch_history().iter().any(is_lost) {
            self.store.directory().note_fork()?;
        }
        Ok(())
    }

    /// Whether the log is sure to have everything that this node ever acknowledged. A log that was discarded
    /// for a full copy is not trusted, however much of it has been copied again.
    pub fn is_trusted(&self) -> bool {
        self.store.directory().is_log_complete()
    }

    /// Notes durably that the log is complete: this node is master, or has caught up with its master. May
    /// wait for the disk.
    pub fn set_trusted(&self) {
        if let Err(error) = self.store.directory().mark_log_complete() {
            tracing::warn!(%error, "could not record on disk that this node's log is complete: after a \
                restart this node will assume that its log may lack acknowledged writes");
        }
    }

    /// Notes that the log stream from the master is up (or that this node is the master), or that it has been
    /// down since `now_ms`.
    pub fn set_stream(&self, up: bool, now_ms: u64) {
        if up {
            self.stream_down_since_ms.store(STREAM_IS_UP, Ordering::Relaxed);
        } else {
            let was_up = self.stream_down_since_ms.load(Ordering::Relaxed) == STREAM_IS_UP;
            if was_up {
                self.stream_down_since_ms.store(now_ms.max(1), Ordering::Relaxed);
            }
        }
    }

    /// Notes whether this replica is waiting for the network, rather than for its own disk or process.
    pub fn set_awaits_master(&self, awaits_master: bool) {
        self.awaits_master.store(awaits_master, Ordering::Relaxed);
    }

    /// Whether this replica could store more of the log without a slow wait. If so, and its master still
    /// waits for it, the network between them is the cause. Waits briefly for a message that is being stored.
    pub async fn is_ready_for_log(&self) -> bool {
        if self.store.log().busy_ms() > SLOW_OPERATION_MS {
            return false;
        }
        for _ in 0..SLOW_OPERATION_MS / READY_POLL_MS {
            if self.awaits_master.load(Ordering::Relaxed) {
                return true;
            }
            platform::sleep_ms(READY_POLL_MS).await;
        }
        false
    }

    /// The log's positions, for the cluster core. This never blocks, because the bus thread calls it often.
    /// The report includes the fence, which is the oldest epoch that this node accepts. Once that is
    /// reported, no master of an older epoch can change the log any more.
    pub fn positions(&self, now_ms: u64) -> LogReport {
        // The fence is read first, so that the other values are never older than it.
        let fence = self.fence();
        let log = self.store.log();
        let down_since_ms = self.stream_down_since_ms.load(Ordering::Relaxed);
        let mut applied_lsn = self.store.applied_lsn();
        let durable_lsn = log.positions().durable_lsn();
        if self.store.directory().acks_wait_for_sync() {
            // In a handover, this position serves as the acknowledgement of the writes that the old master is
            // holding.
            applied_lsn = applied_lsn.min(durable_lsn);
        }
        let disk_fails =
            log.health() != LogHealth::Good || self.has_hanging_disk() || self.is_log_unreadable(now_ms);
        LogReport {
            shard: self.store.shard_id(),
            fence,
            // After the log was discarded, the LSN at which the new log begins does not show how much data
            // this node has.
            written: if self.store.has_abandoned_log() {
                LogPoint::default()
            } else {
                self.written().numbered()
            },
            durable_lsn,
            applied_lsn,
            whole: self.store.is_complete(),
            outdated: self.store.directory().identity().outdated,
            damaged: self.store.is_damaged(),
            trusted: self.is_trusted(),
            synced: self.store.directory().identity().synced,
            // Only the cluster core knows whether this node stalls writes, so `false` is a placeholder.
            stalls: false,
            link: Default::default(),
            stream_down_ms: match down_since_ms {
                _ if self.store.directory().is_log_new() => u64::MAX,
                STREAM_IS_UP => 0,
                _ => now_ms.saturating_sub(down_since_ms),
            },
            can_write: !disk_fails,
            disk_fails,
        }
    }

    /// Notes that this master cannot read records that a replica of the in-sync set needs. The node then
    /// reports a failed disk, so that the replica takes over. If no election has replaced the master after
    /// [`UNREADABLE_MS`], a full copy is the only way left to resume writes.
    pub fn note_unreadable_log(&self, now_ms: u64) {
        self.unreadable_until_ms.store(now_ms + UNREADABLE_MS, Ordering::Relaxed);
        self.changed.notify_one();
    }

    /// See [`Self::note_unreadable_log`].
    pub fn is_log_unreadable(&self, now_ms: u64) -> bool {
        now_ms < self.unreadable_until_ms.load(Ordering::Relaxed)
    }

    /// Notes for how long writes have waited for a sync that has not begun. When deciding whether the disk
    /// hangs, this time counts like the time of a running sync.
    pub fn set_unstarted_sync_ms(&self, waited_ms: u64) {
        self.unstarted_sync_ms.store(waited_ms, Ordering::Relaxed);
    }

    /// Notes that a read of the log begins on another thread. No write can be acknowledged while that read
    /// hangs, so its time counts like the time of a running sync.
    pub(crate) fn begin_log_read(self: &Arc<Self>, now_ms: u64) -> LogRead {
        self.log_reads_began_ms.lock().push(now_ms);
        LogRead { member: self.clone(), began_ms: now_ms }
    }

    /// Whether the disk has been busy with one read, write or sync of the log for too long.
    pub fn has_hanging_disk(&self) -> bool {
        // At the end of a segment one sync covers two files and their directory.
        let log = self.store.log();
        let oldest_read_ms = self.log_reads_began_ms.lock().iter().min().copied();
        let reading_ms = oldest_read_ms.map_or(0, |began_ms| platform::now_ms().saturating_sub(began_ms));
        log.busy_ms().max(reading_ms).max(self.unstarted_sync_ms.load(Ordering::Relaxed))
            >= self.disk_timeout_ms.saturating_add(3 * log.slow_sync_ms())
    }

    /// The point up to which the log is written to the kernel.
    pub fn written(&self) -> LogPoint {
        let log = self.store.log();
        LogPoint { epoch: log.epoch(), lsn: log.positions().written_lsn() }
    }

    /// Writes everything that was appended to the log. Returns the log's end.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn write_appended(&self) -> Result<LogPoint, holdfast_storage::log::AppendError> {
        let log = self.store.log();
        let end: Lsn = log.end().lsn;
        log.write_up_to(end)?;
        Ok(self.written())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use holdfast_storage::store::StoreConfig;
    use holdfast_test_support::wait::wait_until;

    use super::*;

    #[test]
    fn a_read_of_the_log_that_does_not_end_counts_as_a_hanging_disk() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
        let member = ShardMember::new(store, 1, 50);
        let read = member.begin_log_read(platform::now_ms());
        wait_until("the read to count as hanging", || member.has_hanging_disk());
        drop(read);
        wait_until("the disk to count as working", || !member.has_hanging_disk());
    }

    #[test]
    fn positions_can_be_read_during_work_for_a_master_but_raising_the_fence_waits_for_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
        let member = ShardMember::new(store, 1, u64::MAX);
        let (begun, begins) = mpsc::channel();
        let (end, ends) = mpsc::channel::<()>();
        let (reported, reports) = mpsc::channel();
        std::thread::scope(|scope| {
            let working = &member;
            scope.spawn(move || {
                working.run_for_master(Epoch(1), |_| {
                    begun.send(()).unwrap();
                    ends.recv().ok();
                })
            });
            begins.recv().unwrap();
            scope.spawn(|| reported.send(member.positions(2).fence).unwrap());
            let while_it_works = reports.recv_timeout(Duration::from_secs(120));
            let shard = member.store.shard_id();
            let fencing = scope.spawn(move || working.raise_fence(shard, Epoch(2)));
            // During this time the fence must not rise.
            std::thread::sleep(Duration::from_millis(50));
            let (is_raised, fence) = (fencing.is_finished(), member.fence.try_lock().map(|fence| fence.1));
            // Released before the assertions: if one failed first, the threads would never end.
            drop(end);
            assert_eq!(while_it_works, Ok(Epoch::ZERO), "the bus would stand still");
            assert!(!is_raised, "what was asked for under epoch 0 is still being done");
            assert_eq!(fence, Some(Epoch::ZERO));
        });
        assert_eq!(member.positions(3).fence, Epoch(2));
        assert!(member.run_for_master(Epoch(1), |_| ()).is_err());
    }
}
