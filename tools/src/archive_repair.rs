//! `holdfast archive repair`: each master reads its shard's whole archive, and repairs it. The masters do the
//! work, so this program needs no access to the storage.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use holdfast_server::platform::time::utc;

use crate::archives::Position;
use crate::client::named_node::NamedNode;
use crate::client::nodes::NodeClient;
use crate::print::print_line;
use crate::restore_point::connect_to_masters;
use crate::wait::{NO_TIMEOUT, wait_until};

/// How long this command keeps waiting while a master reports an error, or is no longer master. The master
/// retries the repair every few seconds.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `holdfast archive`.
#[derive(Args)]
pub struct ArchiveArguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Make the masters read every object, and upload missing or damaged objects again. If the archive has
    /// two branches, this cluster's branch is chosen. Points in time that can no longer be restored are
    /// listed once, and are not reported again
    Repair {
        #[command(flatten)]
        node: NamedNode,
    },
}

/// Starts a repair on all masters, and waits for it. The masters continue if this program is stopped.
///
/// # Errors
/// When a master has no archive, or its archive is not `ok` afterwards.
pub fn archive(arguments: &ArchiveArguments) -> Result<()> {
    let Action::Repair { node } = &arguments.action;
    let mut masters = connect_to_masters(node)?;
    for master in &mut masters {
        let has_archive = !Position::ask(master, "POSITION")?.text("url").is_empty();
        ensure!(
            has_archive,
            "{} has no archive: see `archive` in docs/operations/archive.md",
            master.address
        );
    }
    masters.iter_mut().try_for_each(|master| Position::ask(master, "REPAIR").map(drop))?;
    let troubles: Vec<String> = masters
        .iter_mut()
        .filter_map(|master| wait(master).err())
        .map(|error| format!("{error:#}"))
        .collect();
    ensure!(troubles.is_empty(), "the archive is not repaired\n{}", troubles.join("\n"));
    print_line("Restore points and backups were not read. To check them, run holdfast restore --verify");
    Ok(())
}

/// Waits for one master's repair. The timeout applies only while the master reports an error, because a
/// successful repair takes longer the larger the archive is.
fn wait(master: &mut NodeClient) -> Result<()> {
    let mut was_well = Instant::now();
    wait_until(NO_TIMEOUT, Duration::from_millis(100), || {
        let now = Position::ask(master, "POSITION")?;
        let address = &master.address;
        let is_repairing = now.number("repairing") == 1;
        let is_master = now.number("leads") == 1;
        if !is_repairing && is_master && now.text("state") == "ok" {
            now.text("repaired").lines().for_each(|line| print_line(format!("{address}: {line}")));
            let since = utc(now.number("restorable_from_ms"));
            print_line(format!(
                "{address}: the shard's whole archive was read; every point in time since {since} can be restored"
            ));
            return Ok(true);
        }
        if is_repairing && is_master && now.text("error").is_empty() {
            was_well = Instant::now();
        }
        if was_well.elapsed() > TIMEOUT {
            ensure!(is_master, "{address} is no longer the master of its shard: run this command again");
            anyhow::bail!("{address}: {}: {}", now.text("state"), now.text("trouble"));
        }
        Ok(false)
    })
    .map(drop)
}
