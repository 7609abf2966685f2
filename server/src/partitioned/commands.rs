//! The commands that work on partitioned sorted sets: what each asks the parts, and how it makes its reply.
//! Each command first runs in its ordinary handler, which checks the arguments and then finds the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use fastrand::Rng;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::indexes::range_from_head;
use holdfast_commands::partitioned_set::Directory;
use holdfast_commands::sampling::{distinct_indexes, sample_size};
use holdfast_commands::sorted_sets::range::{Interval, RangeQuery, RangeVariant};
use holdfast_commands::sorted_sets::{AddOptions, pairs};
use holdfast_protocol::command_table::arguments::{cursor, integer};
use holdfast_protocol::command_table::{CommandError, CommandId, Flag};
use holdfast_protocol::resp::{Answer, Protocol, ReplyWriter};
use holdfast_storage::number::parse_f64;

use super::ask::{Masters, number, unexpected};
use super::coordinator::{Caller, Coordinator};
use super::joint_parts::READ_TOGETHER_MAX;
use super::merge::{Entry, alternating};
use super::place::{Place, score_to_bytes};
use super::select::{ENTRIES_MAX, PartitionedSet, Span};
use crate::admin::context::{Next, encoded};
use crate::blocking::Answer as LaterAnswer;
use crate::client::session::Session;
use crate::client::tracking::TrackingMode;
use crate::node::Node;

/// The longest argument of a command, bytes. Members and bounds may be sent to all parts, several at a time.
const ARGUMENT_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a command, in bytes. Each argument counts as its length plus 32 bytes. The size is limited
/// because all clients of a worker share one connection to each master.
const COMMAND_BYTES_MAX: usize = 64 << 20;

/// Runs a command on a partitioned sorted set, outside of a transaction. The key of such a set holds a
/// directory of its parts. The answer comes later.
///
/// # Errors
/// [`CommandError::Partitioned`] when the command does not support partitioned sets.
pub fn command(
    node: &Arc<Node>,
    session: &Session,
    id: CommandId,
    context: &mut DataContext<'_, '_>,
    coordinator: &Rc<Coordinator>,
) -> CommandResult<Next> {
    let kind = Kind::of(id).ok_or(CommandError::Partitioned)?;
    let DataContext { arguments, data, rng, .. } = context;
    let key = arguments[if kind == Kind::Memory { 2 } else { 1 }];
    let directory = Directory::from_value(data.peek(key)).ok_or(CommandError::Partitioned)?;
    if !id.spec().has(Flag::Write) && may_cache(session) {
        return Err(CommandError::Text(
            "ERR changes of a partitioned sorted set are not reported to clients that use client-side caching: read the set on a connection without CLIENT TRACKING".into(),
        ));
    }
    let args: Vec<Vec<u8>> = arguments.iter().map(|word| word.to_vec()).collect();
    // The reply waits for this LSN, because the reply reveals that the key had this directory.
    let point = data.reply_point();
    let masters = Caller::new(node.clone(), coordinator.clone());
    let protocol = session.protocol;
    let turn = (kind == Kind::Pop).then(|| coordinator.turn_to_pop(directory.id));
    let mut rng = Rng::with_seed(rng.u64(..));
    let next = Next::answer_later(async move {
        let _turn = match &turn {
            Some(turn) => masters.in_time(turn.lock()).await,
            None => None,
        };
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let set = PartitionedSet { masters: &masters, directory };
        let bytes = match run(&set, id, kind, &args, protocol, &mut rng).await {
            Ok(reply) => reply,
            Err(error) => encoded(protocol, |reply| reply.error(&error)),
        };
        LaterAnswer { bytes, point }
    });
    // A pop must remove no member for a client that has disconnected.
    Ok(if kind == Kind::Pop { next.ending_with_client() } else { next })
}

/// Whether the client may cache what this request reads, and relies on notifications of changes.
fn may_cache(session: &Session) -> bool {
    session.may_cache_reads() || matches!(session.tracking.mode, Some(TrackingMode::Broadcast))
}

/// What a command does with the parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Each part runs the command for its own members.
    Members,
    /// Returns one score for each of the given members.
    Scores,
    /// Counts the members between two bounds.
    Count,
    /// Every part runs the same command, and the numbers in their replies are added.
    Sum,
    /// MEMORY USAGE, which adds up the parts' replies as `Sum` does.
    Memory,
    /// Returns a member's rank.
    Rank,
    /// Returns a range of members, in order.
    Range,
    /// Removes the first or last members.
    Pop,
    /// Removes members by their rank.
    RemoveRanks,
    /// Returns random members.
    Random,
    /// Iterates over the members, one part after the other.
    Scan,
}

impl Kind {
    /// The kind of a command. `None`: the command does not support partitioned sets.
    pub fn of(id: CommandId) -> Option<Self> {
        use CommandId as Id;
        Some(match id {
            Id::Zadd | Id::Zincrby | Id::Zrem | Id::Zscore => Self::Members,
            Id::Zmscore => Self::Scores,
            Id::Zcard | Id::Zcount | Id::Zlexcount => Self::Count,
            Id::Zremrangebyscore | Id::Zremrangebylex => Self::Sum,
            Id::Memory => Self::Memory,
            Id::Zrank | Id::Zrevrank => Self::Rank,
            Id::Zrange
            | Id::Zrevrange
            | Id::Zrangebyscore
            | Id::Zrevrangebyscore
            | Id::Zrangebylex
            | Id::Zrevrangebylex => Self::Range,
            Id::Zpopmin | Id::Zpopmax => Self::Pop,
            Id::Zremrangebyrank => Self::RemoveRanks,
            Id::Zrandmember => Self::Random,
            Id::Zscan => Self::Scan,
            _ => return None,
        })
    }
}

/// Runs a command and returns its encoded reply.
///
/// # Errors
/// A part's error, and errors in arguments that the ordinary handler checks only when the set has members.
pub async fn run<M: Masters>(
    set: &PartitionedSet<'_, M>,
    id: CommandId,
    kind: Kind,
    args: &[&[u8]],
    protocol: Protocol,
    rng: &mut Rng,
) -> CommandResult<Vec<u8>> {
    check_length(args)?;
    let name = id.spec().name;
    let may_repeat = !id.spec().has(Flag::Write);
    match kind {
        Kind::Members => by_member(set, id, args, protocol).await,
        Kind::Scores => scores(set, &args[2..], protocol).await,
        Kind::Count => {
            let count = set.count(&counted(id, args)?).await?;
            Ok(encoded(protocol, |reply| reply.integer(count as i64)))
        }
        Kind::Sum => sum(set.ask_parts(&[name], &owned(&args[2..]), may_repeat).await?, protocol),
        // The options of MEMORY USAGE make no difference, so they are not sent.
        Kind::Memory => sum(set.ask_parts(&["MEMORY", "USAGE"], &[], true).await?, protocol),
        Kind::Rank => rank(set, args, id == CommandId::Zrevrank, protocol).await,
        Kind::Range => {
            let query = RangeQuery::parse(&args[1..], RangeVariant::of(id))?;
            let found = range(set, &query).await?;
            Ok(encoded(protocol, |reply| show(reply, &found, query.with_scores)))
        }
        Kind::Pop => pop(set, args.get(2), id == CommandId::Zpopmax, protocol).await,
        Kind::RemoveRanks => remove_ranks(set, integer(args[2])?, integer(args[3])?, protocol).await,
        Kind::Random => random(set, &args[2..], protocol, rng).await,
        Kind::Scan => scan(set, cursor(args[2])?, &args[3..], protocol).await,
    }
}

/// Checks a command whose arguments may be sent to masters.
///
/// # Errors
/// When the command is too long.
pub(super) fn check_length(args: &[&[u8]]) -> CommandResult {
    let is_short = args.iter().all(|word| word.len() <= ARGUMENT_BYTES_MAX);
    if is_short && args.iter().map(|word| word.len() + 32).sum::<usize>() <= COMMAND_BYTES_MAX {
        Ok(())
    } else {
        Err(CommandError::Text(
            "ERR a command for a partitioned sorted set may contain at most 64 MB, and 64 KB in each argument".into(),
        ))
    }
}

fn owned(args: &[&[u8]]) -> Vec<Vec<u8>> {
    args.iter().map(|word| word.to_vec()).collect()
}

fn show(reply: &mut ReplyWriter<'_>, entries: &[Entry], with_scores: bool) {
    pairs::begin(reply, entries.len(), with_scores);
    entries.iter().for_each(|entry| pairs::member(reply, &entry.member, entry.score, with_scores));
}

/// Sums the parts' replies. An empty part may reply with null, which counts as 0.
fn sum(answers: Vec<Answer>, protocol: Protocol) -> CommandResult<Vec<u8>> {
    let numbers = answers.iter().map(|answer| if *answer == Answer::Null { Ok(0) } else { number(answer) });
    let sum = numbers.sum::<CommandResult<u64>>()?;
    Ok(encoded(protocol, |reply| reply.integer(sum as i64)))
}

/// The span that ZCARD, ZCOUNT or ZLEXCOUNT counts.
fn counted(id: CommandId, args: &[&[u8]]) -> CommandResult<Span> {
    let variant = match id {
        CommandId::Zcount => RangeVariant::of(CommandId::Zrangebyscore),
        CommandId::Zlexcount => RangeVariant::of(CommandId::Zrangebylex),
        _ => return Ok(Span::all(false)),
    };
    let places = match &RangeQuery::parse(&args[1..], variant)?.interval {
        Interval::Score(range) => range.bounds().map(Place::Score).into(),
        Interval::Lex(range) => range.bounds().map(Place::Lex).into(),
        Interval::Rank { .. } => (Place::First, Place::Last),
    };
    Ok(Span::new(places, false))
}

/// ZADD ZINCRBY ZREM ZSCORE
async fn by_member<M: Masters>(
    set: &PartitionedSet<'_, M>,
    id: CommandId,
    args: &[&[u8]],
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let has_scores = matches!(id, CommandId::Zadd | CommandId::Zincrby);
    let options = if has_scores { AddOptions::default().parse(&args[2..]) } else { 0 };
    let (options, members) = args[2..].split_at(options);
    // Deduplicate the options: a request may repeat one a million times.
    let options: BTreeSet<&[u8]> = options.iter().copied().collect();
    let options: Vec<&[u8]> = options.into_iter().collect();
    let mut parts: BTreeMap<usize, Vec<Vec<u8>>> = BTreeMap::new();
    // With scores, the member is the second argument of each pair.
    for args in members.chunks(if has_scores { 2 } else { 1 }) {
        let part = set.directory.part_of(args[args.len() - 1]);
        parts.entry(part).or_insert_with(|| owned(&options)).extend(owned(args));
    }
    let name = id.spec().name;
    let may_repeat = !id.spec().has(Flag::Write);
    let asks = parts.iter().map(|(part, args)| set.ask(*part, &[name], args, may_repeat));
    let answers = set.masters.ask_all(asks.collect()).await?;
    match &answers[..] {
        [Answer::Bulk(score)] => Ok(encoded(protocol, |reply| reply.double_text(score))),
        [Answer::Null] => Ok(encoded(protocol, |reply| reply.null())),
        _ => sum(answers, protocol),
    }
}

/// ZMSCORE
async fn scores<M: Masters>(
    set: &PartitionedSet<'_, M>,
    members: &[&[u8]],
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let mut parts: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        parts.entry(set.directory.part_of(member)).or_default().push(index);
    }
    let members_of = |indexes: &[usize]| -> Vec<Vec<u8>> {
        indexes.iter().map(|index| members[*index].to_vec()).collect()
    };
    let asks = parts.iter().map(|(part, indexes)| set.ask(*part, &["ZMSCORE"], &members_of(indexes), true));
    let mut scores = vec![Answer::Null; members.len()];
    for (indexes, answer) in parts.values().zip(set.masters.ask_all(asks.collect()).await?) {
        let Answer::Array(found) = answer else { return Err(unexpected()) };
        indexes.iter().zip(found).for_each(|(index, score)| scores[*index] = score);
    }
    Ok(encoded(protocol, |reply| {
        reply.array(scores.len());
        for score in &scores {
            match score {
                Answer::Bulk(score) => reply.double_text(score),
                _ => reply.null(),
            }
        }
    }))
}

/// ZRANK ZREVRANK
async fn rank<M: Masters>(
    set: &PartitionedSet<'_, M>,
    args: &[&[u8]],
    reverse: bool,
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let member = args[2];
    let with_score = args.len() > 3;
    let ask = set.ask(set.directory.part_of(member), &["ZSCORE"], &[member.to_vec()], true);
    let text = match set.masters.ask_one(ask).await? {
        Answer::Bulk(text) => text,
        Answer::Null => {
            return Ok(encoded(protocol, |reply| if with_score { reply.null_array() } else { reply.null() }));
        }
        _ => return Err(unexpected()),
    };
    let score = parse_f64(&text).ok_or_else(unexpected)?;
    let passed = if reverse {
        (Place::After(score, member), Place::Last)
    } else {
        (Place::First, Place::Before(score, member))
    };
    let rank = set.count(&Span::new(passed, false)).await?;
    Ok(encoded(protocol, |reply| {
        if with_score {
            reply.array(2);
        }
        reply.integer(rank as i64);
        if with_score {
            reply.double_text(&text);
        }
    }))
}

/// The number of members in all parts, by part.
async fn lengths<M: Masters>(set: &PartitionedSet<'_, M>) -> CommandResult<Vec<u64>> {
    set.ask_parts(&["ZCARD"], &[], true).await?.iter().map(number).collect()
}

/// ZRANGE and its relatives
async fn range<M: Masters>(set: &PartitionedSet<'_, M>, query: &RangeQuery<'_>) -> CommandResult<Vec<Entry>> {
    let places = match &query.interval {
        Interval::Rank { start, stop } => return range_of_ranks(set, *start, *stop, query.reverse).await,
        Interval::Score(range) => range.bounds().map(Place::Score).into(),
        Interval::Lex(range) => range.bounds().map(Place::Lex).into(),
    };
    // As for an ordinary set, a negative offset leaves nothing of the range.
    let Ok(offset) = u64::try_from(query.offset) else { return Ok(Vec::new()) };
    let limit = u64::try_from(query.limit).unwrap_or(u64::MAX);
    set.select(Span::new(places, query.reverse), offset, limit).await
}

async fn range_of_ranks<M: Masters>(
    set: &PartitionedSet<'_, M>,
    start: i64,
    stop: i64,
    down: bool,
) -> CommandResult<Vec<Entry>> {
    let (first, end) = match (u64::try_from(start), u64::try_from(stop)) {
        (Ok(start), Ok(stop)) => (start, stop + 1),
        (Ok(start), Err(_)) if stop == -1 => (start, u64::MAX),
        (Err(_), Err(_)) => {
            // Both indexes count from the end of the set, so the set is read from its end.
            let first = stop.unsigned_abs() - 1;
            let end = start.unsigned_abs();
            let mut found = set.select(Span::all(!down), first, end.saturating_sub(first)).await?;
            found.reverse();
            return Ok(found);
        }
        _ => {
            let length = set.count(&Span::all(false)).await?;
            let ranks = range_from_head(start, stop, length as usize);
            (ranks.start as u64, ranks.end as u64)
        }
    };
    set.select(Span::all(down), first, end.saturating_sub(first)).await
}

/// ZREMRANGEBYRANK: finds the first and the last member to remove, and removes what is between them.
async fn remove_ranks<M: Masters>(
    set: &PartitionedSet<'_, M>,
    start: i64,
    stop: i64,
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let length = set.count(&Span::all(false)).await? as usize;
    let ranks = range_from_head(start, stop, length);
    let nothing = || Ok(encoded(protocol, |reply| reply.integer(0)));
    if ranks.is_empty() {
        return nothing();
    }
    let mut low = Place::First.to_word();
    let mut high = Place::Last.to_word();
    if ranks.start > 0 {
        let first = set.select(Span::all(false), ranks.start as u64, 1).await?;
        let Some(first) = first.first() else { return nothing() };
        low = Place::Before(first.score, &first.member).to_word();
    }
    if ranks.end < length {
        // The last member to remove is looked up from the end of the set.
        let last = set.select(Span::all(true), (length - ranks.end) as u64, 1).await?;
        let Some(last) = last.first() else { return nothing() };
        high = Place::After(last.score, &last.member).to_word();
    }
    sum(set.ask_parts(&["HF.PART", "REMOVE"], &[low, high], false).await?, protocol)
}

/// ZPOPMIN ZPOPMAX: finds the first members, and takes them out of their parts. Retries if another client
/// took them first.
async fn pop<M: Masters>(
    set: &PartitionedSet<'_, M>,
    count: Option<&&[u8]>,
    down: bool,
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let wanted = count.map_or(Ok(1), |count| integer(count))?.unsigned_abs();
    let mut popped: Vec<Entry> = Vec::new();
    while (popped.len() as u64) < wanted {
        let taken = take_first(set, wanted - popped.len() as u64, down).await;
        let (taken, continues) = match taken {
            // Members that were popped are returned in any case, because they are no longer in the set.
            Err(_) if !popped.is_empty() => break,
            taken => taken?,
        };
        popped.extend(taken);
        if !continues {
            break;
        }
    }
    popped.sort_by(|one, other| one.scored().compare(other.scored(), down));
    let is_nested = protocol == Protocol::Resp3 && count.is_some();
    Ok(encoded(protocol, |reply| {
        reply.array(if is_nested { popped.len() } else { 2 * popped.len() });
        for entry in &popped {
            if is_nested {
                reply.array(2);
            }
            reply.bulk(&entry.member);
            reply.double(entry.score);
        }
    }))
}

/// Takes up to `count` of the first members. Returns the removed members, and whether a retry may get more.
async fn take_first<M: Masters>(
    set: &PartitionedSet<'_, M>,
    count: u64,
    down: bool,
) -> CommandResult<(Vec<Entry>, bool)> {
    let first = set.select(Span::all(down), 0, count).await?;
    let mut parts: BTreeMap<usize, Vec<Entry>> = BTreeMap::new();
    first
        .into_iter()
        .for_each(|entry| parts.entry(set.directory.part_of(&entry.member)).or_default().push(entry));
    let take = |(part, entries): (&usize, &Vec<Entry>)| {
        let args = entries.iter().flat_map(|one| [one.member.clone(), score_to_bytes(one.score).to_vec()]);
        set.ask(*part, &["HF.PART", "TAKE"], &args.collect::<Vec<_>>(), false)
    };
    let answers = set.masters.ask(parts.iter().map(take).collect()).await;
    let mut taken = Vec::new();
    let mut failed = None;
    let is_empty = parts.is_empty();
    for (entries, answer) in parts.into_values().zip(answers) {
        match answer {
            Ok(Answer::Array(samples)) => {
                let pairs = entries.into_iter().zip(samples);
                taken.extend(
                    pairs.filter(|(_, sample)| *sample == Answer::Integer(1)).map(|(entry, _)| entry),
                );
            }
            Ok(_) => failed = Some(unexpected()),
            Err(error) => failed = Some(error),
        }
    }
    match failed {
        Some(error) if taken.is_empty() => Err(error),
        failed => Ok((taken, failed.is_none() && !is_empty)),
    }
}

/// ZRANDMEMBER
async fn random<M: Masters>(
    set: &PartitionedSet<'_, M>,
    options: &[&[u8]],
    protocol: Protocol,
    rng: &mut Rng,
) -> CommandResult<Vec<u8>> {
    let sample = options.first().map(|count| sample_size(count)).transpose()?;
    let with_scores = options.len() > 1;
    let lengths = lengths(set).await?;
    let length = lengths.iter().sum::<u64>() as usize;
    let wanted = sample.map_or(1, |sample| sample.count);
    let found = match sample {
        _ if length == 0 || wanted == 0 => Vec::new(),
        Some(sample) if !sample.may_repeat && wanted >= length => {
            set.select(Span::all(true), 0, u64::MAX).await?
        }
        _ if wanted as u64 > ENTRIES_MAX => {
            return Err(CommandError::Text(
                format!("ERR a partitioned sorted set returns at most {ENTRIES_MAX} members at once").into(),
            ));
        }
        Some(sample) if !sample.may_repeat => {
            members_at(set, &lengths, distinct_indexes(length, wanted, rng), rng).await?
        }
        _ => members_at(set, &lengths, (0..wanted).map(|_| rng.usize(..length)).collect(), rng).await?,
    };
    Ok(encoded(protocol, |reply| match (sample, found.first()) {
        (None, Some(entry)) => reply.bulk(&entry.member),
        (None, None) => reply.null(),
        (Some(_), _) => show(reply, &found, with_scores),
    }))
}

/// The members at the indexes `places`, shuffled. The indexes refer to the concatenation of all parts.
async fn members_at<M: Masters>(
    set: &PartitionedSet<'_, M>,
    lengths: &[u64],
    places: Vec<usize>,
    rng: &mut Rng,
) -> CommandResult<Vec<Entry>> {
    let mut parts: BTreeMap<usize, Vec<Vec<u8>>> = BTreeMap::new();
    for place in places {
        let mut part = 0;
        let mut rank = place as u64;
        while rank >= lengths[part] {
            rank -= lengths[part];
            part += 1;
        }
        parts.entry(part).or_default().push(rank.to_string().into());
    }
    if parts.values().map(Vec::len).sum::<usize>() > READ_TOGETHER_MAX {
        set.masters.begin_long_read().await?;
    }
    let asks = parts.iter().map(|(part, ranks)| set.ask(*part, &["HF.PART", "NTH"], ranks, true));
    let mut found = Vec::new();
    for answer in set.masters.ask_all(asks.collect()).await? {
        let Answer::Array(answers) = answer else { return Err(unexpected()) };
        found.extend(alternating(&answers)?.into_iter().map(Entry::from));
    }
    rng.shuffle(&mut found);
    Ok(found)
}

/// ZSCAN. The cursor is a part's own cursor times the number of parts, plus the part's number. There are no
/// more parts than slots, so the cursor is exact as a double, like that of SCAN.
async fn scan<M: Masters>(
    set: &PartitionedSet<'_, M>,
    cursor: u64,
    options: &[&[u8]],
    protocol: Protocol,
) -> CommandResult<Vec<u8>> {
    let parts = set.directory.parts as u64;
    let part = cursor % parts;
    let args = [&[(cursor / parts).to_string().into()], &owned(options)[..]].concat();
    let answer = set.masters.ask_one(set.ask(part as usize, &["ZSCAN"], &args, true)).await?;
    let Answer::Array(answers) = answer else { return Err(unexpected()) };
    let [Answer::Bulk(next), Answer::Array(page)] = &answers[..] else { return Err(unexpected()) };
    let next = match holdfast_protocol::command_table::arguments::cursor(next)? {
        0 => (part + 1) % parts,
        next => next * parts + part,
    };
    Ok(encoded(protocol, |reply| {
        reply.array(2);
        reply.bulk(next.to_string().as_bytes());
        reply.array(page.len());
        for word in page {
            match word {
                Answer::Bulk(word) => reply.bulk(word),
                _ => reply.null(),
            }
        }
    }))
}
