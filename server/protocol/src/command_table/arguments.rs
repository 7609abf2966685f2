//! Reads numbers and options from arguments, and refuses wrong ones with Redis's error texts.

use std::ops::RangeInclusive;

use holdfast_ids::SlotId;
use holdfast_storage::number;

use super::errors::CommandError;
use crate::resp::Arguments;

/// Redis's error for a negative number where none is allowed.
pub const MUST_BE_POSITIVE: &str = "ERR value is out of range, must be positive";

/// Reads a 64-bit integer.
///
/// # Errors
/// `ERR value is not an integer or out of range`.
pub fn integer(text: &[u8]) -> Result<i64, CommandError> {
    number::parse_i64(text).ok_or(CommandError::NotAnInteger)
}

/// Reads a 64-bit integer. The command provides the error's text.
///
/// # Errors
/// `message`, which must begin with an error code.
pub fn integer_or(text: &[u8], message: &'static str) -> Result<i64, CommandError> {
    number::parse_i64(text).ok_or(CommandError::Text(message.into()))
}

/// Reads an integer that is not below `minimum`.
///
/// # Errors
/// `message`, which must begin with an error code, when the text is not an integer or the number is too
/// small.
pub fn at_least(text: &[u8], minimum: u64, message: &'static str) -> Result<u64, CommandError> {
    let number = number::parse_i64(text).and_then(|number| u64::try_from(number).ok());
    number.filter(|&number| number >= minimum).ok_or(CommandError::Text(message.into()))
}

/// Reads an integer within a range.
///
/// # Errors
/// As [`integer`]. For a number outside the range, the error names the range.
pub fn within(text: &[u8], range: RangeInclusive<i64>) -> Result<i64, CommandError> {
    let number = integer(text)?;
    if range.contains(&number) {
        return Ok(number);
    }
    let low = range.start();
    let high = range.end();
    Err(CommandError::Text(format!("ERR value is out of range, value must between {low} and {high}").into()))
}

/// Reads a double.
///
/// # Errors
/// `ERR value is not a valid float`.
pub fn float(text: &[u8]) -> Result<f64, CommandError> {
    number::parse_f64(text).ok_or(CommandError::NotAFloat)
}

/// Reads a double. The command provides the error's text.
///
/// # Errors
/// `message`, which must begin with an error code.
pub fn float_or(text: &[u8], message: &'static str) -> Result<f64, CommandError> {
    number::parse_f64(text).ok_or(CommandError::Text(message.into()))
}

/// Reads a SCAN cursor: digits as C's `strtoul` reads them, so that `-n` means 2^64 - n.
///
/// # Errors
/// `ERR invalid cursor`.
pub fn cursor(text: &[u8]) -> Result<u64, CommandError> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if !digits.iter().all(u8::is_ascii_digit) || digits.is_empty() != text.is_empty() {
        return Err(CommandError::InvalidCursor);
    }
    let number = digits
        .iter()
        .try_fold(0u64, |number, digit| number.checked_mul(10)?.checked_add(u64::from(digit - b'0')))
        .ok_or(CommandError::InvalidCursor)?;
    Ok(if negative { number.wrapping_neg() } else { number })
}

/// Reads a slot's number.
///
/// # Errors
/// `ERR Invalid or out of range slot`.
pub fn slot_number(word: &[u8]) -> Result<SlotId, CommandError> {
    integer(word)
        .ok()
        .and_then(|number| u16::try_from(number).ok())
        .and_then(SlotId::new)
        .ok_or_else(|| CommandError::Text("ERR Invalid or out of range slot".into()))
}

/// Whether `argument` is `word`, in upper or lower case.
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Iterates over the options that follow a command's fixed arguments.
///
/// ```
/// # use holdfast_protocol::command_table::arguments::OptionReader;
/// let arguments: &[&[u8]] = &[b"SET", b"k", b"v", b"ex", b"10", b"NX"];
/// let mut options = OptionReader::after(arguments, 3);
/// let (mut seconds, mut only_new) = (None, false);
/// while let Some(word) = options.next_word() {
///     if options.is("EX") {
///         seconds = Some(options.integer().unwrap());
///     } else if options.is("NX") {
///         only_new = true;
///     } else {
///         panic!("{word:?}: {}", options.refuse());
///     }
/// }
/// assert_eq!((seconds, only_new), (Some(10), true));
/// ```
pub struct OptionReader<'a> {
    arguments: Arguments<'a>,
    /// Index of the argument after the current option.
    next: usize,
}

impl<'a> OptionReader<'a> {
    /// Reads all of `arguments` as options.
    pub fn new(arguments: Arguments<'a>) -> Self {
        Self::after(arguments, 0)
    }

    /// The options that begin at `arguments[first]`.
    pub fn after(arguments: Arguments<'a>, first: usize) -> Self {
        Self { arguments, next: first }
    }

    /// Moves to the next option and returns it; `None` at the end.
    pub fn next_word(&mut self) -> Option<&'a [u8]> {
        let word = self.arguments.get(self.next).copied()?;
        self.next += 1;
        Some(word)
    }

    /// Whether the current option is `word`, in upper or lower case.
    pub fn is(&self, word: &str) -> bool {
        self.next > 0 && self.arguments.get(self.next - 1).is_some_and(|argument| is(argument, word))
    }

    /// Index of the current option among the arguments.
    pub fn position(&self) -> usize {
        self.next.saturating_sub(1)
    }

    /// Number of arguments after the current option.
    pub fn remaining(&self) -> usize {
        self.arguments.len().saturating_sub(self.next)
    }

    /// The arguments that have not been read yet.
    pub fn rest(&self) -> Arguments<'a> {
        self.arguments.get(self.next..).unwrap_or_default()
    }

    /// Skips the next argument if it is `word`, in upper or lower case. Returns whether it was.
    pub fn takes(&mut self, word: &str) -> bool {
        self.rest().first().is_some_and(|first| is(first, word)) && self.next_word().is_some()
    }

    /// Takes the next `count` arguments. Returns `None` if fewer are left.
    pub fn next_words(&mut self, count: usize) -> Option<Arguments<'a>> {
        let words = self.rest().get(..count)?;
        self.next += count;
        Some(words)
    }

    /// Takes the current option's value, which is the next argument.
    ///
    /// # Errors
    /// A syntax error, when no argument follows.
    pub fn value(&mut self) -> Result<&'a [u8], CommandError> {
        self.next_word().ok_or(CommandError::Syntax)
    }

    /// Takes the current option's value as an integer.
    ///
    /// # Errors
    /// A syntax error, when no argument follows; as [`integer`].
    pub fn integer(&mut self) -> Result<i64, CommandError> {
        integer(self.value()?)
    }

    /// The error for an option that the command does not have.
    pub fn refuse(&self) -> CommandError {
        CommandError::Syntax
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_text<T: std::fmt::Debug>(result: Result<T, CommandError>) -> String {
        result.unwrap_err().to_string()
    }

    #[test]
    fn numbers_are_refused_in_redis_words() {
        assert_eq!(integer(b"-5").unwrap(), -5);
        assert_eq!(error_text(integer(b"1.0")), "ERR value is not an integer or out of range");
        assert_eq!(error_text(float(b"nan")), "ERR value is not a valid float");
        assert_eq!(at_least(b"0", 0, MUST_BE_POSITIVE).unwrap(), 0);
        assert_eq!(error_text(at_least(b"-1", 0, MUST_BE_POSITIVE)), MUST_BE_POSITIVE);
        assert_eq!(
            error_text(at_least(b"x", 1, "ERR numkeys should be greater than 0")),
            "ERR numkeys should be greater than 0"
        );
        assert_eq!(
            error_text(within(b"-9223372036854775808", -i64::MAX..=i64::MAX)),
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"
        );
    }

    #[test]
    fn cursors_are_plain_digits() {
        assert_eq!(cursor(b"0").unwrap(), 0);
        assert_eq!(cursor(b"18446744073709551615").unwrap(), u64::MAX);
        assert_eq!(cursor(b"-1").unwrap(), u64::MAX);
        for text in [&b"18446744073709551616"[..], b" 1", b"1 ", b"a", b"-"] {
            assert_eq!(error_text(cursor(text)), "ERR invalid cursor");
        }
    }

    #[test]
    fn an_option_without_its_value_is_a_syntax_error() {
        let mut options = OptionReader::after(&[b"get", b"EX"], 1);
        options.next_word();
        assert!(options.is("ex"));
        assert_eq!(options.integer(), Err(CommandError::Syntax));
    }
}
