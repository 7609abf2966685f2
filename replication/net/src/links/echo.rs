//! Echoes, with which a node tests whether its link carries large messages ([`FrameKind::Echo`]). The answer is
//! small, like an acknowledgement, so that an echo needs of the link what the log stream needs.

use std::net::SocketAddr;

use holdfast_cluster::election::echoes::{Echo, EchoOutcome};

use super::connect::{BusConnection, connect};
use crate::platform;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;

/// The body of an echo. Its contents mean nothing.
static BODY: [u8; FrameKind::Echo.body_max()] = [0; FrameKind::Echo.body_max()];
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

/// Answers another node's echo.
pub async fn answer(mut connection: BusConnection) {
    if let Some(Ok(Some(_))) = platform::within_ms(BODY_WAIT_MS, connection.reader.next()).await
        && let Err(error) = connection.writer.send(&[]).await
    {
        tracing::debug!(peer = %connection.peer, %error, "an echo could not be answered");
    }
}
