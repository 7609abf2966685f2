//! FORMAT: requests (redis.io, "Redis serialization protocol specification", "Inline commands"). They are
//! parsed in place: an argument is a range of the bytes that were read. No memory is reserved for an
//! announced length. When more bytes arrive, those already examined are not examined again.

use std::fmt;
use std::ops::Range;

use holdfast_storage::number::parse_i64;
use smallvec::SmallVec;

use super::batch::{Batch, short_number};
use super::limits::{Arguments, Limits, UNAUTHENTICATED_ARGUMENTS_MAX};
use super::quoting;

/// Longest line (inline command, count or length) in a request, in bytes; Redis's PROTO_INLINE_MAX_SIZE.
pub const LINE_BYTES_MAX: usize = 64 * 1024;
/// Longest argument of a client that has not authenticated, in bytes.
const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 * 1024;
/// Capacity of `ranges` that is kept for the next request. Memory beyond it is freed.
const RANGES_KEPT: usize = 1024;

/// The bytes are not a valid request. The connection must be closed, because it is not known where the next
/// request begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolError {
    /// The number of arguments is not an integer, or too large.
    InvalidMultibulkLength,
    /// More arguments than a client may send before it has authenticated.
    UnauthenticatedMultibulkLength,
    /// The line with the number of arguments is too long.
    TooBigMultibulkCount,
    /// An argument begins with this byte and not with `$`.
    ExpectedDollar(u8),
    /// An argument's length is not an integer, negative, or above the limit.
    InvalidBulkLength,
    /// A longer argument than a client may send before it has authenticated.
    UnauthenticatedBulkLength,
    /// The line with an argument's length is too long.
    TooBigBulkCount,
    /// An inline command is too long.
    TooBigInline,
    /// An inline command's quotes are not closed.
    UnbalancedQuotes,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Protocol error: ")?;
        f.write_str(match self {
            Self::InvalidMultibulkLength => "invalid multibulk length",
            Self::UnauthenticatedMultibulkLength => "unauthenticated multibulk length",
            Self::TooBigMultibulkCount => "too big mbulk count string",
            Self::ExpectedDollar(found) => return write!(f, "expected '$', got '{}'", char::from(*found)),
            Self::InvalidBulkLength => "invalid bulk length",
            Self::UnauthenticatedBulkLength => "unauthenticated bulk length",
            Self::TooBigBulkCount => "too big bulk count string",
            Self::TooBigInline => "too big inline request",
            Self::UnbalancedQuotes => "unbalanced quotes in request",
        })
    }
}

impl std::error::Error for ProtocolError {}

/// One complete request.
#[derive(Debug)]
pub struct Request<'a> {
    arguments: SmallVec<&'a [u8], 16>,
    length: usize,
}

impl Request<'_> {
    /// The arguments, the command's name first; at least one.
    pub fn arguments(&self) -> Arguments<'_> {
        &self.arguments
    }

    /// Length of the request in the buffer, in bytes.
    pub fn length(&self) -> usize {
        self.length
    }
}

/// Parses the requests of one connection, in whatever pieces their bytes arrive.
#[derive(Debug, Default)]
pub struct RequestParser {
    state: State,
    /// Where parsing continues, counted from the request's first byte.
    at: usize,
    /// Number of bytes from `at` on that are known to contain no line end.
    searched: usize,
    /// The arguments found so far, as ranges that count from the request's first byte. For an inline command:
    /// ranges of `inline`.
    ranges: Vec<Range<usize>>,
    /// The words of an inline command, unquoted.
    inline: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// At a request's first byte.
    #[default]
    Start,
    /// At the `$` of the first of `remaining` arguments.
    Length { remaining: usize },
    /// At the first byte of an argument.
    Bulk { remaining: usize, length: usize },
}

enum Found {
    /// A request ends at `at`.
    Multibulk,
    Inline,
    /// An empty line or `*0` ends at `at`. There is nothing to run.
    Blank,
}

impl RequestParser {
    /// Fills `batch` with the requests at the front of `bytes`. Returns `false` when the batch takes
    /// none of them; then call [`Self::next`].
    pub fn batch<'b>(&mut self, bytes: &'b [u8], batch: &mut Batch<'b>, limits: &Limits) -> bool {
        if !matches!(self.state, State::Start) {
            return false;
        }
        batch.fill(bytes, limits);
        if !batch.is_empty() {
            // Reset the search for a line end: a part of the first request's first line may have been
            // searched before the rest arrived.
            self.searched = 0;
            self.clear_arguments();
        }
        !batch.is_empty()
    }

    /// Returns the request that begins at `buffer[*start..]`, or `None` while it is incomplete. Blank
    /// requests in front of it are skipped: `*start` advances past them, and the caller may drop the bytes
    /// before `*start`. After `None` the caller must keep `buffer[*start..]` and append to it.
    ///
    /// # Errors
    /// When the bytes are not a valid request. The connection must then be closed.
    pub fn next<'a>(
        &'a mut self,
        buffer: &'a [u8],
        start: &mut usize,
        limits: &Limits,
    ) -> Result<Option<Request<'a>>, ProtocolError> {
        loop {
            let bytes = &buffer[*start..];
            let Some(found) = self.advance(bytes, limits)? else { return Ok(None) };
            let length = self.at;
            (self.state, self.at, self.searched) = (State::Start, 0, 0);
            let text = match found {
                Found::Multibulk => bytes,
                Found::Inline => &self.inline,
                Found::Blank => {
                    *start += length;
                    continue;
                }
            };
            let arguments = self.ranges.iter().map(|range| &text[range.clone()]).collect();
            return Ok(Some(Request { arguments, length }));
        }
    }

    /// The length in bytes that the incomplete request is known to reach. It is 0 unless the parser is
    /// waiting for the rest of an argument.
    pub fn announced_length(&self) -> usize {
        if let State::Bulk { length, .. } = self.state { self.at + length + 2 } else { 0 }
    }

    fn advance(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<Found>, ProtocolError> {
        loop {
            match self.state {
                State::Start => match bytes.first() {
                    None => return Ok(None),
                    Some(b'*') => match self.start(bytes, limits)? {
                        None => return Ok(None),
                        Some(0) => return Ok(Some(Found::Blank)),
                        Some(remaining) => self.state = State::Length { remaining },
                    },
                    Some(_) => return self.inline(bytes),
                },
                State::Length { remaining } => match self.bulk_length(bytes, limits)? {
                    None => return Ok(None),
                    Some(length) => self.state = State::Bulk { remaining, length },
                },
                State::Bulk { remaining, length } => {
                    // Like Redis, this does not check the two bytes of the line end.
                    if bytes.len() - self.at < length + 2 {
                        return Ok(None);
                    }
                    self.ranges.push(self.at..self.at + length);
                    self.at += length + 2;
                    if remaining == 1 {
                        return Ok(Some(Found::Multibulk));
                    }
                    self.state = State::Length { remaining: remaining - 1 };
                }
            }
        }
    }

    /// Clears the last request's arguments, and frees the memory of a large request.
    fn clear_arguments(&mut self) {
        self.ranges.clear();
        self.ranges.shrink_to(RANGES_KEPT);
        self.inline.clear();
        self.inline.shrink_to(LINE_BYTES_MAX);
    }

    /// Clears the last request's arguments, and reads the number of arguments of this one.
    fn start(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<usize>, ProtocolError> {
        self.clear_arguments();
        if let Some(count) = self.short_number(bytes, b'*', UNAUTHENTICATED_ARGUMENTS_MAX) {
            return Ok(Some(count));
        }
        let Some(line) = self.line(bytes, ProtocolError::TooBigMultibulkCount)? else { return Ok(None) };
        match parse_i64(&line[1..]) {
            Some(count) if count > i64::from(i32::MAX) => Err(ProtocolError::InvalidMultibulkLength),
            None => Err(ProtocolError::InvalidMultibulkLength),
            Some(count) => {
                let count = usize::try_from(count).unwrap_or(0);
                if count > UNAUTHENTICATED_ARGUMENTS_MAX && !limits.authenticated {
                    return Err(ProtocolError::UnauthenticatedMultibulkLength);
                }
                Ok(Some(count))
            }
        }
    }

    fn bulk_length(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<usize>, ProtocolError> {
        if let Some(length) = self.short_number(bytes, b'$', limits.bulk_max) {
            return Ok(Some(length));
        }
        let Some(line) = self.line(bytes, ProtocolError::TooBigBulkCount)? else { return Ok(None) };
        match line.first() {
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::ExpectedDollar(other)),
            None => return Err(ProtocolError::ExpectedDollar(b'\r')),
        }
        match parse_i64(&line[1..]).map(usize::try_from) {
            Some(Ok(length)) if length <= limits.bulk_max => {
                if length > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
                    return Err(ProtocolError::UnauthenticatedBulkLength);
                }
                Ok(Some(length))
            }
            _ => Err(ProtocolError::InvalidBulkLength),
        }
    }

    /// As [`short_number`], for the line at `at`. `None` also when the number is above `max`. Advances `at`
    /// past the line.
    fn short_number(&mut self, bytes: &[u8], kind: u8, max: usize) -> Option<usize> {
        let (number, length) = short_number(bytes.get(self.at..)?, kind)?;
        (number <= max).then(|| {
            self.at += length;
            self.searched = 0;
            number
        })
    }

    /// Returns the line at `at` without its line end, or `None` until both bytes of the line end have
    /// arrived. Advances `at` past the line.
    fn line<'b>(
        &mut self,
        bytes: &'b [u8],
        endless: ProtocolError,
    ) -> Result<Option<&'b [u8]>, ProtocolError> {
        let Some(rest) = bytes.get(self.at..) else { return Ok(None) };
        match rest[self.searched..].iter().position(|&byte| byte == b'\r') {
            None if rest.len() > LINE_BYTES_MAX => Err(endless),
            None => {
                self.searched = rest.len();
                Ok(None)
            }
            Some(found) => {
                let end = self.searched + found;
                if end + 1 >= rest.len() {
                    self.searched = end;
                    return Ok(None);
                }
                self.at += end + 2;
                self.searched = 0;
                Ok(Some(&rest[..end]))
            }
        }
    }

    fn inline(&mut self, bytes: &[u8]) -> Result<Option<Found>, ProtocolError> {
        let Some(found) = bytes[self.searched..].iter().position(|&byte| byte == b'\n') else {
            if bytes.len() > LINE_BYTES_MAX {
                return Err(ProtocolError::TooBigInline);
            }
            self.searched = bytes.len();
            return Ok(None);
        };
        let end = self.searched + found;
        self.at = end + 1;
        self.ranges.clear();
        self.inline.clear();
        let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
        quoting::split_into(line, &mut self.inline, &mut self.ranges)
            .map_err(|quoting::UnbalancedQuotes| ProtocolError::UnbalancedQuotes)?;
        Ok(Some(if self.ranges.is_empty() { Found::Blank } else { Found::Inline }))
    }
}

#[cfg(test)]
mod tests;
