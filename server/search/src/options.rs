//! Parses the options of a command, and formats the error messages for them.

use std::fmt::Display;

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::number::{parse_f64, parse_i64};

/// An error without a code. Libraries compare these with the texts of the search module.
pub(crate) fn refused_in_known_words(text: impl Display) -> CommandError {
    CommandError::Text(text.to_string().into())
}

/// The beginning of a word, for an error.
pub(crate) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned()
}

pub(crate) fn unsupported(word: &[u8], place: &str) -> CommandError {
    CommandError::err(format_args!("'{}' is unknown or not supported {place}", shown(word)))
}

pub(crate) fn utf8(word: &[u8]) -> CommandResult<&str> {
    str::from_utf8(word).map_err(|_| CommandError::err(format_args!("'{}' is not UTF-8", shown(word))))
}

/// The arguments that are not read yet.
pub(crate) struct Options<'a>(pub &'a [&'a [u8]]);

impl<'a> Options<'a> {
    pub fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Skips the next argument if it is `word`, in upper or lower case.
    pub fn takes(&mut self, word: &str) -> bool {
        self.0.first().is_some_and(|first| is(first, word)) && self.next().is_some()
    }

    /// The argument after `option`.
    pub fn value(&mut self, option: &str) -> CommandResult<&'a [u8]> {
        self.next().ok_or_else(|| CommandError::err(format_args!("{option} lacks an argument")))
    }

    pub fn text(&mut self, option: &str) -> CommandResult<&'a str> {
        utf8(self.value(option)?)
    }

    pub fn count(&mut self, option: &str) -> CommandResult<usize> {
        let count = parse_i64(self.value(option)?).and_then(|count| usize::try_from(count).ok());
        count.ok_or_else(|| {
            CommandError::err(format_args!("{option} needs a whole number that is not negative"))
        })
    }

    pub fn weight(&mut self, option: &str) -> CommandResult<f64> {
        let weight = parse_f64(self.value(option)?).filter(|weight| weight.is_finite() && *weight >= 0.0);
        weight.ok_or_else(|| CommandError::err(format_args!("{option} needs a number that is not negative")))
    }

    /// A count, and that many arguments.
    pub fn list(&mut self, option: &str) -> CommandResult<Self> {
        let count = self.count(option)?;
        self.several(option, count).map(Self)
    }

    pub fn several(&mut self, option: &str, count: usize) -> CommandResult<&'a [&'a [u8]]> {
        self.0
            .split_off(..count)
            .ok_or_else(|| CommandError::err(format_args!("{option} has fewer than {count} arguments")))
    }

    /// The name after AS, if that comes next.
    pub fn alias(&mut self) -> CommandResult<Option<&'a str>> {
        self.takes("AS").then(|| self.text("AS")).transpose()
    }

    /// The argument of LANGUAGE.
    pub fn english(&mut self) -> CommandResult {
        match self.value("LANGUAGE")? {
            language if is(language, "english") => Ok(()),
            language => Err(unsupported(language, "as a language: only english is supported")),
        }
    }
}
