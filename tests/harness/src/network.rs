//! Three machines as network namespaces, joined by a bridge to which this machine is connected, too. Needs
//! root. All names contain the id of this process. The next process removes what a killed one has left
//! behind.
//!
//! A network cut is implemented as a neighbour entry with a wrong hardware address. Packets in that direction
//! are lost without an error, while clients on this machine still reach both sides.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;

use crate::delay_line::DelayLine;

/// Number of machines.
pub const MACHINES: usize = 3;
/// A hardware address that no interface has.
const UNUSED_MAC: &str = "02:00:00:00:00:01";

/// Runs a program whose arguments are separated by spaces.
fn run(program: &str, arguments: &str) -> anyhow::Result<String> {
    crate::program::run(program, &arguments.split(' ').collect::<Vec<_>>())
}

/// The packets that [`Network::lose`] drops.
#[derive(Clone, Copy, Debug)]
pub enum Packets {
    /// Every packet.
    All,
    /// This percentage of the packets, chosen at random.
    Percent(u8),
    /// The packets that are larger than this many bytes.
    LargerThan(u16),
    /// The same, but only on connections that the packets' receiver has opened.
    ToDialerLargerThan(u16),
    /// The packets with more than 1,400 bytes, on connections that have carried more than this many bytes
    /// since the fault began.
    LargeAfterBytes(u32),
    /// The packets above 1,400 bytes that exceed this many KiB per second from one machine to another.
    LargeAboveRate(u32),
    /// The packets that open a connection.
    Opening,
    /// Every packet on the connections that the packets' sender has opened.
    FromDialer,
}

/// The machines and the bridge. They are removed when this is dropped.
pub struct Network {
    bridge: String,
    machines: Vec<Machine>,
}

struct Machine {
    namespace: String,
    /// This machine's end of the cable (a veth pair).
    cable: String,
    address: Ipv4Addr,
}

impl Network {
    /// Creates the network.
    ///
    /// # Errors
    /// When this machine or user cannot do that.
    pub fn create() -> anyhow::Result<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        // Two tests that create their networks at once would choose the same subnet.
        let _choosing = crate::ports::reserve("subnet");
        remove_leftovers()?;
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let subnet = free_subnet(pid)?;
        let mut network = Self { bridge: format!("hfb{pid}-{number}"), machines: Vec::new() };
        let bridge = network.bridge.clone();
        run("ip", &format!("link add {bridge} type bridge"))?;
        run("ip", &format!("addr add {}/24 dev {bridge}", subnet(1)))?;
        run("ip", &format!("link set {bridge} up"))?;
        for index in 0..MACHINES {
            let name = format!("{pid}-{}", number * MACHINES + index);
            let (namespace, cable) = (format!("hfm{name}"), format!("hf{name}"));
            let address = subnet(10 + index as u8);
            network.machines.push(Machine { namespace: namespace.clone(), cable: cable.clone(), address });
            run("ip", &format!("netns add {namespace}"))?;
            run("ip", &format!("link add {cable} type veth peer name eth0 netns {namespace}"))?;
            run("ip", &format!("link set {cable} master {bridge} up"))?;
            run("ip", &format!("-n {namespace} addr add {address}/24 dev eth0"))?;
            run("ip", &format!("-n {namespace} link set eth0 up"))?;
            run("ip", &format!("-n {namespace} link set lo up"))?;
        }
        Ok(network)
    }

    /// A machine's namespace and address.
    pub fn machine(&self, index: usize) -> (&str, Ipv4Addr) {
        (&self.machines[index].namespace, self.machines[index].address)
    }

    /// From now on, packets from `from` to `to` are lost.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn cut(&self, from: usize, to: usize) -> anyhow::Result<()> {
        let (namespace, address) = (&self.machines[from].namespace, self.machines[to].address);
        let what = format!("neigh replace {address} lladdr {UNUSED_MAC} dev eth0 nud permanent");
        run("ip", &format!("-n {namespace} {what}")).map(drop)
    }

    /// Cuts a machine off from the other two, in both directions. This machine still reaches all of them.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn cut_off(&self, machine: usize) -> anyhow::Result<()> {
        for other in (0..MACHINES).filter(|&other| other != machine) {
            self.cut(machine, other)?;
            self.cut(other, machine)?;
        }
        Ok(())
    }

    /// The machine drops all packets that arrive at these ports. Connections that its processes opened go on
    /// working.
    ///
    /// # Errors
    /// When the kernel refuses, or nftables are not installed.
    pub fn deafen(&self, machine: usize, ports: &[u16]) -> anyhow::Result<()> {
        let nft = |what: &str| self.run_on(machine, &format!("nft add {what}"));
        nft("table inet deaf")?;
        nft("chain inet deaf arriving { type filter hook input priority 0 ; }")?;
        ports.iter().try_for_each(|port| nft(&format!("rule inet deaf arriving tcp dport {port} drop")))
    }

    /// Ends what [`Self::deafen`] began.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn undeafen(&self, machine: usize) -> anyhow::Result<()> {
        self.run_on(machine, "nft delete table inet deaf")
    }

    /// Makes the machines send packets of at most 1,500 bytes, as on a real cable. Otherwise the kernel
    /// passes up to 64 KB as one packet, which is lost as a whole. Call this before connections are opened.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn use_real_packet_sizes(&self) -> anyhow::Result<()> {
        (0..MACHINES).try_for_each(|machine| self.run_on(machine, "ip link set eth0 gso_max_segs 1"))
    }

    /// From now on, these packets from the machines `from` to the machine `to` are lost. The receiver drops
    /// them, so the sender gets no error.
    ///
    /// # Errors
    /// When the kernel refuses, or nftables are not installed.
    pub fn lose(&self, from: &[usize], to: usize, packets: Packets) -> anyhow::Result<()> {
        let condition = match packets {
            Packets::All => String::new(),
            Packets::Percent(percent) => format!("numgen random mod 100 < {percent} "),
            Packets::LargerThan(bytes) => format!("meta length > {bytes} "),
            // Linux gives outgoing connections these ports, and no node of a test listens there.
            Packets::ToDialerLargerThan(bytes) => format!("tcp dport >= 32768 meta length > {bytes} "),
            Packets::LargeAfterBytes(bytes) => format!("ct bytes > {bytes} meta length > 1400 "),
            Packets::LargeAboveRate(kib) => {
                format!("meta length > 1400 limit rate over {kib} kbytes/second ")
            }
            Packets::Opening => "tcp flags == syn ".to_owned(),
            Packets::FromDialer => "tcp sport >= 32768 ".to_owned(),
        };
        let mut command = String::from("nft add table inet loss ; ");
        command += "add chain inet loss arriving { type filter hook input priority 0 ; }";
        for &sender in from {
            let address = self.machines[sender].address;
            command += &format!(" ; add rule inet loss arriving ip saddr {address} {condition}drop");
        }
        self.run_on(to, &command)
    }

    /// Ends what [`Self::lose`] began for packets to this machine.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn stop_losing(&self, to: usize) -> anyhow::Result<()> {
        self.run_on(to, "nft flush table inet loss")
    }

    /// Limits the machine's link in both directions, also for clients. Packets wait for at most `queue`.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn limit_bandwidth(
        &self,
        machine: usize,
        mbit_per_second: u32,
        queue: Duration,
    ) -> anyhow::Result<()> {
        let limit = format!("root tbf rate {mbit_per_second}mbit burst 16kb latency {}ms", queue.as_millis());
        run("tc", &format!("qdisc replace dev {} {limit}", self.machines[machine].cable))?;
        self.run_on(machine, &format!("tc qdisc replace dev eth0 {limit}"))
    }

    /// Delays the packets that a machine sends to the other two, until the result is dropped. It works
    /// without netem, which some kernels lack.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn delay(&self, machine: usize, delay: Duration) -> anyhow::Result<DelayLine> {
        let Machine { namespace, cable, address } = &self.machines[machine];
        let device = format!("{cable}d");
        let line = DelayLine::create(&device, delay)?;
        run("ip", &format!("link set {device} netns {namespace}"))?;
        // The machine forwards its own packets when they come back from the device.
        let settings = format!("conf.{device}.accept_local=1 conf.{device}.rp_filter=0 conf.all.rp_filter=0");
        for setting in settings.split(' ').chain(["ip_forward=1"]) {
            self.run_on(machine, &format!("sysctl net.ipv4.{setting}"))?;
        }
        self.run_on(machine, &format!("ip link set {device} txqueuelen 10000 up"))?;
        self.run_on(machine, &format!("ip route add default dev {device} src {address} table 100"))?;
        for other in self.machines.iter().filter(|other| other.address != *address) {
            self.run_on(machine, &format!("ip rule add iif lo to {} lookup 100", other.address))?;
        }
        Ok(line)
    }

    fn run_on(&self, machine: usize, command: &str) -> anyhow::Result<()> {
        run("ip", &format!("netns exec {} {command}", self.machines[machine].namespace)).map(drop)
    }

    /// From now on, packets of more than 1,400 bytes from `from` to `to` are lost, as with a wrong MTU.
    ///
    /// # Errors
    /// When the kernel refuses, or nftables are not installed.
    pub fn lose_large_packets(&self, from: usize, to: usize) -> anyhow::Result<()> {
        let (namespace, source) = (&self.machines[to].namespace, self.machines[from].address);
        let nft = |what: &str| run("ip", &format!("netns exec {namespace} nft add {what}")).map(drop);
        nft("table ip large")?;
        nft("chain ip large arriving { type filter hook input priority 0 ; }")?;
        nft(&format!("rule ip large arriving ip saddr {source} meta length gt 1400 drop"))
    }

    /// Ends what [`Self::lose_large_packets`] began, for all packets to the machine `to`.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn pass_large_packets(&self, to: usize) -> anyhow::Result<()> {
        run("ip", &format!("netns exec {} nft delete table ip large", self.machines[to].namespace)).map(drop)
    }

    /// Disconnects a machine from everything, clients on this machine included.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn unplug(&self, machine: usize) -> anyhow::Result<()> {
        run("ip", &format!("link set {} down", self.machines[machine].cable)).map(drop)
    }

    /// Delays packets to the machine and loses some of them. If the kernel cannot do that, limits the packet
    /// rate and drops the excess.
    ///
    /// # Errors
    /// When the kernel refuses both.
    pub fn slow_down(&self, machine: usize) -> anyhow::Result<()> {
        let on = format!("qdisc replace dev {} root", self.machines[machine].cable);
        let netem = run("tc", &format!("{on} netem delay 40ms 30ms loss 5%"));
        let slow = || run("tc", &format!("{on} tbf rate 600kbit burst 6kb latency 150ms"));
        netem.or_else(|_| slow()).map(drop)
    }

    /// Ends what [`Self::cut`], [`Self::unplug`] and [`Self::slow_down`] began.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn end_all_faults(&self) -> anyhow::Result<()> {
        for machine in &self.machines {
            run("ip", &format!("link set {} up", machine.cable))?;
            for entry in run("ip", &format!("-n {} neigh show nud permanent", machine.namespace))?.lines() {
                let address = entry.split(' ').next().unwrap_or_default();
                run("ip", &format!("-n {} neigh del {address} dev eth0", machine.namespace))?;
            }
            let queues = run("tc", &format!("qdisc show dev {}", machine.cable))?;
            if ["netem", "tbf"].iter().any(|kind| queues.contains(kind)) {
                run("tc", &format!("qdisc del dev {} root", machine.cable))?;
            }
        }
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for machine in &self.machines {
            remove("netns", &machine.namespace);
        }
        remove("link", &self.bridge);
    }
}

fn remove(what: &str, name: &str) {
    if let Err(error) = run("ip", &format!("{what} del {name}")) {
        eprintln!("left behind: {error:#}");
    }
}

/// Finds a /24 network that no interface of this machine uses. Returns a function from the last number of an
/// address to the address.
fn free_subnet(pid: u32) -> anyhow::Result<impl Fn(u8) -> Ipv4Addr> {
    let taken = run("ip", "-4 -o addr show")?;
    let mut thirds = (0..=255_u8).map(|number| number.wrapping_add(pid as u8));
    let third = thirds.find(|third| !taken.contains(&format!(" 10.213.{third}.")));
    let third = third.context("10.213.0.0/16 is taken")?;
    Ok(move |last| Ipv4Addr::new(10, 213, third, last))
}

/// Removes the networks of processes that have ended, and kills what still runs in them.
fn remove_leftovers() -> anyhow::Result<()> {
    let is_gone = |pid: &str| pid.parse::<u32>().is_ok() && !std::path::Path::new("/proc").join(pid).exists();
    for line in run("ip", "netns list")?.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        if name.strip_prefix("hfm").and_then(|rest| rest.split('-').next()).is_some_and(is_gone) {
            for pid in run("ip", &format!("netns pids {name}"))?.lines() {
                run("kill", &format!("-9 {pid}"))?;
            }
            remove("netns", name);
        }
    }
    for line in run("ip", "-o link show type bridge")?.lines() {
        let name = line.split(' ').nth(1).unwrap_or_default().trim_end_matches(':');
        if name.strip_prefix("hfb").and_then(|rest| rest.split('-').next()).is_some_and(is_gone) {
            remove("link", name);
        }
    }
    Ok(())
}
