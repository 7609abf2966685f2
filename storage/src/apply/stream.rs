//! Applies mutations of streams.

use super::{Applied, ApplyError};
use crate::keyspace::Keyspace;
use crate::mutation::Mutation;
use crate::mutations_of;
use crate::types::Stream;
use crate::types::entry::HeaderValue;
use crate::types::stream::{Retention, StreamId};

/// Applies one mutation of a stream. Panics for any other mutation.
pub(super) fn apply(keys: &mut Keyspace, mutation: &Mutation<'_>) -> Result<Applied, ApplyError> {
    let one_of_group =
        |done: Option<bool>| done.map(Applied::one_if).ok_or(ApplyError::Missing("a group's mutation"));
    let all = |count: usize| Applied { changed: count, added: 0 };
    match mutation {
        Mutation::StreamAdd { key, id, fields } => change(keys, key, true, |stream| {
            if stream.add(*id, fields) {
                Ok(Applied { changed: 1, added: 1 })
            } else {
                Err(ApplyError::Index("StreamAdd"))
            }
        }),
        Mutation::StreamDelete { key, ids } => {
            change(keys, key, false, |stream| Ok(all(ids.iter().filter(|id| stream.remove(**id)).count())))
        }
        Mutation::StreamTrim { key, count } => change(keys, key, false, |stream| {
            if stream.trim_front(*count) {
                Ok(all(*count as usize))
            } else {
                Err(ApplyError::Index("StreamTrim"))
            }
        }),
        Mutation::StreamSet { key, counters } => change(keys, key, true, |stream| {
            if stream.set_counters(*counters) {
                Ok(Applied::ONE)
            } else {
                Err(ApplyError::Index("StreamSet"))
            }
        }),
        Mutation::GroupSet { key, group, last_id, entries_read } => change(keys, key, false, |stream| {
            stream.set_group(group, *last_id, *entries_read);
            Ok(Applied::ONE)
        }),
        Mutation::GroupDelete { key, group } => {
            change(keys, key, false, |stream| Ok(Applied::one_if(stream.remove_group(group))))
        }
        Mutation::ConsumerSet { key, group, consumer, at_ms } => {
            change(keys, key, false, |stream| one_of_group(stream.add_consumer(group, consumer, *at_ms)))
        }
        Mutation::ConsumerDelete { key, group, consumer } => {
            change(keys, key, false, |stream| one_of_group(stream.remove_consumer(group, consumer)))
        }
        Mutation::Deliver { key, group, consumer, at_ms, upto, entries_read } => {
            change(keys, key, false, |stream| {
                let delivered = stream.deliver(group, consumer, *upto, *at_ms);
                let delivered = delivered.ok_or(ApplyError::Missing("Deliver"))?;
                stream.set_group(group, *upto, *entries_read);
                Ok(all(1 + delivered))
            })
        }
        Mutation::Claim { key, group, consumer, at_ms, entries } => change(keys, key, false, |stream| {
            let claimed: &mut dyn Iterator<Item = (StreamId, u32)> = &mut entries.iter().copied();
            stream.claim(group, consumer, *at_ms, claimed).ok_or(ApplyError::Missing("Claim"))?;
            Ok(all(entries.len()))
        }),
        Mutation::Acknowledge { key, group, ids } => change(keys, key, false, |stream| {
            stream.acknowledge(group, ids).map(all).ok_or(ApplyError::Missing("Acknowledge"))
        }),
        Mutation::AcknowledgeBefore { key, group, first } => change(keys, key, false, |stream| {
            stream.acknowledge_before(group, *first).map(all).ok_or(ApplyError::Missing("AcknowledgeBefore"))
        }),
        Mutation::Release { key, group, entries } => change(keys, key, false, |stream| {
            stream.release(group, entries).map(|()| all(entries.len())).ok_or(ApplyError::Missing("Release"))
        }),
        Mutation::IdempotencySet { key, duration_s, names_max } => change(keys, key, false, |stream| {
            stream.set_retention(Retention { duration_s: *duration_s, names_max: *names_max });
            Ok(Applied::ONE)
        }),
        Mutation::IdempotencyAdd { key, producer, name, id, at_ms } => change(keys, key, false, |stream| {
            stream.remember(producer, name, *id, *at_ms).ok_or(ApplyError::Missing("IdempotencyAdd"))?;
            Ok(Applied::ONE)
        }),
        Mutation::IdempotencyExpired { key, count } => change(keys, key, false, |stream| {
            if stream.forget_oldest(*count) {
                Ok(all(*count as usize))
            } else {
                Err(ApplyError::Index("IdempotencyExpired"))
            }
        }),
        mutations_of!(
            Replacing, Expiry, TwoKeys, MoreItems, Databases, String, Hash, List, Set, SortedSet, Json,
            Extension
        ) => unreachable!("only mutations of streams come here"),
    }
}

/// Changes the stream at a key; creates it when `may_create`. An empty stream is not removed, because it has
/// counters and groups.
fn change(
    keys: &mut Keyspace,
    key: &[u8],
    may_create: bool,
    change: impl FnOnce(&mut Stream) -> Result<Applied, ApplyError>,
) -> Result<Applied, ApplyError> {
    const WHAT: &str = "a stream's mutation";
    let create = may_create.then_some((|| HeaderValue::Stream(Box::default())) as _);
    let applied = keys.change_value(key, create, |value| match value {
        Some(HeaderValue::Stream(stream)) => change(stream).map(|applied| (applied, false)),
        _ => Err(ApplyError::WrongType(WHAT)),
    })?;
    applied.ok_or(ApplyError::Missing(WHAT))
}
