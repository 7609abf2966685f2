//! Loads slot images: either those of all slots on several threads, or the image of one slot. Every chunk is
//! verified before its entries are used, and each image must be exactly the one that the manifest names.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use holdfast_ids::SlotId;

use crate::checkpoint::image_files::{ImageFile, ImageFileError};
use crate::checkpoint::image_format::{Entry, ImageDecoder, ImageStamp};
use crate::checkpoint::manifest::Manifest;
use crate::node_state::{ImageOf, ImageRow};
use crate::platform::locks::Mutex;
use crate::platform::threads;
use crate::types::value_format;

/// Receives the loaded images. The calls for one slot come from one thread, in order; different slots may be
/// loaded by different threads.
pub trait ImageVisitor: Sync {
    /// Called at the start of a slot's image, which has `keys` keys. Discard anything loaded for the slot
    /// before.
    fn on_image(&self, stamp: &ImageStamp, keys: u64);

    /// One key of the image.
    ///
    /// # Errors
    /// When the visitor cannot use the value; loading ends then.
    fn on_entry(&self, stamp: &ImageStamp, entry: Entry<'_>) -> Result<(), String>;

    /// The slot's image is complete.
    fn on_end(&self, _stamp: &ImageStamp) {}
}

/// Why loading ended early. Some slots may have been loaded then, others not.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A file cannot be read, or an image in it is damaged.
    #[error(transparent)]
    File(#[from] ImageFileError),
    /// The image is undamaged, but the visitor refused a value.
    #[error("image of {of} in {path} at offset {offset}: key {key:?}: {reason}")]
    Entry {
        /// The slot of the image.
        of: ImageOf,
        /// The image file.
        path: String,
        /// Where the image begins.
        offset: u64,
        /// The key, with special bytes escaped.
        key: String,
        /// The visitor's reason.
        reason: String,
        /// The value has a type that only a later version knows.
        is_newer: bool,
    },
    /// A thread could not be started.
    #[error("start a thread to load images: {0}")]
    Thread(std::io::Error),
}

impl LoadError {
    /// Whether a later version has written the image. That is no damage.
    pub fn is_newer(&self) -> bool {
        match self {
            Self::File(error) => error.is_newer(),
            Self::Entry { is_newer, .. } => *is_newer,
            Self::Thread(_) => false,
        }
    }
}

/// Stats of a load.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LoadReport {
    /// Number of slots with an image.
    pub slots: u64,
    /// Number of keys in these images.
    pub keys: u64,
    /// Number of bytes read.
    pub bytes: u64,
}

/// Loads the images of all slots on `threads` threads.
///
/// # Errors
/// At the first image that is damaged, or has a value that the visitor refuses.
pub fn load_all(
    manifest: &Manifest,
    threads: usize,
    visitor: &impl ImageVisitor,
) -> Result<LoadReport, LoadError> {
    load_some(manifest, |_| true, threads, visitor)
}

/// As [`load_all`], for the slots that `is_wanted` chooses.
pub(crate) fn load_some(
    manifest: &Manifest,
    is_wanted: impl Fn(SlotId) -> bool,
    threads: usize,
    visitor: &impl ImageVisitor,
) -> Result<LoadReport, LoadError> {
    let mut rows: Vec<(ImageOf, ImageRow)> = manifest.rows().rows.into_iter().collect();
    rows.retain(|(ImageOf::Slot(id), _)| is_wanted(*id));
    // In the order on disk, so that all threads together read the files from front to back.
    rows.sort_unstable_by_key(|(_, row)| (row.file, row.offset));
    let next = AtomicUsize::new(0);
    let failed = AtomicBool::new(false);
    let failure = Mutex::new(None);
    let total = Mutex::new(LoadReport::default());
    let work = || {
        let mut loader = Loader::default();
        while !failed.load(Ordering::Relaxed)
            && let Some((of, row)) = rows.get(next.fetch_add(1, Ordering::Relaxed))
        {
            if let Err(error) = loader.load(manifest, *of, row, visitor) {
                failed.store(true, Ordering::Relaxed);
                failure.lock().get_or_insert(error);
            }
        }
        let mut total = total.lock();
        total.slots += loader.report.slots;
        total.keys += loader.report.keys;
        total.bytes += loader.report.bytes;
    };
    threads::run_in_parallel("load-images", threads.clamp(1, rows.len().max(1)), &work)
        .map_err(LoadError::Thread)?;
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(total.into_inner()),
    }
}

/// Loads the newest image of one slot; `false` when it has none.
///
/// # Errors
/// When the image is damaged, or the visitor refuses a value.
pub fn load_one(manifest: &Manifest, of: ImageOf, visitor: &impl ImageVisitor) -> Result<bool, LoadError> {
    match manifest.row(of) {
        None => Ok(false),
        Some(row) => Loader::default().load(manifest, of, &row, visitor).map(|()| true),
    }
}

#[derive(Default)]
struct Loader {
    file: Option<(u64, ImageFile)>,
    decoder: ImageDecoder,
    chunk: Vec<u8>,
    report: LoadReport,
}

impl Loader {
    fn load(
        &mut self,
        manifest: &Manifest,
        of: ImageOf,
        row: &ImageRow,
        visitor: &impl ImageVisitor,
    ) -> Result<(), LoadError> {
        let file = match self.file.take() {
            Some((number, file)) if number == row.file => file,
            _ => ImageFile::open(manifest.directory(), row.file)?,
        };
        self.decoder.restart();
        let mut offset = row.offset;
        for index in 0u32.. {
            let header = file.read_chunk(offset, &mut self.chunk)?;
            let damaged = |source| file.damaged(offset, Some(of), source);
            row.check_chunk(of, index, &header).map_err(damaged)?;
            if index == 0 {
                visitor.on_image(&header.stamp, row.keys);
            }
            let mut refused = None;
            self.decoder
                .push_chunk(&self.chunk, |stamp, entry| {
                    if refused.is_none()
                        && let Err(reason) = visitor.on_entry(stamp, entry)
                    {
                        refused = Some((
                            entry.key.escape_ascii().to_string(),
                            reason,
                            value_format::is_newer(entry.value),
                        ));
                    }
                })
                .map_err(damaged)?;
            if let Some((key, reason, is_newer)) = refused {
                let path = file.path().display().to_string();
                return Err(LoadError::Entry { of, path, offset: row.offset, key, reason, is_newer });
            }
            offset += header.chunk_length();
            if header.last {
                visitor.on_end(&header.stamp);
                break;
            }
        }
        self.report.slots += 1;
        self.report.keys += row.keys;
        self.report.bytes += offset - row.offset;
        self.file = Some((row.file, file));
        Ok(())
    }
}
