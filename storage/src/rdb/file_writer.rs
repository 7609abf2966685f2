//! Writes an RDB file key by key, without keeping it in memory.

use std::io;
use std::path::Path;

use super::Dialect;
use super::file::{Checksum, HEAD_BYTES, PartWriter};
use crate::platform::files::{self, File};

const PIECE_BYTES: usize = 1 << 20;

/// An RDB file that is being written.
pub struct FileWriter {
    /// The writer to which the caller adds the keys.
    pub parts: PartWriter<Appender>,
}

/// Writes to the end of a file.
pub struct Appender {
    file: File,
    end: u64,
}

impl io::Write for Appender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(bytes, self.end)?;
        self.end += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl FileWriter {
    /// Creates the file, or empties it.
    ///
    /// # Errors
    /// When the file cannot be written. The other methods fail in the same case.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = files::open_read_write(path)?;
        file.set_len(0)?;
        Ok(Self { parts: PartWriter::new(Appender { file, end: HEAD_BYTES as u64 }, Dialect::Redis) })
    }

    /// Completes the file, and syncs it.
    pub fn finish(self) -> io::Result<()> {
        let (head, Appender { file, end }) = self.parts.finish()?;
        // The checksum covers the file's header, which is known only now, so the file is read back to compute
        // the checksum.
        file.write_all_at(&head, 0)?;
        let mut checksum = Checksum::default();
        let mut piece = vec![0; PIECE_BYTES];
        for at in (0..end).step_by(PIECE_BYTES) {
            let piece = &mut piece[..PIECE_BYTES.min((end - at) as usize)];
            file.read_exact_at(piece, at)?;
            checksum.add(piece);
        }
        file.write_all_at(&checksum.bytes(), end)?;
        file.sync_all()
    }
}
