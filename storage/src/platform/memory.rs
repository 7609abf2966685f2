//! How much memory the machine, the control group and this process have, as Linux reports it.

use std::path::Path;
use std::sync::LazyLock;

/// Memory that the machine, or a control group of this process, has left, bytes; `u64::MAX` if the system
/// does not tell.
pub fn available_memory_bytes() -> u64 {
    const GROUPS: &str = "/sys/fs/cgroup";
    let of_machine = field(&read("/proc/meminfo".as_ref()), "MemAvailable:").map(|kib| kib << 10);
    // In a container the process's cgroup is the root. A systemd unit sees the whole hierarchy, and its own
    // cgroup or any ancestor may have a limit.
    let groups = read("/proc/self/cgroup".as_ref());
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let own = Path::new(GROUPS).join(own);
    let of_groups = own.ancestors().take_while(|group| group.starts_with(GROUPS)).filter_map(left_in_group);
    of_machine.into_iter().chain(of_groups).min().unwrap_or(u64::MAX)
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
    let cached = field(&read(&group.join("memory.stat")), "inactive_file ").unwrap_or(0);
    Some(limit.saturating_sub(used.saturating_sub(cached)))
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
    /// The part that no file backs.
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
        write("memory.stat", "anon 500\ninactive_file 200\n");
        write("memory.max", "max\n");
        assert_eq!(left_in_group(group.path()), None);
        write("memory.max", "1000\n");
        assert_eq!(left_in_group(group.path()), Some(500));
    }
}
