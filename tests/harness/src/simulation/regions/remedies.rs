//! The runbook's repair steps for a cluster, or a pair of clusters, that is not fully healthy.

use std::time::Duration;

use holdfast_ids::SLOT_COUNT;

use super::pair::{Pair, nodes_of};
use crate::simulation::findings::Finding;
use crate::simulation::layout::REGION_NODES;
use crate::simulation::nodes::PORT;
use crate::simulation::operators::{Line, complaint};

const PAUSE: Duration = Duration::from_millis(300);
/// An operator waits this long for a cluster or a service to help itself.
const PATIENCE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(120);

impl Pair<'_> {
    /// Makes a cluster with this many masters of a region's empty nodes.
    pub fn create(&mut self, region: usize, masters: usize) -> Result<(), String> {
        self.sim.run_for(PAUSE);
        for (index, node) in nodes_of(region).take(masters).enumerate() {
            let bound = |index: usize| usize::from(SLOT_COUNT) * index / masters;
            self.sim
                .ask(node, &format!("CLUSTER ADDSLOTSRANGE {} {}", bound(index), bound(index + 1) - 1))?;
        }
        self.repair_cluster(region)
    }

    /// Starts a region's nodes, and makes one whole cluster of them. After a loss that may mean to accept it,
    /// or to give a lost shard's slots to another one.
    pub fn repair_cluster(&mut self, region: usize) -> Result<(), String> {
        nodes_of(region).for_each(|node| self.sim.restart(node));
        let (began, may_lose) = (self.sim.elapsed(), self.repaired_ms[region] == u64::MAX);
        let mut accepted = began;
        loop {
            self.sim.run_for(PAUSE);
            let is_late = may_lose && self.sim.elapsed() > began + PATIENCE;
            let Err(why) = self.change_members(region, is_late).and_then(|()| self.check_whole(region))
            else {
                return Ok(());
            };
            if self.sim.elapsed() > began + TIMEOUT {
                return Err(format!("{}: region {region}: {why}", Finding::NotWhole));
            }
            if is_late && self.sim.elapsed() > accepted + PATIENCE {
                for address in self.addresses(region) {
                    let done = self.run(&format!("cluster accept-loss {address} --yes"));
                    self.sim.coverage.add("accept-loss", done.is_ok().into());
                }
                accepted = self.sim.elapsed();
            }
        }
    }

    fn check_whole(&mut self, region: usize) -> Result<(), String> {
        let addresses = self.addresses(region);
        let check = async move {
            for address in addresses {
                complaint(address, REGION_NODES, 0).await.map_err(|why| format!("{address}: {why}"))?;
            }
            Ok(())
        };
        self.sim.run_as_operator(PATIENCE, check).unwrap_or(Err("a node does not answer".into()))
    }

    /// Sends the commands that are due to make the region's nodes the cluster's members, and to give each
    /// slot an owner. Fails if any was due.
    fn change_members(&mut self, region: usize, gives_up_slots: bool) -> Result<(), String> {
        let mut nodes = Vec::new();
        for node in nodes_of(region) {
            nodes.push((node, self.sim.ask(node, "CLUSTER MYID")?.text(), self.sim.lines_of(node)));
        }
        let size = |lines: &[Line]| (lines.len(), lines.iter().any(Line::has_slots));
        let (member, _, view) = nodes.iter().rev().max_by_key(|(.., lines)| size(lines)).ok_or("no node")?;
        let node_of = |line: &Line| nodes.iter().find(|(_, id, _)| *id == line.id).map(|(node, ..)| *node);
        let replicas =
            |master: &Line| view.iter().filter(|it| it.master == master.id && node_of(it).is_some()).count();
        let masters = view.iter().filter(|line| line.is_master() && node_of(line).is_some());
        let master = masters.min_by_key(|line| (!line.has_slots(), replicas(line)));
        let (at, mut due) = (master.and_then(node_of).unwrap_or(*member), Vec::new());
        let text =
            |ranges: &[(u16, u16)]| Vec::from_iter(ranges.iter().map(|(a, b)| format!("{a} {b}"))).join(" ");
        for (node, _, own) in nodes.iter().filter(|(_, id, _)| !view.iter().any(|line| line.id == *id)) {
            let meet = format!("CLUSTER MEET {} {PORT}", self.sim.nodes[*member].address().ip());
            due.push((*node, if own.len() <= 1 { meet } else { "PING".into() }));
        }
        for lost in view.iter().filter(|line| node_of(line).is_none()) {
            match (lost.has_slots(), gives_up_slots && replicas(lost) == 0) {
                (false, _) => due.push((at, format!("CLUSTER FORGET {}", lost.id))),
                (true, true) => due.push((at, format!("CLUSTER DELSLOTSRANGE {}", text(&lost.ranges())))),
                (true, false) => due.push((at, "PING".into())),
            }
        }
        let mut owned =
            Vec::from_iter(view.iter().flat_map(Line::ranges).map(|(first, last)| (first, last + 1)));
        owned.extend([(0, 0), (SLOT_COUNT, SLOT_COUNT)]);
        owned.sort_unstable();
        let free = Vec::from_iter(
            owned.windows(2).filter(|two| two[0].1 < two[1].0).map(|two| (two[0].1, two[1].0 - 1)),
        );
        if !free.is_empty() && gives_up_slots {
            let new = view.iter().filter(|line| line.is_master() && !line.has_slots()).find_map(node_of);
            let at = new.filter(|_| self.sim.rng.bool()).unwrap_or(at);
            due.push((at, format!("CLUSTER ADDSLOTSRANGE {}", text(&free))));
            self.sim.coverage.add("lost-shard", 1);
        }
        if let Some(master) = master.filter(|master| master.has_slots() && due.is_empty() && free.is_empty())
        {
            let mut idle = view.iter().filter(|line| line.is_master() && !line.has_slots());
            due.extend(idle.find_map(node_of).map(|node| (node, format!("CLUSTER REPLICATE {}", master.id))));
        }
        due.iter()
            .filter(|(_, command)| command != "PING")
            .for_each(|(node, command)| drop(self.sim.send_command(*node, command)));
        if due.is_empty() { Ok(()) } else { Err(format!("{due:?}")) }
    }

    /// Does what the screens of the standby say, until its status is OK. Returns the standby.
    pub fn repair_pair(&mut self) -> Result<usize, String> {
        let began = self.sim.elapsed();
        let (mut acted, repaired_ms) = (began, self.repaired_ms);
        loop {
            self.sim.run_for_a_moment(300..900);
            let standby = self.find_standby();
            let status = standby.map(|standby| self.check_status(standby)).transpose()?.unwrap_or_default();
            let is_new = |ms| repaired_ms.iter().all(|repaired_ms| ms > repaired_ms + 1000);
            if let Some(standby) = standby
                .filter(|_| status["is_well"] == true && status["moment_ms"].as_u64().is_some_and(is_new))
            {
                self.is_unguarded = false;
                return Ok(standby);
            }
            if self.sim.elapsed() > began + TIMEOUT {
                return Err(format!("{}: the pair: {status}", Finding::NotWhole));
            }
            self.is_unguarded &= self.sim.elapsed() < began + 3 * PATIENCE;
            self.check_alarm()?;
            let trouble = status["trouble"].as_str().unwrap_or_default();
            let is_stuck = standby.is_none()
                || trouble.contains("copy-again")
                || self.sim.elapsed() > acted + 4 * PATIENCE;
            if is_stuck && self.sim.elapsed() > acted + PATIENCE {
                self.choose_source(standby, trouble.contains("standby promote"));
                acted = self.sim.elapsed();
            }
        }
    }

    /// Decides which region goes on, and makes the other one its standby.
    fn choose_source(&mut self, standby: Option<usize>, may_promote: bool) {
        let is_open =
            [0, 1].map(|region| self.at_masters(region, "standby_role").iter().all(Option::is_none));
        let source = (0..2).find(|region| is_open[*region]);
        match source.filter(|_| !may_promote || self.sim.rng.u32(..3) > 0) {
            Some(source) => {
                let done = self.standby(&format!("copy-again --from {}", self.name(source)), 1 - source);
                self.sim.coverage.add("copy-again", done.is_ok().into());
            }
            None => {
                let region = standby.unwrap_or_else(|| self.sim.rng.usize(..2));
                self.standby("promote --yes --partial", region).ok();
            }
        }
    }
}
