//! Builds slot snapshots in memory.

use holdfast_ids::DatabaseId;

use super::{CHUNK_RAW_TARGET, ChunkHeader, SlotSnapshotStamp, put_entry_head};

/// Whether the bodies of chunks are compressed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Compression {
    /// Bodies are stored uncompressed.
    None,
    /// Bodies are stored as lz4 blocks when that makes them smaller by at least an eighth.
    #[default]
    Lz4,
}

/// Sizes of a finished slot snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SlotSnapshotSize {
    /// Number of keys.
    pub keys: u64,
    /// Bytes of entries, uncompressed.
    pub raw_bytes: u64,
    /// Bytes of all chunks.
    pub stored_bytes: u64,
}

/// Builds snapshots, one after the other, and reuses its memory. [`Self::begin`] and [`Self::push`] only copy
/// bytes, because the slot is locked meanwhile. [`Self::pack`] and [`Self::finish`] compress and compute
/// checksums; call them after the slot was unlocked.
#[derive(Default)]
pub struct SlotSnapshotBuilder {
    compression: Compression,
    stamp: Option<SlotSnapshotStamp>,
    /// Entries that are not in a chunk yet.
    raw: Vec<u8>,
    /// Finished chunks that were not taken yet.
    chunks: Vec<u8>,
    packed: Vec<u8>,
    next_index: u32,
    raw_offset: u64,
    keys: u64,
    /// The database of the next entries.
    database: DatabaseId,
    /// Bytes of chunks that were taken out of the builder.
    taken_bytes: u64,
}

impl SlotSnapshotBuilder {
    /// A builder of slot snapshots with this compression.
    pub fn new(compression: Compression) -> Self {
        // The initial size of the buffers, which is enough for most slots. Growing the buffers step by step
        // would leave partly used pages of many sizes in the allocator.
        const USUAL_BYTES: usize = 32 << 10;
        let raw = Vec::with_capacity(USUAL_BYTES);
        let chunks = Vec::with_capacity(USUAL_BYTES);
        Self { compression, raw, chunks, ..Self::default() }
    }

    /// Begins a slot snapshot; drops an unfinished one.
    pub fn begin(&mut self, stamp: SlotSnapshotStamp) {
        self.stamp = Some(stamp);
        self.raw.clear();
        if self.chunks.capacity() > 8 * CHUNK_RAW_TARGET {
            self.chunks = Vec::new();
        }
        self.chunks.clear();
        self.next_index = 0;
        self.raw_offset = 0;
        self.keys = 0;
        self.taken_bytes = 0;
        self.database = DatabaseId::ZERO;
    }

    /// Sets the database of the keys that are pushed from now on; at first it is database 0.
    pub fn select(&mut self, database: DatabaseId) {
        if database != self.database {
            self.database = database;
            self.begin_entry(&[database.0], None, 0, true);
        }
    }

    /// Adds a key with its encoded value.
    pub fn push(&mut self, key: &[u8], expiry_ms: Option<u64>, value: &[u8]) {
        self.begin_entry(key, expiry_ms, value.len(), false);
        self.extend(value);
    }

    /// Begins the entry of a key or, if `is_more` is true, an entry that continues the key's value. The
    /// caller must then add `length` bytes with [`Self::extend`].
    pub fn begin_entry(&mut self, key: &[u8], expiry_ms: Option<u64>, length: usize, is_more: bool) {
        self.keys += u64::from(!is_more);
        put_entry_head(&mut self.raw, key, expiry_ms, length, is_more);
    }

    /// Adds bytes of the last entry's value.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.raw.extend_from_slice(bytes);
    }

    /// Packs the buffered entries into full chunks. The remainder stays buffered.
    pub fn pack(&mut self) {
        self.cut_chunks(false);
    }

    /// Takes the finished chunks out of the builder. Also returns whether they are the slot snapshot's first
    /// ones.
    pub fn take_chunks(&mut self) -> (bool, Vec<u8>) {
        let chunks = std::mem::take(&mut self.chunks);
        let is_first = self.taken_bytes == 0;
        self.taken_bytes += chunks.len() as u64;
        (is_first, chunks)
    }

    /// Ends the slot snapshot. Returns its stamp, the chunks that were not taken, and its sizes.
    ///
    /// # Panics
    /// When no snapshot was begun.
    pub fn finish(&mut self) -> (&SlotSnapshotStamp, &[u8], SlotSnapshotSize) {
        self.cut_chunks(true);
        let stored_bytes = self.taken_bytes + self.chunks.len() as u64;
        let size = SlotSnapshotSize { keys: self.keys, raw_bytes: self.raw_offset, stored_bytes };
        // A buffer that one huge value needed is freed, because most slots are small.
        if self.raw.capacity() > 8 * CHUNK_RAW_TARGET {
            self.raw = Vec::new();
        }
        (self.stamp.as_ref().expect("a slot snapshot was begun"), &self.chunks, size)
    }

    /// Packs the buffered entries into chunks. A last, partly filled chunk is made only if `to_the_end` is
    /// true.
    fn cut_chunks(&mut self, to_the_end: bool) {
        let stamp = self.stamp.expect("a slot snapshot was begun");
        let raw = std::mem::take(&mut self.raw);
        let mut rest = raw.as_slice();
        loop {
            let last = to_the_end && rest.len() <= CHUNK_RAW_TARGET;
            if rest.len() <= CHUNK_RAW_TARGET && !last {
                break;
            }
            let (piece, after) = rest.split_at(rest.len().min(CHUNK_RAW_TARGET));
            self.put_chunk(stamp, piece, last);
            rest = after;
            if last {
                break;
            }
        }
        let used = raw.len() - rest.len();
        self.raw = raw;
        self.raw.drain(..used);
    }

    fn put_chunk(&mut self, stamp: SlotSnapshotStamp, raw: &[u8], last: bool) {
        let mut compressed = false;
        if self.compression == Compression::Lz4 && raw.len() >= 64 {
            self.packed.resize(lz4_flex::block::get_maximum_output_size(raw.len()), 0);
            if let Ok(length) = lz4_flex::block::compress_into(raw, &mut self.packed) {
                self.packed.truncate(length);
                compressed = length <= raw.len() - raw.len() / 8;
            }
        }
        let body = if compressed { self.packed.as_slice() } else { raw };
        let header = ChunkHeader {
            stamp,
            index: self.next_index,
            last,
            stored_length: body.len() as u32,
            keys: if last { self.keys } else { 0 },
            compressed,
            raw_length: raw.len() as u32,
            raw_offset: self.raw_offset,
            body_crc: crc32fast::hash(body),
        };
        self.chunks.extend_from_slice(&header.encode());
        self.chunks.extend_from_slice(body);
        self.next_index += 1;
        self.raw_offset += raw.len() as u64;
    }
}
