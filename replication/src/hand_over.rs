//! What a master without a cluster asks of its replicas for FAILOVER. It connects to the port of their log
//! stream, so both sides prove the secret that replication needs anyway.

use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_ids::{Lsn, NodeId};
use tokio::sync::{mpsc, oneshot};

use crate::links::connect::{BusConnection, connect};
use crate::platform;
use crate::stream::sender::Sender;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;
use crate::wire::log_stream::Message;

/// How long each of the two steps may take: connecting, and getting the answer.
const STEP_MS: u64 = 3000;

/// Why a replica has not agreed.
#[derive(Debug, thiserror::Error)]
pub enum HandOverError {
    /// It has certainly not got the question.
    #[error("{0}")]
    NotAsked(String),
    /// It has refused, and has changed nothing.
    #[error("{0}")]
    Refused(String),
    /// It may have done what it was asked for.
    #[error("{0}")]
    NoAnswer(String),
}

/// What a replica is asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wish {
    /// To lead, if its log is at least this long.
    Lead(Lsn),
    /// To follow the master with this clients' port.
    Follow(SocketAddr),
}

/// A wish that has arrived.
pub(crate) struct Asked {
    pub from: NodeId,
    pub wish: Wish,
    /// Gets the reason if the wish is refused.
    pub answer: oneshot::Sender<Result<(), &'static str>>,
}

/// Asks the node `replica`, whose log stream has the port `bus`.
pub(crate) async fn ask(
    me: &Identity,
    replica: NodeId,
    bus: SocketAddr,
    wish: Wish,
) -> Result<(), HandOverError> {
    use HandOverError::{NoAnswer, NotAsked, Refused};
    let question = match wish {
        Wish::Lead(needed) => Message::TakeOver { needed_lsn: needed.0 },
        Wish::Follow(master) => Message::FollowOther { master: master.to_string() },
    };
    let question = question.encode().map_err(|error| NotAsked(error.to_string()))?;
    let connected = platform::within_ms(STEP_MS, connect(me, bus, FrameKind::LogStream, Some(replica))).await;
    let connected = connected.ok_or_else(|| NotAsked(format!("{bus} does not answer")))?;
    let (mut connection, _) = connected.map_err(|error| NotAsked(error.to_string()))?;
    let exchange = async {
        connection.writer.send(&question).await.ok()?;
        connection.reader.next().await.ok()?
    };
    let body = platform::within_ms(STEP_MS, exchange).await.flatten();
    match body.as_deref().map(Message::decode) {
        Some(Ok(Message::Agreed)) => Ok(()),
        Some(Ok(Message::Refused { reason })) => Err(Refused(reason)),
        _ => Err(NoAnswer(format!("{bus} has not answered the question"))),
    }
}

/// Serves a connection to the log stream's port: passes a wish on to `wishes`, and all else to `sender`.
pub(crate) async fn serve(
    mut connection: BusConnection,
    from: SocketAddr,
    sender: Arc<Sender>,
    wishes: mpsc::UnboundedSender<Asked>,
) {
    let Some(Ok(Some(first))) = platform::within_ms(STEP_MS, connection.reader.next()).await else { return };
    let wish = match Message::decode(&first) {
        Ok(Message::TakeOver { needed_lsn }) => Some(Wish::Lead(Lsn(needed_lsn))),
        Ok(Message::FollowOther { master }) => master.parse().ok().map(Wish::Follow),
        _ => None,
    };
    let Some(wish) = wish else { return sender.serve_after(Some(first), connection, from).await };
    let (answer, answered) = oneshot::channel();
    // If the driver has stopped, there is no answer.
    wishes.send(Asked { from: connection.peer, wish, answer }).ok();
    let reply = match answered.await {
        Ok(Ok(())) => Message::Agreed,
        Ok(Err(reason)) => Message::Refused { reason: reason.to_owned() },
        Err(_) => return,
    };
    if let Ok(bytes) = reply.encode() {
        // If this fails, the master asks again.
        platform::within_ms(STEP_MS, connection.writer.send(&bytes)).await.map(Result::ok);
    }
}
