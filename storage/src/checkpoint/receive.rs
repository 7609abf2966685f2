//! Stores slot snapshots from another node (a full copy, a migrated slot, a backup) in this node's snapshot
//! files. Each chunk is verified and stored unchanged. If the copy is interrupted, snapshots that are already
//! durable need not be sent again.
//!
//! Unlike a checkpoint pass, this module does not check that the log covers the snapshots, because the caller
//! starts a log that continues from them.

use std::sync::Arc;

use crate::checkpoint::manifest::{Manifest, ManifestError};
use crate::checkpoint::slot_snapshot_files::{SlotSnapshotFileError, SlotSnapshotFileWriter};
use crate::checkpoint::slot_snapshot_format::{
    Entry, SlotSnapshotDecoder, SlotSnapshotError, SlotSnapshotStamp,
};
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};

/// Why a slot snapshot was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The chunk is damaged or out of order. The partly received slot snapshot is dropped; earlier snapshots
    /// stay.
    #[error("received slot snapshot{}: {source}", of.map(|of| format!(" of {of}")).unwrap_or_default())]
    Chunk {
        /// The slot of the snapshot, when it is known.
        of: Option<SlotSnapshotOf>,
        /// The fault in the chunk.
        source: SlotSnapshotError,
    },
    /// The snapshots could not be stored. The snapshots that were received since the last
    /// [`SlotSnapshotReceiver::make_durable`] are lost.
    #[error(transparent)]
    File(#[from] SlotSnapshotFileError),
    /// The manifest could not be made durable.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// Receives slot snapshots, one after the other.
pub struct SlotSnapshotReceiver {
    manifest: Arc<Manifest>,
    decoder: SlotSnapshotDecoder,
    file: Option<SlotSnapshotFileWriter>,
    rows: Vec<(SlotSnapshotOf, SlotSnapshotRow)>,
    /// The offset in the file at which the complete slot snapshots end, and the snapshot that is being
    /// received begins.
    complete_bytes: u64,
}

impl SlotSnapshotReceiver {
    /// A receiver that adds the slot snapshots to `manifest`.
    pub fn new(manifest: Arc<Manifest>) -> Self {
        Self {
            manifest,
            decoder: SlotSnapshotDecoder::new(),
            file: None,
            rows: Vec::new(),
            complete_bytes: 0,
        }
    }

    /// Bytes that were received and are not durable yet.
    pub fn pending_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, SlotSnapshotFileWriter::len)
    }

    /// Accepts exactly one chunk and calls `on_entry` with its entries. Returns the snapshot's slot when this
    /// was the last chunk of the snapshot, else `None`.
    ///
    /// # Errors
    /// When the chunk is not the next one of its snapshot, or cannot be stored. The entries of this snapshot
    /// that were already passed to `on_entry` are then invalid.
    pub fn push_chunk(
        &mut self,
        chunk: &[u8],
        on_entry: impl FnMut(&SlotSnapshotStamp, Entry<'_>),
    ) -> Result<Option<SlotSnapshotOf>, ReceiveError> {
        // Create the file before the decoder accepts anything, because a slot snapshot that lacks its first
        // chunk must not be stored.
        if self.file.is_none() {
            let file = self.manifest.create_file()?;
            self.complete_bytes = file.len();
            self.file = Some(file);
        }
        let header = match self.decoder.push_chunk(chunk, on_entry) {
            Ok(header) if header.chunk_length() == chunk.len() as u64 => header,
            outcome => {
                let of = self.decoder.stamp().map(SlotSnapshotStamp::of);
                self.abandon_snapshot();
                let source =
                    outcome.err().unwrap_or(SlotSnapshotError::Order("unexpected bytes follow the chunk"));
                return Err(ReceiveError::Chunk { of, source });
            }
        };
        let file = self.file.as_mut().expect("it was created above");
        if let Err(error) = file.append(chunk) {
            self.file = None;
            self.rows = Vec::new();
            self.decoder.restart();
            return Err(error.into());
        }
        if !header.last {
            return Ok(None);
        }
        let of = header.stamp.of();
        let begin = self.complete_bytes;
        let end = file.len();
        self.rows
            .push((of, SlotSnapshotRow::new(&header.stamp, file.number(), begin, end - begin, header.keys)));
        self.complete_bytes = end;
        self.decoder.restart();
        Ok(Some(of))
    }

    /// Drops the incomplete slot snapshot, because the sender restarts that snapshot or has disconnected.
    pub fn abandon_snapshot(&mut self) {
        if self.decoder.stamp().is_some() {
            self.decoder.restart();
            if let Some(file) = &mut self.file {
                file.truncate(self.complete_bytes);
            }
        }
    }

    /// Makes all complete slot snapshots durable, and drops an incomplete one.
    ///
    /// # Errors
    /// When the snapshots cannot be made durable.
    pub fn make_durable(&mut self) -> Result<(), ReceiveError> {
        self.abandon_snapshot();
        let rows = std::mem::take(&mut self.rows);
        if let Some(mut file) = self.file.take()
            && !rows.is_empty()
        {
            file.sync()?;
            let number = file.number();
            file.publish()?;
            self.manifest.commit(&rows, number)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::{Epoch, Lsn, ShardId, SlotId, SlotSequence};

    use super::*;
    use crate::checkpoint::manifest;
    use crate::checkpoint::slot_snapshot_format::{
        CHUNK_RAW_TARGET, ChunkHeader, Compression, SlotSnapshotBuilder, SlotSnapshotKind,
    };
    use crate::data_dir::DataDir;

    fn chunks(slot: u16, size: usize) -> Vec<Vec<u8>> {
        let mut builder = SlotSnapshotBuilder::new(Compression::None);
        builder.begin(SlotSnapshotStamp {
            kind: SlotSnapshotKind::Slot,
            shard: ShardId([7; 20]),
            slot: SlotId::new(slot).unwrap(),
            epoch: Epoch(1),
            sequence: SlotSequence(5),
            lsn: Lsn(6),
            value_version: 1,
        });
        builder.push(b"key", None, &vec![slot as u8; size]);
        let (_, mut snapshot, _) = builder.finish();
        let mut chunks = Vec::new();
        while !snapshot.is_empty() {
            let (chunk, rest) =
                snapshot.split_at(ChunkHeader::decode(snapshot).unwrap().chunk_length() as usize);
            chunks.push(chunk.to_vec());
            snapshot = rest;
        }
        chunks
    }

    fn receive(receiver: &mut SlotSnapshotReceiver, chunks: &[Vec<u8>]) -> Option<SlotSnapshotOf> {
        chunks.iter().map(|chunk| receiver.push_chunk(chunk, |_, _| {}).unwrap()).last().flatten()
    }

    #[test]
    fn complete_snapshots_survive_an_interrupted_copy() {
        let temp = tempfile::tempdir().unwrap();
        let dir = std::sync::Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let open = Arc::new(Manifest::open(dir.clone()).unwrap());
        let (one, two, three) = (chunks(1, 10), chunks(2, 3 * CHUNK_RAW_TARGET), chunks(3, 10));
        let mut receiver = SlotSnapshotReceiver::new(open.clone());
        assert_eq!(receive(&mut receiver, &one), Some(SlotSnapshotOf::Slot(SlotId::new(1).unwrap())));
        assert_eq!(receive(&mut receiver, &two[..2]), None);
        assert!(receiver.pending_bytes() > 2 << 20);
        receiver.make_durable().unwrap();
        let slots = |manifest: &Manifest| manifest.rows().rows.into_keys().collect::<Vec<_>>();
        assert_eq!(slots(&open), [SlotSnapshotOf::Slot(SlotId::new(1).unwrap())]);
        // The remaining slot snapshots; one of them is interrupted and begun anew in the middle of the file.
        receive(&mut receiver, &three);
        receive(&mut receiver, &two[..1]);
        receiver.abandon_snapshot();
        receive(&mut receiver, &two);
        receiver.make_durable().unwrap();
        let rows = open.rows();
        assert_eq!(rows.rows.len(), 3);
        drop((receiver, open));
        assert_eq!(Manifest::open(dir.clone()).unwrap().rows(), rows);
        assert_eq!(manifest::scan(&dir.snapshots(), 1).unwrap().rows, rows.rows);
    }

    #[test]
    fn a_refused_first_chunk_leaves_the_snapshots_before_it() {
        let temp = tempfile::tempdir().unwrap();
        let dir = std::sync::Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let open = Arc::new(Manifest::open(dir.clone()).unwrap());
        let (one, two) = (chunks(1, 10), chunks(2, 3 * CHUNK_RAW_TARGET));
        let mut receiver = SlotSnapshotReceiver::new(open.clone());
        receive(&mut receiver, &one);
        let mut longer = two[0].clone();
        longer.push(0);
        for wrong in [&longer, &two[1]] {
            receiver.push_chunk(wrong, |_, _| {}).unwrap_err();
        }
        receive(&mut receiver, &two);
        receiver.make_durable().unwrap();
        assert_eq!(open.rows().rows.len(), 2);
        assert_eq!(manifest::scan(&dir.snapshots(), 1).unwrap().rows, open.rows().rows);
    }

    #[test]
    fn a_damaged_or_foreign_chunk_discards_only_its_snapshot() {
        let temp = tempfile::tempdir().unwrap();
        let dir = std::sync::Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let open = Arc::new(Manifest::open(dir.clone()).unwrap());
        let (one, two) = (chunks(1, 10), chunks(2, 3 * CHUNK_RAW_TARGET));
        let mut receiver = SlotSnapshotReceiver::new(open.clone());
        receive(&mut receiver, &one);
        let mut damaged = two[1].clone();
        damaged[500] ^= 1;
        let mut longer = two[1].clone();
        longer.push(0);
        for wrong in [&damaged, &longer, &two[2], &one[0]] {
            receive(&mut receiver, &two[..1]);
            let error = receiver.push_chunk(wrong, |_, _| {}).unwrap_err();
            assert!(matches!(error, ReceiveError::Chunk { .. }), "{error}");
        }
        receive(&mut receiver, &two);
        receiver.make_durable().unwrap();
        assert_eq!(manifest::scan(&dir.snapshots(), 1).unwrap().rows, open.rows().rows);
        assert_eq!(open.rows().rows.len(), 2);
    }
}
