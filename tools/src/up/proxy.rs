//! The proxy in front of a local replica set: starts it, finds it, and stops it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_server::config::BUS_PORT_OFFSET;

use super::cluster_file::LocalClusterConfig;
use super::connect::connect;
use super::processes::{TIMEOUT, has_option, terminate};
use crate::client::errors::Failure;
use crate::client::nodes::address_text;
use crate::interrupt::check_interrupted;
use crate::wait::wait_until;

const PID_FILE: &str = "proxy.pid";
const LOG_FILE: &str = "proxy.log";
/// How long a new proxy may take to reach the master of a replica set that already serves.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The proxy of the replica set in a directory. Its process may or may not be running.
pub(super) struct LocalProxy<'a> {
    dir: &'a Path,
    host: String,
    /// The members' own ports.
    members: Vec<u16>,
    pub(super) port: u16,
}

impl<'a> LocalProxy<'a> {
    /// Returns `None` for a sharded cluster, which has no proxy.
    pub(super) fn of(dir: &'a Path, config: &LocalClusterConfig) -> Option<Self> {
        let [_, last_sentinel] = config.set_ports(config.ports().last()?)?;
        Some(Self {
            dir,
            host: config.host.clone(),
            members: config.ports().collect(),
            port: last_sentinel + 1,
        })
    }

    fn address(&self) -> String {
        address_text(&self.host, self.port)
    }

    pub(super) fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    /// The process ID, if the proxy runs. Process IDs are used again, so the command line is checked.
    fn pid(&self) -> Option<u32> {
        let pid = fs::read_to_string(self.dir.join(PID_FILE)).ok()?.trim().parse().ok()?;
        has_option(pid, "--listen", &self.address()).then_some(pid)
    }

    /// Starts the proxy, and waits until the master answers through it. If that fails, the proxy is stopped.
    pub(super) fn start(&self, secret: &str) -> Result<()> {
        let log = self.dir.join(LOG_FILE);
        let output = File::options().create(true).append(true).open(&log);
        let output = output.with_context(|| format!("cannot write {}", log.display()))?;
        let mut command = Command::new(std::env::current_exe().context("cannot find the holdfast binary")?);
        command.args(["proxy", "--listen", &self.address()]);
        for port in &self.members {
            command.args(["--member", &address_text(&self.host, port + BUS_PORT_OFFSET)]);
        }
        // Other users can read the command line of a process, but not its environment.
        command.env("HOLDFAST_PROXY_SECRET", secret).env_remove("HOLDFAST_CLUSTER_SECRET");
        // Like a node, the proxy has its own process group, so that Ctrl-C reaches only this process.
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).process_group(0);
        let mut child = command.spawn().context("cannot start the proxy")?;
        let started = fs::write(self.dir.join(PID_FILE), child.id().to_string())
            .context("cannot write its process ID")
            .and_then(|()| self.wait_until_forwards(&mut child));
        if started.is_err() {
            child.kill()?;
            child.wait()?;
        }
        started.with_context(|| format!("the proxy has not started (see {})", log.display()))
    }

    fn wait_until_forwards(&self, child: &mut Child) -> Result<()> {
        let forwards = wait_until(START_TIMEOUT, Duration::from_millis(50), || {
            check_interrupted()?;
            if let Some(status) = child.try_wait()? {
                bail!("it ended with {status}");
            }
            let reply = connect(&self.host, self.port).and_then(|mut it| it.call::<()>(&["PING"]));
            // A refusal by protected mode also comes from the master.
            Ok(reply.err().is_none_or(|error| Failure::of(&error).has_code(&["DENIED"])))
        })?;
        ensure!(forwards, "it has not reached the master within {} s", START_TIMEOUT.as_secs());
        Ok(())
    }

    /// Stops the proxy, whichever `up` has started it. Returns whether it was running.
    pub(super) fn stop(&self) -> Result<bool> {
        let Some(pid) = self.pid() else { return Ok(false) };
        terminate(pid)?;
        let has_stopped = wait_until(TIMEOUT, Duration::from_millis(20), || Ok(!self.is_running()))?;
        ensure!(has_stopped, "the proxy (process {pid}) does not stop");
        Ok(true)
    }
}
