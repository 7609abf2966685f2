//! FORMAT: values that a master gives to a proxy, and that the proxy later returns to this or another master.
//! They are encrypted and authenticated, so that the proxy can neither read nor change them.
//!
//! ```text
//! sealed = a MessagePack array of copies, one for each cluster secret that the master knows
//! copy   = salt, 16 bytes | nonce, 12 bytes | the value in MessagePack, under ChaCha20-Poly1305
//! root   = PBKDF2-HMAC-SHA256(secret, "holdfast: seals", 20000 rounds)
//! key    = HKDF-Expand-SHA256(root, salt)
//! associated data = the purpose, 1 byte | the proxy's id, 20 bytes
//! tag    = the first 8 bytes of HMAC-SHA256(HKDF-Expand-SHA256(root, "tags"), the value)
//! ```
//!
//! Each process chooses a random salt and counts its nonces, so no nonce is used twice with one key. While
//! `cluster-secret` is being changed, any two members share one secret, and so can read one of the copies.

use std::io;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::NodeId;
use holdfast_net::wire::body;
use ring::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::{hkdf, hmac, pbkdf2};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::{ByteBuf, Bytes};

use crate::platform;

/// A proxy can test guesses of `cluster-secret` against a sealed value, so the derivation is slow.
const ROUNDS: NonZeroU32 = NonZeroU32::new(20_000).expect("not 0");
const SALT_BYTES: usize = 16;

/// What a sealed value is. A value that was sealed for one purpose cannot be opened for another.
#[derive(Clone, Copy)]
#[repr(u8)]
pub enum Purpose {
    /// The state of a session.
    Session = 1,
    /// The ticket of popped elements.
    Ticket = 2,
    /// The wait of a blocked request.
    Wait = 3,
}

/// A member's keys for sealing values and opening them.
pub struct Seal {
    salt: [u8; SALT_BYTES],
    /// For each cluster secret: the key that all members derive, and this process's key for `salt`.
    keys: Vec<(hkdf::Prk, LessSafeKey)>,
    /// The key for tags of each cluster secret, beginning with the current secret.
    tag_keys: Vec<hmac::Key>,
    next_nonce: AtomicU64,
}

impl Seal {
    /// Derives the keys from the cluster secrets, which takes some milliseconds.
    ///
    /// # Errors
    /// When the operating system provides no random bytes.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> io::Result<Self> {
        let mut salt = [0; SALT_BYTES];
        platform::fill_with_secret(&mut salt)?;
        let keys = secrets.into_iter().map(|secret| {
            let mut derived = [0; 32];
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, b"holdfast: seals", secret, &mut derived);
            let shared = hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, &derived);
            let own = key_for(&shared, &salt);
            (shared, own)
        });
        let keys = Vec::from_iter(keys);
        let tag_keys = keys.iter().map(|(shared, _)| {
            shared.expand(&[b"tags"], hmac::HMAC_SHA256).expect("a key is short enough").into()
        });
        Ok(Self { tag_keys: tag_keys.collect(), keys, salt, next_nonce: AtomicU64::new(0) })
    }

    /// Seals `value` for the proxy with this id.
    pub fn close(&self, purpose: Purpose, proxy: NodeId, value: &impl Serialize) -> Vec<u8> {
        let plain = body::encode(value).expect("encoding into memory does not fail");
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.next_nonce.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let copies = self.keys.iter().map(|(_, key)| {
            let mut text = plain.clone();
            key.seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                bound(purpose, proxy),
                &mut text,
            )
            .expect("the value is shorter than the cipher's limit of 256 GiB");
            ByteBuf::from([&self.salt[..], &nonce, &text].concat())
        });
        body::encode(&Vec::from_iter(copies)).expect("encoding into memory does not fail")
    }

    /// The tags that show that a member has vouched for `value`, which is not secret. The first one is that
    /// of the current cluster secret.
    pub fn tags(&self, value: &[u8]) -> impl Iterator<Item = u64> {
        let tag = |key| hmac::sign(key, value).as_ref().first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        self.tag_keys.iter().filter_map(tag)
    }

    /// The value in `sealed`, if a member has sealed it for this purpose and this proxy.
    pub fn open<T: DeserializeOwned>(&self, purpose: Purpose, proxy: NodeId, sealed: &[u8]) -> Option<T> {
        /// A member knows `cluster-secret` and `cluster-secret-previous`.
        const COPIES_MAX: u8 = 2;
        /// The first byte of a short MessagePack array, without its length.
        const ARRAY: u8 = 0x90;
        sealed.first().filter(|first| (ARRAY..=ARRAY + COPIES_MAX).contains(first))?;
        body::decode::<Vec<&Bytes>>(sealed).ok()?.into_iter().find_map(|copy| {
            let (salt, rest) = copy.split_first_chunk()?;
            let (nonce, text) = rest.split_first_chunk()?;
            self.keys.iter().find_map(|(shared, _)| {
                let (mut text, nonce) = (text.to_vec(), Nonce::assume_unique_for_key(*nonce));
                body::decode(
                    key_for(shared, salt).open_in_place(nonce, bound(purpose, proxy), &mut text).ok()?,
                )
                .ok()
            })
        })
    }
}

fn key_for(shared: &hkdf::Prk, salt: &[u8; SALT_BYTES]) -> LessSafeKey {
    let info = [&salt[..]];
    LessSafeKey::new(shared.expand(&info, &aead::CHACHA20_POLY1305).expect("a key is short enough").into())
}

fn bound(purpose: Purpose, proxy: NodeId) -> Aad<[u8; 21]> {
    let mut bytes = [purpose as u8; 21];
    bytes[1..].copy_from_slice(&proxy.0);
    Aad::from(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROXY: NodeId = NodeId([1; 20]);

    fn member(secrets: &[&str]) -> Seal {
        Seal::new(secrets.iter().map(|secret| secret.as_bytes())).unwrap()
    }

    #[test]
    fn a_value_is_hidden_and_opens_only_unchanged_for_its_proxy_and_its_purpose() {
        let seal = member(&["s"]);
        let sealed = seal.close(Purpose::Session, PROXY, &"hash");
        let open = |purpose, proxy, sealed: &[u8]| seal.open::<String>(purpose, proxy, sealed);
        assert!(!sealed.windows(4).any(|part| part == b"hash"));
        assert_ne!(sealed, seal.close(Purpose::Session, PROXY, &"hash"), "a nonce was used twice");
        assert_eq!(open(Purpose::Session, PROXY, &sealed).as_deref(), Some("hash"));
        assert_eq!(open(Purpose::Ticket, PROXY, &sealed), None);
        assert_eq!(open(Purpose::Session, NodeId([2; 20]), &sealed), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(open(Purpose::Session, PROXY, &changed), None, "byte {at}");
            assert_eq!(open(Purpose::Session, PROXY, &sealed[..at]), None, "cut at {at}");
        }
    }

    /// These bytes were computed from the description at the top of this file, with another library.
    #[test]
    fn seals_and_tags_have_the_documented_bytes() {
        let sealed = b"\x91\xc4\x2dssssssssssssssssnnnnnnnnnnnn\
            \x60\x44\x6f\xc6\x9c\x63\x07\xa8\x2f\x38\xb8\x51\xd6\x9c\xc2\x4c\xc6";
        let seal = member(&["s"]);
        assert_eq!(seal.open(Purpose::Ticket, PROXY, sealed), Some(7));
        assert!(seal.tags(b"value").eq([5_522_085_425_149_977_825]));
    }

    #[test]
    fn members_open_each_others_values_if_they_share_a_secret() {
        let members = [&["old"][..], &["new", "old"], &["new"]].map(member);
        for (one, sealer) in members.iter().enumerate() {
            for (other, opener) in members.iter().enumerate() {
                let opened = opener.open(Purpose::Ticket, PROXY, &sealer.close(Purpose::Ticket, PROXY, &7));
                assert_eq!(opened, (one.abs_diff(other) < 2).then_some(7));
            }
        }
    }
}
