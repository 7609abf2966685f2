//! Sends a large value in pieces, with HF.RESTORE (`storage/src/slots/set/pieces.rs`). Each request is safe
//! to retry, even on the next master.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

use anyhow::Result;
use holdfast_storage::log::LogConfig;
use holdfast_storage::rdb;
use holdfast_storage::slots::pieces::{Piece, for_each_piece};
use holdfast_storage::types::{Value, ValueRef, value_format};
use redis::{Cmd, ServerError};

use super::connections::{Connection, Limits};

/// Maximum number of times that a transfer is started. The target forgets a transfer after a long pause,
/// after FLUSHALL, and when another tool sends the same key.
const TRANSFERS_MAX: usize = 5;

/// Decodes the value of a payload, if the value should be sent in pieces and can be decoded.
pub(crate) fn large_value(payload: &[u8], limits: Limits) -> Option<Value> {
    /// Redis's compression shrinks a value by less than this factor.
    const SHRINKS_MAX: usize = 100;
    let value = (payload.len() > limits.batch / SHRINKS_MAX).then(|| rdb::read_trusted(payload).ok())??;
    is_large(value.as_ref(), payload.len(), limits).then_some(value)
}

/// Whether a value with a payload of this length should be sent in pieces.
pub(crate) fn is_large(value: ValueRef<'_>, payload_bytes: usize, limits: Limits) -> bool {
    // A longer RESTORE would be logged in parts, which a later `holdfast undo` would mistake for a client's
    // write.
    let whole_bytes_max = limits.batch.min(LogConfig::default().record_size / 2);
    payload_bytes > limits.batch || value_format::encoded_len(value) >= whole_bytes_max as u64
}

/// Builds the requests that transfer one value.
pub(crate) struct Transfer<'k> {
    key: &'k [u8],
    id: u64,
    next: u64,
}

impl<'k> Transfer<'k> {
    pub(crate) fn new(key: &'k [u8]) -> Self {
        Self { key, id: RandomState::new().build_hasher().finish() >> 1, next: 0 }
    }

    /// Calls `send` with the request for the next piece.
    pub(crate) fn request<T>(&mut self, piece: Piece<'_>, send: impl FnOnce(&[&[u8]]) -> T) -> T {
        let (step, last) = match piece {
            Piece::Begin => ("BEGIN".into(), None),
            Piece::Text(offset, bytes) => (format!("TEXT {offset}"), Some(bytes)),
            Piece::Tail(offset, bytes) => (format!("TAIL {offset}"), Some(bytes)),
            Piece::Part(bytes) => ("PART".into(), Some(bytes)),
            Piece::End { expiry_ms, replaces } => {
                (format!("END {expiry_ms}"), replaces.then_some(&b"REPLACE"[..]))
            }
            Piece::Drop => ("DROP".into(), None),
        };
        let words = format!("{} {} {step}", self.id, self.next);
        self.next += 1;
        let words = words.split(' ').map(str::as_bytes).chain(last);
        send(&Vec::from_iter([b"HF.RESTORE", self.key].into_iter().chain(words)))
    }
}

/// Sets `key` to this value atomically. `end` is a [`Piece::End`]. Returns the target's error if it refuses.
pub(crate) fn restore(
    target: &mut Connection<'_>,
    key: &[u8],
    value: ValueRef<'_>,
    end: Piece<'_>,
) -> Result<Option<ServerError>> {
    let mut refusal = None;
    for _ in 0..TRANSFERS_MAX {
        let mut transfer = Transfer::new(key);
        // Stops with the target's refusal, or with the failure of the connection.
        let mut send = |piece: Piece<'_>| {
            let answers =
                transfer.request(piece, |args| target.run(std::slice::from_ref(Cmd::new().arg(args))));
            answers.map(Result::err).transpose().map_or(Ok(()), Err)
        };
        refusal = for_each_piece(value, &mut send).and_then(|()| send(end)).err().transpose()?;
        // If the target refuses to drop the transfer, its remains expire by themselves.
        send(Piece::Drop).err().transpose()?;
        if refusal.as_ref().is_none_or(|answer| answer.code() != "STALE") {
            break;
        }
    }
    Ok(refusal)
}
