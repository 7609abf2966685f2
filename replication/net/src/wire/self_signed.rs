//! A self-signed certificate for a node that has none from the operator. TLS needs a certificate, but this
//! one proves nothing. The key is Ed25519, whose signatures have a fixed length, so a simulation sends the
//! same number of bytes in each run.

use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::Error;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::platform;

// The tags of DER.
const BIT_STRING: u8 = 0x03;
const UTF8_STRING: u8 = 0x0c;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

// Complete, pre-encoded DER elements (RFC 5280, RFC 8410).
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
const SERIAL_NUMBER_1: &[u8] = &[2, 1, 1];
const ED25519: &[u8] = &[SEQUENCE, 5, 6, 3, 0x2b, 0x65, 0x70];
const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];

/// A new key, and a certificate for it that never expires.
pub(super) fn self_signed() -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), Error> {
    let pkcs8 = platform::new_ed25519_key().ok_or(Error::FailedToGetRandomBytes)?;
    let key = Ed25519KeyPair::from_pkcs8(&pkcs8).map_err(|error| Error::General(error.to_string()))?;
    let attribute = der(SEQUENCE, &[COMMON_NAME, &der(UTF8_STRING, &[b"holdfast"])]);
    let name = der(SEQUENCE, &[&der(SET, &[&attribute])]);
    let begin = der(UTC_TIME, &[b"700101000000Z"]);
    let end = der(GENERALIZED_TIME, &[b"99991231235959Z"]);
    let validity = der(SEQUENCE, &[&begin, &end]);
    let public_key = der(SEQUENCE, &[ED25519, &der(BIT_STRING, &[&[0], key.public_key().as_ref()])]);
    let signed = der(SEQUENCE, &[VERSION_3, SERIAL_NUMBER_1, ED25519, &name, &validity, &name, &public_key]);
    let signature = der(BIT_STRING, &[&[0], key.sign(&signed).as_ref()]);
    Ok((der(SEQUENCE, &[&signed, ED25519, &signature]).into(), PrivateKeyDer::Pkcs8(pkcs8.into())))
}

/// Encodes a DER element from `tag` and the concatenated `contents`.
fn der(tag: u8, contents: &[&[u8]]) -> Vec<u8> {
    let contents = contents.concat();
    let length = u8::try_from(contents.len()).expect("the whole certificate has less than 256 bytes");
    let head: &[u8] = if length < 0x80 { &[tag, length] } else { &[tag, 0x81, length] };
    [head, &contents].concat()
}
