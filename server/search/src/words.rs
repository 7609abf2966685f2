//! Divides a text into words, and keeps them with their stems.

use std::ops::Range;

use holdfast_storage::types::relocation::{Progress, Relocation};

use crate::language::Language;

/// The default stopwords of Redis's search module. They are not indexed, unless an index has its own
/// STOPWORDS list.
const STOPWORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no",
    "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to",
    "was", "will", "with",
];
/// Markers in an [`Analysed`] text, which say that a word follows, or that its stem follows. No word contains
/// a control character.
const WORD: char = '\x01';
const STEM: char = '\x02';
/// A dummy word between the strings of an array, so that no phrase spans two strings.
const GAP: &str = "\x03";

/// The words that are neither indexed nor searched for. `None` stands for the usual ones.
#[derive(Clone, Default)]
pub(crate) struct Stopwords(pub Option<Vec<String>>);

impl Stopwords {
    pub fn new(words: impl Iterator<Item = String>) -> Self {
        let mut words = Vec::from_iter(words);
        words.sort_unstable();
        Self(Some(words))
    }

    pub fn has(&self, word: &str) -> bool {
        match &self.0 {
            None => word.len() <= "their".len() && STOPWORDS.binary_search(&word).is_ok(),
            Some(own) => own.binary_search_by(|own| own.as_str().cmp(word)).is_ok(),
        }
    }
}

pub(crate) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Converts to lower case. Greek has a special sigma for the end of a word, which must not be used at the end
/// of a prefix.
pub(crate) fn folded(text: &str) -> String {
    let lower = text.to_lowercase();
    if lower.contains('ς') { lower.replace('ς', "σ") } else { lower }
}

/// Converts to lower case. Bytes that are not valid UTF-8 are left unchanged, so that different binary tags
/// stay different.
pub(crate) fn lower_case(bytes: &[u8]) -> Box<[u8]> {
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_ascii() => folded(text).into_bytes().into(),
        _ => bytes.to_ascii_lowercase().into(),
    }
}

/// The words of a text, in lower case. A backslash makes the next character part of the word.
pub(crate) fn words(text: &[u8]) -> impl Iterator<Item = String> {
    words_with_spans(text).map(|(word, _)| word)
}

/// As [`words`], and each word comes with the range of bytes that it takes in the text.
pub(crate) fn words_with_spans(whole: &[u8]) -> impl Iterator<Item = (String, Range<usize>)> {
    let mut text = whole;
    std::iter::from_fn(move || {
        let mut word = Vec::new();
        let mut from_start = text;
        loop {
            match text {
                [b'\\', byte, rest @ ..] if !byte.is_ascii_control() => (text, ()) = (rest, word.push(*byte)),
                [byte, rest @ ..] if is_in_word(*byte) => (text, ()) = (rest, word.push(*byte)),
                [_, rest @ ..] if word.is_empty() => (text, from_start) = (rest, rest),
                _ => {
                    let span = whole.len() - from_start.len()..whole.len() - text.len();
                    return (!word.is_empty()).then(|| (folded(&String::from_utf8_lossy(&word)), span));
                }
            }
        }
    })
}

/// The words of a field in their order, each with its stem.
#[derive(Default, PartialEq)]
pub(crate) struct Analysed(String);

impl Analysed {
    /// Moves the text to newly allocated memory.
    pub fn relocate(relocation: &mut Relocation, Self(text): &mut Self) -> Progress {
        relocation.cloned(text, text.len());
        Ok(())
    }

    /// Adds the words of a string, and their stems if a language is given. Returns the number of words.
    pub fn add(&mut self, text: &[u8], stopwords: &Stopwords, language: Option<Language>) -> usize {
        /// Words shorter than this are not stemmed, as in Redis's search module.
        const STEMMED_BYTES_MIN: usize = 4;
        if !self.0.is_empty() {
            self.push(WORD, GAP);
        }
        let add = |word: &String| {
            self.push(WORD, word);
            let stem =
                language.filter(|_| word.len() >= STEMMED_BYTES_MIN).map(|language| language.stem(word));
            stem.filter(|stem| stem != word).inspect(|stem| self.push(STEM, stem));
        };
        words(text).filter(|word| !stopwords.has(word)).inspect(add).count()
    }

    /// Adds the word that stands for an empty string.
    pub fn add_empty(&mut self) {
        self.push(WORD, "");
    }

    fn push(&mut self, mark: char, text: &str) {
        self.0.push(mark);
        self.0.push_str(text);
    }

    pub fn finish(mut self) -> Self {
        self.0.shrink_to_fit();
        self
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The positions at which `text` occurs after `mark`, as a whole word or stem.
    fn marked(&self, mark: char, text: &str) -> impl Iterator<Item = usize> {
        let mut needle = smallvec::SmallVec::<u8, 32>::from(&[mark as u8]);
        needle.extend(text.as_bytes());
        let bytes = self.0.as_bytes();
        let mut end = 0;
        std::iter::from_fn(move || {
            loop {
                end += memchr::memmem::find(&bytes[end..], &needle)? + needle.len();
                if bytes.get(end).is_none_or(|next| [WORD, STEM].contains(&char::from(*next))) {
                    return Some(end - needle.len());
                }
            }
        })
    }

    /// Counts the words that equal `word`, that equal `stem`, or whose stem is `stem`. This is about twenty
    /// times as fast as iterating over [`Self::words`].
    pub fn count(&self, word: &str, stem: Option<&str>) -> usize {
        if word.contains(|letter: char| letter.is_ascii_control()) {
            return 0;
        }
        let is_other =
            |at: &usize| !self.0[..*at].strip_suffix(word).is_some_and(|before| before.ends_with(WORD));
        let by_stem = stem.map_or(0, |stem| {
            self.marked(STEM, stem).filter(is_other).count()
                + if stem == word { 0 } else { self.marked(WORD, stem).count() }
        });
        self.marked(WORD, word).count() + by_stem
    }

    /// Iterates over the words, each with its stem. `None` marks the boundary between two strings of an
    /// array.
    pub fn places(&self) -> impl Iterator<Item = Option<(&str, &str)>> + Clone {
        places_in(&self.0)
    }

    pub fn words(&self) -> impl Iterator<Item = (&str, &str)> {
        self.places().flatten()
    }

    /// Like [`Self::words`], but only the words that begin within this range of [`Self::bytes`].
    pub fn words_within(&self, range: Range<usize>) -> impl Iterator<Item = (&str, &str)> {
        let next_word =
            |range: Range<usize>| Some(range.start + memchr::memchr(WORD as u8, &self.0.as_bytes()[range])?);
        let text = next_word(range.clone())
            .map_or("", |start| &self.0[start..next_word(range.end..self.bytes()).unwrap_or(self.bytes())]);
        places_in(text).flatten()
    }
}

/// See [`Analysed::places`]. `text` is a part of an analysed text, and consists of whole words.
fn places_in(text: &str) -> impl Iterator<Item = Option<(&str, &str)>> + Clone {
    text.split(WORD).skip(1).map(|word| (word != GAP).then(|| word.split_once(STEM).unwrap_or((word, word))))
}
