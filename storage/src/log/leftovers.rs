//! Files in a log's directory that are not needed the next time that the log is opened.

use std::io;
use std::path::Path;

use super::reserve::RESERVE;
use super::segment::{NEW_SUFFIX, REPAIR_SUFFIX, SPARE_SUFFIX};
use crate::platform::files;

/// Removes the leftover files of an earlier run: partly created segments, partly repaired segments, and
/// spares (old segments kept for reuse). A spare must not be reused, because it may be a segment whose
/// renaming was lost in a power cut. Its records would then be valid at exactly the LSNs that this run writes
/// next, so recovery could bring them back.
pub(super) fn remove_leftovers(directory: &Path) -> io::Result<()> {
    let is_left_over =
        |name: &String| [NEW_SUFFIX, REPAIR_SUFFIX, SPARE_SUFFIX].iter().any(|end| name.ends_with(end));
    for name in files::list(directory)?.iter().filter(|name| is_left_over(name)) {
        files::remove_file(&directory.join(name))?;
    }
    Ok(())
}

/// Frees all disk space that the log in `directory` can do without, including its reserve, so that a node can
/// start on a full disk. The log must not be open. It completes its reserve again as soon as it can.
///
/// # Errors
/// When a file cannot be removed.
pub(crate) fn free_space_for_start(directory: &Path) -> io::Result<()> {
    remove_leftovers(directory)?;
    let reserve = directory.join(RESERVE);
    if files::exists(&reserve)? { files::remove_file(&reserve) } else { Ok(()) }
}
