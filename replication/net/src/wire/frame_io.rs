//! Reads and writes a connection as frames: one half returns the bodies that arrive, the other sends bodies.

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::Decoder;

use crate::platform;
use crate::wire::frame::{FrameCodec, FrameError, FrameKind};

/// Bytes reserved for reading while the length of the next frame is unknown.
const READ_RESERVE_BYTES: usize = 8 << 10;

/// A buffer that has grown beyond this size is freed. Otherwise a single command of 500 MB would keep that
/// much memory on each connection that it went through.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The receiving half of a connection.
#[derive(Debug)]
pub struct FrameReader<R> {
    stream: R,
    codec: FrameCodec,
    unread: BytesMut,
    received_bytes: u64,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Reads a connection of this kind.
    pub fn new(stream: R, kind: FrameKind) -> Self {
        Self { stream, codec: FrameCodec::new(kind), unread: BytesMut::new(), received_bytes: 0 }
    }

    /// Switches the reader to frames of `kind`, from the next frame on.
    pub fn for_kind(self, kind: FrameKind) -> Self {
        Self { codec: FrameCodec::new(kind), ..self }
    }

    /// Refuses bodies that are longer than `bytes`, for a peer that is not trusted with the memory that the
    /// kind of connection allows.
    pub fn limit_bodies(&mut self, bytes: usize) {
        self.codec.limit_bodies(bytes);
    }

    /// The kind of the connection.
    pub fn kind(&self) -> FrameKind {
        self.codec.kind()
    }

    /// Takes the stream out of the reader. Returns the stream, and a function that rebuilds the reader from
    /// that stream or from a replacement.
    pub fn into_parts<S>(self) -> (R, impl FnOnce(S) -> FrameReader<S>) {
        let Self { stream, codec, unread, received_bytes } = self;
        (stream, move |stream| FrameReader { stream, codec, unread, received_bytes })
    }

    /// The stream that it reads.
    pub fn stream(&self) -> &R {
        &self.stream
    }

    /// Number of bytes received so far. When it grows the peer is alive, even if its next frame takes long to
    /// arrive completely.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// The next body, or `None` when the connection ended after a whole frame. Cancel-safe: dropping the
    /// future loses nothing.
    ///
    /// # Errors
    /// When the connection fails or a frame is invalid. The connection cannot be read any further then.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(body) = self.codec.decode(&mut self.unread)? {
                if body.len() > KEPT_BYTES_MAX {
                    // Copy the bytes after the body, so that they do not keep its allocation alive.
                    self.unread = BytesMut::from(&self.unread[..]);
                }
                return Ok(Some(body));
            }
            if self.unread.len() == self.unread.capacity() {
                self.unread.reserve(READ_RESERVE_BYTES);
            }
            match self.stream.read_buf(&mut self.unread).await? {
                0 => return self.codec.decode_eof(&mut self.unread),
                count => self.received_bytes += count as u64,
            }
        }
    }
}

/// The sending half of a connection.
#[derive(Debug)]
pub struct FrameWriter<W> {
    stream: W,
    codec: FrameCodec,
    framed: BytesMut,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    /// Writes a connection of this kind.
    pub fn new(stream: W, kind: FrameKind) -> Self {
        Self { stream, codec: FrameCodec::new(kind), framed: BytesMut::new() }
    }

    /// Switches the writer to frames of `kind`, from the next frame on.
    pub fn for_kind(self, kind: FrameKind) -> Self {
        Self { codec: FrameCodec::new(kind), ..self }
    }

    /// Takes the stream out of the writer. Returns the stream, and a function that rebuilds the writer from
    /// that stream or from a replacement.
    pub fn into_parts<S>(self) -> (W, impl FnOnce(S) -> FrameWriter<S>) {
        let Self { stream, codec, framed } = self;
        (stream, move |stream| FrameWriter { stream, codec, framed })
    }

    /// The stream that it writes to.
    pub fn stream(&self) -> &W {
        &self.stream
    }

    /// Sends one body; returns when the kernel has all of it. After a call that failed or was dropped the
    /// connection cannot be used any more: half a frame may have been sent.
    ///
    /// # Errors
    /// When the body is too long (nothing was sent then) or the connection fails.
    pub async fn send(&mut self, body: &[u8]) -> Result<(), FrameError> {
        let header = self.codec.header(body.len())?;
        platform::probe::frame_sent(header.len() + body.len());
        self.stream.write_all_buf(&mut Buf::chain(&header[..], body)).await?;
        Ok(self.stream.flush().await?)
    }

    /// Runs `work` and sends the heartbeat `sign` every `period_ms` until it is done, so that the peer does
    /// not consider this busy node dead.
    ///
    /// # Errors
    /// When the connection fails; the work is dropped then.
    pub async fn send_until<T>(
        &mut self,
        work: impl Future<Output = T>,
        sign: &[u8],
        period_ms: u64,
    ) -> Result<T, FrameError> {
        let mut work = std::pin::pin!(work);
        loop {
            match platform::within_ms(period_ms, work.as_mut()).await {
                Some(done) => return Ok(done),
                None => self.send(sign).await?,
            }
        }
    }

    /// As [`Self::send`], with a body that consists of what `write` appends to the buffer it gets, followed
    /// by what `write` returns.
    ///
    /// # Errors
    /// As [`Self::send`], and those of `write`: nothing was sent then.
    pub async fn send_with<'b, E: From<FrameError>>(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> Result<&'b [u8], E>,
    ) -> Result<(), E> {
        self.framed.clear();
        let rest = self.codec.encode_with(&mut self.framed, write)?;
        platform::probe::frame_sent(self.framed.len() + rest.len());
        self.stream.write_all_buf(&mut Buf::chain(&self.framed[..], rest)).await.map_err(FrameError::Io)?;
        self.stream.flush().await.map_err(FrameError::Io)?;
        if self.framed.capacity() > KEPT_BYTES_MAX {
            self.framed = BytesMut::new();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn bodies_arrive_complete_and_in_order_from_a_stream_of_small_pieces() {
        // 7 bytes at a time, so that each header and body arrives in pieces.
        let (near, far) = tokio::io::duplex(7);
        let bodies: Vec<Vec<u8>> = (0..50).map(|n| vec![n as u8; n * 37]).collect();
        let sent = bodies.clone();
        let sender = async move {
            let mut writer = FrameWriter::new(near, FrameKind::LogStream);
            for body in &sent {
                writer.send(body).await.unwrap();
            }
        };
        let receiver = async move {
            let mut reader = FrameReader::new(far, FrameKind::LogStream);
            let mut found = Vec::new();
            while let Some(body) = reader.next().await.unwrap() {
                found.push(body.to_vec());
            }
            found
        };
        let ((), found) = tokio::join!(sender, receiver);
        assert_eq!(found, bodies);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn after_a_long_frame_neither_end_keeps_its_memory() {
        let (near, far) = tokio::io::duplex(1 << 20);
        let (long, short) = (vec![7; 2 * KEPT_BYTES_MAX], b"short");
        let sender = async move {
            let mut writer = FrameWriter::new(near, FrameKind::LogStream);
            let write = |out: &mut BytesMut| {
                out.extend_from_slice(&long[1..]);
                Ok::<_, FrameError>(&long[..1])
            };
            writer.send_with(write).await.unwrap();
            writer.send(short).await.unwrap();
            writer.framed.capacity()
        };
        let receiver = async move {
            let mut reader = FrameReader::new(far, FrameKind::LogStream);
            let body = reader.next().await.unwrap().unwrap();
            let is_sole_owner = body.is_unique();
            (is_sole_owner, reader.next().await.unwrap().unwrap())
        };
        let (kept_bytes, (is_sole_owner, next)) = tokio::join!(sender, receiver);
        assert!(kept_bytes <= KEPT_BYTES_MAX, "the sender keeps {kept_bytes} bytes");
        assert!(is_sole_owner, "the reader keeps the long body's memory");
        assert_eq!(&next[..], short);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_busy_node_sends_signs_of_life() {
        let (near, far) = tokio::io::duplex(1000);
        let mut writer = FrameWriter::new(near, FrameKind::LogStream);
        let mut reader = FrameReader::new(far, FrameKind::LogStream);
        let signs = async {
            for _ in 0..3 {
                assert_eq!(reader.next().await.unwrap().unwrap(), &b"busy"[..]);
            }
        };
        // The work is done when three heartbeats have arrived.
        writer.send_until(signs, b"busy", 5).await.unwrap();
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_connection_that_breaks_within_a_frame_is_an_error() {
        let (mut near, far) = tokio::io::duplex(1000);
        near.write_all(&[30, 0, 0, 0, 1]).await.unwrap();
        drop(near);
        let error = FrameReader::new(far, FrameKind::Gossip).next().await.unwrap_err();
        assert!(matches!(error, FrameError::EndedWithinFrame(5)), "{error}");
    }
}
