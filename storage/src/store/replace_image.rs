//! Replaces a damaged slot image that was found at startup with one from another member of the shard. That
//! member's log has advanced meanwhile, so the member makes an image of a past state of the slot, namely a
//! state that the damaged node's log reaches.

use holdfast_ids::{Lsn, SlotId};

use super::full_copy::CopyError;
use super::state::Store;
use super::truncate::RebuildError;
use crate::checkpoint::image_files::ChunkPlace;
use crate::checkpoint::image_format::{ChunkHeader, Compression, ImageBuilder, ImageKind};
use crate::checkpoint::slot_images::{LoadIntoSlots, SlotImages};
use crate::log::AppendError;
use crate::node_state::ImageOf;
use crate::platform::memory::available_memory_bytes;
use crate::repair::check_images::check_image;
use crate::slots::Slots;

/// Largest slot, in bytes of memory, of which a past state is made. It is a second copy of the slot.
const PAST_SLOT_BYTES_MAX: u64 = 256 << 20;

/// Why an image was not made, or not taken.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceImageError {
    /// The node lacks the slot's past state, or the memory to make it.
    #[error("{0}")]
    Unavailable(&'static str),
    /// The image is not one of this slot between the damaged image and the log's end.
    #[error("the image does not fit this node's log")]
    Unfit,
    /// The slot's image or records cannot be read.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    /// The image is damaged, or cannot be stored.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The log cannot be synced.
    #[error(transparent)]
    Log(#[from] AppendError),
}

impl Store {
    /// The chunks of an image of a slot with its committed records below `end`. May wait for the disk. The
    /// result is void if the log was truncated meanwhile.
    ///
    /// # Errors
    /// When a checkpoint has replaced that state by a newer one, or the slot is too large.
    pub fn past_image(&self, id: SlotId, end: Lsn) -> Result<Vec<Vec<u8>>, ReplaceImageError> {
        let refuse = |why| Err(ReplaceImageError::Unavailable(why));
        let positions = self.log.positions();
        let slots = Slots::default();
        // Taken before the image, which therefore covers at least this much.
        let covered = self.manifest().covered_lsn();
        let end = end.min(positions.committed_lsn()).min(positions.written_lsn());
        let bytes = self.slots.with(id, |slot| slot.memory_bytes()) as u64;
        if !self.is_complete() {
            return refuse("this node's own data are incomplete");
        } else if bytes > PAST_SLOT_BYTES_MAX.min(available_memory_bytes() / 4) {
            return refuse("the slot is too large to keep a second copy in memory");
        }
        self.load_image(id, &LoadIntoSlots(&slots))?;
        if slots.with(id, |slot| slot.newest_lsn()) > end {
            return refuse("this node's image of the slot is newer than the asking node's log");
        }
        self.log.for_each_record_of::<RebuildError>(&|slot| slot == id, covered..end, &mut |record| {
            Ok(slots.apply_record(record).map(drop)?)
        })?;
        let history = self.log.epoch_history();
        let epoch = || history.iter().rfind(|(_, start)| *start < end).map(|it| it.0).unwrap_or_default();
        let mut image = ImageBuilder::new(Compression::Lz4);
        let images = SlotImages { slots: &slots, shard: self.shard_id(), epoch: &epoch };
        let Ok(()) = images.copy::<std::convert::Infallible>(id, &mut image, &mut |_| Ok(()));
        let mut rest = image.finish().1;
        let mut chunks = Vec::new();
        while !rest.is_empty() {
            let length = ChunkHeader::decode(rest).map_err(CopyError::Header)?.chunk_length();
            let (chunk, after) = rest.split_at(length as usize);
            chunks.push(chunk.to_vec());
            rest = after;
        }
        Ok(chunks)
    }

    /// The slots whose images cannot be read, at most `count_max`. Reads all images.
    pub fn damaged_images(&self, count_max: usize) -> Vec<SlotId> {
        let rows = self.manifest().rows().rows.into_iter();
        let damaged = rows.filter(|(of, row)| {
            check_image(self.manifest(), *of, row, ChunkPlace::first_of(row), u64::MAX).is_err()
        });
        damaged.map(|(ImageOf::Slot(id), _)| id).take(count_max).collect()
    }

    /// Stores the [`Self::past_image`] of another member in place of a slot's image, durably. The slot is not
    /// loaded: a store that was opened as damaged has to be opened again.
    ///
    /// # Errors
    /// When the image is damaged, does not fit, or cannot be stored. The old image stays then.
    pub fn replace_image(&self, id: SlotId, chunks: &[Vec<u8>]) -> Result<(), ReplaceImageError> {
        let first = chunks.first().ok_or(ReplaceImageError::Unfit)?;
        let stamp = ChunkHeader::decode(first).map_err(CopyError::Header)?.stamp;
        let old = self.manifest().row(ImageOf::Slot(id)).ok_or(ReplaceImageError::Unfit)?;
        // The log may lack the records up to the old image. And after a crash the newest image is used.
        let is_new_enough = stamp.sequence >= old.sequence && stamp.freshness() >= old.freshness();
        let is_of_slot = (stamp.kind, stamp.shard, stamp.slot) == (ImageKind::Slot, self.shard_id(), id);
        if !is_of_slot || !is_new_enough || stamp.lsn > self.log.end().lsn {
            return Err(ReplaceImageError::Unfit);
        }
        // An image must not cover records that a power cut can take away.
        self.log.sync()?;
        let mut receiver = self.image_receiver();
        let mut complete = 0;
        for chunk in chunks {
            complete +=
                usize::from(receiver.push_chunk(chunk, |_, _| ()).map_err(CopyError::from)?.is_some());
        }
        if complete != 1 {
            return Err(ReplaceImageError::Unfit);
        }
        receiver.make_durable().map_err(CopyError::from)?;
        // Otherwise the new file's number would make up for a lost file in the tally.
        Ok(self.manifest().note_tally().map_err(CopyError::from)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::image_files::path_of;
    use crate::store::StoreConfig;
    use crate::store::testing::{open, set};

    #[test]
    fn a_damaged_image_is_replaced_by_a_state_between_it_and_the_end_of_the_log() {
        let (temp, id) = (tempfile::tempdir().unwrap(), SlotId::from_key(b"{a}"));
        let [ours, theirs] = ["ours", "theirs"].map(|name| temp.path().join(name));
        let written = |store: &Store, key: &str| {
            let end = set(store, key, "1");
            store.log().write_up_to(end).and_then(|()| store.log().sync()).unwrap();
            end
        };
        let store = open(&ours);
        let too_early = written(&store, "{a}1");
        written(&store, "{a}2");
        let between = written(&store, "{a}3");
        drop(store);
        holdfast_test_support::files::copy(&ours, &theirs);
        let (store, other) = (open(&ours), open(&theirs));
        store.checkpoint().unwrap();
        written(&store, "{a}4");
        written(&other, "{a}4");
        let too_late = written(&other, "{a}5");
        let (row, digest) = (store.manifest().row(ImageOf::Slot(id)).unwrap(), store.digest());
        let path = path_of(store.manifest().directory(), row.file);
        drop(store);
        holdfast_test_support::files::flip(&path, row.offset + row.length - 1);
        let error = Store::open(&ours, StoreConfig::default()).err().unwrap();
        let (store, _) = Store::open_damaged(&ours, StoreConfig::default(), &error).unwrap();
        assert_eq!(store.damaged_images(9), [id]);
        let replace = |end| store.replace_image(id, &other.past_image(id, end)?);
        for end in [too_early, too_late] {
            assert!(matches!(replace(end), Err(ReplaceImageError::Unfit)), "{end}");
        }
        let tally = store.directory().identity().images;
        replace(between).unwrap();
        assert!(!tally.reaches(store.directory().identity().images), "the tally lacks the new image");
        other.checkpoint().unwrap();
        assert!(matches!(replace(between), Err(ReplaceImageError::Unavailable(_))));
        drop(store);
        assert_eq!(open(&ours).digest(), digest);
    }
}
