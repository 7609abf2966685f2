//! Makes written records durable. Each log has a thread that calls fdatasync as often as `appendfsync`
//! requires, while the workers continue to execute commands and write records.
//!
//! * Under `everysec` the thread also tells the disk to begin writing early, a megabyte at a time. Without
//!   these early writes, one fdatasync for a whole second of records stalled the worker on the same core for
//!   4 ms or more.
//! * Under `always` the thread also writes the records that were appended during the previous sync. This is
//!   because a write can block for milliseconds while the file system commits the preceding sync, and every
//!   reply has to wait for its sync anyway.
//!
//! In a simulation, an async task replaces the thread.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_ids::Lsn;

use super::error::{AppendError, LogHealth};
use super::state::Log;
use super::sync_state::{FsyncPolicy, SyncState};
use super::thread_waker::Work;
use super::writer::Writer;
use crate::platform::clock;
use crate::platform::sabotage::{self, Switch};
#[cfg(feature = "simulation")]
use crate::platform::simulation;
use crate::platform::threads::{self, JoinHandle};

/// Time between two syncs under `appendfsync everysec` and `no`. The log is synced even under `no`: no client
/// waits for the sync, and the durable position decides which node may become master after a power cut.
const PERIOD: Duration = Duration::from_secs(1);
/// Time between two attempts to write to a full disk.
const NO_SPACE_PERIOD: Duration = Duration::from_millis(200);
/// The kernel is told to begin writing to disk when this many bytes are waiting to be written. Each such
/// request takes about 200 µs of processor time.
const WRITE_OUT_BYTES: u64 = 1 << 20;
/// Maximum number of unwritten bytes that a worker leaves for the log's thread to write. Above this limit,
/// the worker writes the records itself, and so slows down to the disk's speed. Otherwise clients that do not
/// wait for replies would fill the memory during a long sync.
pub(super) const LEFT_TO_THREAD_MAX: u64 = 16 << 20;

/// Starts the log's thread, or an equivalent task in a simulation. The thread or task ends when the log is
/// dropped.
pub(super) fn start(log: &Arc<Log>) -> io::Result<Option<JoinHandle<()>>> {
    let commit = log.commit.clone();
    let log = Arc::downgrade(log);
    #[cfg(feature = "simulation")]
    if let Some(world) = simulation::world() {
        world.spawn("log-sync", Box::pin(simulated::run(commit, log)));
        return Ok(None);
    }
    threads::spawn("log-sync", move || run(&commit, &log)).map(Some)
}

fn run(commit: &SyncState, log: &Weak<Log>) {
    let due_us_in = |period: Option<Duration>| Some(clock::monotonic_us() + period?.as_micros() as u64);
    let mut due_us = due_us_in(Some(PERIOD));
    loop {
        let work = commit.waker.wait(due_us);
        let Some(log) = log.upgrade() else { return };
        match work {
            Work::Stop => return,
            Work::WriteOut => log.begin_write_out(),
            Work::Sync => due_us = due_us_in(run_pass(&log, || log.sync_up_to(Lsn(u64::MAX)))),
        }
    }
}

/// One pass of the log's thread: does everything that is due, and returns the time until the next pass.
fn run_pass(log: &Log, sync: impl FnOnce() -> Result<Lsn, AppendError>) -> Option<Duration> {
    let period = match log.health() {
        LogHealth::Poisoned(_) => None,
        LogHealth::NoSpace => {
            // Only a write can show whether there is space again. If it fails, `handle_io_error` records the
            // error.
            if log.retry_after_full_disk() { Some(Duration::ZERO) } else { Some(NO_SPACE_PERIOD) }
        }
        health @ (LogHealth::Good | LogHealth::Deleted) => {
            if health == LogHealth::Good {
                log.refuse_writes_without_reserve();
            }
            log.write_pending();
            let is_due = || {
                log.positions.durable_lsn() < log.positions.written_lsn() || log.commit.is_measurement_due()
            };
            if is_due() {
                // Wait for any sync on another thread to finish: it may make this one unnecessary.
                drop(log.commit.exclusive.lock());
            }
            let is_watermark_due = || log.until_watermark_due().is_some_and(|until| until.is_zero());
            let has_failed =
                is_due() && sync().is_err() || is_watermark_due() && log.write_watermark_if_behind().is_err();
            match has_failed {
                true => None,
                false if log.commit.is_measurement_due() => Some(Duration::ZERO),
                false => log.until_watermark_due(),
            }
        }
    };
    if log.health() == LogHealth::NoSpace {
        return Some(NO_SPACE_PERIOD);
    }
    // Even an idle log checks now and then whether its disk is full.
    period.or(Some(PERIOD))
}

/// The work of the log's thread as a task of a simulated node.
#[cfg(feature = "simulation")]
mod simulated {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::{Arc, Duration, Log, LogHealth, Lsn, PERIOD, SyncState, Weak, run_pass, simulation};

    /// How often the task checks whether its simulated disk still hangs.
    const HANG_CHECK_PERIOD: Duration = Duration::from_millis(10);

    pub(super) async fn run(commit: Arc<SyncState>, log: Weak<Log>) {
        let mut period = Some(PERIOD);
        while wait_for_work(&commit, period).await {
            // Records written while the disk works on the sync are not part of that sync.
            let Some((target, reply_period, delay)) = log.upgrade().map(|log| begin(&log)) else { return };
            // During the simulated disk's delay, the sync counts as running, as a real sync would.
            let slow_log = log.upgrade().filter(|_| !delay.is_zero());
            let _running = slow_log.as_ref().map(|log| log.syncing.begin());
            if !delay.is_zero()
                && let Some(world) = simulation::world()
            {
                world.sleep(delay).await;
            }
            wait_while_disk_hangs(&log).await;
            let Some(log) = log.upgrade() else { return };
            if log.health() == LogHealth::Good && reply_period != log.positions.reply_period() {
                // The log was truncated meanwhile, so the records that were to be synced may not exist any
                // more.
                period = Some(Duration::ZERO);
                continue;
            }
            period = run_pass(&log, || log.sync_up_to(target));
        }
    }

    /// Keeps the sync timer running while the simulated disk hangs, because a long-running sync is the only
    /// sign of a hang.
    async fn wait_while_disk_hangs(log: &Weak<Log>) {
        let Some(log) = log.upgrade().filter(|log| log.disk_hangs()) else { return };
        let mut busy = None;
        while log.disk_hangs()
            && let Some(world) = simulation::world()
        {
            // Restart the timer if a sync by another task has stopped it.
            if log.syncing.running_ms() == 0 {
                drop(busy.take());
                busy = Some(log.syncing.begin());
            }
            world.sleep(HANG_CHECK_PERIOD).await;
        }
    }

    /// Returns the target LSN of a sync that begins now, the log's reply period, and the sync's simulated
    /// duration.
    fn begin(log: &Log) -> (Lsn, u64, Duration) {
        log.write_pending();
        let positions = &log.positions;
        let target = positions.written_lsn();
        let disk = crate::platform::simulation::disk::of(&log.directory);
        let more = disk.map_or(Duration::ZERO, |disk| disk.background_delay(&log.directory));
        let delay = if positions.durable_lsn() < target { log.sync_delay() + more } else { Duration::ZERO };
        (target, positions.reply_period(), delay)
    }

    /// Waits until there may be something to sync. Returns `false` when the log has been dropped.
    async fn wait_for_work(commit: &SyncState, period: Option<Duration>) -> bool {
        let mut timer = period.and_then(|period| Some(simulation::world()?.sleep(period)));
        poll_fn(|context| {
            let waker = context.waker().clone();
            let is_over = || timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready());
            commit.waker.poll(is_over, &waker).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Log {
    /// Makes sure that everything appended up to `lsn` gets written, and synced as often as the policy says.
    /// Under `always` this is left to the log's thread, so that the caller does not wait for the disk. But if
    /// replicas wait for the log, or the backlog of unwritten records is large, the caller does the write.
    ///
    /// # Errors
    /// As [`Log::write_up_to`]. When the work is left to the log's thread, only an earlier failure is
    /// reported.
    pub fn submit(&self, lsn: Lsn) -> Result<(), AppendError> {
        let is_left_to_thread = self.commit.policy() == FsyncPolicy::Always
            && !self.positions.is_streamed()
            && lsn.since(self.positions.written_lsn()) <= LEFT_TO_THREAD_MAX;
        if !is_left_to_thread {
            return self.write_up_to(lsn);
        }
        if let LogHealth::Poisoned(reason) = self.health() {
            return Err(AppendError::Poisoned(reason));
        }
        if self.positions.written_lsn() < lsn {
            self.commit.request_sync();
        }
        Ok(())
    }

    /// Writes records that no worker will write. Normally the worker that sends a reply writes the records
    /// that the reply waits for, except under `appendfsync always`. But if the client has disconnected, no
    /// reply waits. This function then writes the records, at most a second later.
    fn write_pending(&self) {
        if let Err(error) = self.write_up_to(self.end().lsn) {
            // The error has already been stored in the log's state and logged. Replies that wait for these
            // records are treated as after any failed write.
            tracing::debug!(%error, "appended records could not be written");
        }
    }

    /// Makes everything written durable and writes the durable watermark. Returns the LSN up to which the log
    /// is durable.
    ///
    /// # Errors
    /// When the disk fails. The log then accepts no more records.
    pub fn sync(&self) -> Result<Lsn, AppendError> {
        let durable = self.sync_up_to(Lsn(u64::MAX))?;
        self.write_watermark_if_behind()?;
        Ok(durable)
    }

    /// As [`Self::sync`], but the durable watermark may be written a little later. Records above `limit` may
    /// become durable, too, but the durable position passes them only with the next sync.
    pub(super) fn sync_up_to(&self, limit: Lsn) -> Result<Lsn, AppendError> {
        let _exclusive = self.commit.exclusive.lock();
        if let LogHealth::Poisoned(reason) = self.health() {
            return Err(AppendError::Poisoned(reason));
        }
        let (target, active, files) = {
            let mut writer = self.writer.lock();
            self.write_ahead(&mut writer)?;
            let files = std::mem::take(&mut writer.unsynced);
            (writer.active.end_lsn.min(limit), writer.active.file.clone(), files)
        };
        // In a simulation, the caller has already waited for the simulated disk's delay.
        // A real sync would not end while the disk hangs, so the hang must not be recorded as a slow sync.
        #[cfg(feature = "simulation")]
        let waited_ms = if self.disk_hangs() { 0 } else { self.syncing.running_ms() };
        #[cfg(feature = "simulation")]
        let delay_us = (self.sync_delay().as_micros() as u64).max(1000 * waited_ms);
        let _busy = self.syncing.begin();
        let started_us = clock::monotonic_us();
        for file in files.iter().chain([&active]) {
            // A failed sync is never tried again: the kernel may have dropped what it could not write, and
            // would report success.
            if !sabotage::is_on(Switch::FsyncSkipped) {
                file.sync_data().map_err(|error| self.fail_for_good("fsync of the log", &error))?;
            }
        }
        self.finish_rotation_after_sync(&active)?;
        let took_us = clock::monotonic_us() - started_us;
        #[cfg(feature = "simulation")]
        let took_us = took_us + delay_us;
        self.commit.count_sync(took_us);
        if self.until_watermark_allowed().is_zero() {
            self.write_watermark_or_fail(target)?;
        }
        debug_assert!(target <= self.positions.written_lsn(), "only written records become durable");
        self.positions.set_durable(target);
        self.prepare_next();
        Ok(target)
    }

    /// Under `appendfsync always`, where replies wait for each sync, fills the file with zeros ahead of the
    /// records. Syncing space that was never written takes a third longer (measured on ext4: 260 to 306 µs
    /// instead of 200), because the file system also has to record durably that the space is in use. Many
    /// zeros are written at once. None are written where a recycled segment still contains old records.
    fn write_ahead(&self, writer: &mut Writer) -> Result<(), AppendError> {
        const BYTES_AHEAD: u64 = 256 << 10;
        if self.commit.policy() != FsyncPolicy::Always || writer.is_end_in_use {
            return Ok(());
        }
        match writer.active.write_ahead(BYTES_AHEAD) {
            Ok(()) => Ok(()),
            // On a file system that cannot reserve space, this write may be the first to find the disk full.
            // The next write of records will report that.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            Err(error) => Err(self.fail_for_good("preparing space after the end of the log", &error)),
        }
    }

    /// Wakes the log's thread when enough has been written for the disk to begin writing.
    pub(super) fn request_write_out(&self, writer: &Writer) {
        let active = &writer.active;
        if self.commit.policy() == FsyncPolicy::EverySecond
            && threads::are_real()
            && active.end_offset() - active.writing_out >= WRITE_OUT_BYTES
        {
            self.commit.waker.request_write_out();
        }
    }

    /// Tells the disk to begin writing the records in the active segment, so that the next sync finds less to
    /// do.
    fn begin_write_out(&self) {
        let (file, mut range) = {
            let mut writer = self.writer.lock();
            (writer.active.file.clone(), writer.active.take_for_write_out())
        };
        while !range.is_empty() {
            let length = WRITE_OUT_BYTES.min(range.end - range.start);
            if let Err(error) = file.begin_write_out(range.start, length) {
                // This is as serious as a failed sync. The error is stored in the log's state and logged.
                let _known_to_all = self.fail_for_good("beginning to write the log to disk", &error);
                return;
            }
            range.start += length;
            if !range.is_empty() {
                self.pause();
            }
        }
    }

    /// How long the simulated disk takes for a sync of this log.
    #[cfg(feature = "simulation")]
    pub fn sync_delay(&self) -> Duration {
        simulation::disk::of(&self.directory).map_or(Duration::ZERO, |disk| disk.sync_delay(&self.directory))
    }

    /// Whether the simulated disk of this log hangs.
    #[cfg(feature = "simulation")]
    fn disk_hangs(&self) -> bool {
        simulation::disk::of(&self.directory).is_some_and(|disk| disk.hangs(&self.directory))
    }

    /// Requests that everything written is made durable soon, whatever the policy says.
    pub fn request_sync(&self) {
        self.commit.request_sync();
    }
}
