//! SUBSCRIBE UNSUBSCRIBE PSUBSCRIBE PUNSUBSCRIBE PUBLISH PUBSUB, the same commands for shard channels
//! (SSUBSCRIBE …), and MONITOR. In a cluster a message reaches the subscribers on all nodes.

use std::sync::atomic::Ordering;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_replication::Published;

use super::context::{Next, NodeContext};
use crate::client::key_event_queue::Publication;
use crate::client::pubsub::SubscriptionKind;

/// `SUBSCRIBE channel [channel …]`
pub fn subscribe(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    subscribe_to(context, SubscriptionKind::Channel, b"subscribe")
}

/// `PSUBSCRIBE pattern [pattern …]`
pub fn psubscribe(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    subscribe_to(context, SubscriptionKind::Pattern, b"psubscribe")
}

/// `UNSUBSCRIBE [channel …]`
pub fn unsubscribe(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    unsubscribe_from(context, SubscriptionKind::Channel, b"unsubscribe")
}

/// `PUNSUBSCRIBE [pattern …]`
pub fn punsubscribe(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    unsubscribe_from(context, SubscriptionKind::Pattern, b"punsubscribe")
}

/// `SSUBSCRIBE channel [channel …]`: subscribes to channels of the shard that serves the channel's slot
pub fn ssubscribe(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    subscribe_to(context, SubscriptionKind::ShardChannel, b"ssubscribe")
}

/// `SUNSUBSCRIBE [channel …]`
pub fn sunsubscribe(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    unsubscribe_from(context, SubscriptionKind::ShardChannel, b"sunsubscribe")
}

/// MONITOR
pub fn monitor(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    if context.in_transaction {
        return Err(CommandError::Text("ERR MONITOR isn't allowed for DENY BLOCKING client".into()));
    }
    context.node.monitors.add(&context.session.info);
    context.session.info.is_monitor.store(true, Ordering::Relaxed);
    context.call.reply.ok();
    Ok(Next::Reply)
}

fn subscribe_to(
    context: &mut NodeContext<'_, '_, '_>,
    kind: SubscriptionKind,
    word: &[u8],
) -> CommandResult<Next> {
    let NodeContext { call, node, session, in_transaction } = context;
    if !*in_transaction {
        session.check_own_messages()?;
    }
    for &name in &call.arguments[1..] {
        if session.subscriptions.add(kind, name) {
            node.channels.subscribe(kind, name, &session.info);
        }
        call.reply.push(3);
        call.reply.bulk(word);
        call.reply.bulk(name);
        call.reply.count(session.subscriptions.confirmed_count(kind));
    }
    session.share_subscription_counts();
    Ok(Next::Reply)
}

fn unsubscribe_from(
    context: &mut NodeContext<'_, '_, '_>,
    kind: SubscriptionKind,
    word: &[u8],
) -> CommandResult<Next> {
    let NodeContext { call, node, session, in_transaction } = context;
    if !*in_transaction {
        session.check_own_messages()?;
    }
    // Messages that were sent before must come before the confirmation that the subscription has ended.
    session.write_mail(&mut call.reply, *in_transaction);
    let names: Vec<Box<[u8]>> = match &call.arguments[1..] {
        [] => session.subscriptions.of(kind).iter().cloned().collect(),
        names => names.iter().map(|&name| name.into()).collect(),
    };
    let mut confirm = |name: Option<&[u8]>, count| {
        call.reply.push(3);
        call.reply.bulk(word);
        call.reply.bulk_or_null(name);
        call.reply.count(count);
    };
    if names.is_empty() {
        confirm(None, session.subscriptions.confirmed_count(kind));
    }
    for name in &names {
        if session.subscriptions.remove(kind, name) {
            node.channels.unsubscribe(kind, name, &session.info);
        }
        confirm(Some(name), session.subscriptions.confirmed_count(kind));
    }
    session.share_subscription_counts();
    Ok(Next::Reply)
}

/// PUBLISH channel message. The message is sent once everything that this client has read or written before
/// is committed. So subscribers do not learn about a write that a failover undoes.
pub fn publish(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    publish_to(context, false)
}

/// SPUBLISH channel message: sends the message to clients that subscribed with SSUBSCRIBE
pub fn spublish(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    publish_to(context, true)
}

fn publish_to(context: &mut NodeContext<'_, '_, '_>, is_sharded: bool) -> CommandResult<Next> {
    let [_, channel, message] = context.call.arguments else {
        return Err(CommandError::wrong_arity(context.call.arguments));
    };
    context.call.reply.count(context.node.channels.count(channel, is_sharded));
    let published = Published { channel: channel.to_vec(), message: message.to_vec(), is_sharded };
    if context.node.cluster.is_some() || context.node.channels.count(channel, is_sharded) > 0 {
        context.session.published.push(Publication { published, only_here: false });
        context.call.data.report_published();
    }
    Ok(Next::Reply)
}

/// PUBSUB CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS, SHARDNUMSUB, HELP
pub fn pubsub(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let channels = &context.node.channels;
    let arguments = context.call.arguments;
    let reply = &mut context.call.reply;
    let subcommand = arguments[1].to_ascii_lowercase();
    let of_shards = subcommand.starts_with(b"shard");
    match (subcommand.as_slice(), &arguments[2..]) {
        (b"channels" | b"shardchannels", pattern @ ([] | [_])) => {
            let names = channels.names(pattern.first().copied(), of_shards);
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
        (b"numsub" | b"shardnumsub", names) => {
            reply.array(2 * names.len());
            for name in names {
                reply.bulk(name);
                reply.count(channels.count_by_name(name, of_shards));
            }
        }
        (b"numpat", []) => reply.count(channels.count_of(SubscriptionKind::Pattern)),
        (b"help", []) => help::reply(reply, arguments),
        _ => return Err(CommandError::subcommand_syntax(arguments)),
    }
    Ok(Next::Reply)
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;
    use holdfast_test_support::wait::wait_until;

    use crate::node::testing::TestNode;

    #[test]
    fn a_subscription_can_be_ended_where_its_slot_is_no_longer_served() {
        let test = TestNode::cluster();
        let (mut subscriber, mut other) = (test.client(), test.client());
        assert_eq!(subscriber.call("SSUBSCRIBE news"), "[ssubscribe news 1]");
        assert_eq!(other.call(&format!("CLUSTER DELSLOTS {}", SlotId::from_key(b"news"))), "OK");
        wait_until("the slot is gone", || other.call("GET news").starts_with("CLUSTERDOWN"));
        assert_eq!(subscriber.call("SUNSUBSCRIBE news"), "[sunsubscribe news 0]");
    }
}
