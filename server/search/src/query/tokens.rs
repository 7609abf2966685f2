//! Reads the words, strings and lists of a query. A query is bytes, because a tag need not be UTF-8.

use winnow::ascii::multispace0;
use winnow::combinator::{alt, delimited, not, opt, preceded, repeat, terminated};
use winnow::error::EmptyError;
use winnow::prelude::*;
use winnow::token::{any, none_of, one_of, take_till};

use crate::words::is_in_word;

/// The part of a query that has not been parsed yet.
pub(super) struct Tokens<'q>(pub &'q [u8]);

/// A parser for a run of bytes, each of which is either accepted by `is_plain` or escaped with a backslash.
fn run_of<'q>(is_plain: impl Fn(u8) -> bool) -> impl Parser<&'q [u8], &'q [u8], EmptyError> {
    let byte = alt((preceded(b'\\', any), one_of(move |byte| byte != b'\\' && is_plain(byte))));
    repeat::<_, _, (), _, _>(0.., byte).take()
}

/// Removes the escaping backslashes from the text.
pub(super) fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied();
    std::iter::from_fn(|| bytes.next().and_then(|byte| if byte == b'\\' { bytes.next() } else { Some(byte) }))
        .collect()
}

impl<'q> Tokens<'q> {
    fn read<T>(&mut self, parser: impl Parser<&'q [u8], T, EmptyError>) -> Option<T> {
        opt(parser).parse_next(&mut self.0).ok().flatten()
    }

    /// Skips `token` if it comes next, after any space.
    pub fn takes(&mut self, token: &str) -> bool {
        self.read((multispace0, token.as_bytes())).is_some()
    }

    /// As [`Self::takes`], but the token must come next without any space before it.
    pub fn takes_at_once(&mut self, token: &str) -> bool {
        self.read(token.as_bytes()).is_some()
    }

    /// Skips whitespace, and all punctuation except the characters in `meaningful`.
    pub fn skip_all_but(&mut self, meaningful: &[u8]) {
        let is_skipped = |byte| !is_in_word(byte) && byte != b'\\' && !meaningful.contains(&byte);
        self.read(repeat::<_, _, (), _, _>(0.., preceded(not(&b"=>"[..]), one_of(is_skipped))));
    }

    /// Whether a minus sign comes next that belongs to a number, as in `covid-19`, and so is no negation.
    pub fn is_at_negative_number(&self) -> bool {
        matches!(self.0, [b'-', b'0'..=b'9', ..])
    }

    /// A word or a name, with its backslashes.
    pub fn word(&mut self) -> Option<&'q [u8]> {
        self.read(run_of(is_in_word).verify(|word: &[u8]| !word.is_empty()))
    }

    /// Reads a string that is enclosed in the character `quote`. The result still contains its escaping
    /// backslashes.
    pub fn quoted(&mut self, quote: u8) -> Option<&'q [u8]> {
        self.read(delimited((multispace0, quote), run_of(move |byte| byte != quote), quote))
    }

    /// A tag without quotes, with its backslashes and without the space around it.
    pub fn tag(&mut self) -> &'q [u8] {
        let is_plain = |byte: u8| !b"|{}".contains(&byte) && !byte.is_ascii_whitespace();
        let piece = preceded(multispace0, run_of(is_plain).verify(|piece: &[u8]| !piece.is_empty()));
        self.read(preceded(multispace0, repeat::<_, _, (), _, _>(0.., piece).take())).unwrap_or_default()
    }

    /// Reads the words up to `end`. Words are separated by whitespace, commas, colons or semicolons. A `(`
    /// belongs to the word that follows it.
    pub fn words_until(&mut self, end: u8) -> Option<Vec<&'q [u8]>> {
        let is_between = |byte: u8| byte.is_ascii_whitespace() || b",:;".contains(&byte);
        let between = move || take_till(0.., move |byte| !is_between(byte));
        let word =
            (opt((b'(', multispace0)), none_of(end), run_of(move |byte| !is_between(byte) && byte != end));
        self.read(delimited(between(), repeat(0.., terminated(word.take(), between())), end))
    }

    /// A number, or a parameter that stands for one.
    pub fn number(&mut self) -> Option<&'q [u8]> {
        self.read(preceded(multispace0, take_till(1.., |byte| !is_in_word(byte) && !b"+-.$".contains(&byte))))
    }
}
