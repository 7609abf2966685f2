//! Merges the sorted answers of masters or of single parts. This module does no I/O.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::resp::Answer;

use super::ask::{number, unexpected};
use super::place::split_score;
use super::scored::Scored;

/// A member and its score.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    /// The member.
    pub member: Vec<u8>,
    /// Its score.
    pub score: f64,
}

impl Entry {
    /// The entry as a borrowed value.
    pub fn scored(&self) -> Scored<'_> {
        Scored { member: &self.member, score: self.score }
    }
}

impl From<Scored<'_>> for Entry {
    fn from(Scored { member, score }: Scored<'_>) -> Self {
        Self { member: member.to_vec(), score }
    }
}

/// Reads members and scores that alternate.
///
/// # Errors
/// When the answer has another form.
pub fn alternating(answers: &[Answer]) -> CommandResult<Vec<Scored<'_>>> {
    answers.chunks(2).map(|pair| member_and_score(pair).ok_or_else(unexpected)).collect()
}

fn member_and_score(pair: &[Answer]) -> Option<Scored<'_>> {
    let [Answer::Bulk(member), Answer::Bulk(score)] = pair else { return None };
    split_score(score).map(|(score, _)| Scored { member, score })
}

/// The answer of one master or part about a range: its counts, and its first members in the order of reading.
#[derive(Clone, PartialEq, Debug)]
pub struct Window<'a> {
    /// Number of members before the start of the range, in the order of reading.
    pub outside: u64,
    /// Number of members in the range.
    pub inside: u64,
    /// The first members in the range.
    pub entries: Vec<Scored<'a>>,
}

impl<'a> Window<'a> {
    /// Reads the answer to HF.PART RANGE or HF.PART FIRST.
    ///
    /// # Errors
    /// When the answer has another form.
    pub fn read(answer: &'a Answer) -> CommandResult<Self> {
        let Answer::Array(answers) = answer else { return Err(unexpected()) };
        let [outside, inside, entries @ ..] = &answers[..] else { return Err(unexpected()) };
        let entries = match entries {
            [Answer::Bulk(list)] => Scored::read_list(list).ok_or_else(unexpected)?,
            entries => alternating(entries)?,
        };
        Ok(Self { outside: number(outside)?, inside: number(inside)?, entries })
    }

    /// Whether the range has more members than `entries` contains.
    fn has_more(&self) -> bool {
        self.inside > self.entries.len() as u64
    }
}

/// The result of [`merge`].
#[derive(PartialEq, Debug)]
pub enum Merged {
    /// The members that were wanted.
    Complete(Vec<Entry>),
    /// The windows with these indexes are too short: a member that one of them omits may come before the last
    /// wanted one.
    TooShort(Vec<usize>),
}

/// Merges the `windows` of all masters, or of all parts. Leaves out the first `skip` members, and returns the
/// next `count`.
pub fn merge(windows: &[Window<'_>], skip: u64, count: u64, down: bool) -> Merged {
    let there: u64 = windows.iter().map(|window| window.inside).sum();
    let end = skip.saturating_add(count).min(there);
    if end <= skip {
        return Merged::Complete(Vec::new());
    }
    let mut all: Vec<Scored<'_>> = windows.iter().flat_map(|window| window.entries.iter().copied()).collect();
    // Each window is sorted already, and the standard library's stable sort only merges such runs.
    all.sort_by(|one, other| one.compare(*other, down));
    let last = all.get(end as usize - 1);
    let may_hide_one = |window: &Window<'_>| {
        let shown = window.entries.last();
        window.has_more()
            && last.is_none_or(|last| shown.is_none_or(|shown| shown.compare(*last, down).is_lt()))
    };
    let short: Vec<usize> = (0..windows.len()).filter(|index| may_hide_one(&windows[*index])).collect();
    if short.is_empty() {
        Merged::Complete(all[skip as usize..end as usize].iter().copied().map(Entry::from).collect())
    } else {
        Merged::TooShort(short)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(shown: &[i32], inside: u64) -> Window<'static> {
        let entry = |score: &i32| Scored { member: b"m", score: f64::from(*score) };
        Window { outside: 0, inside, entries: shown.iter().map(entry).collect() }
    }

    fn scores(merged: Merged) -> Vec<i32> {
        match merged {
            Merged::Complete(entries) => entries.iter().map(|entry| entry.score as i32).collect(),
            Merged::TooShort(windows) => panic!("{windows:?} are too short"),
        }
    }

    #[test]
    fn a_member_that_a_part_hides_is_never_left_out() {
        let windows = [window(&[1, 4], 9), window(&[2, 3], 2), window(&[], 0)];
        assert_eq!(scores(merge(&windows, 0, 4, false)), [1, 2, 3, 4]);
        assert_eq!(scores(merge(&windows, 1, 2, false)), [2, 3]);
        // The first part has the fifth member and does not show it.
        assert_eq!(merge(&windows, 0, 5, false), Merged::TooShort(vec![0]));
        let windows = [window(&[1], 2), window(&[2, 3], 3)];
        assert_eq!(merge(&windows, 0, 3, false), Merged::TooShort(vec![0]), "1 may be followed by 2.5");
        assert_eq!(scores(merge(&windows, 0, 1, false)), [1]);
        let windows = [window(&[9, 5], 9), window(&[7, 6], 2)];
        assert_eq!(scores(merge(&windows, 1, 3, true)), [7, 6, 5]);
        assert_eq!(merge(&windows, 10, 3, true), Merged::TooShort(vec![0]));
        assert_eq!(scores(merge(&windows, 11, 3, true)), [0; 0]);
    }
}
