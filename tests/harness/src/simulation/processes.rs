//! Executes simulated runs in processes of their own. tokio, HashMaps and allocators depend on random state
//! of the process, so only a fresh process without address randomisation behaves identically for the same
//! seed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use super::coverage::Coverage;
use super::layout::Layout;
use super::run::Simulation;

/// Environment variable: the seed that a child runs.
const SEED: &str = "HOLDFAST_SIMULATED_SEED";
/// Environment variable: the scenario that a child runs.
const SCENARIO: &str = "HOLDFAST_SIMULATED_SCENARIO";
/// Environment variable: the file to which a child writes its trace.
const TRACE: &str = "HOLDFAST_SIMULATED_TRACE";
/// A run that takes longer is stuck, and is killed. Its waits for a processor do not count.
const TIMEOUT: Duration = Duration::from_secs(900);

/// The result of a child process.
#[derive(Clone, Debug)]
pub struct RunResult {
    /// What did not hold; `None` when the run succeeded.
    pub failure: Option<String>,
    /// The report of a run that succeeded.
    pub report: String,
    /// How often each fault, effect and check occurred.
    pub coverage: Coverage,
    /// The file with its trace.
    pub trace: PathBuf,
}

/// How many runs are executed at the same time: `HOLDFAST_TEST_PROCESSES`, or 2, which is one per core of the
/// smallest machine that matters. Each run is a process of its own and independent of the others.
pub fn parallel_runs() -> usize {
    std::env::var("HOLDFAST_TEST_PROCESSES").ok().and_then(|text| text.parse().ok()).unwrap_or(2).max(1)
}

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Permission to execute one run. All tests of a binary share the limit [`parallel_runs`].
struct ProcessSlot;

impl ProcessSlot {
    fn take() -> Self {
        let running = RUNNING.lock().expect("no thread panics while counting");
        let is_full = |running: &mut usize| *running >= parallel_runs();
        *ENDED.wait_while(running, is_full).expect("no thread panics while counting") += 1;
        Self
    }
}

impl Drop for ProcessSlot {
    fn drop(&mut self) {
        *RUNNING.lock().expect("no thread panics while counting") -= 1;
        ENDED.notify_one();
    }
}

/// Calls `work` for every item, for several at a time. Returns the results in the order of the items.
pub fn run_in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..parallel_runs().min(items.len()) {
            scope.spawn(|| {
                while let index = next.fetch_add(1, Ordering::Relaxed)
                    && let Some(item) = items.get(index)
                {
                    let result = work(item);
                    results.lock().expect("no thread panics while storing").push((index, result));
                }
            });
        }
    });
    let mut results = results.into_inner().expect("no thread panics while storing");
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// How long the threads of a process have waited for a processor: the second field of `schedstat`, in ns
/// (Linux's Documentation/scheduler/sched-stats.rst). Zero if the kernel does not count it.
fn time_in_run_queue(process: u32) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let waited = threads.filter_map(|thread| {
        std::fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()
    });
    waited.map(Duration::from_nanos).sum()
}

/// Runs one seed of a scenario in a process of its own. That process is this test binary, whose test
/// `run_one_seed` calls [`run_in_this_process`].
///
/// # Panics
/// When no process can be started.
pub fn run(directory: &Path, scenario: &str, seed: u64) -> RunResult {
    let _slot = ProcessSlot::take();
    std::fs::create_dir_all(directory).expect("a directory for traces can be made");
    let trace = directory.join(format!("{scenario}-{seed}.trace"));
    let program = std::env::current_exe().expect("a program knows itself");
    let output = directory.join(format!("{scenario}-{seed}.out"));
    let file = std::fs::File::create(&output).expect("a file for the output can be made");
    let mut child = Command::new("setarch")
        .arg("-R")
        .arg(program)
        .args(["run_one_seed", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("RUST_BACKTRACE", "1")
        .env(SEED, seed.to_string())
        .env(SCENARIO, scenario)
        .env(TRACE, &trace)
        .stdout(file.try_clone().expect("a file has two names"))
        .stderr(file)
        .stdin(Stdio::null())
        .spawn()
        .expect("setarch (util-linux) is installed");
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            break Some(status);
        }
        if started.elapsed() > TIMEOUT && started.elapsed() > TIMEOUT + time_in_run_queue(child.id()) {
            child.kill().and_then(|()| child.wait()).expect("a child can be killed");
            break None;
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let text = std::fs::read_to_string(&output).unwrap_or_default();
    let marked_line = |mark: &str| text.lines().find_map(|line| line.strip_prefix(mark)).map(str::to_owned);
    let failure = match status {
        Some(status) if status.success() => None,
        Some(status) => Some(text.split_once("FAILURE ").map_or_else(
            || format!("the run ended with {status}:\n{text}"),
            |(_, failure)| failure.split("\nEND OF FAILURE").next().unwrap_or_default().to_owned(),
        )),
        None => Some(format!("the run was still going on after {TIMEOUT:?}")),
    };
    let coverage = Coverage::parse(&marked_line("COVERAGE ").unwrap_or_default());
    RunResult { failure, report: marked_line("REPORT ").unwrap_or_default(), coverage, trace }
}

/// The child's side of [`run`]: runs the scenario and the seed that its parent wants, with the layout that
/// the scenario needs, if it needs one. When something does not hold, the process exits with status 1.
///
/// # Panics
/// When the seed is no number, or the trace cannot be written.
pub fn run_in_this_process(
    layout: impl FnOnce(&str, u64) -> Option<Layout>,
    scenario: impl FnOnce(&str, &mut Simulation) -> Result<String, String>,
) {
    let (Ok(seed), Ok(name)) = (std::env::var(SEED), std::env::var(SCENARIO)) else {
        println!("run by the other tests, in a process of its own");
        return;
    };
    let seed = seed.parse().expect("a seed is a number");
    let mut simulation = Simulation::for_seed(seed, layout(&name, seed));
    let run = std::panic::AssertUnwindSafe(|| scenario(&name, &mut simulation));
    let result = std::panic::catch_unwind(run).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("a panic: {}", text.unwrap_or_default()))
    });
    let trace = simulation.trace.text();
    simulation.coverage.count_effects(&trace);
    if let Ok(path) = std::env::var(TRACE) {
        std::fs::write(path, trace).expect("the trace can be written");
    }
    println!("\nCOVERAGE {}", simulation.coverage);
    match result {
        Ok(report) => println!("\nREPORT {report}, fingerprint {:08x}", simulation.fingerprint()),
        Err(failure) => {
            println!("\nFAILURE {failure}\nEND OF FAILURE");
            // Do not panic: that would drop a broken simulation, whose further messages are of no interest.
            std::process::exit(1);
        }
    }
}
