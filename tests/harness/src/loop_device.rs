//! A disk that can lose its power: an ext4 file system in a file, mounted through a loop device. A copy of
//! the file, taken while the file system is in use, shows the disk as a power cut at that time would leave
//! it. The copy contains what was synced, but not what was only in the page cache. Needs root and loop
//! devices.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use holdfast_test_support::wait::TIMEOUT;

use crate::program::run;

/// A file system in a file, attached to a loop device.
pub struct Disk {
    disk_file: PathBuf,
    device: String,
}

impl Disk {
    /// Makes an empty file system of `size` bytes in the file `disk_file`.
    ///
    /// # Errors
    /// When it cannot be made.
    pub fn format(disk_file: &Path, size: u64) -> anyhow::Result<()> {
        std::fs::File::create(disk_file)?.set_len(size)?;
        run("mkfs.ext4", &["-q", "-F", &disk_file.to_string_lossy()]).map(|_| ())
    }

    /// Attaches the disk in the file `disk_file` to a loop device.
    ///
    /// # Errors
    /// When there is no loop device.
    pub fn plug_in(disk_file: &Path) -> anyhow::Result<Self> {
        let path = disk_file.to_string_lossy().into_owned();
        // Direct I/O avoids a second page cache. Some file systems do not support it.
        let device = run("losetup", &["-f", "--show", "--direct-io=on", &path])
            .or_else(|_| run("losetup", &["-f", "--show", &path]))?;
        Ok(Self { disk_file: disk_file.to_owned(), device })
    }

    /// Shell commands that mount the disk on `directory`. With `commit=60` the journal does not commit by
    /// itself for a minute, so only what was synced is durable.
    pub fn mount_command(&self, directory: &Path) -> String {
        format!("mount -o commit=60 {} '{}'", self.device, directory.display())
    }

    /// Copies the disk as it is now to the file `copy`.
    ///
    /// # Errors
    /// When it cannot be copied.
    pub fn copy_to(&self, copy: &Path) -> anyhow::Result<()> {
        run("cp", &["--sparse=always", &self.disk_file.to_string_lossy(), &copy.to_string_lossy()])
            .map(|_| ())
    }

    /// Detaches the disk from its loop device. Its file system must not be mounted any more, in any
    /// namespace.
    ///
    /// # Errors
    /// When it is still mounted after [`TIMEOUT`].
    pub fn unplug(&self) -> anyhow::Result<()> {
        run("losetup", &["-d", &self.device])?;
        let name = self.device.rsplit('/').next().context("a device has a name")?.to_owned();
        let backing = PathBuf::from(format!("/sys/block/{name}/loop/backing_file"));
        let deadline = Instant::now() + TIMEOUT;
        let disk_file = self.disk_file.to_string_lossy().into_owned();
        // Another file may be attached to the device by now, so compare the file.
        while std::fs::read_to_string(&backing).is_ok_and(|file| file.trim_end() == disk_file) {
            if Instant::now() > deadline {
                bail!("{} is still in use: its file system is mounted somewhere", self.device);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

/// A file system in a file, mounted until this is dropped.
pub struct MountedDisk {
    /// The disk that is mounted.
    pub disk: Disk,
    mount_point: PathBuf,
}

impl MountedDisk {
    /// Makes an empty file system of `size` bytes in the file `disk_file` and mounts it.
    ///
    /// # Errors
    /// When this machine or user cannot do that.
    pub fn create(disk_file: &Path, size: u64) -> anyhow::Result<Self> {
        Disk::format(disk_file, size)?;
        Self::mount(disk_file)
    }

    /// Mounts the file system in the file `disk_file`; its journal is replayed, as at the start after a power
    /// cut.
    ///
    /// # Errors
    /// When it cannot be mounted.
    pub fn mount(disk_file: &Path) -> anyhow::Result<Self> {
        let mount_point = disk_file.with_extension("mounted");
        std::fs::create_dir_all(&mount_point)?;
        let mounted = Self { disk: Disk::plug_in(disk_file)?, mount_point };
        run("sh", &["-c", &mounted.disk.mount_command(&mounted.mount_point)])?;
        Ok(mounted)
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount_point
    }
}

impl Drop for MountedDisk {
    fn drop(&mut self) {
        let mount_point = self.mount_point.to_string_lossy();
        if let Err(error) = run("umount", &[&mount_point]) {
            let is_mounted = std::fs::read_to_string("/proc/mounts")
                .is_ok_and(|mounts| mounts.contains(mount_point.as_ref()));
            if is_mounted {
                eprintln!("{error:#}; trying lazily");
                let _ = run("umount", &["-l", &mount_point]).map_err(|error| eprintln!("{error:#}"));
            }
        }
        let _ = run("losetup", &["-d", &self.disk.device]).map_err(|error| eprintln!("{error:#}"));
    }
}

/// A file system that is frozen until this is dropped. A process that writes to it waits, and cannot even be
/// killed, so drop this before such a node.
pub struct Frozen(String);

impl Frozen {
    /// Freezes the file system that is mounted here.
    ///
    /// # Panics
    /// When `fsfreeze` fails.
    pub fn new(mount_point: &Path) -> Self {
        let mount_point = mount_point.display().to_string();
        run("fsfreeze", &["--freeze", &mount_point]).expect("the file system can be frozen");
        Self(mount_point)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        run("fsfreeze", &["--unfreeze", &self.0]).expect("the file system can be thawed");
    }
}

/// A disk whose writes are limited until this is dropped. Needs the controller `blkio` of cgroup v1.
pub struct Throttled {
    /// The device's numbers, as `MAJOR:MINOR`.
    device: String,
}

impl Throttled {
    /// Limits the disk that is mounted here.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn new(mount_point: &Path, writes_per_second: u32, bytes_per_second: u32) -> anyhow::Result<Self> {
        let device = std::fs::metadata(mount_point)?.dev();
        let disk = Self { device: format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device)) };
        disk.set_limits(writes_per_second, bytes_per_second)?;
        Ok(disk)
    }

    /// 0 means no limit. The kernel's threads write from the root cgroup, and nodes from the test's cgroup.
    fn set_limits(&self, writes_per_second: u32, bytes_per_second: u32) -> anyhow::Result<()> {
        let cgroups = std::fs::read_to_string("/proc/self/cgroup")?;
        let own = cgroups.lines().find_map(|line| line.split_once(":blkio:"));
        for cgroup in ["/", own.context("cgroup v1 has no controller blkio here")?.1] {
            for (name, limit) in [("iops", writes_per_second), ("bps", bytes_per_second)] {
                let file = format!("/sys/fs/cgroup/blkio{cgroup}/blkio.throttle.write_{name}_device");
                std::fs::write(&file, format!("{} {limit}", self.device)).context(file)?;
            }
        }
        Ok(())
    }
}

impl Drop for Throttled {
    fn drop(&mut self) {
        if let Err(error) = self.set_limits(0, 0) {
            eprintln!("the device {} stays slow: {error:#}", self.device);
        }
    }
}
