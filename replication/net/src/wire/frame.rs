//! FORMAT: the frame around every message on the bus. Numbers are little-endian.
//!
//! ```text
//! 0       4         5      6
//! | length | version | kind | body … |
//!   length  bytes that follow it: 2 + body
//! ```
//!
//! Frames travel within TLS, which notices every changed byte.
//!
//! A length beyond the connection's limit is refused before memory is allocated for it. Memory grows with the
//! bytes that arrive, not with the announced length. Every error ends the connection, because nothing shows
//! where the next frame begins.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

/// Version of a frame. The messages in it have versions of their own.
pub const FRAME_VERSION: u8 = 1;
/// Bytes before the body of a frame.
pub const FRAME_HEADER_SIZE: usize = KIND + 1;

const LENGTH: std::ops::Range<usize> = 0..4;
const VERSION: usize = LENGTH.end;
const KIND: usize = VERSION + 1;
/// At most this many bytes of buffer are reserved before the data for them has arrived.
const GROWTH_MAX: usize = 256 << 10;

/// The purpose of a frame and, after the hello, of a whole connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FrameKind {
    /// The hello: the first frames of every connection.
    Hello,
    /// Gossip: small messages that must not wait behind others.
    Gossip,
    /// Requests and answers of the metadata group.
    Metadata,
    /// A shard's log, or a full copy of its data.
    LogStream,
    /// Slots that move to another shard.
    SlotMigration,
    /// Messages that clients publish for clients of other nodes.
    Messages,
    /// Commands that one node's server asks another node's server to run, and their replies. Each frame
    /// contains either requests in the Redis protocol, or the replies to all requests of one frame.
    Commands,
    /// A node's statistics, requested for another node's dashboard, or by a member whose own link to the node
    /// is silent. Each frame from the dialer is a request, and is answered with the text of INFO and CLUSTER
    /// INFO.
    NodeStats,
    /// The connections of clients that a member of a replica set forwards to the master.
    Clients,
    /// Two nodes tell each other which clusters they belong to, with one message in each direction. This is
    /// used between nodes whose clusters may hold the same data, for example after a recovery.
    Relatives,
    /// A test of the dialer's link: one large frame is answered by an empty frame. If the first byte of the
    /// large frame is 1, the whole frame is sent back instead. Available from format level 2.
    Echo,
    /// A member tells a proxy where the master is, at each change and as a heartbeat. The proxy sends
    /// nothing. Available from format level 2.
    ProxyRoutes,
    /// The connections of clients that a proxy forwards to the master. Available from format level 2.
    ProxyClients,
}

impl FrameKind {
    const ALL: [Self; 13] = [
        Self::Hello,
        Self::Gossip,
        Self::Metadata,
        Self::LogStream,
        Self::SlotMigration,
        Self::Messages,
        Self::Commands,
        Self::NodeStats,
        Self::Clients,
        Self::Relatives,
        Self::Echo,
        Self::ProxyRoutes,
        Self::ProxyClients,
    ];

    /// Whether connections of this kind are dialed by proxies. Only `proxy-secret` opens such a connection,
    /// and that secret opens no other.
    pub const fn is_of_proxy(self) -> bool {
        matches!(self, Self::ProxyRoutes | Self::ProxyClients)
    }

    /// The number of this kind of frame on the wire.
    pub const fn number(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Gossip => 2,
            Self::Metadata => 3,
            Self::LogStream => 4,
            Self::SlotMigration => 5,
            Self::Messages => 6,
            Self::Commands => 7,
            Self::NodeStats => 8,
            Self::Clients => 9,
            Self::Relatives => 10,
            Self::Echo => 11,
            Self::ProxyRoutes => 12,
            Self::ProxyClients => 13,
        }
    }

    /// The kind with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    /// The maximum length in bytes of a body in this kind of frame. A log record can be as long as the
    /// longest command.
    pub const fn body_max(self) -> usize {
        match self {
            Self::Hello => 1 << 10,
            Self::Echo | Self::ProxyRoutes => 64 << 10,
            Self::Gossip | Self::NodeStats | Self::Relatives => 1 << 20,
            Self::Metadata => 64 << 20,
            Self::LogStream
            | Self::SlotMigration
            | Self::Messages
            | Self::Commands
            | Self::Clients
            | Self::ProxyClients => 1 << 30,
        }
    }
}

/// Why the received bytes are not a valid frame for this connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection failed.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The connection ended within a frame.
    #[error("the connection ended within a frame, after {0} bytes of it")]
    EndedWithinFrame(usize),
    /// The announced length is out of bounds.
    #[error("a frame announces {length} bytes; this connection allows between {min} and {max}")]
    Length {
        /// The announced length.
        length: usize,
        /// The smallest allowed length.
        min: usize,
        /// The largest allowed length.
        max: usize,
    },
    /// The frame's version is not the connection's.
    #[error("received a frame of version {found}, but this connection uses version {expected}")]
    Version {
        /// The frame's version.
        found: u8,
        /// The connection's version.
        expected: u8,
    },
    /// The frame's kind is not the connection's.
    #[error("received a frame of kind {found} on a connection for {expected:?}")]
    Kind {
        /// The number of the frame's kind.
        found: u8,
        /// The connection's kind.
        expected: FrameKind,
    },
    /// The body is too long to be sent.
    #[error("a body of {length} bytes is too long to send as {kind:?}")]
    TooLongToSend {
        /// Its length.
        length: usize,
        /// The kind of frame that the body was meant for.
        kind: FrameKind,
    },
}

/// Encodes bodies as frames and decodes frames to bodies, for one kind of connection.
#[derive(Debug)]
pub struct FrameCodec {
    kind: FrameKind,
    received_body_max: usize,
}

impl FrameCodec {
    /// Creates a codec for frames of this kind.
    pub fn new(kind: FrameKind) -> Self {
        Self { kind, received_body_max: kind.body_max() }
    }

    /// Refuses to decode a body that is longer than `bytes`.
    pub fn limit_bodies(&mut self, bytes: usize) {
        self.received_body_max = bytes.min(self.kind.body_max());
    }

    /// The kind of its frames.
    pub fn kind(&self) -> FrameKind {
        self.kind
    }

    /// Validates the frame header before the body has arrived. Returns the length of the whole frame, or
    /// `None` while too few bytes are there.
    fn check_head(&self, bytes: &[u8]) -> Result<Option<usize>, FrameError> {
        let Some(length) = number_at(bytes, LENGTH) else { return Ok(None) };
        let length = length as usize;
        let min = FRAME_HEADER_SIZE - LENGTH.end;
        let max = min + self.received_body_max;
        if !(min..=max).contains(&length) {
            return Err(FrameError::Length { length, min, max });
        }
        match bytes.get(VERSION) {
            Some(&found) if found != FRAME_VERSION => {
                return Err(FrameError::Version { found, expected: FRAME_VERSION });
            }
            _ => {}
        }
        match bytes.get(KIND) {
            Some(&found) if found != self.kind.number() => {
                return Err(FrameError::Kind { found, expected: self.kind });
            }
            _ => {}
        }
        Ok(Some(LENGTH.end + length))
    }
}

impl Decoder for FrameCodec {
    type Item = Bytes;
    type Error = FrameError;

    fn decode(&mut self, source: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
        let Some(total) = self.check_head(source)? else { return Ok(None) };
        if source.len() < total {
            source.reserve((total - source.len()).min(GROWTH_MAX));
            return Ok(None);
        }
        let mut frame = source.split_to(total);
        frame.advance(FRAME_HEADER_SIZE);
        Ok(Some(frame.freeze()))
    }

    fn decode_eof(&mut self, source: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
        match self.decode(source)? {
            None if !source.is_empty() => Err(FrameError::EndedWithinFrame(source.len())),
            frame => Ok(frame),
        }
    }
}

impl FrameCodec {
    /// Appends the beginning of a frame to `out`. `write` appends the beginning of the body, and returns the
    /// rest of the body, which the caller must send next. So a long body is not copied. After an error `out`
    /// is as before.
    ///
    /// # Errors
    /// Those of `write`, and when the body is too long.
    pub fn encode_with<'b, E: From<FrameError>>(
        &mut self,
        out: &mut BytesMut,
        write: impl FnOnce(&mut BytesMut) -> Result<&'b [u8], E>,
    ) -> Result<&'b [u8], E> {
        let start = out.len();
        out.put_bytes(0, FRAME_HEADER_SIZE);
        let written = write(out).and_then(|rest| {
            let (head, body) = out[start..].split_at_mut(FRAME_HEADER_SIZE);
            head.copy_from_slice(&self.header(body.len() + rest.len())?);
            Ok(rest)
        });
        if written.is_err() {
            out.truncate(start);
        }
        written
    }

    /// The header of a frame with a body of `length` bytes.
    ///
    /// # Errors
    /// When the body is too long.
    pub fn header(&self, length: usize) -> Result<[u8; FRAME_HEADER_SIZE], FrameError> {
        if length > self.kind.body_max() {
            return Err(FrameError::TooLongToSend { length, kind: self.kind });
        }
        let (mut head, counted) = ([0; FRAME_HEADER_SIZE], (FRAME_HEADER_SIZE - LENGTH.end + length) as u32);
        head[LENGTH].copy_from_slice(&counted.to_le_bytes());
        head[VERSION] = FRAME_VERSION;
        head[KIND] = self.kind.number();
        Ok(head)
    }
}

impl<B: AsRef<[u8]>> Encoder<B> for FrameCodec {
    type Error = FrameError;

    fn encode(&mut self, body: B, out: &mut BytesMut) -> Result<(), FrameError> {
        let body = body.as_ref();
        out.put_slice(&self.header(body.len())?);
        out.put_slice(body);
        Ok(())
    }
}

fn number_at(bytes: &[u8], place: std::ops::Range<usize>) -> Option<u32> {
    bytes.get(place)?.try_into().ok().map(u32::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn framed(kind: FrameKind, body: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        FrameCodec::new(kind).encode(body, &mut out).unwrap();
        out
    }

    #[test]
    fn a_frame_has_exactly_the_documented_bytes() {
        let frame = framed(FrameKind::Gossip, b"hold");
        assert_eq!(&frame[..], b"\x06\0\0\0\x01\x02hold");
    }

    #[test]
    fn an_incomplete_frame_waits_for_the_rest_and_frames_keep_their_order() {
        let mut all = framed(FrameKind::Metadata, b"one");
        all.extend_from_slice(&framed(FrameKind::Metadata, b""));
        all.extend_from_slice(&framed(FrameKind::Metadata, &[9; 5000]));
        let (mut codec, mut source, mut found) =
            (FrameCodec::new(FrameKind::Metadata), BytesMut::new(), Vec::new());
        for byte in all {
            source.extend_from_slice(&[byte]);
            found.extend(codec.decode(&mut source).unwrap());
        }
        assert_eq!(found, [&b"one"[..], b"", &[9; 5000]]);
        assert!(codec.decode_eof(&mut source).unwrap().is_none());
    }

    #[test]
    fn a_connection_that_ends_within_a_frame_is_an_error() {
        let whole = framed(FrameKind::Gossip, b"hold");
        for length in 1..whole.len() {
            let mut source = BytesMut::from(&whole[..length]);
            let error = FrameCodec::new(FrameKind::Gossip).decode_eof(&mut source).unwrap_err();
            assert!(matches!(error, FrameError::EndedWithinFrame(cut) if cut == length), "{error}");
        }
    }

    #[test]
    fn a_length_beyond_the_limit_is_refused_before_memory_is_allocated() {
        for kind in FrameKind::ALL {
            for length in [0, 1, (2 + kind.body_max() + 1) as u32, u32::MAX] {
                let mut source = BytesMut::from(&length.to_le_bytes()[..]);
                let error = FrameCodec::new(kind).decode(&mut source).unwrap_err();
                assert!(
                    matches!(error, FrameError::Length { length: it, .. } if it == length as usize),
                    "{error}"
                );
                assert!(source.capacity() < 1024);
            }
        }
    }

    #[test]
    fn an_announced_length_takes_little_memory_before_its_bytes_arrive() {
        let mut source = BytesMut::from(&(1u32 << 30).to_le_bytes()[..]);
        assert!(FrameCodec::new(FrameKind::LogStream).decode(&mut source).unwrap().is_none());
        assert!(source.capacity() <= 2 * GROWTH_MAX, "{}", source.capacity());
    }

    #[test]
    fn frames_of_another_version_or_kind_are_refused() {
        let mut source = framed(FrameKind::Gossip, b"x");
        source[VERSION] = 2;
        let error = FrameCodec::new(FrameKind::Gossip).decode(&mut source).unwrap_err();
        assert!(matches!(error, FrameError::Version { found: 2, expected: 1 }), "{error}");
        let mut source = framed(FrameKind::Gossip, b"x");
        let error = FrameCodec::new(FrameKind::Metadata).decode(&mut source).unwrap_err();
        assert!(matches!(error, FrameError::Kind { found: 2, expected: FrameKind::Metadata }), "{error}");
    }

    #[test]
    fn a_body_longer_than_the_limit_is_not_sent() {
        let kind = FrameKind::Hello;
        let mut source = framed(kind, &vec![1; kind.body_max()]);
        assert_eq!(FrameCodec::new(kind).decode(&mut source).unwrap().unwrap().len(), kind.body_max());
        let error =
            FrameCodec::new(kind).encode(vec![1; kind.body_max() + 1], &mut BytesMut::new()).unwrap_err();
        assert!(matches!(error, FrameError::TooLongToSend { .. }), "{error}");
    }
}
