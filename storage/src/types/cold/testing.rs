//! What tests of cold data share.

use super::store::{Cooling, store};

/// Cooling with the sizes that a node uses.
pub(crate) const ON: Cooling = Cooling::On { maxdata: 1, free_bytes_min: 0 };

/// Makes the cold store of this thread use a new directory.
pub(crate) fn cool(cooling: Cooling) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    store().set_directory(directory.path());
    store().set_cooling(cooling);
    directory
}
