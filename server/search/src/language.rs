//! The languages of texts. A language decides how a word is reduced to its stem.

use std::borrow::Cow;

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use rust_stemmers::{Algorithm, Stemmer};

use crate::options::shown;

/// A language for which there is a Snowball stemmer.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Language {
    pub name: &'static str,
    algorithm: Algorithm,
}

const LANGUAGES: [(&str, Algorithm); 18] = [
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

impl Language {
    /// The language of an index that names none.
    pub const ENGLISH: Self = Self { name: "english", algorithm: Algorithm::English };

    /// Reads the argument of LANGUAGE.
    pub fn parse(word: &[u8]) -> CommandResult<Self> {
        if let Some((name, algorithm)) = LANGUAGES.into_iter().find(|(name, _)| is(word, name)) {
            return Ok(Self { name, algorithm });
        }
        let why = if is(word, "chinese") {
            ", because dividing its texts into words needs a dictionary"
        } else {
            ""
        };
        Err(CommandError::err(format_args!(
            "the language '{}' is not supported{why}. The supported languages are {}",
            shown(word),
            LANGUAGES.map(|(name, _)| name).join(", ")
        )))
    }

    /// The stem of a word that is in lower case. The stem of a word is never empty.
    pub fn stem(self, word: &str) -> Cow<'_, str> {
        /// Words longer than this are not stemmed. Hardly any real word is that long, and stemming long words
        /// is slow, because the stemmer copies the word for each letter that it marks.
        const LETTERS_MAX: usize = 64;
        /// Unicode's lower case of `İ` is an `i` with an extra dot, but Turkish writes a plain `i`.
        const DOTTED_I: &str = "i\u{307}";
        if word.len() > LETTERS_MAX && word.chars().nth(LETTERS_MAX).is_some() {
            return word.into();
        }
        if self.algorithm == Algorithm::Turkish && word.contains(DOTTED_I) {
            return Cow::Owned(self.stem(&word.replace(DOTTED_I, "i")).into_owned());
        }
        let word = if self.algorithm == Algorithm::Greek { safe_for_greek_stemmer(word) } else { word };
        // An empty stem would be mistaken for the empty string that INDEXEMPTY indexes.
        Some(Stemmer::create(self.algorithm).stem(word))
            .filter(|stem| !stem.is_empty())
            .unwrap_or(word.into())
    }
}

/// Cuts off the part of a word on which the Greek stemmer of rust-stemmers 1.2 could panic. Three of its
/// rules can use the position of a suffix that has already been removed, for example in `αντιθετε`. These
/// rules apply only to words that contain one of the sequences below.
fn safe_for_greek_stemmer(word: &str) -> &str {
    let without_accent = |letter| match letter {
        'ά' => 'α',
        'έ' => 'ε',
        'ί' => 'ι',
        _ => letter,
    };
    let letters = Vec::from_iter(word.chars().map(without_accent));
    let is_unsafe_from = |at: &usize| {
        matches!(
            letters.split_at(*at),
            (['ι', 'σ', 'α'], ['ι', 'σ', ..])
                | (['α', 'γ', 'α', 'μ'], ['ε', ..])
                | ([_, _, _, .., 'δ' | 'θ' | 'κ' | 'λ' | 'ν' | 'ρ' | 'τ'], ['ε', 'τ', 'ε', ..])
        )
    };
    let cut = (0..letters.len()).find(is_unsafe_from).and_then(|at| word.char_indices().nth(at));
    cut.map_or(word, |(end, _)| &word[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every member stems the words of a write, so a stemmer that panics would stop them all.
    #[test]
    fn every_stemmer_gives_a_stem_for_any_word() {
        const SYLLABLES: [&str; 5] = [
            "a e i o u y s n r t en er ing ed ly ss ä ö ü ß é è ç ã õ ó ő ű å ø ı ş ğ ţ ă ler lar ki dir ' -",
            "а е и о у ы я ь й н в с ся ами ость ейш ё нн",
            "α ε η ι ο ω ά έ ί σ ν τ ουμε ματα ιζα ισ ηκα ουσα αγε ικ οντασ ακι ιτσα εισ ετε αμε αδεσ",
            "ا ل و ب ك ف ة ت ن ي ه م أ إ آ ـ َ ّ ال ات ون ﻻ ٠",
            "க ள ் ை ி ு ா ம த ன வ அ இ எ கள் த்த க்கு ும் ில் ட ற",
        ];
        let greek = Language::parse(b"greek").unwrap();
        for word in ["ισαισαμε", "ίσάισα", "ισαισαμειζα", "αντίθετε", "συρφνετετε"]
        {
            assert!(!greek.stem(word).is_empty());
        }
        assert_eq!(greek.stem("παίρνετε"), greek.stem("παίρνω"));
        let mut rng = fastrand::Rng::with_seed(1);
        let all = Vec::from_iter(SYLLABLES.iter().flat_map(|script| script.split(' ')));
        let scripts = SYLLABLES.map(|script| Vec::from_iter(script.split(' ')));
        for round in 0..10_000 {
            let syllables = scripts.get(round % 6).unwrap_or(&all);
            let word = String::from_iter((0..rng.u8(1..7)).map(|_| syllables[rng.usize(..syllables.len())]));
            for (name, algorithm) in LANGUAGES {
                assert!(!Language { name, algorithm }.stem(&word).is_empty(), "{name} {word}");
            }
        }
    }
}
