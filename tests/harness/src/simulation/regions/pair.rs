//! The two clusters, their services, and the operator's commands.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use crate::client::field;
use crate::simulation::layout::REGION_NODES;
use crate::simulation::run::Simulation;
use crate::simulation::trace::note;

/// The host of each region's service.
const SERVICES: [&str; 2] = ["s0", "s1"];
/// How long a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(40);
/// The unit's `RestartSec`.
const RESTART: Duration = Duration::from_secs(2);

/// The nodes of a region.
pub fn nodes_of(region: usize) -> Range<usize> {
    region * REGION_NODES..(region + 1) * REGION_NODES
}

/// When each write was acknowledged, in ms since 1970. Its index is the element that it has pushed.
pub type Writes = Rc<RefCell<Vec<Option<u64>>>>;

/// A run with two regions.
pub struct Pair<'s> {
    pub sim: &'s mut Simulation,
    pub writes: Writes,
    /// The writes that each region was seen to have, and has not lost since by its own faults.
    pub held: [BTreeSet<usize>; 2],
    /// When a region was last repaired after a loss, in ms since 1970; `u64::MAX` until then.
    pub repaired_ms: [u64; 2],
    /// A region has gone back in time, and the services may not have seen it since.
    pub is_unguarded: bool,
}

impl Pair<'_> {
    pub fn addresses(&self, region: usize) -> Vec<SocketAddr> {
        self.sim.addresses()[nodes_of(region)].to_vec()
    }

    /// The region as `--from` and `--to` name it.
    pub fn name(&self, region: usize) -> String {
        Vec::from_iter(self.addresses(region).iter().map(SocketAddr::to_string)).join(",")
    }

    /// Starts both services for the first time. A message between the regions takes `way`.
    pub fn start_services(&mut self, way: Duration) {
        let line = format!("holdfast standby follow --from {} --to {}", self.name(0), self.name(1));
        for (region, host) in SERVICES.into_iter().enumerate() {
            let line = line.clone();
            self.sim.start_program(host, move || {
                let line = line.clone();
                async move {
                    loop {
                        let ended = holdfast_tools::run_simulated(&line).await;
                        note(format_args!(
                            "{host} has ended: {:?}",
                            ended.map_err(|error| format!("{error:#}"))
                        ));
                        tokio::time::sleep(RESTART).await;
                    }
                }
            });
            nodes_of(1 - region).for_each(|node| self.sim.set_distance(host, &format!("n{node}"), way));
        }
    }

    pub fn set_service(&mut self, region: usize, is_running: bool) {
        self.sim.set_running(SERVICES[region], is_running);
    }

    /// Cuts the link between the regions, or restores it. The operator still reaches both.
    pub fn set_link(&mut self, is_cut: bool) {
        note(format_args!("FAULT the link between the regions is cut: {is_cut}"));
        for (region, host) in SERVICES.into_iter().enumerate() {
            for node in nodes_of(1 - region).map(|node| format!("n{node}")) {
                self.sim.set_cut(host, &node, is_cut);
                self.sim.set_cut(&node, host, is_cut);
            }
        }
    }

    /// Runs `holdfast` with these arguments. Returns the trace of that time, which has its output.
    ///
    /// # Errors
    /// The command's error.
    pub fn run(&mut self, arguments: &str) -> Result<String, String> {
        let (line, start) = (format!("holdfast {arguments}"), self.sim.trace.length());
        note(format_args!("$ {line}"));
        let done = self
            .sim
            .run_as_operator(COMMAND_TIMEOUT, async move { holdfast_tools::run_simulated(&line).await });
        let done =
            done.map_or(Err("it does not end".into()), |done| done.map_err(|error| format!("{error:#}")));
        // Only reports on the standby's state exit with a failure but no error. Their output says why.
        let _exit_code = done.inspect_err(|error| note(format_args!("holdfast: {error}")))?;
        Ok(self.sim.trace.since(start))
    }

    /// Runs `holdfast standby VERB` for a region.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn standby(&mut self, verb: &str, region: usize) -> Result<String, String> {
        self.run(&format!("standby {verb} --to {}", self.name(region)))
    }

    /// The output of `standby status --json`.
    pub fn status(&mut self, region: usize) -> serde_json::Value {
        let output = self.standby("status --json", region).unwrap_or_default();
        let line = output.lines().find_map(|line| line.split_once("> {"));
        line.and_then(|(_, rest)| serde_json::from_str(&format!("{{{rest}")).ok()).unwrap_or_default()
    }

    /// A field of INFO at the region's masters with slots; `None` at those that lack it.
    pub fn at_masters(&mut self, region: usize, name: &str) -> Vec<Option<String>> {
        let mut found = Vec::new();
        for node in nodes_of(region) {
            if self.sim.nodes[node].is_up()
                && !self.sim.ranges_of(node).is_empty()
                && let Ok(info) = self.sim.ask(node, "INFO replication")
            {
                found.push(field(&info.text(), name).map(str::to_owned));
            }
        }
        found
    }

    /// The region of which all masters are standbys.
    pub fn find_standby(&mut self) -> Option<usize> {
        (0..2).find(|region| {
            let roles = self.at_masters(*region, "standby_role");
            !roles.is_empty() && roles.iter().all(|role| role.as_deref() == Some("standby"))
        })
    }
}
