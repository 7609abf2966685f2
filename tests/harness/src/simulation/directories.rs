//! Operator errors with data directories: a copy is started beside its node, and an older copy takes the
//! place of the newest data.

use std::rc::Rc;
use std::time::Duration;

use holdfast_storage::platform::files;
use holdfast_storage::platform::simulation::disk::machine_disk;

use super::findings::Finding;
use super::layout::NODES;
use super::nodes::NodeHost;
use super::run::Simulation;
use super::snapshot::DiskSnapshot;
use super::trace::note;

/// The number of a machine that no node is on.
const OTHER_MACHINE: usize = 9;
/// How long a process that runs on a copy may take to find out whether it is the node, or only a copy.
const DECIDED_AFTER: Duration = Duration::from_secs(5);

/// What a node does while a copy of its directory runs elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Original {
    /// The node keeps running. The copy must not take part in the cluster.
    Lives,
    /// The node is paused, and resumed later. Meanwhile the copy may take its place.
    StandsStill,
    /// The node is killed, and started again later. Meanwhile the copy may take its place.
    Returns,
}

impl Original {
    /// A random one.
    pub fn pick(rng: &mut fastrand::Rng) -> Self {
        [Self::Lives, Self::Lives, Self::StandsStill, Self::Returns][rng.usize(..4)]
    }
}

impl Simulation {
    /// Saves a copy of a node's directory. If an earlier copy exists, that one is kept instead in half of the
    /// calls.
    pub fn back_up(&mut self, node: usize) {
        if self.backups.contains_key(&node) && self.rng.bool() {
            return;
        }
        let taken = DiskSnapshot::take(&self.disk(node), &self.nodes[node].directory());
        note(format_args!("a copy of the directory of n{node} is made"));
        self.backups.insert(node, taken.expect("a simulated disk can be read"));
    }

    /// Puts the older copy in the place of a node's directory. The node must not be running.
    pub fn put_back(&mut self, node: usize) {
        let Some(older) = self.backups.get(&node) else { return };
        note(format_args!("FAULT the directory of n{node} is replaced by an older copy"));
        older.put(&self.nodes[node].directory()).expect("a simulated disk can be written");
    }

    /// Starts a process on the older copy of a node's directory, at another address.
    pub fn begin_copy(&mut self, of: usize, original: Original) {
        let Some(older) = self.backups.get(&of) else { return };
        let machine = if self.rng.bool() { self.layout.machine(of) } else { OTHER_MACHINE };
        let host = NodeHost::new(NODES + self.copies.len(), machine, &self.nodes[of].options());
        older.put(&host.directory()).expect("a simulated disk can be written");
        note(format_args!("FAULT a copy of the directory of n{of} is started as {}", host.name));
        match original {
            Original::Lives => {}
            Original::StandsStill => self.set_paused(of, true),
            Original::Returns => self.kill(of),
        }
        self.start_host(&host);
        self.copies.push(host);
    }

    /// Resumes or restarts the original node. The copy keeps running.
    pub fn end_absence(&mut self, of: usize, original: Original) {
        match original {
            Original::Lives => {}
            Original::StandsStill => self.set_paused(of, false),
            Original::Returns => self.restart(of),
        }
    }

    /// Stops the copy. If it has taken the node's place, its directory replaces the directory of the original
    /// node.
    ///
    /// # Errors
    /// When a copy has taken part in anything while its node lived, or has not logged that it is a copy.
    pub fn end_copy(&mut self, of: usize, original: Original) -> Result<(), String> {
        let Some(copy) = self.copies.last().cloned() else { return Ok(()) };
        // The node timeout is longer under slow conditions.
        self.run_for(if self.conditions.are_slow() { 4 * DECIDED_AFTER } else { DECIDED_AFTER });
        let is_the_node = self.is_member(&copy, of);
        if original == Original::Lives {
            self.check_took_no_part(&copy, is_the_node)?;
        }
        self.kill_host(&copy);
        if original != Original::Lives {
            // A process that was taken for a copy has to be started again, as it says in its log.
            self.kill(of);
            if is_the_node {
                note(format_args!("the directory of {} goes back to n{of}", copy.name));
                let newest = DiskSnapshot::take(&machine_disk(&copy.machine), &copy.directory());
                let newest = newest.expect("a simulated disk can be read");
                newest.put(&self.nodes[of].directory()).expect("a simulated disk can be written");
            }
            self.restart(of);
        }
        files::remove_directory(&copy.directory()).expect("a simulated disk can be written");
        Ok(())
    }

    /// Whether the other nodes count the copy as a member.
    fn is_member(&mut self, copy: &Rc<NodeHost>, of: usize) -> bool {
        let witness = (of + 1) % self.nodes.len();
        self.lines_of(witness).iter().any(|line| line.address == copy.address())
    }

    fn check_took_no_part(&self, copy: &Rc<NodeHost>, is_the_node: bool) -> Result<(), String> {
        let has_served = self.world.served().iter().any(|served| served.node == copy.index);
        let says_so = self.trace.has_since(0, &format!("{} ERROR this directory is a copy", copy.name));
        if is_the_node || has_served || !says_so {
            return Err(format!(
                "{}: {} (a member: {is_the_node}, has served: {has_served}, says that it is a copy: {says_so})",
                Finding::CopyTakesPart,
                copy.name
            ));
        }
        Ok(())
    }
}
