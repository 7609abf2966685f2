//! A `holdfast proxy` process in front of a replica set.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::client::Client;
use crate::cluster::Suite;
use crate::ports::free_port;
use crate::process::DIE_WITH_STDIN;
use crate::replica_set::ReplicaSet;
use crate::web;

/// The `proxy-secret` of tests.
pub const SECRET: &str = "for proxies";
/// The options with which members accept a proxy, and serve its clients without a password.
pub const MEMBER_OPTIONS: [&str; 6] =
    ["--cluster-secret", "for members", "--proxy-secret", SECRET, "--protected-mode", "no"];

/// A running proxy. Dropping it kills the process.
pub struct Proxy {
    /// Where clients connect.
    pub address: SocketAddr,
    metrics: SocketAddr,
    log: PathBuf,
    child: Child,
}

/// The address of a member's bus.
pub fn bus_address(set: &ReplicaSet, member: usize) -> SocketAddr {
    let address = set.nodes[member].address();
    SocketAddr::new(address.ip(), address.port() + 10_000)
}

impl Proxy {
    /// Starts a proxy that is given the address of only one member, and does not wait for it.
    pub fn spawn(suite: Suite, set: &ReplicaSet, member: usize, secret: &str, options: &[&str]) -> Self {
        let [address, metrics] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let log = set.directory().join(format!("proxy-{}.log", address.port()));
        let output = File::create(&log).expect("the directory can be written");
        let child = Command::new(suite.binary)
            .args(["proxy", "--member", &bus_address(set, member).to_string()])
            .args(["--listen", &address.to_string(), "--metrics", &metrics.to_string()])
            .args(options)
            .env("HOLDFAST_PROXY_SECRET", secret)
            .env(DIE_WITH_STDIN, "yes")
            .stdin(Stdio::piped())
            .stdout(output.try_clone().expect("a file can be shared"))
            .stderr(output)
            .spawn()
            .expect("the binary under test can be started");
        Self { address, metrics, log, child }
    }

    /// As [`Self::spawn`], and waits until the proxy hears the master and all other running members.
    pub fn started(suite: Suite, set: &ReplicaSet, member: usize, options: &[&str]) -> Self {
        let proxy = Self::spawn(suite, set, member, SECRET, options);
        proxy.wait_for_metric("ready", 1);
        proxy.wait_for_metric("answering_members", set.running().len() as u64);
        proxy
    }

    /// A new client of the proxy.
    pub fn client(&self) -> Client {
        Client::connect(self.address).unwrap_or_else(|error| panic!("{error}\n{}", self.log()))
    }

    /// The status and the body of a path of `--metrics`. The status is 0 if there is no answer.
    pub fn get(&self, path: &str) -> (u16, String) {
        web::get_quickly(self.metrics, path).unwrap_or_default()
    }

    /// Waits until the metric `holdfast_proxy_NAME` has this value.
    pub fn wait_for_metric(&self, name: &str, value: u64) {
        let prefix = format!("holdfast_proxy_{name} ");
        wait_for(&format!("{prefix}{value}"), TIMEOUT, || {
            let (_, text) = self.get("/metrics");
            let found = text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<f64>().ok());
            (found != Some(value as f64)).then(|| format!("{text}\n{}", self.log()))
        });
    }

    /// What the proxy has logged.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends SIGTERM, and does not wait.
    pub fn begin_to_stop(&self) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("the proxy runs");
    }

    /// Waits until the process has ended.
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the proxy to stop", TIMEOUT, || {
            self.child.try_wait().expect("the child can be asked").is_none().then(|| self.log())
        });
        self.child.wait().expect("the child has ended")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}
