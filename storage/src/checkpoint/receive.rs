//! Stores slot images from another node (a full copy, a migrated slot, a backup) in this node's image files.
//! Each chunk is verified and stored unchanged. If the copy is interrupted, images that are already durable
//! need not be sent again.
//!
//! Unlike a checkpoint pass, this module does not check that the log covers the images, because the caller
//! starts a log that continues from them.

use std::sync::Arc;

use crate::checkpoint::image_files::{ImageFileError, ImageFileWriter};
use crate::checkpoint::image_format::{Entry, ImageDecoder, ImageError, ImageStamp};
use crate::checkpoint::manifest::{Manifest, ManifestError};
use crate::node_state::{ImageOf, ImageRow};

/// Why an image was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The chunk is damaged or out of order. The partly received image is dropped; earlier images stay.
    #[error("received image{}: {source}", of.map(|of| format!(" of {of}")).unwrap_or_default())]
    Chunk {
        /// The slot of the image, when it is known.
        of: Option<ImageOf>,
        /// The fault in the chunk.
        source: ImageError,
    },
    /// The images could not be stored. Those since the last [`ImageReceiver::make_durable`] are lost.
    #[error(transparent)]
    File(#[from] ImageFileError),
    /// The manifest could not be made durable.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
}

/// Receives images, one after the other.
pub struct ImageReceiver {
    manifest: Arc<Manifest>,
    decoder: ImageDecoder,
    file: Option<ImageFileWriter>,
    rows: Vec<(ImageOf, ImageRow)>,
    /// Where the complete images in the file end, and the one that is being received begins.
    complete_bytes: u64,
}

impl ImageReceiver {
    /// A receiver that adds the images to `manifest`.
    pub fn new(manifest: Arc<Manifest>) -> Self {
        Self { manifest, decoder: ImageDecoder::new(), file: None, rows: Vec::new(), complete_bytes: 0 }
    }

    /// Bytes that were received and are not durable yet.
    pub fn pending_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, ImageFileWriter::len)
    }

    /// Accepts exactly one chunk and calls `on_entry` with its entries. Returns the image's slot when this
    /// was the last chunk of the image, else `None`.
    ///
    /// # Errors
    /// When the chunk is not the next one of its image, or cannot be stored. The entries of this image that
    /// `on_entry` got are void then.
    pub fn push_chunk(
        &mut self,
        chunk: &[u8],
        on_entry: impl FnMut(&ImageStamp, Entry<'_>),
    ) -> Result<Option<ImageOf>, ReceiveError> {
        // Created before the decoder accepts anything: an image that lacks its first chunk must not be
        // stored.
        if self.file.is_none() {
            let file = self.manifest.create_file()?;
            self.complete_bytes = file.len();
            self.file = Some(file);
        }
        let header = match self.decoder.push_chunk(chunk, on_entry) {
            Ok(header) if header.chunk_length() == chunk.len() as u64 => header,
            outcome => {
                let of = self.decoder.stamp().map(ImageStamp::of);
                self.abandon_image();
                let source = outcome.err().unwrap_or(ImageError::Order("bytes follow the chunk"));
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
        self.rows.push((of, ImageRow::new(&header.stamp, file.number(), begin, end - begin, header.keys)));
        self.complete_bytes = end;
        self.decoder.restart();
        Ok(Some(of))
    }

    /// Drops the image that is not complete, because the sender begins it anew, or has disconnected.
    pub fn abandon_image(&mut self) {
        if self.decoder.stamp().is_some() {
            self.decoder.restart();
            if let Some(file) = &mut self.file {
                file.truncate(self.complete_bytes);
            }
        }
    }

    /// Makes all complete images durable, and drops an incomplete one.
    ///
    /// # Errors
    /// When they cannot be made durable.
    pub fn make_durable(&mut self) -> Result<(), ReceiveError> {
        self.abandon_image();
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
    use crate::checkpoint::image_format::{
        CHUNK_RAW_TARGET, ChunkHeader, Compression, ImageBuilder, ImageKind,
    };
    use crate::checkpoint::manifest;
    use crate::data_dir::DataDir;

    fn chunks(slot: u16, size: usize) -> Vec<Vec<u8>> {
        let mut builder = ImageBuilder::new(Compression::None);
        builder.begin(ImageStamp {
            kind: ImageKind::Slot,
            shard: ShardId([7; 20]),
            slot: SlotId::new(slot).unwrap(),
            epoch: Epoch(1),
            sequence: SlotSequence(5),
            lsn: Lsn(6),
            value_version: 1,
        });
        builder.push(b"key", None, &vec![slot as u8; size]);
        let (_, mut image, _) = builder.finish();
        let mut chunks = Vec::new();
        while !image.is_empty() {
            let (chunk, rest) = image.split_at(ChunkHeader::decode(image).unwrap().chunk_length() as usize);
            chunks.push(chunk.to_vec());
            image = rest;
        }
        chunks
    }

    fn receive(receiver: &mut ImageReceiver, chunks: &[Vec<u8>]) -> Option<ImageOf> {
        chunks.iter().map(|chunk| receiver.push_chunk(chunk, |_, _| {}).unwrap()).last().flatten()
    }

    #[test]
    fn complete_images_survive_an_interrupted_copy() {
        let temp = tempfile::tempdir().unwrap();
        let dir = std::sync::Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let open = Arc::new(Manifest::open(dir.clone()).unwrap());
        let (one, two, three) = (chunks(1, 10), chunks(2, 3 * CHUNK_RAW_TARGET), chunks(3, 10));
        let mut receiver = ImageReceiver::new(open.clone());
        assert_eq!(receive(&mut receiver, &one), Some(ImageOf::Slot(SlotId::new(1).unwrap())));
        assert_eq!(receive(&mut receiver, &two[..2]), None);
        assert!(receiver.pending_bytes() > 2 << 20);
        receiver.make_durable().unwrap();
        let slots = |manifest: &Manifest| manifest.rows().rows.into_keys().collect::<Vec<_>>();
        assert_eq!(slots(&open), [ImageOf::Slot(SlotId::new(1).unwrap())]);
        // The remaining images; one of them is interrupted and begun anew in the middle of the file.
        receive(&mut receiver, &three);
        receive(&mut receiver, &two[..1]);
        receiver.abandon_image();
        receive(&mut receiver, &two);
        receiver.make_durable().unwrap();
        let rows = open.rows();
        assert_eq!(rows.rows.len(), 3);
        drop((receiver, open));
        assert_eq!(Manifest::open(dir.clone()).unwrap().rows(), rows);
        assert_eq!(manifest::scan(&dir.images(), 1).unwrap().rows, rows.rows);
    }

    #[test]
    fn a_refused_first_chunk_leaves_the_images_before_it() {
        let temp = tempfile::tempdir().unwrap();
        let dir = std::sync::Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let open = Arc::new(Manifest::open(dir.clone()).unwrap());
        let (one, two) = (chunks(1, 10), chunks(2, 3 * CHUNK_RAW_TARGET));
        let mut receiver = ImageReceiver::new(open.clone());
        receive(&mut receiver, &one);
        let mut longer = two[0].clone();
        longer.push(0);
        for wrong in [&longer, &two[1]] {
            receiver.push_chunk(wrong, |_, _| {}).unwrap_err();
        }
        receive(&mut receiver, &two);
        receiver.make_durable().unwrap();
        assert_eq!(open.rows().rows.len(), 2);
        assert_eq!(manifest::scan(&dir.images(), 1).unwrap().rows, open.rows().rows);
    }

    #[test]
    fn a_damaged_or_foreign_chunk_discards_only_its_image() {
        let temp = tempfile::tempdir().unwrap();
        let dir = std::sync::Arc::new(DataDir::open_or_create(temp.path(), None).unwrap());
        let open = Arc::new(Manifest::open(dir.clone()).unwrap());
        let (one, two) = (chunks(1, 10), chunks(2, 3 * CHUNK_RAW_TARGET));
        let mut receiver = ImageReceiver::new(open.clone());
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
        assert_eq!(manifest::scan(&dir.images(), 1).unwrap().rows, open.rows().rows);
        assert_eq!(open.rows().rows.len(), 2);
    }
}
