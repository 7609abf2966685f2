//! How much memory the machine, the control group and this process have, as Linux reports it.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use parking_lot::Mutex;

use super::clock;

const GROUPS: &str = "/sys/fs/cgroup";

/// Memory that the machine, or a control group of this process, has left, bytes; `u64::MAX` if the system
/// does not tell.
pub fn available_memory_bytes() -> u64 {
    let in_groups = left_in_groups(GROUPS.as_ref(), &read("/proc/self/cgroup".as_ref()));
    in_groups.unwrap_or(u64::MAX).min(left_on_machine())
}

fn left_in_groups(root: &Path, listed: &str) -> Option<u64> {
    let v2 = own_groups(root, listed, "").into_iter().filter_map(|group| left_in_group(&group));
    let v1 = own_groups(root, listed, "memory").into_iter().filter_map(|group| left_in_v1_group(&group));
    v2.chain(v1).min()
}

/// The size in bytes to which this process can grow before the kernel kills it, given its current size
/// `bytes`. The process's page cache does not count, because the kernel drops that first.
pub(crate) fn size_max(bytes: u64) -> u64 {
    let of_machine = left_on_machine().saturating_add(bytes);
    Some(memory_limit_bytes()).filter(|limit| *limit > 0).map_or(of_machine, |limit| limit.min(of_machine))
}

fn left_on_machine() -> u64 {
    field(&read("/proc/meminfo".as_ref()), "MemAvailable:").map_or(u64::MAX, |kib| kib << 10)
}

/// The lowest memory limit of this process's control groups, bytes; 0 if none is below the machine's memory.
pub fn memory_limit_bytes() -> u64 {
    /// A limit can be changed while the process runs, but INFO must not read files each time.
    const KEPT_MS: u64 = 10_000;
    static KNOWN: Mutex<Option<(u64, u64)>> = Mutex::new(None);
    let (mut known, now_ms) = (KNOWN.lock(), clock::monotonic_ms());
    known.take_if(|(read_at_ms, _)| now_ms.abs_diff(*read_at_ms) > KEPT_MS);
    let limit = || lowest_limit(GROUPS.as_ref(), &read("/proc/self/cgroup".as_ref()));
    known
        .get_or_insert_with(|| (now_ms, limit().filter(|limit| *limit < total_memory_bytes()).unwrap_or(0)))
        .1
}

fn lowest_limit(root: &Path, listed: &str) -> Option<u64> {
    let files = [("", "memory.max"), ("memory", "memory.limit_in_bytes")].into_iter();
    let files = files.flat_map(|(controller, file)| {
        own_groups(root, listed, controller).into_iter().map(move |group| group.join(file))
    });
    files.filter_map(|file| number(&read(&file))).min()
}

/// The folders of this process's control group and of its ancestors. `listed` is `/proc/self/cgroup`, and
/// `controller` is empty for cgroup v2. In a container the process's group is the root. A systemd unit sees
/// the whole hierarchy, and any ancestor may have a limit.
fn own_groups(root: &Path, listed: &str, controller: &str) -> Vec<PathBuf> {
    let own =
        listed.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(controller)?.strip_prefix(":/"));
    let root = root.join(controller);
    let own = root.join(own.unwrap_or_default());
    own.ancestors().take_while(|group| group.starts_with(&root)).map(Path::to_owned).collect()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| number(line.strip_prefix(name)?))
}

/// Memory that a control group has left, bytes; `None` if it has no limit.
fn left_in_group(group: &Path) -> Option<u64> {
    let limit = number(&read(&group.join("memory.max")))?;
    let used = number(&read(&group.join("memory.current"))).unwrap_or(0);
    let cached = cached_bytes(group, ["inactive_file ", "active_file "]);
    Some(limit.saturating_sub(used.saturating_sub(cached)))
}

/// As [`left_in_group`], for cgroup v1. There a group without a limit reports a huge limit.
fn left_in_v1_group(group: &Path) -> Option<u64> {
    let limit = number(&read(&group.join("memory.limit_in_bytes"))).filter(|limit| *limit < 1 << 62)?;
    let used = number(&read(&group.join("memory.usage_in_bytes"))).unwrap_or(0);
    let cached = cached_bytes(group, ["total_inactive_file ", "total_active_file "]);
    Some(limit.saturating_sub(used.saturating_sub(cached)))
}

/// The size of a group's page cache, from these fields of its statistics. The active pages count too, because
/// the kernel drops them before it kills a process, and cold files can fill the whole group with such pages.
fn cached_bytes(group: &Path, fields: [&str; 2]) -> u64 {
    let statistics = read(&group.join("memory.stat"));
    fields.into_iter().filter_map(|name| field(&statistics, name)).sum()
}

/// Memory of the machine at the first call, bytes; 0 if the system does not tell.
pub fn total_memory_bytes() -> u64 {
    // Read once, because the kernel takes longer to write the file than INFO needs for everything else.
    static BYTES: LazyLock<u64> =
        LazyLock::new(|| field(&read("/proc/meminfo".as_ref()), "MemTotal:").unwrap_or(0) << 10);
    *BYTES
}

/// Memory of the process that is in RAM.
pub struct ResidentMemory {
    /// All of it.
    pub bytes: u64,
    /// Anonymous memory: the part of the resident memory that is not backed by a file.
    pub anonymous_bytes: u64,
}

/// Memory of the process that is in RAM; 0 if the system does not tell.
pub fn resident_memory() -> ResidentMemory {
    let statm = read("/proc/self/statm".as_ref());
    let bytes_at =
        |index| statm.split(' ').nth(index).and_then(number).unwrap_or(0) * rustix::param::page_size() as u64;
    ResidentMemory { bytes: bytes_at(1), anonymous_bytes: bytes_at(1).saturating_sub(bytes_at(2)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_group_without_a_limit_does_not_count_and_cached_files_are_free() {
        let group = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(group.path().join(name), text).unwrap();
        write("memory.current", "700\n");
        write("memory.stat", "anon 500\ninactive_file 50\nactive_file 150\n");
        write("memory.max", "max\n");
        assert_eq!(left_in_group(group.path()), None);
        write("memory.max", "1000\n");
        assert_eq!(left_in_group(group.path()), Some(500));
    }

    #[test]
    fn a_control_group_of_version_1_limits_the_available_memory_too() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("memory/own");
        std::fs::create_dir_all(&group).unwrap();
        let write = |name: &str, text: &str| std::fs::write(group.join(name), text).unwrap();
        write("memory.usage_in_bytes", "700\n");
        write("memory.stat", "inactive_file 0\ntotal_inactive_file 50\ntotal_active_file 150\n");
        write("memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(left_in_groups(root.path(), "4:memory:/own\n0::/"), None);
        write("memory.limit_in_bytes", "1000\n");
        assert_eq!(left_in_groups(root.path(), "4:memory:/own\n0::/"), Some(500));
    }

    #[test]
    fn the_limit_is_the_lowest_of_the_own_group_and_its_ancestors_in_either_version() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("system/memory.max", "900"),
            ("system/own/memory.max", "max"),
            ("other/memory.max", "1"),
            ("memory/own/memory.limit_in_bytes", "700"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        let limits = ["0::/system/own", "5:cpu:/other\n4:memory:/own\n0::/", "0::/"];
        assert_eq!(limits.map(|listed| lowest_limit(root.path(), listed)), [Some(900), Some(700), None]);
    }
}
