//! Files and directories. In a simulated world, files below `/simulated/` are in memory
//! (`simulation/disk.rs`).

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

#[cfg(feature = "simulation")]
use super::simulation::disk::{self, Open};
use crate::platform::locks::may_wait_for_disk;
use crate::platform::write_out;

#[derive(Debug)]
enum Backend {
    Real(std::fs::File),
    #[cfg(feature = "simulation")]
    Simulated(disk::File),
}

/// An open file, read and written at given offsets.
#[derive(Debug)]
pub struct File {
    backend: Backend,
    /// The path under which the file was opened. It decides which faults of a test apply to the file.
    #[cfg(test)]
    path: std::path::PathBuf,
}

impl File {
    fn new(backend: Backend, path: &Path) -> Self {
        #[cfg(not(test))]
        let _ = path;
        Self {
            backend,
            #[cfg(test)]
            path: path.to_owned(),
        }
    }

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// When the operating system reports an error; some of the bytes may have been written.
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        may_wait_for_disk();
        #[cfg(test)]
        faults::check(&self.path, faults::Operation::Write)?;
        match &self.backend {
            Backend::Real(file) => file.write_all_at(bytes, offset),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.write_all_at(bytes, offset),
        }
    }

    /// Reads exactly `bytes.len()` bytes at `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` when the file ends earlier, otherwise any error of the operating system.
    pub fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        may_wait_for_disk();
        match &self.backend {
            Backend::Real(file) => file.read_exact_at(bytes, offset),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) if file.read_at(bytes, offset)? < bytes.len() => {
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            #[cfg(feature = "simulation")]
            Backend::Simulated(_) => Ok(()),
        }
    }

    /// Reads exactly `bytes.len()` bytes at `offset`, if they are all in the kernel's page cache. Returns
    /// `false` in any other case, also after an error, which [`Self::read_exact_at`] then reports.
    pub fn try_read_cached(&self, bytes: &mut [u8], offset: u64) -> bool {
        match &self.backend {
            Backend::Real(file) => {
                let (length, buffers) = (bytes.len(), &mut [io::IoSliceMut::new(bytes)]);
                rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT) == Ok(length)
            }
            #[cfg(feature = "simulation")]
            Backend::Simulated(_) => false,
        }
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.backend {
            Backend::Real(file) => file.read_at(bytes, offset),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.read_at(bytes, offset),
        }
    }

    /// Reads up to `bytes.len()` bytes at `offset`; fewer only at the end of the file.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn read_up_to_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        may_wait_for_disk();
        let mut filled = 0;
        while filled < bytes.len() {
            match self.read_at(&mut bytes[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// Asks the kernel to drop these bytes from its page cache, so that the next read comes from the disk.
    /// Bytes that are not on disk yet stay cached. This is advice only: a kernel that ignores it answers
    /// reads from the cache.
    pub fn forget_cached(&self, offset: u64, length: u64) {
        match &self.backend {
            Backend::Real(file) => {
                let length = std::num::NonZeroU64::new(length);
                if let Err(error) = rustix::fs::fadvise(file, offset, length, rustix::fs::Advice::DontNeed) {
                    tracing::debug!(%error, "the kernel did not drop cached parts of a file");
                }
            }
            #[cfg(feature = "simulation")]
            Backend::Simulated(_) => {}
        }
    }

    /// Asks the kernel to read these bytes into its page cache in the background. This is advice only.
    pub fn expect_reads(&self, offset: u64, length: u64) {
        match &self.backend {
            Backend::Real(file) => {
                let length = std::num::NonZeroU64::new(length);
                if let Err(error) = rustix::fs::fadvise(file, offset, length, rustix::fs::Advice::WillNeed) {
                    tracing::debug!(%error, "the kernel did not read parts of a file in advance");
                }
            }
            #[cfg(feature = "simulation")]
            Backend::Simulated(_) => {}
        }
    }

    /// Makes the kernel begin to write these bytes to the disk. This does not make them durable, but leaves
    /// less work for a later [`Self::sync_data`]. Where the kernel lacks this call, nothing happens and the
    /// later sync does all the work.
    ///
    /// # Errors
    /// When the disk reports an error. As with a failed sync, written bytes may be lost, and a later sync
    /// need not report it.
    pub fn begin_write_out(&self, offset: u64, length: u64) -> io::Result<()> {
        may_wait_for_disk();
        #[cfg(test)]
        faults::check(&self.path, faults::Operation::WriteOut)?;
        match &self.backend {
            Backend::Real(file) => match write_out::begin_write_out(file, offset, length) {
                // The kernel is too old, or a filter of system calls forbids the call.
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied
                    ) =>
                {
                    Ok(())
                }
                begun => begun,
            },
            #[cfg(feature = "simulation")]
            Backend::Simulated(_) => Ok(()),
        }
    }

    /// The file's length in bytes.
    ///
    /// # Errors
    /// When the operating system reports an error.
    #[expect(clippy::len_without_is_empty, reason = "a length on disk, not a collection")]
    pub fn len(&self) -> io::Result<u64> {
        match &self.backend {
            Backend::Real(file) => Ok(file.metadata()?.len()),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.len(),
        }
    }

    /// Whether `path` still names this file, and not a copy of it.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn is_at(&self, path: &Path) -> io::Result<bool> {
        use std::os::unix::fs::MetadataExt as _;
        match &self.backend {
            Backend::Real(file) => match std::fs::metadata(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                named => Ok(named?.ino() == file.metadata()?.ino()),
            },
            #[cfg(feature = "simulation")]
            Backend::Simulated(_) => Ok(true),
        }
    }

    /// Truncates the file, or extends it with zeros that take no space yet.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn set_len(&self, length: u64) -> io::Result<()> {
        may_wait_for_disk();
        #[cfg(test)]
        faults::check(&self.path, faults::Operation::Write)?;
        match &self.backend {
            Backend::Real(file) => file.set_len(length),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.set_len(length),
        }
    }

    /// Reserves space for `length` bytes from `offset` on, so that writing there cannot run out of space.
    /// Existing contents stay as they are; new space reads as zeros.
    ///
    /// # Errors
    /// `StorageFull` when there is not enough space, otherwise any error of the operating system.
    pub fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        may_wait_for_disk();
        #[cfg(test)]
        {
            faults::check(&self.path, faults::Operation::Write)?;
            faults::check(&self.path, faults::Operation::Reserve)?;
        }
        match &self.backend {
            Backend::Real(file) => reserve(file, offset, length),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.reserve(offset, length),
        }
    }

    /// Takes the file's lock for this process; `false` when another process holds it. Closing the file
    /// releases the lock.
    ///
    /// # Errors
    /// When the operating system reports an error.
    pub fn try_lock(&self) -> io::Result<bool> {
        match &self.backend {
            Backend::Real(file) => try_lock(file),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.try_lock(),
        }
    }

    /// Makes contents and length durable (fdatasync).
    ///
    /// # Errors
    /// When the operating system reports an error. Written bytes may be lost, and trying again does not help.
    pub fn sync_data(&self) -> io::Result<()> {
        may_wait_for_disk();
        #[cfg(test)]
        faults::check(&self.path, faults::Operation::Sync)?;
        match &self.backend {
            Backend::Real(file) => file.sync_data(),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.sync(),
        }
    }

    /// Makes contents and all metadata durable (fsync).
    ///
    /// # Errors
    /// As [`Self::sync_data`].
    pub fn sync_all(&self) -> io::Result<()> {
        may_wait_for_disk();
        #[cfg(test)]
        faults::check(&self.path, faults::Operation::Sync)?;
        match &self.backend {
            Backend::Real(file) => file.sync_all(),
            #[cfg(feature = "simulation")]
            Backend::Simulated(file) => file.sync(),
        }
    }
}

fn reserve(file: &std::fs::File, offset: u64, length: u64) -> io::Result<()> {
    // A signal may interrupt this, for example on a tmpfs of older kernels.
    let flags = rustix::fs::FallocateFlags::empty();
    match rustix::io::retry_on_intr(|| rustix::fs::fallocate(file, flags, offset, length)) {
        Ok(()) => Ok(()),
        // The file system has no fallocate: space is taken when bytes are written.
        Err(rustix::io::Errno::OPNOTSUPP) => file.set_len((offset + length).max(file.metadata()?.len())),
        Err(error) => Err(error.into()),
    }
}

fn try_lock(file: &std::fs::File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(std::fs::TryLockError::WouldBlock) => Ok(false),
        Err(std::fs::TryLockError::Error(error)) => Err(error),
    }
}

/// Opens a file for reading.
///
/// # Errors
/// When the operating system reports an error; the same holds for all functions below.
pub fn open_read(path: &Path) -> io::Result<File> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return Ok(File::new(Backend::Simulated(disk.open(path, Open::Read)?), path));
    }
    Ok(File::new(Backend::Real(std::fs::File::open(path)?), path))
}

/// Opens a file for reading and writing; creates it when it is missing.
pub fn open_read_write(path: &Path) -> io::Result<File> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return Ok(File::new(Backend::Simulated(disk.open(path, Open::ReadWrite)?), path));
    }
    let file = std::fs::File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    Ok(File::new(Backend::Real(file), path))
}

/// Creates a file. Fails when it already exists.
pub fn create_new(path: &Path) -> io::Result<File> {
    may_wait_for_disk();
    #[cfg(test)]
    faults::check(path, faults::Operation::Write)?;
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return Ok(File::new(Backend::Simulated(disk.open(path, Open::CreateNew)?), path));
    }
    let file = std::fs::File::options().read(true).write(true).create_new(true).open(path)?;
    Ok(File::new(Backend::Real(file), path))
}

/// Creates a file that only this process's user may read. Fails when it already exists.
pub fn create_new_private(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return Ok(File::new(Backend::Simulated(disk.open(path, Open::CreateNew)?), path));
    }
    let mut options = std::fs::File::options();
    let file = options.read(true).write(true).create_new(true).mode(0o600).open(path)?;
    Ok(File::new(Backend::Real(file), path))
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    may_wait_for_disk();
    #[cfg(test)]
    faults::check(path, faults::Operation::SyncNames)?;
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.sync_directory(path);
    }
    std::fs::File::open(path)?.sync_all()
}

/// Reads a whole file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    may_wait_for_disk();
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.read(path);
    }
    std::fs::read(path)
}

/// Renames a file or directory; replaces a file that is already at `to`.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    may_wait_for_disk();
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(from) {
        return disk.rename(from, to);
    }
    std::fs::rename(from, to)
}

/// Durably replaces the contents of a small file in `directory`. After an error or a crash, the file has
/// either the old or the new contents.
pub fn replace(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let new = directory.join(format!("{name}.new"));
    let file = open_read_write(&new)?;
    file.set_len(0)?;
    file.write_all_at(bytes, 0)?;
    file.sync_all()?;
    rename(&new, &directory.join(name))?;
    sync_directory(directory)
}

/// Removes a file.
pub fn remove_file(path: &Path) -> io::Result<()> {
    may_wait_for_disk();
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.remove_file(path);
    }
    std::fs::remove_file(path)
}

/// Removes a directory and everything in it.
pub fn remove_directory(path: &Path) -> io::Result<()> {
    may_wait_for_disk();
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.remove_directory(path);
    }
    std::fs::remove_dir_all(path)
}

/// Creates a directory and its missing parents.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.create_dir_all(path);
    }
    std::fs::create_dir_all(path)
}

/// Removes all permissions of the group and of other users from a file or directory.
pub fn make_private(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
    #[cfg(feature = "simulation")]
    if disk::of(path).is_some() {
        return Ok(());
    }
    match std::fs::metadata(path)?.mode() {
        mode if mode & 0o077 != 0 => std::fs::set_permissions(path, PermissionsExt::from_mode(mode & 0o7700)),
        _ => Ok(()),
    }
}

/// Free bytes on the disk that holds `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    #[cfg(feature = "simulation")]
    if disk::of(path).is_some() {
        return Ok(u64::MAX);
    }
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The size in bytes of the disk that holds `path`.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    #[cfg(feature = "simulation")]
    if disk::of(path).is_some() {
        return Ok(u64::MAX);
    }
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_blocks.saturating_mul(disk.f_frsize))
}

/// Whether a file or directory exists at the path.
pub fn exists(path: &Path) -> io::Result<bool> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.exists(path);
    }
    path.try_exists()
}

/// Whether the path is a directory.
pub fn is_directory(path: &Path) -> io::Result<bool> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.is_directory(path);
    }
    Ok(std::fs::metadata(path)?.is_dir())
}

/// When the file was last changed, in milliseconds since 1970. In a simulated world the number only says
/// which file is newer.
pub fn modified_ms(path: &Path) -> io::Result<u64> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.age_number(path);
    }
    let since_1970 = std::fs::metadata(path)?.modified()?.duration_since(std::time::UNIX_EPOCH);
    Ok(since_1970.unwrap_or_default().as_millis() as u64)
}

/// The names in a directory, sorted.
pub fn list(path: &Path) -> io::Result<Vec<String>> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = disk::of(path) {
        return disk.list(path);
    }
    let entries = std::fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = entries.collect::<io::Result<Vec<String>>>()?;
    names.sort();
    Ok(names)
}

/// Faults for tests: makes an operation fail on all files below a directory.
#[cfg(test)]
pub mod faults {
    use std::io;
    use std::path::{Path, PathBuf};
    use std::sync::{Mutex, PoisonError};

    /// The operation that fails.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Operation {
        /// Writes and reservations of space.
        Write,
        /// Only reservations of space fail. This models a full disk, on which a file can still overwrite
        /// space that it already has.
        Reserve,
        /// fdatasync and fsync.
        Sync,
        /// Syncs of this directory itself.
        SyncNames,
        /// [`File::begin_write_out`](super::File::begin_write_out).
        WriteOut,
    }

    static FAILING: Mutex<Vec<(PathBuf, Operation, i32)>> = Mutex::new(Vec::new());

    /// Makes `operation` fail below `directory` with this error number.
    pub fn fail(directory: &Path, operation: Operation, error: i32) {
        FAILING.lock().unwrap_or_else(PoisonError::into_inner).push((directory.to_owned(), operation, error));
    }

    /// Ends all faults that were set for `directory`.
    pub fn clear(directory: &Path) {
        FAILING.lock().unwrap_or_else(PoisonError::into_inner).retain(|(failing, ..)| failing != directory);
    }

    pub(super) fn check(path: &Path, operation: Operation) -> io::Result<()> {
        let failing = FAILING.lock().unwrap_or_else(PoisonError::into_inner);
        let is_meant = |directory: &Path| match operation {
            Operation::SyncNames => path == directory,
            _ => path.starts_with(directory),
        };
        match failing.iter().find(|(directory, what, _)| *what == operation && is_meant(directory)) {
            Some(&(.., error)) => Err(io::Error::from_raw_os_error(error)),
            None => Ok(()),
        }
    }
}
