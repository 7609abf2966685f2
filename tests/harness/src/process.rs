//! One node as a real process. It is started with options, can be killed, and can be started again on the
//! same directory. It exits when the test process ends, for whatever reason, because its standard input is a
//! pipe from that process ([`die_with_test`]).
//!
//! [`die_with_test`]: crate::process::die_with_test

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use tempfile::TempDir;

use crate::client::Client;
use crate::ports::free_port;
use crate::timers::{LONG_TIMERS, assert_named_if_short, is_member};

/// Path of the binary under test. The test programs pass `env!("CARGO_BIN_EXE_holdfast-under-test")`.
pub type Binary = &'static str;

/// Environment variable that makes a node end when its standard input is closed. `programs/under_test.rs`
/// implements this.
pub(crate) const DIE_WITH_STDIN: &str = "HOLDFAST_TEST_DIE_WITH_STDIN";

/// A node. Its directory and port stay when its process ends.
pub struct Node {
    program: Vec<String>,
    directory: PathBuf,
    /// The data port.
    pub port: u16,
    host: Ipv4Addr,
    config: Option<String>,
    options: Vec<String>,
    environment: Vec<(String, String)>,
    child: Option<Child>,
    /// Its directory, if that is removed with the node.
    temporary: Option<TempDir>,
}

impl Node {
    /// A node that is not started yet. Its data is in `directory`. A member of a cluster has long timers,
    /// unless the options name others.
    pub fn new(binary: Binary, directory: &Path, options: &[&str]) -> Self {
        let timers = if is_member(options) { &LONG_TIMERS[..] } else { &[] };
        let workers = std::env::var("HOLDFAST_TEST_WORKERS").ok();
        let workers = Vec::from_iter(workers.iter().flat_map(|count| ["--io-threads", count]));
        Self::from_program(&[binary, "server"], directory, &[timers, &workers, options].concat())
    }

    /// As [`Self::new`], with another program that takes the same options as a node, such as redis-server.
    pub fn from_program(program: &[&str], directory: &Path, options: &[&str]) -> Self {
        std::fs::create_dir_all(directory).expect("the node's directory can be made");
        let owned = |args: &[&str]| args.iter().map(|&word| word.to_owned()).collect::<Vec<String>>();
        let (program, options) = (owned(program), owned(options));
        Self {
            program,
            directory: directory.to_owned(),
            port: free_port(),
            host: Ipv4Addr::LOCALHOST,
            config: None,
            options,
            environment: Vec::new(),
            child: None,
            temporary: None,
        }
    }

    /// A started node.
    pub fn started(binary: Binary, directory: &Path, options: &[&str]) -> Self {
        let mut node = Self::new(binary, directory, options);
        node.start();
        node
    }

    /// A started node whose directory is removed when the node is dropped.
    pub fn temporary(binary: Binary, options: &[&str]) -> Self {
        Self::temporary_of(|directory| Self::new(binary, directory, options))
    }

    /// As [`Self::temporary`], but the redis-server in `PATH`. It saves nothing.
    pub fn redis_server() -> Self {
        Self::temporary_of(|directory| Self::from_program(&["redis-server"], directory, &["--save", ""]))
    }

    /// As [`Self::temporary`], but a peer. It saves nothing.
    pub fn temporary_peer(peer: &crate::peers::Peer, options: &[&str]) -> Self {
        let options = [options, &["--save", ""]].concat();
        Self::temporary_of(|directory| Self::from_program(&peer.command(), directory, &options))
    }

    fn temporary_of(new: impl FnOnce(&Path) -> Self) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut node = new(directory.path());
        node.temporary = Some(directory);
        node.start();
        node
    }

    /// From the next start on, the node reads this configuration file. Options override it.
    pub fn set_config(&mut self, path: &str) {
        self.config = Some(path.to_owned());
    }

    /// From the next start on, the node runs in this network namespace, at this address.
    pub fn move_to(&mut self, namespace: &str, host: Ipv4Addr) {
        self.run_within(&["ip", "netns", "exec", namespace]);
        self.host = host;
    }

    /// From the next start on, the node runs this program, such as another version of holdfast. Its first
    /// arguments follow its path.
    pub fn set_program<W: AsRef<str>>(&mut self, program: &[W]) {
        self.program = program.iter().map(|word| word.as_ref().to_owned()).collect();
    }

    /// From the next start on, the node has this address.
    pub fn set_address(&mut self, host: Ipv4Addr, port: u16) {
        (self.host, self.port) = (host, port);
    }

    /// From the next start on, the node is started through the wrapper `program`, which must exec the node.
    pub fn run_within(&mut self, program: &[&str]) {
        self.program.splice(0..0, program.iter().map(|&word| word.to_owned()));
    }

    /// The address at which the node listens for clients.
    pub fn address(&self) -> SocketAddr {
        (self.host, self.port).into()
    }

    /// From the next start on, the node has this variable in its environment.
    pub fn set_environment(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// From its next start on, the node's machine clock is off by what [`Self::set_clock`] has set last.
    ///
    /// # Panics
    /// When faketime is not installed.
    pub fn use_fake_clock(&mut self) {
        let folders = std::fs::read_dir("/usr/lib").expect("/usr/lib can be read").flatten();
        let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
        let Some(library) = libraries.find(|library| library.exists()) else {
            return holdfast_test_support::needs::cannot_run("faketime is not installed");
        };
        self.set_clock(0);
        self.set_environment("LD_PRELOAD", &library.to_string_lossy());
        self.set_environment(
            "FAKETIME_TIMESTAMP_FILE",
            &self.directory.with_extension("clock").to_string_lossy(),
        );
        self.set_environment("FAKETIME_FORCE_MONOTONIC_FIX", "0");
        for name in ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"] {
            self.set_environment(name, "1");
        }
    }

    /// Sets how far the [fake clock](Self::use_fake_clock) is ahead. A running node sees the jump at once.
    ///
    /// # Panics
    /// When the file beside the node's directory cannot be written.
    pub fn set_clock(&self, ahead_s: i64) {
        let [new, file] = ["new-clock", "clock"].map(|extension| self.directory.with_extension(extension));
        std::fs::write(&new, format!("{ahead_s:+}"))
            .and_then(|()| std::fs::rename(new, file))
            .expect("the clock's file can be written");
    }

    /// The node's directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// From the next start on, the node also has these options.
    pub fn add_options(&mut self, options: &[&str]) {
        self.options.extend(options.iter().map(|&option| option.to_owned()));
    }

    /// Whether its process was started and not stopped since.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// The process id of the running process.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }

    /// Starts the process and waits until it answers PING.
    pub fn start(&mut self) {
        self.spawn();
        self.wait_until_serves();
    }

    /// Waits until the spawned process answers PING.
    pub fn wait_until_serves(&mut self) {
        wait_for("the node to serve", TIMEOUT, || {
            if let Ok(mut client) = Client::connect(self.address())
                && matches!(client.try_call(&["PING"]), Ok(reply) if reply.is_pong() || reply.is_error_code("NOAUTH"))
            {
                return None;
            }
            if let Some(status) =
                self.child.as_mut().expect("just spawned").try_wait().expect("the child can be asked")
            {
                panic!("the node ended with {status} instead of serving:\n{}", self.log());
            }
            Some(self.log())
        });
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "the node runs already");
        if self.program.last().is_some_and(|word| word == "server") {
            assert_named_if_short(&Vec::from_iter(self.options.iter().map(String::as_str)));
        }
        let output = File::options().create(true).append(true).open(self.directory.join("stdout.log"));
        let output = output.expect("the node's directory can be written");
        let child = Command::new(&self.program[0])
            .args(&self.program[1..])
            .args(&self.config)
            .args(["--port", &self.port.to_string(), "--bind", &self.host.to_string(), "--dir"])
            .arg(&self.directory)
            .args(["--enable-debug-command", "local"])
            .args(&self.options)
            .env(DIE_WITH_STDIN, "yes")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::piped())
            .stdout(output.try_clone().expect("a file can be shared"))
            .stderr(output)
            .spawn()
            .expect("the binary under test can be started");
        self.child = Some(child);
    }

    /// Waits until the process ends by itself.
    pub fn wait(&mut self) -> ExitStatus {
        let mut status = None;
        wait_for("the node to stop", TIMEOUT, || {
            status = self.child.as_mut().expect("the node runs").try_wait().expect("the child can be asked");
            status.is_none().then(|| self.log())
        });
        self.child = None;
        status.expect("it was waited for")
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the node runs");
        child.kill().expect("the child can be killed");
        child.wait().expect("the child can be waited for");
    }

    /// Stops the process with SIGTERM and waits for its end.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait()
    }

    /// Sends a signal to the process. With SIGSTOP, it returns when the process stands still.
    pub fn signal(&self, signal: i32) {
        let pid = rustix::process::Pid::from_raw(self.pid() as i32).expect("a child's id is not 0");
        let signal = rustix::process::Signal::from_named_raw(signal).expect("a signal's number");
        rustix::process::kill_process(pid, signal).expect("the child can be signalled");
        if signal == rustix::process::Signal::STOP {
            self.wait_until_stopped();
        }
    }

    /// Waits until SIGSTOP has stopped every thread. A thread on another core runs on for a moment after the
    /// signal was sent.
    fn wait_until_stopped(&self) {
        let threads = format!("/proc/{}/task", self.pid());
        let runs = || {
            let entries = std::fs::read_dir(&threads).expect("the node is there");
            // A thread that has ended in the meantime does not run.
            let stats = entries
                .flatten()
                .filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
            let states: Vec<char> =
                stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next()).collect();
            states.iter().any(|state| !matches!(state, 'T' | 't' | 'Z' | 'X'))
        };
        wait_until("SIGSTOP has stopped the node", || !runs());
    }

    /// Resident memory of the process, in KiB.
    pub fn resident_kib(&self) -> u64 {
        self.status_kib("VmRSS:")
    }

    /// The highest resident memory since the last call, or since the start, in KiB.
    pub fn take_peak_kib(&self) -> u64 {
        let peak = self.status_kib("VmHWM:");
        std::fs::write(format!("/proc/{}/clear_refs", self.pid()), "5").expect("Linux resets the peak");
        peak
    }

    /// Virtual memory of the process, in KiB. It includes memory that was never touched.
    pub fn virtual_kib(&self) -> u64 {
        self.status_kib("VmSize:")
    }

    /// How often each thread whose name begins with `prefix` has gone to sleep.
    pub fn sleeps_of_threads(&self, prefix: &str) -> Vec<u64> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid())).expect("the node runs");
        let statuses =
            threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok());
        let sleeps = |status: String| {
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
        };
        statuses.filter(|status| status.starts_with(&format!("Name:\t{prefix}"))).filter_map(sleeps).collect()
    }

    fn status_kib(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the node runs");
        let line = status.lines().find(|line| line.starts_with(field)).expect("Linux tells the sizes");
        line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).expect("a number of KiB")
    }

    /// A client connected to the node.
    pub fn client(&self) -> Client {
        Client::connect(self.address()).expect("the node accepts connections")
    }

    /// As [`Client::say`], on a new connection.
    pub fn say(&self, line: &str) -> String {
        self.client().say(line)
    }

    /// What the process has printed so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.directory.join("stdout.log")).unwrap_or_default())
            .into_owned()
    }
}

/// Makes the calling program exit when the test process that started it ends. Does nothing if no test started
/// it.
pub fn die_with_test() {
    if std::env::var_os(DIE_WITH_STDIN).is_some() {
        std::thread::spawn(|| {
            let end = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            eprintln!("the test process has ended ({end:?}), so this node ends, too");
            std::process::abort();
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.child.is_some() {
            self.kill();
        }
        // The log goes with the directory, and may say why the node has not answered.
        if self.temporary.is_some() && std::thread::panicking() {
            let log = self.log();
            let lines = Vec::from_iter(log.lines());
            eprintln!(
                "--- node on port {}\n{}",
                self.port,
                lines[lines.len().saturating_sub(60)..].join("\n")
            );
        }
    }
}
