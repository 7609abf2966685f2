//! Accepts connections: performs the hello handshake, reads gossip, and hands connections for other purposes
//! to the driver.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use holdfast_storage::platform::locks::Mutex;
use tokio::task::JoinSet;

use super::common::Common;
use super::connect::{BusConnection, prepare};
use super::connection_event::ConnectionEvent;
use crate::platform::{self, TcpListener, TcpStream};
use crate::wire::frame::FrameKind;
use crate::wire::gossip;
use crate::wire::hello::{self, HelloError};

/// Pause after a failed accept, for example when no file descriptors are left.
const ACCEPT_PAUSE_MS: u64 = 100;

/// Accepts connections until the task is dropped; that closes them.
pub(super) async fn listen(common: Arc<Common>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    let mut failing = false;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !std::mem::replace(&mut failing, true) {
                    tracing::error!(%error, "the bus cannot accept connections");
                }
                platform::sleep_ms(ACCEPT_PAUSE_MS).await;
                continue;
            }
        };
        failing = false;
        let mut place = common.pending_hellos.enter(from.ip());
        let common = common.clone();
        let own_handle = Arc::new(Mutex::new(None));
        let handle = own_handle.clone();
        let task = platform::spawn_in(&mut connections, async move {
            let connection = tokio::select! {
                biased;
                connection = common.pacing.in_background(accept_hello(&common, stream, from)) => connection,
                () = place.lost() => {
                    tracing::debug!(%from, "an idle connection to the bus was closed in favour of a newer one");
                    None
                }
            };
            let Some(connection) = connection else { return };
            let kind = connection.kind();
            // The handshakes of a proxy must not get the priority that those of members have.
            if !kind.is_of_proxy() {
                place.proved(from.ip());
            }
            if kind != FrameKind::Gossip {
                let connection = Box::new(connection);
                // Sending the event fails only if the driver has ended.
                drop(common.events.send(ConnectionEvent::Connected { kind, connection, from }).await);
                return;
            }
            if let Some(own) = handle.lock().take()
                && let Some(older) = common.newest_readers.lock().insert(connection.peer, own)
            {
                older.abort();
            }
            common.pacing.note_incoming(connection.peer);
            read_gossip(&common, connection, from).await;
        });
        *own_handle.lock() = Some(task);
    }
}

async fn accept_hello(common: &Common, stream: TcpStream, from: SocketAddr) -> Option<BusConnection> {
    if let Err(error) = prepare(&stream) {
        tracing::debug!(%error, %from, "a connection to the bus was lost");
        return None;
    }
    let from_ip = from.ip().to_canonical().to_string();
    match hello::accept(stream.into_split(), &common.me.identity(), &from_ip).await {
        // A proxy may claim a member's id, so its hello says nothing about that member.
        Ok(connection) if connection.kind().is_of_proxy() => Some(connection),
        Ok(connection) => {
            common.refusals.lock().forget(from.ip(), connection.peer);
            Some(connection)
        }
        Err(error) => {
            if let HelloError::Secret { claimed, .. } = &error {
                common.refusals.lock().note_other_secret(*claimed);
            }
            // These two errors are not logged as warnings. If a node has dialed itself, the dialing side logs
            // that. A peer that hangs up may only be testing whether the port is open.
            let quiet = matches!(error, HelloError::Myself | HelloError::HungUp);
            if !quiet && common.refusals.lock().note_refused(from.ip(), error.claimed()) {
                tracing::warn!(%error, from = %from.ip(), "a connection to the bus is refused; logged once for each peer");
            } else {
                tracing::debug!(%error, %from, "a connection to the bus is refused");
            }
            None
        }
    }
}

async fn read_gossip(common: &Common, connection: BusConnection, from: SocketAddr) {
    // The writer is kept, because dropping it would close the connection.
    let BusConnection { peer, start, bus_port, mut reader, writer: _writer, .. } = connection;
    let starts = common.me.identity().starts;
    let _listed = common.connection_list.enter(false, peer, Arc::new(AtomicUsize::new(0)));
    let mut has_spoken = false;
    loop {
        let body = match reader.next().await {
            Ok(Some(body)) => body,
            Ok(None) if has_spoken => return,
            Ok(None) => {
                let address = SocketAddr::new(from.ip().to_canonical(), bus_port);
                // Sending the event fails only if the driver has ended.
                return drop(common.events.send(ConnectionEvent::LeftSilently { address }).await);
            }
            Err(error) => {
                tracing::debug!(%error, %peer, "a gossip connection broke");
                return;
            }
        };
        has_spoken = true;
        let message = match gossip::decode(&body) {
            Ok(message) if message.header.sender == peer => Box::new(message),
            Ok(message) => {
                let claimed = message.header.sender;
                tracing::warn!(%peer, %claimed, "a node sent gossip in another node's name; its connection is closed");
                return;
            }
            Err(error) => {
                tracing::warn!(%error, %peer, "a gossip message cannot be read; the connection is closed");
                return;
            }
        };
        if !starts.note_heard(peer, start) {
            tracing::warn!(%peer, "a newer process uses the same node id as this peer; the connection to \
                the older process is closed");
            return;
        }
        if common.events.send(ConnectionEvent::Received { message, from }).await.is_err() {
            return;
        }
    }
}
