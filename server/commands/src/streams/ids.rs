//! Reads the IDs of stream entries from requests, and writes IDs and entries to replies.

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::stream::{StreamEntry, StreamId};

use crate::context::CommandResult;

/// Longest text in bytes that can be an ID.
const TEXT_BYTES_MAX: usize = 127;

fn invalid() -> CommandError {
    CommandError::Text("ERR Invalid stream ID specified as stream command argument".into())
}

/// Reads a number as C's `strtoull` does, but without a minus sign.
fn number(text: &[u8]) -> Option<u64> {
    let digits = text.trim_ascii_start();
    let digits = digits.strip_prefix(b"+").unwrap_or(digits);
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let digits = is_number.then(|| std::str::from_utf8(digits).ok())?;
    digits?.parse().ok()
}

/// Splits `ms-seq`. The second part is `None` when only the time is given.
fn halves(text: &[u8]) -> CommandResult<(u64, Option<&[u8]>)> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid());
    }
    let mut halves = text.splitn(2, |&byte| byte == b'-');
    let ms = halves.next().and_then(number).ok_or_else(invalid)?;
    Ok((ms, halves.next()))
}

/// Reads `ms-seq`, or `ms` alone, which gets the sequence number `missing_seq`.
///
/// # Errors
/// When the text is not an ID.
pub fn id(text: &[u8], missing_seq: u64) -> CommandResult<StreamId> {
    let (ms, seq) = halves(text)?;
    let seq = seq.map_or(Some(missing_seq), number).ok_or_else(invalid)?;
    Ok(StreamId { ms, seq })
}

/// Reads the ID of a new entry: `ms-seq`, `ms`, or `ms-*`. For `ms-*` the sequence number is `None`, and the
/// caller chooses it.
///
/// # Errors
/// When the text is not an ID.
pub fn id_of_new(text: &[u8]) -> CommandResult<(u64, Option<u64>)> {
    match halves(text)? {
        (ms, Some(b"*")) => Ok((ms, None)),
        (ms, None) => Ok((ms, Some(0))),
        (ms, Some(seq)) => Ok((ms, Some(number(seq).ok_or_else(invalid)?))),
    }
}

/// As [`id`]. Also accepts `-` and `+` for the lowest and the highest ID.
///
/// # Errors
/// When the text is not an ID.
pub fn id_or_end(text: &[u8], missing_seq: u64) -> CommandResult<StreamId> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        text => id(text, missing_seq),
    }
}

/// Reads the start of a range: an ID, `(` and an ID that is not in the range, or `-`.
///
/// # Errors
/// When the text is not an ID, or no ID comes after the excluded one.
pub fn range_start(text: &[u8]) -> CommandResult<StreamId> {
    match text {
        [b'(', rest @ ..] if !rest.is_empty() => {
            let text = "ERR invalid start ID for the interval";
            id(rest, 0)?.next().ok_or(CommandError::Text(text.into()))
        }
        text => id_or_end(text, 0),
    }
}

/// Reads the end of a range: an ID, `(` and an ID that is not in the range, or `+`.
///
/// # Errors
/// When the text is not an ID, or no ID comes before the excluded one.
pub fn range_end(text: &[u8]) -> CommandResult<StreamId> {
    match text {
        [b'(', rest @ ..] if !rest.is_empty() => {
            let text = "ERR invalid end ID for the interval";
            id(rest, u64::MAX)?.previous().ok_or(CommandError::Text(text.into()))
        }
        text => id_or_end(text, u64::MAX),
    }
}

/// Writes an ID as a string.
pub fn reply_id(reply: &mut ReplyWriter<'_>, id: StreamId) {
    let mut ms = itoa::Buffer::new();
    let mut seq = itoa::Buffer::new();
    let ms = ms.format(id.ms).as_bytes();
    let seq = seq.format(id.seq).as_bytes();
    // Room for two 64-bit numbers and the hyphen between them.
    let mut text = [0; 41];
    text[..ms.len()].copy_from_slice(ms);
    text[ms.len()] = b'-';
    let end = ms.len() + 1 + seq.len();
    text[ms.len() + 1..end].copy_from_slice(seq);
    reply.bulk(&text[..end]);
}

/// Writes an entry: its ID, then its fields and values.
pub fn reply_entry(reply: &mut ReplyWriter<'_>, entry: &StreamEntry<'_>) {
    reply.array(2);
    reply_id_and_fields(reply, entry);
}

/// Writes the first two elements of an entry's array.
pub fn reply_id_and_fields(reply: &mut ReplyWriter<'_>, entry: &StreamEntry<'_>) {
    reply_id(reply, entry.id);
    reply.array(entry.len() * 2);
    for (field, value) in entry.pairs() {
        reply.bulk(field);
        reply.bulk(&value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_one_or_two_numbers_and_ranges_may_leave_out_their_ends() {
        let of = |ms, seq| StreamId { ms, seq };
        assert_eq!((id(b"5-6", 0), id(b"5", 9)), (Ok(of(5, 6)), Ok(of(5, 9))));
        for text in
            [&b"-"[..], b"+", b"", b"-5", b"5-", b"a", b"5-6-7", b"18446744073709551616", &[b'1'; 200]]
        {
            assert!(id(text, 0).is_err(), "{}", text.escape_ascii());
        }
        assert_eq!((id_of_new(b"5-*"), id_of_new(b"5")), (Ok((5, None)), Ok((5, Some(0)))));
        assert_eq!((range_start(b"(5-6"), range_end(b"(5-0")), (Ok(of(5, 7)), Ok(of(4, u64::MAX))));
        assert!(range_start(b"(18446744073709551615-18446744073709551615").is_err());
        assert!(range_end(b"(0-0").is_err() && range_start(b"(").is_err() && range_end(b"(+").is_err());
        let mut shown = Vec::new();
        reply_id(&mut ReplyWriter::new(&mut shown, holdfast_protocol::resp::Protocol::Resp2), StreamId::MAX);
        assert_eq!(shown, b"$41\r\n18446744073709551615-18446744073709551615\r\n");
    }
}
