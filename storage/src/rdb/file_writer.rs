//! Writes an RDB file key by key, without keeping it in memory.

use std::io;
use std::path::Path;

use super::Dialect;
use super::file::{Checksum, HEAD_BYTES, PartWriter};
use crate::platform::files::{self, File};

const PIECE_BYTES: usize = 1 << 20;

/// An RDB file that is being written.
pub struct FileWriter {
    /// Takes the keys. [`Self::flush`] writes them.
    pub parts: PartWriter,
    file: File,
    end: u64,
}

impl FileWriter {
    /// Creates the file, or empties it.
    ///
    /// # Errors
    /// When it cannot be written; so do the other methods.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = files::open_read_write(path)?;
        file.set_len(0)?;
        Ok(Self { parts: PartWriter::new(Dialect::Redis), file, end: HEAD_BYTES as u64 })
    }

    /// Writes the keys that were added since the last call.
    pub fn flush(&mut self) -> io::Result<()> {
        let bytes = std::mem::take(self.parts.bytes());
        self.file.write_all_at(&bytes, self.end)?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// Completes the file, and syncs it.
    pub fn finish(mut self) -> io::Result<()> {
        // The checksum covers the head, which is known only now, so the file is read back to compute it.
        self.file.write_all_at(&self.parts.finish(), 0)?;
        self.flush()?;
        let (mut checksum, mut piece) = (Checksum::default(), vec![0; PIECE_BYTES]);
        for at in (0..self.end).step_by(PIECE_BYTES) {
            let piece = &mut piece[..PIECE_BYTES.min((self.end - at) as usize)];
            self.file.read_exact_at(piece, at)?;
            checksum.add(piece);
        }
        self.file.write_all_at(&checksum.bytes(), self.end)?;
        self.file.sync_all()
    }
}
