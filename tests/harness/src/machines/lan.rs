//! The network between the machines: a bridge in a network namespace of its own, and a cable (a veth pair)
//! from it to each machine. The test's thread joins this namespace. Nothing of the network is visible
//! outside.

use std::fs::File;
use std::os::fd::AsRawFd;

use anyhow::Context;

use crate::program::run;

/// The bridge and its cables.
pub struct Lan {
    name: String,
    machines: Vec<String>,
}

impl Lan {
    /// Creates the network. The calling thread, and everything that it starts from now on, is in it with this
    /// address (with the prefix length).
    ///
    /// # Errors
    /// When the user may not create one.
    pub fn create(address: &str) -> anyhow::Result<Self> {
        let name = format!("hf{}", std::process::id());
        let lan = Self { name, machines: Vec::new() };
        let name = lan.name.as_str();
        run("ip", &["netns", "add", name])?;
        lan.ip(&["link", "set", "lo", "up"])?;
        lan.ip(&["link", "add", "lan", "type", "bridge"])?;
        lan.ip(&["addr", "add", address, "dev", "lan"])?;
        lan.ip(&["link", "set", "lan", "up"])?;
        enter_network(&format!("/run/netns/{name}"))?;
        Ok(lan)
    }

    fn ip(&self, args: &[&str]) -> anyhow::Result<()> {
        run("ip", &[&["-n", &self.name], args].concat()).map(|_| ())
    }

    /// Connects a machine to the network. Returns the path of the machine's namespace, whose only interface
    /// has this address.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn plug_in(&mut self, machine: &str, address: &str) -> anyhow::Result<String> {
        let namespace = format!("{}{machine}", self.name);
        run("ip", &["netns", "add", &namespace])?;
        self.machines.push(namespace.clone());
        let cable = cable(machine);
        let peer = ["type", "veth", "peer", "name", "eth0", "netns", &namespace];
        self.ip(&[&["link", "add", "name", &cable], &peer[..]].concat())?;
        self.ip(&["link", "set", "dev", &cable, "master", "lan"])?;
        let its = |args: &[&str]| run("ip", &[&["-n", namespace.as_str()], args].concat());
        its(&["link", "set", "lo", "up"])?;
        its(&["addr", "add", address, "dev", "eth0"])?;
        its(&["link", "set", "eth0", "up"])?;
        self.reconnect(machine)?;
        Ok(format!("/run/netns/{namespace}"))
    }

    /// Gives a machine this address in place of the one that it has.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn renumber(&self, machine: &str, address: &str) -> anyhow::Result<()> {
        let namespace = format!("{}{machine}", self.name);
        run("ip", &["-n", &namespace, "addr", "flush", "dev", "eth0"])?;
        run("ip", &["-n", &namespace, "addr", "add", address, "dev", "eth0"]).map(|_| ())
    }

    /// Disconnects a machine from the network.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn disconnect(&self, machine: &str) -> anyhow::Result<()> {
        self.ip(&["link", "set", "dev", &cable(machine), "down"])
    }

    /// Connects a machine to the network again.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn reconnect(&self, machine: &str) -> anyhow::Result<()> {
        self.ip(&["link", "set", "dev", &cable(machine), "up"])
    }
}

fn cable(machine: &str) -> String {
    format!("to-{machine}")
}

/// Moves the calling thread, and everything that it starts from now on, into the network namespace at `path`.
///
/// # Errors
/// When there is none, or the user may not enter it.
#[expect(
    unsafe_code,
    reason = "setns has no safe wrapper among the features of rustix that the workspace uses"
)]
pub fn enter_network(path: &str) -> anyhow::Result<()> {
    let namespace = File::open(path).context("open the network namespace")?;
    // SAFETY: setns takes a descriptor and a flag and touches no memory; the descriptor is open.
    let result = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
    if result == 0 {
        Ok(())
    } else {
        Err(std::io::Error::last_os_error()).context("enter the network namespace")
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for namespace in self.machines.iter().chain([&self.name]) {
            if let Err(error) = run("ip", &["netns", "del", namespace]) {
                eprintln!("{error:#}");
            }
        }
    }
}
