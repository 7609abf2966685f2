//! Restores parts of partitioned sorted sets from a backup into a cluster. The backup runs as a lone node,
//! and `holdfast import` reads it with HF.ZPARTS. HF.PART FILL then loads the members into a part of the
//! cluster.

use std::collections::BTreeMap;

use fastrand::Rng;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::databases::Databases;
use holdfast_commands::partitioned_set::{Directory, SetId, for_each_name, new_opening, part_key_of};
use holdfast_commands::sorted_sets::range::stored;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_protocol::command_table::arguments::{MUST_BE_POSITIVE, at_least, cursor, integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::mutation::{Bin, DeleteReason, Mutation, SmallList};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::{StringRef, ValueRef};

use super::place::{score_to_bytes, split_score};

/// Once a page of LIST has this many entries, it ends with the current slot.
const LISTED_AT_ONCE: usize = 500;
/// The keys in the database of the parts do not expire.
const NEVER: u64 = 0;

/// HF.ZPARTS FIND|LIST|READ: reads the directories and parts that this node has.
pub fn zparts(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, databases, .. } = context;
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"find", &[key]) => {
            let now_ms = data.now_ms();
            let directory =
                data.visit(SlotId::from_key(key), |keys| Directory::from_value(keys.peek(key, now_ms)));
            reply.bulk_or_null(directory.map(Directory::to_member).as_deref());
            Ok(())
        }
        (b"list", &[first]) => list(data, reply, *databases, cursor(first)?),
        (b"read", &[part, rank, count]) => {
            let number = |word| at_least(word, 0, MUST_BE_POSITIVE).map(|number| number as usize);
            read(data, reply, part, number(rank)?, number(count)?);
            Ok(())
        }
        _ => Err(CommandError::unknown_subcommand(arguments)),
    }
}

/// LIST cursor: the sets whose own key (not an alias) is on this node, and the open parts that the node has.
/// Replies with three elements: the next cursor, 0 at the end; for each set the number of its database, its
/// key, and its directory; for each part its key and its number of members.
fn list(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    databases: Databases,
    first: u64,
) -> CommandResult {
    let selected = data.database();
    let mut next = u16::try_from(first).map_err(|_| CommandError::InvalidCursor)?;
    let mut sets: Vec<[Vec<u8>; 3]> = Vec::new();
    let mut parts: Vec<[Vec<u8>; 2]> = Vec::new();
    while sets.len() + parts.len() < LISTED_AT_ONCE
        && let Some(slot) = SlotId::new(next)
    {
        let mut began_here = BTreeMap::new();
        data.select(DatabaseId::PARTS);
        data.visit(slot, |keys| {
            keys.for_each(|key, value, _| {
                if let Some(part) = part_key_of(key) {
                    let members = match keys.peek(&part, NEVER) {
                        Some(ValueRef::SortedSet(set)) => set.len(),
                        _ => 0,
                    };
                    parts.push([part, members.to_string().into_bytes()]);
                } else if let (Some(id), ValueRef::String(StringRef::Int(count))) =
                    (SetId::for_set_key(key), value)
                {
                    began_here.insert(id, Directory { id, parts: count as usize, is_alias: false });
                }
            });
        });
        for database in (0..databases.count).filter_map(|number| u8::try_from(number).ok()) {
            if began_here.is_empty() {
                break;
            }
            data.select(DatabaseId(database));
            // Sets that no key refers to are not listed, because they were deleted and their parts will be
            // deleted, too.
            data.visit(slot, |keys| {
                for_each_name(keys, |id, name| {
                    if let Some(directory) = began_here.remove(&id) {
                        sets.push([database.to_string().into_bytes(), name.to_vec(), directory.to_member()]);
                    }
                });
            });
        }
        next += 1;
    }
    data.select(selected);
    reply.array(3);
    reply.bulk_integer(SlotId::new(next).map_or(0, |slot| slot.number().into()));
    reply.array(3 * sets.len());
    sets.iter().flatten().for_each(|word| reply.bulk(word));
    reply.array(2 * parts.len());
    parts.iter().flatten().for_each(|word| reply.bulk(word));
    Ok(())
}

/// READ part rank count: members of a part from `rank` on, as the score-member pairs that HF.PART FILL takes.
fn read(data: &mut LockedSlots<'_>, reply: &mut ReplyWriter<'_>, part: &[u8], rank: usize, count: usize) {
    let selected = data.database();
    data.select(DatabaseId::PARTS);
    data.visit(SlotId::from_key(part), |keys| match keys.peek(part, NEVER) {
        Some(ValueRef::SortedSet(set)) if rank < set.len() => {
            let shown = count.min(set.len() - rank);
            reply.array(2 * shown);
            for (member, score) in set.iter_from(rank).take(shown) {
                reply.bulk(&score_to_bytes(score));
                reply.bulk(member);
            }
        }
        _ => reply.array(0),
    });
    data.select(selected);
}

/// HF.PART FILL open-key step: restores the members of a part. `open_key` is the key which marks that the
/// part may be used. Commands of clients are refused until the last step.
///
/// * `BEGIN`: removes what an interrupted import has left. A part that is in use stays as it is.
/// * `ADD score member [score member …]`
/// * `OPEN count`: lets the part be used, if it has this many members.
pub fn fill(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    open_key: &[u8],
    step: &[&[u8]],
    rng: &mut Rng,
) -> CommandResult {
    let refused = |text: String| Err(CommandError::Text(text.into()));
    let part = part_key_of(open_key).ok_or(CommandError::Syntax)?;
    let is_open = data.peek(open_key).is_some();
    let members = match data.peek(&part) {
        Some(ValueRef::SortedSet(set)) => set.len(),
        _ => 0,
    };
    match step {
        [name] if is(name, "BEGIN") => {
            if is_open {
                return refused("BUSYKEY The part exists already.".to_owned());
            }
            delete(data, &[open_key, &part])?;
        }
        [name, pairs @ ..] if is(name, "ADD") => {
            if is_open {
                return refused(
                    "ERR the part is in use: members from a backup cannot be added to it".to_owned(),
                );
            }
            let entries: Option<SmallList<(f64, Bin<'_>)>> = pairs
                .chunks(2)
                .map(|pair| match *pair {
                    [score, member] => split_score(score).map(|(score, _)| (stored(score), member.into())),
                    _ => None,
                })
                .collect();
            let entries = entries.filter(|entries| !entries.is_empty()).ok_or(CommandError::Syntax)?;
            data.mutate(&Mutation::SortedSetAdd { key: (&part[..]).into(), entries })?;
        }
        // A repeated OPEN skips the count check, because clients may have changed the part since.
        [name, _] if is(name, "OPEN") && is_open => {}
        [name, expected] if is(name, "OPEN") => {
            if at_least(expected, 0, MUST_BE_POSITIVE)? != members as u64 {
                return refused(format!(
                    "ERR the part has {members} members now, which is not the expected number: import the \
                     part again"
                ));
            }
            data.mutate(&Mutation::SetInteger { key: open_key.into(), value: new_opening(rng) })?;
        }
        _ => return Err(CommandError::Syntax),
    }
    reply.ok();
    Ok(())
}

/// HF.PART CLOSE open-key opening: deletes a part's members and its `open:` key, if that key's value is
/// `opening`; a missing key counts as 0. Replies with 1 or 0. The requesting node may resend this when a
/// connection breaks, and the first request may still run much later. The comparison keeps such a late
/// request from deleting a part that was restored from a backup meanwhile.
pub fn close(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    open_key: &[u8],
    opening: &[u8],
) -> CommandResult {
    let part = part_key_of(open_key).ok_or(CommandError::Syntax)?;
    let present = match data.peek(open_key) {
        Some(ValueRef::String(StringRef::Int(opening))) => opening,
        _ => 0,
    };
    let is_meant = integer(opening)? == present;
    if is_meant {
        delete(data, &[open_key, &part])?;
    }
    reply.integer(is_meant.into());
    Ok(())
}

/// Deletes each of `keys` that exists.
pub fn delete(data: &mut LockedSlots<'_>, keys: &[&[u8]]) -> Result<(), Refusal> {
    for &key in keys {
        if data.peek(key).is_some() {
            data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
        }
    }
    Ok(())
}
