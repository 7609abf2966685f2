//! Echoes, with which a node tests whether its link carries large messages ([`FrameKind::Echo`]). An echo
//! uses the link in the same way as the log stream: the other node connects, this node sends a lot of data,
//! and little comes back. So the tested node asks another node to *fetch* 64 KB from it, and to report when
//! the data has arrived. In a *two-way echo* the whole message is sent back, because forwarded clients need
//! large messages in both directions.

use std::net::SocketAddr;

use holdfast_cluster::election::echoes::{Echo, EchoOutcome, EchoPurpose};

use super::connect::{BusConnection, connect};
use crate::platform;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;

/// The data that the other node fetches in an echo, which is a test of this node's link.
static BODY: [u8; FrameKind::Echo.body_max()] = [0; FrameKind::Echo.body_max()];
/// The first byte of a two-way echo.
const TWO_WAY: u8 = 1;
/// The message that asks the other node to fetch [`BODY`] from the sender.
const FETCH_FROM_ME: u8 = 2;
/// The message that asks for [`BODY`].
const SEND_BODY: u8 = 3;
/// Like [`FETCH_FROM_ME`], for [`EchoPurpose::Replica`].
const FETCH_AS_REPLICA: u8 = 4;
/// Like [`FETCH_FROM_ME`], for [`EchoPurpose::Reconnect`].
const FETCH_AND_RECONNECT: u8 = 5;
/// The body of a two-way echo. It is longer than a jumbo frame.
static TWO_WAY_BODY: [u8; 10 << 10] = [TWO_WAY; 10 << 10];
/// A node spends at most this long on another node's echo.
const ANSWER_MS_MAX: u64 = 10_000;

/// Sends an echo on connections of its own, so that it neither waits behind other messages nor delays them.
pub async fn send(me: &Identity, address: SocketAddr, echo: Echo) -> EchoOutcome {
    let exchange = async {
        let connection = match connect(me, address, FrameKind::Echo, Some(echo.to)).await {
            Ok((connection, _)) => connection,
            Err(error) if error.is_final() => return EchoOutcome::Refused,
            Err(_) => return EchoOutcome::Lost,
        };
        let request = match echo.purpose {
            EchoPurpose::OwnLink => FETCH_FROM_ME,
            EchoPurpose::Replica => FETCH_AS_REPLICA,
            EchoPurpose::Reconnect => FETCH_AND_RECONNECT,
        };
        if is_answered(connection, &[request]).await { EchoOutcome::Answered } else { EchoOutcome::Lost }
    };
    platform::within_ms(echo.timeout_ms, exchange).await.unwrap_or(EchoOutcome::Lost)
}

/// Sends a two-way echo on a new connection of the kind [`FrameKind::Echo`], and returns whether it has come
/// back. The caller bounds the time.
pub async fn comes_back(connection: BusConnection) -> bool {
    is_answered(connection, &TWO_WAY_BODY).await
}

async fn is_answered(mut connection: BusConnection, message: &[u8]) -> bool {
    connection.writer.send(message).await.is_ok() && matches!(connection.reader.next().await, Ok(Some(_)))
}

/// Does this node's part in another node's echo. `peer_address` is that node's bus address, if it is known.
/// After a fetch, `confirms` decides whether this node confirms the echo. A failure closes the connection
/// without an answer.
pub async fn answer<Confirms: Future<Output = bool>>(
    me: Identity,
    mut connection: BusConnection,
    peer_address: Option<SocketAddr>,
    confirms: impl FnOnce(EchoPurpose) -> Confirms,
) {
    let peer = connection.peer;
    let answering = async {
        let message = connection.reader.next().await.ok()??;
        let purpose = match *message.first()? {
            TWO_WAY => return connection.writer.send(&message).await.ok(),
            SEND_BODY => return connection.writer.send(&BODY).await.ok(),
            FETCH_FROM_ME => EchoPurpose::OwnLink,
            FETCH_AS_REPLICA => EchoPurpose::Replica,
            FETCH_AND_RECONNECT => EchoPurpose::Reconnect,
            _ => return None,
        };
        let (back, _) = connect(&me, peer_address?, FrameKind::Echo, Some(peer)).await.ok()?;
        if !is_answered(back, &[SEND_BODY]).await || !confirms(purpose).await {
            return None;
        }
        connection.writer.send(&[]).await.ok()
    };
    if platform::within_ms(ANSWER_MS_MAX, answering).await.flatten().is_none() {
        tracing::debug!(%peer, "an echo was not answered");
    }
}
