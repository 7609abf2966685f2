//! The file that says that a node's data may not fit into its memory.
//!
//! A value of `maxdata` that is stored for all nodes becomes known only after the data are loaded. This file
//! makes the next start move data to cold files while it loads them.

use std::io;
use std::path::Path;

use crate::platform::files;

const NAME: &str = "has-maxdata";
const TEXT: &str =
    "This node runs with maxdata. This file makes it use cold files while it loads its data.\n";

/// Whether the data directory `root` has the file.
///
/// # Errors
/// When the operating system reports an error.
pub fn exists(root: &Path) -> io::Result<bool> {
    files::exists(&root.join(NAME))
}

/// Creates the file durably, or removes it.
///
/// # Errors
/// When the operating system reports an error.
pub fn set(root: &Path, is_wanted: bool) -> io::Result<()> {
    match (exists(root)?, is_wanted) {
        (false, true) => files::replace(root, NAME, TEXT.as_bytes()),
        (true, false) => files::remove_file(&root.join(NAME)),
        (true, true) | (false, false) => Ok(()),
    }
}
