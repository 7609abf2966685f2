//! Ends the subscriptions to shard channels (SSUBSCRIBE) whose slots have left this node's shard. Messages of
//! such a channel no longer reach this node. As in Redis, the client receives `sunsubscribe`, which tells it
//! to subscribe again at the slot's new owner.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_cluster::gossip::view::View;
use holdfast_ids::SlotId;
use holdfast_protocol::resp::{Protocol, ReplyWriter};

use super::clients::ClientInfo;
use super::pubsub::{Channels, SubscriptionKind, send_to_clients};
use super::session::Session;
use crate::cluster::route::is_of_own_shard;

const KIND: SubscriptionKind = SubscriptionKind::ShardChannel;

/// Whether the channel's slot does not belong to this node's shard.
pub fn has_left(view: &View, channel: &[u8]) -> bool {
    !is_of_own_shard(view, SlotId::from_key(channel))
}

/// Asks the client's task to call [`Session::end_moved_subscriptions`]. Only that task may change the
/// session.
pub fn request_check(client: &ClientInfo) {
    client.must_check_shard_channels.store(true, Ordering::Release);
    client.wake.send();
}

/// Requests a check by every client that is subscribed to a channel of another shard.
pub fn request_checks(channels: &Channels, view: &View) {
    let clients: Vec<Arc<ClientInfo>> = channels.shard_subscribers(|channel| has_left(view, channel));
    clients.iter().for_each(|client| request_check(client));
}

impl Session {
    /// Ends this client's subscriptions to channels of other shards. Each `sunsubscribe` goes through the
    /// mailbox, so that it follows the channel's last message.
    pub fn end_moved_subscriptions(&mut self, channels: &Channels, view: &View) {
        let names = self.subscriptions.of(KIND).iter();
        let moved: Vec<Box<[u8]>> = names.filter(|name| has_left(view, name)).cloned().collect();
        for name in moved {
            self.subscriptions.remove(KIND, &name);
            channels.unsubscribe(KIND, &name, &self.info);
            let mut bytes = Vec::new();
            let mut notice = ReplyWriter::new(&mut bytes, Protocol::Resp3);
            notice.push(3);
            notice.bulk(b"sunsubscribe");
            notice.bulk(&name);
            notice.count(self.subscriptions.confirmed_count(KIND));
            // No output limit: the notices take less memory than the subscriptions did.
            send_to_clients([&self.info], bytes, 0);
        }
        self.share_subscription_counts();
    }
}
