//! Commands that combine several sorted sets or sets: ZUNION ZINTER ZDIFF, their STORE forms, ZINTERCARD.

use foldhash::{HashMap, HashMapExt};
use holdfast_protocol::command_table::arguments::{at_least, float_or, integer};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Bin;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::{Set, SortedSet, ValueRef};

use super::pairs;
use super::range::gather;
use crate::context::{CommandResult, DataContext, whole};
use crate::distinct::first_and_distinct;
use crate::results::Share;
use crate::sets::in_others::{Members, in_others};

/// Up to this many keys are combined one by one, as in Redis, even if some are duplicates.
const SEPARATE_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    /// The members of the first set that are in no other, with their scores.
    Difference,
}

/// `ZUNION numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]`
pub fn zunion(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, Operation::Union)
}

/// `ZINTER numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]`
pub fn zinter(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, Operation::Intersection)
}

/// `ZDIFF numkeys key [key …] [WITHSCORES]`
pub fn zdiff(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, Operation::Difference)
}

/// `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX|COUNT]`
pub fn zunionstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    store(context, Operation::Union)
}

/// `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX|COUNT]`
pub fn zinterstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    store(context, Operation::Intersection)
}

/// `ZDIFFSTORE destination numkeys key [key …]`
pub fn zdiffstore(context: &mut DataContext<'_, '_>) -> CommandResult {
    store(context, Operation::Difference)
}

fn show(context: &mut DataContext<'_, '_>, operation: Operation) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let allowed = Allowed { with_scores: true, weights: operation != Operation::Difference, limit: false };
    let query = CombineQuery::parse(data, arguments, 1, allowed)?;
    let entries = in_order(query.shares(data).flat_map(|share| query.combine(operation, share)).collect());
    pairs::begin(reply, entries.len(), query.with_scores);
    for (score, member) in &entries {
        pairs::member(reply, member, *score, query.with_scores);
    }
    Ok(())
}

fn store(context: &mut DataContext<'_, '_>, operation: Operation) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let allowed = Allowed { with_scores: false, weights: operation != Operation::Difference, limit: false };
    let query = CombineQuery::parse(data, arguments, 2, allowed)?;
    let result =
        gather(data, query.shares(data).flat_map(|share| in_order(query.combine(operation, share))))?;
    reply.count(result.store(data, arguments[1])?);
    Ok(())
}

/// `ZINTERCARD numkeys key [key …] [LIMIT limit]`
pub fn zintercard(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let query =
        CombineQuery::parse(data, arguments, 1, Allowed { with_scores: false, weights: false, limit: true })?;
    reply.count(query.intersection(|_| true).take(query.limit).count());
    Ok(())
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sets that have the member.
    Count,
}

impl Aggregate {
    fn parse(word: &[u8]) -> CommandResult<Self> {
        match word.to_ascii_lowercase().as_slice() {
            b"sum" => Ok(Self::Sum),
            b"min" => Ok(Self::Min),
            b"max" => Ok(Self::Max),
            b"count" => Ok(Self::Count),
            _ => Err(CommandError::Syntax),
        }
    }

    /// What one set contributes to a member's score.
    fn weighted(self, source: &Source<'_>, score: f64) -> f64 {
        if matches!(self, Self::Count) { source.weight } else { source.weight * score }
    }

    fn of(self, so_far: f64, score: f64) -> f64 {
        match self {
            // Infinity plus negative infinity is 0.
            Self::Sum | Self::Count => zero_for_nan(so_far + score),
            Self::Min => {
                if score < so_far {
                    score
                } else {
                    so_far
                }
            }
            Self::Max => {
                if score > so_far {
                    score
                } else {
                    so_far
                }
            }
        }
    }
}

fn zero_for_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The value of one source key. The members of a plain set have the score 1.
#[derive(Clone, Copy)]
enum Subject<'s> {
    Missing,
    Set(&'s Set),
    SortedSet(&'s SortedSet),
}

#[derive(Clone, Copy)]
struct Source<'s> {
    subject: Subject<'s>,
    weight: f64,
}

impl<'s> Source<'s> {
    fn len(&self) -> usize {
        match self.subject {
            Subject::Missing => 0,
            Subject::Set(set) => set.len(),
            Subject::SortedSet(set) => set.len(),
        }
    }

    /// The member's score before it is multiplied by the weight.
    fn score(&self, member: &[u8]) -> Option<f64> {
        match self.subject {
            Subject::Missing => None,
            Subject::Set(set) => set.contains(member).then_some(1.0),
            Subject::SortedSet(set) => set.score(member),
        }
    }

    /// The members with their scores before these are multiplied by the weight.
    fn iter(&self) -> Box<dyn Iterator<Item = (Bin<'s>, f64)> + 's> {
        match self.subject {
            Subject::Missing => Box::new(std::iter::empty()),
            Subject::Set(set) => Box::new(set.iter().map(|member| (member, 1.0))),
            Subject::SortedSet(set) => {
                Box::new(set.iter_from(0).map(|(member, score)| (member.into(), score)))
            }
        }
    }
}

impl<'s> Members<'s> for Source<'s> {
    fn count(&self) -> usize {
        self.len()
    }

    fn has(&self, member: &[u8]) -> bool {
        self.score(member).is_some()
    }

    fn all(&self) -> Box<dyn Iterator<Item = Bin<'s>> + 's> {
        Box::new(self.iter().map(|(member, _)| member))
    }
}

/// The options that a command accepts.
#[derive(Clone, Copy)]
struct Allowed {
    with_scores: bool,
    weights: bool,
    limit: bool,
}

struct CombineQuery<'s> {
    sources: Vec<Source<'s>>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

impl<'s> CombineQuery<'s> {
    /// Parses the arguments. `arguments[first]` is the number of keys.
    fn parse(
        data: &'s LockedSlots<'_>,
        arguments: &[&[u8]],
        first: usize,
        allowed: Allowed,
    ) -> CommandResult<Self> {
        let number = integer(arguments[first])?;
        if number < 1 {
            let name = String::from_utf8_lossy(arguments[0]).to_ascii_lowercase();
            return Err(CommandError::Text(
                format!("ERR at least 1 input key is needed for '{name}' command").into(),
            ));
        }
        let rest = &arguments[first + 1..];
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let (keys, mut options) = rest.split_at_checked(number).ok_or(CommandError::Syntax)?;
        // If the command combines scores, keep repeated keys, because each repetition contributes to the
        // scores.
        let keys = if allowed.weights { keys.to_vec() } else { first_and_distinct(keys) };
        let sources = keys.iter().map(|key| Ok(Source { subject: subject(data, key)?, weight: 1.0 }));
        let mut query = Self {
            sources: sources.collect::<CommandResult<_>>()?,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: usize::MAX,
        };
        while let Some((option, values)) = options.split_first() {
            options = match option.to_ascii_lowercase().as_slice() {
                b"weights" if allowed.weights && values.len() >= number => {
                    for (source, weight) in query.sources.iter_mut().zip(values) {
                        source.weight = float_or(weight, "ERR weight value is not a float")?;
                    }
                    &values[number..]
                }
                b"aggregate" if allowed.weights && !values.is_empty() => {
                    query.aggregate = Aggregate::parse(values[0])?;
                    &values[1..]
                }
                b"withscores" if allowed.with_scores => {
                    query.with_scores = true;
                    values
                }
                b"limit" if allowed.limit && !values.is_empty() => {
                    let limit = at_least(values[0], 0, "ERR LIMIT can't be negative")?;
                    query.limit =
                        if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
                    &values[1..]
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        if allowed.weights && keys.len() > SEPARATE_MAX {
            query.join_repeated(&keys);
        }
        Ok(query)
    }

    /// Merges repeated keys, so that each is read at most twice. This can change only the last digit of a
    /// sum, through rounding.
    fn join_repeated(&mut self, keys: &[&[u8]]) {
        let mut places = HashMap::new();
        // One entry per key: its source with the key's lowest weight, and the key's highest weight. For SUM
        // and COUNT both are the sum of its weights.
        let mut joined: Vec<(Source<'s>, f64)> = Vec::new();
        for (key, source) in keys.iter().zip(&self.sources) {
            let place = *places.entry(*key).or_insert(joined.len());
            match (joined.get_mut(place), self.aggregate) {
                (None, _) => joined.push((*source, source.weight)),
                (Some((known, highest)), Aggregate::Sum | Aggregate::Count) => {
                    known.weight = self.aggregate.of(known.weight, source.weight);
                    *highest = known.weight;
                }
                // Keep both the lowest and the highest weight, because the sign of a member's score decides
                // which of them gives the minimum or maximum.
                (Some((known, highest)), Aggregate::Min | Aggregate::Max) => {
                    known.weight = known.weight.min(source.weight);
                    *highest = highest.max(source.weight);
                }
            }
        }
        let with_highest = joined.into_iter().flat_map(|(source, weight)| {
            [Some(source), (weight != source.weight).then_some(Source { weight, ..source })]
        });
        self.sources = with_highest.flatten().collect();
    }

    fn shares(&self, data: &LockedSlots<'_>) -> impl Iterator<Item = Share> + use<> {
        Share::all(data, self.sources.iter().map(Source::len).sum())
    }

    /// Computes one share of the combined set, which is the members whose hashes belong to `share`.
    fn combine(&self, operation: Operation, share: Share) -> Vec<(f64, Bin<'s>)> {
        match operation {
            Operation::Union => self.union(share),
            Operation::Intersection => self.intersection(|member| share.has(member)).collect(),
            Operation::Difference => self.difference(share),
        }
    }

    /// Returns the source sets, smallest first. This order needs the fewest lookups, and Redis adds the
    /// scores in the same order.
    fn by_length(&self) -> Vec<Source<'s>> {
        let mut sources = self.sources.clone();
        sources.sort_by_key(Source::len);
        sources
    }

    fn union(&self, share: Share) -> Vec<(f64, Bin<'s>)> {
        let mut scores: HashMap<Bin<'s>, f64> = HashMap::new();
        for source in self.by_length() {
            for (member, score) in source.iter().filter(|(member, _)| share.has(member)) {
                let score = zero_for_nan(self.aggregate.weighted(&source, score));
                scores
                    .entry(member)
                    .and_modify(|so_far| *so_far = self.aggregate.of(*so_far, score))
                    .or_insert(score);
            }
        }
        scores.into_iter().map(|(member, score)| (score, member)).collect()
    }

    fn intersection(&self, is_wanted: impl Fn(&[u8]) -> bool) -> impl Iterator<Item = (f64, Bin<'s>)> {
        let mut others = self.by_length();
        let smallest = others.remove(0);
        let in_all = move |(member, score): (Bin<'s>, f64)| {
            let first = zero_for_nan(self.aggregate.weighted(&smallest, score));
            let score = others.iter().try_fold(first, |so_far, other| {
                Some(self.aggregate.of(so_far, self.aggregate.weighted(other, other.score(&member)?)))
            })?;
            Some((score, member))
        };
        smallest.iter().filter(move |(member, _)| is_wanted(member)).filter_map(in_all)
    }

    fn difference(&self, share: Share) -> Vec<(f64, Bin<'s>)> {
        let (first, others) = self.sources.split_first().expect("at least one key");
        let removed = in_others(first, others, share);
        let left = first.iter().filter(|(member, _)| share.has(member) && !removed.contains(member));
        left.map(|(member, score)| (score, member)).collect()
    }
}

/// The entries in the order of a sorted set.
fn in_order(mut entries: Vec<(f64, Bin<'_>)>) -> Vec<(f64, Bin<'_>)> {
    entries.sort_unstable_by(|(score, member), (other_score, other_member)| {
        // No score is NaN. As in Redis, -0 and 0 are equal, so the tie is broken by member.
        score.partial_cmp(other_score).expect("no score is NaN").then_with(|| member.cmp(other_member))
    });
    entries
}

fn subject<'s>(data: &'s LockedSlots<'_>, key: &[u8]) -> CommandResult<Subject<'s>> {
    match whole(data.get(key))? {
        None => Ok(Subject::Missing),
        Some(ValueRef::Set(set)) => Ok(Subject::Set(set)),
        Some(ValueRef::SortedSet(set)) => Ok(Subject::SortedSet(set)),
        Some(_) => Err(CommandError::WrongType),
    }
}
