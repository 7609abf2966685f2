//! Carries out one migration of slots, and waits for the migrations that others have begun.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};

use super::task::{Cancelled, Setback, Task, is_transient};
use crate::client::errors::Failure;
use crate::client::nodes::NodeClient;
use crate::wait::{NO_TIMEOUT, wait_until};

/// Time between two polls of a migration.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One entry of CLUSTER GETSLOTMIGRATIONS.
type Migration = BTreeMap<String, String>;

/// The node's migrations, the newest first.
fn migrations(node: &mut NodeClient) -> Result<Vec<Migration>> {
    node.call(&["CLUSTER", "GETSLOTMIGRATIONS"])
}

/// Migrates slots to the master with the id `to`, and waits until that master has them. The source itself
/// ends a migration that makes no progress.
pub(super) fn move_slots(source: &mut NodeClient, to: &str, slots: &[u16]) -> Result<()> {
    let ranges = ranges(slots);
    let mut args = vec!["CLUSTER".to_owned(), "MIGRATESLOTS".to_owned(), "SLOTSRANGE".to_owned()];
    args.extend(ranges.iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]));
    args.extend(["NODE".to_owned(), to.to_owned()]);
    match source.call::<()>(&args.iter().map(String::as_str).collect::<Vec<_>>()) {
        // The plan may be outdated, because the source may know of a change that the asked node did not know.
        Err(error) if !is_transient(&error) && Failure::of(&error).has_code(&["ERR"]) => {
            bail!(Setback::FailedMigration(format!("{error:#}")))
        }
        begun => begun?,
    }
    let shown = ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ");
    wait_until(NO_TIMEOUT, POLL_INTERVAL, || {
        let is_this = |one: &Migration| one["slot_ranges"] == shown && one["target_node"] == to;
        let Some(this) = migrations(source)?.into_iter().find(is_this) else {
            bail!(Setback::FailedMigration("the node does not know about the migration any more".into()))
        };
        match this["state"].as_str() {
            "failed" => bail!(Setback::FailedMigration(this["message"].clone())),
            "cancelled" => bail!(Cancelled),
            state => Ok(state == "success"),
        }
    })
    .map(drop)
}

/// Waits for the end of the migrations that are under way now. A migration continues after the command that
/// began it was killed, and a plan that is made meanwhile would count the slots at the wrong master.
pub(super) fn wait_for_migrations(task: &Task<'_>) -> Result<()> {
    let is_under_way = |one: &Migration| !["success", "failed", "cancelled"].contains(&one["state"].as_str());
    for line in task.lines()?.iter().filter(|line| !line.slots.is_empty() && !line.has("fail")) {
        let mut master = NodeClient::connect(&line.host, line.port, &task.cluster.login)?;
        for awaited in migrations(&mut master)?.into_iter().filter(is_under_way) {
            wait_until(NO_TIMEOUT, POLL_INTERVAL, || {
                let all = migrations(&mut master)?;
                Ok(!all.iter().any(|one| one["name"] == awaited["name"] && is_under_way(one)))
            })?;
        }
    }
    Ok(())
}

/// Merges a sorted list of slots into ranges.
fn ranges(slots: &[u16]) -> Vec<(u16, u16)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for &slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    #[test]
    fn slots_are_named_as_ranges() {
        assert_eq!(super::ranges(&[1, 2, 3, 7, 9, 10]), [(1, 3), (7, 7), (9, 10)]);
    }
}
