//! Echoes, with which a node tests whether its link carries large messages ([`FrameKind::Echo`]). An echo
//! uses the link in the same way as the log stream: the other node connects, this node sends a lot of data,
//! and little comes back. So the tested node asks another node to *fetch* 64 KB from it, and to report when
//! the data has arrived. In a *two-way echo* the whole message is sent back, because forwarded clients need
//! large messages in both directions.
//!
//! A request to fetch consists of its kind and the number of fetches, one byte each. A replica sends three
//! empty messages in return: when it is ready for more of the log, when it has connected, and when it has
//! fetched everything. A voter sends only the last of them. A replica that is not ready sends one byte
//! instead.

use std::net::SocketAddr;

use holdfast_cluster::election::echoes::{Echo, EchoOutcome, EchoPurpose, FETCH_BYTES};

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
/// The answer of a replica that waits for its own disk or process.
const NOT_READY: u8 = 6;
/// The first byte of a test of connections. The other node connects back, and then returns the message.
const CONNECT_AND_RETURN: u8 = 7;
/// The body of a test of connections, which is as long as that of a two-way echo.
static CONNECTIONS_BODY: [u8; 10 << 10] = [CONNECT_AND_RETURN; 10 << 10];
/// The body of a two-way echo, which the other node sends back whole. It is longer than an Ethernet jumbo
/// frame.
static TWO_WAY_BODY: [u8; 10 << 10] = [TWO_WAY; 10 << 10];
/// A node spends at most this long on answering another node's echo (a test of that node's link). One echo
/// may fetch the test data up to 255 times.
const ANSWER_MS_MAX: u64 = 120_000;
/// A node abandons another node's echo if one step of it takes this long.
const STEP_MS_MAX: u64 = 10_000;

const _: () = assert!(BODY.len() as u64 == FETCH_BYTES);

/// Sends an echo (a test of this node's link). The echo uses new connections, so that it neither waits behind
/// other messages nor delays them.
pub async fn send(me: &Identity, address: SocketAddr, echo: Echo) -> EchoOutcome {
    let kind = match echo.purpose {
        EchoPurpose::OwnLink => {
            return send_to_voter(me, address, echo, &[FETCH_FROM_ME, echo.fetches]).await;
        }
        EchoPurpose::OwnInboundLink => return send_to_voter(me, address, echo, &[SEND_BODY]).await,
        EchoPurpose::Connections => return send_to_voter(me, address, echo, &CONNECTIONS_BODY).await,
        EchoPurpose::Replica => FETCH_AS_REPLICA,
        EchoPurpose::Reconnect => FETCH_AND_RECONNECT,
    };
    let asking = async {
        let (mut connection, _) = connect(me, address, FrameKind::Echo, Some(echo.to)).await.ok()?;
        connection.writer.send(&[kind, echo.fetches]).await.ok()?;
        let answer = connection.reader.next().await.ok()??;
        Some((connection, answer))
    };
    let Some(Some((mut connection, answer))) = platform::within_ms(echo.accept_ms, asking).await else {
        return EchoOutcome::Lost;
    };
    if answer[..] == [NOT_READY] {
        return EchoOutcome::NotReady;
    }
    if platform::within_ms(echo.timeout_ms, has_answer(&mut connection)).await != Some(true) {
        return EchoOutcome::Refused;
    }
    let has_fetched = platform::within_ms(echo.pass_ms, has_answer(&mut connection)).await == Some(true);
    if has_fetched { EchoOutcome::Answered } else { EchoOutcome::Lost }
}

async fn send_to_voter(me: &Identity, address: SocketAddr, echo: Echo, request: &[u8]) -> EchoOutcome {
    let exchange = async {
        let mut connection = match connect(me, address, FrameKind::Echo, Some(echo.to)).await {
            Ok((connection, _)) => connection,
            Err(error) if error.is_final() => return EchoOutcome::Refused,
            Err(_) => return EchoOutcome::Lost,
        };
        if is_answered(&mut connection, request).await { EchoOutcome::Answered } else { EchoOutcome::Lost }
    };
    platform::within_ms(echo.timeout_ms, exchange).await.unwrap_or(EchoOutcome::Lost)
}

/// Sends a two-way echo on a new connection of the kind [`FrameKind::Echo`], and returns whether it has come
/// back. The caller bounds the time.
pub async fn comes_back(mut connection: BusConnection) -> bool {
    is_answered(&mut connection, &TWO_WAY_BODY).await
}

async fn is_answered(connection: &mut BusConnection, message: &[u8]) -> bool {
    connection.writer.send(message).await.is_ok() && has_answer(connection).await
}

async fn has_answer(connection: &mut BusConnection) -> bool {
    matches!(connection.reader.next().await, Ok(Some(_)))
}

/// Does this node's part in another node's echo. `peer_address` is that node's bus address, if it is known.
/// In an echo to a replica, `is_ready` says whether this node is waiting for more of the log. A failure
/// closes the connection without an answer.
pub async fn answer<IsReady: Future<Output = bool>>(
    me: Identity,
    mut connection: BusConnection,
    peer_address: Option<SocketAddr>,
    is_ready: impl FnOnce(EchoPurpose) -> IsReady,
) {
    let peer = connection.peer;
    let answering = async {
        let message = platform::within_ms(STEP_MS_MAX, connection.reader.next()).await?.ok()??;
        let purpose = match *message.first()? {
            TWO_WAY => return connection.writer.send(&message).await.ok(),
            CONNECT_AND_RETURN => {
                connect(&me, peer_address?, FrameKind::Echo, Some(peer)).await.ok()?;
                return connection.writer.send(&message).await.ok();
            }
            SEND_BODY => return send_bodies(&mut connection).await,
            FETCH_FROM_ME => EchoPurpose::OwnLink,
            FETCH_AS_REPLICA => EchoPurpose::Replica,
            FETCH_AND_RECONNECT => EchoPurpose::Reconnect,
            _ => return None,
        };
        let reports_steps = purpose != EchoPurpose::OwnLink;
        if reports_steps {
            if !is_ready(purpose).await {
                return connection.writer.send(&[NOT_READY]).await.ok();
            }
            connection.writer.send(&[]).await.ok()?;
        }
        let connecting = connect(&me, peer_address?, FrameKind::Echo, Some(peer));
        let (mut back, _) = platform::within_ms(STEP_MS_MAX, connecting).await?.ok()?;
        if reports_steps {
            connection.writer.send(&[]).await.ok()?;
        }
        // All fetches are requested at once, so that their time shows the link's rate and not its round trip.
        let fetches = *message.get(1)?;
        for _ in 0..fetches {
            platform::within_ms(STEP_MS_MAX, back.writer.send(&[SEND_BODY])).await?.ok()?;
        }
        for _ in 0..fetches {
            platform::within_ms(STEP_MS_MAX, has_answer(&mut back)).await?.then_some(())?;
        }
        connection.writer.send(&[]).await.ok()
    };
    if platform::within_ms(ANSWER_MS_MAX, answering).await.flatten().is_none() {
        tracing::debug!(%peer, "an echo was not answered");
    }
}

/// Answers the fetch that has just arrived, and all further ones, until the other node disconnects.
async fn send_bodies(connection: &mut BusConnection) -> Option<()> {
    while platform::within_ms(STEP_MS_MAX, is_answered(connection, &BODY)).await? {}
    Some(())
}
