//! Commands that return members in order: ZRANGE in all its forms, its older names, ZRANGESTORE.

use std::ops::Range;

use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::SortedSet;

use super::bounds::{LexRange, ScoreRange};
use super::pairs;
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::indexes::range_from_head;
use crate::results::{Collection, Gathered};

/// `ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub fn zrange(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, CommandId::Zrange)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub fn zrevrange(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, CommandId::Zrevrange)
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub fn zrangebyscore(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, CommandId::Zrangebyscore)
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub fn zrevrangebyscore(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, CommandId::Zrevrangebyscore)
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub fn zrangebylex(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, CommandId::Zrangebylex)
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub fn zrevrangebylex(context: &mut DataContext<'_, '_>) -> CommandResult {
    show(context, CommandId::Zrevrangebylex)
}

/// `ZRANGESTORE destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]`
pub fn zrangestore(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let query = RangeQuery::parse(&arguments[2..], RangeVariant { store: true, ..RangeVariant::default() })?;
    let entries = data.sorted_set(arguments[2])?.into_iter().flat_map(|set| {
        let ranks = query.ranks(set);
        set.iter_from(ranks.start).take(ranks.len()).map(|(member, score)| (score, member))
    });
    reply.count(gather(data, entries)?.store(data, arguments[1])?);
    Ok(())
}

/// The score as it is stored. A zero loses its sign, as in Redis's small sorted sets (but not in its large
/// ones).
pub fn stored(score: f64) -> f64 {
    score + 0.0
}

/// Gathers a sorted set that is to be stored.
///
/// # Errors
/// OOM when it does not fit into the memory margin.
pub(crate) fn gather(
    data: &LockedSlots<'_>,
    mut entries: impl Iterator<Item = (f64, impl AsRef<[u8]>)>,
) -> CommandResult<Gathered> {
    let mut all = Gathered::new(Collection::SortedSet);
    entries
        .try_for_each(|(score, member)| all.push(data, &[&stored(score).to_le_bytes(), member.as_ref()]))?;
    Ok(all)
}

fn show(context: &mut DataContext<'_, '_>, id: CommandId) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let query = RangeQuery::parse(&arguments[1..], RangeVariant::of(id))?;
    let Some(set) = data.sorted_set(arguments[1])? else {
        reply.array(0);
        return Ok(());
    };
    let ranks = query.ranks(set);
    pairs::begin(reply, ranks.len(), query.with_scores);
    let mut show = |(member, score): (&[u8], f64)| pairs::member(reply, member, score, query.with_scores);
    if ranks.is_empty() {
    } else if query.reverse {
        set.iter_rev_from(ranks.end - 1).take(ranks.len()).for_each(&mut show);
    } else {
        set.iter_from(ranks.start).take(ranks.len()).for_each(&mut show);
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Rank,
    Score,
    Lex,
}

/// The range options that the command's name implies. The arguments supply the rest.
#[derive(Clone, Copy, Default)]
pub struct RangeVariant {
    order: Option<Order>,
    reverse: Option<bool>,
    store: bool,
}

impl RangeVariant {
    /// Returns the options that the range command `id` implies. For example, ZREVRANGEBYSCORE implies REV and
    /// BYSCORE.
    pub fn of(id: CommandId) -> Self {
        let (order, reverse) = match id {
            CommandId::Zrevrange => (Some(Order::Rank), Some(true)),
            CommandId::Zrangebyscore => (Some(Order::Score), Some(false)),
            CommandId::Zrevrangebyscore => (Some(Order::Score), Some(true)),
            CommandId::Zrangebylex => (Some(Order::Lex), Some(false)),
            CommandId::Zrevrangebylex => (Some(Order::Lex), Some(true)),
            _ => (None, None),
        };
        Self { order, reverse, store: false }
    }
}

/// Which members a client wants.
pub enum Interval<'a> {
    /// The members with these ranks, in the order of the reply.
    Rank {
        /// The first rank; counted from the end, when negative.
        start: i64,
        /// The last rank; counted from the end, when negative.
        stop: i64,
    },
    /// The members in a range of scores.
    Score(ScoreRange),
    /// The members in a lexicographic range.
    Lex(LexRange<'a>),
}

/// The parsed arguments of ZRANGE or of a related command.
pub struct RangeQuery<'a> {
    /// The range.
    pub interval: Interval<'a>,
    /// Whether the highest members come first.
    pub reverse: bool,
    /// WITHSCORES: the reply includes the scores.
    pub with_scores: bool,
    /// LIMIT's offset: how many members of the range are skipped. A negative number skips all.
    pub offset: i64,
    /// LIMIT's count: the maximum number of members to return. A negative number means no limit.
    pub limit: i64,
}

impl<'a> RangeQuery<'a> {
    /// Parses the arguments. `args` begins with the key.
    ///
    /// # Errors
    /// Redis's error texts.
    pub fn parse(args: &[&'a [u8]], variant: RangeVariant) -> CommandResult<Self> {
        let RangeVariant { mut order, mut reverse, store } = variant;
        let mut with_scores = false;
        let mut offset = 0;
        let mut limit = -1;
        let mut next = 3;
        while next < args.len() {
            let option = args[next].to_ascii_lowercase();
            match option.as_slice() {
                b"withscores" if !store => with_scores = true,
                b"limit" if args.len() - next > 2 => {
                    (offset, limit) = (integer(args[next + 1])?, integer(args[next + 2])?);
                    next += 2;
                }
                b"rev" if reverse.is_none() => reverse = Some(true),
                b"bylex" if order.is_none() => order = Some(Order::Lex),
                b"byscore" if order.is_none() => order = Some(Order::Score),
                _ => return Err(CommandError::Syntax),
            }
            next += 1;
        }
        let order = order.unwrap_or(Order::Rank);
        let reverse = reverse.unwrap_or(false);
        if limit != -1 && order == Order::Rank {
            return Err(CommandError::Text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
                    .into(),
            ));
        }
        if with_scores && order == Order::Lex {
            return Err(CommandError::Text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX".into(),
            ));
        }
        // In reverse order, the client gives the maximum of a score range or lexicographic range before the
        // minimum.
        let (min, max) = if reverse { (args[2], args[1]) } else { (args[1], args[2]) };
        let interval = match order {
            Order::Rank => Interval::Rank { start: integer(args[1])?, stop: integer(args[2])? },
            Order::Score => Interval::Score(ScoreRange::parse(min, max)?),
            Order::Lex => Interval::Lex(LexRange::parse(min, max)?),
        };
        Ok(Self { interval, reverse, with_scores, offset, limit })
    }

    /// The ranks of the requested members, counted from the lowest.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let ranks = match &self.interval {
            Interval::Rank { start, stop } => {
                let ranks = range_from_head(*start, *stop, set.len());
                return if self.reverse { set.len() - ranks.end..set.len() - ranks.start } else { ranks };
            }
            Interval::Score(range) => range.ranks(set),
            Interval::Lex(range) => range.ranks(set),
        };
        // As in Redis, a negative offset leaves nothing of the range.
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let count = usize::try_from(self.limit).unwrap_or(usize::MAX).min(ranks.len() - offset);
        if self.reverse {
            let end = ranks.end - offset;
            end - count..end
        } else {
            let start = ranks.start + offset;
            start..start + count
        }
    }
}
