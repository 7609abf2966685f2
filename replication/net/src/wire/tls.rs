//! TLS 1.3 on the two halves of a connection. rustls implements the whole protocol; this module only moves
//! the bytes.
//!
//! The read and write halves are independent, unlike those of tokio-rustls: a connection can move to another
//! runtime, and either half can be dropped alone. Each write becomes one system call, and one TLS record if
//! it fits into a record.
//!
//! No `close_notify` is sent or required. Truncation is harmless: frames carry their length, and the end of
//! the stream has no meaning in the protocol.

use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::net::Ipv4Addr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use holdfast_storage::platform::locks::Mutex;
use rustls::pki_types::UnixTime;
use rustls::server::Acceptor;
use rustls::{ClientConnection, Connection, NamedGroup, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::wire::certificates::{self, Certificates, TlsSetup};

/// Initial size of the read buffer. It doubles while reads fill it, so only busy connections have a large
/// one.
const READ_BYTES_MIN: usize = 2 << 10;
/// At most this many bytes are read or encrypted at a time.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The listener looks for the dialer's preferred key exchange in at most this many bytes.
const CLIENT_HELLO_BYTES_MAX: usize = 16 << 10;

/// The halves of a connection whose TLS handshake is done.
pub type Halves<R, W> = (TlsReader<R>, TlsWriter<W>);

/// The dialer's side of the handshake. The last handshake message is sent with the first write.
///
/// # Errors
/// When the connection fails. [`ErrorKind::InvalidData`] contains a [`rustls::Error`].
pub async fn dial<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    socket: (R, W),
    certificates: &Certificates,
) -> io::Result<Halves<R, W>> {
    let setup = certificates.current().map_err(invalid)?;
    // With an IP address as server name, rustls sends no SNI.
    let tls = ClientConnection::new(setup.dialer.clone(), Ipv4Addr::UNSPECIFIED.into()).map_err(invalid)?;
    let encrypted = BytesMut::with_capacity(READ_BYTES_MIN);
    handshake(socket, Session::new(tls.into(), certificates, setup), encrypted).await
}

/// The listener's side of the handshake.
///
/// # Errors
/// As [`dial`].
pub async fn accept<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    mut socket: (R, W),
    certificates: &Certificates,
) -> io::Result<Halves<R, W>> {
    let mut encrypted = BytesMut::with_capacity(READ_BYTES_MIN);
    let preferred = read_preferred_group(&mut socket.0, &mut encrypted).await?;
    let setup = certificates.current().map_err(invalid)?;
    let config = if preferred == Some(NamedGroup::X25519) { &setup.x25519_listener } else { &setup.listener };
    let tls = ServerConnection::new(config.clone()).map_err(invalid)?;
    handshake(socket, Session::new(tls.into(), certificates, setup), encrypted).await
}

/// Reads the dialer's first message into `encrypted`, and returns the first key exchange group that it
/// offers. Returns `None` if the message is not valid. The handshake then finds that out again, and tells the
/// dialer.
async fn read_preferred_group(
    input: &mut (impl AsyncRead + Unpin),
    encrypted: &mut BytesMut,
) -> io::Result<Option<NamedGroup>> {
    let mut acceptor = Acceptor::default();
    let mut parsed = 0;
    while parsed < CLIENT_HELLO_BYTES_MAX {
        if parsed == encrypted.len() && input.read_buf(encrypted).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let Ok(taken @ 1..) = acceptor.read_tls(&mut &encrypted[parsed..]) else { break };
        parsed += taken;
        let Ok(accepted) = acceptor.accept() else { break };
        if let Some(accepted) = accepted {
            return Ok(accepted.client_hello().named_groups().and_then(|groups| groups.first().copied()));
        }
    }
    Ok(None)
}

/// Completes the handshake. `encrypted` holds what has been read from the socket so far.
async fn handshake<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    (input, output): (R, W),
    session: Session,
    encrypted: BytesMut,
) -> io::Result<Halves<R, W>> {
    let session = Arc::new(Mutex::new(session));
    let mut reader = TlsReader { socket: input, session: session.clone(), encrypted, room: READ_BYTES_MIN };
    let mut writer = TlsWriter { socket: output, session: session.clone(), encrypted: Vec::new(), sent: 0 };
    while session.lock().tls.is_handshaking() {
        writer.send_own_messages().await?;
        if reader.encrypted.is_empty() && std::future::poll_fn(|cx| reader.poll_socket(cx)).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let processed = session.lock().process(&mut reader.encrypted);
        if let Err(error) = processed {
            // Send the TLS alert, which tells the peer why the handshake failed.
            writer.send_own_messages().await.ok();
            return Err(error);
        }
    }
    Ok((reader, writer))
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

/// What both halves share.
#[derive(Debug)]
struct Session {
    tls: Connection,
    certificates: Certificates,
    /// The `TlsSetup` against which the peer's certificate was last verified.
    accepted_by: Arc<TlsSetup>,
    began: UnixTime,
}

impl Session {
    fn new(mut tls: Connection, certificates: &Certificates, accepted_by: Arc<TlsSetup>) -> Self {
        // Remove rustls's buffer limit, because the writer drains all TLS records at once and has a limit of
        // its own.
        tls.set_buffer_limit(None);
        Self { tls, certificates: certificates.clone(), accepted_by, began: certificates::now() }
    }

    /// Returns an error once the peer's certificate has been revoked, or its certificate authority has been
    /// removed. An expired certificate does not end the connection, so that a renewal interrupts nothing.
    fn check_peer(&mut self) -> io::Result<()> {
        if let Some(setup) = self.certificates.newer_than(&self.accepted_by) {
            setup.check(self.tls.peer_certificates().unwrap_or_default(), self.began).map_err(invalid)?;
            self.accepted_by = setup;
        }
        Ok(())
    }

    /// Gives rustls the beginning of `encrypted`, which must not be empty.
    fn process(&mut self, encrypted: &mut BytesMut) -> io::Result<()> {
        match self.tls.read_tls(&mut &encrypted[..])? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            taken => encrypted.advance(taken),
        }
        self.tls.process_new_packets().map(drop).map_err(invalid)
    }

    fn take_records(&mut self, encrypted: &mut Vec<u8>) -> io::Result<()> {
        while self.tls.wants_write() {
            self.tls.write_tls(encrypted)?;
        }
        Ok(())
    }
}

/// The receiving half.
#[derive(Debug)]
pub struct TlsReader<R> {
    socket: R,
    session: Arc<Mutex<Session>>,
    /// Bytes that were read from the socket, and have not been passed to rustls yet.
    encrypted: BytesMut,
    /// Bytes that the next read of the socket has room for.
    room: usize,
}

impl<R: AsyncRead + Unpin> TlsReader<R> {
    /// The connection's `tls-exporter` (RFC 9266), which is a value that both ends of this connection know
    /// and that no other connection has.
    ///
    /// # Errors
    /// When the session has failed.
    pub fn channel_binding(&self) -> io::Result<[u8; 32]> {
        let session = self.session.lock();
        session.tls.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", Some(&[])).map_err(invalid)
    }

    /// The socket below TLS.
    pub fn socket(&self) -> &R {
        &self.socket
    }

    /// Returns the socket, and a function that rebuilds the reader around a replacement socket.
    pub fn into_parts<S>(self) -> (R, impl FnOnce(S) -> TlsReader<S>) {
        let Self { socket, session, encrypted, room } = self;
        (socket, move |socket| TlsReader { socket, session, encrypted, room })
    }

    fn poll_socket(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.encrypted.reserve(self.room);
        let count = ready!(pin!(self.socket.read_buf(&mut self.encrypted)).poll(cx))?;
        if count >= self.room {
            self.room = (2 * self.room).min(CHUNK_BYTES_MAX);
        }
        Poll::Ready(Ok(count))
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for TlsReader<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let mut session = this.session.lock();
            session.check_peer()?;
            let mut plain = session.tls.reader();
            match plain.fill_buf() {
                Ok(bytes) => {
                    let count = bytes.len().min(out.remaining());
                    out.put_slice(&bytes[..count]);
                    plain.consume(count);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
            if !this.encrypted.is_empty() {
                session.process(&mut this.encrypted)?;
                continue;
            }
            drop(session);
            if ready!(this.poll_socket(cx))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// The sending half. The last bytes written may stay buffered until a flush.
#[derive(Debug)]
pub struct TlsWriter<W> {
    socket: W,
    session: Arc<Mutex<Session>>,
    /// Outgoing TLS records. The first `sent` bytes are already written to the socket.
    encrypted: Vec<u8>,
    sent: usize,
}

impl<W: AsyncWrite + Unpin> TlsWriter<W> {
    /// The socket below TLS.
    pub fn socket(&self) -> &W {
        &self.socket
    }

    /// Returns the socket, and a function that rebuilds the writer around a replacement socket.
    pub fn into_parts<S>(self) -> (W, impl FnOnce(S) -> TlsWriter<S>) {
        let Self { socket, session, encrypted, sent } = self;
        (socket, move |socket| TlsWriter { socket, session, encrypted, sent })
    }

    /// Sends rustls's own records: handshake messages and alerts.
    async fn send_own_messages(&mut self) -> io::Result<()> {
        self.session.lock().take_records(&mut self.encrypted)?;
        self.flush().await
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.encrypted.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.encrypted[self.sent..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        self.encrypted.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for TlsWriter<W> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    /// Writes only from the first two buffers, which are a frame's header and its body.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        let mut room = CHUNK_BYTES_MAX;
        let parts = [0, 1].map(|index| {
            let part = parts.get(index).map_or(&[][..], |part| &part[..part.len().min(room)]);
            room -= part.len();
            IoSlice::new(part)
        });
        let mut session = this.session.lock();
        session.check_peer()?;
        let count = session.tls.writer().write_vectored(&parts)?;
        session.take_records(&mut this.encrypted)?;
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A socket has no buffer of its own to flush.
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use rustls::HandshakeKind;

    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn the_listener_takes_the_group_that_the_dialer_prefers_without_a_further_round_trip() {
        let certificates = Certificates::default();
        for group in [NamedGroup::X25519, NamedGroup::secp384r1] {
            let mut setup = TlsSetup::clone(&certificates.current().unwrap());
            if group != NamedGroup::X25519 {
                setup.dial_like_version_1_0();
            }
            let of_dialer = Certificates::default();
            of_dialer.replace(Some(Arc::new(setup)));
            let (near, far) = tokio::io::duplex(100);
            let dialing = async {
                let (reader, mut writer) = dial(tokio::io::split(near), &of_dialer).await.unwrap();
                writer.send_own_messages().await.unwrap();
                (reader, writer)
            };
            let (_dialer, accepted) = tokio::join!(dialing, accept(tokio::io::split(far), &certificates));
            let (reader, _writer) = accepted.unwrap();
            let tls = &reader.session.lock().tls;
            assert_eq!(tls.negotiated_key_exchange_group().map(|it| it.name()), Some(group));
            assert_eq!(tls.handshake_kind(), Some(HandshakeKind::Full));
        }
    }
}
