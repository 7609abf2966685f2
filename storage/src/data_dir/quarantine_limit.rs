//! Limits the disk space of quarantined data: the truncated tails of logs after a failover, logs that a full
//! copy replaced, and damaged segments. When the limit is exceeded, the oldest data is removed.

use std::io;
use std::path::{Path, PathBuf};

use crate::platform::files;

/// Removes the oldest entries of `folder` whose names begin with `prefix`, until all such entries together
/// take at most `bytes_max` bytes. The newest entry always stays. A missing folder counts as empty.
///
/// # Errors
/// When the operating system reports an error. Some entries may have been removed; the next call tries again.
pub(crate) fn keep_within(folder: &Path, prefix: &str, bytes_max: u64) -> io::Result<()> {
    if !files::exists(folder)? {
        return Ok(());
    }
    let mut kept = Vec::new();
    for name in files::list(folder)?.into_iter().filter(|name| name.starts_with(prefix)) {
        let path = folder.join(name);
        kept.push((files::modified_ms(&path)?, path));
    }
    kept.sort_unstable();
    let mut bytes = 0;
    for (index, (_, path)) in kept.into_iter().rev().enumerate() {
        bytes += bytes_of(&path)?;
        if index > 0 && bytes > bytes_max {
            tracing::warn!(
                path = %path.display(),
                bytes_max,
                "removing the oldest quarantined data, because they exceed their size limit (for \
                 wal/quarantine, the limit is wal-retain-size)"
            );
            files::remove_directory(&path)?;
        }
    }
    Ok(())
}

/// Bytes of all files below a directory, including subdirectories.
fn bytes_of(directory: &Path) -> io::Result<u64> {
    let paths = files::list(directory)?.into_iter().map(|name| directory.join(name));
    paths
        .map(|path: PathBuf| if files::is_directory(&path)? { bytes_of(&path) } else { length_of(&path) })
        .sum()
}

fn length_of(path: &Path) -> io::Result<u64> {
    files::open_read(path)?.len()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn the_oldest_are_removed_until_the_rest_fits_and_the_newest_always_stays() {
        let temp = tempfile::tempdir().unwrap();
        let folder = temp.path().join("quarantine");
        keep_within(&folder, "", 0).unwrap();
        let now = SystemTime::now();
        // The order of the names differs from the order of their ages.
        for (name, age_s, bytes) in
            [("a", 10, 700), ("b", 40, 10), ("c", 20, 500), ("d", 30, 100), ("other", 50, 9)]
        {
            let path = folder.join(name);
            fs::create_dir_all(path.join("inner")).unwrap();
            fs::write(path.join("inner/1.wal"), vec![1; bytes - 5]).unwrap();
            fs::write(path.join("2.wal"), [1; 5]).unwrap();
            let time = fs::FileTimes::new().set_modified(now - Duration::from_secs(age_s));
            fs::File::open(&path).unwrap().set_times(time).unwrap();
        }
        let left = || {
            let mut names = files::list(&folder).unwrap();
            names.sort();
            names.concat()
        };
        keep_within(&folder, "", 2000).unwrap();
        assert_eq!(left(), "abcdother");
        keep_within(&folder, "", 1300).unwrap();
        assert_eq!(left(), "acd");
        keep_within(&folder, "x", 0).unwrap();
        assert_eq!(left(), "acd");
        keep_within(&folder, "", 0).unwrap();
        assert_eq!(left(), "a");
    }
}
