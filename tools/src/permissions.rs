//! Makes the files that the program creates private to their owner. Nearly all of them hold data: logs, slot
//! snapshots, backups, archives, spooled imports. The process's umask also covers files that libraries
//! create.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::OnceLock;

use anyhow::{Result, bail};
use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

/// The umask with which the process was started.
static FIRST: OnceLock<Mode> = OnceLock::new();

/// Makes all new files and directories accessible only to their owner.
pub fn keep_new_files_private() {
    FIRST.get_or_init(|| umask(Mode::RWXG | Mode::RWXO));
}

/// Runs `work` under the user's original umask. `work` must not create a file that contains data, and no
/// other thread may create a file meanwhile.
pub fn as_started<T>(work: impl FnOnce() -> T) -> T {
    let Some(&first) = FIRST.get() else { return work() };
    let private = umask(first);
    let result = work();
    umask(private);
    result
}

/// Checks that the node could read the files that a tool is about to make in its directory.
///
/// # Errors
/// When root works on the directory of another user.
pub fn check_owner(directory: &Path) -> Result<()> {
    // A missing directory is reported when it is opened.
    match directory.join("node").metadata().map(|header| header.uid()) {
        Ok(owner) if owner != 0 && geteuid().is_root() => bail!(
            "{} belongs to the user {owner}, so the node would be unable to read files that root creates there. Run this command with sudo -u '#{owner}'",
            directory.display()
        ),
        _ => Ok(()),
    }
}
