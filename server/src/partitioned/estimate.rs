//! Estimates how many members of the whole set come before a *place*, which is a position in the set's order
//! (`place.rs`). Each master has sent some of its members as *samples*, each with its rank in that master's
//! parts. The estimate assumes that the scores of the members between two samples are spread evenly. A wrong
//! estimate costs a further round of questions, but never gives a wrong reply.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::resp::Answer;

use super::ask::{number, unexpected};
use super::merge::Window;
use super::scored::Scored;

/// Safety margin: reading begins this many standard deviations before the estimated first wanted member.
const DEVIATIONS: f64 = 2.5;
/// Number of bisection steps used to find a place between two samples.
const HALVINGS: usize = 10;

/// How the members of a master, or of a single part, are spread between two places.
#[derive(Clone, PartialEq, Debug)]
pub struct Curve<'a> {
    /// Number of members before the first place, in the order of reading.
    pub outside: u64,
    /// Number of members between the places.
    pub inside: u64,
    /// Some members in the order of reading, each with the number of members before it.
    pub samples: Vec<(Scored<'a>, u64)>,
}

/// A place in the order of reading, and how many members of the whole set are before it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Beginning<'a> {
    /// The place is before this member, which need not be in the set.
    pub place: Scored<'a>,
    /// Estimated number of members before the place.
    pub expected: f64,
    /// The true number may differ from `expected` by this much.
    pub margin: f64,
}

impl<'a> Curve<'a> {
    /// Builds curves from the answers of all masters to HF.PART SAMPLES. If `indexes` is not empty, the
    /// answers are those of single parts to HF.PART RANGE instead: one per part and index, starting at that
    /// index.
    ///
    /// # Errors
    /// When an answer has another form.
    pub fn read_all(answers: &'a [Answer], indexes: &[u64]) -> CommandResult<Vec<Self>> {
        if indexes.is_empty() {
            return answers.iter().map(Self::for_master).collect();
        }
        let windows = answers.iter().map(Window::read).collect::<CommandResult<Vec<_>>>()?;
        Ok(windows.chunks(indexes.len()).map(|windows| Self::for_part(windows, indexes)).collect())
    }

    fn for_master(answer: &'a Answer) -> CommandResult<Self> {
        let Answer::Array(answers) = answer else { return Err(unexpected()) };
        let [outside, inside, Answer::Bulk(list), passed @ ..] = &answers[..] else {
            return Err(unexpected());
        };
        let passed = passed.iter().map(number).collect::<CommandResult<Vec<u64>>>()?;
        let samples = Scored::read_list(list).filter(|samples| samples.len() == passed.len());
        let samples = samples.ok_or_else(unexpected)?.into_iter().zip(passed).collect();
        Ok(Self { outside: number(outside)?, inside: number(inside)?, samples })
    }

    fn for_part(windows: &[Window<'a>], indexes: &[u64]) -> Self {
        let (outside, inside) = windows.first().map_or((0, 0), |window| (window.outside, window.inside));
        let sample = |(window, index): (&Window<'a>, &u64)| Some((*window.entries.first()?, outside + index));
        Self { outside, inside, samples: windows.iter().zip(indexes).filter_map(sample).collect() }
    }

    /// Estimates the number of members before `place`. Returns the estimate, its variance, and its maximum
    /// error when scores cannot be used for interpolation.
    fn locate(&self, place: Scored<'_>, down: bool, by_score: bool) -> (f64, f64, f64) {
        let next = self.samples.partition_point(|(sample, _)| sample.compare(place, down).is_lt());
        let most = self.samples.get(next).map_or(self.outside + self.inside, |(_, passed)| *passed);
        if self.samples.get(next).is_some_and(|(sample, _)| *sample == place) {
            return (most as f64, 0.0, 0.0);
        }
        let least = next.checked_sub(1).map_or(self.outside, |before| self.samples[before].1 + 1).min(most);
        let least = least as f64;
        let most = most as f64;
        // Beyond the first or last sample, extrapolate from the two nearest samples.
        let nearest = next.clamp(1, self.samples.len().max(2) - 1);
        if let Some([(one, before), (other, after)]) = self.samples.get(nearest - 1..=nearest)
            && by_score
            && place.score != one.score
            && place.score != other.score
        {
            let share = (place.score - one.score) / (other.score - one.score);
            // Between equal or infinite scores the share is not a finite number.
            if share.is_finite() {
                let distance = after.saturating_sub(*before) as f64;
                let expected = *before as f64 + share * distance;
                return (expected.clamp(least, most), distance * (share * (1.0 - share)).abs(), 0.0);
            }
        }
        ((least + most) / 2.0, 0.0, (most - least) / 2.0)
    }
}

/// Estimates the number of members of the whole set before this place.
fn locate<'a>(curves: &[Curve<'_>], place: Scored<'a>, down: bool, by_score: bool) -> Beginning<'a> {
    let mut expected = 0.0;
    let mut variance = 0.0;
    let mut unknown = 0.0;
    for curve in curves {
        let found = curve.locate(place, down, by_score);
        expected += found.0;
        variance += found.1;
        unknown += found.2;
    }
    Beginning { place, expected, margin: unknown + DEVIATIONS * f64::sqrt(variance) }
}

/// The last place whose estimated rank in the whole set is at most `position`, or `None` when there is no
/// such place up to the last sample. With `by_score` the estimate uses scores, and the true rank is nearly
/// always at most `position`. Without `by_score` that is always so, as long as the set does not change.
pub fn last_beginning<'a>(
    curves: &[Curve<'a>],
    position: u64,
    down: bool,
    by_score: bool,
) -> Option<Beginning<'a>> {
    let mut samples: Vec<Scored<'a>> =
        curves.iter().flat_map(|curve| curve.samples.iter().map(|(sample, _)| *sample)).collect();
    samples.sort_by(|one, other| one.compare(*other, down));
    let is_early = |found: &Beginning<'_>| found.expected + found.margin <= position as f64;
    let next = samples.partition_point(|sample| is_early(&locate(curves, *sample, down, by_score)));
    let mut best = locate(curves, samples[next.checked_sub(1)?], down, by_score);
    let mut near = best.place.score;
    let mut far = samples.get(next).map_or(best.place.score, |next| next.score);
    for _ in 0..HALVINGS {
        let score = (near + far) / 2.0;
        if score == near || !score.is_finite() {
            break;
        }
        let found = locate(curves, Scored { member: b"", score }, down, by_score);
        if is_early(&found) {
            near = score;
            best = found;
        } else {
            far = score;
        }
    }
    Some(best)
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    type Member = (f64, String);

    fn scored((score, member): &Member) -> Scored<'_> {
        Scored { member: member.as_bytes(), score: *score }
    }

    /// The curve of a master that has these members. Every fortieth one is a sample.
    fn curve(members: &[Member]) -> Curve<'_> {
        let samples = members.iter().zip(0..).step_by(40).map(|(member, passed)| (scored(member), passed));
        Curve { outside: 0, inside: members.len() as u64, samples: samples.collect() }
    }

    #[test]
    fn a_beginning_is_not_behind_the_member_and_scores_bring_it_close() {
        let mut rng = Rng::with_seed(1);
        for (scores, down) in [(1_000_000, false), (1_000_000, true), (40, false), (40, true), (1, false)] {
            let masters: Vec<Vec<Member>> = (0..3)
                .map(|master| {
                    let member = |number| (f64::from(rng.u32(..scores)), format!("{master}:{number}"));
                    let mut members: Vec<Member> = (0..4000).map(member).collect();
                    members.sort_by(|one, other| scored(one).compare(scored(other), down));
                    members
                })
                .collect();
            let curves: Vec<Curve<'_>> = masters.iter().map(|members| curve(members)).collect();
            let passed = |place: Scored<'_>| {
                let is_before = |one: &&Member| scored(one).compare(place, down).is_lt();
                masters.iter().flatten().filter(is_before).count() as i64
            };
            for position in (300..12_000).step_by(97) {
                let sure =
                    last_beginning(&curves, position, down, false).expect("the first samples are early");
                assert!(passed(sure.place) <= position as i64, "{scores} scores, {position}: {sure:?}");
                let close =
                    last_beginning(&curves, position, down, true).expect("the first samples are early");
                let left = position as i64 - passed(close.place);
                assert!(scores < 1000 || (-40..100).contains(&left), "{position}: {left} before {close:?}");
            }
        }
    }
}
