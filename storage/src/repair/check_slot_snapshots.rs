//! Looks for damage in snapshot files while the node runs: in the file header, in the chunk headers, and in
//! the newest slot snapshot of each slot. The check only reads. If a snapshot was replaced during the check,
//! errors in that snapshot or in its removed file do not count as damage.

use crate::checkpoint::manifest::Manifest;
use crate::checkpoint::slot_snapshot_files::{ChunkPlace, SlotSnapshotFile, SlotSnapshotFileError};
use crate::node_state::{SlotSnapshotOf, SlotSnapshotRow};

/// Verifies the structure of a snapshot file: the file header and the chunk headers. These are needed to
/// rebuild the manifest (the index of slot snapshots).
///
/// # Errors
/// When something is damaged; the error says what and where. Errors are ignored when no slot needs the file
/// any more.
pub fn check_file(manifest: &Manifest, number: u64) -> Result<(), SlotSnapshotFileError> {
    let checked = SlotSnapshotFile::open(manifest.directory(), number).and_then(|file| {
        file.forget_cached();
        file.scan(|_, _| {})
    });
    if checked.is_err() && !manifest.needs_file(number) { Ok(()) } else { checked }
}

/// Verifies about `max_bytes` of the snapshot that `row` points to, but at least the chunk at `from`. Returns
/// the next chunk to verify; `None` at the end of the snapshot.
///
/// # Errors
/// When something is damaged; the error says what and where. Errors are ignored when the slot has a newer
/// snapshot by now.
pub fn check_snapshot(
    manifest: &Manifest,
    of: SlotSnapshotOf,
    row: &SlotSnapshotRow,
    from: ChunkPlace,
    max_bytes: u64,
) -> Result<Option<ChunkPlace>, SlotSnapshotFileError> {
    let check = |file: SlotSnapshotFile| -> Result<_, SlotSnapshotFileError> {
        let mut next = Some(from);
        let mut chunk = Vec::new();
        while let Some(place) = next
            && (place == from || place.offset - from.offset < max_bytes)
        {
            next = file.read_verified(of, row, place, &mut chunk)?;
        }
        Ok(next)
    };
    let checked = SlotSnapshotFile::open(manifest.directory(), row.file).and_then(check);
    if checked.is_err() && manifest.row(of) != Some(*row) { Ok(None) } else { checked }
}
