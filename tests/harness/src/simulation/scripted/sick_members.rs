//! Directed runs in which replicas stall, or apply their logs slowly.

use std::net::SocketAddr;
use std::time::Duration;

use super::super::checkers::WHOLE_AFTER;
use super::super::faults::Fault;
use super::super::findings::Finding;
use super::super::nodes::SERVICE_PORT;
use super::super::operators::{args, ask};
use super::super::run::Simulation;

/// Longer than the failover after a kill.
const APPLY_DELAY: Duration = Duration::from_secs(3);

impl Simulation {
    /// Pauses both replicas for less than `last-replica-wait`. The first one must then replace the last one.
    pub(super) fn pause_both_replicas(&mut self, first: usize, last: usize) -> Result<(), String> {
        self.set_paused(first, true);
        self.run_for_a_moment(0..1000);
        self.set_paused(last, true);
        self.run_for(Duration::from_secs(5));
        self.set_paused(first, false);
        self.run_for(Duration::from_millis(1500));
        self.check_that_writes_are_answered()?;
        self.set_paused(last, false);
        Ok(())
    }

    /// Kills the master of a replica set while its replicas have logged a write and not applied it.
    pub(in super::super) fn promote_with_backlog(&mut self) -> Result<String, String> {
        let (master, replicas) = self.shards().pop().ok_or("no member reports a master")?;
        replicas.iter().for_each(|node| self.set_fault(&Fault::SlowApply(*node, APPLY_DELAY), true));
        let began = self.elapsed();
        self.ask(master, "SET backlog kept")?;
        if self.elapsed() - began >= APPLY_DELAY {
            return Err(format!("{}: a write has waited until a replica applied it", Finding::WritesHang));
        }
        self.kill(master);
        let address = SocketAddr::new(self.nodes[replicas[0]].address().ip(), SERVICE_PORT);
        let read = self.run_as_operator(WHOLE_AFTER, async move {
            loop {
                match ask(address, args("GET backlog")).await {
                    Ok(reply) => return reply.flat(),
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        });
        let value = read.ok_or_else(|| format!("{}: no replica takes over", Finding::NotWhole))?;
        if value != "kept" {
            return Err(format!("{}: the new master answers {value:?}", Finding::Acknowledged));
        }
        replicas.iter().for_each(|node| self.set_fault(&Fault::SlowApply(*node, APPLY_DELAY), false));
        self.restart(master);
        self.check_available()?;
        self.check_digests()?;
        Ok("the new master has the write".into())
    }
}
