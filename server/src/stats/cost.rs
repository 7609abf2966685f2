//! The cost of one call of a command. The command log, the slot statistics and HOTKEYS record this cost.

use holdfast_protocol::resp::Arguments;

/// One call of a command, and what it has cost.
#[derive(Clone, Copy)]
pub struct Cost<'c> {
    /// Its name and arguments.
    pub args: Arguments<'c>,
    /// How long it ran.
    pub nanoseconds: u64,
    /// Length of its encoded reply.
    pub reply_bytes: u64,
}

impl Cost<'_> {
    /// Length of the request, encoded as an array of bulk strings.
    pub fn request_bytes(&self) -> u64 {
        // A RESP header: the type byte, the digits, and CRLF.
        let header = |number: usize| u64::from(number.max(1).ilog10()) + 4;
        let args = self.args.iter().map(|word| header(word.len()) + word.len() as u64 + 2);
        header(self.args.len()) + args.sum::<u64>()
    }

    /// An upper bound of [`Self::request_bytes`] that is quicker to compute.
    #[inline]
    pub fn request_bytes_max(&self) -> u64 {
        const FRAMING_MAX: usize = 16;
        self.args.iter().fold(FRAMING_MAX, |sum, word| sum + word.len() + FRAMING_MAX) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_as_long_as_its_encoding() {
        let cost = Cost { args: &[b"SET", b"", b"0123456789"], nanoseconds: 0, reply_bytes: 0 };
        let encoded = "*3\r\n$3\r\nSET\r\n$0\r\n\r\n$10\r\n0123456789\r\n";
        assert_eq!(cost.request_bytes(), encoded.len() as u64);
        assert!(cost.request_bytes_max() >= cost.request_bytes());
    }
}
