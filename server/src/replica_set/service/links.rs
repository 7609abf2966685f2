//! A worker's links to other members, on which it forwards its clients. A link is dialed when a client needs
//! it, or when a handover to the member at its other end begins. The link stays open as long as it works.
//!
//! The master's worker at the other end reads nothing while it runs a script. So when the master announces a
//! long script, new clients get a new link, which another worker takes. The old link ends with its last
//! client.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Incarnation, NodeId};
use holdfast_lua::scripts::KillTarget;
use holdfast_net::wire::body;
use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::standby::format::Position;
use tokio::sync::watch;

use super::forwarder::Forwarder;
use super::link::Link;
use crate::client::clients::ClientInfo;
use crate::client::delivery::Fate;
use crate::client::forwarding::channel::{Channel, Last};
use crate::client::forwarding::messages::{Kind, Message};
use crate::client::forwarding::resumption::{Mark, Positions};
use crate::net::worker::Worker;
use crate::node::Node;
use crate::node::service_state::WorkerBeats;
use crate::platform;

/// Pause after a dial that has failed.
const DIAL_AGAIN_MS: u64 = 50;
/// Time between two checks whether a replaced link still has clients.
const CHECK_PERIOD_MS: u64 = 1000;

/// The links of one worker, or of a proxy.
pub struct Links<F> {
    /// The thread that the links belong to.
    pub forwarder: Rc<F>,
    by_member: RefCell<BTreeMap<NodeId, Rc<Dialed>>>,
    channels_opened: Cell<u64>,
    /// The newest position that a master has sent. All notes of a new session will lie after it.
    pub(super) position: Cell<Option<Position>>,
}

/// A link that this worker has dialed.
pub struct Dialed {
    link: Link,
    /// The number of the newest long script that had been announced when the link was dialed.
    long_script: u64,
    /// Whether the link is up. `None` while it is being dialed.
    is_up: watch::Sender<Option<bool>>,
    /// Which start of the member has answered.
    pub start: Cell<Incarnation>,
    /// Whether a session has left the link in order to be resumed on another master.
    has_lost_session: Cell<bool>,
}

impl Dialed {
    /// Tells the master what has happened to the elements of a ticket.
    pub fn send_fate(&self, fate: Fate, ticket: &Ticket) {
        // Encoding into memory does not fail.
        if let Ok(body) = body::encode(&(fate, ticket)) {
            self.link.outbox.put(Message { kind: Kind::Fate, channel: 0, body: &body });
        }
    }
}

/// An open channel. Dropping it closes the channel and removes it from its link.
pub(super) struct OpenChannel {
    pub channel: Rc<Channel>,
    dialed: Rc<Dialed>,
}

impl Drop for OpenChannel {
    fn drop(&mut self) {
        self.dialed.link.channels.borrow_mut().remove(&self.channel.number());
        self.channel.replace_resume_point(None);
        if self.channel.last().is_none() {
            self.channel.send(Kind::Close, &[]);
        }
    }
}

impl OpenChannel {
    /// Which start of the master hosts the session.
    pub fn master_start(&self) -> Incarnation {
        self.dialed.start.get()
    }

    /// Abandons the master. No further message from that master is accepted for this session.
    pub fn abandon(&self) {
        if !self.channel.has_ended() {
            let is_resumable = self.channel.with_resume_point(|_| ()).is_some();
            self.channel.send(if is_resumable { Kind::Interrupt } else { Kind::Close }, &[]);
            self.dialed.has_lost_session.update(|has| has || is_resumable);
            self.channel.on_last(Last::Lost);
        }
    }
}

impl Links<Worker> {
    /// Creates the worker's links. Must be called on the worker's thread.
    pub fn of_worker(worker: &Rc<Worker>) -> Rc<Self> {
        let links = Self::new(worker.clone());
        if worker.node.config.snapshot().service_port != 0 {
            tokio::task::spawn_local(links.clone().dial_successors());
        }
        // In a simulation commands take no time, so no worker is ever busy.
        if worker.node.replica_set().is_some() || holdfast_storage::platform::threads::are_real() {
            tokio::task::spawn_local(beat(worker.node.clone()));
        }
        links
    }
}

impl<F: Forwarder> Links<F> {
    /// Creates the links of `forwarder`, of which none is dialed yet.
    pub fn new(forwarder: Rc<F>) -> Rc<Self> {
        Rc::new(Self {
            forwarder,
            by_member: RefCell::default(),
            channels_opened: Cell::new(0),
            position: Cell::new(None),
        })
    }

    /// Dials the successor as soon as a handover begins, so that the handshake is done before it becomes
    /// master.
    pub async fn dial_successors(self: Rc<Self>) {
        let mut service_route = self.forwarder.route().subscribe();
        while service_route.changed().await.is_ok() {
            let successor = service_route.borrow_and_update().successor;
            successor.filter(|member| !self.forwarder.is(*member)).map(|member| self.dialed(member));
        }
    }

    /// The link to this member, once the link is up. Returns `None` if the member could not be dialed.
    pub async fn to(self: &Rc<Self>, member: NodeId) -> Option<Rc<Dialed>> {
        let dialed = self.dialed(member);
        let is_up = *dialed.is_up.subscribe().wait_for(Option::is_some).await.ok()?;
        is_up?.then_some(dialed)
    }

    /// A new channel on a link that is up.
    pub(super) fn open(&self, dialed: Rc<Dialed>, client: Arc<ClientInfo>) -> OpenChannel {
        self.channels_opened.set(self.channels_opened.get() + 1);
        let channel = Channel::new(self.channels_opened.get(), dialed.link.outbox.clone(), client);
        dialed.link.channels.borrow_mut().insert(channel.number(), channel.clone());
        OpenChannel { channel, dialed }
    }

    fn dialed(self: &Rc<Self>, member: NodeId) -> Rc<Dialed> {
        let long_script = *self.forwarder.long_script().borrow();
        let dial = || {
            let dialed = Rc::new(Dialed {
                link: Link::default(),
                long_script,
                is_up: watch::Sender::new(None),
                start: Cell::default(),
                has_lost_session: Cell::new(false),
            });
            let links = self.clone();
            let run = dialed.clone();
            tokio::task::spawn_local(async move {
                tokio::select! {
                    biased;
                    () = links.run(member, &run) => {}
                    () = links.until_needless(member, &run) => {}
                }
                links.by_member.borrow_mut().retain(|_, dialed| !Rc::ptr_eq(dialed, &run));
                run.is_up.send_replace(Some(false));
            });
            dialed
        };
        let mut by_member = self.by_member.borrow_mut();
        by_member.retain(|_, dialed| dialed.long_script == long_script);
        by_member.entry(member).or_insert_with(dial).clone()
    }

    /// Returns when a long script was announced and the link has no more clients. Until then, this function
    /// passes a SCRIPT KILL from the link's clients to the master on a new link.
    async fn until_needless(self: &Rc<Self>, member: NodeId, old: &Rc<Dialed>) {
        let mut announced = self.forwarder.long_script().subscribe();
        // Cannot fail: the node owns the sender.
        announced.wait_for(|number| *number != old.long_script).await.map(drop).ok();
        self.by_member.borrow_mut().retain(|_, dialed| !Rc::ptr_eq(dialed, old));
        loop {
            if platform::within_ms(CHECK_PERIOD_MS, announced.changed()).await.is_some() {
                for channel in old.link.channels.borrow().values() {
                    if let Some(target) = channel.asks_to_kill.take()
                        && let Ok(body) = body::encode(&(channel.client.id, target == KillTarget::Functions))
                    {
                        self.dialed(member).link.outbox.put(Message {
                            kind: Kind::Kill,
                            channel: 0,
                            body: &body,
                        });
                    }
                }
            }
            // Each client that uses the link, or waits for it, holds a reference to it. So a count of 1 means
            // that the link has no clients.
            if Rc::strong_count(old) == 1 {
                // Wait, so that the link's last messages can be sent.
                return platform::sleep_ms(CHECK_PERIOD_MS).await;
            }
        }
    }

    async fn run(&self, member: NodeId, Dialed { link, is_up, start, has_lost_session, .. }: &Dialed) {
        let connection = match self.forwarder.dial(member).await {
            Ok(connection) => connection,
            Err(why) => {
                tracing::debug!(%member, why, "clients cannot be forwarded");
                return platform::sleep_ms(DIAL_AGAIN_MS).await;
            }
        };
        start.set(connection.start);
        is_up.send_replace(Some(true));
        let began_ms = platform::monotonic_ms();
        let ended = link.run(&*self.forwarder, connection, |message, frame| {
            let last = match message.kind {
                Kind::Return => Last::Return(frame.slice_ref(message.body)),
                Kind::Close => {
                    if let Some(channel) = link.channel_of(message) {
                        channel
                            .client
                            .receipts
                            .has_ended_in_order
                            .store(!message.body.is_empty(), Ordering::Relaxed);
                    }
                    Last::Close
                }
                Kind::Interrupt => Last::Interrupted,
                Kind::Suspend => Last::Suspended,
                Kind::Mark => {
                    let mark =
                        Mark::decode(message.body).ok_or("the master has sent a mark that cannot be read")?;
                    if let Some(channel) = link.channel_of(message).filter(|channel| !channel.has_ended()) {
                        channel.with_resume_point(|point| point.on_mark(mark, platform::monotonic_ms));
                    }
                    return Ok(());
                }
                Kind::Positions => {
                    self.on_positions(link, &body::decode(message.body).map_err(|error| error.to_string())?);
                    return Ok(());
                }
                Kind::Resumed => {
                    let offset = body::decode(message.body).map_err(|error| error.to_string())?;
                    if let Some(channel) = link.channel_of(message).filter(|channel| !channel.has_ended()) {
                        channel.on_resumed(offset)?;
                    }
                    return Ok(());
                }
                Kind::Ticket => {
                    let ticket = body::decode(message.body).map_err(|error| error.to_string())?;
                    let deliveries = self.forwarder.deliveries();
                    match link.channel_of(message).filter(|channel| !channel.has_ended()) {
                        Some(channel) => {
                            deliveries.add_ticket(&channel.client, ticket, Some(channel.received_bytes()))
                        }
                        // The next master may deliver these elements from a session note. If it does not, the
                        // ticket expires.
                        None if has_lost_session.get() => {}
                        None => deliveries.post(Fate::NotReceived, [ticket]),
                    }
                    return Ok(());
                }
                Kind::Closing => {
                    link.channel_of(message).inspect(|channel| channel.client.recall(|_| true));
                    return Ok(());
                }
                Kind::Probe => {
                    if let Some(channel) = link.channel_of(message) {
                        channel.is_probed.set(true);
                        channel.client.wake.send();
                    }
                    return Ok(());
                }
                Kind::ReadAhead => {
                    if let Some(channel) = link.channel_of(message) {
                        channel.may_read_ahead.set(true);
                        channel.client.wake.send();
                    }
                    return Ok(());
                }
                Kind::Stopping => {
                    if let Some(channel) = link.channel_of(message) {
                        channel.client.service.has_last_job.store(true, Ordering::Release);
                    }
                    return Ok(());
                }
                kind => return Err(format!("the master has sent an unexpected message ({kind:?})")),
            };
            link.channel_of(message).into_iter().for_each(|channel| channel.on_last(last.clone()));
            Ok(())
        });
        let (why, clients) = (ended.await, link.channels.borrow().len());
        if clients > 0 {
            let lasted_ms = platform::monotonic_ms() - began_ms;
            tracing::warn!(%member, why, clients, lasted_ms, "the link to the master has ended: its clients continue on the next master, or are disconnected");
        }
    }

    fn on_positions(&self, link: &Link, Positions { common, exceptions }: &Positions) {
        self.position.set(Some(*common));
        for channel in link.channels.borrow().values().filter(|channel| !channel.has_ended()) {
            let exception = exceptions.binary_search_by_key(&channel.number(), |(number, _)| *number);
            if let Some(position) = exception.map_or(Some(*common), |index| exceptions[index].1) {
                channel.with_resume_point(|point| point.on_position(position));
            }
            // This lets the master free the last replies to an idle client.
            channel.confirm();
        }
    }
}

/// Periodically records that this worker is running its tasks, and so is serving its links and clients.
async fn beat(node: Arc<Node>) {
    let beats = &node.service.worker_beats;
    let worker = beats.add(platform::monotonic_ms());
    loop {
        platform::sleep_ms(WorkerBeats::PERIOD_MS).await;
        beats.beat(worker, platform::monotonic_ms());
    }
}
