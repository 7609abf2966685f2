//! Checks a value of `maxdata` against the node's disk and data.

use std::path::Path;

use holdfast_ids::{FormatLevel, UPGRADE_UNFINISHED};
use holdfast_storage::platform::files;
use holdfast_storage::platform::memory::available_memory_bytes;
use holdfast_storage::types::cold;

use super::Node;
use crate::config::Config;
use crate::health::report::human_bytes;

/// The disk holds the cold files, the slot snapshots, during a checkpoint their successors, and the log. If a
/// checkpoint does not fit, the log fills the disk, and then even pops are refused.
const DISK_PER_MAXDATA: u64 = 4;

/// Checks that the disk of `directory` is large enough for `maxdata`. It compares the size of the disk and
/// not its free space, so that a disk that has filled up does not prevent a start.
///
/// # Errors
/// What is wrong, and what to do.
pub fn check_disk(directory: &Path, maxdata: u64) -> Result<(), String> {
    // At the first start, the directory may not exist yet.
    let size = directory.ancestors().chain([Path::new(".")]).find_map(|path| files::disk_bytes(path).ok());
    match size.filter(|size| *size / DISK_PER_MAXDATA < maxdata) {
        Some(size) => Err(format!(
            "maxdata {} needs a disk of at least {}, but the disk of {} has {}: lower maxdata, or use a larger disk. Five times maxdata is recommended",
            human_bytes(maxdata),
            human_bytes(maxdata.saturating_mul(DISK_PER_MAXDATA)),
            directory.display(),
            human_bytes(size)
        )),
        None => Ok(()),
    }
}

impl Node {
    /// Whether the cold data could be read back into memory under this configuration.
    pub fn has_memory_for_cold_data(&self, config: &Config) -> bool {
        let cold_bytes = cold::store().data_bytes();
        cold_bytes == 0
            || (config.maxmemory == 0 || self.all_data_bytes() <= config.maxmemory)
                && cold_bytes <= available_memory_bytes() / 2
    }

    /// Checks a change of the configuration at run time.
    ///
    /// # Errors
    /// Why the new value of `maxdata` is refused.
    pub fn check_maxdata(&self, old: &Config, new: &Config) -> Result<(), String> {
        if new.maxdata == old.maxdata {
            Ok(())
        } else if new.maxdata == 0 && !self.has_memory_for_cold_data(new) {
            Err(format!(
                "maxdata cannot be switched off, because the data ({}) do not fit into memory: delete data, or raise maxmemory first",
                human_bytes(self.all_data_bytes())
            ))
        } else if new.maxdata > 0 && self.store.slots().format_level() < FormatLevel::MAXDATA {
            Err(UPGRADE_UNFINISHED.to_owned())
        } else {
            check_disk(self.store.directory().root(), new.maxdata)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_must_have_room_for_the_log_beside_three_copies_of_the_data() {
        let directory = Path::new(".");
        let size = files::disk_bytes(directory).unwrap();
        assert!(check_disk(directory, size / 3).is_err() && check_disk(directory, size / 5).is_ok());
    }
}
