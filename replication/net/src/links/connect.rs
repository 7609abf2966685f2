//! Opens a connection of one kind to another node. Gossip, the metadata group, the log stream and slot
//! migrations all use this module.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use holdfast_ids::NodeId;

use crate::platform::{self, OwnedReadHalf, OwnedWriteHalf, SharedReadHalf, SharedWriteHalf, TcpStream};
use crate::wire::frame::FrameKind;
use crate::wire::frame_io::{FrameReader, FrameWriter};
use crate::wire::hello::{self, Connection, HelloError, Identity};
use crate::wire::tls::{TlsReader, TlsWriter};

/// A connection between two nodes that has completed its handshake (hello).
pub type BusConnection = Connection<OwnedReadHalf, OwnedWriteHalf>;
/// The receiving half of a [`BusConnection`].
pub type BusReader<R = OwnedReadHalf> = FrameReader<TlsReader<R>>;
/// The sending half of a [`BusConnection`].
pub type BusWriter<W = OwnedWriteHalf> = FrameWriter<TlsWriter<W>>;

/// A connection attempt is abandoned after this time.
const CONNECT_TIME_MS: u64 = 2000;
/// A peer that vanished silently is noticed after about twice this time, even when nothing is sent.
const KEEPALIVE_S: u64 = 15;

/// Why a node could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The TCP connection failed.
    #[error("cannot connect to {address}: {error}")]
    Connect {
        /// The address that was dialed.
        address: SocketAddr,
        /// Why it failed.
        error: io::Error,
    },
    /// The TCP connection was made, but the hello failed.
    #[error("{address}: {error}")]
    Hello {
        /// The address that was dialed.
        address: SocketAddr,
        /// Why the hello failed.
        error: HelloError,
    },
}

impl ConnectError {
    /// Whether the node's process is gone: its host answered that no process listens on the port, or another
    /// node answers there.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Connect { error, .. } => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::Hello { error, .. } => matches!(error, HelloError::AnotherNode { .. }),
        }
    }

    /// Whether another attempt would fail in the same way: no process listens there, the wrong node answers,
    /// the peer fails to prove the secret, or TLS settings or versions are incompatible.
    pub fn is_final(&self) -> bool {
        use HelloError::{Myself, Secret, Tls, Version};
        self.is_refusal()
            || matches!(self, Self::Hello { error: Myself | Secret { .. } | Tls(_) | Version { .. }, .. })
    }
}

/// Connects and performs the handshake (hello). `dialed` is the node that should answer, if that is known.
/// Returns the connection and its local address.
///
/// # Errors
/// When no node answers, or the node that answers does not know the secret or is not `dialed`.
pub async fn connect(
    identity: &Identity,
    address: SocketAddr,
    kind: FrameKind,
    dialed: Option<NodeId>,
) -> Result<(BusConnection, Option<SocketAddr>), ConnectError> {
    greet(open(address).await?, identity, address, kind, dialed).await
}

/// The first half of [`connect`]: opens the TCP connection, which costs little processor time.
pub(super) async fn open(address: SocketAddr) -> Result<TcpStream, ConnectError> {
    let unreachable = |error| ConnectError::Connect { address, error };
    let stream = platform::within_ms(CONNECT_TIME_MS, platform::connect(address))
        .await
        .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
        .map_err(unreachable)?;
    prepare(&stream).map_err(unreachable)?;
    Ok(stream)
}

/// The second half of [`connect`]: performs the handshake.
pub(super) async fn greet(
    stream: TcpStream,
    identity: &Identity,
    address: SocketAddr,
    kind: FrameKind,
    dialed: Option<NodeId>,
) -> Result<(BusConnection, Option<SocketAddr>), ConnectError> {
    let local = stream.local_addr().ok();
    let ip = address.ip().to_canonical().to_string();
    let connection = hello::dial(stream.into_split(), identity, kind, dialed, &ip)
        .await
        .map_err(|error| ConnectError::Hello { address, error })?;
    Ok((connection, local))
}

/// Moves a connection that another runtime accepted to the current runtime.
///
/// # Errors
/// When the operating system cannot move the connection. The connection is then closed.
pub fn adopt(connection: BusConnection) -> io::Result<BusConnection> {
    replace_socket(connection, platform::adopt)
}

/// As [`adopt`], for a connection that other threads may read and write: see [`platform::share`].
///
/// # Errors
/// As [`adopt`].
pub fn share(connection: BusConnection) -> io::Result<Connection<SharedReadHalf, SharedWriteHalf>> {
    replace_socket(connection, platform::share)
}

fn replace_socket<R, W>(
    connection: BusConnection,
    replace: fn(OwnedReadHalf, OwnedWriteHalf) -> io::Result<(R, W)>,
) -> io::Result<Connection<R, W>> {
    let BusConnection { peer, start, bus_port, membership, common_level, reader, writer } = connection;
    let (reader, make_reader) = reader.into_parts();
    let (writer, make_writer) = writer.into_parts();
    let (reader, decrypting) = reader.into_parts();
    let (writer, encrypting) = writer.into_parts();
    let (reader, writer) = replace(reader, writer)?;
    let reader = decrypting(reader);
    let writer = encrypting(writer);
    Ok(Connection {
        common_level,
        peer,
        start,
        bus_port,
        membership,
        reader: make_reader(reader),
        writer: make_writer(writer),
    })
}

/// Disables Nagle's algorithm and enables TCP keepalive.
pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    platform::prepare(stream, Duration::from_secs(KEEPALIVE_S))
}
