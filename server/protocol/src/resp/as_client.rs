//! The client's side of the Redis protocol, for a node that sends requests to another node. It writes
//! requests and reads RESP2 replies.

use holdfast_storage::number::parse_i64;

/// Arrays in arrays are read up to this depth.
const DEPTH_MAX: usize = 8;

/// Appends a request to `out`.
pub fn write_request<W: AsRef<[u8]>>(out: &mut Vec<u8>, args: &[W]) {
    let header = |out: &mut Vec<u8>, kind: u8, length: usize| {
        out.push(kind);
        out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
        out.extend_from_slice(b"\r\n");
    };
    header(out, b'*', args.len());
    for word in args {
        let word = word.as_ref();
        header(out, b'$', word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// A reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// An error; its text begins with the code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string or a simple string.
    Bulk(Vec<u8>),
    /// A null string or null array.
    Null,
    /// An array.
    Array(Vec<Answer>),
}

impl Answer {
    /// Parses the reply at the front of `bytes` and advances `bytes` past it. `None` if the reply is
    /// incomplete or malformed.
    pub fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::read_at(bytes, 0)
    }

    fn read_at(bytes: &mut &[u8], depth: usize) -> Option<Self> {
        let end = bytes.iter().position(|byte| *byte == b'\r')?;
        let (line, rest) = bytes.split_at(end);
        *bytes = rest.strip_prefix(b"\r\n")?;
        let (kind, text) = line.split_first()?;
        Some(match kind {
            b'+' => Self::Bulk(text.to_vec()),
            b'-' => Self::Error(String::from_utf8_lossy(text).into_owned()),
            b':' => Self::Integer(parse_i64(text)?),
            b'$' | b'*' if text == b"-1" => Self::Null,
            b'$' => {
                let (value, rest) = bytes.split_at_checked(length(text)?)?;
                *bytes = rest.strip_prefix(b"\r\n")?;
                Self::Bulk(value.to_vec())
            }
            b'*' if depth < DEPTH_MAX => {
                let mut elements = Vec::new();
                for _ in 0..length(text)? {
                    elements.push(Self::read_at(bytes, depth + 1)?);
                }
                Self::Array(elements)
            }
            _ => return None,
        })
    }
}

fn length(text: &[u8]) -> Option<usize> {
    usize::try_from(parse_i64(text)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Limits, Protocol, ReplyWriter, RequestParser};

    #[test]
    fn a_server_reads_the_requests() {
        let mut bytes = Vec::new();
        write_request(&mut bytes, &[&b"GET"[..], b"", b"\r\n"]);
        write_request(&mut bytes, &["PING"]);
        let (mut parser, mut at) = (RequestParser::default(), 0);
        for args in [&[&b"GET"[..], b"", b"\r\n"][..], &[b"PING"]] {
            let request = parser.next(&bytes, &mut at, &Limits::default()).unwrap().unwrap();
            assert_eq!(request.arguments(), args);
            at += request.length();
        }
        assert_eq!(at, bytes.len());
    }

    #[test]
    fn replies_are_read_as_they_were_written_and_never_from_less() {
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, Protocol::Resp2);
        reply.array(6);
        reply.ok();
        reply.error("ERR no");
        reply.integer(-7);
        reply.double(1.5);
        reply.null();
        reply.null_array();
        let text = |text: &str| Answer::Bulk(text.into());
        let no = Answer::Error("ERR no".into());
        let all = [text("OK"), no, Answer::Integer(-7), text("1.5"), Answer::Null, Answer::Null];
        let mut rest = &bytes[..];
        assert_eq!(Answer::read(&mut rest), Some(Answer::Array(all.to_vec())));
        assert_eq!(rest, b"");
        for length in 0..bytes.len() {
            assert_eq!(Answer::read(&mut &bytes[..length]), None, "{length} bytes");
        }
        for bytes in [
            &b"*9223372036854775807\r\n"[..],
            b"$-2\r\n",
            b":x\r\n",
            b"?\r\n",
            b"\r\n",
            &b"*1\r\n".repeat(99),
        ] {
            assert_eq!(Answer::read(&mut &*bytes), None, "{bytes:?}");
        }
    }
}
