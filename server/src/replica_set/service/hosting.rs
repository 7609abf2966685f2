//! The master's side of a link: runs the sessions of the clients that another member forwards.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_ids::Epoch;
use holdfast_lua::scripts::{KillTarget, Sha};
use holdfast_net::links::connect::{BusConnection, adopt};
use holdfast_net::wire::body;

use super::link::Link;
use crate::client::clients::ClientInfo;
use crate::client::forwarding::channel::{Channel, Last, Outbox};
use crate::client::forwarding::messages::{Carried, Kind, Message, Opening, Start};
use crate::client::stream::{FromClient, ToClient};
use crate::net::connection;
use crate::net::worker::{ConnectedClient, Worker};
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
    let link = Rc::new(Link::with(Outbox::of_master(cluster.in_sync_flag(member))));
    let why = link.run(node, connection, |message, _| on_message(&worker, &link, message)).await;
    let channels = link.channels.take();
    for channel in channels.values() {
        channel.on_last(Last::Close);
        channel.client.kill();
    }
    if !channels.is_empty() {
        node.deliveries.note_failure();
        tracing::info!(%member, why, clients = channels.len(), "the clients that a member has forwarded are gone: the link to that member has ended");
    }
}

fn on_message(worker: &Rc<Worker>, link: &Rc<Link>, message: Message<'_>) -> Result<(), String> {
    let node = &worker.node;
    let unreadable = |error: body::BodyError| error.to_string();
    match (message.kind, link.channel_of(message)) {
        (Kind::Fate, _) => {
            let (fate, ticket) = body::decode(message.body).map_err(unreadable)?;
            node.deliveries.post(fate, [ticket]);
        }
        _ if node.is_sharded() => {
            return Err("the peer tries to forward clients, but this node is not in a replica set".to_owned());
        }
        (Kind::Open, None) => {
            open(worker, link, message.channel, body::decode(message.body).map_err(unreadable)?)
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
        (Kind::Stopping, Some(channel)) => {
            channel.client.withhold_jobs();
            tokio::task::spawn_local(hold_jobs(node.clone(), channel));
        }
        (Kind::Closing, Some(channel)) => drop(tokio::task::spawn_local(end_transaction(channel))),
        (Kind::Probe, Some(channel)) => channel.on_probe(),
        (Kind::End | Kind::Recall | Kind::Close | Kind::Stopping | Kind::Closing | Kind::Probe, None) => {}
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
    client.service.is_closing.store(true, Ordering::Release);
    platform::wait_until(1, || !client.is_in_transaction() || channel.last().is_some()).await;
    channel.send(Kind::Closing, &[]);
}

/// Answers [`Kind::Stopping`], and gives no job to any client until the member has closed this connection and
/// the application has noticed that. A load balancer spreads a Celery worker's connections over the members,
/// and the worker drops all of its connections when one closes.
async fn hold_jobs(node: Arc<Node>, channel: Rc<Channel>) {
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

fn open(worker: &Rc<Worker>, link: &Rc<Link>, number: u64, opening: Opening) {
    let Opening { id, address, local_address, connected_at_ms, epoch, start, holder } = opening;
    let node = &worker.node;
    if let Start::New(_) = start
        && let Err(line) = ConnectedClient::admit(node, address, true)
    {
        link.outbox.put(Message { kind: Kind::Data, channel: number, body: line.as_bytes() });
        return link.outbox.put(Message { kind: Kind::Close, channel: number, body: &[] });
    }
    let info = node.clients.connect_to_service(Some(id), address, local_address, connected_at_ms);
    info.service.session_epoch.set(Some(Epoch(epoch)));
    info.receipts.holder.store(holder, Ordering::Relaxed);
    let channel = Channel::new(number, link.outbox.clone(), info.clone());
    link.channels.borrow_mut().insert(number, channel.clone());
    let worker = worker.clone();
    let link = link.clone();
    let client = ConnectedClient::new(node, info.clone());
    tokio::task::spawn_local(async move {
        let input = FromClient::Forwarded(channel.clone());
        let outlet = Outlet::new(ToClient::Forwarded(channel.clone()), info);
        let left =
            connection::run_session(worker.clone(), input, outlet, Carried { start, unread: Vec::new() })
                .await;
        worker.node.deliveries.end_connection(&client.info).await;
        // Free the client's id first, because the session may come back to this node.
        drop(client);
        link.channels.borrow_mut().remove(&number);
        // Return the session only if the other member recalled it. Otherwise input may still be in flight.
        let returned = left.filter(|_| channel.last() == Some(Last::Recall));
        let returned = returned.and_then(|(_, carried)| body::encode(&carried).ok());
        if !returned.is_some_and(|bytes| channel.send_session(Kind::Return, &bytes)) {
            let is_in_order = channel.client.receipts.has_ended_in_order.load(Ordering::Relaxed);
            channel.send(Kind::Close, if is_in_order { &[1] } else { &[] });
        }
    });
}
