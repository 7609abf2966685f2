//! The switch: the source stops accepting writes, and the target starts accepting them. The *write block* is
//! the setting that makes the source reject writes.
//!
//! | step | if the process ends here |
//! |---|---|
//! | 1. the write block is noted at the target, and raised at the source's replicas | the next run, or `--cancel`, lifts it |
//! | 2. the source's writers are paused; the target catches up; both are compared | the pause ends automatically |
//! | 3. the write block is raised at the masters; the target catches up with what may have slipped through | as 1; until then no client can write |
//! | 4. the target's first master is opened: this is the commit point | the next run opens the others |
//! | 5. the others are opened, the hook runs, Sentinels forget the source, its clients are disconnected | the next run does all of this |

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use super::compare::Comparison;
use super::live::Live;
use super::sentinels::Sentinels;
use super::slot_moves::moves_slots;
use super::target::{State, Target};
use super::write_block::{self, WriteBlock};
use crate::client::nodes::{NodeClient, parse_address};
use crate::client::servers::Servers;
use crate::wait::wait_until;

/// The pause that is requested from the source is this much longer than the configured maximum pause, to
/// cover setting the write block and running the `--on-switch` hook.
const PAUSE_MARGIN: Duration = Duration::from_secs(4);

/// The name under which the target records that the last step of the switch (step 5) is done. The record is
/// stored as the position of an import stream, and contains the text that was printed at that step.
pub(super) const FINISHED: &str = "finished";

/// The operator's options for the switch.
#[derive(Clone)]
pub(super) struct SwitchOptions {
    pub max_pause: Duration,
    pub hook: Option<String>,
    pub keeps_source: bool,
    /// Whether no keys are left out, so that both sides must have the same number of keys.
    pub counts_keys: bool,
}

/// How an attempt has ended.
pub(super) enum Outcome {
    /// The switch was made. Holds the lines to print for the operator, and any failure of the steps after the
    /// switch.
    Switched(Vec<String>, Result<()>),
    /// The switch was rolled back for this reason, and everything is as before.
    Undone(String),
}

/// One attempt to switch.
pub(super) struct Switch<'s> {
    pub source: &'s Servers,
    pub target: &'s Arc<Target>,
    pub live: &'s Live,
    pub options: &'s SwitchOptions,
}

impl Switch<'_> {
    /// Attempts the switch.
    ///
    /// # Errors
    /// When it is unknown whether the target has been opened, or the source could not be opened again.
    pub fn attempt(&self, comparison: &mut Comparison) -> Result<Outcome> {
        let layout = &self.live.layout;
        let run = &self.target.run;
        let planned =
            WriteBlock::plan(self.source, layout).and_then(|block| Ok((block, comparison.sample(layout)?)));
        let (mut block, sample) = match planned {
            Ok(planned) => planned,
            Err(error) => return Ok(Outcome::Undone(format!("{error:#}"))),
        };
        let mut masters = self.target.masters();
        // Open the connections now, so that the pause is short.
        masters.iter_mut().try_for_each(|master| master.change(&["STATE"]).map(drop))?;
        ensure!(
            masters[0].note(run, write_block::STREAM, "", &block.note)?,
            "the target records that another switch has blocked writes at the source"
        );
        let mut paused = Instant::now();
        let prepared = (|| {
            block.raise(false)?;
            paused = Instant::now();
            let deadline = paused + self.options.max_pause;
            let pause_ms = (self.options.max_pause + PAUSE_MARGIN).as_millis().to_string();
            block
                .masters
                .iter_mut()
                .try_for_each(|master| master.call(&["CLIENT", "PAUSE", &pause_ms, "WRITE"]))?;
            self.catch_up(&mut block.masters, deadline)?;
            let found = comparison.at_rest(layout, &sample, self.options.counts_keys, deadline)?;
            block.raise(true)?;
            self.check_masters(&mut block)?;
            self.catch_up(&mut block.masters, deadline)?;
            ensure!(Instant::now() < deadline, "the switch takes longer than --max-pause");
            Ok(found)
        })();
        let found = match prepared {
            Ok(found) => found,
            Err(error) => {
                // End the pause first, because the next request may take seconds. Errors are ignored here:
                // `lift` reports them.
                block.masters.iter_mut().for_each(|master| drop(master.call::<()>(&["CLIENT", "UNPAUSE"])));
                ensure!(!self.is_block_of_another(), "another holdfast import has taken over this target");
                write_block::lift(self.source, &block.note)
                    .with_context(|| format!("the switch has failed ({error:#})"))?;
                masters[0].note(run, write_block::STREAM, &block.note, "")?;
                return Ok(Outcome::Undone(format!("{error:#}")));
            }
        };
        let summary = format!("{:.2} s without writes. {found}", paused.elapsed().as_secs_f64());
        for (index, master) in masters.iter_mut().enumerate() {
            let Err(error) = master.change(&["END", run, &summary]) else { continue };
            let is_aborted = |state: State| state.get("phase") == "cancelled" || state.get("run") != run;
            if index == 0 && master.change(&["STATE"]).is_ok_and(is_aborted) {
                ensure!(!self.is_block_of_another(), error);
                write_block::lift(self.source, &block.note)?;
                return Err(error);
            }
            bail!(
                "the switch was interrupted, and the source takes no writes: {error:#}. Run the same command again"
            );
        }
        let hooked = run_hook(self.options, self.source, self.target);
        let mut lines =
            vec![format!("switched: {:.2} s without writes. {found}", paused.elapsed().as_secs_f64())];
        let left = leave_source(
            self.options,
            self.source,
            self.target,
            &mut block.masters,
            block.sentinels,
            &block.note,
        );
        lines.extend(left.as_ref().ok().cloned());
        lines.extend(
            block
                .warnings
                .into_iter()
                .filter(|_| !self.options.keeps_source)
                .map(|warning| format!("warning: {warning}")),
        );
        let finished = hooked.and(left).and_then(|_| masters[0].note(run, FINISHED, "", &lines.join("\n")));
        Ok(Outcome::Switched(lines, finished.map(drop)))
    }

    /// Whether another import process has switched, or is switching, while this process was stalled. In that
    /// case the other process's write block must stay. Returns `false` if the target does not answer, so that
    /// the source does not stay write-blocked.
    fn is_block_of_another(&self) -> bool {
        let is_of_another = |state: State| {
            state.get("run") != self.target.run
                && state.get("phase") != "cancelled"
                && !state.at(write_block::STREAM).is_empty()
        };
        self.target.glance().is_ok_and(is_of_another)
    }

    /// Waits until the target has caught up with these masters.
    fn catch_up(&self, masters: &mut [NodeClient], deadline: Instant) -> Result<()> {
        for (index, master) in masters.iter_mut().enumerate() {
            let info = master.fields(&["INFO", "replication"])?;
            let offset: u64 = info
                .get("master_repl_offset")
                .context("the source reports no replication offset")?
                .parse()?;
            let is_followed = info.get("master_replid") == Some(&self.live.statuses()[index].id);
            ensure!(
                is_followed && info.get("role").is_some_and(|role| role == "master"),
                "{} has changed its role during the switch: it is no longer the master that the import \
                 follows",
                master.address
            );
            let left = deadline.saturating_duration_since(Instant::now());
            let has_caught_up = || Ok(self.live.statuses()[index].applied >= Some(offset));
            ensure!(
                wait_until(left, Duration::from_millis(1), has_caught_up)?,
                "the target has not caught up within --max-pause"
            );
        }
        Ok(())
    }

    /// Checks that no server of the source can have accepted writes that the import has not received. It is
    /// called while the source is write-blocked.
    fn check_masters(&self, block: &mut WriteBlock) -> Result<()> {
        let before = &self.live.layout;
        let now = self.source.layout()?;
        ensure!(
            now.masters == before.masters && now.owners == before.owners,
            "the source's masters have changed just before or during the switch"
        );
        for replica in &mut block.replicas {
            let is_replica = replica.fields(&["INFO", "replication"])?.contains_key("master_host");
            ensure!(is_replica, "{} has become a master", replica.address);
        }
        for master in block.masters.iter_mut().filter(|_| now.is_cluster) {
            ensure!(!moves_slots(master)?, "slots are moving at the source");
        }
        Ok(())
    }
}

/// Runs `--on-switch`.
pub(super) fn run_hook(options: &SwitchOptions, source: &Servers, target: &Target) -> Result<()> {
    let Some(hook) = &options.hook else { return Ok(()) };
    let mut shell = Command::new("sh");
    shell.args(["-c", hook]).env("HOLDFAST_FROM", &source.name).env("HOLDFAST_TO", &target.servers.name);
    shell.env_remove(holdfast_server::config::secrets::ARGUMENTS);
    let status = crate::permissions::as_started(|| shell.spawn()).and_then(|mut hook| hook.wait());
    let status = status.context("--on-switch could not be started")?;
    ensure!(
        status.success(),
        "the switch is done, but --on-switch has failed ({status}): send the clients to the target by hand, or run the same command again"
    );
    Ok(())
}

/// Makes the Sentinels forget the source, and disconnects its clients so that they look up their server
/// again. Makes the source a psync replica of the target if requested. Returns the source's new role.
pub(super) fn leave_source(
    options: &SwitchOptions,
    source: &Servers,
    target: &Target,
    masters: &mut [NodeClient],
    sentinels: Sentinels,
    note: &str,
) -> Result<String> {
    // Release the Sentinels first. Otherwise they would send the disconnected clients back to the source.
    let released = sentinels.release();
    let left = (|| {
        for master in &mut *masters {
            // Kill the clients before the pause ends, because a client that gets NOREPLICAS might keep using
            // the source's address.
            ["normal", "pubsub"]
                .iter()
                .try_for_each(|kind| master.call::<()>(&["CLIENT", "KILL", "TYPE", kind]))?;
            master.call::<()>(&["CLIENT", "UNPAUSE"])?;
        }
        let (true, [master]) = (options.keeps_source, masters) else {
            return Ok("the source refuses writes (min-replicas-to-write 100000)".to_owned());
        };
        let login = &target.servers.login;
        let (host, port) = parse_address(&target.servers.layout()?.masters[0])?;
        for (name, value) in [("masteruser", &login.user), ("masterauth", &login.password)] {
            master.call_with::<()>(
                &["CONFIG", "SET", name],
                &[value.as_deref().unwrap_or_default().as_bytes()],
            )?;
        }
        // A server that was built without TLS rejects this setting as unknown.
        let tls = master.call::<()>(&[
            "CONFIG",
            "SET",
            "tls-replication",
            if login.uses_tls() { "yes" } else { "no" },
        ]);
        tls.or_else(|error| if login.uses_tls() { Err(error) } else { Ok(()) })?;
        master.call::<()>(&["REPLICAOF", &host, &port.to_string()])?;
        write_block::lift(source, note)?;
        Ok(format!(
            "{} is a replica of the target now. To roll back: stop the writers, then run REPLICAOF NO ONE on that replica",
            master.address
        ))
    })();
    let left = left.map_err(|error: anyhow::Error| {
        error.context(
            "the switch is done, and the source refuses writes, but a final step at the source has failed",
        )
    });
    Ok([vec![left?], released?].concat().join("\n"))
}
