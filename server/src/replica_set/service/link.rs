//! Reads and writes a link that forwards clients. Both ends do that in the same way.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use holdfast_ids::NodeId;
use holdfast_net::links::connect::{BusConnection, BusReader, BusWriter};

use super::forwarder::Forwarder;
use crate::client::forwarding::channel::{Channel, Last, Outbox};
use crate::client::forwarding::messages::{Kind, Message};
use crate::platform;
use crate::platform::sabotage::{self, Switch};

/// Time between two messages of [`Kind::Alive`].
const ALIVE_PERIOD_MS: u64 = 500;
/// A link with clients is closed after `cluster-node-timeout` plus this many ms without input, unless a
/// worker of the other member is busy.
const SILENT_MS_MAX: u64 = 5000;
/// A member is asked whether it is busy when its link has been silent for this long, and at this interval.
const ASK_AFTER_MS: u64 = 1500;

/// The channels of a link, and their pending output.
#[derive(Default)]
pub(super) struct Link {
    pub outbox: Rc<Outbox>,
    pub channels: RefCell<BTreeMap<u64, Rc<Channel>>>,
    /// For how long the link has had clients but has received nothing, counted since the other member was
    /// last busy.
    silent_ms: Cell<u64>,
}

impl Link {
    /// A link without channels.
    pub fn with(outbox: Outbox) -> Self {
        Self { outbox: Rc::new(outbox), ..Self::default() }
    }

    /// Runs until the link breaks, or the link or its member falls silent, and returns the reason.
    /// `on_message` gets every message but `Data`, `Credit` and `Alive`, with its frame. Ends all channels.
    pub async fn run(
        &self,
        forwarder: &impl Forwarder,
        BusConnection { peer, reader, writer, .. }: BusConnection,
        on_message: impl FnMut(Message<'_>, &Bytes) -> Result<(), String>,
    ) -> String {
        let why = tokio::select! {
            biased;
            why = self.write(writer) => why,
            why = self.read(forwarder, reader, on_message) => why,
            () = falls_silent(forwarder, peer) => "the other member does not answer".to_owned(),
            never = self.allow_for_busy_workers(forwarder, peer) => match never {},
        };
        self.channels.borrow().values().for_each(|channel| channel.on_last(Last::Lost));
        why
    }

    /// The channel that a message is for, or `None` if the channel has ended on this side.
    pub fn channel_of(&self, message: Message<'_>) -> Option<Rc<Channel>> {
        self.channels.borrow().get(&message.channel).cloned()
    }

    async fn write(&self, mut writer: BusWriter) -> String {
        let mut sent = Vec::new();
        loop {
            self.outbox.filled().await;
            // One write carries the data of all ready clients.
            platform::after_ready_tasks().await;
            while let Some(frame) = self.outbox.take(std::mem::take(&mut sent)) {
                if let Err(error) = writer.send(&frame).await {
                    return error.to_string();
                }
                sent = frame;
                // The link is not read meanwhile, so only this progress shows that the proxy is alive.
                if self.outbox.is_backlogged() {
                    self.silent_ms.set(0);
                }
            }
        }
    }

    /// Sends `Alive`. Call this once per period. Returns `false` if the link is dead, although its member may
    /// still answer on other links. That happens when a firewall forgets a connection, and TCP takes minutes
    /// to notice.
    fn keep_alive(&self, forwarder: &impl Forwarder, has_received: bool) -> bool {
        if has_received {
            self.silent_ms.set(0);
        }
        if self.channels.borrow().is_empty() && !self.outbox.is_backlogged() {
            return true;
        }
        // Only this master can undo a pop whose reply it holds back, so it does not wait until the member is
        // declared failed.
        let probe_ms_max = forwarder.probe_ms_max().map_or(u64::MAX, |ms| ms.max(2 * ALIVE_PERIOD_MS));
        for channel in self.channels.borrow().values() {
            if channel.age_probe(ALIVE_PERIOD_MS) >= Some(probe_ms_max) {
                channel.client.kill();
            }
        }
        self.outbox.put(Message { kind: Kind::Alive, channel: 0, body: &[] });
        // Count periods, not elapsed time, so that a stall of this worker counts as only one period.
        self.silent_ms.set(self.silent_ms.get() + ALIVE_PERIOD_MS);
        self.silent_ms.get() <= forwarder.node_timeout_ms() + SILENT_MS_MAX
            || sabotage::is_on(Switch::SilentLinkKept)
    }

    /// Keeps a silent link for as long as a worker of `member` is busy. Such a worker sends no `Alive`.
    async fn allow_for_busy_workers(&self, forwarder: &impl Forwarder, member: NodeId) -> Infallible {
        loop {
            platform::sleep_ms(ASK_AFTER_MS).await;
            if self.silent_ms.get() >= ASK_AFTER_MS
                && !self.channels.borrow().is_empty()
                && platform::within_ms(SILENT_MS_MAX, forwarder.is_busy(member)).await == Some(true)
            {
                self.silent_ms.set(0);
            }
        }
    }

    async fn read(
        &self,
        forwarder: &impl Forwarder,
        mut reader: BusReader,
        mut on_message: impl FnMut(Message<'_>, &Bytes) -> Result<(), String>,
    ) -> String {
        let mut period = pin!(platform::sleep_ms(ALIVE_PERIOD_MS));
        let mut received_bytes = 0;
        loop {
            let next = async {
                // No waker is needed: `run` polls this future after each step of `write`.
                poll_fn(|_| if self.outbox.is_backlogged() { Poll::Pending } else { Poll::Ready(()) }).await;
                reader.next().await
            };
            let next = tokio::select! {
                biased;
                () = &mut period => None,
                next = next => Some(next),
            };
            let Some(next) = next else {
                period.set(platform::sleep_ms(ALIVE_PERIOD_MS));
                let before = std::mem::replace(&mut received_bytes, reader.received_bytes());
                if self.keep_alive(forwarder, received_bytes > before) {
                    continue;
                }
                return format!("nothing was received on the link for {} ms", self.silent_ms.get());
            };
            let frame = match next {
                Ok(Some(frame)) => frame,
                Ok(None) => return "the other member has closed the link".to_owned(),
                Err(error) => return error.to_string(),
            };
            let mut rest = &frame[..];
            while !rest.is_empty() {
                let Some(message) = Message::read(&mut rest) else {
                    return "the other member has sent a message that cannot be read".to_owned();
                };
                let handled = match message.kind {
                    Kind::Data
                        if self
                            .channel_of(message)
                            .is_none_or(|channel| channel.on_data(message.body, &frame)) =>
                    {
                        Ok(())
                    }
                    Kind::Data => {
                        Err("the other member has sent more data than flow control allows".to_owned())
                    }
                    Kind::Alive => Ok(()),
                    Kind::Credit => {
                        self.channel_of(message).iter().for_each(|channel| channel.on_credit());
                        Ok(())
                    }
                    _ => on_message(message, &frame),
                };
                if let Err(why) = handled {
                    return why;
                }
            }
        }
    }
}

/// Returns when the member stops answering. It first waits until the member counts as answering, because a
/// member that has just come back may still count as silent although its link works.
async fn falls_silent(forwarder: &impl Forwarder, member: NodeId) {
    let mut service_route = forwarder.route().subscribe();
    for is_silent in [false, true] {
        // Cannot fail: the node owns the sender.
        service_route
            .wait_for(|service_route| service_route.silent.contains(&member) == is_silent)
            .await
            .ok();
    }
}
