//! Random members: SPOP SRANDMEMBER. The log records which members were chosen.

use foldhash::{HashSet, HashSetExt};
use holdfast_protocol::command_table::arguments::{MUST_BE_POSITIVE, at_least};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{Bin, DeleteReason, Mutation, SmallList};
use holdfast_storage::types::Set;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::sampling::{distinct_indexes, sample_size};

/// The most members that [`pop_many`] holds at a time.
const PIECE_LEN: usize = 1024;

/// `SPOP key [count]`
pub fn spop(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, rng, .. } = context;
    let key = arguments[1];
    let count = match arguments.len() {
        2 => None,
        3 => Some(at_least(arguments[2], 0, MUST_BE_POSITIVE)?),
        _ => return Err(CommandError::Syntax),
    };
    let Some(set) = data.set(key)? else {
        if count.is_some() {
            reply.set(0)
        } else {
            reply.null()
        }
        return Ok(());
    };
    let Some(count) = count else {
        let member = set.random(rng).into_owned();
        reply.bulk(&member);
        data.mutate(&Mutation::SetRemove { key: key.into(), members: SmallList::one(member.into()) })?;
        return Ok(());
    };
    if count >= set.len() as u64 {
        reply.set(set.len());
        set.iter().for_each(|member| reply.bulk(&member));
        data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
        return Ok(());
    }
    if count as usize > PIECE_LEN.max(set.len() / 16) {
        let length = set.len();
        let bytes = set.memory_bytes() / set.len() * count as usize;
        data.has_room_for(bytes + length / PIECE_LEN * key.len())?;
        return pop_many(context, count as usize, length);
    }
    let members: Vec<Bin<'_>> = distinct_members(set, count as usize, rng)
        .into_iter()
        .map(|member| member.into_owned().into())
        .collect();
    reply.set(members.len());
    members.iter().for_each(|member| reply.bulk(member));
    if !members.is_empty() {
        data.mutate(&Mutation::SetRemove { key: key.into(), members: SmallList::of(members) })?;
    }
    Ok(())
}

/// Pops `wanted` members in one scan over a set that has `unseen` members, piece by piece. Every choice of
/// members is equally likely.
fn pop_many(context: &mut DataContext<'_, '_>, mut wanted: usize, mut unseen: usize) -> CommandResult {
    let DataContext { arguments, data, reply, rng, .. } = context;
    let key = arguments[1];
    let mut cursor = 0;
    reply.set(wanted);
    while wanted > 0
        && let Some(set) = data.set(key)?
    {
        let mut members = SmallList::default();
        cursor = set.scan(cursor, PIECE_LEN, |member| {
            if rng.usize(..unseen) < wanted {
                wanted -= 1;
                reply.bulk(member);
                members.push(member.to_vec().into());
            }
            unseen -= 1;
        });
        data.mutate(&Mutation::SetRemove { key: key.into(), members })?;
    }
    Ok(())
}

/// Chooses `count` different members. The set must have more members than that.
fn distinct_members<'s>(set: &'s Set, count: usize, rng: &mut fastrand::Rng) -> Vec<Bin<'s>> {
    if count > set.len() / 3 {
        let mut members: Vec<Option<Bin<'s>>> = set.iter().map(Some).collect();
        let indexes = distinct_indexes(members.len(), count, rng);
        return indexes
            .into_iter()
            .map(|index| members[index].take().expect("indexes are different"))
            .collect();
    }
    let mut chosen = HashSet::with_capacity(count);
    let mut members = Vec::with_capacity(count);
    while members.len() < count {
        let member = set.random(rng);
        if chosen.insert(member.clone()) {
            members.push(member);
        }
    }
    members
}

/// `SRANDMEMBER key [count]`
pub fn srandmember(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, rng, .. } = context;
    let key = arguments[1];
    let sample = match arguments.len() {
        2 => None,
        3 => Some(sample_size(arguments[2])?),
        _ => return Err(CommandError::Syntax),
    };
    let set = data.set(key)?;
    let Some(sample) = sample else {
        match set {
            Some(set) => reply.bulk(&set.random(rng)),
            None => reply.null(),
        }
        return Ok(());
    };
    let Some(set) = set else {
        reply.array(0);
        return Ok(());
    };
    if sample.may_repeat {
        reply.array(sample.count);
        for _ in 0..sample.count {
            reply.bulk(&set.random(rng));
        }
    } else if sample.count >= set.len() {
        reply.array(set.len());
        set.iter().for_each(|member| reply.bulk(&member));
    } else {
        reply.array(sample.count);
        for member in distinct_members(set, sample.count, rng) {
            reply.bulk(&member);
        }
    }
    Ok(())
}
