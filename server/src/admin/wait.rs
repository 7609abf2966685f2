//! WAIT and WAITAOF: wait until replicas, or disks, hold the log up to its current end.

use std::sync::Arc;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_storage::log::LogHealth;

use super::context::{Next, NodeContext, encoded};
use crate::client::clients::ClientInfo;
use crate::node::{Acknowledged, Node};
use crate::platform;

/// WAIT numreplicas timeout: waits until this many replicas have written and applied everything that is in
/// the log now, so that their clients see it. Replies with the number of these replicas.
pub fn wait(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    // As in Redis, a negative `numreplicas` is satisfied at once.
    let replicas = integer(arguments[1])?.max(0) as u64;
    let timeout_ms = timeout(arguments[2])?;
    if context.node.is_replica() {
        return Err(CommandError::Text(
            "ERR WAIT cannot be used with replica instances. Send it to the master.".into(),
        ));
    }
    let node = context.node.clone();
    let protocol = context.session.protocol;
    let lsn = node.store.log().end().lsn;
    if context.in_transaction {
        context.call.reply.integer(node.replicas_at(lsn, Acknowledged::Applied) as i64);
        return Ok(Next::Reply);
    }
    let client = context.session.info.clone();
    Ok(Next::reply_after_wait(async move {
        let look = || {
            let count = node.replicas_at(lsn, Acknowledged::Applied);
            (count, count as u64 >= replicas)
        };
        let result = wait_until_enough(&node, &client, timeout_ms, look).await;
        encoded(protocol, |reply| match result {
            Ok(count) => reply.integer(count as i64),
            Err(error) => reply.error(&error),
        })
    }))
}

/// WAITAOF numlocal numreplicas timeout: waits until everything that is in the log now is on disk, both on
/// this node and on `numreplicas` replicas.
pub fn waitaof(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let local = match integer(arguments[1]) {
        Ok(local @ 0..=1) => local as u64,
        _ => return Err(CommandError::Text("ERR value is out of range, must be between 0 and 1".into())),
    };
    let replicas = non_negative(arguments[2], "ERR value is out of range, must be positive")?;
    let timeout_ms = timeout(arguments[3])?;
    if context.node.is_replica() {
        return Err(CommandError::Text("ERR WAITAOF cannot be used with replica instances.".into()));
    }
    let node = context.node.clone();
    let protocol = context.session.protocol;
    let lsn = node.store.log().end().lsn;
    let counts = move |node: &Node| {
        let is_durable = node.store.log().positions().durable_lsn() >= lsn;
        (u64::from(is_durable), node.replicas_at(lsn, Acknowledged::Durable) as u64)
    };
    let show = |reply: &mut ReplyWriter<'_>, (durable, count): (u64, u64)| {
        reply.array(2);
        reply.integer(durable as i64);
        reply.integer(count as i64);
    };
    if context.in_transaction {
        show(&mut context.call.reply, counts(&node));
        return Ok(Next::Reply);
    }
    let client = context.session.info.clone();
    Ok(Next::reply_after_wait(async move {
        node.request_sync();
        if let (Some(cluster), 1..) = (node.replication(), replicas) {
            cluster.request_sync_of_replicas();
        }
        let look = || {
            let (durable, count) = counts(&node);
            ((durable, count), durable >= local && count >= replicas)
        };
        let result = wait_until_enough(&node, &client, timeout_ms, look).await;
        encoded(protocol, |reply| match result {
            Ok(counts) => show(reply, counts),
            Err(error) => reply.error(&error),
        })
    }))
}

/// Returns `reply` once the log is on this node's disk up to `point`, or an error reply if the log has
/// failed. If the reply period of `point` ends in the meantime, this function returns at once, and the
/// connection does not send the reply.
pub async fn when_durable(
    node: Arc<Node>,
    point: holdfast_storage::log::ReplyPoint,
    protocol: Protocol,
    reply: Vec<u8>,
) -> Vec<u8> {
    let log = node.store.log();
    let mut pauses = Pauses::default();
    // If submitting fails, the check of the log's health below detects that.
    let _tried = log.submit(point.lsn);
    node.request_sync();
    while log.positions().durable_lsn() < point.lsn {
        if log.positions().has_dropped(point) {
            return reply;
        }
        if let unwell @ LogHealth::Poisoned(_) = log.health() {
            return encoded(protocol, |reply| reply.error(&CommandError::misconf(&unwell)));
        }
        platform::sleep_ms(pauses.next_ms(None)).await;
    }
    reply
}

const ROLE_CHANGED: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

/// Polls `look` until enough nodes have the log, or until the timeout. `look` returns the current progress
/// and whether it is enough. Returns the last progress.
///
/// # Errors
/// When CLIENT UNBLOCK has ended the wait with an error. Also when this node's log may never reach the
/// awaited position, because the node has lost the master role since the wait began, or because the log has
/// failed.
async fn wait_until_enough<R>(
    node: &Node,
    client: &ClientInfo,
    timeout_ms: u64,
    look: impl Fn() -> (R, bool),
) -> CommandResult<R> {
    let deadline = deadline_us(timeout_ms);
    let log = node.store.log();
    let history_version = log.positions().history_version();
    let mut pauses = Pauses::default();
    client.wait.for_replicas.begin();
    let result = loop {
        let (reached, is_enough) = look();
        let is_over = deadline.is_some_and(|deadline| platform::monotonic_us() >= deadline);
        match client.wait.for_replicas.is_ended() {
            Some(true) => {
                break Err(CommandError::Text("UNBLOCKED client unblocked via CLIENT UNBLOCK".into()));
            }
            Some(false) => break Ok(reached),
            None if is_enough || is_over => break Ok(reached),
            None => {}
        }
        if node.is_replica() || log.positions().history_version() != history_version {
            if client.via_service_port {
                // Never reply here: either the session moves to the new master and repeats the request there,
                // or the connection is closed.
                std::future::pending::<()>().await;
            }
            break Err(CommandError::Text(ROLE_CHANGED.into()));
        }
        if let unwell @ LogHealth::Poisoned(_) = log.health() {
            break Err(CommandError::misconf(&unwell));
        }
        // Sleep only for a limited time, so that the conditions above are checked again even if no replica
        // reports any progress.
        let pause = platform::sleep_ms(pauses.next_ms(deadline));
        match node.replication() {
            Some(peers) => tokio::select! {
                () = peers.replicas_changed() => {}
                () = pause => {}
            },
            None => pause.await,
        }
    };
    client.wait.for_replicas.done();
    result
}

/// The end of a wait of `timeout_ms`, in µs of the monotonic clock. `None` for 0, which means no limit.
fn deadline_us(timeout_ms: u64) -> Option<u64> {
    (timeout_ms > 0).then(|| platform::monotonic_us().saturating_add(timeout_ms.saturating_mul(1000)))
}

/// Computes how long a waiting client sleeps between two checks. The pauses grow over time, so that thousands
/// of waiting clients cost very little.
struct Pauses {
    next_ms: u64,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { next_ms: 2 }
    }
}

impl Pauses {
    const LONGEST_MS: u64 = 250;

    /// The length of the next pause in ms. It ends at the deadline at the latest.
    fn next_ms(&mut self, deadline_us: Option<u64>) -> u64 {
        let pause_ms = self.next_ms;
        self.next_ms = (2 * pause_ms).min(Self::LONGEST_MS);
        let left_us =
            deadline_us.map_or(u64::MAX, |deadline| deadline.saturating_sub(platform::monotonic_us()));
        pause_ms.min(left_us.div_ceil(1000))
    }
}

fn non_negative(word: &[u8], text: &'static str) -> CommandResult<u64> {
    integer(word).ok().and_then(|number| u64::try_from(number).ok()).ok_or(CommandError::Text(text.into()))
}

fn timeout(word: &[u8]) -> CommandResult<u64> {
    match integer(word) {
        Ok(ms) if ms < 0 => Err(CommandError::Text("ERR timeout is negative".into())),
        Ok(ms) if ms.checked_add_unsigned(platform::wall_clock_ms()).is_none() => {
            Err(CommandError::Text("ERR timeout is out of range".into()))
        }
        Ok(ms) => Ok(ms as u64),
        Err(_) => Err(CommandError::Text("ERR timeout is not an integer or out of range".into())),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_ids::SlotId;
    use holdfast_storage::slots::Scratch;

    use crate::node::testing::{TestNode, block_on};
    use crate::platform::within_ms;
    use crate::request::Outcome;

    /// Sends `waiting`, which waits for a replica, then `other` from a second client. If `other` is `None`,
    /// turns the node into a replica instead. Returns the reply to `waiting`.
    fn ended_by(waiting: &str, other: Option<&str>) -> String {
        let node = TestNode::standalone();
        let mut client = node.client();
        let Outcome::Later(later) = client.request(waiting) else { panic!("{waiting} waits") };
        let id = client.session.info.id.to_string();
        let ended = block_on(async {
            let mut reply = later.reply;
            assert!(within_ms(50, &mut reply).await.is_none(), "there is no replica");
            match other.map(|other| other.replace("ID", &id)) {
                Some(other) => {
                    let answer =
                        std::thread::scope(|scope| scope.spawn(|| node.client().call(&other)).join());
                    assert!(!answer.expect("an answer").starts_with("ERR"));
                }
                None => node.become_replica(),
            }
            within_ms(5000, reply).await
        });
        String::from_utf8(ended.expect("the wait ends").bytes).expect("text")
    }

    #[test]
    fn a_wait_ends_by_client_unblock_and_when_the_node_becomes_a_replica() {
        let changed = "-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";
        for (command, counted) in [("WAIT 1 0", ":0\r\n"), ("WAITAOF 0 1 0", "*2\r\n")] {
            assert!(ended_by(command, Some("CLIENT UNBLOCK ID")).starts_with(counted), "{command}");
            assert_eq!(
                ended_by(command, Some("CLIENT UNBLOCK ID ERROR")),
                "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
            );
            assert_eq!(ended_by(command, None), changed, "{command}");
        }
    }

    #[test]
    fn wait_counts_a_replica_only_when_its_clients_see_the_write() {
        let master = TestNode::cluster_with(&["--write-ack", "local"]);
        let set = |value: &str| {
            assert_eq!(master.client().call(&format!("SET key {value}")), "OK");
            let log = master.node.store.log();
            log.write_up_to(log.end().lsn).expect("the log can be written");
        };
        set("old");
        let replica = master.add_replica();
        assert_eq!(master.client().call("WAIT 1 20000"), "1");
        // Simulate a long read on the replica, which keeps the slot locked.
        let mut scratch = Scratch::default();
        let read = replica.node.store.lock(&[SlotId::from_key(b"key")], 1, &mut scratch);
        set("new");
        assert_eq!(master.client().call("WAIT 1 500"), "0");
        drop(read);
        assert_eq!(master.client().call("WAIT 1 20000"), "1");
    }

    #[test]
    fn a_timeout_whose_end_cannot_be_expressed_is_refused() {
        let node = TestNode::standalone();
        let mut client = node.client();
        assert!(matches!(client.request("WAIT 2 9223372036854775807"), Outcome::Done));
        assert_eq!(client.reply().to_short_text(), "ERR timeout is out of range");
    }
}
