//! The witness is restored from a snapshot while the master is unavailable, and elects a replica that lacks
//! the newest writes. These writes are lost, but never silently, and no fencing token is issued twice.

use std::net::SocketAddr;
use std::time::Duration;

use super::super::checkers::WHOLE_AFTER;
use super::super::faults::Fault;
use super::super::findings::Finding;
use super::super::operators::{args, ask};
use super::super::run::Simulation;

const WITNESS: usize = 2;
/// More than the difference between two simulated clocks.
const CLOCKS_APART: Duration = Duration::from_secs(15);

/// Takes a lock through this service port as soon as it forwards to a master, and returns the token.
async fn lock(address: SocketAddr, name: String) -> i64 {
    loop {
        match ask(address, args(&format!("HF.LOCK {{lock}}{name} me PX 100000000"))).await {
            Ok(token) => return token.integer(),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

impl Simulation {
    /// See the module's comment. The seed chooses how far each side goes, and whether the master keeps
    /// running.
    pub(super) fn fork_history(&mut self) -> Result<String, String> {
        let (master, replicas) = self.master_and_replicas()?;
        let replica = replicas[0];
        let mut tokens = vec![self.take_lock(master, 0)?];
        self.run_for(Duration::from_secs(1));
        self.back_up(WITNESS);
        self.kill(replica);
        self.go_on_alone(master, &mut tokens)?;
        self.run_for(CLOCKS_APART);
        let absence = if self.rng.bool() { Fault::Kill(vec![master]) } else { Fault::Isolate(master) };
        self.set_fault(&absence, true);
        self.kill(WITNESS);
        self.put_back(WITNESS);
        self.restart(WITNESS);
        self.restart(replica);
        self.go_on_alone(replica, &mut tokens)?;
        self.set_fault(&absence, false);
        self.check_available().map_err(|error| format!("{}: {error}", Finding::Fork))?;
        tokens.push(self.take_lock(master, tokens.len())?);
        if !tokens.is_sorted_by(|one, next| one < next) {
            return Err(format!("{}: {tokens:?}", Finding::Tokens));
        }
        let has_note =
            |node: usize| self.nodes[node].store().is_some_and(|it| it.directory().fork_note().is_some());
        let quarantined = self.nodes[master].store().and_then(|store| store.quarantined_folders().ok());
        if !has_note(master) || has_note(replica) || quarantined.is_none_or(|folders| folders.is_empty()) {
            return Err(format!("{}: n{master} alone must note it, and have a quarantine", Finding::Fork));
        }
        self.check_digests()?;
        Ok(format!("tokens {tokens:?}"))
    }

    /// Takes locks at a node, which is restarted up to three times in between.
    fn go_on_alone(&mut self, node: usize, tokens: &mut Vec<i64>) -> Result<(), String> {
        for restarts in (0..=self.rng.usize(..4)).rev() {
            tokens.push(self.take_lock(node, tokens.len())?);
            if restarts > 0 {
                self.kill(node);
                self.restart(node);
            }
        }
        Ok(())
    }

    fn take_lock(&mut self, node: usize, number: usize) -> Result<i64, String> {
        let lock = lock(self.service_addresses()[node], number.to_string());
        self.run_as_operator(WHOLE_AFTER, lock).ok_or_else(|| format!("{}: at n{node}", Finding::WritesHang))
    }
}
