//! Makes StackExchange.Redis choose another member after a crash.
//!
//! It uses one of the addresses that Sentinels name, and chooses anew when a connection fails. But a master's
//! crash closes its connections to all members. If it probes them just then, it finds none, and overlooks
//! their return while it waits 5 s for the dead one. It then stood still until that one was back, in two of
//! ten trials. A message on its configuration channel makes it look again.

use std::sync::Arc;

use holdfast_ids::Lsn;
use holdfast_replication::Published;
use holdfast_storage::log::ReplyPoint;

use crate::client::message_queue::Publication;
use crate::node::Node;
use crate::platform;

/// Applications may put a prefix before it.
const CHANNELS: &[u8] = b"*__Booksleeve_MasterChanged";
/// The client drops messages while it is looking. So they are repeated at this interval, and for this long.
const PERIOD_MS: u64 = 250;
const LASTS_MS: u64 = 15_000;

/// Runs on a new master. Only a node with such clients publishes anything.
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
        if node.publish(ReplyPoint { lsn: Lsn::ZERO, era: 0 }, &mut messages) {
            node.channels.deliver();
        }
    }
}
