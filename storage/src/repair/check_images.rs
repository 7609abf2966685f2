//! Looks for damage in image files while the node runs: in the file header, in the chunk headers, and in the
//! newest slot image of each slot. The check only reads. If an image was replaced during the check, errors in
//! that image or in its removed file do not count as damage.

use crate::checkpoint::image_files::{ChunkPlace, ImageFile, ImageFileError};
use crate::checkpoint::manifest::Manifest;
use crate::node_state::{ImageOf, ImageRow};

/// Verifies the frame of an image file: its header and its chunks' headers. A rebuild of the manifest depends
/// on them.
///
/// # Errors
/// When something is damaged; the error says what and where. Errors are ignored when no slot needs the file
/// any more.
pub fn check_file(manifest: &Manifest, number: u64) -> Result<(), ImageFileError> {
    let checked = ImageFile::open(manifest.directory(), number).and_then(|file| {
        file.forget_cached();
        file.scan(|_, _| {})
    });
    if checked.is_err() && !manifest.needs_file(number) { Ok(()) } else { checked }
}

/// Verifies about `max_bytes` of the image that `row` points to, but at least the chunk at `from`. Returns
/// the next chunk to verify; `None` at the end of the image.
///
/// # Errors
/// When something is damaged; the error says what and where. Errors are ignored when the slot has a newer
/// image by now.
pub fn check_image(
    manifest: &Manifest,
    of: ImageOf,
    row: &ImageRow,
    from: ChunkPlace,
    max_bytes: u64,
) -> Result<Option<ChunkPlace>, ImageFileError> {
    let check = |file: ImageFile| -> Result<_, ImageFileError> {
        let mut next = Some(from);
        let mut chunk = Vec::new();
        while let Some(place) = next
            && (place == from || place.offset - from.offset < max_bytes)
        {
            next = file.read_verified(of, row, place, &mut chunk)?;
        }
        Ok(next)
    };
    let checked = ImageFile::open(manifest.directory(), row.file).and_then(check);
    if checked.is_err() && manifest.row(of) != Some(*row) { Ok(None) } else { checked }
}
