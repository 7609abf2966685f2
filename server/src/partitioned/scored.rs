//! FORMAT: a list of members and scores in one string. A master answers with it when another node asks for
//! several parts of a partitioned sorted set at once (`joint_parts.rs`). The list has no version field: the
//! subcommand of HF.PART determines the format.
//!
//! ```text
//! score | length | member | score | length | member …
//!
//! score   8 bytes, the bits of the double, big-endian
//! length  bytes of the member: 4 bytes, big-endian
//! ```

use std::cmp::Ordering;

use super::place::{score_to_bytes, split_score};

/// A member and its score.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Scored<'a> {
    /// The member.
    pub member: &'a [u8],
    /// Its score.
    pub score: f64,
}

impl<'a> From<(&'a [u8], f64)> for Scored<'a> {
    fn from((member, score): (&'a [u8], f64)) -> Self {
        Self { member, score }
    }
}

impl<'a> Scored<'a> {
    /// Compares two members in the order of reading: ascending, or descending if `down` is set.
    pub fn compare(self, other: Scored<'_>, down: bool) -> Ordering {
        // Scores are never NaN.
        let scores = self.score.partial_cmp(&other.score).unwrap_or(Ordering::Equal);
        let order = scores.then_with(|| self.member.cmp(other.member));
        if down { order.reverse() } else { order }
    }

    /// Appends the member to a list. Its length fits in 32 bits, because it was once a command argument.
    pub fn write(self, list: &mut Vec<u8>) {
        list.extend_from_slice(&score_to_bytes(self.score));
        list.extend_from_slice(&(self.member.len() as u32).to_be_bytes());
        list.extend_from_slice(self.member);
    }

    /// Reads a list; `None` if it is incomplete.
    pub fn read_list(mut list: &'a [u8]) -> Option<Vec<Self>> {
        let mut found = Vec::new();
        while !list.is_empty() {
            let (score, rest) = split_score(list)?;
            let (length, rest) = rest.split_first_chunk()?;
            let (member, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            found.push(Self { member, score });
            list = rest;
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_list_has_the_bytes_that_it_had_in_version_1() {
        let all = [Scored { member: b"ann", score: 1.0 }, Scored { member: b"", score: -0.5 }];
        let mut list = Vec::new();
        all.into_iter().for_each(|one| one.write(&mut list));
        assert_eq!(list, b"\x3f\xf0\0\0\0\0\0\0\0\0\0\x03ann\xbf\xe0\0\0\0\0\0\0\0\0\0\0");
        assert_eq!(Scored::read_list(&list), Some(all.to_vec()));
        for length in (1..list.len()).filter(|length| *length != 15) {
            assert_eq!(Scored::read_list(&list[..length]), None, "{length} bytes");
        }
        let not_a_number = [&f64::NAN.to_bits().to_be_bytes()[..], &[0; 4]].concat();
        assert_eq!(Scored::read_list(&not_a_number), None);
    }
}
