//! A master and its replica as real processes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_harness::cluster_view::field;

use super::context::SectionContext;
use crate::machine::CoreChoice;
use crate::servers::{Launch, Server};

/// How long a shard may take to form.
const TIMEOUT: Duration = Duration::from_secs(30);
const NAP: Duration = Duration::from_millis(50);

/// A master that owns all slots, and a replica that follows.
pub struct Shard {
    /// The master.
    pub master: Server,
    /// Only kept alive: dropping it would stop the process.
    _replica: Server,
}

impl Shard {
    /// Starts both, and returns when the replica follows the master.
    ///
    /// # Errors
    /// When they do not form a shard.
    pub fn start(context: &SectionContext<'_>, launch: &Launch, replica_core: CoreChoice) -> Result<Self> {
        let launch = launch.clone().without_rewrites().unless_holdfast(&["--repl-diskless-sync-delay", "0"]);
        let master = context.start(&launch)?;
        let replica = Server::start_alone(&launch.clone().at(replica_core), &context.below, context.cores)?;
        // The peer learns of its master by gossip and refuses CLUSTER REPLICATE until then, so repeat
        // each command.
        let until_ok = |args: &[&str]| -> Result<()> {
            let deadline = Instant::now() + TIMEOUT;
            loop {
                let reply = replica.ask(args)?;
                if reply.is_ok() {
                    return Ok(());
                }
                ensure!(Instant::now() < deadline, "{args:?} is answered {reply}");
                std::thread::sleep(NAP);
            }
        };
        until_ok(&["CLUSTER", "MEET", "127.0.0.1", &master.port.to_string()])?;
        let id = master.ask(&["CLUSTER", "MYID"])?.text();
        until_ok(&["CLUSTER", "REPLICATE", &id])?;
        let shard = Self { master, _replica: replica };
        // holdfast has an in-sync set, except with `write-ack local`.
        let has_in_sync_set = launch.kind.is_holdfast() && !launch.options.iter().any(|word| word == "local");
        shard.wait_until_followed(has_in_sync_set)?;
        Ok(shard)
    }

    fn wait_until_followed(&self, has_in_sync_set: bool) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // The replica joins the in-sync set when it has acknowledged something, so write first.
            let is_served = self.master.ask(&["SET", "ready", "yes"])?.is_ok();
            let info = self.master.info("replication")?;
            let is_in_sync = !has_in_sync_set || info.contains("in_sync=1");
            if is_served && info.contains("state=online") && is_in_sync {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the replica does not follow: {info}");
            std::thread::sleep(NAP);
        }
    }

    /// Bytes of the log (peer: of its backlog) that the replica has not acknowledged.
    ///
    /// # Errors
    /// When the master does not answer, or INFO has no offsets.
    pub fn lag_bytes(&self) -> Result<f64> {
        let info = self.master.info("replication")?;
        let end: Option<f64> = field(&info, "master_repl_offset").and_then(|offset| offset.parse().ok());
        let at: Option<f64> = field(&info, "slave0")
            .and_then(|line| line.split(',').find_map(|part| part.strip_prefix("offset=")))
            .and_then(|offset| offset.parse().ok());
        match (end, at) {
            (Some(end), Some(at)) => Ok((end - at).max(0.0)),
            _ => anyhow::bail!("no offsets in {info}"),
        }
    }
}
