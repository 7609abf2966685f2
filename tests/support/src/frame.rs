//! The one RESP parser and encoder of the tests. It shares no code with the server's, which it checks.

use std::io::{self, BufRead};

/// A value of RESP2 or RESP3. The first field is the byte that gives its type.
pub enum Frame {
    /// A value of one line, and the rest of that line. `$-1` and `*-1` are lines, too.
    Line(u8, String),
    /// A string with a length: `$` or `=`.
    Blob(u8, Vec<u8>),
    /// An aggregate. In a map, keys and values alternate.
    Aggregate(u8, Vec<Frame>),
}

impl Frame {
    /// Reads one value.
    ///
    /// # Errors
    /// `UnexpectedEof` when the input ends before the value does. `InvalidData` when the bytes are not RESP.
    /// Any error of the input.
    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        if line.last() != Some(&b'\n') {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("not RESP: {}", line.escape_ascii()));
        let [kind, rest @ .., b'\r', b'\n'] = &line[..] else { return Err(bad()) };
        let (kind, text) = (*kind, to_text(rest.to_vec()));
        let length = || text.parse::<usize>().map_err(|_| bad());
        Ok(match kind {
            b'$' | b'*' if text == "-1" => Self::Line(kind, text),
            b':' if text.parse::<i64>().is_ok() => Self::Line(kind, text),
            b',' if text.parse::<f64>().is_ok() => Self::Line(kind, text),
            b'+' | b'-' | b'#' | b'_' => Self::Line(kind, text),
            b'$' | b'=' => {
                let mut bytes = vec![0; length()? + 2];
                input.read_exact(&mut bytes)?;
                if bytes.split_off(length()?) != b"\r\n" {
                    return Err(bad());
                }
                Self::Blob(kind, bytes)
            }
            b'*' | b'~' | b'>' | b'%' => {
                let count = length()? * if kind == b'%' { 2 } else { 1 };
                Self::Aggregate(kind, (0..count).map(|_| Self::read(input)).collect::<io::Result<_>>()?)
            }
            _ => return Err(bad()),
        })
    }
}

/// The bytes as text. They are escaped if they are not UTF-8.
pub fn to_text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string())
}

/// A command as a RESP array of bulk strings.
pub fn encode<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
