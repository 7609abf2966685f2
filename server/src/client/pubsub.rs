//! Subscriptions of this node's clients (SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE), and the messages that
//! subscribers get. A message is shared by all its receivers. Each receiver's own task writes it between its
//! replies.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_ids::Lsn;
use holdfast_protocol::glob;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_replication::Published;
use holdfast_storage::log::ReplyPoint;
use holdfast_storage::platform::locks::{Mutex, RwLock};

use super::clients::ClientInfo;
use super::mailbox::{Messages, common_point};
use super::message_queue::{MessageQueue, Publication, Queued};

/// At most this many messages are batched into one mailbox entry.
const TOGETHER_MAX: usize = 64;
/// Only messages of at most this size, with the channel's name, are batched, so that a client's task can
/// still drain its mailbox in small pieces.
const TOGETHER_BYTES_MAX: usize = 1024;

/// How a client subscribes: by name or by pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubscriptionKind {
    /// SUBSCRIBE: by a channel's name.
    Channel,
    /// PSUBSCRIBE: by a pattern.
    Pattern,
    /// SSUBSCRIBE: by the name of a channel that belongs to a slot's shard.
    ShardChannel,
}

impl SubscriptionKind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

type Subscribers = HashMap<Box<[u8]>, Vec<Arc<ClientInfo>>>;

#[derive(Default)]
struct State {
    names: Subscribers,
    patterns: Subscribers,
    sharded: Subscribers,
}

/// The subscriptions of this node's clients.
#[derive(Default)]
pub struct Channels {
    /// Locked while messages are delivered, and while subscriptions change.
    queue: Mutex<MessageQueue>,
    state: RwLock<State>,
    subscriptions: AtomicUsize,
}

impl State {
    fn subscribers(&mut self, kind: SubscriptionKind) -> &mut Subscribers {
        match kind {
            SubscriptionKind::Channel => &mut self.names,
            SubscriptionKind::Pattern => &mut self.patterns,
            SubscriptionKind::ShardChannel => &mut self.sharded,
        }
    }

    /// The subscriptions by name: to shard channels, or to ordinary ones.
    fn by_name(&self, is_sharded: bool) -> &Subscribers {
        if is_sharded { &self.sharded } else { &self.names }
    }

    fn matching<'s>(
        &'s self,
        channel: &'s [u8],
    ) -> impl Iterator<Item = (&'s [u8], &'s Vec<Arc<ClientInfo>>)> {
        self.patterns
            .iter()
            .map(|(pattern, subscribers)| (&**pattern, subscribers))
            .filter(move |(pattern, _)| glob::matches(pattern, channel))
    }
}

impl Channels {
    /// Adds a subscription. It gets the messages that are published from now on.
    pub fn subscribe(&self, kind: SubscriptionKind, name: &[u8], client: &Arc<ClientInfo>) {
        let mut queue = self.queue.lock();
        self.deliver_queued(&mut queue);
        self.subscriptions.fetch_add(1, Ordering::AcqRel);
        self.state.write().subscribers(kind).entry(name.into()).or_default().push(client.clone());
    }

    /// Ends an existing subscription. All messages that were published until now are in the client's mailbox
    /// afterwards.
    pub fn unsubscribe(&self, kind: SubscriptionKind, name: &[u8], client: &ClientInfo) {
        let mut queue = self.queue.lock();
        self.deliver_queued(&mut queue);
        self.subscriptions.fetch_sub(1, Ordering::AcqRel);
        let mut state = self.state.write();
        let subscribers = state.subscribers(kind);
        if let Some(clients) = subscribers.get_mut(name) {
            clients.retain(|known| known.id != client.id);
            if clients.is_empty() {
                subscribers.remove(name);
            }
        }
    }

    /// How often a message to this channel is delivered. A client that is subscribed by name and by pattern
    /// gets it twice.
    pub fn count(&self, channel: &[u8], is_sharded: bool) -> usize {
        let state = self.state.read();
        if is_sharded {
            return state.sharded.get(channel).map_or(0, Vec::len);
        }
        let by_pattern: usize = state.matching(channel).map(|(_, clients)| clients.len()).sum();
        state.names.get(channel).map_or(0, Vec::len) + by_pattern
    }

    /// Appends `messages` to the node's queue, which fixes their order, and empties `messages`. Subscribers
    /// get them at the next [`Self::deliver`]. A subscriber that then has more than `hard_bytes` unread is
    /// disconnected (0 means no limit). Returns `false` if nobody can receive the messages, in which case no
    /// lock was taken.
    pub fn publish(&self, point: ReplyPoint, messages: &mut Vec<Publication>, hard_bytes: usize) -> bool {
        if self.subscriptions.load(Ordering::Acquire) == 0 {
            messages.retain(|message| message.forwarded_for.is_some());
        }
        let has_any = !messages.is_empty();
        if has_any {
            self.queue.lock().push(point, messages.drain(..), hard_bytes);
        }
        has_any
    }

    /// Puts all published messages into their subscribers' mailboxes.
    pub fn deliver(&self) {
        self.deliver_queued(&mut self.queue.lock());
    }

    /// Delivers messages to this node's subscribers ([`Self::deliver`]), and then forwards messages to the
    /// other nodes ([`MessageQueue::forward`]).
    pub fn deliver_and_forward(
        &self,
        reached: ReplyPoint,
        oldest_kept_period: u64,
        send: impl FnMut(Published),
    ) -> bool {
        let mut queue = self.queue.lock();
        self.deliver_queued(&mut queue);
        queue.forward(reached, oldest_kept_period, send)
    }

    fn deliver_queued(&self, queue: &mut MessageQueue) {
        queue.deliver(|queued, hard_bytes| self.deliver_to(|_| true, queued, hard_bytes));
    }

    /// Delivers a message that was published on another node. Subscribers of `service-port` are skipped:
    /// their sessions were on that node at the time, and received it there.
    pub fn deliver_from_other_node(&self, published: Published, hard_bytes: usize) {
        let mut queue = self.queue.lock();
        self.deliver_queued(&mut queue);
        let safe = (ReplyPoint { lsn: Lsn::ZERO, reply_period: 0 }, Publication::local(published));
        self.deliver_to(|client| !client.via_service_port, &[safe], hard_bytes);
    }

    fn deliver_to(&self, is_meant: impl Fn(&ClientInfo) -> bool, queued: &[Queued], hard_bytes: usize) {
        let state = self.state.read();
        for run in queued.chunk_by(|one, next| may_go_together(&one.1, &next.1)) {
            let Publication { published: Published { channel, is_sharded, .. }, skipped_client, .. } =
                &run[0].1;
            let send = |clients: &[Arc<ClientInfo>], messages: Messages| {
                let meant =
                    clients.iter().filter(|client| is_meant(client) && Some(client.id) != *skipped_client);
                send_to_clients(meant, messages, hard_bytes);
            };
            let patterns: Vec<_> = if *is_sharded { Vec::new() } else { state.matching(channel).collect() };
            // No batching with patterns: a client that is subscribed by name and by pattern must get both
            // copies of a message before the next message.
            let together_max = if patterns.is_empty() { TOGETHER_MAX } else { 1 };
            for together in run.chunks(together_max) {
                if let Some(clients) = state.by_name(*is_sharded).get(&**channel) {
                    let kind = if *is_sharded { &b"smessage"[..] } else { b"message" };
                    send(clients, push_messages(&[kind, channel], together));
                }
                for &(pattern, clients) in &patterns {
                    send(clients, push_messages(&[b"pmessage", pattern, channel], together));
                }
            }
        }
    }

    /// Channels that have subscribers by name. With `pattern` only those that match it.
    pub fn names(&self, pattern: Option<&[u8]>, are_sharded: bool) -> Vec<Box<[u8]>> {
        let state = self.state.read();
        let names = state.by_name(are_sharded).keys();
        let names = names.filter(|name| pattern.is_none_or(|pattern| glob::matches(pattern, name)));
        names.cloned().collect()
    }

    /// The subscribers of the shard channels for which `is_meant` is true. A client is listed once for each
    /// such channel.
    pub fn shard_subscribers(&self, is_meant: impl Fn(&[u8]) -> bool) -> Vec<Arc<ClientInfo>> {
        let state = self.state.read();
        let channels = state.sharded.iter().filter(|(name, _)| is_meant(name));
        channels.flat_map(|(_, clients)| clients.iter().cloned()).collect()
    }

    /// How many clients are subscribed to the channel by its name.
    pub fn count_by_name(&self, channel: &[u8], is_sharded: bool) -> usize {
        self.state.read().by_name(is_sharded).get(channel).map_or(0, Vec::len)
    }

    /// How many channels or patterns have subscribers.
    pub fn count_of(&self, kind: SubscriptionKind) -> usize {
        let state = self.state.read();
        match kind {
            SubscriptionKind::Channel => state.names.len(),
            SubscriptionKind::Pattern => state.patterns.len(),
            SubscriptionKind::ShardChannel => state.sharded.len(),
        }
    }
}

/// Whether two consecutive messages may share one mailbox entry. They must have the same receivers, and both
/// must be small.
fn may_go_together(one: &Publication, next: &Publication) -> bool {
    let skip_same = one.skipped_client == next.skipped_client;
    let one = &one.published;
    let next = &next.published;
    skip_same
        && one.channel == next.channel
        && one.is_sharded == next.is_sharded
        && one.bytes().max(next.bytes()) <= TOGETHER_BYTES_MAX
}

/// Encodes messages of one channel. `args` precede the text of each message.
fn push_messages(args: &[&[u8]], queued: &[Queued]) -> Messages {
    let mut messages =
        Messages { point: common_point(queued.iter().map(|(point, _)| *point)), ..Messages::default() };
    for (_, Publication { published, .. }) in queued {
        messages.starts.push(messages.bytes.len());
        let mut reply = ReplyWriter::new(&mut messages.bytes, Protocol::Resp3);
        reply.push(args.len() + 1);
        args.iter().for_each(|word| reply.bulk(word));
        reply.bulk(&published.message);
    }
    messages
}

/// Puts one shared copy of the messages into the mailboxes of the clients. A client that has more than
/// `hard_bytes` unread is disconnected (0: no limit).
pub fn send_to_clients<'c>(
    clients: impl IntoIterator<Item = &'c Arc<ClientInfo>>,
    messages: impl Into<Messages>,
    hard_bytes: usize,
) {
    let mut messages = messages.into();
    messages.bytes.shrink_to_fit();
    let messages = Arc::new(messages);
    // A client that is being disconnected gets nothing more.
    for client in clients.into_iter().filter(|client| !client.killed.load(Ordering::Relaxed)) {
        let bytes =
            client.mail.put(messages.clone()) + client.memory.output_buffer_bytes.load(Ordering::Relaxed);
        if hard_bytes > 0 && bytes > hard_bytes {
            tracing::warn!(
                client = %client.address,
                bytes,
                limit = hard_bytes,
                "closing a subscriber whose unread messages exceed client-output-buffer-limit"
            );
            client.kill_for_output();
        } else {
            client.wake.send();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::clients::Clients;

    fn published(channel: &str, message: &str) -> Published {
        Published { channel: channel.into(), message: message.into(), is_sharded: false }
    }

    fn deliver(channels: &Channels, messages: &[&Published], hard_bytes: usize) {
        let mut messages = messages.iter().map(|&message| Publication::local(message.clone())).collect();
        channels.publish(ReplyPoint { lsn: Lsn::ZERO, reply_period: 0 }, &mut messages, hard_bytes);
        channels.deliver();
    }

    fn taken(client: &ClientInfo, bytes_max: usize, protocol: Protocol) -> String {
        let mut bytes = Vec::new();
        client.mail.take(bytes_max, protocol, &mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn messages_that_arrive_together_are_encoded_for_each_subscribers_protocol() {
        let (channels, clients) = (Channels::default(), Clients::default());
        let subscribers = [clients.unlisted(), clients.unlisted()];
        for client in &subscribers {
            channels.subscribe(SubscriptionKind::Channel, b"a", client);
            channels.subscribe(SubscriptionKind::Channel, b"b", client);
        }
        let messages = [published("a", "1"), published("a", "2"), published("b", "3"), published("a", "4")];
        deliver(&channels, &messages.each_ref(), 0);
        let expected = |first: char| -> String {
            let message =
                |(channel, text)| format!("{first}3\r\n$7\r\nmessage\r\n$1\r\n{channel}\r\n$1\r\n{text}\r\n");
            [("a", 1), ("a", 2), ("b", 3), ("a", 4)].map(message).concat()
        };
        assert_eq!(taken(&subscribers[0], usize::MAX, Protocol::Resp2), expected('*'));
        assert_eq!(taken(&subscribers[1], usize::MAX, Protocol::Resp3), expected('>'));
        assert_eq!(subscribers[0].mail.bytes(), 0);
    }

    #[test]
    fn a_client_subscribed_by_name_and_by_pattern_gets_each_message_twice_before_the_next() {
        let (channels, client) = (Channels::default(), Clients::default().unlisted());
        channels.subscribe(SubscriptionKind::Channel, b"a", &client);
        channels.subscribe(SubscriptionKind::Pattern, b"a*", &client);
        deliver(&channels, &[&published("a", "first"), &published("a", "second")], 0);
        let text = taken(&client, usize::MAX, Protocol::Resp3);
        let texts: Vec<_> = text.lines().filter(|line| ["first", "second"].contains(line)).collect();
        assert_eq!(texts, ["first", "first", "second", "second"]);
    }

    #[test]
    fn large_messages_are_taken_one_by_one() {
        let (channels, client) = (Channels::default(), Clients::default().unlisted());
        channels.subscribe(SubscriptionKind::Channel, b"a", &client);
        let large = published("a", &"x".repeat(TOGETHER_BYTES_MAX));
        deliver(&channels, &[&large, &large], 0);
        let first = taken(&client, 1, Protocol::Resp3);
        assert_eq!(client.mail.bytes(), first.len(), "one of two is left");
    }

    #[test]
    fn a_subscriber_that_reads_too_little_is_disconnected_and_gets_nothing_more() {
        let (channels, client) = (Channels::default(), Clients::default().unlisted());
        channels.subscribe(SubscriptionKind::Channel, b"a", &client);
        let message = published("a", "text");
        deliver(&channels, &[&message], 100);
        assert!(!client.killed.load(Ordering::Relaxed));
        deliver(&channels, &[&message, &message], 100);
        assert!(client.killed.load(Ordering::Relaxed));
        let bytes = client.mail.bytes();
        deliver(&channels, &[&message], 100);
        assert_eq!(client.mail.bytes(), bytes);
    }
}
