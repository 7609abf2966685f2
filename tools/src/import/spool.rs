//! A queue of bytes on disk. A source drops a replica that does not read, so the source's data are read
//! immediately, and wait in this queue until the target accepts them. The files have no names: they disappear
//! when they have been read, or when the process ends.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// A new file is started when the current one has this many bytes.
const FILE_BYTES: u64 = 16 << 20;

struct Piece {
    file: File,
    written: u64,
    read: u64,
}

#[derive(Default)]
struct Queue {
    pieces: VecDeque<Piece>,
    is_closed: bool,
}

/// A queue that one thread writes and another reads.
pub(super) struct Spool {
    directory: PathBuf,
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Spool {
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), queue: Mutex::default(), changed: Condvar::new() }
    }

    /// Appends bytes.
    pub fn push(&self, bytes: &[u8]) -> io::Result<()> {
        let named = |error: io::Error| {
            io::Error::new(
                error.kind(),
                format!(
                    "cannot write to {}: {error}; --spool names another directory",
                    self.directory.display()
                ),
            )
        };
        let pieces = &mut self.queue.lock().pieces;
        if pieces.back().is_none_or(|last| last.written >= FILE_BYTES) {
            pieces.push_back(Piece {
                file: tempfile::tempfile_in(&self.directory).map_err(named)?,
                written: 0,
                read: 0,
            });
        }
        let last = pieces.back_mut().expect("there is one now");
        last.file.write_all_at(bytes, last.written).map_err(named)?;
        last.written += bytes.len() as u64;
        self.changed.notify_one();
        Ok(())
    }

    /// Signals that nothing more will be appended.
    pub fn close(&self) {
        self.queue.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Reads the next bytes from the queue, and returns their number, which is 0 at the end of the queue.
    /// Returns `None` if no bytes arrived within `timeout`.
    pub fn take(&self, bytes: &mut [u8], timeout: Duration) -> io::Result<Option<usize>> {
        let mut queue = self.queue.lock();
        loop {
            queue.pieces.pop_front_if(|first| first.read >= FILE_BYTES && first.read == first.written);
            if let Some(first) = queue.pieces.front_mut().filter(|first| first.read < first.written) {
                let length = bytes.len().min((first.written - first.read) as usize);
                first.file.read_exact_at(&mut bytes[..length], first.read)?;
                first.read += length as u64;
                return Ok(Some(length));
            }
            if queue.is_closed {
                return Ok(Some(0));
            }
            if self.changed.wait_for(&mut queue, timeout).timed_out() {
                return Ok(None);
            }
        }
    }
}

impl Read for &Spool {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(length) = Spool::take(self, bytes, Duration::from_secs(1))? {
                return Ok(length);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_in_order_and_files_that_were_read_are_gone() {
        let spool = Spool::new(&std::env::temp_dir());
        let sent: Vec<u8> = (0..=250).cycle().take(2 * FILE_BYTES as usize + 5).collect();
        let mut got = Vec::new();
        std::thread::scope(|scope| {
            scope.spawn(|| (&spool).read_to_end(&mut got).unwrap());
            sent.chunks(1 << 20).for_each(|bytes| spool.push(bytes).unwrap());
            spool.close();
        });
        assert!(got == sent && spool.queue.lock().pieces.len() == 1);
    }
}
