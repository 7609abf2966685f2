//! The server's only access to sockets, clocks, sleep, the configuration file and facts about the process.
//! For files of the data directory it uses storage's platform module.

/// A client's socket under TLS.
#[cfg(not(feature = "simulation"))]
mod tls_stream;
/// Clients' sockets of the operating system.
#[cfg(not(feature = "simulation"))]
mod real;
/// A listening Unix socket.
pub mod unix_listener;
/// Clients' sockets of a simulated world.
#[cfg(feature = "simulation")]
mod simulated;
/// Sends to many sockets with one system call.
mod batched_send;
/// Huge pages, only for a node with large data.
pub(crate) mod huge_pages;
/// Prints and parses times.
pub mod time;

use std::ffi::{OsStr, OsString};
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::Duration;

pub use holdfast_net::platform::{
    Bound, TcpListener, TcpStream, listen, run_woken_here, set_source_address, spawn, spawn_blocking,
    spawn_in, wait_until, within_ms,
};
pub use holdfast_storage::platform::clock::{
    machine_clock_ahead_ms, monotonic_ms, monotonic_ns, monotonic_us, wall_clock_ms, wall_clock_us,
};
pub use holdfast_storage::platform::memory::{memory_limit_bytes, resident_memory, total_memory_bytes};
pub use holdfast_storage::platform::{probe, sabotage};

pub use batched_send::BatchSender;
pub use holdfast_lua::platform::ThreadId;
#[cfg(not(feature = "simulation"))]
pub use real::*;
#[cfg(feature = "simulation")]
pub use simulated::*;

/// Waits for this long.
pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Waits for `ms` milliseconds.
pub async fn sleep_ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

/// Lets the thread's other ready tasks run first. Unlike tokio's `yield_now`, this does not poll for new
/// events before the task continues.
pub async fn after_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A random number generator. It is seeded from the thread's generator, which the simulation seeds.
pub fn rng() -> fastrand::Rng {
    fastrand::Rng::new()
}

/// Fills `bytes` from the operating system's secure random source.
///
/// # Errors
/// When the operating system provides no random bytes.
pub fn fill_with_secret(bytes: &mut [u8]) -> io::Result<()> {
    use ring::rand::{SecureRandom as _, SystemRandom};
    SystemRandom::new()
        .fill(bytes)
        .map_err(|_| io::Error::other("the operating system gives no random numbers"))
}

/// Blocks the calling thread (DEBUG SLEEP).
pub fn block_thread_us(us: u64) {
    std::thread::sleep(Duration::from_micros(us));
}

/// Allows or forbids transparent huge pages for this process. Returns whether they were allowed before.
pub fn allow_huge_pages(allow: bool) -> io::Result<bool> {
    let were_forbidden = rustix::thread::transparent_huge_pages_are_disabled()?;
    rustix::thread::disable_transparent_huge_pages(!allow)?;
    Ok(!were_forbidden)
}

/// CPU time of the process so far, in seconds: system, user.
pub fn cpu_seconds() -> (f64, f64) {
    cpu_seconds_in("/proc/self/stat")
}

/// CPU time of a thread so far, in seconds; 0 if it has ended, or the system does not tell.
pub fn thread_cpu_seconds(thread: ThreadId) -> f64 {
    let (system, user) = cpu_seconds_of(thread);
    system + user
}

/// CPU time of a thread so far, in seconds: system, user.
pub fn cpu_seconds_of(thread: ThreadId) -> (f64, f64) {
    cpu_seconds_in(&format!("/proc/self/task/{}/stat", thread.number()))
}

fn cpu_seconds_in(path: &str) -> (f64, f64) {
    let Ok(stat) = std::fs::read_to_string(path) else { return (0.0, 0.0) };
    // The command's name comes before these fields. It is in brackets and may contain spaces. utime and stime
    // are fields 14 and 15.
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let seconds =
        |index: usize| fields.get(index).and_then(|ticks| ticks.parse::<f64>().ok()).unwrap_or(0.0) / ticks;
    (seconds(12), seconds(11))
}

/// Name and release of the operating system, as INFO shows it.
pub fn operating_system() -> String {
    let name = rustix::system::uname();
    let show = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
    format!("{} {} {}", show(name.sysname()), show(name.release()), show(name.machine()))
}

/// Raises the limit of open files to `wanted`, as far as the system allows. Returns the resulting limit,
/// capped at `wanted`.
pub fn raise_file_limit(wanted: u64) -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let Some(current) = limit.current.filter(|current| *current < wanted) else { return wanted };
    let raised = limit.maximum.map_or(wanted, |maximum| maximum.min(wanted));
    let set = setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum: limit.maximum });
    if set.is_ok() { raised } else { current }
}

/// The id of this process.
pub fn process_id() -> u32 {
    std::process::id()
}

/// The name of this machine.
pub fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Path of the running binary.
pub fn executable() -> String {
    std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default()
}

/// Re-executes this program (exec) with `arguments`, and with `variable` set to `value` in its environment.
/// Returns only on failure.
pub fn start_again(name: &OsStr, arguments: &[OsString], variable: &str, value: &OsStr) -> io::Error {
    use std::os::unix::process::CommandExt;
    let start = |program: &Path| {
        std::process::Command::new(program).arg0(name).args(arguments).env(variable, value).exec()
    };
    // Execute by path, because the path gives the process its name. If the file was replaced since, execute
    // the running binary through /proc.
    match std::env::current_exe().map(|program| start(&program)) {
        Err(error) => error,
        Ok(error) if error.kind() == io::ErrorKind::NotFound => start(Path::new("/proc/self/exe")),
        Ok(error) => error,
    }
}

/// All bytes of a small file.
///
/// # Errors
/// When it is missing or cannot be read.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path)
}

/// As [`read_file`], for a path that a client may have chosen: a pipe would block the node, and a device or a
/// huge file would fill its memory.
///
/// # Errors
/// Also when the file is not a regular file of at most 64 MiB.
pub fn read_regular_file(path: &Path) -> io::Result<Vec<u8>> {
    const BYTES_MAX: u64 = 64 << 20;
    let found = std::fs::metadata(path)?;
    if found.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if !found.is_file() || found.len() > BYTES_MAX {
        return Err(io::Error::other("it is not a regular file of at most 64 MiB"));
    }
    // Some files in /proc claim to be empty, and never end.
    let mut bytes = vec![0; found.len() as usize];
    io::Read::read_exact(&mut std::fs::File::open(path)?, &mut bytes).map(|()| bytes)
}

/// All of standard input.
///
/// # Errors
/// When it cannot be read.
pub fn read_standard_input() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The names in a directory, sorted.
///
/// # Errors
/// When it cannot be read.
pub fn list_directory(path: &Path) -> io::Result<Vec<String>> {
    holdfast_storage::platform::files::list(path)
}

/// The absolute path. If the working directory no longer exists, the path as it is.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Replaces a file's contents and keeps its permissions. If the machine stops during the call, the file has
/// either the old or the new contents. When this function returns, the new contents are on disk.
///
/// # Errors
/// When the file cannot be replaced. The file then has its old contents, unless only the last step failed,
/// which syncs the directory.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_keeping(path, bytes, 0o7777)
}

/// As [`replace_file`], but users other than the file's owner and group lose their permissions.
///
/// # Errors
/// As [`replace_file`].
pub fn replace_secret_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_keeping(path, bytes, 0o7770)
}

fn replace_keeping(path: &Path, bytes: &[u8], kept_mode: u32) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    let temporary = directory.join(name);
    let written =
        write_new(&temporary, path, kept_mode, bytes).and_then(|()| std::fs::rename(&temporary, path));
    if let Err(error) = written {
        // The unfinished file is of no use. If it cannot be removed, that is only logged, because the caller
        // needs the first error.
        if let Err(left) = std::fs::remove_file(&temporary)
            && left.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %temporary.display(), error = %left, "a temporary file could not be removed");
        }
        return Err(error);
    }
    std::fs::File::open(directory)?.sync_all()
}

/// Writes a new file. At first only its owner may read it, so that other users never see a secret in it.
fn write_new(path: &Path, like: &Path, kept_mode: u32, bytes: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
    let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    match std::fs::metadata(like) {
        Ok(old) => file.set_permissions(PermissionsExt::from_mode(old.mode() & kept_mode))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    file.sync_all()
}
