//! HF.PART COUNT, FIRST and SAMPLES: requests about several parts of a partitioned sorted set at once. A
//! master reads all its parts as if they were one sorted set, so its answer is no longer than the answer for
//! a single part. Members are counted and listed in the order of reading: ascending (UP) or descending
//! (DOWN).

use std::ops::Range;

use holdfast_commands::context::{CommandResult, TypedValues};
use holdfast_protocol::command_table::arguments::{MUST_BE_POSITIVE, at_least, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::SortedSet;

use super::place::Place;
use super::scored::Scored;

/// The most members that are read from several parts at once. The slots of all these parts are locked
/// meanwhile.
pub const READ_TOGETHER_MAX: usize = 2000;
/// No more members are added to a list once it has this many bytes.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Number of samples in an answer. A sample is a member with its rank, and shows how a master's members are
/// spread. More samples give a better estimate, but each is looked up in every part.
const SAMPLES: usize = 6;

/// How many members `parts` of the set's `all_parts` parts must return to nearly always include their share
/// of the set's first `wanted` members: the expected share plus four standard deviations.
pub fn window_size(wanted: usize, parts: usize, all_parts: usize) -> usize {
    let part = parts as f64 / all_parts.max(1) as f64;
    let share = wanted as f64 * part;
    (share + 4.0 * (share * (1.0 - part).max(0.0)).sqrt()).ceil() as usize + 2
}

/// The indexes at which samples are taken, counted from the beginning of a part's section. The wanted member
/// is expected near index `share`; the samples cover its likely range.
pub fn sample_indexes(share: usize, samples: usize) -> impl Iterator<Item = usize> {
    const DEVIATIONS: f64 = 6.0;
    let distance = DEVIATIONS / samples as f64 * (share as f64).sqrt();
    let first = share as f64 - distance * (samples - 1) as f64 / 2.0;
    (0..samples).map(move |number| (first + distance * number as f64).max(0.0) as usize)
}

/// Answers a request about several parts. Returns `false` if the request is of another kind.
///
/// * COUNT low high key [key …]: how many members are between two places.
/// * FIRST low high UP|DOWN wanted parts key [key …]: the first members between two places. The list is long
///   enough that the lists of all masters together nearly always have the first `wanted` members of the whole
///   set, which has `parts` parts. Replies with the number of members before the first place, the number of
///   members between the places, and the list.
/// * SAMPLES low high UP|DOWN share key [key …]: some members near index `share` of each part's range.
///   Replies as FIRST, and then with the number of members before each member of the list.
///
/// # Errors
/// When an argument cannot be read, or a key has a value of another type.
pub fn answer(
    data: &LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
) -> CommandResult<bool> {
    let number = |word| at_least(word, 0, MUST_BE_POSITIVE).map(|number| number as usize);
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"count", [low, high, keys @ ..]) => {
            reply.count(Sections::new(data, keys, (low, high), false)?.inside());
        }
        (b"first", [low, high, direction, wanted, parts, keys @ ..]) => {
            let sections = Sections::new(data, keys, (low, high), is(direction, "DOWN"))?;
            let limit = window_size(number(wanted)?, keys.len(), number(parts)?);
            sections.show(reply, &sections.first(limit), &[]);
        }
        (b"samples", [low, high, direction, share, keys @ ..]) => {
            let sections = Sections::new(data, keys, (low, high), is(direction, "DOWN"))?;
            let (samples, passed): (Vec<_>, Vec<usize>) =
                sections.samples(number(share)?).into_iter().unzip();
            let mut list = Vec::new();
            samples.into_iter().for_each(|sample| sample.write(&mut list));
            sections.show(reply, &list, &passed);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The members between two places in one part.
struct Section<'s> {
    set: &'s SortedSet,
    ranks: Range<usize>,
}

/// The members between two places in several parts.
struct Sections<'s> {
    sections: Vec<Section<'s>>,
    /// Whether the highest members are read first.
    down: bool,
}

impl<'s> Sections<'s> {
    /// Finds the members between the bounds `low` and `high` in each part that `keys` names. The key of an
    /// empty part does not exist.
    fn new(
        data: &'s LockedSlots<'_>,
        keys: &[&[u8]],
        (low, high): (&[u8], &[u8]),
        down: bool,
    ) -> CommandResult<Self> {
        let place = |word| Place::from_word(word).ok_or(CommandError::Syntax);
        let low = place(low)?;
        let high = place(high)?;
        let mut sections = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(set) = data.sorted_set(key)? {
                let start = low.rank(set);
                sections.push(Section { set, ranks: start..high.rank(set).max(start) });
            }
        }
        Ok(Self { sections, down })
    }

    /// Writes the reply of FIRST or SAMPLES: the two counts, a list of members, and a number for each of them
    /// (none for FIRST).
    fn show(&self, reply: &mut ReplyWriter<'_>, list: &[u8], numbers: &[usize]) {
        reply.array(3 + numbers.len());
        reply.count(self.outside());
        reply.count(self.inside());
        reply.bulk(list);
        numbers.iter().for_each(|number| reply.count(*number));
    }

    /// Number of members of these parts before the first place, in the order of reading.
    fn outside(&self) -> usize {
        let outside = |section: &Section<'_>| {
            if self.down { section.set.len() - section.ranks.end } else { section.ranks.start }
        };
        self.sections.iter().map(outside).sum()
    }

    /// How many members are between the places.
    fn inside(&self) -> usize {
        self.sections.iter().map(|section| section.ranks.len()).sum()
    }

    /// A list of the first `limit` members, in the order of reading. It ends earlier when it becomes too
    /// long.
    fn first(&self, limit: usize) -> Vec<u8> {
        let mut list = Vec::new();
        let mut left = limit.min(READ_TOGETHER_MAX);
        let show = |member: Scored<'_>| {
            member.write(&mut list);
            left = left.saturating_sub(1);
            left > 0 && list.len() < LIST_BYTES_MAX
        };
        let sections = self.sections.iter().filter(|section| !section.ranks.is_empty());
        if self.down {
            merge(sections.map(Section::descending), true, show)
        } else {
            merge(sections.map(Section::ascending), false, show)
        }
        list
    }

    /// Some members near index `share` of each section, in the order of reading. Each comes with the number
    /// of members of these parts before it.
    fn samples(&self, share: usize) -> Vec<(Scored<'s>, usize)> {
        // Take twice as many samples as are used, because the middle ones give the better estimate.
        let of_each = (2 * SAMPLES).div_ceil(self.sections.len().max(1));
        let down = self.down;
        let samples_of = |section: &Section<'s>| {
            sample_indexes(share, of_each).filter_map(|index| section.nth(index, down)).collect::<Vec<_>>()
        };
        let mut found: Vec<Scored<'s>> = self.sections.iter().flat_map(samples_of).collect();
        found.sort_by(|one, other| one.compare(*other, down));
        let count = found.len().min(SAMPLES);
        let samples = (0..count).map(|number| found[(2 * number + 1) * found.len() / (2 * count)]);
        samples.map(|sample| (sample, self.passed_before(sample))).collect()
    }

    fn passed_before(&self, Scored { member, score }: Scored<'_>) -> usize {
        let passed = |Section { set, .. }: &Section<'_>| {
            if self.down {
                set.len() - set.count_up_to(member, score)
            } else {
                set.count_before(member, score)
            }
        };
        self.sections.iter().map(passed).sum()
    }
}

impl<'s> Section<'s> {
    fn ascending(&self) -> impl Iterator<Item = Scored<'s>> {
        self.set.iter_from(self.ranks.start).take(self.ranks.len()).map(Scored::from)
    }

    fn descending(&self) -> impl Iterator<Item = Scored<'s>> {
        self.set.iter_rev_from(self.ranks.end - 1).take(self.ranks.len()).map(Scored::from)
    }

    /// The member at `index`, in the order of reading.
    fn nth(&self, index: usize, down: bool) -> Option<Scored<'s>> {
        let index = Some(index).filter(|index| *index < self.ranks.len())?;
        let rank = if down { self.ranks.end - 1 - index } else { self.ranks.start + index };
        self.set.nth(rank).map(Scored::from)
    }
}

/// Merges sorted iterators, and passes each member to `show` until that returns `false`.
fn merge<'s>(
    rows: impl Iterator<Item = impl Iterator<Item = Scored<'s>>>,
    down: bool,
    mut show: impl FnMut(Scored<'s>) -> bool,
) {
    // Each iterator with its next member, sorted so that the member to emit next is last.
    let mut rows: Vec<_> = rows.filter_map(|mut row| Some((row.next()?, row))).collect();
    rows.sort_by(|(one, _), (other, _)| other.compare(*one, down));
    while let Some((member, mut row)) = rows.pop()
        && show(member)
    {
        if let Some(next) = row.next() {
            let place = rows.partition_point(|(other, _)| other.compare(next, down).is_gt());
            rows.insert(place, (next, row));
        }
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;
    use holdfast_ids::DatabaseId;
    use holdfast_protocol::resp::{Answer, Protocol};

    use super::*;
    use crate::partitioned::place::score_to_bytes;
    use crate::partitioned::tester::CommandTester;

    #[test]
    fn several_parts_are_read_as_one_sorted_set() {
        let (mut slots, mut rng) = (
            CommandTester::new(Protocol::Resp2).with_partitioned(crate::partitioned::part::run),
            Rng::with_seed(3),
        );
        slots.database = DatabaseId::PARTS;
        for number in 0..900 {
            let (part, score) = (["a", "b", "c"][rng.usize(..3)], rng.u8(..30));
            slots.run(&format!("ZADD {part} {score} m{number}"));
            slots.run(&format!("ZADD all {score} m{number}"));
        }
        let mut ask = |args: &[&[u8]]| {
            let args: Vec<Vec<u8>> =
                [&[&b"HF.PART"[..]][..], args].concat().into_iter().map(<[u8]>::to_vec).collect();
            match Answer::read(&mut &slots.encoded(&args)[..]) {
                Some(Answer::Array(answers)) => answers,
                other => vec![other.expect("a reply")],
            }
        };
        for _ in 0..200 {
            let mut place = || {
                let member = format!("m{}", rng.u16(..900));
                Place::Before(rng.u8(..30).into(), member.as_bytes()).to_word()
            };
            let (low, high) = (place(), place());
            let (wanted, share, down) = (rng.usize(1..300), rng.usize(..200), rng.bool());
            let direction: &[u8] = if down { b"DOWN" } else { b"UP" };

            let wanted_word = wanted.to_string();
            let found = ask(&[
                b"FIRST",
                &low,
                &high,
                direction,
                wanted_word.as_bytes(),
                b"6",
                b"a",
                b"none",
                b"b",
                b"c",
            ]);
            let [outside, inside, Answer::Bulk(list)] = &found[..] else { panic!("{found:?}") };
            let list = Scored::read_list(list).expect("a list");
            let expected =
                ask(&[b"RANGE", b"all", &low, &high, direction, b"0", list.len().to_string().as_bytes()]);
            assert_eq!([outside, inside], [&expected[0], &expected[1]]);
            let args = list.iter().flat_map(|one| [one.member.to_vec(), score_to_bytes(one.score).to_vec()]);
            assert_eq!(args.map(Answer::Bulk).collect::<Vec<_>>(), expected[2..]);
            let between = usize::try_from(number(inside)).expect("a count");
            assert_eq!(list.len(), between.min(window_size(wanted, 4, 6)));
            assert_eq!(
                ask(&[b"COUNT", &low, &high, b"a", b"none", b"b", b"c"]),
                std::slice::from_ref(inside)
            );

            let share_word = share.to_string();
            let found =
                ask(&[b"SAMPLES", &low, &high, direction, share_word.as_bytes(), b"a", b"none", b"b", b"c"]);
            let [_, _, Answer::Bulk(list), passed @ ..] = &found[..] else { panic!("{found:?}") };
            let samples = Scored::read_list(list).expect("a list");
            assert_eq!(samples.len(), passed.len());
            for (Scored { member, score }, passed) in samples.into_iter().zip(passed) {
                let place = if down { Place::After(score, member) } else { Place::Before(score, member) };
                let ranks = ask(&[b"RANKS", b"all", &place.to_word()]);
                let (length, rank) = (number(&ranks[0]), number(&ranks[1]));
                assert_eq!(number(passed), if down { length - rank } else { rank });
            }
        }
    }

    fn number(answer: &Answer) -> i64 {
        match answer {
            Answer::Integer(number) => *number,
            other => panic!("{other:?}"),
        }
    }
}
