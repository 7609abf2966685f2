//! Facts about the machine and the process: boot id, process id.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[cfg(feature = "simulation")]
use super::simulation;

/// The 128-bit id of the current boot of the machine, mixed with the identity of a data directory. The id
/// changes with every boot, and therefore with every power cut. It also changes when the directory is copied,
/// because files that were being written during the copy may be incomplete.
///
/// # Errors
/// When the operating system reports an error.
pub fn boot_id(directory: &Path) -> io::Result<[u8; 16]> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = simulation::disk::of(directory) {
        return Ok(disk.boot_id());
    }
    let text = std::fs::read("/proc/sys/kernel/random/boot_id")?;
    let mut id = [0; 16];
    let digits = text.iter().filter_map(|&byte| (byte as char).to_digit(16));
    for (place, digit) in digits.take(32).enumerate() {
        if let Some(byte) = id.get_mut(place / 2) {
            *byte = *byte << 4 | digit as u8;
        }
    }
    // Use the creation time too, where the file system records it: a directory that replaces a removed one
    // often gets the same inode number.
    let metadata = std::fs::metadata(directory)?;
    let made = metadata.created().ok().and_then(|made| made.duration_since(std::time::UNIX_EPOCH).ok());
    let of_directory = u128::from(metadata.ino()) ^ (made.unwrap_or_default().as_nanos() << 64);
    id.iter_mut().zip(of_directory.to_le_bytes()).for_each(|(byte, other)| *byte ^= other);
    Ok(id)
}

/// As [`boot_id`], given the directory of a log, which is inside its node's data directory.
///
/// # Errors
/// When the operating system reports an error.
pub fn boot_id_of_log(log: &Path) -> io::Result<[u8; 16]> {
    #[cfg(feature = "simulation")]
    if simulation::disk::of(log).is_some() {
        return boot_id(log);
    }
    let log = std::fs::canonicalize(log)?;
    boot_id(log.parent().unwrap_or(&log))
}

/// This process's id; always 1 in a simulated world.
pub fn process_id() -> u32 {
    #[cfg(feature = "simulation")]
    if simulation::world().is_some() {
        return 1;
    }
    std::process::id()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_directory_in_the_place_of_a_removed_one_has_another_boot_id() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let ids = [(); 2].map(|()| {
            std::fs::create_dir(&path).unwrap();
            let id = super::boot_id(&path).unwrap();
            assert_eq!(super::boot_id(&path).unwrap(), id);
            std::fs::remove_dir(&path).unwrap();
            // File timestamps have a resolution of some milliseconds.
            std::thread::sleep(std::time::Duration::from_millis(20));
            id
        });
        assert_ne!(ids[0], ids[1]);
    }
}
