//! A real memory limit for a node. Setting one needs root.

use std::path::{Path, PathBuf};

use crate::process::Node;

/// A cgroup whose process the kernel kills when it needs more memory. Drop it after the process has ended.
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Limits `node` to this many bytes, including its page cache, from its next start on.
    ///
    /// # Panics
    /// When the cgroup cannot be created.
    pub fn put_on(node: &mut Node, bytes: u64) -> Self {
        let limit = Self::new(node.port, bytes).expect("root can create a cgroup");
        node.run_within(&limit.wrapper().each_ref().map(String::as_str));
        limit
    }

    /// Creates a cgroup with a limit of this many bytes, for the server that uses `port`.
    ///
    /// # Errors
    /// When the cgroup cannot be created, for example because this process does not run as root.
    pub fn new(port: u16, bytes: u64) -> std::io::Result<Self> {
        let is_v1 = Path::new("/sys/fs/cgroup/memory").is_dir();
        let (root, file) = if is_v1 { ("memory", "memory.limit_in_bytes") } else { ("", "memory.max") };
        let limit = Self(Path::new("/sys/fs/cgroup").join(root).join(format!("holdfast-large-{port}")));
        std::fs::create_dir_all(&limit.0)?;
        std::fs::write(limit.0.join(file), bytes.to_string())?;
        Ok(limit)
    }

    /// The words to put in front of a command line, so that the command runs in this cgroup.
    pub fn wrapper(&self) -> [String; 4] {
        let script = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", self.0.display());
        ["sh", "-c", &script, "sh"].map(str::to_owned)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails if a test has failed while the node still ran. An unused cgroup does no harm.
        std::fs::remove_dir(&self.0).ok();
    }
}
