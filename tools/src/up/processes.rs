//! The nodes as processes of this machine: starts them, waits until they answer, notices when one ends, stops
//! them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use super::arguments::UpArguments;
use super::cluster_file::LocalClusterConfig;
use super::connect::connect;
use super::terminal::Progress;
use crate::client::errors::Failure;
use crate::interrupt::{INTERRUPTED, check_interrupted};
use crate::wait::{NO_TIMEOUT, wait_until};

/// How long the cluster may take until it serves clients, and how long a node may take to stop.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for a node that has logged an error and does not answer: it may wait for something that
/// never comes.
const TIMEOUT_AFTER_ERROR: Duration = Duration::from_secs(5);

pub(super) struct LocalNode {
    pub(super) port: u16,
    pub(super) process: Process,
    log: PathBuf,
    /// Offset in the log at which the lines of this start begin.
    log_from: u64,
}

pub(super) enum Process {
    Child(Child),
    /// A process that an earlier `up` started.
    Adopted(u32),
}

impl LocalNode {
    pub(super) fn adopt(arguments: &UpArguments, port: u16, pid: u32) -> Self {
        let log = arguments.dir.join(port.to_string()).join("node.log");
        let log_from = fs::metadata(&log).map_or(0, |log| log.len());
        Self { port, process: Process::Adopted(pid), log, log_from }
    }

    pub(super) fn start(
        arguments: &UpArguments,
        config: &LocalClusterConfig,
        configuration: &str,
        port: u16,
    ) -> Result<Self> {
        let directory = arguments.dir.join(port.to_string());
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let directory = directory.canonicalize()?;
        let log = directory.join("node.log");
        let output = File::options().create(true).append(true).open(&log)?;
        let log_from = output.metadata()?.len();
        // Pass the configuration in a file that is complete before the node starts. With a pipe, the node
        // would read nothing if this process were killed first, and would then run without its password.
        let unnamed_file = || -> std::io::Result<File> {
            let mut file = tempfile::tempfile_in(&directory)?;
            file.write_all(configuration.as_bytes())?;
            file.rewind().map(|()| file)
        };
        let input = unnamed_file().with_context(|| format!("cannot write in {}", directory.display()))?;
        let mut command = Command::new(std::env::current_exe().context("cannot find the holdfast binary")?);
        command.args(["server", "-", "--port", &port.to_string(), "--bind", &config.host]);
        match config.replica_set.as_ref().zip(config.set_ports(port)) {
            Some((name, [service, sentinel])) => command
                .args(["--replica-set", name, "--service-port", &service.to_string()])
                .args(["--sentinel-port", &sentinel.to_string()]),
            None => command.args(["--cluster-enabled", "yes"]),
        };
        command
            .args(["--cluster-announce-ip", &config.host, "--dir"])
            .arg(&directory)
            .stdin(input)
            .stdout(output.try_clone()?)
            .stderr(output);
        // On a machine that runs a proxy for another replica set, these variables would replace the secret
        // that the local proxy gets. A node of a sharded cluster would refuse to start.
        command.env_remove("HOLDFAST_PROXY_SECRET").env_remove("HOLDFAST_PROXY_SECRET_PREVIOUS");
        // Each node has its own process group. So Ctrl-C reaches only this process, which stops the nodes in
        // order.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command.spawn().context("cannot start a node")?;
        fs::write(directory.join("node.pid"), child.id().to_string())?;
        Ok(Self { port, process: Process::Child(child), log, log_from })
    }

    fn pid(&self) -> u32 {
        match &self.process {
            Process::Child(child) => child.id(),
            Process::Adopted(pid) => *pid,
        }
    }

    /// The exit status, if the node has ended.
    pub(super) fn ended(&mut self) -> Result<Option<String>> {
        Ok(match &mut self.process {
            Process::Child(child) => child.try_wait()?.map(|status| status.to_string()),
            Process::Adopted(pid) => (!is_our_node(*pid, self.port)).then(|| "an unknown status".to_owned()),
        })
    }

    fn check_alive(&mut self) -> Result<()> {
        if let Some(status) = self.ended()? {
            let text = self.log_of_this_start().unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let tail = lines[lines.len().saturating_sub(8)..].join("\n  ");
            bail!(
                "the node on port {} ended with {status}; the last lines of {}:\n  {tail}",
                self.port,
                self.log.display()
            );
        }
        Ok(())
    }

    fn log_of_this_start(&self) -> Result<String> {
        let mut log = File::open(&self.log)?;
        log.seek(SeekFrom::Start(self.log_from))?;
        let mut text = Vec::new();
        log.read_to_end(&mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// The newest line of this level in the node's log since it was started.
    fn newest_line(&self, level: &str) -> Result<Option<String>> {
        Ok(self.log_of_this_start()?.lines().rfind(|line| line.contains(level)).map(str::to_owned))
    }

    pub(super) fn wait_until_answers(&mut self, host: &str, progress: &Progress) -> Result<()> {
        let mut deadline = Instant::now() + TIMEOUT;
        let mut error_line = None;
        // After `--forget requirepass`, the nodes keep requiring their password until all of them have
        // reported the change to the cluster.
        let opens_by = Instant::now() + Duration::from_secs(30);
        wait_until(NO_TIMEOUT, Duration::from_millis(50), || {
            self.check_alive()?;
            check_interrupted()?;
            let answered =
                connect(host, self.port).and_then(|mut node| node.call::<String>(&["INFO", "cluster"]));
            let Err(error) = answered else { return Ok(true) };
            let failure = Failure::of(&error);
            ensure!(
                !failure.has_code(&["NOPERM"]),
                "{error:#}: use --user to name a user that has all permissions"
            );
            ensure!(
                !failure.is_refused_login() || failure.has_code(&["NOAUTH"]) && Instant::now() < opens_by,
                "the node on port {} rejects the login of holdfast up. If CONFIG SET or ACL has changed the password, or the configured password was replaced earlier, give --password, and perhaps --user",
                self.port
            );
            if error_line.is_none() {
                error_line = self.newest_line("ERROR")?;
                if error_line.is_some() {
                    deadline = deadline.min(Instant::now() + TIMEOUT_AFTER_ERROR);
                } else if let Some(line) = self.newest_line("WARN")? {
                    progress.show(&format!("the node on port {} does not answer yet: {line}", self.port));
                }
            }
            if Instant::now() >= deadline {
                let log = self.log.display();
                let why =
                    error_line.as_ref().map_or_else(|| format!("see {log}"), |line| format!("{log} says:\n  {line}"));
                bail!("the node on port {} does not answer; {why}", self.port);
            }
            Ok(false)
        })
        .map(drop)
    }
}

pub(super) struct LocalCluster {
    pub(super) nodes: Vec<LocalNode>,
    /// Nodes that have not answered since `up` began. Some of them may have ended.
    pub(super) unanswering: Vec<LocalNode>,
    pub(super) detached: bool,
}

impl LocalCluster {
    pub(super) fn check_alive(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(LocalNode::check_alive)
    }

    /// Waits for Ctrl-C. A node that ends by itself is reported, and the other nodes keep running.
    pub(super) fn watch(&mut self) -> Result<()> {
        let mut reported = vec![false; self.nodes.len()];
        while !INTERRUPTED.load(Ordering::Acquire) {
            for (node, reported) in self.nodes.iter_mut().zip(&mut reported) {
                if !*reported && let Some(status) = node.ended()? {
                    *reported = true;
                    eprintln!(
                        "the node on port {} ended with {status}; see {}. To start it again: holdfast up --detach, in another terminal and with the same --dir",
                        node.port,
                        node.log.display()
                    );
                }
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.nodes.append(&mut self.unanswering);
        for node in &mut self.nodes {
            if node.ended()?.is_none() {
                terminate(node.pid())?;
            }
        }
        let began = Instant::now();
        for node in &mut self.nodes {
            let left = TIMEOUT.saturating_sub(began.elapsed());
            let has_stopped = wait_until(left, Duration::from_millis(20), || Ok(node.ended()?.is_some()))?;
            ensure!(has_stopped, "the node on port {} does not stop; see {}", node.port, node.log.display());
        }
        self.nodes.clear();
        Ok(())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // Stop only this process's children. Nodes that an earlier `up` started keep running.
        self.nodes.append(&mut self.unanswering);
        self.nodes.retain(|node| matches!(node.process, Process::Child(_)));
        if self.detached || self.nodes.is_empty() {
            return;
        }
        eprintln!("holdfast: stopping the nodes that this command has started");
        if let Err(error) = self.stop() {
            eprintln!("holdfast: {error:#}");
        }
    }
}

/// Asks all these nodes (port, process ID) at once to stop without a handover. SIGTERM is not used for this,
/// because each master would then hand over to a replica that is also stopping. A node that cannot be asked
/// must still be stopped with [`terminate`].
pub(super) fn ask_all_to_stop(host: &str, nodes: &BTreeMap<u16, u32>) {
    let ask = |port: u16, pid: u32| -> Result<()> {
        let mut node = connect(host, port)?;
        let info = node.fields(&["INFO", "server"])?;
        ensure!(info.get("process_id") == Some(&pid.to_string()), "another process has this port");
        node.call::<()>(&["SHUTDOWN", "NOW"])
    };
    std::thread::scope(|scope| {
        for (&port, &pid) in nodes {
            // Ignore the result: a node that shuts down sends no reply, so even success is an error.
            scope.spawn(move || drop(ask(port, pid)));
        }
    });
}

pub(super) fn terminate(pid: u32) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw).context("not a process id")?;
    match rustix::process::kill_process(pid, rustix::process::Signal::TERM) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot stop process {}", pid.as_raw_nonzero())),
    }
}

/// The process IDs of the cluster's nodes that run now, by port.
pub(super) fn running_nodes(dir: &Path, config: &LocalClusterConfig) -> BTreeMap<u16, u32> {
    config.ports().filter_map(|port| Some((port, running_node(dir, port)?))).collect()
}

/// The process ID of the cluster's node on this port, if it runs, also when a user started it by hand.
fn running_node(dir: &Path, port: u16) -> Option<u32> {
    let pid = |name: &str| {
        let text = fs::read_to_string(dir.join(port.to_string()).join(name)).ok()?;
        text.trim().parse().ok().filter(|pid| is_our_node(*pid, port))
    };
    pid("node.pid").or_else(|| pid("LOCK"))
}

/// Whether this process is still the node on this port. Process IDs are used again, so its command line is
/// checked.
pub(super) fn is_our_node(pid: u32, port: u16) -> bool {
    has_option(pid, "--port", &port.to_string())
}

/// Whether this process runs, and has this option on its command line.
pub(super) fn has_option(pid: u32, name: &str, value: &str) -> bool {
    let Ok(command_line) = fs::read(format!("/proc/{pid}/cmdline")) else { return false };
    let words: Vec<&[u8]> = command_line.split(|&byte| byte == 0).collect();
    words.windows(2).any(|pair| pair[0] == name.as_bytes() && pair[1] == value.as_bytes())
}
