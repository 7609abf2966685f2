//! FORMAT: how the frames of a connection are sealed: encrypted, and bound to its hello and to their order.
//!
//! ```text
//! shared  = X25519(own ephemeral key, the other side's ephemeral key)
//! key     = HKDF-SHA256(salt = cluster-secret, input = shared, info = direction, dialer's public key, listener's public key)
//! frame n = AES-256-GCM(key, nonce = n as 96 bits little-endian, additional data = the frame's head)
//! ```
//!
//! Each connection has two keys, one for each direction, which never leave the two processes. An attacker who
//! relays a hello can therefore neither read the connection that follows, nor add, change, repeat, reorder or
//! leave out a frame. An attacker who learns the secret later cannot decrypt what was recorded before.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::platform::EphemeralKey;

/// Bytes of a frame's authentication tag.
pub const TAG_SIZE: usize = 16;

const FROM_DIALER: &[u8] = b"holdfast bus 2: frames of the dialer\0";
const FROM_LISTENER: &[u8] = b"holdfast bus 2: frames of the listener\0";

/// The key of one direction of one connection, and the number of frames that it has sealed or opened.
pub struct Seal {
    key: LessSafeKey,
    frames: u64,
}

/// A frame, body or public key cannot be used. A received frame: the other side did not send it, or not as
/// its next one.
#[derive(Clone, Copy, Debug)]
pub struct SealError;

/// The two keys of a connection.
pub struct Seals {
    /// For frames that the dialer sends.
    pub from_dialer: Seal,
    /// For frames that the listener sends.
    pub from_listener: Seal,
}

impl Seals {
    /// Derives the keys; both sides get the same ones. `own` belongs to one of the two public keys, `theirs`
    /// is the other one.
    ///
    /// # Errors
    /// When `theirs` is not a valid public key.
    pub fn derive_keys(
        own: EphemeralKey,
        theirs: &[u8; 32],
        secret: &[u8],
        (dialer, listener): (&[u8; 32], &[u8; 32]),
    ) -> Result<Self, SealError> {
        agree_ephemeral(own.private, &UnparsedPublicKey::new(&X25519, theirs), |shared| {
            let extracted = Salt::new(HKDF_SHA256, secret).extract(shared);
            let key_of = |direction: &[u8]| {
                let info = [direction, dialer, listener];
                let key = extracted.expand(&info, &AES_256_GCM).map_err(|_| SealError)?;
                Ok(Seal { key: LessSafeKey::new(UnboundKey::from(key)), frames: 0 })
            };
            Ok(Self { from_dialer: key_of(FROM_DIALER)?, from_listener: key_of(FROM_LISTENER)? })
        })
        .map_err(|_| SealError)?
    }
}

impl Seal {
    /// Encrypts the next frame's body in place. Returns the tag to send with it.
    ///
    /// # Errors
    /// When the body is longer than the cipher allows: 64 GiB.
    pub fn seal(&mut self, head: &[u8], body: &mut [u8]) -> Result<[u8; TAG_SIZE], SealError> {
        let nonce = self.next_nonce();
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(head), body).map_err(|_| SealError)?;
        tag.as_ref().try_into().map_err(|_| SealError)
    }

    /// Decrypts the next frame's body in place.
    ///
    /// # Errors
    /// When the frame is not the one that the other side sent next.
    pub fn open(&mut self, head: &[u8], tag: [u8; TAG_SIZE], body: &mut [u8]) -> Result<(), SealError> {
        let nonce = self.next_nonce();
        let opened = self.key.open_in_place_separate_tag(nonce, Aad::from(head), tag.into(), body, 0..);
        opened.map(|_| ()).map_err(|_| SealError)
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.frames.to_le_bytes());
        // A nonce must never be used twice. 2^64 frames take longer than any machine lasts.
        self.frames = self.frames.checked_add(1).expect("a connection ends before 2^64 frames");
        Nonce::assume_unique_for_key(nonce)
    }
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal").field("frames", &self.frames).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use ring::agreement::EphemeralPrivateKey;
    use tokio_util::codec::Encoder as _;

    use super::*;
    use crate::platform::ephemeral_key;
    use crate::samples;
    use crate::wire::frame::{FrameCodec, FrameKind};

    /// The keys of both sides; each side derives them with the secret that it was given.
    fn seals(secret_of_dialer: &[u8], secret_of_listener: &[u8]) -> (Seals, Seals) {
        let (one, two) = (ephemeral_key().unwrap(), ephemeral_key().unwrap());
        let (dialer, listener) = (one.public, two.public);
        let both = (&dialer, &listener);
        let at_dialer = Seals::derive_keys(one, &listener, secret_of_dialer, both).unwrap();
        (at_dialer, Seals::derive_keys(two, &dialer, secret_of_listener, both).unwrap())
    }

    /// A key pair whose private half consists of this byte.
    #[expect(
        deprecated,
        reason = "ring makes keys only from its own random numbers, and these are the known ones"
    )]
    fn known_key(byte: u8) -> EphemeralKey {
        let random = ring::test::rand::FixedByteRandom { byte };
        let private = EphemeralPrivateKey::generate(&X25519, &random).unwrap();
        let public = private.compute_public_key().unwrap().as_ref().try_into().unwrap();
        EphemeralKey { private, public }
    }

    #[test]
    fn keys_and_sealed_frames_have_the_bytes_of_the_samples() {
        let (one, two) = (known_key(1), known_key(2));
        let (dialer, listener) = (one.public, two.public);
        let seals = Seals::derive_keys(one, &listener, b"a secret", (&dialer, &listener)).unwrap();
        let mut written = vec![
            ("public key of the dialer".to_owned(), dialer.to_vec()),
            ("public key of the listener".to_owned(), listener.to_vec()),
        ];
        for (side, seal) in [("dialer", seals.from_dialer), ("listener", seals.from_listener)] {
            let mut codec = FrameCodec::with_seal(FrameKind::Gossip, seal);
            for body in ["first", "second"] {
                let mut frame = BytesMut::new();
                codec.encode(body, &mut frame).unwrap();
                written.push((format!("{body} frame of the {side}"), frame.to_vec()));
            }
        }
        samples::check("sealed-frames", &written);
    }

    #[test]
    fn frames_can_be_opened_only_in_their_order_and_direction() {
        // What the listener can open when it gets these of the dialer's two frames, in this order.
        let reads = |given: &[usize], is_sent_back: bool, is_of_another: bool| {
            let (mut one, mut two) = seals(b"s", b"s");
            if is_of_another {
                two = seals(b"s", b"s").1;
            }
            let frames = [b"first ", b"second"].map(|text| {
                let mut body = text.to_vec();
                let tag = one.from_dialer.seal(b"head", &mut body).unwrap();
                assert_ne!(body, text);
                (tag, body)
            });
            let seal = if is_sent_back { &mut two.from_listener } else { &mut two.from_dialer };
            let opened = given.iter().map(|&frame| {
                let (tag, mut body) = frames[frame].clone();
                seal.open(b"head", tag, &mut body).ok().map(|()| body)
            });
            opened.collect::<Vec<_>>()
        };
        let (first, second) = (Some(b"first ".to_vec()), Some(b"second".to_vec()));
        assert_eq!(reads(&[0, 1], false, false), [first.clone(), second]);
        assert_eq!(reads(&[0, 0], false, false), [first, None], "repeated");
        assert_eq!(reads(&[1], false, false), [None], "the first is left out");
        assert_eq!(reads(&[0], true, false), [None], "sent back to its maker");
        assert_eq!(reads(&[0], false, true), [None], "of another connection");
    }

    #[test]
    fn a_frame_with_a_changed_head_tag_or_body_cannot_be_opened() {
        for change in 0..3 {
            let (mut one, mut two) = seals(b"", b"");
            let mut body = b"text".to_vec();
            let mut tag = one.from_listener.seal(b"head", &mut body).unwrap();
            let head = if change == 0 { b"Head" } else { b"head" };
            tag[0] ^= u8::from(change == 1);
            body[3] ^= u8::from(change == 2) << 7;
            assert!(two.from_listener.open(head, tag, &mut body).is_err());
        }
    }

    #[test]
    fn another_secret_gives_other_keys() {
        let (mut one, mut two) = seals(b"one", b"two");
        let mut body = b"text".to_vec();
        let tag = one.from_dialer.seal(b"head", &mut body).unwrap();
        assert!(two.from_dialer.open(b"head", tag, &mut body).is_err());
    }

    #[test]
    fn a_key_that_makes_every_shared_secret_zero_is_refused() {
        let own = ephemeral_key().unwrap();
        let public = own.public;
        assert!(Seals::derive_keys(own, &[0; 32], b"s", (&public, &[0; 32])).is_err());
    }
}
