//! Directed runs in which disks are lost. No operator helps: the empty nodes have `cluster-auto-join`.

use std::time::Duration;

use holdfast_storage::platform::files;

use super::super::faults::Fault;
use super::super::run::Simulation;
use super::super::trace::note;

impl Simulation {
    /// Loses disks in several ways, one after the other. The cluster must be whole again after each.
    pub(in super::super) fn lose_disks(&mut self) -> Result<(), String> {
        let seeds = Vec::from_iter(self.addresses().iter().map(|address| address.ip().to_string())).join(" ");
        for node in &self.nodes {
            node.add_option("cluster-seeds", &seeds);
            node.add_option("cluster-auto-join", "yes");
        }
        for round in 0..3 {
            let node = self.rng.usize(..self.nodes.len());
            self.start_empty(node)?;
            self.run_for_a_moment(0..7000);
            match round {
                0 => self.bring_disk_back(node),
                1 => self.start_empty(node)?,
                _ => {
                    let machine = self.layout.machine(node);
                    self.cut_power(machine);
                    self.restart_machine(machine);
                }
            }
            self.check_available()?;
        }
        self.hide_the_only_copy()
    }

    /// A master that is alone in sync starts without its disk. Its place must stay open until that is back.
    fn hide_the_only_copy(&mut self) -> Result<(), String> {
        let shards = self.shards();
        let (master, replicas) = self.rng.choice(shards).ok_or("no node reports a master")?;
        let away = Fault::Isolate(replicas[0]);
        self.set_fault(&away, true);
        self.run_for(Duration::from_secs(6));
        self.start_empty(master)?;
        self.set_fault(&away, false);
        self.run_for(Duration::from_secs(8));
        if self.lines_of(master).len() > 1 {
            return Err(format!("n{master} has joined in place of the only copy"));
        }
        self.bring_disk_back(master);
        Ok(())
    }

    fn start_empty(&mut self, node: usize) -> Result<(), String> {
        self.kill(node);
        self.backups.remove(&node);
        self.back_up(node);
        note(format_args!("FAULT the disk of n{node} is lost"));
        files::remove_directory(&self.nodes[node].directory()).map_err(|error| error.to_string())?;
        self.restart(node);
        Ok(())
    }

    fn bring_disk_back(&mut self, node: usize) {
        self.kill(node);
        self.put_back(node);
        self.restart(node);
    }
}
