//! FORMAT: slot snapshot files. A file holds many snapshots, one after the other; it is written once and
//! never changed.
//!
//! ```text
//! images/<number, 12 digits>.img       complete, synced, and not ahead of the log: see below
//! images/<number, 12 digits>.img.new   being written; worthless after a crash
//!
//! file  = header chunk…                chunks of one snapshot stand together and in order
//! header, 64 bytes, little-endian:
//!  +0  8 bytes magic "HFIMAGES"        +8 u16 version     +10 6 bytes zero
//!  +16 u64 file number                 +24 20 bytes node id of the writer
//!  +44 16 bytes zero                   +60 u32 crc32 of bytes 0..60
//! ```
//!
//! A file gets its final name only after it was synced and the log was durable and committed as far as its
//! snapshots reach. So a crash cannot leave a partly written file under a final name, and whatever cannot be
//! read there is damage.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use holdfast_ids::{Epoch, Lsn, NEEDS_NEWER, NodeId, SlotSequence};

use crate::checkpoint::slot_snapshot_format::{
    CHUNK_HEADER_SIZE, ChunkHeader, SlotSnapshotError, SlotSnapshotKind, SlotSnapshotSize, SlotSnapshotStamp,
};
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};
use crate::platform::files;

/// Version of slot snapshot files; a reader refuses a higher one.
pub const SNAPSHOT_FILE_FORMAT_VERSION: u16 = 1;
/// Bytes before the first slot snapshot.
pub const FILE_HEADER_SIZE: u64 = 64;

const MAGIC: [u8; 8] = *b"HFIMAGES";
const MAGIC_AT: Range<usize> = 0..8;
const VERSION: Range<usize> = MAGIC_AT.end..MAGIC_AT.end + 2;
const NUMBER: Range<usize> = VERSION.end + 6..VERSION.end + 14;
const NODE: Range<usize> = NUMBER.end..NUMBER.end + 20;
const CRC: Range<usize> = NODE.end + 16..NODE.end + 20;
const _: () = assert!(CRC.end as u64 == FILE_HEADER_SIZE);

const SUFFIX: &str = ".img";
const SUFFIX_NEW: &str = ".img.new";
/// Bytes that are collected before they are written.
const WRITE_SIZE: usize = 64 << 10;
/// The maximum number of bytes that are written before a sync. So the disk receives a file in portions, and
/// syncs of the log never wait behind a long queue.
const SYNC_SIZE: u64 = 4 << 20;

/// Why a slot snapshot file cannot be written or read. The error says which file, where in it, and what is
/// wrong.
#[derive(Debug, thiserror::Error)]
pub enum SlotSnapshotFileError {
    /// A file operation failed.
    #[error("{action} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file's header is damaged.
    #[error("slot snapshot file {path} is damaged at offset 0: {what}")]
    Header {
        /// The slot snapshot file.
        path: PathBuf,
        /// The fault that was found.
        what: &'static str,
    },
    /// A newer version of holdfast wrote the file.
    #[error(
        "slot snapshot file {path} has format version {found}, this program reads up to {SNAPSHOT_FILE_FORMAT_VERSION}: {NEEDS_NEWER}"
    )]
    Newer {
        /// The slot snapshot file.
        path: PathBuf,
        /// The file's format version.
        found: u16,
    },
    /// A slot snapshot in the file is damaged, or is not the expected one.
    #[error("slot snapshot file {path}, offset {offset}{}: {source}", of.map(|of| format!(" ({of})")).unwrap_or_default())]
    SlotSnapshot {
        /// The slot snapshot file.
        path: PathBuf,
        /// Offset of the chunk in the file.
        offset: u64,
        /// The slot of the snapshot, when it is known.
        of: Option<SlotSnapshotOf>,
        /// The fault that was found.
        source: SlotSnapshotError,
    },
}

impl SlotSnapshotFileError {
    /// Whether a later version has written the file or the slot snapshot. That does not count as damage.
    pub fn is_newer(&self) -> bool {
        matches!(
            self,
            Self::Newer { .. }
                | Self::SlotSnapshot {
                    source: SlotSnapshotError::Newer { .. } | SlotSnapshotError::NewerValue,
                    ..
                }
        )
    }
}

pub(crate) fn io_error<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> SlotSnapshotFileError + 'a {
    move |source| SlotSnapshotFileError::Io { action, path: path.to_owned(), source }
}

impl SlotSnapshotStamp {
    /// The manifest's key for this slot snapshot.
    pub fn of(&self) -> SlotSnapshotOf {
        match self.kind {
            SlotSnapshotKind::Slot => SlotSnapshotOf::Slot(self.slot),
        }
    }
}

impl SlotSnapshotRow {
    pub(crate) fn new(stamp: &SlotSnapshotStamp, file: u64, offset: u64, length: u64, keys: u64) -> Self {
        let SlotSnapshotStamp { epoch, sequence, lsn, .. } = *stamp;
        Self { file, offset, length, epoch, sequence, lsn, keys }
    }

    /// The sort key for snapshots of one slot: the greatest is the newest.
    pub fn freshness(&self) -> (Epoch, Lsn, SlotSequence) {
        (self.epoch, self.lsn, self.sequence)
    }

    /// Checks that `header` belongs to chunk `index` of the slot snapshot that this row describes.
    pub(crate) fn check_chunk(
        &self,
        of: SlotSnapshotOf,
        index: u32,
        header: &ChunkHeader,
    ) -> Result<(), SlotSnapshotError> {
        let stamp = &header.stamp;
        let is_it = stamp.of() == of
            && (stamp.epoch, stamp.sequence, stamp.lsn) == (self.epoch, self.sequence, self.lsn)
            && header.index == index
            && (!header.last || header.keys == self.keys);
        if is_it {
            Ok(())
        } else {
            Err(SlotSnapshotError::Order("the manifest lists another slot snapshot at this offset"))
        }
    }
}

/// The path of a finished file.
pub fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:012}{SUFFIX}"))
}

/// The finished files of a directory: their lengths by number. With `remove_unfinished`, files that a crash
/// left unfinished are removed.
///
/// # Errors
/// When the directory or a file cannot be read, or an unfinished file cannot be removed.
pub fn list(directory: &Path, remove_unfinished: bool) -> Result<BTreeMap<u64, u64>, SlotSnapshotFileError> {
    let mut found = BTreeMap::new();
    for name in files::list(directory).map_err(io_error("list", directory))? {
        let path = directory.join(&name);
        if name.ends_with(SUFFIX_NEW) {
            if remove_unfinished {
                files::remove_file(&path).map_err(io_error("remove", &path))?;
            }
            continue;
        }
        if let Some(Ok(number)) = name.strip_suffix(SUFFIX).map(str::parse::<u64>) {
            let length = files::open_read(&path).and_then(|file| file.len());
            found.insert(number, length.map_err(io_error("look at", &path))?);
        }
    }
    Ok(found)
}

/// A file that is being written, from front to back. It is removed when it is dropped before
/// [`Self::publish`].
#[derive(Debug)]
pub struct SlotSnapshotFileWriter {
    directory: PathBuf,
    path: PathBuf,
    number: u64,
    file: files::File,
    buffer: Vec<u8>,
    written: u64,
    /// The offset up to which the file was synced while it grew.
    synced: u64,
    is_published: bool,
}

impl SlotSnapshotFileWriter {
    /// Creates file `number`, which must not exist.
    ///
    /// # Errors
    /// When the file cannot be created.
    pub fn create(directory: &Path, number: u64, node: NodeId) -> Result<Self, SlotSnapshotFileError> {
        let path = directory.join(format!("{number:012}{SUFFIX_NEW}"));
        let file = files::create_new(&path).map_err(io_error("create", &path))?;
        let mut header = [0; FILE_HEADER_SIZE as usize];
        header[MAGIC_AT].copy_from_slice(&MAGIC);
        header[VERSION].copy_from_slice(&SNAPSHOT_FILE_FORMAT_VERSION.to_le_bytes());
        header[NUMBER].copy_from_slice(&number.to_le_bytes());
        header[NODE].copy_from_slice(&node.0);
        let crc = crc32fast::hash(&header[..CRC.start]);
        header[CRC].copy_from_slice(&crc.to_le_bytes());
        // The buffer is allocated only once. It is 50% larger than `WRITE_SIZE`, so that the slot snapshot
        // that crosses this limit still fits, unless that snapshot is large.
        let mut buffer = Vec::with_capacity(WRITE_SIZE + WRITE_SIZE / 2);
        buffer.extend_from_slice(&header);
        Ok(Self {
            directory: directory.to_owned(),
            path,
            number,
            file,
            buffer,
            written: 0,
            synced: 0,
            is_published: false,
        })
    }

    /// The number in the file's name.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Bytes of the file so far, including its header.
    pub fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Whether the file has no slot snapshot yet.
    pub fn is_empty(&self) -> bool {
        self.len() == FILE_HEADER_SIZE
    }

    /// Appends whole chunks of a slot snapshot, in order.
    ///
    /// # Errors
    /// When the chunks cannot be written. The file is then unusable.
    pub fn append(&mut self, chunks: &[u8]) -> Result<(), SlotSnapshotFileError> {
        self.buffer.extend_from_slice(chunks);
        if self.buffer.len() >= WRITE_SIZE {
            self.write_out()?;
        }
        if self.written >= self.synced + SYNC_SIZE {
            self.file.sync_data().map_err(io_error("sync", &self.path))?;
            self.synced = self.written;
        }
        Ok(())
    }

    /// Appends the rest of the slot snapshot that begins at `begins_at`, and returns the snapshot's row.
    ///
    /// # Errors
    /// When the snapshot cannot be written. The file is then unusable.
    pub(crate) fn append_rest(
        &mut self,
        stamp: &SlotSnapshotStamp,
        begins_at: u64,
        rest: &[u8],
        size: SlotSnapshotSize,
    ) -> Result<SlotSnapshotRow, SlotSnapshotFileError> {
        if rest.len() as u64 == size.stored_bytes {
            self.truncate(begins_at);
        }
        self.append(rest)?;
        assert_eq!(self.len(), begins_at + size.stored_bytes, "a slot snapshot is stored whole");
        Ok(SlotSnapshotRow::new(stamp, self.number, begins_at, size.stored_bytes, size.keys))
    }

    /// Removes what was appended from offset `length` on. A slot snapshot must begin at that offset.
    pub(crate) fn truncate(&mut self, length: u64) {
        debug_assert!((FILE_HEADER_SIZE..=self.len()).contains(&length));
        self.buffer.truncate(length.saturating_sub(self.written) as usize);
        self.written = self.written.min(length);
        self.synced = self.synced.min(length);
    }

    fn write_out(&mut self) -> Result<(), SlotSnapshotFileError> {
        self.file.write_all_at(&self.buffer, self.written).map_err(io_error("write", &self.path))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the rest, and returns when the file's bytes are on the disk.
    ///
    /// # Errors
    /// When the bytes cannot be written or synced. The file is then unusable.
    pub fn sync(&mut self) -> Result<(), SlotSnapshotFileError> {
        self.write_out()?;
        // Bytes that were removed by [`Self::truncate`] may still be on the disk, beyond `written`.
        self.file.set_len(self.written).map_err(io_error("truncate", &self.path))?;
        self.file.sync_all().map_err(io_error("sync", &self.path))
    }

    /// Gives the synced file its final name, durably. The log must be durable and committed up to the highest
    /// LSN of the file's slot snapshots.
    ///
    /// # Errors
    /// When the file cannot be renamed.
    pub fn publish(mut self) -> Result<(), SlotSnapshotFileError> {
        debug_assert!(self.buffer.is_empty(), "a file is synced before it is published");
        let path = path_of(&self.directory, self.number);
        files::rename(&self.path, &path).map_err(io_error("rename", &self.path))?;
        self.is_published = true;
        files::sync_directory(&self.directory).map_err(io_error("sync", &self.directory))
    }
}

impl Drop for SlotSnapshotFileWriter {
    fn drop(&mut self) {
        if !self.is_published
            && let Err(error) = files::remove_file(&self.path)
        {
            tracing::warn!(
                "the unfinished file {} could not be removed: {error}; the next start removes it",
                self.path.display()
            );
        }
    }
}

/// A cursor for reading a slot snapshot chunk by chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkPlace {
    /// Offset of the chunk in the file.
    pub offset: u64,
    /// Number of the chunk within its slot snapshot.
    index: u32,
}

impl ChunkPlace {
    /// The first chunk of the slot snapshot that `row` describes.
    pub fn first_of(row: &SlotSnapshotRow) -> Self {
        Self { offset: row.offset, index: 0 }
    }
}

/// A finished file that is open for reading.
#[derive(Debug)]
pub struct SlotSnapshotFile {
    path: PathBuf,
    number: u64,
    file: files::File,
    length: u64,
}

impl SlotSnapshotFile {
    /// Opens file `number` and checks its header.
    ///
    /// # Errors
    /// When the file is missing, damaged or of a newer version.
    pub fn open(directory: &Path, number: u64) -> Result<Self, SlotSnapshotFileError> {
        let path = path_of(directory, number);
        let file = files::open_read(&path).map_err(io_error("open", &path))?;
        let length = file.len().map_err(io_error("look at", &path))?;
        let damaged = |what| SlotSnapshotFileError::Header { path: path.clone(), what };
        if length < FILE_HEADER_SIZE {
            return Err(damaged("it is shorter than its header"));
        }
        let mut header = [0; FILE_HEADER_SIZE as usize];
        file.read_exact_at(&mut header, 0).map_err(io_error("read", &path))?;
        if header[MAGIC_AT] != MAGIC {
            return Err(damaged("it does not begin with the signature of a slot snapshot file"));
        }
        if header[CRC] != crc32fast::hash(&header[..CRC.start]).to_le_bytes() {
            return Err(damaged("the header's crc32 differs"));
        }
        let found = u16::from_le_bytes([header[VERSION.start], header[VERSION.start + 1]]);
        if found > SNAPSHOT_FILE_FORMAT_VERSION {
            return Err(SlotSnapshotFileError::Newer { path, found });
        }
        if header[NUMBER] != number.to_le_bytes() {
            return Err(damaged("the number in its header differs from that in its name"));
        }
        Ok(Self { path, number, file, length })
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file's length in bytes.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Drops the file from the page cache, so that the next reads come from the disk.
    pub fn forget_cached(&self) {
        self.file.forget_cached(0, self.length);
    }

    /// Whether the file has no slot snapshot.
    pub fn is_empty(&self) -> bool {
        self.length == FILE_HEADER_SIZE
    }

    /// Reads the chunk at `offset` into `chunk`, which holds exactly this chunk afterwards. The body is not
    /// verified.
    ///
    /// # Errors
    /// When there is no chunk, or it is truncated.
    pub fn read_chunk(&self, offset: u64, chunk: &mut Vec<u8>) -> Result<ChunkHeader, SlotSnapshotFileError> {
        let header = self.read_chunk_header(offset)?;
        let length = header.chunk_length();
        chunk.resize(length as usize, 0);
        self.file.read_exact_at(chunk, offset).map_err(io_error("read", &self.path))?;
        Ok(header)
    }

    fn read_chunk_header(&self, offset: u64) -> Result<ChunkHeader, SlotSnapshotFileError> {
        let have = self.length.saturating_sub(offset);
        if have < CHUNK_HEADER_SIZE as u64 {
            return Err(self.damaged(
                offset,
                None,
                SlotSnapshotError::Short { have, need: CHUNK_HEADER_SIZE as u64 },
            ));
        }
        let mut bytes = [0; CHUNK_HEADER_SIZE];
        self.file.read_exact_at(&mut bytes, offset).map_err(io_error("read", &self.path))?;
        let header = ChunkHeader::decode(&bytes).map_err(|source| self.damaged(offset, None, source))?;
        let need = header.chunk_length();
        if have < need {
            return Err(self.damaged(
                offset,
                Some(header.stamp.of()),
                SlotSnapshotError::Short { have, need },
            ));
        }
        Ok(header)
    }

    /// Verifies the chunks of the slot snapshot that `row` describes, and calls `on_chunk` with each in
    /// order, to copy or send it.
    ///
    /// # Errors
    /// When a chunk is damaged, when the snapshot there is not the one that the row describes, or when
    /// `on_chunk` fails.
    pub fn for_each_chunk<E: From<SlotSnapshotFileError>>(
        &self,
        of: SlotSnapshotOf,
        row: &SlotSnapshotRow,
        chunk: &mut Vec<u8>,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut next = Some(ChunkPlace::first_of(row));
        while let Some(place) = next {
            next = self.read_verified(of, row, place, chunk)?;
            on_chunk(chunk)?;
        }
        Ok(())
    }

    /// Reads and verifies one chunk of the slot snapshot that `row` describes. Returns where the next one
    /// begins; `None` after the last.
    ///
    /// # Errors
    /// When the chunk is damaged, or when the snapshot there is not the one that the row describes.
    pub fn read_verified(
        &self,
        of: SlotSnapshotOf,
        row: &SlotSnapshotRow,
        place: ChunkPlace,
        chunk: &mut Vec<u8>,
    ) -> Result<Option<ChunkPlace>, SlotSnapshotFileError> {
        let ChunkPlace { offset, index } = place;
        let header = self.read_chunk(offset, chunk)?;
        let damaged = |source| self.damaged(offset, Some(of), source);
        header.verify_body(chunk).map_err(damaged)?;
        row.check_chunk(of, index, &header).map_err(damaged)?;
        let next = ChunkPlace { offset: offset + header.chunk_length(), index: index + 1 };
        Ok((!header.last).then_some(next))
    }

    pub(crate) fn damaged(
        &self,
        offset: u64,
        of: Option<SlotSnapshotOf>,
        source: SlotSnapshotError,
    ) -> SlotSnapshotFileError {
        SlotSnapshotFileError::SlotSnapshot { path: self.path.clone(), offset, of, source }
    }

    /// Reads the headers of all chunks and calls `on_snapshot` for each slot snapshot, so that the manifest
    /// can be rebuilt. Bodies are verified when the snapshots are loaded.
    ///
    /// # Errors
    /// At the first damaged header, because the chunks behind it cannot be found.
    pub fn scan(
        &self,
        mut on_snapshot: impl FnMut(&SlotSnapshotStamp, SlotSnapshotRow),
    ) -> Result<(), SlotSnapshotFileError> {
        let mut offset = FILE_HEADER_SIZE;
        let mut open: Option<(SlotSnapshotStamp, u64, u32)> = None;
        while offset < self.length {
            let header = self.read_chunk_header(offset)?;
            let of = header.stamp.of();
            let (stamp, begin, index) = open.take().unwrap_or((header.stamp, offset, 0));
            if stamp != header.stamp || index != header.index {
                let source = SlotSnapshotError::Order("earlier chunks of the slot snapshot are missing");
                return Err(self.damaged(offset, Some(of), source));
            }
            offset += header.chunk_length();
            if header.last {
                on_snapshot(
                    &stamp,
                    SlotSnapshotRow::new(&stamp, self.number, begin, offset - begin, header.keys),
                );
            } else {
                open = Some((stamp, begin, index + 1));
            }
        }
        match open {
            None => Ok(()),
            Some((stamp, ..)) => Err(self.damaged(
                offset,
                Some(stamp.of()),
                SlotSnapshotError::Short { have: 0, need: CHUNK_HEADER_SIZE as u64 },
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use holdfast_ids::{ShardId, SlotId};
    use holdfast_test_support::samples;

    use super::*;
    use crate::checkpoint::slot_snapshot_format::{CHUNK_RAW_TARGET, Compression, SlotSnapshotBuilder};

    fn stamp(slot: u16) -> SlotSnapshotStamp {
        SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard: ShardId([7; 20]),
            slot: SlotId::new(slot).unwrap(),
            epoch: Epoch(3),
            sequence: SlotSequence(41),
            lsn: Lsn(u64::from(slot)),
            value_version: 1,
        }
    }

    fn written(directory: &Path) -> Vec<(SlotSnapshotStamp, SlotSnapshotRow)> {
        let mut builder = SlotSnapshotBuilder::new(Compression::None);
        let mut writer = SlotSnapshotFileWriter::create(directory, 5, NodeId([1; 20])).unwrap();
        assert!(writer.is_empty());
        let mut rows = Vec::new();
        for slot in [4, 9, 2] {
            builder.begin(stamp(slot));
            builder.push(b"key", None, &vec![3; usize::from(slot) * CHUNK_RAW_TARGET / 3]);
            let (of, snapshot, size) = builder.finish();
            rows.push((*of, writer.append_rest(of, writer.len(), snapshot, size).unwrap()));
        }
        writer.sync().unwrap();
        writer.publish().unwrap();
        rows
    }

    #[test]
    fn a_scan_finds_every_snapshot_of_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let rows = written(dir.path());
        let file = SlotSnapshotFile::open(dir.path(), 5).unwrap();
        assert_eq!(list(dir.path(), true).unwrap(), BTreeMap::from([(5, file.len())]));
        let mut found = Vec::new();
        file.scan(|stamp, row| found.push((*stamp, row))).unwrap();
        assert_eq!(found, rows);
    }

    #[test]
    fn a_file_has_the_bytes_of_the_sample() {
        let dir = tempfile::tempdir().unwrap();
        let mut builder = SlotSnapshotBuilder::new(Compression::None);
        let mut writer = SlotSnapshotFileWriter::create(dir.path(), 5, NodeId([1; 20])).unwrap();
        for slot in [4, 2] {
            builder.begin(stamp(slot));
            builder.push(b"key", None, b"value");
            let (of, snapshot, size) = builder.finish();
            writer.append_rest(of, writer.len(), snapshot, size).unwrap();
        }
        writer.sync().unwrap();
        writer.publish().unwrap();
        let bytes = fs::read(dir.path().join("000000000005.img")).unwrap();
        samples::check("image-file", &[("000000000005.img".to_owned(), bytes)]);
    }

    #[test]
    fn an_unpublished_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        drop(SlotSnapshotFileWriter::create(dir.path(), 1, NodeId([1; 20])).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        // An unfinished file, as a crash leaves it.
        fs::write(dir.path().join("000000000002.img.new"), b"half").unwrap();
        assert!(list(dir.path(), false).unwrap().is_empty());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(list(dir.path(), true).unwrap().is_empty());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn damage_is_named_with_file_offset_and_slot() {
        let dir = tempfile::tempdir().unwrap();
        let rows = written(dir.path());
        let path = path_of(dir.path(), 5);
        let whole = fs::read(&path).unwrap();
        let scan = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            SlotSnapshotFile::open(dir.path(), 5).and_then(|file| file.scan(|_, _| {}))
        };
        for cut in [0, 63, 70, whole.len() - 1] {
            assert!(scan(&whole[..cut]).is_err(), "cut at {cut}");
        }
        let begin = rows[1].1.offset as usize;
        let mut damaged = whole.clone();
        damaged[begin + 10] ^= 1;
        let error = scan(&damaged).unwrap_err().to_string();
        assert!(error.contains(&format!("{}, offset {begin}: ", path.display())), "{error}");
        let error = scan(&whole[..begin + 2000]).unwrap_err().to_string();
        assert!(error.contains(&format!("offset {begin} (slot 9): the chunk ends after")), "{error}");
        // The last chunk of the last slot snapshot is missing. The file ends at the end of a chunk, but must
        // not be taken for complete.
        let second = ChunkHeader::decode(&whole[begin..]).unwrap().chunk_length() as usize;
        assert!(scan(&whole[..begin + second]).is_err());
        for at in 0..FILE_HEADER_SIZE as usize {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert!(matches!(scan(&damaged), Err(SlotSnapshotFileError::Header { .. })), "byte {at}");
        }
        scan(&whole).unwrap();
    }
}
