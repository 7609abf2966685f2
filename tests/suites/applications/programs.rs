//! Installs applications, runs their programs from `tests/clients`, and kills a server when these ask for it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use holdfast_tests::foreign_clients::{node_modules_with, python_with};
use holdfast_tests::local_cluster::{LocalCluster, Up};
use holdfast_tests::process::Node;
use holdfast_tests::skip::skip_test;
use tempfile::TempDir;

use crate::{BINARY, NODE_PACKAGES, PYTHON_PACKAGES, TARGET, ledger};

/// Programs that hang end after so many seconds. So none outlives a killed test for long.
const PATIENCE_S: &str = "120";

/// An application and its servers. When its test fails, the logs are printed.
pub struct Application {
    interpreter: PathBuf,
    environment: Vec<(&'static str, OsString)>,
    directory: TempDir,
    ports: Vec<u16>,
}

impl Application {
    /// An application in Python. `None` when its packages cannot be installed; the test is skipped then.
    pub fn in_python() -> Option<Self> {
        let python = python_with("applications", TARGET, &PYTHON_PACKAGES).map_err(skip_test).ok()?;
        Some(Self::new(python, vec![("PYTHONDONTWRITEBYTECODE", "1".into())]))
    }

    /// The same on Node.js.
    pub fn in_javascript() -> Option<Self> {
        let modules =
            node_modules_with("applications-node", TARGET, &NODE_PACKAGES).map_err(skip_test).ok()?;
        Some(Self::new("node".into(), vec![("NODE_PATH", modules.into())]))
    }

    /// The same in Ruby, with the packages of the system.
    pub fn in_ruby() -> Option<Self> {
        if Command::new("sidekiq").arg("--version").output().is_err() {
            skip_test("Sidekiq is missing: install ruby-sidekiq");
            return None;
        }
        Some(Self::new("ruby".into(), Vec::new()))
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
        let up = cluster.up(&[]);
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
        let ledger = std::fs::read_to_string(self.directory.path().join("ledger"));
        ledger::judge(&ledger.expect("the application has noted its jobs"), lost_max);
    }

    fn command(&self, words: &[&str]) -> Command {
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        let mut command = Command::new("timeout");
        command
            // Without this, Ctrl-C would not reach the program.
            .arg("--foreground")
            .arg(PATIENCE_S)
            .arg(&self.interpreter)
            .args(words)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"))
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .env("PORTS", ports.join(" "))
            .stderr(self.log());
        command
    }

    fn log(&self) -> File {
        let log = File::options().create(true).append(true).open(self.directory.path().join("log"));
        log.expect("the temporary directory can be written")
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
