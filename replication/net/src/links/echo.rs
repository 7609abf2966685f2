//! Echoes, with which a node tests whether its link carries large messages ([`FrameKind::Echo`]). An echo
//! uses the link in the same way as the log stream: the other node connects, this node sends a lot of data,
//! and little comes back. So the tested node asks another node to *fetch* 64 KB from it, and to report when
//! the data has arrived. In a *two-way echo* the whole message is sent back, because forwarded clients need
//! large messages in both directions.

use std::net::SocketAddr;

use holdfast_cluster::election::echoes::{Echo, EchoOutcome};

use super::connect::{BusConnection, connect};
use crate::platform;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;

/// What is fetched in an echo.
static BODY: [u8; FrameKind::Echo.body_max()] = [0; FrameKind::Echo.body_max()];
/// The first byte of a two-way echo.
const TWO_WAY: u8 = 1;
/// The message that asks the other node to fetch [`BODY`] from the sender.
const FETCH_FROM_ME: u8 = 2;
/// The message that asks for [`BODY`].
const SEND_BODY: u8 = 3;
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
        if is_answered(connection, &[FETCH_FROM_ME]).await {
            EchoOutcome::Answered
        } else {
            EchoOutcome::Lost
        }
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

/// Does this node's part in another node's echo. `peer_address` is that node's bus address, if it is known. A
/// failure closes the connection without an answer.
pub async fn answer(me: Identity, mut connection: BusConnection, peer_address: Option<SocketAddr>) {
    let peer = connection.peer;
    let answering = async {
        let message = connection.reader.next().await.ok()??;
        let answer: &[u8] = match *message.first()? {
            TWO_WAY => &message,
            SEND_BODY => &BODY,
            FETCH_FROM_ME => {
                let (back, _) = connect(&me, peer_address?, FrameKind::Echo, Some(peer)).await.ok()?;
                is_answered(back, &[SEND_BODY]).await.then_some(&[])?
            }
            _ => return None,
        };
        connection.writer.send(answer).await.ok()
    };
    if platform::within_ms(ANSWER_MS_MAX, answering).await.flatten().is_none() {
        tracing::debug!(%peer, "an echo could not be answered");
    }
}
