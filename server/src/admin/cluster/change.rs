//! CLUSTER subcommands that change the cluster. Each proposes a change to the metadata group. It replies when
//! the change is committed, or with the reason why it is refused.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;

use holdfast_cluster::Failover;
use holdfast_cluster::gossip::view::{Owner, View};
use holdfast_cluster::registry::change::Change;
use holdfast_commands::context::CommandResult;
use holdfast_ids::{Epoch, NodeId, SlotId, SlotRange};
use holdfast_protocol::command_table::arguments::{integer, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_replication::Handle;
use holdfast_storage::log::OpenError;
use holdfast_storage::log::reader::open_segments;
use holdfast_storage::log::segment_scan::SegmentScan;
use holdfast_storage::migration::missed::LackingSlots;

use super::show::known_node;
use crate::admin::context::{Next, NodeContext, encoded};
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// The result of a change. An error is the text of the error reply.
pub type Answer = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// CLUSTER ADDSLOTS, DELSLOTS, MEET, FORGET, REPLICATE, RESET, FAILOVER …
pub fn change(
    context: &mut NodeContext<'_, '_, '_>,
    subcommand: &[u8],
    rest: &[&[u8]],
) -> CommandResult<Next> {
    let Some(handle) = context.node.cluster_of(context.session).cloned() else {
        return Err(CommandError::unknown_subcommand(context.call.arguments));
    };
    let view = handle.view();
    let me = view.routes.me;
    let answer: Answer = match (subcommand, rest) {
        (b"addslots", [_, ..]) => propose(handle, Change::AssignSlots { node: me, slots: slots(rest)? }),
        (b"addslotsrange", [_, ..]) => {
            propose(handle, Change::AssignSlots { node: me, slots: ranges(context, rest)? })
        }
        (b"delslots", [_, ..]) => unassign(context, handle, &view, slots(rest)?)?,
        (b"delslotsrange", [_, ..]) => unassign(context, handle, &view, ranges(context, rest)?)?,
        (b"flushslots", []) => {
            if context.node.store.slots().key_count() > 0 {
                return Err(CommandError::Text("ERR DB must be empty to perform CLUSTER FLUSHSLOTS.".into()));
            }
            let own =
                view.nodes.iter().filter(|node| node.myself).flat_map(|node| node.slots.iter().copied());
            check_released(context, &view, own)?;
            propose(handle, Change::FlushSlots { node: me })
        }
        (b"set-config-epoch", [epoch]) => match integer(epoch) {
            // Fencing tokens are derived from the epoch. A higher epoch would make them exceed 2^53, the
            // largest integer that a double represents exactly.
            Ok(epoch @ 0..=0x10_0000) => {
                propose(handle, Change::SetConfigEpoch { node: me, epoch: Epoch(epoch as u64) })
            }
            _ => return Err(CommandError::Text("ERR Invalid config epoch specified".into())),
        },
        (b"bumpepoch", []) => return bump_epoch(context, handle, me),
        (b"forget", [node]) => {
            let node = parse_node(node)?;
            propose(handle, Change::ForgetNode { node, by: me })
        }
        (b"replicate", [node]) => {
            let master = known_node(&view, node)?;
            let node_is_empty = context.node.store.slots().key_count() == 0;
            propose(handle, Change::Replicate { node: me, master, node_is_empty })
        }
        (b"meet", [ip, port, bus_port @ ..]) if bus_port.len() <= 1 => {
            meet(handle, ip, port, bus_port.first().copied())?
        }
        (b"reset", mode) if mode.len() <= 1 => reset(context, handle, mode.first().copied())?,
        (b"failover", [takeover, accept_loss, yes @ ..])
            if takeover.eq_ignore_ascii_case(b"takeover")
                && accept_loss.eq_ignore_ascii_case(b"accept-loss")
                && yes.len() <= 1 =>
        {
            match yes.first() {
                None => return loss_to_accept(context, handle),
                Some(yes) if yes.eq_ignore_ascii_case(b"yes") => {
                    Box::pin(async move { handle.failover(Failover::AcceptLoss { only_asks: false }).await })
                }
                Some(_) => return Err(CommandError::Syntax),
            }
        }
        (b"failover", mode) if mode.len() <= 1 => failover(handle, mode.first().copied())?,
        _ => return Err(CommandError::unknown_subcommand(context.call.arguments)),
    };
    Ok(answered(context, answer))
}

/// Replies with OK or with the error, once the result is known.
pub fn answered(context: &NodeContext<'_, '_, '_>, answer: Answer) -> Next {
    Next::ok_later(context.session.protocol, async move {
        answer.await.map_err(|text| CommandError::Text(text.into()))
    })
}

/// Proposes a change to the metadata group and returns its decision.
pub fn propose(handle: Handle, change: Change) -> Answer {
    Box::pin(async move { handle.propose(change).await.map(|_| ()) })
}

/// CLUSTER DELSLOTS and DELSLOTSRANGE: the whole cluster forgets the owner of these slots. In Redis only the
/// node that gets the command forgets it.
///
/// # Errors
/// As [`check_released`].
fn unassign(
    context: &NodeContext<'_, '_, '_>,
    handle: Handle,
    view: &View,
    slots: Vec<SlotRange>,
) -> CommandResult<Answer> {
    check_released(context, view, slots.iter().copied())?;
    Ok(propose(handle, Change::UnassignSlots { slots }))
}

/// Checks that unassigning `slots` makes no keys unreachable.
///
/// # Errors
/// When a live member of a slot's shard has its data, and this node is not the master that serves the slot.
/// The slots of a shard whose members have all failed can be given up from any node.
fn check_released(
    context: &NodeContext<'_, '_, '_>,
    view: &View,
    slots: impl Iterator<Item = SlotRange>,
) -> CommandResult<()> {
    let is_master = context.node.store.is_complete();
    let held = slots.flat_map(SlotRange::slots).find_map(|slot| match view.owner(slot) {
        Owner::Me(route) if is_master && !route.electing => None,
        Owner::Me(route) | Owner::Other(route) | Owner::MyMaster(route) => {
            Some((slot, view.living_holder(route.shard)?))
        }
        Owner::Unassigned => None,
    });
    let Some((slot, holder)) = held.filter(|_| !sabotage::is_on(Switch::HeldSlotsReleased)) else {
        return Ok(());
    };
    let address = holder.record.address.shown();
    let text = match holder.replica_of {
        None => format!(
            "ERR Slot {slot} is served by {address}. Send the command to that node: if this node removed the slot, the slot's keys would be out of reach for clients"
        ),
        Some(_) => format!(
            "ERR The keys of slot {slot} are on {address}, which is about to become master of their shard. If this node removed the slot, the keys would be out of reach. If that node does not become master soon, see cluster_down_reason in its CLUSTER INFO"
        ),
    };
    Err(CommandError::Text(text.into()))
}

fn bump_epoch(context: &NodeContext<'_, '_, '_>, handle: Handle, me: NodeId) -> CommandResult<Next> {
    let protocol = context.session.protocol;
    Ok(Next::reply_later(async move {
        let before = handle.view().stats.my_epoch;
        let done = handle.propose(Change::BumpEpoch { node: me }).await;
        let after = handle.view().stats.my_epoch;
        encoded(protocol, |reply| match done {
            Ok(_) if after > before => reply.simple(&format!("BUMPED {after}")),
            Ok(_) => reply.simple(&format!("STILL {after}")),
            Err(text) => reply.error(&CommandError::Text(text.into())),
        })
    }))
}

fn parse_node(word: &[u8]) -> CommandResult<NodeId> {
    let text = String::from_utf8_lossy(word);
    text.parse().map_err(|_| CommandError::Text(format!("ERR Unknown node {text}").into()))
}

fn slots(args: &[&[u8]]) -> CommandResult<Vec<SlotRange>> {
    let mut slots = args.iter().map(|word| slot_number(word)).collect::<CommandResult<Vec<SlotId>>>()?;
    slots.sort_unstable();
    if let Some(pair) = slots.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(CommandError::Text(format!("ERR Slot {} specified multiple times", pair[0]).into()));
    }
    Ok(SlotRange::fold(slots))
}

/// Reads ranges of slots, each given by its first and last slot.
///
/// # Errors
/// When a slot number is not valid or missing, a range is empty, or a slot is named twice.
pub fn ranges(context: &NodeContext<'_, '_, '_>, args: &[&[u8]]) -> CommandResult<Vec<SlotRange>> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::wrong_arity(context.call.arguments));
    }
    let mut seen = Vec::new();
    for pair in args.as_chunks::<2>().0 {
        let first = slot_number(pair[0])?;
        let last = slot_number(pair[1])?;
        if first > last {
            let text = format!("ERR start slot number {first} is greater than end slot number {last}");
            return Err(CommandError::Text(text.into()));
        }
        seen.extend(SlotRange { first, last }.slots());
    }
    seen.sort_unstable();
    if let Some(pair) = seen.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(CommandError::Text(format!("ERR Slot {} specified multiple times", pair[0]).into()));
    }
    Ok(SlotRange::fold(seen))
}

fn meet(handle: Handle, ip: &[u8], port: &[u8], bus_port: Option<&[u8]>) -> CommandResult<Answer> {
    let ip = String::from_utf8_lossy(ip).into_owned();
    let shown = String::from_utf8_lossy(port).into_owned();
    let invalid = || CommandError::Text(format!("ERR Invalid node address specified: {ip}:{shown}").into());
    let number =
        |word: &[u8]| integer(word).ok().and_then(|port| u16::try_from(port).ok()).filter(|&port| port > 0);
    let port: u16 = number(port).ok_or_else(invalid)?;
    let bus_port = match bus_port {
        Some(word) => number(word).ok_or_else(invalid)?,
        None => port.checked_add(10_000).ok_or_else(invalid)?,
    };
    let address: std::net::IpAddr = ip.parse().map_err(|_| invalid())?;
    Ok(Box::pin(async move { handle.meet(address, bus_port).await }))
}

fn reset(context: &NodeContext<'_, '_, '_>, handle: Handle, mode: Option<&[u8]>) -> CommandResult<Answer> {
    let hard = match mode.map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"soft") => false,
        Some(b"hard") => true,
        Some(_) => return Err(CommandError::Syntax),
    };
    // A node that was just forgotten is no longer a replica, and keeps its keys until they are quarantined.
    // It must not be refused as a master with keys, because `redis-cli --cluster del-node` sends RESET at
    // that moment.
    let view = handle.view();
    let is_master = view.myself().map_or(!view.registry.is_founded(), |me| me.replica_of.is_none());
    if is_master && context.node.store.slots().key_count() > 0 {
        let text = "ERR CLUSTER RESET can't be called with master nodes containing keys";
        return Err(CommandError::Text(text.into()));
    }
    Ok(Box::pin(async move { handle.reset(hard).await }))
}

/// CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS without YES: says what would be lost, and changes nothing.
fn loss_to_accept(context: &NodeContext<'_, '_, '_>, handle: Handle) -> CommandResult<Next> {
    let protocol = context.session.protocol;
    let now_ms = context.call.data.now_ms();
    let store = context.node.store.clone();
    Ok(Next::reply_later(async move {
        let newest_ms = async {
            handle.failover(Failover::AcceptLoss { only_asks: true }).await?;
            let moved_in = handle.view().registry.moved_in(store.shard_id());
            let look = move || {
                Ok::<_, OpenError>((
                    newest_record_ms(store.log().directory())?,
                    LackingSlots::among(&store, &moved_in),
                ))
            };
            let newest = platform::spawn_blocking(look).await;
            newest.map_err(|error| format!("ERR {error}"))?.map_err(|error| format!("ERR {error}"))
        };
        let newest_ms = newest_ms.await;
        encoded(protocol, |reply| match newest_ms {
            Ok((newest_ms, LackingSlots { not_received, empty })) => {
                let not_received = SlotRange::list(not_received);
                let empty = SlotRange::list(empty);
                let text = format!(
                    "newest_write_ms:{newest_ms}\r\nnewest_write_seconds_ago:{}\r\nwhat_was_acknowledged_after_that:is lost with the \
                     members that were in sync\r\nmoved_in_slots_not_received:{not_received}\r\nmoved_in_slots_without_keys:{empty}\r\n\
                     to_accept_that:CLUSTER FAILOVER TAKEOVER ACCEPT-LOSS YES\r\n",
                    now_ms.saturating_sub(newest_ms) / 1000
                );
                reply.verbatim(b"txt", text.as_bytes());
            }
            Err(text) => reply.error(&CommandError::Text(text.into())),
        })
    }))
}

/// The time of the newest record in a log; 0 when it has none.
fn newest_record_ms(directory: &Path) -> Result<u64, OpenError> {
    for segment in open_segments(directory)?.segments.iter().rev() {
        let mut records = SegmentScan::new(segment);
        let mut newest_ms = 0;
        while let Ok(record) = records.next()? {
            newest_ms = record.header.wall_clock_ms;
        }
        if newest_ms > 0 {
            return Ok(newest_ms);
        }
    }
    Ok(0)
}

fn failover(handle: Handle, mode: Option<&[u8]>) -> CommandResult<Answer> {
    let mode = match mode.map(<[u8]>::to_ascii_lowercase).as_deref() {
        None => Failover::Graceful,
        Some(b"force") => Failover::Force,
        Some(b"takeover") => Failover::Takeover,
        Some(_) => return Err(CommandError::Syntax),
    };
    Ok(Box::pin(async move { handle.failover(mode).await }))
}
