//! One connection to `sentinel-port`. The client may be unauthenticated, so the connection gets little
//! memory: one short request, and one reply, which is sent before the next request runs. Events need no
//! queue, because a subscriber is sent the difference between the state that it last saw and the newest
//! state.

use std::io;
use std::sync::Arc;

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Limits, ReplyWriter, RequestParser};
use holdfast_replication::Handle;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;

use super::commands::{After, Client};
use super::topology::{Standing, Topology};
use crate::client::clients::ClientInfo;
use crate::client::session::Session;
use crate::config::CertificateUser;
use crate::net::certificate;
use crate::node::{Node, permission};
use crate::platform::{self, ClientStream, OwnedWriteHalf};

/// The longest request.
const REQUEST_BYTES_MAX: usize = 4096;
/// Room for each read.
const READ_BYTES: usize = 512;
/// A client that has not taken a reply after this time is disconnected.
const WRITE_MS_MAX: u64 = 5000;

/// Delay of the `+switch-master` event, ms, so that queries that waited for the election are answered first.
/// ioredis gives up for good if the event arrives while it asks for the master.
const SWITCH_DELAY_MS: u64 = 500;

/// Serves a client until it disconnects or breaks a limit, or until this member loses the majority.
///
/// # Errors
/// When the connection has failed.
pub async fn serve(
    node: Arc<Node>,
    cluster: Handle,
    mut topology: watch::Receiver<Arc<Topology>>,
    stream: ClientStream,
    info: Arc<ClientInfo>,
) -> io::Result<()> {
    let mut login_time = std::pin::pin!(until_login_is_late(node.config.snapshot().login_timeout));
    let certificate = tokio::select! {
        done = platform::handshake(&stream) => done?,
        () = &mut login_time => return Ok(()),
    };
    let mut session = Session::new(info, node.new_login());
    let kind = node.config.snapshot().tls_auth_clients_user;
    if let Some(shown) = certificate.filter(|_| kind != CertificateUser::Off) {
        permission::log_in_by_certificate(&node, &mut session, &certificate::user_names(&shown, kind));
    }
    let mut client = Client::new(node, cluster, topology.clone(), session);
    let (mut input, output) = platform::split(stream);
    let mut unread = Vec::new();
    let mut parser = RequestParser::default();
    let mut known = topology.borrow_and_update().clone();
    loop {
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, client.session.protocol);
        let newest = topology.borrow_and_update().clone();
        if newest.standing == Standing::CutOff {
            return Ok(());
        }
        let mut after = After::Continue;
        if newest.standing == Standing::Current && !Arc::ptr_eq(&newest, &known) {
            if client.is_subscribed() && newest.epoch != known.epoch {
                platform::sleep_ms(SWITCH_DELAY_MS).await;
            }
            after = client.tell(|| newest.events_since(&known), &mut reply);
            known = newest;
        } else if let Some(outcome) = run_next(&mut client, &mut parser, &mut unread, &mut reply).await {
            after = outcome;
        } else {
            let mut piece = [0; READ_BYTES];
            tokio::select! {
                count = input.read(&mut piece) => match count? {
                    0 => return Ok(()),
                    count => unread.extend_from_slice(&piece[..count]),
                },
                changed = topology.changed() => changed.map_err(io::Error::other)?,
                () = &mut login_time, if client.lacks_login() => return Ok(()),
            }
        }
        platform::within_ms(WRITE_MS_MAX, send(&output, &bytes)).await.ok_or(io::ErrorKind::TimedOut)??;
        if after == After::Close {
            return Ok(());
        }
        platform::after_ready_tasks().await;
    }
}

async fn until_login_is_late(timeout_s: u64) {
    match timeout_s {
        0 => std::future::pending().await,
        seconds => platform::sleep_ms(seconds.saturating_mul(1000)).await,
    }
}

/// Runs the first request of `unread`, and removes it. Returns `None` if the request is incomplete.
async fn run_next(
    client: &mut Client,
    parser: &mut RequestParser,
    unread: &mut Vec<u8>,
    reply: &mut ReplyWriter<'_>,
) -> Option<After> {
    // A subscription may name more channels than the data port allows before a login.
    let limits = Limits { bulk_max: REQUEST_BYTES_MAX, authenticated: true };
    let mut start = 0;
    let outcome = match parser.next(unread, &mut start, &limits) {
        Ok(Some(request)) => {
            start += request.length();
            client.run(request.arguments(), reply).await.map(Some)
        }
        Ok(None) if unread.len() - start > REQUEST_BYTES_MAX => {
            reply
                .error(&format!("ERR a request on sentinel-port may have at most {REQUEST_BYTES_MAX} bytes"));
            Ok(Some(After::Close))
        }
        Ok(None) => Ok(None),
        Err(error) => Err(CommandError::Protocol(error)),
    };
    unread.drain(..start);
    outcome.unwrap_or_else(|error| {
        reply.error(&error);
        Some(if error.closes_connection() { After::Close } else { After::Continue })
    })
}

async fn send(output: &OwnedWriteHalf, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match output.try_write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => output.writable().await?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
