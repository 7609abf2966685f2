//! FORMAT: replies, RESP2 and RESP3 (redis.io, "Redis serialization protocol specification"). Encodes them
//! into a buffer that the caller provides and reuses.

use std::fmt::Display;
use std::io::Write;

use holdfast_storage::number::format_f64;

use holdfast_storage::platform::memory::available_memory_bytes;

/// The protocol a client has chosen with HELLO.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Protocol {
    /// The protocol of a client that has not chosen one.
    #[default]
    Resp2,
    /// RESP3, which has its own types for maps, sets, doubles, nulls and pushes.
    Resp3,
}

/// Upper bound on the framing around a bulk string, in bytes.
const BULK_FRAME_BYTES: usize = 24;

/// Writes one client's replies in its protocol.
pub struct ReplyWriter<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// Once `out` is this long, bulk strings are left out; see [`Self::with_output_limit`].
    bytes_max: usize,
    /// `out` may grow to this length before available memory is checked again.
    room_bytes: usize,
}

/// Bytes of output that may be written before the first check of available memory.
const UNCHECKED_BYTES: usize = 64 << 20;

/// The start of an aggregate whose length is not known yet; see [`ReplyWriter::begin_aggregate`].
#[must_use = "an aggregate without its length breaks the protocol"]
pub struct AggregateStart(usize);

/// Whether output of `length` bytes may double, given the machine's available memory. The rule keeps a reply
/// below half of the memory that was available when it began.
fn may_double(length: usize, available_bytes: u64) -> bool {
    length as u64 <= available_bytes / 4
}

impl<'a> ReplyWriter<'a> {
    /// Appends replies to `out`.
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Self { out, protocol, bytes_max: usize::MAX, room_bytes: usize::MAX }
    }

    /// Omits bulk strings once `out` has `bytes_max` bytes. A client with that much output is disconnected
    /// anyway, so buffering the rest would waste memory. Strings are also omitted when the machine has no
    /// memory for the reply: a short request can name a large value thousands of times.
    pub fn with_output_limit(self, bytes_max: usize) -> Self {
        let room_bytes = bytes_max.min(self.out.len().saturating_add(UNCHECKED_BYTES));
        Self { bytes_max, room_bytes, ..self }
    }

    /// Returns a writer that appends to the same output, but ignores the output limit.
    pub fn without_limit(&mut self) -> ReplyWriter<'_> {
        ReplyWriter::new(self.out, self.protocol)
    }

    /// The output length at which bulk strings start to be left out.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Checks whether the output may grow beyond `room_bytes`. If so, lets it double before the next check.
    #[cold]
    fn finds_room(&mut self) -> bool {
        let length = self.out.len();
        if length >= self.bytes_max {
            return false;
        }
        if !may_double(length, available_memory_bytes()) {
            tracing::warn!(
                bytes = length,
                "disconnecting a client, because the machine has no memory for a long reply to that client"
            );
            self.bytes_max = length;
            return false;
        }
        self.room_bytes = self.bytes_max.min(2 * length);
        true
    }

    /// Encodes all further replies in this protocol (HELLO, RESET).
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// Length of the output so far, for [`Self::truncate_to`].
    pub fn position(&self) -> usize {
        self.out.len()
    }

    /// Removes everything written since `position`.
    pub fn truncate_to(&mut self, position: usize) {
        self.out.truncate(position);
    }

    /// The protocol in which replies are encoded.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Whether the client speaks RESP3.
    pub fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// Writes a simple string. `text` must not contain line breaks.
    pub fn simple(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']), "a simple string is one line: {text:?}");
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes `+OK`.
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes an error. Its text begins with the code (`ERR …`, `WRONGTYPE …`). Line breaks in it become
    /// spaces.
    pub fn error(&mut self, error: &(impl Display + ?Sized)) {
        self.out.push(b'-');
        let start = self.out.len();
        // Writing into a Vec cannot fail. If `Display` itself returns an error, the text is cut short.
        let _infallible = write!(self.out, "{error}");
        for byte in &mut self.out[start..] {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes an integer.
    pub fn integer(&mut self, number: i64) {
        match u8::try_from(number) {
            Ok(digit @ 0..=9) => self.out.extend_from_slice(&[b':', b'0' + digit, b'\r', b'\n']),
            _ => self.line(b':', itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    /// Writes a count as an integer.
    pub fn count(&mut self, count: usize) {
        self.header(b':', count);
    }

    /// Reserves space for strings of these lengths. A buffer that grows step by step temporarily takes
    /// several times the size of a large reply.
    pub fn reserve_bulks(&mut self, lengths: impl Iterator<Item = usize>) {
        let bytes = lengths.map(|length| length + BULK_FRAME_BYTES).sum::<usize>();
        // If the system refuses to allocate this much at once, the buffer grows step by step instead.
        self.out.try_reserve(bytes.min(self.bytes_max.saturating_sub(self.out.len()))).ok();
    }

    /// Writes a binary-safe string.
    pub fn bulk(&mut self, bytes: &[u8]) {
        if self.out.len() >= self.room_bytes && !self.finds_room() {
            return;
        }
        self.out.reserve(bytes.len() + BULK_FRAME_BYTES);
        match bytes.len() {
            // A fast path: most strings are this short, and the compiler then knows the size of their header.
            length @ 10..=99 => {
                let (tens, ones) = (b'0' + (length / 10) as u8, b'0' + (length % 10) as u8);
                self.out.extend_from_slice(&[b'$', tens, ones, b'\r', b'\n']);
            }
            length @ 100..=999 => {
                let digit = |number: usize| b'0' + (number % 10) as u8;
                let header = [b'$', digit(length / 100), digit(length / 10), digit(length), b'\r', b'\n'];
                self.out.extend_from_slice(&header);
            }
            length => self.header(b'$', length),
        }
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a string, or null for `None`.
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes an integer as a string.
    pub fn bulk_integer(&mut self, number: i64) {
        self.bulk(itoa::Buffer::new().format(number).as_bytes());
    }

    /// Writes null.
    pub fn null(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Writes null where a RESP2 client expects an array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Begins an array of `length` replies, which the caller writes next.
    pub fn array(&mut self, length: usize) {
        self.header(b'*', length);
    }

    /// Begins a map of `pairs` keys and values, which the caller writes next. In RESP2 it is an array of
    /// twice that length.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.header(b'*', pairs * 2),
            Protocol::Resp3 => self.header(b'%', pairs),
        }
    }

    /// Begins a set of `length` replies, which the caller writes next. In RESP2 it is an array.
    pub fn set(&mut self, length: usize) {
        self.header(if self.is_resp3() { b'~' } else { b'*' }, length);
    }

    /// Begins a push message (one outside the order of replies) of `length` replies, which the caller writes
    /// next. In RESP2 it is an array.
    pub fn push(&mut self, length: usize) {
        self.header(if self.is_resp3() { b'>' } else { b'*' }, length);
    }

    /// Begins attributes of the next reply: `pairs` keys and values, which the caller writes next. Only RESP3
    /// has attributes.
    pub fn attributes(&mut self, pairs: usize) {
        self.header(b'|', pairs);
    }

    /// Writes a double; in RESP2 as a string.
    pub fn double(&mut self, number: f64) {
        self.double_text(&format_f64(number));
    }

    /// Writes a double that is already formatted as text.
    pub fn double_text(&mut self, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => self.raw(&[b",", text, b"\r\n"].concat()),
        }
    }

    /// Writes an integer of any size, given in digits; in RESP2 as a string.
    pub fn big_number(&mut self, digits: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits.as_bytes()),
            Protocol::Resp3 => self.raw(&[b"(", digits.as_bytes(), b"\r\n"].concat()),
        }
    }

    /// Writes a boolean; in RESP2 as 1 or 0.
    pub fn boolean(&mut self, truth: bool) {
        self.out.extend_from_slice(match (self.protocol, truth) {
            (Protocol::Resp2, true) => b":1\r\n",
            (Protocol::Resp2, false) => b":0\r\n",
            (Protocol::Resp3, true) => b"#t\r\n",
            (Protocol::Resp3, false) => b"#f\r\n",
        });
    }

    /// Writes text that a client shows unchanged, with its three-letter format (`txt`, `mkd`); in RESP2 as a
    /// string.
    pub fn verbatim(&mut self, format: &[u8; 3], text: &[u8]) {
        if !self.is_resp3() {
            return self.bulk(text);
        }
        self.header(b'=', text.len() + 4);
        self.out.extend_from_slice(format);
        self.out.push(b':');
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes replies that are already encoded in the same protocol.
    pub fn raw(&mut self, encoded: &[u8]) {
        self.out.extend_from_slice(encoded);
    }

    /// Writes a bulk string of `length` bytes, which `write` appends to the output.
    pub fn bulk_in_place(&mut self, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        /// Extra capacity, so that short replies that follow do not cause the buffer to be reallocated.
        const SPARE_BYTES: usize = 1024;
        if self.out.len() < self.room_bytes || self.finds_room() {
            self.out.reserve(length + SPARE_BYTES);
            self.header(b'$', length);
            write(self.out);
            self.raw(b"\r\n");
        }
    }

    /// Begins an aggregate whose length is known only after its elements are written. End it with
    /// [`Self::end_array`], [`Self::end_map`] or [`Self::end_set`]. Such aggregates can be nested.
    pub fn begin_aggregate(&mut self) -> AggregateStart {
        AggregateStart(self.out.len())
    }

    /// Makes everything written since `start` an array of `length` replies.
    pub fn end_array(&mut self, start: AggregateStart, length: usize) {
        self.end_aggregate(start, |this| this.array(length));
    }

    /// Makes everything written since `start` a map of `pairs` keys and values.
    pub fn end_map(&mut self, start: AggregateStart, pairs: usize) {
        self.end_aggregate(start, |this| this.map(pairs));
    }

    /// Makes everything written since `start` a set of `length` replies.
    pub fn end_set(&mut self, start: AggregateStart, length: usize) {
        self.end_aggregate(start, |this| this.set(length));
    }

    fn end_aggregate(&mut self, AggregateStart(start): AggregateStart, header: impl FnOnce(&mut Self)) {
        let end = self.out.len();
        header(self);
        let header_length = self.out.len() - end;
        self.out[start..].rotate_right(header_length);
    }

    fn header(&mut self, kind: u8, length: usize) {
        match u8::try_from(length) {
            Ok(digit @ 0..=9) => self.out.extend_from_slice(&[kind, b'0' + digit, b'\r', b'\n']),
            _ => self.line(kind, itoa::Buffer::new().format(length).as_bytes()),
        }
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        let mut line = [kind; 40];
        line[1..=text.len()].copy_from_slice(text);
        line[text.len() + 1..text.len() + 3].copy_from_slice(b"\r\n");
        self.out.extend_from_slice(&line[..text.len() + 3]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(protocol: Protocol, write: impl FnOnce(&mut ReplyWriter<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut ReplyWriter::new(&mut out, protocol));
        String::from_utf8(out).unwrap()
    }

    fn both(write: impl Fn(&mut ReplyWriter<'_>)) -> (String, String) {
        (encoded(Protocol::Resp2, &write), encoded(Protocol::Resp3, &write))
    }

    #[test]
    fn scalars_common_to_both_protocols() {
        for (write, expected) in [
            (&(|w: &mut ReplyWriter<'_>| w.simple("PONG")) as &dyn Fn(&mut ReplyWriter<'_>), "+PONG\r\n"),
            (&|w| w.ok(), "+OK\r\n"),
            (&|w| w.error("ERR two\r\nlines"), "-ERR two  lines\r\n"),
            (&|w| w.integer(0), ":0\r\n"),
            (&|w| w.integer(9), ":9\r\n"),
            (&|w| w.integer(10), ":10\r\n"),
            (&|w| w.integer(i64::MIN), ":-9223372036854775808\r\n"),
            (&|w| w.count(12), ":12\r\n"),
            (&|w| w.bulk(b""), "$0\r\n\r\n"),
            (&|w| w.bulk(b"twelve bytes"), "$12\r\ntwelve bytes\r\n"),
            (&|w| w.bulk_integer(-7), "$2\r\n-7\r\n"),
            (&|w| w.array(3), "*3\r\n"),
        ] {
            assert_eq!(both(write), (expected.to_owned(), expected.to_owned()));
        }
    }

    #[test]
    fn types_that_differ_between_the_protocols() {
        for (write, resp2, resp3) in [
            (&(|w: &mut ReplyWriter<'_>| w.null()) as &dyn Fn(&mut ReplyWriter<'_>), "$-1\r\n", "_\r\n"),
            (&|w| w.null_array(), "*-1\r\n", "_\r\n"),
            (&|w| w.bulk_or_null(None), "$-1\r\n", "_\r\n"),
            (&|w| w.map(12), "*24\r\n", "%12\r\n"),
            (&|w| w.set(2), "*2\r\n", "~2\r\n"),
            (&|w| w.push(2), "*2\r\n", ">2\r\n"),
            (&|w| w.double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
            (&|w| w.double(-5e-324), "$7\r\n-5e-324\r\n", ",-5e-324\r\n"),
            (&|w| w.double(f64::INFINITY), "$3\r\ninf\r\n", ",inf\r\n"),
            (&|w| w.boolean(true), ":1\r\n", "#t\r\n"),
            (&|w| w.boolean(false), ":0\r\n", "#f\r\n"),
            (&|w| w.verbatim(b"txt", b"hello"), "$5\r\nhello\r\n", "=9\r\ntxt:hello\r\n"),
        ] {
            assert_eq!(both(write), (resp2.to_owned(), resp3.to_owned()));
        }
    }

    #[test]
    fn a_reply_takes_at_most_half_of_the_memory_that_is_left() {
        for left in [1 << 30, 3 << 30, 5 << 36] {
            let mut length = UNCHECKED_BYTES;
            while may_double(length, (left - length) as u64) {
                length *= 2;
            }
            assert!((left / 16..=left / 2).contains(&length), "{length} of {left}");
        }
    }

    #[test]
    fn a_reply_above_the_output_limit_takes_no_memory() {
        let mut out = Vec::new();
        let mut writer = ReplyWriter::new(&mut out, Protocol::Resp2).with_output_limit(1000);
        (0..1000).for_each(|_| writer.bulk(&[b'v'; 300]));
        assert!((1001..1400).contains(&out.len()), "more than the limit, by one string: {}", out.len());
    }

    #[test]
    fn a_length_written_afterwards_precedes_its_elements_also_when_nested() {
        let write = |w: &mut ReplyWriter<'_>| {
            w.ok();
            let outer = w.begin_aggregate();
            w.integer(1);
            let inner = w.begin_aggregate();
            for _ in 0..12 {
                w.integer(2);
            }
            w.end_map(inner, 6);
            w.end_array(outer, 2);
            let empty = w.begin_aggregate();
            w.end_set(empty, 0);
        };
        let twos = ":2\r\n".repeat(12);
        assert_eq!(
            both(write),
            (
                format!("+OK\r\n*2\r\n:1\r\n*12\r\n{twos}*0\r\n"),
                format!("+OK\r\n*2\r\n:1\r\n%6\r\n{twos}~0\r\n")
            )
        );
    }
}
