//! The three machines of configs/three-machines. They are installed and formed into a cluster with the exact
//! commands from the manual.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::lan::Lan;
use super::machine::{Machine, Parts};
use super::procedure::shell_blocks;
use super::{cgroup, debian};
use crate::background_writers::BackgroundWriters;
use crate::book::pages;
use crate::client::Client;
use crate::cluster_view::field;
use crate::peers;
use crate::program::run;
use crate::router::Router;
use holdfast_test_support::needs::require_programs;

const NAMES: [&str; 3] = ["a", "b", "c"];
const PORTS: [u16; 2] = [7000, 7001];
/// The pages that are written for these three machines.
pub const GUIDE: [&str; 5] = [
    "start/cluster",
    "operations/tls",
    "operations/monitoring",
    "operations/upgrade",
    "operations/replace-machine",
];

/// The test's own address in the machines' network.
const WORKSTATION: &str = "192.0.2.1/24";
/// Password of the cluster.
pub const PASSWORD: &str = "a password for nothing but tests";
/// How long the cluster may take to become whole, and a node to become a master.
const TIMEOUT: Duration = Duration::from_secs(180);
/// A handover that was asked for and did not happen is asked for again after this time.
const ASK_AGAIN: Duration = Duration::from_secs(7);

/// A node, named by its machine and its port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NodeLocation {
    /// Index of the machine: 0 is a, 1 is b, 2 is c.
    pub machine: usize,
    /// 7000 or 7001.
    pub port: u16,
}

impl NodeLocation {
    /// Its address for clients.
    pub fn address(self) -> SocketAddr {
        ([192, 0, 2, 11 + self.machine as u8], self.port).into()
    }

    /// Its systemd unit.
    pub fn unit(self) -> String {
        format!("holdfast@{}", self.port)
    }
}

/// The program to install: `holdfast` in the directory that the environment variable `HOLDFAST_TEST_BINARIES`
/// names. Without the variable, the one that was built with the tests.
pub fn program_to_install(under_test: &str) -> PathBuf {
    let directory = std::env::var_os("HOLDFAST_TEST_BINARIES").map(PathBuf::from);
    directory.map_or_else(|| under_test.into(), |directory| directory.join("holdfast"))
}

/// Three machines and their network. Fields are dropped in this order: the machines first, then their
/// network.
pub struct Testbed {
    /// a, b and c.
    pub machines: Vec<Machine>,
    /// Their network.
    pub lan: Lan,
    directory: PathBuf,
}

impl Testbed {
    /// Boots three machines. Their files are in a directory below `target`.
    /// The calling thread joins their network.
    ///
    /// # Errors
    /// When one cannot be made or does not boot.
    pub fn boot(target: &Path) -> anyhow::Result<Self> {
        anyhow::ensure!(rustix::process::geteuid().is_root(), "only root may boot machines");
        require_programs(&[
            "systemd-nspawn",
            "debootstrap",
            "ip",
            "nsenter",
            "setpriv",
            "unshare",
            "losetup",
        ]);
        let cache = target.join("machines");
        let debian = debian::root(&peers::directory().join("machines"))?;
        std::fs::create_dir_all(&cache).with_context(|| format!("create {}", cache.display()))?;
        sweep(&cache)?;
        let directory = cache.join(format!("trio-{}", std::process::id()));
        let mut lan = Lan::create(WORKSTATION)?;
        let mut machines = Vec::new();
        for (index, name) in NAMES.into_iter().enumerate() {
            let address = NodeLocation { machine: index, port: 0 }.address().ip();
            let network = lan.plug_in(name, &format!("{address}/24"))?;
            let parts = Parts { name, debian: &debian, directory: &directory.join(name), network: &network };
            machines.push(Machine::create(&parts)?);
        }
        let mut testbed = Self { machines, lan, directory };
        for machine in &mut testbed.machines {
            machine.power_on()?;
        }
        Ok(testbed)
    }

    /// Copies files to every machine's /root.
    ///
    /// # Errors
    /// When they cannot be copied.
    pub fn copy_to_all(&self, files: &Path) -> anyhow::Result<()> {
        for machine in &self.machines {
            let to = machine.root().join("root");
            if files.parent() != Some(&to) {
                run("cp", &["-a", &files.display().to_string(), &to.display().to_string()])?;
            }
        }
        Ok(())
    }

    /// Runs the commands under a heading on machine a, and copies the folder that they fill to the others.
    ///
    /// # Errors
    /// When a command fails.
    pub fn make_and_share_files(&self, heading: &str) -> anyhow::Result<()> {
        self.run_documented_commands(heading, 0)?;
        self.copy_to_all(&self.machines[0].root().join("root/three-machines"))
    }

    /// Runs the shell blocks under a heading of [`GUIDE`] on one machine. The page
    /// writes them for machine a, so names and addresses are replaced for the others.
    ///
    /// # Errors
    /// When a command fails.
    pub fn run_documented_commands(&self, heading: &str, machine: usize) -> anyhow::Result<String> {
        let page = pages(&GUIDE);
        let mut printed = String::new();
        for block in shell_blocks(page, heading) {
            let script = block
                .replace("your password", PASSWORD)
                .replace("a.conf", &format!("{}.conf", NAMES[machine]));
            let own = NodeLocation { machine, port: 0 }.address().ip().to_string();
            // A block that lists the addresses of all machines is the same on each machine, so its addresses
            // are not replaced.
            let script =
                if script.contains("192.0.2.12") { script } else { script.replace("192.0.2.11", &own) };
            let environment = format!("export REDISCLI_AUTH='{PASSWORD}' HOLDFAST_PASSWORD='{PASSWORD}'");
            let script = format!("set -eu; {environment}\n{script}");
            printed.push_str(&self.machines[machine].inside_with(&script, "yes\n")?);
        }
        Ok(printed)
    }

    /// Cuts a machine's power. Its connections are not closed, so the other machines only see silence.
    ///
    /// # Errors
    /// When the machine cannot be disconnected or switched off.
    pub fn cut_power(&mut self, machine: usize) -> anyhow::Result<()> {
        let machine = &mut self.machines[machine];
        self.lan.disconnect(machine.name())?;
        machine.cut_power()
    }

    /// Switches a machine on.
    ///
    /// # Errors
    /// When it does not boot.
    pub fn power_on(&mut self, machine: usize) -> anyhow::Result<()> {
        let machine = &mut self.machines[machine];
        machine.power_on()?;
        self.lan.reconnect(machine.name())
    }

    /// All six nodes.
    pub fn nodes() -> Vec<NodeLocation> {
        let of = |machine| PORTS.map(|port| NodeLocation { machine, port });
        (0..NAMES.len()).flat_map(of).collect()
    }

    /// Runs `systemctl` (or another command) about a node, on the node's machine. `%` stands for its unit.
    ///
    /// # Errors
    /// When it fails.
    pub fn on(&self, node: NodeLocation, command: &str) -> anyhow::Result<String> {
        self.machines[node.machine].inside(&command.replace('%', &node.unit()))
    }

    /// One property of a node's unit.
    ///
    /// # Errors
    /// When systemctl fails.
    pub fn property(&self, node: NodeLocation, name: &str) -> anyhow::Result<String> {
        self.on(node, &format!("systemctl show --value --property={name} %"))
    }

    /// Sends a command to a node, on a new connection.
    ///
    /// # Errors
    /// When the node does not answer, or answers with an error.
    pub fn ask(node: NodeLocation, args: &[&str]) -> anyhow::Result<String> {
        let mut client = Client::connect_to(node.address(), Duration::from_secs(2))?;
        client.set_timeout(Duration::from_secs(5));
        client.try_call(&["AUTH", PASSWORD])?;
        let reply = client.try_call(args)?;
        match reply {
            crate::client::Reply::Error(text) => bail!("{node:?} {args:?}: {text}"),
            reply => Ok(reply.text()),
        }
    }

    /// Whether a node says that it is a master.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn is_master(node: NodeLocation) -> anyhow::Result<bool> {
        let info = Self::ask(node, &["INFO", "replication"])?;
        Ok(info.contains("role:master"))
    }

    /// Waits until the cluster is whole, then makes every node on port 7000 a master again, so that each
    /// machine has one master.
    ///
    /// # Errors
    /// When the cluster does not become whole, or a node does not become a master.
    pub fn spread_masters(&self) -> anyhow::Result<()> {
        self.wait_until_whole()?;
        for node in Self::nodes().into_iter().filter(|node| node.port == PORTS[0]) {
            let deadline = Instant::now() + TIMEOUT;
            let mut asked: Option<(Instant, String)> = None;
            // A busy node may answer late, or refuse because another handover is under way. So ask again.
            while !Self::is_master(node).unwrap_or(false) {
                if Instant::now() > deadline {
                    bail!("{node:?} does not become a master: {asked:?}");
                }
                if asked.as_ref().is_none_or(|(at, _)| at.elapsed() > ASK_AGAIN) {
                    let answer = Self::ask(node, &["CLUSTER", "FAILOVER"]);
                    asked = Some((Instant::now(), format!("{answer:?}")));
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        self.wait_until_whole()
    }

    /// Waits until all six nodes serve, every master has its replica in sync, and one node of each machine
    /// votes. Then the cluster can lose any one machine.
    ///
    /// # Errors
    /// What is still missing after three minutes.
    pub fn wait_until_whole(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(complaint) = is_whole() {
            if Instant::now() > deadline {
                return Err(complaint.context("the cluster does not become whole"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// A client that knows all nodes.
    pub fn router(timeout: Duration) -> Router {
        let addresses: Vec<SocketAddr> = Self::nodes().into_iter().map(NodeLocation::address).collect();
        let mut router = Router::of(&addresses, Some(PASSWORD));
        router.set_timeout(timeout);
        router
    }

    /// Starts clients that write until they are stopped.
    pub fn start_writers(prefix: &str, timeout: Duration) -> BackgroundWriters {
        BackgroundWriters::start_with(|| Self::router(timeout), 3, prefix)
    }

    /// The journal of a machine's nodes, with systemd's own messages about them.
    ///
    /// # Errors
    /// When journalctl fails.
    pub fn journal(&self, machine: usize) -> anyhow::Result<String> {
        self.machines[machine].inside("journalctl --no-pager --output=short-precise --unit='holdfast@*'")
    }
}

/// Removes what test processes that were killed have left behind.
fn sweep(cache: &Path) -> anyhow::Result<()> {
    let is_gone = |pid: &str| pid.parse::<u32>().is_ok() && !Path::new("/proc").join(pid).exists();
    for entry in fs::read_dir(cache)? {
        let directory = entry?.path();
        let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !name.strip_prefix("trio-").is_some_and(is_gone) {
            continue;
        }
        for machine in NAMES {
            let disk_file = directory.join(machine).join("disk").display().to_string();
            let devices = run("losetup", &["--noheadings", "--output", "NAME", "--associated", &disk_file])?;
            for device in devices.lines() {
                run("losetup", &["-d", device.trim()])?;
            }
            let root = directory.join(machine).join("root");
            // A start that failed may have mounted nothing.
            if run("mountpoint", &["-q", &root.display().to_string()]).is_ok() {
                run("umount", &[&root.display().to_string()])?;
            }
        }
        fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    let is_left_over = |name: &str| {
        name.strip_prefix("hf").is_some_and(|rest| is_gone(rest.trim_end_matches(['a', 'b', 'c'])))
    };
    cgroup::sweep(is_left_over)?;
    for line in run("ip", &["netns", "list"])?.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        if is_left_over(name) {
            run("ip", &["netns", "del", name])?;
        }
    }
    Ok(())
}

fn is_whole() -> anyhow::Result<()> {
    let mut masters = 0;
    for node in Testbed::nodes() {
        let info = Testbed::ask(node, &["CLUSTER", "INFO"])?;
        if field(&info, "cluster_state") != Some("ok") || field(&info, "cluster_known_nodes") != Some("6") {
            bail!("{node:?} says {info}");
        }
        let voters = field(&info, "cluster_metadata_voters").map_or(0, |ids| ids.split(',').count());
        if (voters, field(&info, "cluster_metadata_voter_zones")) != (5, Some("3")) {
            bail!("{node:?} does not see five voters on three machines: {info}");
        }
        let info = Testbed::ask(node, &["INFO", "replication"])?;
        if field(&info, "role") == Some("master") {
            masters += 1;
            let replica = field(&info, "slave0").unwrap_or_default();
            if !replica.contains("state=online") || !replica.contains("in_sync=1") {
                bail!("the replica of {node:?} is {replica:?}");
            }
        }
    }
    if masters != 3 { bail!("the cluster has {masters} masters, not 3") } else { Ok(()) }
}

/// Makes the Debian package of a program, as a release does, and returns its path.
///
/// # Errors
/// When that fails.
pub fn make_package(
    repository: &Path,
    program: &Path,
    folder: &Path,
    version: &str,
) -> anyhow::Result<PathBuf> {
    let [script, program, to] =
        [&repository.join(".ci/package"), program, folder].map(|path| path.display().to_string());
    run(&script, &["deb", &program, &to, version])?;
    Ok(folder.join(format!("holdfast_{version}_amd64.deb")))
}

impl Drop for Testbed {
    fn drop(&mut self) {
        let broken = std::thread::panicking();
        if broken {
            for machine in 0..self.machines.len() {
                match self.journal(machine) {
                    Ok(text) => {
                        let name = self.machines[machine].name();
                        let path = self.directory.with_file_name(format!("journal-of-{name}.log"));
                        let lines: Vec<&str> = text.lines().collect();
                        let last = &lines[lines.len().saturating_sub(20)..];
                        println!("--- {name}, all in {}\n{}", path.display(), last.join("\n"));
                        if let Err(error) = fs::write(&path, &text) {
                            println!("{}: {error}", path.display());
                        }
                    }
                    Err(error) => println!("--- {}: {error:#}", self.machines[machine].name()),
                }
            }
        }
        self.machines.clear();
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            eprintln!("{}: {error}", self.directory.display());
        }
    }
}
