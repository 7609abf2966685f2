//! Puts all messages and key events of a node into a single order. A request queues its messages before it
//! unlocks its slots, so the order matches the order of the commands, no matter which workers ran them.
//!
//! Messages go to the subscribers' mailboxes without waiting for the log. They wait for the log in each
//! subscriber's output instead, just like replies. So they keep their place among replies, invalidations and
//! the confirmations of subscriptions. Only messages for other nodes wait here.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::Lsn;
use holdfast_replication::Published;
use holdfast_storage::log::ReplyPoint;

use super::clients::ClientInfo;

/// A client's commands pause while its messages for other nodes take more memory than this.
const UNFORWARDED_BYTES_MAX: usize = 1 << 20;
/// An empty queue keeps its capacity for this many messages.
const KEPT: usize = 1024;

/// A message to publish.
pub struct Publication {
    /// The message.
    pub published: Published,
    /// The client that published the message, if other nodes get the message, too.
    pub forwarded_for: Option<Arc<ClientInfo>>,
    /// The id of a client that does not get the message, because the client subscribed later in the same
    /// transaction.
    pub skipped_client: Option<u64>,
}

impl Publication {
    /// A message that only this node's clients get.
    pub fn local(published: Published) -> Self {
        Self { published, forwarded_for: None, skipped_client: None }
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Queued>() + self.published.bytes()
    }
}

/// A message, and the log position that must be committed before anybody receives the message.
pub type Queued = (ReplyPoint, Publication);

/// Whether a client has to wait until more of its messages have been forwarded. The client is woken when that
/// has happened.
pub fn must_pause(client: &ClientInfo) -> bool {
    client.memory.unforwarded_bytes.load(Relaxed) > UNFORWARDED_BYTES_MAX
}

/// The published messages that have not been delivered or forwarded yet.
#[derive(Default)]
pub struct MessageQueue {
    /// The messages that have not been put into the subscribers' mailboxes yet. They are collected while a
    /// worker runs one batch of requests, because consecutive messages can share one entry in each mailbox.
    undelivered: Vec<Queued>,
    unforwarded: VecDeque<Queued>,
    /// The subscribers' output limit when the last message was published; 0: none.
    hard_bytes: usize,
}

impl MessageQueue {
    /// Adds the messages of one request.
    pub fn push(
        &mut self,
        point: ReplyPoint,
        messages: impl Iterator<Item = Publication>,
        hard_bytes: usize,
    ) {
        self.hard_bytes = hard_bytes;
        for message in messages {
            if let Some(publisher) = &message.forwarded_for {
                publisher.memory.unforwarded_bytes.fetch_add(message.memory_bytes(), Relaxed);
            }
            self.undelivered.push((point, message));
        }
    }

    /// Calls `deliver` with the messages that this node's subscribers still lack, and their output limit.
    pub fn deliver(&mut self, deliver: impl FnOnce(&[Queued], usize)) {
        if !self.undelivered.is_empty() {
            deliver(&self.undelivered, self.hard_bytes);
            self.unforwarded.extend(
                self.undelivered.drain(..).filter(|(_, publication)| publication.forwarded_for.is_some()),
            );
            self.undelivered.shrink_to(KEPT);
        }
    }

    /// Calls `send` with the locally delivered messages that may now be forwarded to other nodes, because the
    /// log has `reached` their position. Messages from a reply period before `oldest_kept_period` are
    /// dropped if they depend on a record, because that record may no longer be in the log. Returns whether
    /// other messages are still waiting.
    pub fn forward(
        &mut self,
        reached: ReplyPoint,
        oldest_kept_period: u64,
        mut send: impl FnMut(Published),
    ) -> bool {
        let is_due = |(point, _): &mut Queued| {
            point.reply_period < oldest_kept_period
                || point.reply_period <= reached.reply_period && point.lsn <= reached.lsn
        };
        while let Some((point, message)) = self.unforwarded.pop_front_if(is_due) {
            let bytes = message.memory_bytes();
            // A message of an earlier reply period may report a change that was rolled back.
            if point.reply_period >= oldest_kept_period || point.lsn == Lsn::ZERO {
                send(message.published);
            }
            if let Some(publisher) = message.forwarded_for
                && publisher.memory.unforwarded_bytes.fetch_sub(bytes, Relaxed) > UNFORWARDED_BYTES_MAX
            {
                publisher.wake.send();
            }
        }
        self.unforwarded.shrink_to(KEPT.max(4 * self.unforwarded.len()));
        !self.unforwarded.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::clients::Clients;

    #[test]
    fn other_nodes_get_safe_messages_in_their_order_and_none_that_may_be_rolled_back() {
        let (mut queue, client) = (MessageQueue::default(), Clients::default().unlisted());
        for (text, lsn, reply_period) in [("a", 5, 1), ("b", 0, 1), ("c", 9, 1), ("d", 0, 1), ("e", 7, 2)] {
            let published = Published { channel: vec![0; 400_000], message: text.into(), is_sharded: false };
            let message =
                Publication { forwarded_for: Some(client.clone()), ..Publication::local(published) };
            queue.push(ReplyPoint { lsn: Lsn(lsn), reply_period }, [message].into_iter(), 0);
        }
        queue.deliver(|all, _| assert_eq!(all.len(), 5));
        for (lsn, reply_period, expected) in [(4, 1, ""), (8, 1, "ab"), (6, 2, "d"), (7, 2, "e")] {
            let mut sent = Vec::new();
            let waits =
                queue.forward(ReplyPoint { lsn: Lsn(lsn), reply_period }, reply_period, |publication| {
                    sent.extend(publication.message)
                });
            assert_eq!(
                (&*sent, waits, must_pause(&client)),
                (expected.as_bytes(), expected != "e", reply_period == 1)
            );
        }
    }

    #[test]
    fn a_message_of_an_earlier_reply_period_is_sent_when_it_is_safe_if_the_log_has_kept_its_records() {
        let (mut queue, client) = (MessageQueue::default(), Clients::default().unlisted());
        let published = Published { channel: vec![], message: vec![], is_sharded: false };
        let message = Publication { forwarded_for: Some(client), ..Publication::local(published) };
        queue.push(ReplyPoint { lsn: Lsn(5), reply_period: 1 }, [message].into_iter(), 0);
        queue.deliver(|_, _| {});
        let sent = [4, 5].map(|lsn| {
            let mut is_sent = false;
            queue.forward(ReplyPoint { lsn: Lsn(lsn), reply_period: 2 }, 1, |_| is_sent = true);
            is_sent
        });
        assert_eq!(sent, [false, true]);
    }
}
