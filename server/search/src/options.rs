//! Parses the options of a command, and formats the error messages for them.

use std::fmt::Display;

use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::Arguments;
use holdfast_storage::number::{parse_f64, parse_i64};

/// An error without an error code. Client libraries compare these errors with the texts of Redis's search
/// module.
pub(crate) fn refused_in_known_words(text: impl Display) -> CommandError {
    CommandError::Text(text.to_string().into())
}

/// Returns the first 128 bytes of an argument as text, to be quoted in an error message.
pub(crate) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned()
}

pub(crate) fn unsupported(word: &[u8], place: &str) -> CommandError {
    CommandError::err(format_args!("'{}' is unknown or not supported {place}", shown(word)))
}

pub(crate) fn utf8(word: &[u8]) -> CommandResult<&str> {
    str::from_utf8(word).map_err(|_| CommandError::err(format_args!("'{}' is not UTF-8", shown(word))))
}

/// Reads the values of search options. Unlike Redis's syntax error, these errors name the option.
pub(crate) trait SearchOptions<'a> {
    /// The argument after `option`.
    fn value_of(&mut self, option: &str) -> CommandResult<&'a [u8]>;

    /// The `count` arguments after `option`.
    fn several(&mut self, option: &str, count: usize) -> CommandResult<Arguments<'a>>;

    /// The name after AS, if that comes next.
    fn alias(&mut self) -> CommandResult<Option<&'a str>>;

    fn text(&mut self, option: &str) -> CommandResult<&'a str> {
        utf8(self.value_of(option)?)
    }

    fn count(&mut self, option: &str) -> CommandResult<usize> {
        let count = parse_i64(self.value_of(option)?).and_then(|count| usize::try_from(count).ok());
        count.ok_or_else(|| {
            CommandError::err(format_args!("{option} needs a whole number that is not negative"))
        })
    }

    fn weight(&mut self, option: &str) -> CommandResult<f64> {
        let weight = parse_f64(self.value_of(option)?).filter(|weight| weight.is_finite() && *weight >= 0.0);
        weight.ok_or_else(|| CommandError::err(format_args!("{option} needs a number that is not negative")))
    }

    /// Reads a count, followed by that many arguments.
    fn list(&mut self, option: &str) -> CommandResult<OptionReader<'a>> {
        let count = self.count(option)?;
        self.several(option, count).map(OptionReader::new)
    }
}

impl<'a> SearchOptions<'a> for OptionReader<'a> {
    fn value_of(&mut self, option: &str) -> CommandResult<&'a [u8]> {
        self.next_word().ok_or_else(|| CommandError::err(format_args!("{option} lacks an argument")))
    }

    fn several(&mut self, option: &str, count: usize) -> CommandResult<Arguments<'a>> {
        self.next_words(count)
            .ok_or_else(|| CommandError::err(format_args!("{option} has fewer than {count} arguments")))
    }

    fn alias(&mut self) -> CommandResult<Option<&'a str>> {
        self.takes("AS").then(|| self.text("AS")).transpose()
    }
}
