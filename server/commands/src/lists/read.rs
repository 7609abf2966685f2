//! Commands that read lists: LLEN LINDEX LRANGE LPOS.

use holdfast_ids::SlotId;
use holdfast_protocol::command_table::arguments::{OptionReader, at_least, integer, within};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::slots::{LockedSlots, in_flight};
use holdfast_storage::types::List;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::indexes::{index_from_head, range_from_head};
use crate::results::{check_cold_elements, check_cold_read};

/// LLEN key
pub fn llen(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let length = data.list(arguments[1])?.map_or(0, List::len);
    reply.integer(length as i64);
    Ok(())
}

/// LINDEX key index
pub fn lindex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let Some(list) = data.list(arguments[1])? else {
        reply.null();
        return Ok(());
    };
    let index = index_from_head(integer(arguments[2])?, list.len());
    match index.and_then(|index| list.get(index)) {
        Some(element) => reply.bulk(&element),
        None => reply.null(),
    }
    Ok(())
}

/// LRANGE key start stop
pub fn lrange(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let start = integer(arguments[2])?;
    let stop = integer(arguments[3])?;
    let Some(list) = data.list(arguments[1])? else {
        reply.array(0);
        return Ok(());
    };
    let range = range_from_head(start, stop, list.len());
    check_cold_elements(data, reply, list, range.clone())?;
    reply.array(range.len());
    // `for_each` iterates node by node. A `for` loop would check at each element which part of the list comes
    // next.
    list.range(range.start, range.len()).for_each(|element| reply.bulk(&element));
    Ok(())
}

/// The options of LPOS.
struct LposOptions {
    /// The match to begin with, counted from 1.
    rank: u64,
    from_tail: bool,
    /// Maximum number of matches to return; 0 for all. `None`: a single match, which is not in an array.
    count: Option<u64>,
    /// Maximum number of elements to examine; 0 for all.
    max_length: u64,
}

impl LposOptions {
    fn parse(arguments: Arguments<'_>) -> CommandResult<Self> {
        let mut this = Self { rank: 1, from_tail: false, count: None, max_length: 0 };
        let mut options = OptionReader::after(arguments, 3);
        while options.next_word().is_some() {
            if options.is("RANK") {
                let rank = within(options.value()?, -i64::MAX..=i64::MAX)?;
                if rank == 0 {
                    return Err(CommandError::Text(RANK_ZERO.into()));
                }
                this.from_tail = rank < 0;
                this.rank = rank.unsigned_abs();
            } else if options.is("COUNT") {
                this.count = Some(at_least(options.value()?, 0, "ERR COUNT can't be negative")?);
            } else if options.is("MAXLEN") {
                this.max_length = at_least(options.value()?, 0, "ERR MAXLEN can't be negative")?;
            } else {
                return Err(options.refuse());
            }
        }
        Ok(this)
    }
}

const RANK_ZERO: &str =
    "ERR RANK can't be zero: 1 is the match nearest to the head, and -1 the one nearest to the tail";

/// `LPOS key element [RANK rank] [COUNT matches] [MAXLEN length]`
pub fn lpos(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let wanted = arguments[2];
    let options = LposOptions::parse(arguments)?;
    let matches = match data.list(key)? {
        Some(list) => matches(data, list, wanted, &options)?,
        None => Vec::new(),
    };
    match (options.count, matches.first()) {
        (Some(_), _) => {
            reply.array(matches.len());
            matches.iter().for_each(|&index| reply.integer(index as i64));
        }
        (None, Some(&index)) => reply.integer(index as i64),
        (None, None) => reply.null(),
    }
    Ok(())
}

fn matches(
    data: &LockedSlots<'_>,
    list: &List,
    wanted: &[u8],
    options: &LposOptions,
) -> CommandResult<Vec<usize>> {
    /// A match takes about this many bytes as an index and in the reply together.
    const MATCH_BYTES: usize = 20;
    let length = list.len();
    let limit = match options.max_length {
        0 => length,
        limit => usize::try_from(limit).unwrap_or(length),
    };
    let count = match options.count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let skipped = usize::try_from(options.rank - 1).unwrap_or(usize::MAX);
    let mut all = Vec::new();
    // A cold list can have more matches than fit into memory.
    let add = |index: usize| {
        all.push(index);
        let is_due = all.len().is_power_of_two() && list.cold_bytes() > 0;
        if is_due { check_cold_read(data, all.len() * MATCH_BYTES) } else { Ok(()) }
    };
    if options.from_tail {
        let elements = list.iter_rev().take(limit).enumerate();
        let found = elements.filter(|(_, element)| *element == wanted).map(|(index, _)| length - 1 - index);
        found.skip(skipped).take(count).try_for_each(add)?;
    } else {
        let elements = list.iter().take(limit).enumerate();
        let found = elements.filter(|(_, element)| *element == wanted).map(|(index, _)| index);
        found.skip(skipped).take(count).try_for_each(add)?;
    }
    Ok(all)
}

/// HF.INFLIGHT key: the elements that were popped from a list of `at-least-once-keys`, and whose receipt is
/// not confirmed yet
pub fn in_flight(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let elements =
        in_flight::elements(data.slot(SlotId::from_key(arguments[1])), data.database(), arguments[1]);
    reply.array(elements.len());
    elements.into_iter().for_each(|element| reply.bulk(element));
    Ok(())
}
