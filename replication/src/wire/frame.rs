//! FORMAT: the frame around every message on the bus. Numbers are little-endian.
//!
//! ```text
//! 0       4         5      6        10
//! | length | version | kind | crc32 | body … |                version 1: the hello
//!   length  bytes that follow it: 6 + body
//!   crc32   of length, version, kind and body
//!
//! 0       4         5      6      22
//! | length | version | kind | tag | encrypted body … |        version 2: after the hello
//!   length  bytes that follow it: 18 + body
//!   tag     authenticates length, version, kind and body (seal.rs)
//! ```
//!
//! A length beyond the connection's limit is refused before memory is allocated for it. Memory grows with the
//! bytes that arrive, not with the announced length. Every error ends the connection, because nothing shows
//! where the next frame begins.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use crate::wire::seal::{Seal, TAG_SIZE};

/// Version of a frame with a checksum. The messages in it have versions of their own.
pub const FRAME_VERSION: u8 = 1;
/// Version of a sealed frame.
pub const SEALED_VERSION: u8 = 2;
/// Bytes before the body of a frame with a checksum.
pub const FRAME_HEADER_SIZE: usize = CRC.end;

const LENGTH: std::ops::Range<usize> = 0..4;
const VERSION: usize = LENGTH.end;
const KIND: usize = VERSION + 1;
const CRC: std::ops::Range<usize> = KIND + 1..KIND + 5;
const TAG: std::ops::Range<usize> = KIND + 1..KIND + 1 + TAG_SIZE;
/// At most this many bytes are reserved ahead of the data that fills them.
const GROWTH_MAX: usize = 256 << 10;

const _: () = assert!(CRC.end == 10 && TAG.end == 22);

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
    SlotTransfer,
    /// Messages that clients publish for clients of other nodes.
    Messages,
    /// Commands that one node's server asks another's to run, and their replies: each frame has requests in
    /// the Redis protocol, or the replies to all requests of one frame.
    Commands,
    /// What a node says of itself, for the page of another one: each frame of the node that dials is a
    /// question, and is answered by the text of INFO and CLUSTER INFO.
    Figures,
}

impl FrameKind {
    const ALL: [Self; 8] = [
        Self::Hello,
        Self::Gossip,
        Self::Metadata,
        Self::LogStream,
        Self::SlotTransfer,
        Self::Messages,
        Self::Commands,
        Self::Figures,
    ];

    /// Its number on the wire.
    pub const fn number(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Gossip => 2,
            Self::Metadata => 3,
            Self::LogStream => 4,
            Self::SlotTransfer => 5,
            Self::Messages => 6,
            Self::Commands => 7,
            Self::Figures => 8,
        }
    }

    /// The kind with this number.
    pub fn of_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }

    /// The longest body it may have, in bytes. A log record can be as long as the longest command.
    pub const fn body_max(self) -> usize {
        match self {
            Self::Hello => 1 << 10,
            Self::Gossip | Self::Figures => 1 << 20,
            Self::Metadata => 64 << 20,
            Self::LogStream | Self::SlotTransfer | Self::Messages | Self::Commands => 1 << 30,
        }
    }
}

/// Why bytes are no valid frame of this connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection failed.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The connection ended within a frame.
    #[error("the connection ended within a frame, after {0} bytes of it")]
    EndedWithinFrame(usize),
    /// The announced length is out of bounds.
    #[error("a frame announces {length} bytes; at least {min}, at most {max} are allowed here")]
    Length {
        /// The announced length.
        length: usize,
        /// The smallest allowed length.
        min: usize,
        /// The largest allowed length.
        max: usize,
    },
    /// The frame's version is not the connection's.
    #[error("a frame of version {found}; this connection has version {expected}")]
    Version {
        /// The frame's version.
        found: u8,
        /// The connection's version.
        expected: u8,
    },
    /// The frame's kind is not the connection's.
    #[error("a frame of kind {found} on a connection for {expected:?}")]
    Kind {
        /// The number of the frame's kind.
        found: u8,
        /// The connection's kind.
        expected: FrameKind,
    },
    /// The checksum does not match: the frame changed on its way.
    #[error("a frame of {length} bytes fails its checksum")]
    Checksum {
        /// Its body's length.
        length: usize,
    },
    /// The tag does not match: the frame is not the one that the other node sent next.
    #[error(
        "a frame of {length} bytes is not the next one of the node that said hello: it was made, changed, repeated or held back on its way"
    )]
    Seal {
        /// Its body's length.
        length: usize,
    },
    /// The body is too long to be sent.
    #[error("a body of {length} bytes is too long to send as {kind:?}")]
    TooLongToSend {
        /// Its length.
        length: usize,
        /// The kind of frame it was meant for.
        kind: FrameKind,
    },
}

/// Encodes bodies as frames and decodes frames to bodies, for one kind of connection.
#[derive(Debug)]
pub struct FrameCodec {
    kind: FrameKind,
    seal: Option<Seal>,
}

impl FrameCodec {
    /// For frames of this kind with a checksum.
    pub fn new(kind: FrameKind) -> Self {
        Self { kind, seal: None }
    }

    /// For encrypted frames of this kind.
    pub fn with_seal(kind: FrameKind, seal: Seal) -> Self {
        Self { kind, seal: Some(seal) }
    }

    fn is_sealed(&self) -> bool {
        self.seal.is_some()
    }

    fn version(&self) -> u8 {
        if self.is_sealed() { SEALED_VERSION } else { FRAME_VERSION }
    }

    /// Bytes before the body.
    fn header_size(&self) -> usize {
        if self.is_sealed() { TAG.end } else { CRC.end }
    }

    /// The kind of its frames.
    pub fn kind(&self) -> FrameKind {
        self.kind
    }

    /// Checks what is known before the body has arrived. Returns the length of the whole frame, or `None`
    /// while too few bytes are there.
    fn check_head(&self, bytes: &[u8]) -> Result<Option<usize>, FrameError> {
        let Some(length) = number_at(bytes, LENGTH) else { return Ok(None) };
        let length = length as usize;
        let min = self.header_size() - LENGTH.end;
        let max = min + self.kind.body_max();
        if !(min..=max).contains(&length) {
            return Err(FrameError::Length { length, min, max });
        }
        match bytes.get(VERSION) {
            Some(&found) if found != self.version() => {
                return Err(FrameError::Version { found, expected: self.version() });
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
        let (head, body) = frame.split_at_mut(self.header_size());
        let length = body.len();
        match &mut self.seal {
            Some(seal) => {
                let mut tag = [0; TAG_SIZE];
                tag.copy_from_slice(&head[TAG]);
                seal.open(&head[..TAG.start], tag, body).map_err(|_| FrameError::Seal { length })?;
            }
            None if number_at(head, CRC) != Some(crc_of(&head[..CRC.start], body)) => {
                return Err(FrameError::Checksum { length });
            }
            None => {}
        }
        frame.advance(self.header_size());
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
    /// Appends a frame to `out`. `write` appends the body itself, so that a long one is not copied. After an
    /// error `out` is as before.
    ///
    /// # Errors
    /// Those of `write`, and when the body is too long.
    pub fn encode_with<E: From<FrameError>>(
        &mut self,
        out: &mut BytesMut,
        write: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = out.len();
        out.put_bytes(0, self.header_size());
        let written = write(out).and_then(|()| Ok(self.finish(&mut out[start..])?));
        if written.is_err() {
            out.truncate(start);
        }
        written
    }

    /// Fills in the header of a frame whose body is complete.
    fn finish(&mut self, frame: &mut [u8]) -> Result<(), FrameError> {
        let counted = (frame.len() - LENGTH.end) as u32;
        let (head, body) = frame.split_at_mut(self.header_size());
        let too_long = FrameError::TooLongToSend { length: body.len(), kind: self.kind };
        if body.len() > self.kind.body_max() {
            return Err(too_long);
        }
        head[LENGTH].copy_from_slice(&counted.to_le_bytes());
        head[VERSION] = self.version();
        head[KIND] = self.kind.number();
        match &mut self.seal {
            Some(seal) => {
                let tag = seal.seal(&head[..TAG.start], body).map_err(|_| too_long)?;
                head[TAG].copy_from_slice(&tag);
            }
            None => {
                let sum = crc_of(&head[..CRC.start], body);
                head[CRC].copy_from_slice(&sum.to_le_bytes());
            }
        }
        Ok(())
    }
}

impl<B: AsRef<[u8]>> Encoder<B> for FrameCodec {
    type Error = FrameError;

    fn encode(&mut self, body: B, out: &mut BytesMut) -> Result<(), FrameError> {
        let body = body.as_ref();
        self.encode_with(out, |out| {
            out.put_slice(body);
            Ok(())
        })
    }
}

fn number_at(bytes: &[u8], place: std::ops::Range<usize>) -> Option<u32> {
    bytes.get(place)?.try_into().ok().map(u32::from_le_bytes)
}

fn crc_of(head: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::ephemeral_key;
    use crate::wire::seal::Seals;

    fn framed(kind: FrameKind, body: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        FrameCodec::new(kind).encode(body, &mut out).unwrap();
        out
    }

    #[test]
    fn a_frame_has_exactly_the_documented_bytes() {
        let frame = framed(FrameKind::Gossip, b"hold");
        assert_eq!(frame[..6], [10, 0, 0, 0, 1, 2]);
        assert_eq!(frame[6..10], crc32fast::hash(b"\x0a\0\0\0\x01\x02hold").to_le_bytes());
        assert_eq!(&frame[10..], b"hold");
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
    fn a_changed_byte_anywhere_is_refused() {
        let whole = framed(FrameKind::LogStream, b"some bytes of a log");
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut source = whole.clone();
                source[at] ^= 1 << bit;
                let read = FrameCodec::new(FrameKind::LogStream).decode_eof(&mut source);
                assert!(read.is_err(), "bit {bit} of byte {at}: {read:?}");
            }
        }
    }

    #[test]
    fn a_length_beyond_the_limit_is_refused_before_memory_is_allocated() {
        for kind in FrameKind::ALL {
            for length in [0, 5, (6 + kind.body_max() + 1) as u32, u32::MAX] {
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

    /// The two ends of one direction of a sealed connection.
    fn sealed(kind: FrameKind) -> (FrameCodec, FrameCodec) {
        let (one, two) = (ephemeral_key().unwrap(), ephemeral_key().unwrap());
        let (dialer, listener) = (one.public, two.public);
        let near = Seals::derive_keys(one, &listener, b"s", (&dialer, &listener)).unwrap();
        let far = Seals::derive_keys(two, &dialer, b"s", (&dialer, &listener)).unwrap();
        let codec = |seal| FrameCodec::with_seal(kind, seal);
        (codec(near.from_dialer), codec(far.from_dialer))
    }

    #[test]
    fn sealed_frames_arrive_in_small_pieces_and_are_unreadable_on_the_wire() {
        let (mut near, mut far) = sealed(FrameKind::LogStream);
        let mut wire = BytesMut::new();
        for body in [&b"a value"[..], b"", &[9; 5000]] {
            near.encode(body, &mut wire).unwrap();
        }
        assert_eq!(wire[..6], [25, 0, 0, 0, 2, 4]);
        assert!(!wire.windows(7).any(|bytes| bytes == b"a value"));
        let (mut source, mut found) = (BytesMut::new(), Vec::new());
        for byte in wire {
            source.extend_from_slice(&[byte]);
            found.extend(far.decode(&mut source).unwrap());
        }
        assert_eq!(found, [&b"a value"[..], b"", &[9; 5000]]);
    }

    #[test]
    fn a_sealed_connection_refuses_changed_frames_and_unsealed_ones() {
        for at in 0..TAG.end + 4 {
            let (mut near, mut far) = sealed(FrameKind::Gossip);
            let mut source = BytesMut::new();
            near.encode(b"hold", &mut source).unwrap();
            source[at] ^= 1;
            assert!(far.decode_eof(&mut source).is_err(), "byte {at}");
        }
        let (_, mut far) = sealed(FrameKind::Gossip);
        let error = far.decode(&mut framed(FrameKind::Gossip, &[1; 50])).unwrap_err();
        assert!(matches!(error, FrameError::Version { found: 1, expected: 2 }), "{error}");
    }

    #[test]
    fn garbage_is_refused_without_a_panic() {
        let mut rng = fastrand::Rng::with_seed(7);
        for _ in 0..20_000 {
            let kind = FrameKind::ALL[rng.usize(..FrameKind::ALL.len())];
            let length = rng.usize(1..80);
            let mut source: BytesMut = std::iter::repeat_with(|| rng.u8(..)).take(length).collect();
            // Sometimes with a valid header, so that the checks behind it run too.
            if rng.bool() && source.len() >= FRAME_HEADER_SIZE {
                let length = (source.len() - LENGTH.end) as u32;
                source[LENGTH].copy_from_slice(&length.to_le_bytes());
                source[VERSION] = FRAME_VERSION;
                source[KIND] = kind.number();
            }
            assert!(FrameCodec::new(kind).decode_eof(&mut source).is_err());
        }
    }
}
