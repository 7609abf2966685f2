//! Installs applications, runs their programs from `tests/clients`, and kills a server when a program asks
//! for that.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use holdfast_harness::foreign_clients::{node_modules_with, python_with};
use holdfast_harness::local_cluster::{LocalCluster, Up};
use holdfast_harness::process::Node;
use holdfast_test_support::needs::{cannot_run, require_programs};
use tempfile::TempDir;

use super::{BINARY, NODE_PACKAGES, NODE_REDIS, PYTHON_PACKAGES, TARGET, ledger};

/// Programs that hang end after this many seconds. So none outlives a killed test for long.
const TIMEOUT_S: &str = "120";
/// The same for programs that run until the test stops them.
const STEADY_TIMEOUT_S: &str = "10800";

/// An application and its servers. When its test fails, the logs are printed.
pub struct Application {
    interpreter: PathBuf,
    environment: Vec<(&'static str, OsString)>,
    directory: TempDir,
    ports: Vec<u16>,
}

impl Application {
    /// An application in Python.
    pub fn in_python() -> Self {
        let python = python_with("applications", TARGET, &PYTHON_PACKAGES).unwrap_or_else(cannot_run);
        Self::new(python, vec![("PYTHONDONTWRITEBYTECODE", "1".into())])
    }

    /// An application on Node.js.
    pub fn in_javascript() -> Self {
        let modules =
            node_modules_with("applications-node", TARGET, &NODE_PACKAGES).unwrap_or_else(cannot_run);
        Self::new("node".into(), vec![("NODE_PATH", modules.into())])
    }

    /// An application in Ruby, with the packages of the system.
    pub fn in_ruby() -> Self {
        require_programs(&["sidekiq"]);
        Self::new("ruby".into(), Vec::new())
    }

    /// An application on Node.js with node-redis.
    pub fn with_node_redis() -> Self {
        let modules = node_modules_with("node-redis", TARGET, &[NODE_REDIS]).unwrap_or_else(cannot_run);
        Self::new("node".into(), vec![("NODE_PATH", modules.into())])
    }

    /// An application in PHP, with the packages of the system.
    pub fn in_php() -> Self {
        let found = Command::new("php").args(["-r", "require 'Predis/Autoloader.php';"]).output();
        if !found.is_ok_and(|output| output.status.success()) {
            return cannot_run("Predis is not installed");
        }
        Self::new("php".into(), Vec::new())
    }

    fn new(interpreter: PathBuf, mut environment: Vec<(&'static str, OsString)>) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        environment.push(("LEDGER", directory.path().join("ledger").into()));
        Self { interpreter, environment, directory, ports: Vec::new() }
    }

    /// Starts a single node for the application.
    pub fn start_node(&mut self) -> Node {
        let directory = self.directory.path().join(format!("node{}", self.ports.len()));
        let node = Node::started(BINARY, &directory, &[]);
        self.ports.push(node.port);
        node
    }

    /// Starts a cluster for the application.
    pub fn start_cluster(&mut self) -> (LocalCluster, Up) {
        let cluster = LocalCluster::new(BINARY);
        let up = cluster.up(&holdfast_harness::timers::LONG_TIMERS);
        self.ports.push(cluster.first_port);
        (cluster, up)
    }

    /// Runs a program until it ends. When it prints `kill KEY`, `kill` has to kill the server that has this
    /// key.
    pub fn run(&self, script: &str, mut kill: impl FnMut(&str)) {
        let started = self.command(&[script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut program = started.expect("timeout (coreutils) can be run");
        let mut input = program.stdin.take().expect("piped");
        for line in BufReader::new(program.stdout.take().expect("piped")).lines() {
            let line = line.expect("text");
            if let Some(key) = line.strip_prefix("kill ") {
                kill(key);
                writeln!(input, "killed").expect("the program waits for it");
            } else {
                println!("{line}");
            }
        }
        let status = program.wait().expect("a child can be waited for");
        assert!(status.success(), "{script} ended with {status}");
    }

    /// The same with a worker in a process of its own.
    pub fn run_with_worker(&self, worker: &[&str], script: &str, kill: impl FnMut(&str)) {
        std::thread::scope(|scope| {
            // The worker is stopped when this sender is dropped.
            let (_runs, has_ended) = mpsc::channel();
            scope.spawn(move || self.keep_working(worker, &has_ended));
            self.run(script, kill);
        });
    }

    /// Starts a worker again whenever it ends, as service managers do. Workers of all libraries sometimes end
    /// when they lose their server.
    fn keep_working(&self, worker: &[&str], has_ended: &Receiver<()>) {
        let mut command = self.command(worker);
        command.stdin(Stdio::null()).stdout(self.log());
        let mut worker = command.spawn().expect("timeout (coreutils) can be run");
        while has_ended.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            if worker.try_wait().expect("a child can be asked").is_some() {
                worker = command.spawn().expect("it could be started before");
            }
        }
        Command::new("kill").arg(worker.id().to_string()).status().expect("kill can be run");
        worker.wait().expect("a child can be waited for");
    }

    /// Asserts that the application has done its jobs as it should: see [`ledger::judge`].
    pub fn judge_jobs(&self, lost_max: usize) {
        ledger::judge(&self.ledger(), lost_max);
    }

    /// The complete lines that the application has noted so far.
    pub fn ledger(&self) -> String {
        let mut text = match std::fs::read_to_string(self.directory.path().join("ledger")) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            read => read.expect("the ledger can be read"),
        };
        text.truncate(text.rfind('\n').map_or(0, |at| at + 1));
        text
    }

    /// Sets an environment variable for the application's programs.
    pub fn set_variable(&mut self, name: &'static str, value: impl ToString) {
        self.environment.push((name, value.to_string().into()));
    }

    /// Starts a program of `tests/clients/replica_set`, which runs until it is stopped.
    pub fn start_steady(&self, args: &[&str]) -> Steady {
        let mut command = self.command_for(STEADY_TIMEOUT_S, args);
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/replica_set"));
        Steady(
            command.stdin(Stdio::null()).stdout(self.log()).spawn().expect("timeout (coreutils) can be run"),
        )
    }

    fn command(&self, args: &[&str]) -> Command {
        self.command_for(TIMEOUT_S, args)
    }

    fn command_for(&self, timeout_s: &str, args: &[&str]) -> Command {
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        let mut command = Command::new("timeout");
        command
            // Without this, Ctrl-C would not reach the program.
            .arg("--foreground")
            .args(["--kill-after=10", timeout_s])
            .arg(&self.interpreter)
            .args(args)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"))
            .env("PORTS", ports.join(" "))
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stderr(self.log());
        command
    }

    fn log(&self) -> File {
        let log = File::options().create(true).append(true).open(self.directory.path().join("log"));
        log.expect("the temporary directory can be written")
    }
}

/// A program that runs until this is dropped.
pub struct Steady(Child);

impl Steady {
    /// Whether it has ended.
    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().expect("a child can be asked").is_some()
    }

    /// Asks it to end, so that several programs can end at the same time.
    pub fn ask_to_end(&mut self) {
        if !self.has_ended() {
            Command::new("kill").arg(self.0.id().to_string()).status().expect("kill can be run");
        }
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.ask_to_end();
        self.0.wait().expect("a child can be waited for");
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let nodes = (0..self.ports.len()).map(|index| format!("node{index}/stdout.log"));
            for name in nodes.chain(["log".to_owned()]) {
                // A cluster prints its own logs.
                if let Ok(text) = std::fs::read_to_string(self.directory.path().join(&name)) {
                    eprintln!("--- {name}\n{text}");
                }
            }
        }
    }
}
