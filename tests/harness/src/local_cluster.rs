//! A cluster that `holdfast up` runs on this machine, as users start it.

use std::io::{BufRead, BufReader};
use std::process::{Command, ExitStatus, Stdio};

use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, wait_for};
use tempfile::TempDir;

use crate::cluster::{slot_of, text_of};
use crate::cluster_view::{has_slot, nodes};
use crate::ports::free_ports;
use crate::process::Binary;

/// The directory and the ports of six nodes. When this is dropped, the nodes that still run are stopped. If
/// the test has failed, their logs are printed.
pub struct LocalCluster {
    binary: Binary,
    /// The cluster's directory, for `--dir`.
    pub dir: String,
    /// The first node's port, for `--port`. The other nodes have the next five.
    pub first_port: u16,
    _temporary: TempDir,
}

impl LocalCluster {
    /// A cluster whose nodes do not run yet.
    pub fn new(binary: Binary) -> Self {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let dir = temporary.path().join("data");
        let dir = dir.to_str().expect("the temporary directory's path is text").to_owned();
        Self { binary, dir, first_port: free_ports(6), _temporary: temporary }
    }

    /// Starts `holdfast up`, and waits until the cluster serves.
    pub fn up(&self, node_options: &[&str]) -> Up {
        let mut process = Command::new(self.binary)
            .args(["up", "--dir", &self.dir, "--port", &self.first_port.to_string(), "--"])
            .args(node_options)
            // `up` must work in a shell that has the secret of another replica set's proxy.
            .env("HOLDFAST_PROXY_SECRET", "of another replica set")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the tool can be started");
        let mut output = BufReader::new(process.stdout.take().expect("piped"));
        let mut welcome = String::new();
        // The last line says how to stop the cluster. By then it serves.
        while !welcome.lines().any(|line| line.starts_with("stop:")) {
            let length = output.read_line(&mut welcome).expect("text");
            assert!(length > 0, "holdfast up ended:\n{welcome}");
        }
        Up { process: KillOnDrop(process), welcome }
    }

    /// Sends a signal, such as `-KILL`, to the node on this port.
    pub fn signal(&self, port: u16, name: &str) {
        let pid = std::fs::read_to_string(format!("{}/{port}/node.pid", self.dir)).expect("up writes it");
        Command::new("kill").args([name, &pid]).status().expect("kill can be run");
    }

    /// Kills a node with SIGKILL, as the kernel does when memory is short.
    pub fn kill(&self, port: u16) {
        self.signal(port, "-KILL");
        wait_for("the node to be gone", TIMEOUT, || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok().then(|| "it still listens".into())
        });
    }

    /// Kills the master that has this key.
    pub fn kill_master_of(&self, key: &str) {
        let known = nodes(self.first_port).expect("the first node answers");
        let master = known.iter().find(|node| node.master.is_none() && has_slot(node, slot_of(key)));
        self.kill(master.expect("every slot is served").port);
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let output = Command::new(self.binary).args(["down", "--dir", &self.dir]).output();
        if std::thread::panicking() {
            eprintln!("{}", text_of(&output.expect("the tool can be started")));
            let nodes = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
            for path in nodes.map(|node| node.path().join("node.log")).filter(|path| path.exists()) {
                eprintln!("--- {}\n{}", path.display(), std::fs::read_to_string(&path).unwrap_or_default());
            }
        }
    }
}

/// `holdfast up` in the foreground. When this is dropped, the tool is killed, but not its nodes.
pub struct Up {
    process: KillOnDrop,
    /// What it printed until the cluster served.
    pub welcome: String,
}

impl Up {
    /// Stops the tool as Ctrl-C does, and waits until it has stopped its nodes.
    pub fn interrupt(mut self) -> ExitStatus {
        let pid = rustix::process::Pid::from_raw(self.process.0.id() as i32).expect("a child's id is not 0");
        rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("the child can be signalled");
        self.process.0.wait().expect("the tool ends")
    }
}
