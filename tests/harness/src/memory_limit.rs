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
        let is_v1 = Path::new("/sys/fs/cgroup/memory").is_dir();
        let (root, file) = if is_v1 { ("memory", "memory.limit_in_bytes") } else { ("", "memory.max") };
        let path = Path::new("/sys/fs/cgroup").join(root).join(format!("holdfast-large-{}", node.port));
        std::fs::create_dir_all(&path)
            .and_then(|()| std::fs::write(path.join(file), bytes.to_string()))
            .expect("root can create a cgroup");
        let script = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", path.display());
        node.run_within(&["sh", "-c", &script, "sh"]);
        Self(path)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails if a test has failed while the node still ran. An unused cgroup does no harm.
        std::fs::remove_dir(&self.0).ok();
    }
}
