//! Commands that set the scores of members: ZADD ZINCRBY.

use foldhash::{HashMap, HashMapExt};
use holdfast_protocol::command_table::arguments::float;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::mutation::{Bin, Mutation, SmallList};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::SortedSet;

use super::range::stored;
use crate::context::{CommandResult, DataContext, TypedValues};

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member …]`
pub fn zadd(context: &mut DataContext<'_, '_>) -> CommandResult {
    add(context, false)
}

/// ZINCRBY key increment member
pub fn zincrby(context: &mut DataContext<'_, '_>) -> CommandResult {
    add(context, true)
}

/// The options of ZADD: which members it changes, and what it returns.
#[derive(Default)]
pub struct AddOptions {
    /// NX: only add new members.
    pub only_new: bool,
    /// XX: only change existing members.
    pub only_existing: bool,
    only_greater: bool,
    only_less: bool,
    /// CH: return the number of changed members, and not only of new ones.
    pub count_changes: bool,
    increment: bool,
}

impl AddOptions {
    /// Parses the words in front of the first score. Returns their number. As in Redis, ZINCRBY is parsed in
    /// the same way.
    pub fn parse(&mut self, args: &[&[u8]]) -> usize {
        for (index, word) in args.iter().enumerate() {
            // In most requests the first word is already the first score.
            if !word.first().is_some_and(u8::is_ascii_alphabetic) {
                return index;
            }
            let option = match word.to_ascii_lowercase().as_slice() {
                b"nx" => &mut self.only_new,
                b"xx" => &mut self.only_existing,
                b"gt" => &mut self.only_greater,
                b"lt" => &mut self.only_less,
                b"ch" => &mut self.count_changes,
                b"incr" => &mut self.increment,
                _ => return index,
            };
            *option = true;
        }
        args.len()
    }

    fn check(&self, pairs: usize) -> CommandResult {
        let text = if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if usize::from(self.only_new) + usize::from(self.only_greater) + usize::from(self.only_less)
            > 1
        {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increment && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(CommandError::Text(text.into()))
    }

    /// The new score for a member whose score is `current`. `None` when the options do not allow a change.
    fn decide(&self, current: Option<f64>, given: f64) -> CommandResult<Option<f64>> {
        let Some(current) = current else {
            return Ok((!self.only_existing).then_some(given));
        };
        if self.only_new {
            return Ok(None);
        }
        let score = if self.increment { current + given } else { given };
        if score.is_nan() {
            return Err(CommandError::Text("ERR resulting score is not a number (NaN)".into()));
        }
        let refused = (self.only_less && score >= current) || (self.only_greater && score <= current);
        Ok((!refused).then_some(score))
    }
}

/// The planned effect of ZADD. It is computed in full before anything is changed.
#[derive(Default)]
struct Outcome<'a> {
    /// The members to change with their new scores, in the request's order.
    entries: SmallList<(f64, Bin<'a>)>,
    added: usize,
    /// The last member's score. `None` if the options did not allow a change.
    score: Option<f64>,
}

fn add(context: &mut DataContext<'_, '_>, increment: bool) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let mut options = AddOptions { increment, ..AddOptions::default() };
    let pairs = &arguments[2 + options.parse(&arguments[2..])..];
    if pairs.is_empty() || pairs.len() % 2 != 0 {
        return Err(CommandError::Syntax);
    }
    options.check(pairs.len() / 2)?;
    // As in Redis, a wrong score is reported before a wrong type.
    let entries = pairs.as_chunks().0.iter().map(|&[score, member]| Ok((float(score)?, member)));
    let entries = entries.collect::<CommandResult<SmallList<_>>>()?;
    add_members(data, reply, arguments[1], &options, &entries)
}

/// Sets the scores of members as far as the options allow, and replies as ZADD does.
///
/// # Errors
/// WRONGTYPE, and when a sum is not a number.
pub fn add_members(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    options: &AddOptions,
    given: &[(f64, &[u8])],
) -> CommandResult {
    let Outcome { entries, added, score } = decide(data.sorted_set(key)?, options, given)?;
    let changed = entries.len();
    if changed > 0 {
        data.mutate(&Mutation::SortedSetAdd { key: key.into(), entries })?;
    }
    match score {
        _ if !options.increment => reply.count(if options.count_changes { changed } else { added }),
        Some(score) => reply.double(score),
        None => reply.null(),
    }
    Ok(())
}

fn decide<'a>(
    set: Option<&SortedSet>,
    options: &AddOptions,
    given: &[(f64, &'a [u8])],
) -> CommandResult<Outcome<'a>> {
    // Scores that this command has already set, for members that it names twice.
    let mut earlier: HashMap<&[u8], f64> = HashMap::new();
    let mut outcome = Outcome::default();
    for (index, &(score, member)) in given.iter().enumerate() {
        let current = if index == 0 { None } else { earlier.get(member).copied() };
        let current = current.or_else(|| set.and_then(|set| set.score(member)));
        outcome.score = options.decide(current, score)?;
        if let Some(score) = outcome.score
            && current != Some(score)
        {
            outcome.added += usize::from(current.is_none());
            outcome.entries.push((stored(score), member.into()));
            if given.len() > 1 {
                earlier.insert(member, score);
            }
        }
    }
    Ok(outcome)
}
