//! Reads CPU cores, process times, memory and disk writes from Linux, and pins processes to cores.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

/// The core of the servers and the core of the load generator; `None` when they cannot have different cores.
pub struct Cores {
    pinned: Option<(u32, u32)>,
    /// All cores that this process could use at its start, in taskset's list syntax.
    allowed: String,
}

impl Cores {
    /// Takes the first core for the servers and the second for the load, if there are two and `taskset` is
    /// installed.
    pub fn choose() -> Self {
        let asked =
            Command::new("taskset").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        let has_taskset = asked.is_ok_and(|status| status.success());
        let allowed = status_line("Cpus_allowed_list").unwrap_or_default();
        let pinned = match cores_of(&allowed).as_slice() {
            [server, load, ..] if has_taskset => Some((*server, *load)),
            _ => None,
        };
        Self { pinned, allowed }
    }

    /// The cores of `core` in taskset's list syntax; `None` when nothing is pinned.
    fn list(&self, core: CoreChoice) -> Option<String> {
        let (server, load) = self.pinned?;
        Some(match core {
            CoreChoice::ServerCore => server.to_string(),
            CoreChoice::LoadCore => load.to_string(),
            CoreChoice::BothCores => format!("{server},{load}"),
            CoreChoice::AllCores => self.allowed.clone(),
        })
    }

    /// A command that runs the program on this choice of cores.
    pub fn command_at(&self, core: CoreChoice, program: &str) -> Command {
        self.list(core).map_or_else(|| Command::new(program), |list| on_cores(&list, program))
    }

    /// Moves this process to these cores, with all its threads and the programs that it starts later.
    ///
    /// # Errors
    /// When taskset fails.
    pub fn pin_this_process(&self, core: CoreChoice) -> Result<()> {
        let Some(list) = self.list(core) else { return Ok(()) };
        let pid = std::process::id().to_string();
        let output = Command::new("taskset").args(["-a", "-p", "-c", &list, &pid]).output()?;
        ensure!(output.status.success(), "taskset: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// How processes are pinned, in words for the report.
    pub fn describe(&self) -> String {
        match self.pinned {
            Some((server, load)) => format!("servers on core {server}, the load on core {load}"),
            None => "not pinned to cores (taskset or a second core is missing)".to_owned(),
        }
    }
}

/// Where a process may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CoreChoice {
    /// On the core of the servers.
    ServerCore,
    /// On the core of the load.
    LoadCore,
    /// On either of the two cores; the scheduler chooses.
    BothCores,
    /// On any core of the machine.
    AllCores,
}

fn on_cores(list: &str, program: &str) -> Command {
    let mut command = Command::new("taskset");
    command.args(["-c", list, program]);
    command
}

fn status_line(name: &str) -> Option<String> {
    let text = fs::read_to_string("/proc/self/status").ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim().to_owned()))
}

/// Parses a list of cores: `0-2,5` means the cores 0, 1, 2 and 5.
fn cores_of(list: &str) -> Vec<u32> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.trim().parse::<u32>().ok()?..=last.trim().parse().ok()?)
    };
    list.split(',').filter_map(range).flatten().collect()
}

/// Seconds of CPU time, user and system, that the process has used.
///
/// # Errors
/// When the process has ended.
#[expect(unsafe_code, reason = "/proc counts in ticks of 10 ms, and a pipelined run takes only some twenty")]
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: both calls write only through their pointers, which point to local variables.
    let has_worked = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(has_worked, "process {pid} has no CPU clock (has it ended?)");
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Context switches, voluntary or not, of the threads that the process has now.
///
/// # Errors
/// When the process has ended.
pub fn context_switches(pid: u32) -> Result<u64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).context("the server has ended")?;
    // A thread that has ended in the meantime has no status.
    let texts = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    let count = |line: &str| line.split_once("voluntary_ctxt_switches:")?.1.trim().parse::<u64>().ok();
    Ok(texts.map(|text| text.lines().filter_map(count).sum::<u64>()).sum())
}

/// Bytes of the disk that this file takes, or this directory with all that it contains.
///
/// # Errors
/// When a file cannot be looked at.
pub fn disk_bytes(path: &Path) -> Result<u64> {
    let file = path.symlink_metadata()?;
    if !file.is_dir() {
        return Ok(file.blocks() * 512);
    }
    fs::read_dir(path)?.map(|entry| disk_bytes(&entry?.path())).sum()
}

/// Seconds of CPU time, user and system, of the child processes that have ended and that this process has
/// waited for.
///
/// # Errors
/// When `/proc/self/stat` cannot be read.
pub fn cpu_seconds_of_ended_children() -> Result<f64> {
    seconds_in("/proc/self/stat", CUTIME)
}

/// User plus system time in seconds, from two adjacent fields of `/proc/PID/stat` (proc(5)). `first` is the
/// number of the first field.
fn seconds_in(path: &str, first: usize) -> Result<f64> {
    let text = fs::read_to_string(path).with_context(|| format!("{path} (has the process ended?)"))?;
    let ticks = cpu_ticks(&text, first).with_context(|| format!("{path} is not understood: {text}"))?;
    Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

const CUTIME: usize = 16;

/// The sum of field `first` and the next one. Field 2, the program's name in brackets, may contain spaces and
/// brackets.
fn cpu_ticks(stat: &str, first: usize) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(first - 3);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

/// A value of `/proc/PID/status` in kilobytes: `VmRSS` is the memory that is resident now, `VmHWM` its peak.
///
/// # Errors
/// When the process has ended.
pub fn status_kib(pid: u32, name: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).context("the server has ended")?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("/proc/{pid}/status has no {name}"))
}

/// Resets the peak of the process's resident memory (`VmHWM`) to its present size.
///
/// # Errors
/// When the process has ended or is not ours.
pub fn forget_peak(pid: u32) -> Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").context("the peak of memory cannot be reset")
}

/// Bytes that the process, and the children it has waited for, caused the kernel to write to disk.
///
/// # Errors
/// When the process has ended or is not ours.
pub fn written_bytes(pid: u32) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).context("the server has ended")?;
    let value = text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.trim().parse().ok());
    value.with_context(|| format!("/proc/{pid}/io has no write_bytes"))
}

/// Raises the limit of open files to `count`, or as far as the system allows. Returns the new limit.
pub fn allow_open_files(count: u64) -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let enough = limit.current.is_none_or(|current| current >= count);
    if !enough {
        let maximum = limit.maximum.map(|maximum| maximum.max(count));
        let wish = Rlimit { current: Some(count), maximum };
        let fallback = Rlimit { current: limit.maximum, maximum: limit.maximum };
        if setrlimit(Resource::Nofile, wish).is_err() {
            // Only root may raise the hard limit. The caller sees the result in the returned limit.
            let _ = setrlimit(Resource::Nofile, fallback);
        }
    }
    getrlimit(Resource::Nofile).current.unwrap_or(count)
}

/// Processor, cores and kernel, for the report.
pub fn describe() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model =
        cpuinfo.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    // All cores of the machine, not only those that this process may use: it may be pinned to one.
    let cores = cpuinfo.lines().filter(|line| line.starts_with("processor")).count();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    format!(
        "{}, {cores} cores, Linux {}, load average {}",
        model.unwrap_or("unknown processor"),
        kernel.trim(),
        load.split(' ').next().unwrap_or("unknown"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_and_process_times_are_read_as_linux_writes_them() {
        assert_eq!(cores_of("0-2,5"), [0, 1, 2, 5]);
        assert_eq!(cores_of("7"), [7]);
        let stat = "42 (a) (b) S 1 42 42 0 -1 4194560 1 0 0 0 123 77 5 6 20 0 1 0 5 6 7";
        assert_eq!(cpu_ticks(stat, CUTIME), Some(11));
        assert!(cpu_seconds_of_ended_children().unwrap() >= 0.0);
        assert!(cpu_seconds(std::process::id()).unwrap() > 0.0);
        std::thread::sleep(std::time::Duration::from_millis(1));
        assert!(context_switches(std::process::id()).unwrap() > 0);
        // The peak is read last, because other tests allocate meanwhile. Linux only approximates both.
        let [resident, peak] = ["VmRSS", "VmHWM"].map(|name| status_kib(std::process::id(), name).unwrap());
        assert!(resident > 100 && peak > resident / 2);
        written_bytes(std::process::id()).unwrap();
    }
}
