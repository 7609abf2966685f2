//! Runs with a sick machine, and their checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use holdfast_ids::FormatLevel;
use holdfast_server::lifecycle::simulation::SHARDS_FOLLOW_FORMAT_LEVEL;
use holdfast_storage::platform::simulation::disk::Faults;

use super::super::caller::{Caller, TIMEOUT};
use super::super::checkers::WHOLE_AFTER;
use super::super::conditions::SLOW_NODE_TIMEOUT;
use super::super::faults::Fault;
use super::super::findings::Finding;
use super::super::run::Simulation;
use super::super::sick_links::{Direction, LinkSickness};
use super::super::trace::note;
use super::combination::{Combination, SickMember, Sickness, Writes};
use super::writers::Writer;
use crate::history::Tick;

/// For how long the machine is sick, at least. The seed adds up to [`STALL_PERIOD_MS`].
const SICK_FOR: Duration = Duration::from_secs(60);
/// Slow writes count from this time after the sickness began.
const MEASURED_AFTER_MS: Tick = 30_000;
/// A stalling disk stands still for the first part of each period.
const STALL_MS: u64 = 2500;
const STALL_PERIOD_MS: u64 = 2700;
/// How often a stalling disk is told how much of its stall is left.
const STALL_STEP_MS: u64 = 100;
const SLOW_SYNC: Duration = Duration::from_millis(400);
/// 10 Mbit/s.
const LOW_BYTES_PER_MS: usize = 1250;
const DAY_S: i64 = 86_400;
/// For how long the bulk pipeline runs over a slow link. Unless it is slowed down, it gets 9 MB ahead.
const OVERLOADED_FOR: Duration = Duration::from_secs(12);
/// The most uncommitted log that a master may have meanwhile: three times the 1 MB at which it holds writes.
const BACKLOG_BYTES_MAX: u64 = 3 << 20;
/// Longer than the node timeout and `last-replica-wait` together.
const PAUSED_FOR: Duration = Duration::from_secs(16);

/// The clients of a run.
pub(super) struct Writers {
    pub light: Vec<Rc<Writer>>,
    bulk: Option<Rc<Writer>>,
}

impl Simulation {
    /// Makes a machine sick for a minute, and destroys it. Returns a line of figures.
    ///
    /// # Errors
    /// When the other machines do not serve every acknowledged write.
    ///
    /// # Panics
    /// When a node of the sick machine acknowledges a write that only it has. That write would be lost if the
    /// machine were destroyed at that time.
    pub fn destroy_sick_machine(&mut self, combination: Combination) -> Result<String, String> {
        let Combination { sickness, member, writes, .. } = combination;
        // A simulated disk is slow only in its syncs, so acknowledgements have to wait for those.
        let is_of_disk = matches!(sickness, Sickness::StallingDisk | Sickness::SlowDisk);
        self.begin_as_shipped(&[("appendfsync", if is_of_disk { "always" } else { "everysec" })]);
        let (master, replica) = self.members_of_first_shard()?;
        let machine = self.layout.machine(if member == SickMember::Master { master } else { replica });
        let writers = self.start_writers(writes, machine)?;
        let sick = self.layout.on(machine);
        self.world.two_copies.borrow_mut().forbid_one_copy(&sick);

        let (began, lasts) = (self.now(), SICK_FOR + Duration::from_millis(self.rng.u64(..STALL_PERIOD_MS)));
        self.run_with_sickness(machine, sickness, lasts);
        let shares =
            writers.light.iter().map(|writer| writer.slow_percent(began + MEASURED_AFTER_MS, self.now()));
        let figures = format!(
            "slow {:3} %, master changes {:2}, one copy {:3}",
            shares.max().unwrap_or_default(),
            self.count_master_changes(),
            if self.world.two_copies.borrow().has_seen_one_copy() { "yes" } else { "no" },
        );
        note(format_args!("CHECK {figures}"));

        self.destroy(machine);
        let outage =
            self.check_survivors(&writers, machine).map_err(|failure| format!("{failure} ({figures})"))?;
        self.check_one_master_at_a_time()?;
        let bulk = writers.bulk.map_or(0, |writer| writer.acknowledged.borrow().len());
        Ok(format!("{figures}, served after {:4.1} s, bulk writes {bulk:5}", outage.as_secs_f64()))
    }

    /// Checks that a bulk pipeline is slowed down to what the master's link can carry.
    pub(in super::super) fn pipeline_over_slow_link(&mut self) -> Result<String, String> {
        self.begin_as_shipped(&[("appendfsync", "everysec")]);
        let (master, _) = self.members_of_first_shard()?;
        let machine = self.layout.machine(master);
        let writers = self.start_writers(Writes::Bulk, machine)?;
        self.world.two_copies.borrow_mut().forbid_one_copy(&[master]);
        let store = self.nodes[master].store().ok_or("the master has no data")?;
        let backlog = || store.log().positions().written_lsn().since(store.log().positions().committed_lsn());
        self.sicken_links(machine, LinkSickness::Bandwidth(LOW_BYTES_PER_MS));
        self.run_until(OVERLOADED_FOR, |_| backlog() > BACKLOG_BYTES_MAX);
        if backlog() > BACKLOG_BYTES_MAX {
            return Err(format!(
                "{}: n{master} has {} bytes of uncommitted log",
                Finding::Backlog,
                backlog()
            ));
        }
        let wait = self.wait_for_light_writes(&writers)?;
        Ok(format!("{} bytes are uncommitted, and light writes were served within {wait:?}", backlog()))
    }

    /// Checks that `min-replicas-to-write 1` also holds for writes that were admitted before the only replica
    /// stood still.
    pub(in super::super) fn pause_required_replica(&mut self) -> Result<String, String> {
        self.begin_as_shipped(&[("min-replicas-to-write", "1")]);
        let (master, replica) = self.members_of_first_shard()?;
        // The bulk writer waits longest for its replies.
        let writers = self.start_writers(Writes::Bulk, self.layout.machine(replica))?;
        self.world.two_copies.borrow_mut().forbid_one_copy(&[master, replica]);
        self.set_paused(replica, true);
        self.run_for(PAUSED_FOR);
        self.set_paused(replica, false);
        let wait = self.wait_for_light_writes(&writers)?;
        Ok(format!("writes were served {wait:?} after the replica went on"))
    }

    pub(super) fn now(&self) -> Tick {
        self.elapsed().as_millis() as Tick
    }

    /// Gives the nodes right clocks, the default timers, the newest formats, and these options.
    pub(super) fn configure_as_shipped(&mut self, options: &[(&str, &str)]) {
        let timeout_ms = SLOW_NODE_TIMEOUT.as_millis().to_string();
        // The log is in memory, so it is smaller than by default. It still has all that a replica misses.
        let usual = [
            ("cluster-node-timeout", timeout_ms.as_str()),
            ("wal-segment-size", "4mb"),
            ("wal-retain-size", "256mb"),
            ("checkpoint-log-size", "64mb"),
        ];
        for node in &self.nodes {
            usual.iter().chain(options).for_each(|(name, value)| node.add_option(name, value));
            self.world.set_clock(node.index, 0);
        }
        SHARDS_FOLLOW_FORMAT_LEVEL.set(true);
    }

    /// Forms the cluster after [`Self::configure_as_shipped`].
    fn begin_as_shipped(&mut self, options: &[(&str, &str)]) {
        self.configure_as_shipped(options);
        self.begin();
        let mut levels =
            self.nodes.iter().filter_map(|node| node.store()).map(|store| store.slots().format_level());
        assert!(levels.all(|level| level == FormatLevel::newest()), "echoes need the newest formats");
    }

    /// The master of the first shard, and one of its replicas.
    fn members_of_first_shard(&mut self) -> Result<(usize, usize), String> {
        let (shards, layout) = (self.shards(), self.layout);
        let first = shards.into_iter().find(|(master, _)| layout.home(*master) == 0);
        let (master, mut replicas) = first.ok_or("the first shard has no master")?;
        replicas.retain(|node| !layout.is_witness(*node));
        Ok((master, self.rng.choice(replicas).ok_or("the first shard has no replica")?))
    }

    fn caller(&mut self, addresses: Vec<SocketAddr>) -> Caller {
        Caller::new(addresses, TIMEOUT, self.rng.fork())
    }

    /// Starts a light writer at the master of each shard, and waits until they all write. A replica set gets
    /// another one, at the service port of a member on a healthy machine.
    pub(super) fn start_writers(&mut self, writes: Writes, sick_machine: usize) -> Result<Writers, String> {
        let (lines, addresses) = (self.lines_of(0), self.addresses());
        let mut writers = Writers { light: Vec::new(), bulk: None };
        for master in lines.iter().filter(|line| line.has_slots()) {
            let key =
                |name: &str| (0..).map(|number| format!("{name}{number}")).find(|key| master.serves(key));
            let writer = |name: &str| Writer::new(&key(name).expect("some key is in the master's slots"));
            let (light, caller) = (writer("light"), self.caller(addresses.clone()));
            self.start_client(0, light.clone().write_lightly(caller));
            writers.light.push(light);
            let node = addresses.iter().position(|address| *address == master.address);
            if writes == Writes::Bulk && node.is_some_and(|node| self.layout.home(node) == 0) {
                let (bulk, caller) = (writer("bulk"), self.caller(addresses.clone()));
                self.start_client(1, bulk.clone().write_in_bulk(caller));
                writers.bulk = Some(bulk);
            }
        }
        if self.layout.is_replica_set() {
            let member = (0..self.nodes.len()).rfind(|node| self.layout.machine(*node) != sick_machine);
            let address = self.service_addresses()[member.ok_or("no machine is healthy")?];
            let (forwarded, caller) = (Writer::new("forwarded"), self.caller(vec![address]));
            self.start_client(0, forwarded.clone().write_lightly(caller));
            writers.light.push(forwarded);
        }
        self.run_for_a_moment(1000..2000);
        self.wait_for_light_writes(&writers)?;
        Ok(writers)
    }

    /// Waits until each light writer has had a new write acknowledged. Returns how long that took.
    fn wait_for_light_writes(&mut self, writers: &Writers) -> Result<Duration, String> {
        let began = self.now();
        let waiting = || writers.light.iter().find(|writer| writer.last_served.get() <= began);
        self.run_until(WHOLE_AFTER, |_| waiting().is_none());
        match waiting() {
            Some(writer) => {
                Err(format!("{}: {} is not served after {WHOLE_AFTER:?}", Finding::WritesHang, writer.key))
            }
            None => Ok(Duration::from_millis(self.now() - began)),
        }
    }

    /// Makes a machine sick, and simulates this much time. The machine does not recover.
    fn run_with_sickness(&mut self, machine: usize, sickness: Sickness, time: Duration) {
        let nodes = self.layout.on(machine);
        note(format_args!("FAULT begins: {sickness:?} of m{machine}, nodes {nodes:?}"));
        let mut set_faults =
            |fault: fn(usize) -> Fault| nodes.iter().for_each(|node| self.set_fault(&fault(*node), true));
        match sickness {
            Sickness::PacketLoss => self.sicken_links(machine, LinkSickness::Loss(10)),
            Sickness::LargePacketsLost => self.sicken_links(machine, LinkSickness::LargePacketsLost),
            Sickness::OutgoingLost => {
                self.sicken_links(machine, LinkSickness::DirectionLost(Direction::Outgoing))
            }
            Sickness::IncomingLost => {
                self.sicken_links(machine, LinkSickness::DirectionLost(Direction::Incoming))
            }
            Sickness::LowBandwidth => self.sicken_links(machine, LinkSickness::Bandwidth(LOW_BYTES_PER_MS)),
            Sickness::Delay => self.sicken_links(machine, LinkSickness::Delay(Duration::from_millis(300))),
            Sickness::Flapping => self.sicken_links(machine, LinkSickness::Flapping(Duration::from_secs(1))),
            Sickness::OldConnectionsThrottled => {
                self.sicken_links(machine, LinkSickness::ThrottledAfter(1 << 20))
            }
            Sickness::StallingDisk => return self.run_with_stalling_disk(&nodes, time),
            Sickness::SlowDisk => set_faults(|node| Fault::SlowSync(node, SLOW_SYNC)),
            Sickness::Stutter => set_faults(|node| Fault::Stutter(node, 1000, 200)),
            Sickness::WrongClock => set_faults(|node| Fault::ClockJump(node, DAY_S)),
        }
        self.run_for(time);
    }

    /// A sync that begins during a stall takes until the stall is over.
    fn run_with_stalling_disk(&mut self, nodes: &[usize], time: Duration) {
        for passed_ms in (0..time.as_millis() as u64).step_by(STALL_STEP_MS as usize) {
            let sync_delay = Duration::from_millis(STALL_MS.saturating_sub(passed_ms % STALL_PERIOD_MS));
            nodes.iter().for_each(|node| {
                self.set_disk_faults(*node, Some(Faults { sync_delay, ..Faults::default() }))
            });
            self.run_for(Duration::from_millis(STALL_STEP_MS));
        }
    }

    /// How often a shard's commands have been served by another node than before.
    pub(super) fn count_master_changes(&self) -> usize {
        let (mut served, mut masters) = (self.world.served(), BTreeMap::new());
        served.sort_by_key(|command| command.at);
        served
            .iter()
            .filter(|command| {
                masters.insert(&command.shard, command.node).is_some_and(|before| before != command.node)
            })
            .count()
    }

    /// Checks that the machines that are left take writes, and have all acknowledged ones. Returns how long
    /// the light writers had to wait.
    pub(super) fn check_survivors(
        &mut self,
        writers: &Writers,
        destroyed: usize,
    ) -> Result<Duration, String> {
        let outage = self.wait_for_light_writes(writers)?;
        let survivors = self.nodes.iter().filter(|node| self.layout.machine(node.index) != destroyed);
        let addresses: Vec<SocketAddr> = survivors.map(|node| node.address()).collect();
        for writer in writers.light.iter().chain(&writers.bulk) {
            let (caller, key) = (self.caller(addresses.clone()), &writer.key);
            match self.run_as_operator(WHOLE_AFTER, writer.clone().count_lost(caller)) {
                Some(0) => {}
                Some(lost) => return Err(format!("{}: {key} has lost {lost}", Finding::Acknowledged)),
                None => return Err(format!("{}: {key} cannot be read", Finding::WritesHang)),
            }
        }
        Ok(outage)
    }
}
