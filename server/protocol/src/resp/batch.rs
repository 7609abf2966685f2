//! Parses a batch of requests from the front of the read buffer in one pass, so that their data can be
//! prefetched together. It handles only complete requests in the usual form, which covers nearly all
//! requests. Any other request is left to [`RequestParser::next`](crate::resp::RequestParser::next), which
//! can resume and reports errors.

use holdfast_storage::slots::prefetch_batch::BATCH_MAX;
use smallvec::SmallVec;

use super::limits::{Arguments, Limits, UNAUTHENTICATED_ARGUMENTS_MAX};

/// Number of arguments that a batch holds without allocating memory. A batch with this many or more takes no
/// further request.
const INLINE_ARGS: usize = 64;

/// Complete requests, one after the other. Their arguments are slices of the read buffer.
#[derive(Debug, Default)]
pub struct Batch<'b> {
    args: SmallVec<&'b [u8], INLINE_ARGS>,
    requests: [RequestEnd; BATCH_MAX],
    /// Number of entries of `requests` in use.
    count: usize,
    /// Index of the next request to take.
    next: usize,
    next_arg: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct RequestEnd {
    args_end: usize,
    length: usize,
}

impl<'b> Batch<'b> {
    /// Replaces the content by the requests at the front of `bytes`. The batch stays empty when the first
    /// request is incomplete or has an unusual form.
    pub(super) fn fill(&mut self, bytes: &'b [u8], limits: &Limits) {
        self.args.clear();
        self.count = 0;
        self.next = 0;
        self.next_arg = 0;
        let mut rest = bytes;
        while self.count < BATCH_MAX && self.args.len() < INLINE_ARGS {
            let args = self.args.len();
            let Some(length) = self.take(rest, limits) else {
                self.args.truncate(args);
                return;
            };
            self.requests[self.count] = RequestEnd { args_end: self.args.len(), length };
            self.count += 1;
            rest = &rest[length..];
        }
    }

    /// Adds the arguments of the request at the front of `bytes` and returns its length. `None` when it
    /// is incomplete or has an unusual form.
    fn take(&mut self, bytes: &'b [u8], limits: &Limits) -> Option<usize> {
        let (count, mut at) = short_number(bytes, b'*')?;
        if count == 0 || count > UNAUTHENTICATED_ARGUMENTS_MAX && !limits.authenticated {
            return None;
        }
        for _ in 0..count {
            let rest = bytes.get(at..)?;
            let (length, start) = short_number(rest, b'$')?;
            if length > limits.bulk_max || rest.len() < start + length + 2 {
                return None;
            }
            self.args.push(&rest[start..start + length]);
            at += start + length + 2;
        }
        Some(at)
    }

    /// Whether every request was taken.
    pub fn is_empty(&self) -> bool {
        self.next == self.count
    }

    /// Takes the next request: its arguments, and its length in bytes.
    pub fn next_request(&mut self) -> Option<(Arguments<'_>, usize)> {
        let &RequestEnd { args_end, length } = self.requests[..self.count].get(self.next)?;
        let args = &self.args[self.next_arg..args_end];
        self.next += 1;
        self.next_arg = args_end;
        Some((args, length))
    }

    /// The arguments of all requests, including those already taken.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &[&'b [u8]]> {
        let mut first = 0;
        self.requests[..self.count].iter().map(move |request| {
            let args = &self.args[first..request.args_end];
            first = request.args_end;
            args
        })
    }
}

/// Reads a header line at the front of `bytes`: the byte `kind`, a number of one to three digits, CR LF.
/// Returns the number and the line's length. `None` when the line is incomplete or has another form.
pub(super) fn short_number(bytes: &[u8], kind: u8) -> Option<(usize, usize)> {
    // Such a line has at most six bytes. If fewer have arrived, zeros stand in for the rest: they match
    // neither a digit nor a line end.
    let line = match bytes.first_chunk::<6>() {
        Some(line) => *line,
        None => {
            let mut line = [0; 6];
            line[..bytes.len()].copy_from_slice(bytes);
            line
        }
    };
    let digit = |byte: u8| byte.wrapping_sub(b'0');
    let [first, a, b, c, d, e] = line;
    let x = digit(a);
    let y = digit(b);
    let z = digit(c);
    if first != kind || x > 9 {
        return None;
    }
    if b == b'\r' {
        return (c == b'\n').then_some((usize::from(x), 4));
    }
    // Redis refuses numbers with a leading zero.
    if x == 0 || y > 9 {
        return None;
    }
    let number = usize::from(x) * 10 + usize::from(y);
    if c == b'\r' {
        return (d == b'\n').then_some((number, 5));
    }
    (z <= 9 && d == b'\r' && e == b'\n').then(|| (number * 10 + usize::from(z), 6))
}
