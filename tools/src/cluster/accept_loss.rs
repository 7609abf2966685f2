//! `holdfast cluster accept-loss`: promotes a member that lacks the newest writes, when every member of the
//! shard that held those writes is permanently lost. The cluster decides whether that is the case. This file
//! estimates the loss, and asks the operator.

use std::io::{BufRead, Write};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_server::platform::time::utc;
use holdfast_storage::platform::clock;

use crate::client::login::Login;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::print::confirm;

/// The timeout for the node's reply. It leaves a margin, because CLUSTER FAILOVER can take ten seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The command that is sent to the node. Without YES it only reports what would be lost.
const COMMAND: [&str; 5] = ["CLUSTER", "FAILOVER", "TAKEOVER", "ACCEPT-LOSS", "YES"];

/// Arguments of `holdfast cluster accept-loss`.
#[derive(Args)]
pub struct AcceptLossArguments {
    /// The surviving node, which becomes the master
    #[arg(value_name = "HOST:PORT")]
    node: String,
    #[command(flatten)]
    login: Login,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Shows what may be lost, asks for confirmation, and promotes the node.
///
/// # Errors
/// When a member that may have every write can be reached, the node cannot become master, or the answer is
/// not yes.
pub fn accept_loss(
    arguments: &AcceptLossArguments,
    input: &mut dyn BufRead,
    out: &mut dyn Write,
) -> Result<()> {
    let login = &arguments.login;
    let mut node = NodeClient::at(&arguments.node, login)?;
    node.set_answer_timeout(ANSWER_TIMEOUT)?;
    let nodes = node.cluster_nodes()?;
    let own = nodes
        .iter()
        .find(|line| line.has("myself"))
        .context("the node does not list itself in CLUSTER NODES")?;
    ensure!(
        !own.has("witness"),
        "{} is a witness, so it holds no data and cannot become master: name a replica",
        arguments.node
    );
    let fields = node.fields(&COMMAND[..4])?;
    let newest_ms: u64 = fields
        .get("newest_write_ms")
        .and_then(|number| number.parse().ok())
        .context("the node did not report the time of its newest write")?;
    let master = nodes.iter().find(|line| Some(&line.id) == own.master.as_ref()).unwrap_or(own);
    let address = &arguments.node;
    let own_slots = master.slots.join(" ");
    match newest_ms {
        0 => writeln!(out, "The log of {address} contains no write to slots {own_slots}.")?,
        _ => writeln!(out, "{address} has the writes of slots {own_slots} up to {}.", utc(newest_ms))?,
    }
    let heard_ms = if master.id == own.id { None } else { last_heard_ms(&nodes, &master.id, login) };
    let (until_ms, what) = match heard_ms {
        Some(at_ms) => {
            (at_ms, format!("the master {} was last heard from at {}", master.address(), utc(at_ms)))
        }
        None => {
            (clock::wall_clock_ms(), "it is not known when this node's master was last heard from".to_owned())
        }
    };
    // Saturate, because the nodes' clocks may differ, and round up.
    let seconds = until_ms.saturating_sub(newest_ms) / 1000 + 1;
    let lost = match newest_ms {
        0 => "possibly ALL writes of these slots".to_owned(),
        _ => format!("the writes of at most {seconds} s"),
    };
    writeln!(
        out,
        "{what}: {lost} are LOST. If a node that holds these writes can still be started, start that node instead."
    )?;
    let slots = |name: &str| fields.get(name).filter(|slots| !slots.is_empty());
    if let Some(slots) = slots("moved_in_slots_not_received") {
        writeln!(
            out,
            "ALL keys of slots {slots} are LOST, however old: they moved to this shard while this node was away. Their fencing tokens may \
             decrease. Afterwards, holdfast restore can restore the keys from an archive or a backup."
        )?;
    }
    if let Some(slots) = slots("moved_in_slots_without_keys") {
        writeln!(
            out,
            "This node has no keys in slots {slots}, which have moved to this shard. If one of these slots moved while the node was away, all keys of that slot are LOST, too."
        )?;
    }
    writeln!(
        out,
        "An archive may contain most of these writes. Afterwards `holdfast wal ls URL` shows how to \
         restore them."
    )?;
    confirm(arguments.yes, input, out)?;
    node.call::<()>(&COMMAND)?;
    writeln!(
        out,
        "{} is now the master of its shard. Remove the lost nodes with holdfast cluster remove, and add new replicas.",
        arguments.node
    )?;
    Ok(())
}

/// The last time at which any reachable node heard from the node `lost`, ms since 1970.
fn last_heard_ms(nodes: &[NodeLine], lost: &str, login: &Login) -> Option<u64> {
    let heard = |line: &NodeLine| -> Option<u64> {
        let mut node =
            NodeClient::connect_within(Duration::from_secs(1), &line.host, line.port, login).ok()?;
        let text: String = node.call(&["CLUSTER", "NODES"]).ok()?;
        let pong = text.lines().find(|line| line.starts_with(lost))?.split(' ').nth(5)?.parse().ok()?;
        Some(pong).filter(|pong| *pong > 0)
    };
    nodes.iter().filter(|line| !line.has("fail")).filter_map(heard).max()
}
