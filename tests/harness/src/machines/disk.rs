//! A machine's data disk: ext4 in a file, behind a loop device. A copy of the file, taken while the machine
//! is frozen, is the disk as a power cut leaves it: it has what was synced, but not what was only in the page
//! cache. The disk is mounted only in the machine's own mount namespace. If another machine's namespace had a
//! copy of the mount, the file system would stay in use, and a file that is mounted twice gets corrupted.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::run;

/// The disk of a machine that is on.
pub struct Disk {
    image: PathBuf,
    device: String,
}

impl Disk {
    /// Makes an empty file system of `size` bytes in the file `image`.
    ///
    /// # Errors
    /// When it cannot be made.
    pub fn format(image: &Path, size: u64) -> anyhow::Result<()> {
        std::fs::File::create(image)?.set_len(size)?;
        run("mkfs.ext4", &["-q", "-F", &image.to_string_lossy()]).map(|_| ())
    }

    /// Attaches the disk in the file `image` to a loop device.
    ///
    /// # Errors
    /// When there is no loop device.
    pub fn plug_in(image: &Path) -> anyhow::Result<Self> {
        let path = image.to_string_lossy().into_owned();
        // Direct I/O avoids a second page cache. Some file systems do not support it.
        let device = run("losetup", &["-f", "--show", "--direct-io=on", &path])
            .or_else(|_| run("losetup", &["-f", "--show", &path]))?;
        Ok(Self { image: image.to_owned(), device })
    }

    /// Shell commands that mount the disk on `directory`. With `commit=60` the journal does not commit by
    /// itself for a minute, so only what was synced is durable.
    pub fn mount_command(&self, directory: &Path) -> String {
        format!("mount -o commit=60 {} {}", self.device, directory.display())
    }

    /// Copies the disk as it is now to the file `copy`.
    ///
    /// # Errors
    /// When it cannot be copied.
    pub fn copy_to(&self, copy: &Path) -> anyhow::Result<()> {
        run("cp", &["--sparse=always", &self.image.to_string_lossy(), &copy.to_string_lossy()]).map(|_| ())
    }

    /// Detaches the disk from its loop device. Its file system must not be mounted any more, in any
    /// namespace.
    ///
    /// # Errors
    /// When it is still mounted after 20 s.
    pub fn unplug(self) -> anyhow::Result<()> {
        run("losetup", &["-d", &self.device])?;
        let name = self.device.rsplit('/').next().context("a device has a name")?.to_owned();
        let backing = PathBuf::from(format!("/sys/block/{name}/loop/backing_file"));
        let deadline = Instant::now() + Duration::from_secs(20);
        let image = self.image.to_string_lossy().into_owned();
        // Another file may be attached to the device by now, so compare the file.
        while std::fs::read_to_string(&backing).is_ok_and(|file| file.trim_end() == image) {
            if Instant::now() > deadline {
                bail!("{} is still in use: its file system is mounted somewhere", self.device);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}
