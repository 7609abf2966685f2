//! HAProxy in front of a replica set, with the configuration that holdfast ships.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Command, Stdio};

use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::wait_until;

use crate::ports::free_port;
use crate::replica_set::ReplicaSet;

const SHIPPED: &str = include_str!("../../../configs/replica-set/haproxy.cfg");

/// Listens on this machine until it is dropped.
pub struct Balancer {
    port: u16,
    _process: KillOnDrop,
}

impl Balancer {
    /// Gives the members the ports that the balancer checks. Call it before they start.
    pub fn prepare(set: &mut ReplicaSet) {
        for node in &mut set.nodes {
            node.add_options(&["--metrics-port", &free_port().to_string(), "--metrics-bind", "0.0.0.0"]);
        }
    }

    /// Starts a balancer over the members, which must run.
    ///
    /// # Panics
    /// When HAProxy does not start.
    pub fn over(set: &ReplicaSet) -> Self {
        require_programs(&["haproxy"]);
        let (port, path) = (free_port(), set.directory().join("haproxy.cfg"));
        let (common, _) = SHIPPED.split_once("    server a ").expect("the servers come last");
        let mut config = common.replace("bind :6379", &format!("bind 127.0.0.1:{port}"));
        for index in 0..set.nodes.len() {
            let checked = set.ask(index, &["CONFIG", "GET", "metrics-port"]).array()[1].text();
            writeln!(config, "    server m{index} {} port {checked}", set.service_address(index))
                .expect("text");
        }
        std::fs::write(&path, format!("global\n    maxconn 1000\n    nbthread 1\n{config}"))
            .expect("the directory exists");
        let started = Command::new("haproxy").args(["-db", "-f"]).arg(path).stdin(Stdio::null()).spawn();
        let this = Self { port, _process: KillOnDrop(started.expect("HAProxy is installed")) };
        wait_until("HAProxy to listen", || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
        this
    }

    /// Its port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }
}
