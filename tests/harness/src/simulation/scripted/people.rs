//! Directed runs in which an operator makes an error, or a node has a gray failure.

use std::time::Duration;

use super::super::connection::Connection;
use super::super::directories::Original;
use super::super::faults::Fault;
use super::super::findings::Finding;
use super::super::run::Simulation;
use crate::client::Reply;
use crate::simulation::gray_failures::GrayFailure;

/// How soon every node must be back in its shard.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

impl Simulation {
    /// Starts a copy of a master's directory while the master serves.
    pub(super) fn start_copy_beside(&mut self, master: usize) -> Result<(), String> {
        self.back_up(master);
        self.run_for_a_moment(300..1500);
        self.begin_copy(master, Original::Lives);
        self.end_copy(master, Original::Lives)
    }

    /// Stops a shard, and starts it again with an older copy of its master's directory. The copy was made
    /// during the master's current incarnation, so only the logs show its age.
    pub(super) fn restore_older_directory(&mut self, master: usize, replica: usize) {
        self.back_up(master);
        self.run_for_a_moment(300..1500);
        self.kill(master);
        self.kill(replica);
        self.run_for_a_moment(100..900);
        self.put_back(master);
        self.restart(master);
        self.restart(replica);
    }

    /// Starts a replica on a copy of its directory from an earlier incarnation. Kills it as soon as it has
    /// marked the directory as outdated.
    pub(super) fn restart_on_older_directory(&mut self, replica: usize) -> Result<(), String> {
        self.back_up(replica);
        self.kill(replica);
        self.restart(replica);
        self.run_for_a_moment(2000..3000);
        self.kill(replica);
        self.put_back(replica);
        self.restart(replica);
        let is_noted = |this: &Self| {
            this.nodes[replica].store().is_some_and(|store| store.directory().identity().outdated)
        };
        self.run_until(SETTLED_AFTER, is_noted);
        if !is_noted(self) {
            return Err(format!("n{replica} has not noted that its directory is older"));
        }
        self.kill(replica);
        Ok(())
    }

    /// Cuts the power of a master whose disk is slow, and has its replica leave the cluster, before the
    /// master is back or just then. The replica alone has the newest writes.
    pub(super) fn reset_last_copy(&mut self, master: usize, replica: usize) -> Result<(), String> {
        self.set_fault(&Fault::SlowSync(master, Duration::from_millis(900)), true);
        self.run_for_a_moment(1000..2000);
        self.cut_power(self.layout.machine(master));
        self.set_fault(&Fault::SlowSync(master, Duration::ZERO), false);
        let is_early = self.rng.bool();
        if is_early {
            self.send_command(replica, "CLUSTER RESET SOFT");
        }
        self.run_for_a_moment(20..900);
        self.restart_machine(self.layout.machine(master));
        if !is_early {
            self.run_for_a_moment(1..300);
            self.send_command(replica, "CLUSTER RESET SOFT");
        }
        self.restore_membership(SETTLED_AFTER)
    }

    /// Kills a master, and has another one take its slots at once.
    pub(super) fn give_up_slots(&mut self, master: usize, other: usize) {
        let slots = self.ranges_of(master);
        self.kill(master);
        for (first, last) in slots {
            self.send_command(other, &format!("CLUSTER DELSLOTSRANGE {first} {last}"));
            self.send_command(other, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"));
        }
        self.run_for_a_moment(1000..3000);
    }

    /// Cuts one of two nodes off, changes a password at the other one, and tries the old password at every
    /// node.
    pub(super) fn change_password(&mut self, master: usize, replica: usize) -> Result<(), String> {
        const TIMEOUT: Duration = Duration::from_secs(30);
        let (cut_off, asked) = if self.rng.bool() { (master, replica) } else { (replica, master) };
        self.ask(asked, "ACL SETUSER app on >old ~* +@all")?;
        self.set_cut_from_nodes(cut_off, true);
        self.run_for_a_moment(1..4000);
        let (address, all) = (self.nodes[asked].address(), self.addresses());
        let opened = self.run_as_operator(2 * TIMEOUT, async move {
            let mut operator = Connection::open(address, TIMEOUT).await?;
            while !operator.call(&["ACL", "SETUSER", "app", "resetpass", ">new"]).await?.is_ok() {}
            for address in all {
                let mut thief = Connection::open(address, TIMEOUT).await?;
                if thief.call(&["AUTH", "app", "old"]).await?.is_ok()
                    && !matches!(thief.call(&["DBSIZE"]).await?, Reply::Error(_))
                {
                    return Ok(Some(address));
                }
            }
            std::io::Result::Ok(None)
        });
        self.set_cut_from_nodes(cut_off, false);
        match opened {
            Some(Ok(None)) => Ok(()),
            Some(Ok(Some(address))) => Err(format!("{}: {address}", Finding::OldPassword)),
            failed => Err(format!("the password was not changed and tried: {failed:?}")),
        }
    }

    fn set_cut_from_nodes(&mut self, node: usize, is_cut: bool) {
        let names: Vec<String> = self.nodes.iter().map(|node| node.name.clone()).collect();
        for other in names.iter().filter(|other| **other != names[node]) {
            self.set_cut(&names[node], other, is_cut);
            self.set_cut(other, &names[node], is_cut);
        }
    }

    /// Makes the workers of a master hang until the deadline by which its slots must be served again.
    pub(super) fn hang(&mut self, master: usize) -> Result<(), String> {
        self.set_gray_failure(master, &GrayFailure::WorkersHang, true);
        self.run_for(GrayFailure::WorkersHang.served_after(master, self.layout));
        self.check_served()?;
        self.set_gray_failure(master, &GrayFailure::WorkersHang, false);
        Ok(())
    }
}
