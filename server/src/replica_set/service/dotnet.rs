//! Makes StackExchange.Redis choose another member after a crash.
//!
//! StackExchange.Redis uses one of the addresses that Sentinels report, and chooses again when a connection
//! fails. But when the master crashes, the library's connections to all members are closed. If the library
//! probes the members at just that time, it finds none, and it misses their return while it waits 5 s for the
//! dead member. In two of ten trials, the library then hung until the dead member was back. A message on the
//! library's configuration channel makes it probe again.

use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_replication::Published;
use holdfast_storage::log::ReplyPoint;

use crate::client::message_queue::Publication;
use crate::node::Node;
use crate::platform;

/// The library's configuration channel. The pattern begins with `*`, because applications may add a prefix to
/// the name.
const CHANNELS: &[u8] = b"*__Booksleeve_MasterChanged";
/// The library drops messages while it is probing the members. So the message is repeated at this interval,
/// for a limited time.
const PERIOD_MS: u64 = 250;
const LASTS_MS: u64 = 15_000;

/// Runs on a new master. The node publishes something only if it has StackExchange.Redis clients.
pub(super) async fn announce_master(node: Arc<Node>) {
    for _ in 0..LASTS_MS / PERIOD_MS {
        platform::sleep_ms(PERIOD_MS).await;
        if node.service.service_route.borrow().silent.is_empty() {
            continue;
        }
        let message = |channel: Box<[u8]>| {
            Publication::local(Published { channel: channel.into(), message: b"*".into(), is_sharded: false })
        };
        let mut messages =
            Vec::from_iter(node.channels.names(Some(CHANNELS), false).into_iter().map(message));
        if node.publish(ReplyPoint { lsn: Lsn::ZERO, reply_period: 0 }, &mut messages) {
            node.channels.deliver();
        }
    }
}
