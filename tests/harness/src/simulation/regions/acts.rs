//! What happens to two regions in a run.

use std::path::Path;
use std::time::Duration;

use holdfast_ids::ClusterId;
use holdfast_storage::platform::files;
use holdfast_storage::platform::simulation::disk::Faults;
use holdfast_storage::standby::format::{State, decode};

use super::checks::CLOCK_ERROR_MS;
use super::pair::{Pair, nodes_of};
use crate::client::{Reply, field};
use crate::simulation::findings::Finding;
use crate::simulation::layout::REGION_NODES;
use crate::simulation::run::Simulation;
use crate::simulation::snapshot::DiskSnapshot;
use crate::simulation::trace::note;

const ROUNDS: usize = 4;

/// What must happen in the runs of a test.
pub const COUNTED: [&str; 12] = [
    "oks-checked",
    "alarms-checked",
    "in-quarantines",
    "accept-loss",
    "lost-shard",
    "recover",
    "salvage",
    "put-back",
    "copy-again",
    "switch",
    "promote",
    "unfit",
];

#[derive(Clone, Copy, Debug)]
enum Act {
    /// A node is killed, loses its power, or hands over.
    Failover,
    /// All machines lose their power.
    PowerCut,
    /// Some machines are lost for good, perhaps the majority, and perhaps while the others were behind.
    LoseMachines,
    /// All members of one of several shards are lost for good.
    LoseShard,
    /// A master's log is damaged, and its replicas are lost.
    Salvage,
    /// All directories are replaced by older copies.
    PutBack,
    Switch,
    Promote,
    /// The standby's clocks jump ahead, or its disks are full.
    Unfit,
}

const ACTS: [Act; 11] = [
    Act::LoseMachines,
    Act::PutBack,
    Act::Switch,
    Act::Salvage,
    Act::Promote,
    Act::Unfit,
    Act::LoseMachines,
    Act::Failover,
    Act::Salvage,
    Act::PowerCut,
    Act::LoseMachines,
];

/// How four of every eight runs begin, from seed 1 on: the source's number of masters, and what happens to
/// it. Together they bring about all of [`COUNTED`], for which random runs needed twelve seeds.
const OPENINGS: [(usize, [Act; 2]); 4] = [
    (2, [Act::PutBack, Act::Promote]),
    (3, [Act::LoseShard, Act::Switch]),
    (2, [Act::Salvage, Act::Promote]),
    (1, [Act::Salvage, Act::Unfit]),
];

/// What happens in one round.
struct Round {
    act: Act,
    region: usize,
    /// Whether each region's service is stopped meanwhile.
    stops: [bool; 2],
    /// Whether the link between the regions is cut meanwhile.
    is_cut: bool,
}

impl Round {
    /// A switch succeeds only with a service and a link, and both regions take writes only without a link.
    fn of_opening(act: Act, standby: usize) -> Self {
        Self { act, region: 1 - standby, stops: [false; 2], is_cut: matches!(act, Act::Promote) }
    }

    fn random(act: Act, standby: usize, rng: &mut fastrand::Rng) -> Self {
        let is_unfit = matches!(act, Act::Unfit);
        Self {
            act,
            region: if rng.u32(..3) == 0 { standby } else { 1 - standby },
            stops: [0, 1].map(|_| !is_unfit && rng.bool()),
            is_cut: !is_unfit && rng.u32(..if matches!(act, Act::Promote) { 2 } else { 5 }) == 0,
        }
    }
}

/// Plays a run.
///
/// # Errors
/// The first check that fails.
pub fn play(sim: &mut Simulation) -> Result<String, String> {
    let (writes, held, repaired_ms, is_unguarded) = Default::default();
    let mut pair = Pair { sim, writes, held, repaired_ms, is_unguarded };
    let opening = OPENINGS.get(pair.sim.seed.wrapping_sub(1) as usize % 8);
    let mut masters = [(); 2].map(|()| pair.sim.rng.usize(1..REGION_NODES));
    masters[0] = opening.map_or(masters[0], |(masters, _)| *masters);
    // With different settings in a shard, each reply may take a second.
    let fsync = [(); 2].map(|()| ["everysec", "everysec", "always"][pair.sim.rng.usize(..3)]);
    for node in (0..2).flat_map(nodes_of) {
        let error_us = CLOCK_ERROR_MS as i64 * 1000;
        pair.sim.world.set_clock(node, pair.sim.rng.i64(-error_us..error_us));
        pair.sim.nodes[node].add_option("appendfsync", fsync[node / REGION_NODES]);
        if masters[node / REGION_NODES] == 1 {
            pair.sim.nodes[node].add_option("replica-set", "main");
        }
    }
    pair.sim.start_all();
    (0..2).try_for_each(|region| pair.create(region, masters[region]))?;
    pair.start_writer(0);
    pair.sim.run_for_a_moment(0..2000);
    let way = Duration::from_millis(pair.sim.rng.u64(10..80));
    pair.start_services(way);
    pair.sim.run_for(Duration::from_secs(2));
    let mut standby = pair.repair_pair()?;
    pair.start_writer(1);
    let mut backups = [pair.back_up(0)?, pair.back_up(1)?];
    for round in 0..ROUNDS {
        // Consecutive seeds begin with different acts.
        let act = if round == 0 { pair.sim.seed as usize } else { pair.sim.rng.usize(..) };
        let round = match opening.and_then(|(_, acts)| acts.get(round)) {
            Some(act) => Round::of_opening(*act, standby),
            None => Round::random(ACTS[act % ACTS.len()], standby, &mut pair.sim.rng),
        };
        let region = round.region;
        pair.watch(500..2500)?;
        pair.play_round(&round, standby, &backups[region])?;
        standby = pair.repair_pair()?;
        pair.check_last_copies()?;
        if pair.sim.rng.bool() {
            backups[region] = pair.back_up(region)?;
        }
    }
    let acknowledged = pair.writes.borrow().iter().flatten().count();
    Ok(format!("{masters:?} masters, {acknowledged} writes in {:?}", pair.sim.elapsed()))
}

impl Pair<'_> {
    fn back_up(&self, region: usize) -> Result<Vec<DiskSnapshot>, String> {
        let take = |node| DiskSnapshot::take(&self.sim.disk(node), &self.sim.nodes[node].directory());
        nodes_of(region).map(take).collect::<Result<_, _>>().map_err(|error| error.to_string())
    }

    fn play_round(&mut self, round: &Round, standby: usize, backup: &[DiskSnapshot]) -> Result<(), String> {
        let &Round { act, region, stops, is_cut } = round;
        note(format_args!("ROUND {act:?} in region {region}; the standby is {standby}"));
        (0..2).filter(|it| stops[*it]).for_each(|region| self.set_service(region, false));
        if is_cut {
            self.set_link(true);
        }
        if !matches!(act, Act::Unfit) {
            self.maybe_move_slots(1 - standby);
        }
        self.watch(0..1500)?;
        match act {
            Act::Failover => self.fail_over(region),
            Act::PowerCut => {
                self.begin_loss(region);
                nodes_of(region).for_each(|node| self.sim.cut_power(node));
            }
            Act::LoseMachines => self.lose_machines(region)?,
            Act::LoseShard => {
                let (master, mut lost, left) = self.pick_shard(region)?;
                lost.push(master);
                self.begin_loss(region);
                self.lose(&lost, &left[1..])?;
            }
            Act::Salvage => self.salvage(region)?,
            Act::PutBack => {
                self.begin_loss(region);
                for (node, older) in nodes_of(region).zip(backup) {
                    self.sim.kill(node);
                    older.put(&self.sim.nodes[node].directory()).map_err(|error| error.to_string())?;
                }
                self.sim.coverage.add("put-back", 1);
            }
            Act::Switch => {
                let done = self.standby("switch", standby);
                self.sim.coverage.add("switch", done.is_ok().into());
            }
            Act::Promote => {
                let done = self.standby("promote --yes", standby);
                self.sim.coverage.add("promote", done.is_ok().into());
            }
            Act::Unfit => self.make_unfit(standby)?,
        }
        self.watch(0..3000)?;
        self.repair_cluster(region)?;
        if self.repaired_ms[region] == u64::MAX {
            self.end_loss(region)?;
        }
        self.maybe_move_slots(1 - standby);
        self.watch(0..2000)?;
        self.repair_cluster(1 - standby)?;
        if is_cut {
            self.set_link(false);
        }
        (0..2).filter(|it| stops[*it]).for_each(|region| self.set_service(region, true));
        Ok(())
    }

    fn masters(&mut self, region: usize) -> Vec<usize> {
        nodes_of(region).filter(|node| !self.sim.ranges_of(*node).is_empty()).collect()
    }

    /// May begin to move some or all slots of a master to another one. A master without slots then becomes a
    /// replica, so its shard is gone.
    fn maybe_move_slots(&mut self, region: usize) {
        let mut masters = self.masters(region);
        self.sim.rng.shuffle(&mut masters);
        let &[from, to, ..] = &masters[..] else { return };
        let ranges = match self.sim.rng.u32(..8) {
            0 => self.sim.ranges_of(from),
            1 | 2 => Vec::from_iter(self.sim.half_a_range_of(from)),
            _ => return,
        };
        self.sim.begin_migration(from, to, &ranges);
    }

    fn fail_over(&mut self, region: usize) {
        let node = self.sim.rng.usize(nodes_of(region));
        match self.sim.rng.u32(..3) {
            0 => self.sim.kill(node),
            1 => {
                // A shard without replicas is as safe as `appendfsync` says.
                if self.sim.ask(node, "INFO replication").is_ok_and(|info| {
                    [("role", "master"), ("connected_slaves", "0")]
                        .iter()
                        .all(|(name, value)| field(&info.text(), name) == Some(value))
                }) {
                    self.begin_loss(region);
                }
                self.sim.cut_power(node);
            }
            _ => drop(self.sim.send_command(node, "CLUSTER FAILOVER")),
        }
    }

    fn wipe(&mut self, node: usize) -> Result<(), String> {
        note(format_args!("FAULT the machine of n{node} is lost, and an empty one will take its place"));
        self.sim.kill(node);
        files::remove_directory(&self.sim.nodes[node].directory()).map_err(|error| error.to_string())
    }

    fn lose_machines(&mut self, region: usize) -> Result<(), String> {
        let (masters, mut nodes) = (self.masters(region), Vec::from_iter(nodes_of(region)));
        self.sim.rng.shuffle(&mut nodes);
        let first = nodes.iter().position(|node| masters.contains(node)).unwrap_or(0);
        nodes.swap(0, first);
        let count = [1, 1, 2, 3][self.sim.rng.usize(..4)];
        let (lost, left) = nodes.split_at(count);
        self.begin_loss(region);
        if self.sim.rng.bool() {
            // The replicas fall behind, one way or the other.
            left.iter().filter(|node| !masters.contains(node)).for_each(|node| self.sim.kill(*node));
            self.watch(2000..4000)?;
        }
        self.lose(lost, left)
    }

    /// Loses these nodes for good. If they were the majority, recovers the others as a new cluster.
    fn lose(&mut self, lost: &[usize], left: &[usize]) -> Result<(), String> {
        let voters = self.sim.voters(lost[0]);
        lost.iter().try_for_each(|node| self.wipe(*node))?;
        if 2 * voters.iter().filter(|node| left.contains(node)).count() > voters.len() {
            return Ok(());
        }
        left.iter().for_each(|node| self.sim.kill(*node));
        let kept =
            Vec::from_iter(left.iter().map(|node| self.sim.nodes[*node].address().to_string())).join(",");
        let directories = Vec::from_iter(left.iter().map(|node| self.sim.nodes[*node].directory()));
        self.run(&format!("cluster recover {} --keep {kept} --yes --force", directories[0].display()))?;
        self.sim.restart(left[0]);
        self.sim.run_for(Duration::from_secs(1));
        let Reply::Bulk(state) = self.sim.ask(left[0], "HF.STANDBY STATE")? else {
            return Err("no state".into());
        };
        let cluster = ClusterId(decode::<State>(&state).map_err(|error| error.to_string())?.cluster.0);
        for directory in &directories[1..] {
            self.run(&format!("cluster recover {} --into {cluster} --yes", directory.display()))?;
        }
        self.sim.coverage.add("recover", 1);
        Ok(())
    }

    /// A random master, its replicas, and the region's other nodes, with that master first.
    fn pick_shard(&mut self, region: usize) -> Result<(usize, Vec<usize>, Vec<usize>), String> {
        let masters = self.masters(region);
        let master = *self.sim.rng.choice(&masters).ok_or("no master")?;
        let (lines, addresses) = (self.sim.lines_of(master), self.sim.addresses());
        let own = lines.iter().find(|line| line.flags.contains("myself")).ok_or("a master is gone")?;
        let is_replica =
            |node: &usize| lines.iter().any(|it| it.master == own.id && it.address == addresses[*node]);
        let (replicas, mut others): (Vec<usize>, Vec<usize>) = nodes_of(region).partition(is_replica);
        others.sort_by_key(|node| *node != master);
        Ok((master, replicas, others))
    }

    fn salvage(&mut self, region: usize) -> Result<(), String> {
        let (master, lost, left) = self.pick_shard(region)?;
        self.begin_loss(region);
        if !lost.is_empty() {
            self.lose(&lost, &left)?;
        }
        self.sim.kill(master);
        let directory = self.sim.nodes[master].directory();
        self.damage(&directory.join("wal")).map_err(|error| error.to_string())?;
        // It is refused if the damage is harmless.
        let done = self.run(&format!("salvage {} --accept-loss", directory.display()));
        self.sim.coverage.add("salvage", done.is_ok().into());
        Ok(())
    }

    /// Overwrites a random part of the newest segment's records.
    fn damage(&mut self, log: &Path) -> std::io::Result<()> {
        let segments = files::list(log)?.into_iter().filter(|name| name.ends_with(".wal"));
        let Some(path) = segments.max().map(|name| log.join(name)) else { return Ok(()) };
        let first = holdfast_storage::log::SEGMENT_HEADER_SIZE as usize;
        let end = files::read(&path)?.iter().rposition(|byte| *byte != 0).unwrap_or(0).max(first + 1);
        let at = self.sim.rng.usize(first..end);
        let file = files::open_read_write(&path)?;
        file.write_all_at(&vec![0xa5; (end - at).div_ceil(8).min(4096)], at as u64)?;
        file.sync_all()
    }

    /// The status must name the cause.
    fn make_unfit(&mut self, standby: usize) -> Result<(), String> {
        let is_clock = self.sim.rng.bool();
        let set = |sim: &mut Simulation, is_on: bool| {
            for node in nodes_of(standby) {
                if is_clock {
                    sim.world.jump(node, if is_on { 4_000_000 } else { -4_000_000 })
                } else {
                    sim.set_disk_faults(
                        node,
                        is_on.then(|| Faults { write_error: Some(libc::ENOSPC), ..Faults::default() }),
                    )
                }
            }
        };
        set(self.sim, true);
        self.sim.run_for(Duration::from_secs(7));
        let status = self.status(standby);
        set(self.sim, false);
        if !is_clock {
            // A log that could not even be overwritten has failed for good.
            nodes_of(standby).for_each(|node| self.sim.kill(node));
            self.repair_cluster(standby)?;
        }
        self.sim.coverage.add("unfit", 1);
        let causes = if is_clock { &["clock"][..] } else { &["disk", "holdfast status says why"] };
        if status["trouble"].as_str().is_some_and(|it| causes.iter().any(|cause| it.contains(cause))) {
            Ok(())
        } else {
            Err(format!(
                "{}: its clock is ahead: {is_clock}, or else its disk is full: {status}",
                Finding::FalseOk
            ))
        }
    }
}
