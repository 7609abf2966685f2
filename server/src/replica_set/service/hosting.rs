//! The master's side of a link: runs the sessions of the clients that another member or a proxy forwards.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::{Epoch, Lsn, NodeId};
use holdfast_lua::scripts::{KillTarget, Sha};
use holdfast_net::links::connect::{BusConnection, adopt};
use holdfast_net::wire::body;
use holdfast_storage::standby::source::position_at;

use super::link::Link;
use super::proxy_sessions::ProxyLink;
use crate::client::clients::ClientInfo;
use crate::client::delivery::Deliveries;
use crate::client::forwarding::channel::{Channel, Last, Outbox};
use crate::client::forwarding::messages::{Carried, Kind, Message, Opening, Start};
use crate::client::forwarding::resumption::{Confirmation, Positions, Resumable};
use crate::client::forwarding::untrusted::{PROXY_FRAME_BYTES_MAX, Untrusted};
use crate::client::stream::{FromClient, ToClient};
use crate::net::connection;
use crate::net::worker::{ConnectedClient, ProxyConnection, Worker};
use crate::node::Node;
use crate::platform;
use crate::request::reply_gate::Outlet;
use crate::scripting;

/// Interval between two checks whether the last popped element has been sent to a client, ms.
const CHECK_PERIOD_MS: u64 = 10;
/// How long no elements are popped for any client after [`Kind::Stopping`] was answered, ms. The stopping
/// member closes an idle connection within 400 ms. The rest of the time lets the application's job worker
/// notice the close.
const JOBS_HELD_MS: u64 = 1000;
/// Interval between two messages of [`Kind::Positions`], ms. After an election, the new master searches the
/// log of one or two such intervals.
const POSITIONS_PERIOD_MS: u64 = 500;

/// A link, as the master sees it.
struct HostedLink {
    link: Link,
    /// The output of each resumable session, by the number of its channel.
    resumable: RefCell<BTreeMap<u64, Rc<Outlet>>>,
    /// Whether the forwarder has opened a resumable session, and so understands [`Kind::Positions`].
    wants_positions: Cell<bool>,
    /// Set if the forwarder is a proxy.
    proxy: Option<ProxyLink>,
}

impl HostedLink {
    /// Serves a link until it ends. Returns the reason, and how many clients it had then.
    async fn run(
        worker: &Rc<Worker>,
        connection: BusConnection,
        outbox: Outbox,
        proxy: Option<ProxyLink>,
    ) -> (String, usize) {
        let link = Link::with(outbox);
        let hosted =
            Rc::new(Self { link, resumable: RefCell::default(), wants_positions: Cell::new(false), proxy });
        let on_message = |message: Message<'_>, _: &_| on_message(worker, &hosted, message);
        let why = tokio::select! {
            biased;
            why = hosted.link.run(&**worker, connection, on_message) => why,
            never = hosted.keep_sending_positions(&worker.node) => match never {},
        };
        let channels = hosted.link.channels.take();
        channels.values().for_each(|channel| channel.client.kill());
        (why, channels.len())
    }

    /// The link's addresses and keys, if the forwarder is a proxy.
    fn proxy(&self) -> Option<(&ProxyLink, &Untrusted)> {
        self.proxy.as_ref().zip(self.link.outbox.untrusted.as_ref())
    }

    async fn keep_sending_positions(&self, node: &Node) -> Infallible {
        loop {
            platform::sleep_ms(POSITIONS_PERIOD_MS).await;
            if self.wants_positions.get() {
                self.send_positions(node);
            }
        }
    }

    fn send_positions(&self, node: &Node) {
        let log = node.store.log();
        let committed = log.positions().committed_lsn();
        if node.served_epoch().is_none() || committed == Lsn::ZERO {
            return;
        }
        let common = position_at(&log.epoch_history(), committed);
        let shown =
            |position| self.proxy().map_or(position, |(_, untrusted)| untrusted.tag_position(position));
        let exception = |(number, outlet): (&u64, &Rc<Outlet>)| {
            // This is checked after the log's position was read. So the note for a client that still waits
            // will lie after that position.
            let blocked = outlet.info.wait.blocked.lock().clone();
            let may_advance = blocked.is_none_or(|blocked| blocked.is_waiting());
            let own = outlet.output.borrow_mut().journal.as_mut()?.position(may_advance.then_some(common));
            (own != Some(common)).then(|| (*number, own.map(shown)))
        };
        let exceptions = self.resumable.borrow().iter().filter_map(exception).collect();
        if let Ok(body) = body::encode(&Positions { common: shown(common), exceptions }) {
            self.link.outbox.put(Message { kind: Kind::Positions, channel: 0, body: &body });
        }
    }
}

/// Serves a link that another member has opened, until it ends.
pub async fn host(worker: Rc<Worker>, connection: BusConnection) {
    let node = &worker.node;
    let member = connection.peer;
    // Only members may forward: a forwarded client's address and login are taken on trust.
    let Some(cluster) = node.replication().filter(|cluster| cluster.view().node(member).is_some()) else {
        return tracing::debug!(%member, "rejecting clients forwarded by a node outside this replica set");
    };
    let connection = match adopt(connection) {
        Ok(connection) => connection,
        Err(error) => {
            return tracing::warn!(%error, %member, "a link that forwards clients could not be registered");
        }
    };
    let outbox = Outbox::of_master(cluster.in_sync_flag(member));
    if let (why, clients @ 1..) = HostedLink::run(&worker, connection, outbox, None).await {
        node.deliveries.note_failure();
        tracing::info!(%member, why, clients, "the clients that a member has forwarded are gone: the link to that member has ended");
    }
}

/// Serves a link that a proxy has opened, until it ends.
pub async fn host_proxy(worker: Rc<Worker>, proxy: ProxyConnection) {
    let ProxyConnection { connection, address, local_address, counted: _counted } = proxy;
    let Some(seal) = worker.node.proxies.seal.clone() else { return };
    let mut connection = match adopt(connection) {
        Ok(connection) => connection,
        Err(error) => return tracing::warn!(%error, %address, "the link of a proxy could not be registered"),
    };
    connection.reader.limit_bodies(PROXY_FRAME_BYTES_MAX);
    let outbox = Outbox::for_proxy(Untrusted { seal, proxy: connection.peer });
    // From here on the peer is only compared with members, and a proxy may have claimed the id of one.
    connection.peer = NodeId([0; 20]);
    let proxy = Some(ProxyLink { address, local_address });
    if let (why, clients @ 1..) = HostedLink::run(&worker, connection, outbox, proxy).await {
        tracing::info!(%address, why, clients, "the clients that a proxy has forwarded are gone: the link to that proxy has ended");
    }
}

fn on_message(worker: &Rc<Worker>, hosted: &Rc<HostedLink>, message: Message<'_>) -> Result<(), String> {
    if message.kind == Kind::Confirm {
        let confirmation = Confirmation::decode(message.body).ok_or("a confirmation cannot be read")?;
        if let Some(outlet) = hosted.resumable.borrow().get(&message.channel) {
            outlet.output.borrow_mut().confirm(confirmation);
        }
        return Ok(());
    }
    let node = &worker.node;
    let unreadable = |error: body::BodyError| error.to_string();
    if let Some((proxy, untrusted)) = hosted.proxy() {
        match message.kind {
            Kind::Open if hosted.link.channel_of(message).is_none() => {
                match proxy.admit(node, untrusted, body::decode(message.body).map_err(unreadable)?) {
                    Ok((info, start, resumable)) => {
                        run(worker, hosted, message.channel, info, start, resumable)
                    }
                    Err(line) => reject(&hosted.link, message.channel, &line),
                }
                return Ok(());
            }
            Kind::Fate => return ProxyLink::on_fate(node, untrusted, message.body).map_err(unreadable),
            Kind::Kill => return ProxyLink::on_kill(node, untrusted, message.body).map_err(unreadable),
            // These concern only one of the proxy's own clients.
            Kind::End | Kind::Recall | Kind::Close | Kind::Interrupt | Kind::Stopping | Kind::Closing => {}
            kind => return Err(format!("the proxy has sent a message that it may not send ({kind:?})")),
        }
    }
    match (message.kind, hosted.link.channel_of(message)) {
        (Kind::Fate, _) => {
            let (fate, ticket) = body::decode(message.body).map_err(unreadable)?;
            node.deliveries.post(fate, [ticket]);
        }
        _ if node.is_sharded() => {
            return Err("the peer tries to forward clients, but this node is not in a replica set".to_owned());
        }
        (Kind::Open, None) => {
            open(worker, hosted, message.channel, body::decode(message.body).map_err(unreadable)?)
        }
        (Kind::End, Some(channel)) => {
            channel.client.service.has_hung_up.store(true, Ordering::Release);
            channel.on_last(Last::End);
        }
        (Kind::Recall, Some(channel)) => {
            if channel.client.is_logged_in.load(Ordering::Relaxed) {
                channel.send(Kind::ReadAhead, &[]);
            }
            channel.on_last(Last::Recall);
            channel.client.recall(|_| true);
        }
        (Kind::Close, Some(channel)) => {
            channel.on_last(Last::Close);
            channel.client.kill();
        }
        (Kind::Interrupt, Some(channel)) => {
            channel.client.service.session_epoch.interrupt(|_| true);
            channel.on_last(Last::Interrupted);
            channel.client.kill();
        }
        (Kind::Stopping, Some(channel)) => {
            // A repeated message must not start another task.
            if channel.client.will_arrive() {
                channel.client.withhold_jobs();
                tokio::task::spawn_local(hold_jobs(node.clone(), channel));
            }
        }
        (Kind::Closing, Some(channel)) => {
            if !channel.client.service.is_closing.swap(true, Ordering::AcqRel) {
                tokio::task::spawn_local(end_transaction(channel));
            }
        }
        (Kind::Probe, Some(channel)) => channel.on_probe(),
        (
            Kind::End
            | Kind::Recall
            | Kind::Close
            | Kind::Stopping
            | Kind::Closing
            | Kind::Probe
            | Kind::Interrupt,
            None,
        ) => {}
        (Kind::LoadedScript | Kind::EvaluatedScript, _) => {
            // Load the stored scripts from the log first. Otherwise an earlier SCRIPT FLUSH in the log could
            // remove this script later.
            scripting::stored::refresh(node);
            match message.kind {
                Kind::LoadedScript => node.lua.scripts.keep_loaded(Sha::of(message.body), message.body),
                _ => node.lua.scripts.keep_evaluated(Sha::of(message.body), message.body),
            }
        }
        (Kind::Busy, _) => {
            _ = node.service.long_script.send_replace(body::decode(message.body).map_err(unreadable)?)
        }
        (Kind::Kill, _) => {
            let (id, is_function) = body::decode(message.body).map_err(unreadable)?;
            let target = if is_function { KillTarget::Functions } else { KillTarget::Scripts };
            node.clients.get(id).inspect(|client| scripting::kill::run_ahead(node, client, target));
        }
        (Kind::Handover, _) => {
            node.service.arrivals.announce(Some(body::decode(message.body).map_err(unreadable)?))
        }
        (kind, _) => return Err(format!("the member has sent an unexpected message ({kind:?})")),
    }
    Ok(())
}

/// Answers [`Kind::Closing`].
async fn end_transaction(channel: Rc<Channel>) {
    let client = &channel.client;
    platform::wait_until(1, || !client.is_in_transaction() || channel.last().is_some()).await;
    channel.send(Kind::Closing, &[]);
}

/// Answers [`Kind::Stopping`], and gives no job to any client until the member has closed this connection and
/// the application has noticed that. A load balancer spreads a Celery worker's connections over the members,
/// and the worker drops all of its connections when one closes.
async fn hold_jobs(node: Arc<Node>, channel: Rc<Channel>) {
    // A proxy has all connections of its application, and must not affect other clients.
    if channel.client.service.proxy.get().is_some() {
        channel.client.wait.blocked.lock().iter().for_each(|blocked| blocked.withdraw());
        wait_for_last_job(&node, &channel.client).await;
        return channel.send(Kind::Stopping, &[]);
    }
    if node.service.job_holds.fetch_add(1, Ordering::SeqCst) == 0 {
        for client in node.clients.all().iter().filter(|client| client.via_service_port) {
            client.wait.blocked.lock().iter().for_each(|blocked| blocked.withdraw());
        }
    }
    wait_for_last_job(&node, &channel.client).await;
    channel.send(Kind::Stopping, &[]);
    drop(channel);
    platform::sleep_ms(JOBS_HELD_MS).await;
    node.service.job_holds.fetch_sub(1, Ordering::SeqCst);
}

/// Waits until this master runs the client's commands, and has released the reply with the client's last
/// popped job. The caller must ensure that the client gets no more jobs. Returns early if the client's
/// session ends or moves away.
pub(super) async fn wait_for_last_job(node: &Node, client: &ClientInfo) {
    let log = node.store.log();
    let mut last_lsn = None;
    while let Some(epoch) = client.service.session_epoch.epoch()
        && !client.service.session_epoch.is_recalled()
        && !client.killed.load(Ordering::Acquire)
    {
        if node.service.arrivals.is_open(epoch)
            && log.positions().reached(node.ack_level()) >= *last_lsn.get_or_insert_with(|| log.end().lsn)
        {
            return;
        }
        platform::sleep_ms(CHECK_PERIOD_MS).await;
    }
}

/// How this node tells the forwarder that a session may be resumed.
#[derive(Clone, Copy)]
enum Interruption {
    /// Only a master of a later epoch can resume the session.
    Final,
    /// This node does not serve now. It may continue in this epoch, and can then resume the session itself.
    Suspension(Epoch),
}

/// Returns `None` unless a resumable session has ended because this node does not serve the session's epoch.
fn interruption(node: &Node, client: &ClientInfo) -> Option<Interruption> {
    client.service.session_id.get()?;
    let session_epoch = &client.service.session_epoch;
    match (node.working_epoch(), session_epoch.epoch()) {
        (None, Some(epoch)) => Some(Interruption::Suspension(epoch)),
        (working, epoch) if working == epoch && !session_epoch.is_interrupted() => None,
        _ => Some(Interruption::Final),
    }
}

fn open(worker: &Rc<Worker>, hosted: &Rc<HostedLink>, number: u64, opening: Opening) {
    let Opening { id, address, local_address, connected_at_ms, epoch, start, holder, resumable } = opening;
    let (node, link) = (&worker.node, &hosted.link);
    if let Start::New(_) = start
        && let Err(line) = ConnectedClient::admit(node, Some(address.ip()), true)
    {
        // An interrupted client would take the error for the reply to a request that may have run.
        let is_new = resumable.as_ref().is_none_or(|resumable| resumable.resumption.is_none());
        return reject(link, number, if is_new { line } else { "" });
    }
    let info = node.clients.connect_to_service(Some(id), address, local_address, connected_at_ms);
    info.service.session_epoch.set(Some(Epoch(epoch)));
    info.receipts.holder.store(holder, Ordering::Relaxed);
    run(worker, hosted, number, info, start, resumable);
}

/// Ends a channel that has no session. `line` is the error for the client, and may be empty.
fn reject(link: &Link, number: u64, line: &str) {
    link.outbox.put(Message { kind: Kind::Data, channel: number, body: line.as_bytes() });
    link.outbox.put(Message { kind: Kind::Close, channel: number, body: &[] });
}

/// Runs the session of a client that has been admitted, on the channel with this number.
fn run(
    worker: &Rc<Worker>,
    hosted: &Rc<HostedLink>,
    number: u64,
    info: Arc<ClientInfo>,
    start: Start,
    resumable: Option<Resumable>,
) {
    let (node, link) = (&worker.node, &hosted.link);
    let channel = Channel::new(number, link.outbox.clone(), info.clone());
    link.channels.borrow_mut().insert(number, channel.clone());
    let outlet = Outlet::new(ToClient::Forwarded(channel.clone()), info.clone());
    if let Some(resumable) = &resumable {
        info.service.session_id.get_or_init(|| resumable.id);
        hosted.resumable.borrow_mut().insert(number, outlet.clone());
        if !hosted.wants_positions.replace(true) {
            hosted.send_positions(node);
        }
    }
    let worker = worker.clone();
    let hosted = hosted.clone();
    let client = ConnectedClient::new(node, info);
    tokio::task::spawn_local(async move {
        let input = FromClient::Forwarded(channel.clone());
        let carried = Carried { start, unread: Vec::new() };
        let left = connection::run_session(worker.clone(), input, outlet, carried, resumable).await;
        let interruption = interruption(&worker.node, &client.info).filter(|_| left.is_none());
        if interruption.is_some() {
            Deliveries::leave_to_next_master(&client.info);
        }
        worker.node.deliveries.end_connection(&client.info).await;
        // Free the client's id first, because the session may come back to this node.
        drop(client);
        hosted.link.channels.borrow_mut().remove(&number);
        hosted.resumable.borrow_mut().remove(&number);
        match interruption {
            Some(Interruption::Final) => return channel.send(Kind::Interrupt, &[]),
            Some(Interruption::Suspension(epoch)) => {
                worker.node.service.suspensions.add(epoch);
                return channel.send(Kind::Suspend, &[]);
            }
            None => {}
        }
        // Return the session only if the other member recalled it. Otherwise input may still be in flight.
        let returned = left.filter(|_| channel.last() == Some(Last::Recall));
        let returned = returned.and_then(|(_, mut carried)| {
            hosted
                .proxy()
                .inspect(|(_, untrusted)| untrusted.seal_start(channel.client.id, &mut carried.start));
            body::encode(&carried).ok()
        });
        if !returned.is_some_and(|bytes| channel.send_session(Kind::Return, &bytes)) {
            let is_in_order = channel.client.receipts.has_ended_in_order.load(Ordering::Relaxed);
            channel.send(Kind::Close, if is_in_order { &[1] } else { &[] });
        }
    });
}
