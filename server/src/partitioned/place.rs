//! FORMAT: a *place* is a position between the members of a sorted set, such as the bound of a range. Nodes
//! send it as one argument of HF.PART when they query a part of a partitioned set.
//!
//! ```text
//! "-"                     before all members
//! "+"                     after all members
//! "s" score               before the members with this score
//! "S" score               after them
//! "l" member              before this member, in a set whose members all have the same score
//! "L" member              after it
//! "m" score member        before this member with this score; it need not be in the set
//! "M" score member        after it
//!
//! score   8 bytes, the bits of the double, big-endian
//! ```

use holdfast_storage::types::{LexBound, ScoreBound, SortedSet};

/// A position in the order of a sorted set, between two members.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Place<'a> {
    /// Before all members.
    First,
    /// After all members.
    Last,
    /// Before or after the members with a score.
    Score(ScoreBound),
    /// Before or after a member, in a set whose members all have the same score.
    Lex(LexBound<'a>),
    /// Before this member with this score.
    Before(f64, &'a [u8]),
    /// After this member with this score.
    After(f64, &'a [u8]),
}

/// The bytes of a score.
pub fn score_to_bytes(score: f64) -> [u8; 8] {
    score.to_bits().to_be_bytes()
}

/// Reads a score from the front of `bytes`, and returns it with the rest. `None` if there are too few bytes,
/// or if it is not a number.
pub fn split_score(bytes: &[u8]) -> Option<(f64, &[u8])> {
    let (score, rest) = bytes.split_first_chunk()?;
    let score = f64::from_bits(u64::from_be_bytes(*score));
    (!score.is_nan()).then_some((score, rest))
}

impl<'a> Place<'a> {
    /// Writes the place as one argument.
    pub fn to_word(self) -> Vec<u8> {
        let with_score =
            |kind: u8, score: f64, member: &[u8]| [&[kind], &score_to_bytes(score)[..], member].concat();
        match self {
            Self::First | Self::Lex(LexBound::Lowest) => b"-".to_vec(),
            Self::Last | Self::Lex(LexBound::Highest) => b"+".to_vec(),
            Self::Score(ScoreBound::Before(score)) => with_score(b's', score, b""),
            Self::Score(ScoreBound::After(score)) => with_score(b'S', score, b""),
            Self::Lex(LexBound::Before(member)) => [b"l", member].concat(),
            Self::Lex(LexBound::After(member)) => [b"L", member].concat(),
            Self::Before(score, member) => with_score(b'm', score, member),
            Self::After(score, member) => with_score(b'M', score, member),
        }
    }

    /// Reads what [`Self::to_word`] has written; `None` if this version does not know it.
    pub fn from_word(word: &'a [u8]) -> Option<Self> {
        let (kind, rest) = word.split_first()?;
        let score_alone = || split_score(rest).filter(|(_, rest)| rest.is_empty()).map(|(score, _)| score);
        Some(match kind {
            b'-' if rest.is_empty() => Self::First,
            b'+' if rest.is_empty() => Self::Last,
            b's' => Self::Score(ScoreBound::Before(score_alone()?)),
            b'S' => Self::Score(ScoreBound::After(score_alone()?)),
            b'l' => Self::Lex(LexBound::Before(rest)),
            b'L' => Self::Lex(LexBound::After(rest)),
            b'm' => split_score(rest).map(|(score, member)| Self::Before(score, member))?,
            b'M' => split_score(rest).map(|(score, member)| Self::After(score, member))?,
            _ => return None,
        })
    }

    /// How many members are before the place.
    pub fn rank(self, set: &SortedSet) -> usize {
        match self {
            Self::First => 0,
            Self::Last => set.len(),
            Self::Score(bound) => set.count_below_score(bound),
            Self::Lex(bound) => set.count_below_lex(bound),
            Self::Before(score, member) => set.count_before(member, score),
            Self::After(score, member) => set.count_up_to(member, score),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_places_have_the_bytes_that_they_had_in_version_1() {
        let one = b"\x3f\xf0\0\0\0\0\0\0";
        for (place, word) in [
            (Place::First, b"-".to_vec()),
            (Place::Last, b"+".to_vec()),
            (Place::Score(ScoreBound::Before(1.0)), [b"s", &one[..]].concat()),
            (Place::Score(ScoreBound::After(1.0)), [b"S", &one[..]].concat()),
            (Place::Lex(LexBound::Before(b"a")), b"la".to_vec()),
            (Place::Lex(LexBound::After(b"")), b"L".to_vec()),
            (Place::Before(1.0, b"a"), [b"m", &one[..], b"a"].concat()),
            (Place::After(1.0, b""), [b"M", &one[..]].concat()),
        ] {
            assert_eq!(place.to_word(), word);
            assert_eq!(Place::from_word(&word), Some(place));
        }
        let nan = [b"m", &f64::NAN.to_bits().to_be_bytes()[..]].concat();
        for word in [&b""[..], b"x", b"--", b"s123", b"m1234567", &nan, &[b"s", &one[..], b"a"].concat()] {
            assert_eq!(Place::from_word(word), None, "{word:?}");
        }
    }
}
