//! SUBSCRIBE UNSUBSCRIBE PSUBSCRIBE PUNSUBSCRIBE PUBLISH PUBSUB, the same commands for shard channels
//! (SSUBSCRIBE …), and MONITOR. In a cluster a message reaches the subscribers on all nodes, and the
//! message of a shard channel reaches those on the nodes of its shard.

use std::sync::atomic::Ordering;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_replication::Published;

use super::context::{Next, NodeContext};
use crate::client::message_queue::Publication;
use crate::client::pubsub::SubscriptionKind;
use crate::client::shard_channels;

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
    let next = subscribe_to(context, SubscriptionKind::ShardChannel, b"ssubscribe");
    // The slot may have moved since this request was routed, before the subscription could be found.
    if let Some(cluster) = &context.node.cluster
        && context.node.replica_set().is_none()
        && shard_channels::has_left(&cluster.view(), context.call.arguments[1])
    {
        shard_channels::request_check(&context.session.info);
    }
    next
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
    let NodeContext { call, node, session, .. } = context;
    // A transaction's messages are queued only at its end. The client must not receive those that it
    // published before it subscribed.
    for earlier in &mut session.published {
        if !session.subscriptions.hears(&earlier.published.channel, earlier.published.is_sharded) {
            earlier.skipped_client = Some(session.info.id);
        }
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
    let NodeContext { call, node, session, .. } = context;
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
    // A client that is the target of CLIENT TRACKING … REDIRECT gets invalidations for as long as it is
    // subscribed. Send the pending ones before the confirmation of the unsubscription.
    node.tracking.between_notifications(|| session.send_mail_first());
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
    let receivers = context.node.channels.count(channel, is_sharded);
    context.call.reply.count(receivers);
    let forwarded_for = context.node.cluster.is_some().then(|| context.session.info.clone());
    if forwarded_for.is_some() || receivers > 0 {
        let published = Published { channel: channel.to_vec(), message: message.to_vec(), is_sharded };
        context.session.published.push(Publication { published, forwarded_for, skipped_client: None });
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
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use holdfast_ids::SlotId;
    use holdfast_replication::Published;
    use holdfast_test_support::wait::wait_until;

    use crate::node::testing::{TestClient, TestNode};

    fn publish(test: &TestNode) {
        for is_sharded in [false, true] {
            let published = Published { channel: "news".into(), message: "text".into(), is_sharded };
            test.node.channels.deliver_from_other_node(published, 0);
        }
    }

    /// Runs commands that are separated by commas. Returns the output of the last one, on one line.
    fn run(client: &mut TestClient, commands: &str) -> String {
        commands.split(", ").for_each(|command| drop(client.request(command)));
        String::from_utf8_lossy(&client.output.bytes).replace("\r\n", " ")
    }

    #[test]
    fn waiting_messages_come_before_the_reply_that_ends_their_source() {
        let test = TestNode::standalone();
        for (begin, end, first, last) in [
            ("SUBSCRIBE news", "UNSUBSCRIBE", "*3 $7 message", "news :0 "),
            ("PSUBSCRIBE n*", "PUNSUBSCRIBE", "*4 $8 pmessage", "n* :0 "),
            ("SSUBSCRIBE news", "SUNSUBSCRIBE", "*3 $8 smessage", "news :0 "),
            ("CLIENT REPLY OFF, SUBSCRIBE news", "UNSUBSCRIBE", "*3 $7 message", "news :0 "),
            ("HELLO 3, SUBSCRIBE news, MULTI", "UNSUBSCRIBE, EXEC", ">3 $7 message", "news :0 "),
            ("HELLO 3, SUBSCRIBE news", "RESET", ">3 $7 message", "+RESET "),
            ("HELLO 3, SUBSCRIBE news", "HELLO 2", ">3 $7 message", "args *0 "),
            ("HELLO 3, CLIENT TRACKING ON, GET k", "CLIENT TRACKING OFF", ">2 $10 invalidate", "+OK "),
            ("MONITOR", "RESET", "+1", "+RESET "),
        ] {
            let mut client = test.client();
            run(&mut client, begin);
            publish(&test);
            test.client().call("INCR k");
            let output = run(&mut client, end);
            assert!(output.starts_with(first) && output.ends_with(last), "{end}: {output}");
            assert_eq!(client.session.info.mail.bytes(), 0, "{end}");
        }
    }

    #[test]
    fn an_invalidation_still_follows_the_read_of_a_transaction_that_unsubscribes() {
        let test = TestNode::standalone();
        let mut client = test.client();
        let output =
            run(&mut client, "HELLO 3, CLIENT TRACKING ON, MULTI, GET k, SET k 1, UNSUBSCRIBE, EXEC");
        assert!(output.starts_with("*3 ") && client.session.info.mail.bytes() > 0, "{output}");
    }

    #[test]
    fn no_message_of_another_worker_follows_the_end_of_a_subscription() {
        let (test, is_done) = (TestNode::standalone(), AtomicBool::new(false));
        // The other names give the publisher time while the command runs.
        let end = format!("UNSUBSCRIBE {}news", "other ".repeat(2000));
        let is_in_order = |_| {
            let mut client = test.client();
            run(&mut client, &format!("SUBSCRIBE news, {end}")).ends_with("news :0 ")
                && client.session.info.mail.bytes() == 0
                && run(&mut client, &format!("MULTI, SUBSCRIBE news, {end}, EXEC")).starts_with("*2 ")
                && client.session.info.mail.bytes() == 0
        };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    publish(&test);
                }
            });
            let are_in_order = (0..20).all(is_in_order);
            is_done.store(true, Relaxed);
            assert!(are_in_order);
        });
    }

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
