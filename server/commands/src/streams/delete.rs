//! Deletes entries, and takes into account the consumer groups that still refer to these entries: XDELEX and
//! XACKDEL, and trimming with the same options.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use holdfast_protocol::command_table::arguments::{at_least, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::Stream;
use holdfast_storage::types::stream::{Keep, StreamId};

use super::ids::id;
use crate::context::{CommandResult, DataContext, TypedValues};

/// What happens to the groups' references to an entry that is deleted. A group refers to the entries that are
/// pending in it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: the groups' references to the entry are kept.
    Keep,
    /// DELREF: the groups' references are removed together with the entry.
    Delete,
    /// ACKED: the entry is deleted only when every group has read and acknowledged it.
    Acknowledged,
}

impl References {
    /// Parses KEEPREF, DELREF or ACKED; `None` for any other word.
    pub(super) fn of(word: &[u8]) -> Option<Self> {
        if is(word, "KEEPREF") {
            Some(Self::Keep)
        } else if is(word, "DELREF") {
            Some(Self::Delete)
        } else if is(word, "ACKED") {
            Some(Self::Acknowledged)
        } else {
            None
        }
    }
}

/// Maximum number of entries that ACKED examines per command, starting at the first entry that a group still
/// refers to. The next command continues.
const EXAMINED_MAX: usize = 10_000;

const DELETED: i64 = 1;
const KEPT: i64 = 2;
const MISSING: i64 = -1;

/// Parses `[KEEPREF|DELREF|ACKED] IDS numids id [id …]`, in any order. The IDs are not read yet: as in Redis,
/// they may be anything if the stream or the group is missing.
fn parse(mut args: Arguments<'_>) -> CommandResult<(References, Arguments<'_>)> {
    let mut references = None;
    let mut ids = None;
    while let Some((word, rest)) = args.split_first() {
        args = rest;
        if is(word, "IDS") {
            let (count, rest) = rest.split_first().ok_or(CommandError::Syntax)?;
            let count = at_least(count, 1, "ERR Number of IDs must be a positive integer")?;
            let named = usize::try_from(count).ok().and_then(|count| rest.split_at_checked(count));
            let text = "ERR The `numids` parameter must match the number of arguments";
            let (named, rest) = named.ok_or(CommandError::Text(text.into()))?;
            ids = Some(named);
            args = rest;
            continue;
        }
        let chosen = References::of(word).ok_or(CommandError::Syntax)?;
        if references.replace(chosen).is_some() {
            return Err(CommandError::Syntax);
        }
    }
    Ok((references.unwrap_or(References::Keep), ids.ok_or(CommandError::Syntax)?))
}

fn read_ids(args: Arguments<'_>) -> CommandResult<Vec<StreamId>> {
    args.iter().map(|text| id(text, 0)).collect()
}

fn reply_all_missing(reply: &mut ReplyWriter<'_>, ids: Arguments<'_>) {
    reply.array(ids.len());
    ids.iter().for_each(|_| reply.integer(MISSING));
}

/// IDs of pending entries, by the name of their group.
type PendingIds = Vec<(Vec<u8>, Vec<StreamId>)>;

/// For each group, the IDs among `ids` that are pending in that group. The time depends on the number of
/// `ids` or of pending entries, whichever is smaller.
fn pending_of(stream: &Stream, ids: &BTreeSet<StreamId>) -> PendingIds {
    let (Some(&first), Some(&last)) = (ids.first(), ids.last()) else { return Vec::new() };
    let mut groups = Vec::new();
    for (name, group) in stream.groups().filter(|(_, group)| group.pending_len() > 0) {
        let pending: Vec<StreamId> = if group.pending_len() < ids.len() {
            let pending = group.pending_from(first).map(|pending| pending.id).take_while(|id| *id <= last);
            pending.filter(|id| ids.contains(id)).collect()
        } else {
            ids.iter().copied().filter(|id| group.pending(*id).is_some()).collect()
        };
        if !pending.is_empty() {
            groups.push((name.to_vec(), pending));
        }
    }
    groups
}

/// Deletes the given entries as far as `references` allows. Returns the result for each.
fn delete(
    data: &mut LockedSlots<'_>,
    key: &[u8],
    references: References,
    ids: &BTreeSet<StreamId>,
) -> CommandResult<BTreeMap<StreamId, i64>> {
    let Some(stream) = data.stream(key)? else { return Ok(BTreeMap::new()) };
    let pending = match references {
        References::Keep => Vec::new(),
        References::Delete | References::Acknowledged => pending_of(stream, ids),
    };
    let mut awaited = BTreeSet::new();
    let mut read_by_all = StreamId::MAX;
    if references == References::Acknowledged {
        awaited.extend(pending.iter().flat_map(|(_, ids)| ids).copied());
        read_by_all = last_read_by_all(stream);
    }
    let result = |id: &StreamId| match stream.get(*id) {
        _ if *id > read_by_all || awaited.contains(id) => KEPT,
        None => MISSING,
        Some(_) => DELETED,
    };
    let results: BTreeMap<StreamId, i64> = ids.iter().map(|id| (*id, result(id))).collect();
    if references == References::Delete {
        forget(data, key, pending)?;
    }
    let deleted: Vec<StreamId> =
        results.iter().filter(|(_, result)| **result == DELETED).map(|(id, _)| *id).collect();
    if !deleted.is_empty() {
        data.mutate(&Mutation::StreamDelete { key: key.into(), ids: deleted })?;
    }
    Ok(results)
}

/// The last entry that every group has read.
fn last_read_by_all(stream: &Stream) -> StreamId {
    stream.groups().map(|(_, group)| group.last_id()).min().unwrap_or(StreamId::MAX)
}

/// Removes references of groups to entries.
fn forget(data: &mut LockedSlots<'_>, key: &[u8], pending: PendingIds) -> Result<(), Refusal> {
    for (group, ids) in pending {
        data.mutate(&Mutation::Acknowledge { key: key.into(), group: group.into(), ids })?;
    }
    Ok(())
}

/// Which of the oldest entries to remove.
#[derive(Clone, Copy)]
pub(super) struct Trim {
    pub(super) keep: Keep,
    /// With `~`, at most this many entries are removed, and 0 means no limit. With KEEPREF, only whole nodes
    /// are then removed.
    pub(super) limit: Option<u64>,
    pub(super) references: References,
}

impl Trim {
    /// Trims the stream, respecting the option KEEPREF, DELREF or ACKED. Returns the number of removed
    /// entries.
    pub(super) fn apply(self, data: &mut LockedSlots<'_>, key: &[u8]) -> CommandResult<u64> {
        let Some(stream) = data.stream(key)? else { return Ok(0) };
        let most = self.limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        // With ACKED, the entries before the first one that a group refers to are trimmed in one step. Later
        // entries are deleted one by one.
        let first = (self.references == References::Acknowledged).then(|| first_reference(stream)).flatten();
        let (count, others) = match (first, self.keep) {
            (None, keep) if self.references == References::Keep => {
                (stream.excess(keep, self.limit), Vec::new())
            }
            (None, keep) => (stream.excess(keep, None).min(most), Vec::new()),
            (Some(first), Keep::Newest(_)) => {
                let excess = stream.excess(self.keep, None).min(most);
                let count = if excess == 0 { 0 } else { excess.min(stream.excess(Keep::From(first), None)) };
                (count, acknowledged(stream, first..StreamId::MAX).take((excess - count) as usize).collect())
            }
            (Some(first), Keep::From(kept)) => {
                let count = stream.excess(Keep::From(first.min(kept)), None).min(most);
                let old = acknowledged(stream, first..kept);
                (count, old.take((most - count) as usize).collect())
            }
        };
        let counters = stream.counters();
        let removed = count + others.len() as u64;
        if count > 0 {
            data.mutate(&Mutation::StreamTrim { key: key.into(), count })?;
        }
        if count > 0 && self.references == References::Delete {
            let forgetting = data.stream(key)?.map(|stream| forgetting_before_first_entry(key, stream));
            data.mutate_all(&forgetting.unwrap_or_default())?;
        }
        if !others.is_empty() {
            // The stream's `max-deleted-entry-id` is left unchanged. All groups have already read these
            // entries, so the lag of each group can still be computed.
            let deletion = Mutation::StreamDelete { key: key.into(), ids: others };
            data.mutate_all(&[deletion, Mutation::StreamSet { key: key.into(), counters }])?;
        }
        Ok(removed)
    }
}

/// The entries in this range that all groups have read and acknowledged. Examines no entry that a group
/// has not read: a group may be far behind, and every XADD with ACKED calls this.
fn acknowledged(stream: &Stream, ids: Range<StreamId>) -> impl Iterator<Item = StreamId> {
    let read = stream.range(ids.start, last_read_by_all(stream)).take(EXAMINED_MAX).map(|entry| entry.id);
    read.take_while(move |id| *id < ids.end)
        .filter(|id| stream.groups().all(|(_, group)| group.pending(*id).is_none()))
}

/// The first entry that a group has not read, or has read and not acknowledged. `None` when there is no
/// group.
fn first_reference(stream: &Stream) -> Option<StreamId> {
    let references = stream.groups().flat_map(|(_, group)| {
        let pending = group.pending_from(StreamId::MIN).next().map(|pending| pending.id);
        pending.into_iter().chain(group.last_id().next())
    });
    references.min()
}

/// Returns the mutations that remove all pending entries whose IDs are lower than the ID of the stream's
/// first entry. This includes entries that were deleted earlier. Redis 8.2 keeps those pending when it trims,
/// which its developers call a bug (<https://github.com/redis/redis/pull/15581>).
fn forgetting_before_first_entry<'k>(key: &'k [u8], stream: &Stream) -> Vec<Mutation<'k>> {
    /// Up to this many references are logged by their IDs, so that a replica knows that the change is quick
    /// to apply.
    const NAMED_MAX: usize = 16;
    let first = if stream.is_empty() { StreamId::MAX } else { stream.first_entry_id() };
    let groups = stream.groups().filter_map(|(name, group)| {
        let pending = group.pending_from(StreamId::MIN).map(|pending| pending.id);
        let ids: Vec<_> = pending.take_while(|id| *id < first).take(NAMED_MAX + 1).collect();
        let key = key.into();
        let group = name.to_vec().into();
        match ids.len() {
            0 => None,
            1..=NAMED_MAX => Some(Mutation::Acknowledge { key, group, ids }),
            _ => Some(Mutation::AcknowledgeBefore { key, group, first }),
        }
    });
    groups.collect()
}

/// `XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id [id …]`: replies for each entry 1 when it is deleted, 2
/// when a group still refers to it, -1 when it does not exist.
pub fn xdelex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let exists = data.stream(arguments[1])?.is_some();
    let (references, ids) = parse(&arguments[2..])?;
    if !exists {
        reply_all_missing(reply, ids);
        return Ok(());
    }
    let ids = read_ids(ids)?;
    let mut results = delete(data, arguments[1], references, &ids.iter().copied().collect())?;
    reply.array(ids.len());
    for id in ids {
        let result = results.get_mut(&id).map_or(MISSING, |result| match *result {
            // If an ID is given twice, the entry no longer exists the second time.
            DELETED => std::mem::replace(result, MISSING),
            result => result,
        });
        reply.integer(result);
    }
    Ok(())
}

/// `XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id [id …]`: replies for each entry 1 when it is
/// acknowledged and deleted, 2 when it is acknowledged but another group still refers to it, -1 when it is
/// not pending in this group.
pub fn xackdel(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let name = arguments[2];
    let group = data.stream(key)?.and_then(|stream| stream.group(name));
    let (references, ids) = parse(&arguments[3..])?;
    let Some(group) = group else {
        reply_all_missing(reply, ids);
        return Ok(());
    };
    let ids = read_ids(ids)?;
    let is_pending = |id: &StreamId| group.pending(*id).is_some();
    let mut acknowledged: BTreeSet<StreamId> = ids.iter().copied().filter(is_pending).collect();
    if !acknowledged.is_empty() {
        let done = acknowledged.iter().copied().collect();
        data.mutate(&Mutation::Acknowledge { key: key.into(), group: name.into(), ids: done })?;
    }
    let results = delete(data, key, references, &acknowledged)?;
    reply.array(ids.len());
    for id in ids {
        // If an ID is given twice, the entry is no longer pending the second time.
        let answer = match acknowledged.remove(&id) {
            true if results.get(&id) == Some(&KEPT) => KEPT,
            true => DELETED,
            false => MISSING,
        };
        reply.integer(answer);
    }
    Ok(())
}
