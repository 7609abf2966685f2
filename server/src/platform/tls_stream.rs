//! A client's socket under TLS, with the same calls as a plain one. Both halves of a connection share it.
//! That is safe, because a connection never leaves its worker's thread.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::{ServerConfig, ServerConnection};
use tokio::io::ReadBuf;

use super::TcpStream;

/// The most plaintext that is encrypted or decrypted at a time, bytes.
const CHUNK: usize = 16 * 1024;

/// The socket and its TLS session.
pub struct TlsStream {
    socket: Arc<TcpStream>,
    session: RefCell<Session>,
}

struct Session {
    tls: ServerConnection,
    /// Number of bytes at the front of the unsent output that are already encrypted, but not yet completely
    /// written to the socket.
    encrypted: usize,
}

/// The socket in the form that rustls needs: `WouldBlock` when nothing can be read or written now.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TlsStream {
    /// Waits for the client to begin the TLS session.
    ///
    /// # Errors
    /// When the configuration cannot be used.
    pub fn new(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        let tls = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Self { socket: Arc::new(socket), session: RefCell::new(Session { tls, encrypted: 0 }) })
    }

    /// The socket below the TLS session.
    pub fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }

    /// Sends the beginning of `bytes`, and returns how many bytes of it the socket has taken. After
    /// `WouldBlock` the next call must begin with the same bytes, because some of them are encrypted already.
    ///
    /// # Errors
    /// `WouldBlock` when the socket takes nothing now. Any other error means that the connection has failed.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Session { tls, encrypted } = &mut *self.session.borrow_mut();
        if *encrypted == 0 {
            *encrypted = tls.writer().write(&bytes[..bytes.len().min(CHUNK)])?;
        }
        self.send(tls)?;
        Ok(std::mem::take(encrypted))
    }

    /// Waits until the socket takes bytes again.
    ///
    /// # Errors
    /// When the connection has failed.
    pub async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Reads what the client has sent. This also handles TLS control messages: key exchange and close.
    ///
    /// # Errors
    /// When the connection fails, or the client does not speak TLS as the configuration wants it.
    pub fn poll_read(&self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Session { tls, .. } = &mut *self.session.borrow_mut();
        loop {
            let room = buffer.remaining().min(CHUNK);
            match tls.reader().read(buffer.initialize_unfilled_to(room)) {
                Ok(count) => {
                    buffer.advance(count);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Most clients close without a TLS close notification. That is harmless, because a truncated
                // request does not run.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(error)),
            }
            ready!(self.poll_advance(tls, context))?;
        }
    }

    /// Does the handshake. Returns the client's verified certificate (DER), if it has presented one.
    ///
    /// # Errors
    /// As [`Self::poll_read`].
    pub fn poll_handshake(&self, context: &mut Context<'_>) -> Poll<io::Result<Option<Vec<u8>>>> {
        let Session { tls, .. } = &mut *self.session.borrow_mut();
        while tls.is_handshaking() {
            if ready!(self.poll_advance(tls, context))? {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Poll::Ready(Ok(tls
            .peer_certificates()
            .and_then(<[_]>::first)
            .map(|certificate| certificate.to_vec())))
    }

    /// Writes pending TLS output to the socket, and feeds received bytes to `tls`. Returns `true` if the
    /// client has closed its side.
    fn poll_advance(&self, tls: &mut ServerConnection, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        match self.send(tls) {
            // The task is woken when the socket accepts more output. The client may have to send something
            // before that happens, so this function continues to read.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if self.socket.poll_write_ready(context)?.is_ready() {
                    return Poll::Ready(Ok(false));
                }
            }
            sent => sent?,
        }
        ready!(self.socket.poll_read_ready(context))?;
        let count = match tls.read_tls(&mut Socket(&self.socket)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Ready(Ok(false)),
            read => read?,
        };
        if let Err(error) = tls.process_new_packets() {
            // Tells the client the reason, if it still reads.
            self.send(tls).ok();
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error)));
        }
        Poll::Ready(Ok(count == 0))
    }

    /// Ends the TLS session properly. If the socket is full, the client gets no close notification.
    pub fn send_end(&self) {
        let Session { tls, .. } = &mut *self.session.borrow_mut();
        tls.send_close_notify();
        self.send(tls).ok();
    }

    fn send(&self, tls: &mut ServerConnection) -> io::Result<()> {
        while tls.wants_write() {
            tls.write_tls(&mut Socket(&self.socket))?;
        }
        Ok(())
    }
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        self.send_end();
    }
}
