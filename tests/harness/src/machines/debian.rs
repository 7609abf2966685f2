//! The Debian file system that all machines are copies of. debootstrap creates it once, and it is kept next
//! to the peer servers for later runs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::program::run;

const SUITE: &str = "bookworm";
const MIRROR: &str = "http://deb.debian.org/debian";
/// systemd, and the tools of an operator.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,iproute2,redis-tools,openssl";

/// The directory of this file system under `cache`. The first call makes it, which takes a minute or two. The
/// environment variable `HOLDFAST_TEST_DEBIAN_MIRROR` names another mirror to load it from.
///
/// # Errors
/// When it cannot be made, for example without network or without root.
pub fn root(cache: &Path) -> anyhow::Result<PathBuf> {
    fs::create_dir_all(cache)?;
    let root = cache.join(format!("debian-{SUITE}-2"));
    let lock = File::create(cache.join("debian.lock"))?;
    // Another test process may be making it.
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).context("lock the Debian root")?;
    if root.exists() {
        return Ok(root);
    }
    let mirror = std::env::var("HOLDFAST_TEST_DEBIAN_MIRROR").unwrap_or_else(|_| MIRROR.to_owned());
    println!("making a Debian {SUITE} in {} from {mirror}", root.display());
    let unfinished = cache.join(format!("debian-{SUITE}-unfinished"));
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished).context("remove an unfinished Debian root")?;
    }
    let include = format!("--include={PACKAGES}");
    let args = ["--variant=minbase", &include, SUITE, &unfinished.to_string_lossy(), &mirror];
    run("debootstrap", &args)?;
    for waste in ["var/cache/apt", "var/lib/apt/lists", "usr/share/doc", "usr/share/locale", "usr/share/man"]
    {
        let waste = unfinished.join(waste);
        if waste.exists() {
            fs::remove_dir_all(&waste).with_context(|| format!("remove {}", waste.display()))?;
        }
    }
    // With this directory the journal is kept over reboots, so that `journalctl` shows earlier boots.
    fs::create_dir_all(unfinished.join("var/log/journal"))?;
    fs::rename(&unfinished, &root)?;
    Ok(root)
}
