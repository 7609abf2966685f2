//! Decides when the durable watermark is written. The watermark is a position, stored in a segment's header,
//! up to which the log is known to be durable. Every explicit sync writes the watermark. When syncs follow
//! each other as fast as the disk allows, the watermark is written only once per [`WATERMARK_PERIOD`]. The
//! reason is that the watermark is in the segment's header block, so the next sync has to write to a second
//! place in the file. In a measurement in a virtual machine (ext4, repeatedly writing 4000 bytes and calling
//! fdatasync), one round took 290 µs without a watermark, including 52 µs of processor time. With a watermark
//! in every round, it took 420 µs, including 85 µs of processor time.
//!
//! So the records that were made durable last may lie above the watermark for up to one such period. If these
//! records are damaged and the machine loses power at the same time, the damage is mistaken for a torn tail.
//!
//! [`WATERMARK_PERIOD`]: crate::log::durable_watermark::WATERMARK_PERIOD

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_ids::Lsn;

use super::error::AppendError;
use super::format::Watermark;
use super::state::Log;
use crate::platform::clock;

/// Minimum time between two writes of the durable watermark while syncs run back to back. If no other sync
/// follows a sync, the watermark is written this long after that sync.
pub(super) const WATERMARK_PERIOD: Duration = Duration::from_millis(10);

impl Log {
    /// Writes the durable watermark into the active segment, or into the previous segment while the rotation
    /// to the active one is unfinished. The next sync makes the watermark durable.
    pub(super) fn write_watermark(&self, durable: Lsn) -> io::Result<()> {
        let mut writer = self.writer.lock();
        // The watermark must not be beyond the end of the log, or the next start would report the missing
        // records as damage. A failed truncation may have moved the end of the log without updating the log's
        // positions.
        assert!(
            durable <= writer.active.end_lsn || self.is_poisoned(),
            "the durable watermark is never after the end of the log"
        );
        writer.watermark =
            Watermark { counter: writer.watermark.counter + 1, durable_lsn: durable, boot: self.boot };
        writer.watermark_file().write_all_at(&writer.watermark.encode(), writer.watermark.offset())?;
        self.commit.watermark_at_us.store(clock::monotonic_us(), Ordering::Relaxed);
        Ok(())
    }

    /// How long until the watermark has to be written; `None` when it already covers everything that is
    /// durable.
    pub(super) fn until_watermark_due(&self) -> Option<Duration> {
        self.is_watermark_behind().then(|| self.until_watermark_allowed())
    }

    /// How long until the next watermark may be written.
    pub(super) fn until_watermark_allowed(&self) -> Duration {
        let since_us =
            clock::monotonic_us().saturating_sub(self.commit.watermark_at_us.load(Ordering::Relaxed));
        WATERMARK_PERIOD.saturating_sub(Duration::from_micros(since_us))
    }

    fn is_watermark_behind(&self) -> bool {
        self.writer.lock().watermark.durable_lsn < self.positions.durable_lsn()
    }

    /// Writes the watermark if it does not cover everything that is durable.
    ///
    /// # Errors
    /// When the disk fails. The log then accepts no more records.
    pub(super) fn write_watermark_if_behind(&self) -> Result<(), AppendError> {
        // The log must not be truncated between reading what is durable and writing the watermark.
        let _exclusive = self.commit.exclusive.lock();
        if self.is_watermark_behind() {
            self.write_watermark_or_fail(self.positions.durable_lsn())
        } else {
            Ok(())
        }
    }

    /// As [`Self::write_watermark`], but an error puts the log into a permanently failed state.
    ///
    /// # Errors
    /// When the disk fails. The log then accepts no more records.
    pub(super) fn write_watermark_or_fail(&self, durable: Lsn) -> Result<(), AppendError> {
        self.write_watermark(durable)
            .map_err(|error| self.fail_for_good("writing the durable watermark", &error))
    }
}
