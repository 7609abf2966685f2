//! Echoes, with which a node tests whether its link carries large messages ([`FrameKind::Echo`]). The answer
//! is small, like an acknowledgement, so that an echo needs of the link what the log stream needs. A *two-way
//! echo* comes back whole, because forwarded clients need large messages in both directions.

use std::net::SocketAddr;

use holdfast_cluster::election::echoes::{Echo, EchoOutcome};

use super::connect::{BusConnection, connect};
use crate::platform;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;

/// The body of an echo.
static BODY: [u8; FrameKind::Echo.body_max()] = [0; FrameKind::Echo.body_max()];
/// The first byte of a two-way echo.
const TWO_WAY: u8 = 1;
/// The body of a two-way echo. It is longer than a jumbo frame.
static TWO_WAY_BODY: [u8; 10 << 10] = [TWO_WAY; 10 << 10];
/// A node waits this long for the body of another node's echo.
const BODY_WAIT_MS: u64 = 10_000;

/// Sends an echo on a connection of its own, so that it neither waits behind other messages nor delays them.
pub async fn send(me: &Identity, address: SocketAddr, echo: Echo) -> EchoOutcome {
    let exchange = async {
        let mut connection = match connect(me, address, FrameKind::Echo, Some(echo.to)).await {
            Ok((connection, _)) => connection,
            Err(error) if error.is_final() => return EchoOutcome::Refused,
            Err(_) => return EchoOutcome::Lost,
        };
        let is_sent = connection.writer.send(&BODY).await.is_ok();
        if is_sent && matches!(connection.reader.next().await, Ok(Some(_))) {
            EchoOutcome::Answered
        } else {
            EchoOutcome::Lost
        }
    };
    platform::within_ms(echo.timeout_ms, exchange).await.unwrap_or(EchoOutcome::Lost)
}

/// Sends a two-way echo on a new connection of the kind [`FrameKind::Echo`], and returns whether it has come
/// back. The caller bounds the time.
pub async fn comes_back(mut connection: BusConnection) -> bool {
    connection.writer.send(&TWO_WAY_BODY).await.is_ok()
        && matches!(connection.reader.next().await, Ok(Some(_)))
}

/// Answers another node's echo.
pub async fn answer(mut connection: BusConnection) {
    if let Some(Ok(Some(body))) = platform::within_ms(BODY_WAIT_MS, connection.reader.next()).await
        && let Err(error) =
            connection.writer.send(if body.first() == Some(&TWO_WAY) { &body[..] } else { &[] }).await
    {
        tracing::debug!(peer = %connection.peer, %error, "an echo could not be answered");
    }
}
