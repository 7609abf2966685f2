//! FORMAT: an encrypted object. It is cut into frames, and each frame can be decrypted alone, so that a part
//! of an object is read with one request.
//!
//! ```text
//! object  frame…; each but the last holds 64 KiB
//! frame   header | AES-256-GCM of its bytes | tag, 16 bytes
//! header  "HFcrypt1" | id of the key, 8 bytes | salt, 32 random bytes | length of the plain object u64 | crc32 u32 of all before
//!
//! cipher's key     HKDF-SHA256(the operator's key, the salt, info = the object's name)
//! nonce            the number of the frame, big-endian
//! associated data  the header, which is the same in all frames of an object
//! ```
//!
//! So a changed, truncated or renamed object is detected. The CRC only distinguishes a damaged key id from
//! the id of another key. Names and sizes are not hidden.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};
use ring::{hkdf, hmac};

use crate::error::{ArchiveError, Result, damaged};
use crate::objects::{Listed, Objects};

const MAGIC: &[u8; 8] = b"HFcrypt1";
/// The last byte of the magic is the version. Every version must keep the header's length and CRC.
const VERSION: usize = MAGIC.len() - 1;
const ID: Range<usize> = 8..16;
const SALT: Range<usize> = 16..48;
const LENGTH: Range<usize> = 48..56;
const HEADER_BYTES: usize = 60;
/// Bytes of the plain object in one frame.
const PLAIN_BYTES: u64 = 64 << 10;
const OVERHEAD_BYTES: u64 = (HEADER_BYTES + MAX_TAG_LEN) as u64;
const FRAME_BYTES: u64 = PLAIN_BYTES + OVERHEAD_BYTES;
/// A shorter key is assumed to be a password, which could be guessed.
const KEY_BYTES_MIN: usize = 32;

/// The keys of a key file. The first key encrypts; any key can decrypt.
#[derive(Clone)]
pub struct Keys(Vec<Vec<u8>>);

impl Keys {
    /// Reads a key file: one key per line; comments begin with `#`. A binary file is a single key.
    ///
    /// # Errors
    /// When the file is invalid. The message quotes no key.
    pub fn parse(file: &[u8]) -> Result<Self, &'static str> {
        let keys: Vec<Vec<u8>> = match std::str::from_utf8(file) {
            Ok(text) => {
                let lines = text.lines().map(str::trim);
                lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Into::into).collect()
            }
            Err(_) => vec![file.to_vec()],
        };
        if !keys.is_empty() && keys.iter().all(|key| key.len() >= KEY_BYTES_MIN) {
            Ok(Self(keys))
        } else {
            Err(
                "each line must be a key of 32 characters or more, such as the output of `openssl rand -hex 32`",
            )
        }
    }

    fn encrypt(&self, name: &str, plain: &[u8], salt: [u8; 32]) -> Vec<u8> {
        let (key, length) = (&self.0[0], plain.len() as u64);
        let mut header = [&MAGIC[..], &id_of(key), &salt, &length.to_le_bytes()].concat();
        header.extend(crc32fast::hash(&header).to_le_bytes());
        let (cipher, frames) = (cipher(key, &salt, name), length.div_ceil(PLAIN_BYTES).max(1));
        let mut object = Vec::with_capacity((length + frames * OVERHEAD_BYTES) as usize);
        let mut parts = plain.chunks(PLAIN_BYTES as usize);
        for number in 0..frames {
            object.extend_from_slice(&header);
            let start = object.len();
            object.extend_from_slice(parts.next().unwrap_or_default());
            let tag =
                cipher.seal_in_place_separate_tag(nonce(number), Aad::from(&header), &mut object[start..]);
            object.extend_from_slice(tag.expect("a frame is short enough").as_ref());
        }
        object
    }

    /// Decrypts the frames from the number `first` on. Returns their bytes, and the length of the whole
    /// object.
    fn decrypt(&self, name: &str, first: u64, frames: &[u8]) -> Result<(Vec<u8>, u64)> {
        let header = header_of(frames).ok_or_else(|| if is_plain(frames) {
ArchiveError::Key(format!(
                "{name} is not encrypted, but a key is given. An archive is encrypted as a whole or not at all: read this archive without a key, and give an encrypted archive a path of its own"
            ))
} else {
damaged(name, "it is not encrypted, or its header is garbled")
})?;
        if header[VERSION] > MAGIC[VERSION] {
            return Err(ArchiveError::Newer(name.to_owned()));
        }
        let key = self.0.iter().find(|key| id_of(key) == header[ID]).ok_or_else(|| {
            let known: Vec<String> = self.0.iter().map(|key| hex(&id_of(key))).collect();
            ArchiveError::Key(format!(
                "wrong key: {name} is encrypted with the key {}, and the key file has only {}. Add that key to the file as another line",
                hex(&header[ID]),
                known.join(", ")
            ))
        })?;
        let (cipher, mut plain) = (cipher(key, &header[SALT], name), Vec::with_capacity(frames.len()));
        for (number, frame) in (first..).zip(frames.chunks(FRAME_BYTES as usize)) {
            let start = plain.len();
            plain.extend_from_slice(frame.strip_prefix(header).unwrap_or_default());
            let opened = cipher.open_in_place(nonce(number), Aad::from(header), &mut plain[start..]);
            let length = opened.map(|bytes| bytes.len()).map_err(|_| {
                damaged(name, "its authentication fails: it was changed, or was written under another name")
            })?;
            plain.truncate(start + length);
        }
        Ok((plain, u64::from_le_bytes(header[LENGTH].try_into().expect("these are eight bytes"))))
    }
}

fn id_of(key: &[u8]) -> [u8; 8] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"holdfast archive key id");
    *tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn cipher(key: &[u8], salt: &[u8], name: &str) -> LessSafeKey {
    let (secret, info) = (hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(key), [name.as_bytes()]);
    LessSafeKey::new(secret.expand(&info, &AES_256_GCM).expect("HKDF can make 32 bytes").into())
}

/// The nonce is unique, because every written object has its own cipher key.
fn nonce(frame: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&frame.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

fn ends_with_its_crc(bytes: &[u8]) -> bool {
    let split = bytes.split_last_chunk().filter(|(body, _)| !body.is_empty());
    split.is_some_and(|(body, crc)| crc32fast::hash(body) == u32::from_le_bytes(*crc))
}

fn header_of(frames: &[u8]) -> Option<&[u8]> {
    frames
        .get(..HEADER_BYTES)
        .filter(|header| header.starts_with(&MAGIC[..VERSION]) && ends_with_its_crc(header))
}

/// Whether this looks like an unencrypted object of `contents.rs`. A master replaces damaged objects, but
/// must not touch an archive that is merely unencrypted.
fn is_plain(object: &[u8]) -> bool {
    const LZ4_MAGIC: [u8; 4] = 0x184d_2204_u32.to_le_bytes();
    object.starts_with(&LZ4_MAGIC) || ends_with_its_crc(object)
}

/// Returns the keys. Called for each object, so that a key can be changed while a node runs.
pub type KeySource = Box<dyn Fn() -> Result<Keys> + Send + Sync>;

/// A storage in which all objects are encrypted or, without keys, none is. Sizes and offsets refer to the
/// plain objects.
pub struct Encryption {
    /// The underlying storage.
    pub stored: Arc<dyn Objects>,
    /// The keys, if there are any.
    pub keys: Option<KeySource>,
    /// Gives random bytes that never repeat.
    pub new_salt: fn() -> Result<[u8; 32]>,
}

impl Objects for Encryption {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        let Some(keys) = &self.keys else { return self.stored.put(name, bytes) };
        self.stored.put(name, keys()?.encrypt(name, &bytes, (self.new_salt)()?))
    }

    fn get(&self, name: &str, part: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let Some(keys) = &self.keys else {
            let found = self.stored.get(name, part)?;
            return match found.as_deref().and_then(header_of) {
                Some(header) => Err(ArchiveError::Key(format!(
                    "{name} is encrypted with the key {}, but no key is given. Name the key file with `archive-key-file` for a node, or with --archive-key-file FILE for a command",
                    hex(&header[ID])
                ))),
                None => Ok(found),
            };
        };
        let Range { start, end } = part.clone().unwrap_or(0..u64::MAX);
        let first = start / PLAIN_BYTES;
        let frames = part.map(|_| {
            let after = end.div_ceil(PLAIN_BYTES).max(first + 1);
            first.saturating_mul(FRAME_BYTES)..after.saturating_mul(FRAME_BYTES)
        });
        let Some(frames) = self.stored.get(name, frames)? else { return Ok(None) };
        let (plain, length) = keys()?.decrypt(name, first, &frames)?;
        let within = |offset: u64| offset.min(length).saturating_sub(first * PLAIN_BYTES) as usize;
        if within(end) <= plain.len() {
            Ok(Some(Bytes::from(plain).slice(within(start.min(end))..within(end))))
        } else {
            Err(damaged(name, "its end is cut off"))
        }
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>> {
        let mut listed = self.stored.list(folder, after)?;
        for object in listed.iter_mut().filter(|_| self.keys.is_some()) {
            object.bytes = object.bytes.saturating_sub(object.bytes.div_ceil(FRAME_BYTES) * OVERHEAD_BYTES);
        }
        Ok(listed)
    }

    fn folders(&self) -> Result<Vec<String>> {
        self.stored.folders()
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.stored.delete(name)
    }

    fn delete_unfinished(&self, folder: &str, before_ms: u64) -> Result<()> {
        self.stored.delete_unfinished(folder, before_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::InMemory;

    const OLD: &str = "an old key of more than 32 characters";
    const NEW: &str = "a new key of more than 32 characters";

    fn with(stored: &Arc<InMemory>, file: &str) -> Encryption {
        let keys = Keys::parse(file.as_bytes()).ok();
        let keys = keys.map(|keys| Box::new(move || Ok(keys.clone())) as KeySource);
        Encryption { stored: stored.clone(), keys, new_salt: crate::platform::new_salt }
    }

    #[test]
    fn an_encrypted_object_has_the_bytes_of_the_sample() {
        let object = Keys::parse(OLD.as_bytes()).unwrap().encrypt("a/b", b"plain", [7; 32]);
        holdfast_test_support::samples::check("archive-encrypted", &[("object".to_owned(), object)]);
    }

    #[test]
    fn a_newer_version_of_the_encryption_is_no_damage() {
        let stored = Arc::<InMemory>::default();
        let mut object = Keys::parse(OLD.as_bytes()).unwrap().encrypt("a/b", b"plain", [7; 32]);
        crate::tests::raise_version(&mut object, VERSION, HEADER_BYTES - 4);
        stored.put("a/b", object).unwrap();
        assert!(matches!(with(&stored, OLD).read("a/b", None), Err(ArchiveError::Newer(_))));
        assert!(matches!(with(&stored, "").read("a/b", None), Err(ArchiveError::Key(_))));
    }

    #[test]
    fn sizes_and_parts_are_those_of_the_plain_object() {
        let objects = with(&Arc::default(), OLD);
        for length in [0, 1, PLAIN_BYTES - 1, PLAIN_BYTES, PLAIN_BYTES + 1, 3 * PLAIN_BYTES] {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            objects.put("a/b", plain.clone()).unwrap();
            assert_eq!(objects.list("a", "").unwrap()[0].bytes, length);
            assert_eq!(objects.read("a/b", None).unwrap(), plain);
            for part in [0..1, length / 3..length / 2, length / 2..length + 9] {
                let wanted = &plain[part.start as usize..part.end.min(length) as usize];
                assert_eq!(objects.read("a/b", Some(part)).unwrap(), wanted);
            }
        }
    }

    #[test]
    fn an_object_that_is_changed_cut_reordered_or_renamed_is_damaged() {
        let (stored, frame) = (Arc::<InMemory>::default(), FRAME_BYTES as usize);
        let objects = with(&stored, OLD);
        let write = || {
            objects.put("a/b", vec![b'x'; 2 * PLAIN_BYTES as usize]).unwrap();
            stored.read("a/b", None).unwrap().to_vec()
        };
        let (earlier, valid) = (write(), write());
        assert!(!valid.windows(8).any(|bytes| bytes == b"xxxxxxxx"));
        let flipped = (0..80).chain(frame - 20..frame + 80).map(|at| {
            let mut bytes = valid.clone();
            bytes[at] ^= 1;
            bytes
        });
        let (one, two) = valid.split_at(frame);
        let others = [Vec::new(), one.to_vec(), [two, one].concat(), [one, &earlier[frame..]].concat()];
        for (name, bytes) in flipped.chain(others).map(|bytes| ("a/b", bytes)).chain([("a/c", valid.clone())])
        {
            stored.put(name, bytes).unwrap();
            assert!(matches!(objects.read(name, None), Err(ArchiveError::Damaged { .. })));
        }
    }

    #[test]
    fn keys_can_be_changed_and_a_wrong_or_missing_key_is_no_damage() {
        let stored = Arc::<InMemory>::default();
        let both = with(&stored, &format!("# since May\n{NEW}\n\n{OLD}\n"));
        with(&stored, OLD).put("a/old", b"1".into()).unwrap();
        both.put("a/new", b"2".into()).unwrap();
        with(&stored, "").put("a/plain", crate::contents::encode("a/plain", &3)).unwrap();
        assert_eq!(both.read("a/old", None).unwrap(), b"1"[..]);
        assert_eq!(with(&stored, NEW).read("a/new", None).unwrap(), b"2"[..]);
        for (file, name, said) in
            [(OLD, "a/new", "wrong key"), ("", "a/new", "no key is given"), (NEW, "a/plain", "not encrypted")]
        {
            let read = with(&stored, file).read(name, None);
            assert!(matches!(&read, Err(ArchiveError::Key(text)) if text.contains(said)), "{read:?}");
        }
        assert!(Keys::parse(b"hunter2").is_err());
    }
}
