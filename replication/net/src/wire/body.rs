//! FORMAT: the body of a frame is one MessagePack value. Structs are arrays of their fields, variants are
//! written by name. A reader skips the fields that a later version has appended to a struct.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

/// Bytes that are not a valid message of the expected type.
#[derive(Debug, thiserror::Error)]
#[error("a message cannot be read: {0}")]
pub struct BodyError(pub String);

/// Encodes a message.
///
/// # Errors
/// Never in practice: the encoder writes into memory.
pub fn encode<M: Serialize>(message: &M) -> Result<Vec<u8>, BodyError> {
    rmp_serde::to_vec(message).map_err(|error| BodyError(error.to_string()))
}

/// Encodes a message and appends it to `out`.
///
/// # Errors
/// As [`encode`].
pub fn encode_into<M: Serialize>(message: &M, out: &mut BytesMut) -> Result<(), BodyError> {
    rmp_serde::encode::write(&mut out.writer(), message).map_err(|error| BodyError(error.to_string()))
}

/// Decodes the one message that `bytes` hold.
///
/// # Errors
/// When the bytes are cut short, hold an unknown message, or more than one.
pub fn decode<'a, M: Deserialize<'a>>(bytes: &'a [u8]) -> Result<M, BodyError> {
    holdfast_storage::message_pack::decode(bytes).map_err(|error| BodyError(error.to_string()))
}
