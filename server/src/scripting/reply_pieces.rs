//! Cuts a command's large reply into pieces, so that each is freed as soon as Lua has its elements.

use std::collections::VecDeque;

use holdfast_storage::number::parse_i64;
use holdfast_storage::platform::heap;

/// The pieces of a reply that Lua has not read yet.
#[derive(Default)]
pub struct ReplyPieces {
    pieces: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl ReplyPieces {
    /// Moves an encoded reply into pieces of about `piece_bytes`. No string is divided.
    pub fn of(mut whole: Vec<u8>, piece_bytes: usize) -> Self {
        let mut reply = &mut whole[..];
        let mut pieces = VecDeque::new();
        let bytes = reply.len();
        let mut end = 0;
        while let Some(length) = memchr::memchr(b'\r', &reply[end..]) {
            let string_bytes = match &reply[end..end + length] {
                [b'$' | b'=', digits @ ..] => parse_i64(digits).and_then(|bytes| usize::try_from(bytes).ok()),
                _ => None,
            };
            end += length + 2 + string_bytes.map_or(0, |bytes| bytes + 2);
            if end >= piece_bytes || end == reply.len() {
                pieces.push_back(reply[..end].to_vec());
                heap::discard(&mut reply[..end]);
                reply = &mut reply[end..];
                end = 0;
            }
        }
        Self { pieces, bytes }
    }

    /// Takes the next piece; an empty one after the last.
    pub fn take(&mut self) -> Vec<u8> {
        self.pieces.pop_front().inspect(|piece| self.bytes -= piece.len()).unwrap_or_default()
    }

    /// The bytes of all pieces.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_stays_whole_whatever_it_contains() {
        let parts = ["*3\r\n", "$6\r\n\r\n$9\r\n\r\n", "$-1\r\n", ":7\r\n", ""];
        let mut pieces = ReplyPieces::of(parts.concat().into_bytes(), 1);
        assert_eq!(parts.map(|_| pieces.take()), parts.map(str::as_bytes));
        assert_eq!(pieces.bytes(), 0);
    }
}
