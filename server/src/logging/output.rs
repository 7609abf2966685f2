//! Writes the lines on a thread of its own, because the log may be on a slow disk, or go to a journal that
//! has stopped reading. The calling thread waits briefly until its line is written, so a crash rarely loses
//! one.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use holdfast_storage::platform::threads;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The target of audit lines. They are written at every `loglevel`, because a client could otherwise hide
/// them by changing the level.
pub const AUDIT: &str = "audit";

/// How long a thread that logs a line waits for the line to be written. After one timeout, no thread waits
/// until the queue is empty again.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// How long the end of the process waits for the last lines.
const FINISH_MAX: Duration = Duration::from_secs(5);
/// Maximum number of queued lines. Further lines are dropped and counted.
const QUEUED_LINES_MAX: usize = 4096;

/// A line, and a sender that is dropped when the line is written.
type Line = (Vec<u8>, SyncSender<()>);

#[derive(Default)]
struct Backlog {
    is_late: AtomicBool,
    dropped_lines: AtomicU64,
}

/// The log's output. Each call of `write` passes one whole line.
#[derive(Clone)]
pub struct Output {
    queue: SyncSender<Line>,
    backlog: Arc<Backlog>,
    /// The caller waits for this line without a time limit, and the line is never dropped.
    is_needed: bool,
}

impl Output {
    /// Starts the thread that writes to `sink`.
    ///
    /// # Errors
    /// When the system cannot start another thread.
    pub fn start(sink: Box<dyn Write + Send>) -> io::Result<Self> {
        let (queue, lines) = sync_channel(QUEUED_LINES_MAX);
        let backlog = Arc::<Backlog>::default();
        let output = Self { queue, backlog: backlog.clone(), is_needed: false };
        threads::spawn("logging", move || write_lines(&lines, sink, &backlog)).map(|_| output)
    }

    /// Waits a while until all lines are written.
    pub fn finish(&self) {
        let (done, is_done) = sync_channel(0);
        if self.queue.try_send((Vec::new(), done)).is_ok() {
            is_done.recv_timeout(FINISH_MAX).ok();
        }
    }
}

fn write_lines(lines: &Receiver<Line>, mut sink: impl Write, backlog: &Backlog) {
    while let Ok(first) = lines.recv() {
        let mut is_written = false;
        for (line, _done) in [first].into_iter().chain(lines.try_iter()) {
            is_written = sink.write_all(&line).is_ok();
            backlog.dropped_lines.fetch_add((!is_written).into(), Relaxed);
        }
        if is_written && let lines @ 1.. = backlog.dropped_lines.swap(0, Relaxed) {
            tracing::warn!(
                lines,
                "earlier lines are missing here: the log output was too slow, or could not be written"
            );
        }
        backlog.is_late.store(false, Relaxed);
    }
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (done, is_done) = sync_channel(0);
        if self.is_needed {
            if self.queue.send((line.to_vec(), done)).is_ok() {
                is_done.recv().ok();
            }
        } else if self.queue.try_send((line.to_vec(), done)).is_err() {
            self.backlog.dropped_lines.fetch_add(1, Relaxed);
        } else if !self.backlog.is_late.load(Relaxed)
            && is_done.recv_timeout(WAIT_MAX) == Err(RecvTimeoutError::Timeout)
        {
            self.backlog.is_late.store(true, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Output {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        // A client must not be able to hide its audit lines in a flood of other lines. Audit warnings are
        // excluded, because they are refusals, which any unauthenticated client can cause.
        let is_audit = event.target() == AUDIT && *event.level() == Level::INFO;
        // A panicking thread must wait until its line is written, because the process ends immediately after
        // a panic.
        Self { is_needed: is_audit || std::thread::panicking(), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_nobody_reads_stops_no_thread_and_loses_no_audit_line() {
        let (reader, sink) = io::pipe().unwrap();
        let output = Output::start(Box::new(sink)).unwrap();
        let (flooded, is_flooded) = sync_channel(1);
        std::thread::spawn(move || {
            let backlog = output.backlog.clone();
            tracing::subscriber::with_default(tracing_subscriber::fmt().with_writer(output).finish(), || {
                (0..2 * QUEUED_LINES_MAX).for_each(|number| tracing::warn!(target: AUDIT, "{number:1000}"));
                flooded.send(backlog.dropped_lines.load(Relaxed)).unwrap();
                tracing::info!(target: AUDIT, "the audit line");
            });
        });
        let dropped = is_flooded.recv_timeout(Duration::from_secs(60)).expect("logging has blocked") as usize;
        let log = io::read_to_string(reader).unwrap();
        assert!(dropped > 0 && log.ends_with("the audit line\n"));
        assert_eq!(log.lines().count() + dropped, 2 * QUEUED_LINES_MAX + 1);
    }
}
