//! `holdfast cluster drain`: migrates all slots of a shard to the other shards. The shard is marked as
//! drained before the first slot moves, so that nothing gives it slots again, even if the command is
//! interrupted.

use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use holdfast_ids::UPGRADE_UNFINISHED;

use super::balance::{CopiesOption, Goal, Plan, check_sharded};
use super::migration::{POLL_INTERVAL, wait_for_migrations};
use super::task::{FAILOVER_TIMEOUT, Setback, Task, check_answers, master_of};
use crate::archives::{Position, bring_up_to_date};
use crate::client::errors::Failure;
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::wait::wait_until;

/// How long the node that is asked may take to learn that the last slots have moved.
const NEWS_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `holdfast cluster drain`.
#[derive(Args)]
pub struct DrainArguments {
    #[command(flatten)]
    cluster: NamedNode,
    /// Any member of the shard that gives all its slots to the others
    #[arg(value_name = "HOST:PORT")]
    node: String,
    /// Let a drained shard get slots again. This moves no slots: run holdfast cluster rebalance afterwards
    #[arg(long, conflicts_with = "force")]
    undo: bool,
    #[command(flatten)]
    copies: CopiesOption,
}

/// Migrates all slots of a shard to the others, or lets a drained shard get slots again.
///
/// # Errors
/// As [`super::balance::rebalance`].
pub fn drain(arguments: &DrainArguments, out: &mut dyn Write) -> Result<()> {
    let DrainArguments { cluster, node, undo, copies } = arguments;
    check_sharded(cluster)?;
    let mut task = Task::begin(cluster, out)?;
    if *undo {
        task.run(|task| undo_drain(task, node))?;
        return Ok(writeln!(out, "the shard of {node} may get slots: run holdfast cluster rebalance")?);
    }
    task.run(|task| drain_shard(task, node, *copies))?;
    Ok(writeln!(
        out,
        "{node} has no slots any more: remove its shard with `holdfast cluster remove --shard {node}`"
    )?)
}

fn undo_drain(task: &Task<'_>, member: &str) -> Result<()> {
    let lines = task.lines()?;
    match change_mark(task, "UNDRAIN", master_of(&lines, member)?) {
        Err(error) if lacks_marks(&error) => Ok(()),
        done => done,
    }
}

fn change_mark(task: &Task<'_>, subcommand: &str, master: &NodeLine) -> Result<()> {
    let mut known = task.cluster.connect()?;
    known.set_answer_timeout(FAILOVER_TIMEOUT)?;
    known.call(&["HF.SHARD", subcommand, &master.id])
}

/// Whether this error of HF.SHARD means that the cluster still uses the formats of version 1.0.
fn lacks_marks(error: &anyhow::Error) -> bool {
    let failure = Failure::of(error);
    failure.is_unknown_command() || failure.is_err_with(UPGRADE_UNFINISHED)
}

/// One attempt to migrate all slots of this member's shard to the others. Also waits until the archive has
/// the shard's last writes.
pub(super) fn drain_shard(task: &mut Task<'_>, member: &str, copies: CopiesOption) -> Result<()> {
    wait_for_migrations(task)?;
    let lines = task.lines()?;
    let master = task.leaving_master(&lines, member)?;
    check_answers(&lines, master, &task.cluster.login)?;
    // A plan would also even out the other masters, which nobody has asked for if this one is empty already.
    let plan = (!master.slots.is_empty()).then(|| Plan::for_cluster(&task.cluster, Goal::Drain(&master.id)));
    let plan = plan.transpose()?;
    plan.iter().try_for_each(|plan| plan.check(task, copies))?;
    match change_mark(task, "DRAIN", master) {
        Err(error) if lacks_marks(&error) => writeln!(
            task.out,
            "warning: the shard cannot be marked as drained until you have run holdfast upgrade finish, so \
             rebalancing would give it slots again"
        )?,
        marked => marked?,
    }
    plan.iter().try_for_each(|plan| plan.carry_out(task, copies))?;
    let is_empty = || Ok(master_of(&task.lines()?, &master.id)?.slots.is_empty());
    ensure!(
        wait_until(NEWS_TIMEOUT, POLL_INTERVAL, is_empty)?,
        Setback::Changing(format!("the shard of {member} has received slots while it was drained"))
    );
    let mut drained = NodeClient::connect(&master.host, master.port, &task.cluster.login)?;
    if let Ok(position) = Position::ask(&mut drained, "POSITION")
        && !position.text("url").is_empty()
        && position.number("leads") == 1
        && let Some(trouble) = bring_up_to_date(&mut [drained], position.text("url")).pop()
    {
        bail!(
            "{member} has no slots any more, but the archive lacks its last writes, so do not remove the \
             node yet: {trouble}"
        );
    }
    Ok(())
}
