//! Input that a connection has read but not yet run. Between two turns, this input is at most the beginning
//! of a request, and is nearly always empty.

/// How many bytes of buffer space each read gets while an incomplete request is buffered. The value is
/// Redis's `PROTO_IOBUF_LEN`.
pub const READ_BYTES: usize = 16 * 1024;

/// The input buffer. Consumed bytes stay at the front until it is worthwhile to move the rest.
#[derive(Default)]
pub struct Unread {
    bytes: Vec<u8>,
    /// Bytes at the front that were run already.
    done: usize,
}

impl Unread {
    /// Input that was read elsewhere.
    pub fn of(bytes: Vec<u8>) -> Self {
        Self { bytes, done: 0 }
    }

    /// The bytes that were not run yet.
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.done..]
    }

    /// How many bytes were not run yet.
    pub fn len(&self) -> usize {
        self.bytes.len() - self.done
    }

    /// Whether everything was run.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The buffer to read into, with room for at least `bytes` more.
    pub fn with_room(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.bytes.capacity() - self.bytes.len() < bytes {
            self.bytes.reserve(bytes);
        }
        &mut self.bytes
    }

    /// Adds bytes that were read into another buffer.
    pub fn keep(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Makes room for an incomplete request that will have at least `length` bytes, so that the request is
    /// not copied while it arrives. The client must have sent a fair part of what it announces.
    pub fn expect(&mut self, length: usize) {
        const ANNOUNCED_PER_RECEIVED: usize = 32;
        /// A longer request grows by doubling, so that the limits on input notice it before it takes memory.
        const BYTES_MAX: usize = 2 << 20;
        if (self.len() + 1..=BYTES_MAX.min(ANNOUNCED_PER_RECEIVED * self.len())).contains(&length) {
            self.bytes.reserve(length - self.len() + READ_BYTES);
        }
    }

    /// Marks `bytes` at the front as run. Consumed bytes are removed only once they outnumber the remaining
    /// ones, so that a long pipeline is not moved for each of its commands.
    pub fn run(&mut self, bytes: usize) {
        self.done += bytes;
        if self.done == self.bytes.len() {
            *self = Self::default();
        } else if self.done > self.bytes.len() / 2 {
            self.bytes.drain(..self.done);
            self.done = 0;
            self.bytes.shrink_to(2 * self.bytes.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_were_run_are_freed_and_the_rest_stays() {
        let mut unread = Unread::default();
        let all: Vec<u8> = (0..=255).cycle().take(10_000).collect();
        unread.keep(&all);
        for done in (0..10_000).step_by(100) {
            assert_eq!(unread.as_slice(), &all[done..]);
            assert!(unread.bytes.len() <= 2 * unread.len() + 100, "memory of {done} bytes is not given back");
            unread.run(100);
        }
        assert!(unread.is_empty());
        assert_eq!(unread.bytes.capacity(), 0, "an idle connection has no memory for input");
    }

    #[test]
    fn memory_is_reserved_only_for_a_request_of_which_a_fair_part_has_arrived() {
        for (received, length, is_reserved) in
            [(64 << 10, 1 << 20, true), (100, 1 << 20, false), (1 << 20, 8 << 20, false)]
        {
            let mut unread = Unread::of(vec![0; received]);
            unread.expect(length);
            assert_eq!(unread.bytes.capacity() >= length, is_reserved, "{received} of {length}");
        }
    }
}
