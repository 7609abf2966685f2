//! Decodes slot snapshots, chunk by chunk.

use holdfast_ids::DatabaseId;

use super::{CHUNK_RAW_TARGET, ChunkHeader, Entry, SlotSnapshotError, SlotSnapshotStamp, take_entry};

/// Decodes slot snapshots chunk by chunk, in order. Keeps one chunk in memory, and the entry that continues
/// in the next one.
#[derive(Default)]
pub struct SlotSnapshotDecoder {
    stamp: Option<SlotSnapshotStamp>,
    next_index: u32,
    raw_offset: u64,
    keys: u64,
    /// The database of the next entries.
    database: DatabaseId,
    done: bool,
    /// The beginning of an entry that continues in the next chunk.
    carry: Vec<u8>,
    plain: Vec<u8>,
}

impl SlotSnapshotDecoder {
    /// A decoder at the beginning of a slot snapshot.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether the slot snapshot's last chunk was decoded.
    pub fn is_done(&self) -> bool {
        self.done
    }

    /// The slot snapshot's stamp; `None` before its first chunk.
    pub fn stamp(&self) -> Option<&SlotSnapshotStamp> {
        self.stamp.as_ref()
    }

    /// Number of keys decoded so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Drops the slot snapshot and expects the first chunk of another one. Keeps the memory.
    pub fn restart(&mut self) {
        self.stamp = None;
        self.next_index = 0;
        self.raw_offset = 0;
        self.keys = 0;
        self.done = false;
        self.database = DatabaseId::ZERO;
        self.carry.clear();
    }

    /// Verifies the slot snapshot's next chunk, at the beginning of `chunk`, and calls `on_entry` with its
    /// complete entries.
    ///
    /// # Errors
    /// When the chunk is damaged or is not the next one. The whole snapshot is then invalid, including the
    /// entries that were already passed to `on_entry`.
    pub fn push_chunk(
        &mut self,
        chunk: &[u8],
        mut on_entry: impl FnMut(&SlotSnapshotStamp, Entry<'_>),
    ) -> Result<ChunkHeader, SlotSnapshotError> {
        let header = ChunkHeader::decode(chunk)?;
        let body = header.verify_body(chunk)?;
        self.expect_next(&header)?;
        let raw = if header.compressed {
            self.plain.resize(header.raw_length as usize, 0);
            let length = lz4_flex::block::decompress_into(body, &mut self.plain)
                .map_err(|_| SlotSnapshotError::Compression)?;
            if length != header.raw_length as usize {
                return Err(SlotSnapshotError::Compression);
            }
            self.plain.as_slice()
        } else {
            if body.len() != header.raw_length as usize {
                return Err(SlotSnapshotError::Header("impossible length"));
            }
            body
        };
        let mut carry = std::mem::take(&mut self.carry);
        let carried = !carry.is_empty();
        if carried {
            carry.extend_from_slice(raw);
        }
        let stream = if carried { carry.as_slice() } else { raw };
        let mut rest = stream;
        let raw_end = header.raw_end();
        let malformed =
            |rest: &[u8], what| SlotSnapshotError::Entries { raw_offset: raw_end - rest.len() as u64, what };
        while !rest.is_empty() {
            match take_entry(rest) {
                Ok(Some((entry, after))) => {
                    match entry.names_database() {
                        Some(database) => self.database = database,
                        None => {
                            self.keys += u64::from(!entry.is_more);
                            on_entry(&header.stamp, Entry { database: self.database, ..entry });
                        }
                    }
                    rest = after;
                }
                Ok(None) => break,
                Err(what) => return Err(malformed(rest, what)),
            }
        }
        if header.last && !rest.is_empty() {
            return Err(malformed(rest, "the slot snapshot ends inside an entry"));
        }
        let used = stream.len() - rest.len();
        if used > 2 * CHUNK_RAW_TARGET {
            // Frees the memory of a huge entry.
            carry = rest.to_vec();
        } else if carried {
            carry.drain(..used);
        } else {
            carry.extend_from_slice(raw.get(used..).unwrap_or_default());
        }
        self.carry = carry;
        self.raw_offset = raw_end;
        self.next_index = self.next_index.wrapping_add(1);
        if header.last {
            self.done = true;
            if self.keys != header.keys {
                return Err(SlotSnapshotError::Entries {
                    raw_offset: raw_end,
                    what: "the number of keys differs from the count in the header",
                });
            }
        }
        Ok(header)
    }

    fn expect_next(&mut self, header: &ChunkHeader) -> Result<(), SlotSnapshotError> {
        if self.done {
            return Err(SlotSnapshotError::Order("the slot snapshot is already complete"));
        }
        if *self.stamp.get_or_insert(header.stamp) != header.stamp {
            return Err(SlotSnapshotError::Order("the chunk belongs to another slot snapshot"));
        }
        if header.index != self.next_index || header.raw_offset != self.raw_offset {
            return Err(SlotSnapshotError::Order("earlier chunks of the slot snapshot are missing"));
        }
        Ok(())
    }
}
