//! HF.PART: the command with which nodes ask each other about the parts of partitioned sorted sets, where no
//! ordinary command fits. `partitioned_set.rs` defines the names of the keys.

use std::collections::BTreeSet;

use holdfast_commands::context::{CommandResult, DataContext, TypedValues};
use holdfast_commands::databases::Databases;
use holdfast_commands::partitioned_set::{
    DIRECTORY_SCORE, Directory, PART_COUNT, SetId, for_each_name, open_key_of,
};
use holdfast_commands::sorted_sets::remove::remove_ranks;
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::mutation::{DeleteReason, Mutation, SmallList};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::SortedSet;

use super::part_restore::{close, delete, fill, zparts};
use super::place::{Place, score_to_bytes, split_score};
use crate::call::Call;
use crate::platform::sabotage::{self, Switch};

/// Maximum size of a part's reply, in bytes. Only the reply to a read can be that long.
pub const REPLY_BYTES_MAX: usize = 8 << 20;

const _: () =
    assert!(REPLY_BYTES_MAX * PART_COUNT <= 512 << 20, "one node has the replies of all parts in memory");

/// Runs the commands that need only this node's parts.
///
/// # Errors
/// The command's own error. [`CommandError::Partitioned`] for any other command.
pub fn run(id: CommandId, context: &mut DataContext<'_, '_>) -> CommandResult {
    match id {
        CommandId::HfPart | CommandId::HfZparts if is(context.arguments[1], "HELP") => {
            help::reply(&mut context.reply, context.arguments);
            Ok(())
        }
        CommandId::HfPart => part(context),
        CommandId::HfZparts => zparts(context),
        _ => Err(CommandError::Partitioned),
    }
}

/// Checks another node's request, and returns the output limit for its reply, in bytes. The limit for clients
/// would cut the reply short; instead `part_server.rs` refuses a reply that reaches this limit.
///
/// # Errors
/// When a part is not open, or is migrating to this node.
pub fn check_request(data: &LockedSlots<'_>, call: &Call<'_>) -> CommandResult<usize> {
    if data.has_arriving() {
        // One of the slots is still migrating here. A command for that slot alone would have waited.
        return Err(CommandError::TryAgain);
    }
    call.keys().try_for_each(|key| check_open(data, key))?;
    Ok(REPLY_BYTES_MAX + 1)
}

/// HF.PART: dispatches to the subcommands below. The first argument of each is its key.
fn part(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, databases, rng } = context;
    if data.database() != DatabaseId::PARTS {
        return Err(CommandError::Text("ERR HF.PART is for the nodes of a cluster, not for clients".into()));
    }
    if super::joint_parts::answer(data, reply, arguments)? {
        return Ok(());
    }
    let key = arguments[2];
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[3..]) {
        (b"range", &[low, high, direction, skip, limit]) => {
            let skip = count(skip)?;
            let limit = count(limit)?;
            range(
                data.sorted_set(key)?,
                reply,
                (place(low)?, place(high)?),
                is(direction, "DOWN"),
                skip,
                limit,
            );
            Ok(())
        }
        (b"ranks", places) => ranks(data.sorted_set(key)?, reply, places),
        (b"nth", ranks) => nth(data.sorted_set(key)?, reply, ranks),
        (b"take", members) => take(data, reply, key, members),
        (b"remove", &[low, high]) => {
            let low = place(low)?;
            let high = place(high)?;
            let ranks = data.sorted_set(key)?.map_or(0..0, |set| low.rank(set)..high.rank(set));
            let ranks = ranks.start..ranks.end.max(ranks.start);
            remove_ranks(data, key, ranks.clone())?;
            reply.count(ranks.len());
            Ok(())
        }
        (b"create", &[database, directory]) => create(data, reply, key, database, directory, *databases),
        (b"fill", step) => fill(data, reply, key, step, rng),
        (b"close", &[opening]) => close(data, reply, key, opening),
        (b"find", &[database]) => find(data, reply, key, database, *databases),
        (b"ended", _) => ended(data, reply, &arguments[2..], *databases),
        (b"forget", _) => forget(data, reply, &arguments[2..], *databases),
        _ => Err(CommandError::unknown_subcommand(arguments)),
    }
}

fn place(word: &[u8]) -> CommandResult<Place<'_>> {
    Place::from_word(word).ok_or(CommandError::Syntax)
}

fn count(word: &[u8]) -> CommandResult<usize> {
    usize::try_from(integer(word)?).map_err(|_| CommandError::OutOfRange)
}

/// RANGE key low high UP|DOWN skip limit: the members between two places, in the order of reading. Replies
/// with the number of members before the first place, the number of members between the places, and some of
/// the latter with their scores.
fn range(
    set: Option<&SortedSet>,
    reply: &mut ReplyWriter<'_>,
    (low, high): (Place<'_>, Place<'_>),
    down: bool,
    skip: usize,
    limit: usize,
) {
    let Some(set) = set else {
        reply.array(2);
        reply.count(0);
        reply.count(0);
        return;
    };
    let start = low.rank(set);
    let ranks = start..high.rank(set).max(start);
    let shown = ranks.len().saturating_sub(skip).min(limit);
    reply.array(2 + 2 * shown);
    reply.count(if down { set.len() - ranks.end } else { ranks.start });
    reply.count(ranks.len());
    let show = |(member, score): (&[u8], f64)| {
        reply.bulk(member);
        reply.bulk(&score_to_bytes(score));
    };
    if shown == 0 {
    } else if down {
        set.iter_rev_from(ranks.end - 1 - skip).take(shown).for_each(show);
    } else {
        set.iter_from(ranks.start + skip).take(shown).for_each(show);
    }
}

/// `RANKS key place [place …]`: the number of members, then for each place how many are before it.
fn ranks(set: Option<&SortedSet>, reply: &mut ReplyWriter<'_>, places: &[&[u8]]) -> CommandResult {
    let places = places.iter().map(|word| place(word)).collect::<CommandResult<Vec<_>>>()?;
    reply.array(places.len() + 1);
    reply.count(set.map_or(0, SortedSet::len));
    places.into_iter().for_each(|place| reply.count(set.map_or(0, |set| place.rank(set))));
    Ok(())
}

/// `NTH key rank [rank …]`: the members with these ranks and their scores. Ranks that do not exist are left
/// out.
fn nth(set: Option<&SortedSet>, reply: &mut ReplyWriter<'_>, ranks: &[&[u8]]) -> CommandResult {
    let ranks = ranks.iter().map(|rank| count(rank)).collect::<CommandResult<Vec<_>>>()?;
    let found: Vec<_> = ranks.into_iter().filter_map(|rank| set?.nth(rank)).collect();
    reply.array(2 * found.len());
    for (member, score) in found {
        reply.bulk(member);
        reply.bulk(&score_to_bytes(score));
    }
    Ok(())
}

/// `TAKE key member score [member score …]`: removes the members that still have these scores. Replies with 1
/// or 0 for each.
fn take(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    members: &[&[u8]],
) -> CommandResult {
    let set = data.sorted_set(key)?;
    let is_there = |pair: &[&[u8]; 2]| {
        let score = split_score(pair[1]).map(|(score, _)| score);
        score.is_some() && set.is_some_and(|set| set.score(pair[0]) == score)
    };
    let pairs = members.as_chunks::<2>().0.iter();
    let taken: Vec<bool> = pairs.clone().map(is_there).collect();
    let members: SmallList<_> =
        pairs.zip(&taken).filter(|(_, taken)| **taken).map(|(pair, _)| pair[0].into()).collect();
    if !members.is_empty() {
        data.mutate(&Mutation::SortedSetRemove { key: key.into(), members })?;
    }
    reply.array(taken.len());
    taken.into_iter().for_each(|taken| reply.integer(taken.into()));
    Ok(())
}

/// CREATE key database directory: stores the directory at a client's key, if that key does not exist.
/// Idempotent.
fn create(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    database: &[u8],
    member: &[u8],
    databases: Databases,
) -> CommandResult {
    let database = databases.parse_id(database)?;
    let slot = SlotId::from_key(key);
    let directory = Directory::for_member(member).ok_or(CommandError::Syntax)?;
    data.select(database);
    if data.keyspace(key).is_expired(key, data.now_ms()) {
        data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Expired })
            .inspect_err(|_| data.select(DatabaseId::PARTS))?;
    }
    let value = data.peek(key);
    let is_free = value.is_none();
    let is_done = Directory::from_value(value) == Some(directory);
    if !is_done && !directory.is_alias {
        // The `set:` key may exist already, after a restore or when the request is repeated.
        data.select(DatabaseId::PARTS);
        if data.peek(&directory.id.set_key(slot)).is_some() {
            let named = named_among(data, slot, &BTreeSet::from([directory.id]), databases);
            match named.is_empty() {
                // This error takes priority over "key exists", so that the caller does not delete the key to
                // make room for a set that it cannot get.
                false => {
                    return Err(CommandError::Text(
                        "BUSYKEY The set has another name. Another key already refers to it.".into(),
                    ));
                }
                // The old parts are being deleted. The requesting node retries until that is done.
                true if is_free => return Err(CommandError::TryAgain),
                true => {}
            }
        }
        data.select(database);
    }
    if is_free {
        let entries = SmallList::of(vec![(DIRECTORY_SCORE, member.into())]);
        data.mutate(&Mutation::SortedSetAdd { key: key.into(), entries })
            .inspect_err(|_| data.select(DatabaseId::PARTS))?;
    }
    data.select(DatabaseId::PARTS);
    if is_free && !directory.is_alias {
        let key = directory.id.set_key(slot);
        let value = directory.parts as i64;
        data.mutate(&Mutation::SetInteger { key: key.into(), value })?;
    }
    if is_free || is_done {
        reply.ok()
    } else {
        return Err(CommandError::Text("BUSYKEY Target key name already exists.".into()));
    }
    Ok(())
}

/// `FIND key database`: returns the directory of parts that is stored at a client's key, or null if the key
/// holds none.
fn find(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    key: &[u8],
    database: &[u8],
    databases: Databases,
) -> CommandResult {
    data.select(databases.parse_id(database)?);
    let directory = Directory::from_value(data.peek(key));
    data.select(DatabaseId::PARTS);
    reply.bulk_or_null(directory.map(Directory::to_member).as_deref());
    Ok(())
}

/// `ENDED key [key …]`: the arguments are `set:` keys of this slot. For each key, the reply is 1 if no client
/// key names that set any more, and 0 otherwise. Several results form an array. The reply is sent only when
/// no failover can undo it. After a 1, no key can name the set again until its `set:` key is deleted, which
/// is done last (see `create`).
fn ended(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    keys: &[&[u8]],
    databases: Databases,
) -> CommandResult {
    let ended = have_ended(data, keys, databases)?;
    if ended.len() > 1 {
        reply.array(ended.len());
    }
    ended.into_iter().for_each(|ended| reply.integer(ended.into()));
    Ok(())
}

/// `FORGET key [key …]`: deletes each of these `set:` keys whose set has ended. The command checks again that
/// the set has ended, so a late request does not harm a set that was restored in the meantime.
fn forget(
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    keys: &[&[u8]],
    databases: Databases,
) -> CommandResult {
    let ended = have_ended(data, keys, databases)?;
    let ended = keys.iter().zip(ended).filter(|(_, ended)| *ended).map(|(key, _)| *key);
    delete(data, &ended.collect::<Vec<_>>())?;
    reply.ok();
    Ok(())
}

/// For each `set:` key of one slot, whether its set has ended: no client key names it any more.
fn have_ended(data: &mut LockedSlots<'_>, keys: &[&[u8]], databases: Databases) -> CommandResult<Vec<bool>> {
    let ids = keys.iter().map(|key| SetId::for_set_key(key).ok_or(CommandError::Syntax));
    let ids = ids.collect::<CommandResult<Vec<SetId>>>()?;
    let named = named_among(data, SlotId::from_key(keys[0]), &ids.iter().copied().collect(), databases);
    Ok(ids.iter().map(|id| !named.contains(id)).collect())
}

/// Filters the given sets down to those that a client key in `slot` still names. Scans the slot once.
fn named_among(
    data: &mut LockedSlots<'_>,
    slot: SlotId,
    ids: &BTreeSet<SetId>,
    databases: Databases,
) -> BTreeSet<SetId> {
    let mut named: BTreeSet<SetId> = BTreeSet::new();
    for database in (0..databases.count).filter_map(|number| u8::try_from(number).ok()) {
        data.select(DatabaseId(database));
        data.visit(slot, |keys| for_each_name(keys, |id, _| named.extend(ids.get(&id))));
    }
    data.select(DatabaseId::PARTS);
    named
}

/// Refuses a command for a part that is not open. A part is not open if its set was deleted, was never
/// completely created, or has lost a shard. `key` is the command's key.
///
/// # Errors
/// When the part is not open. The text is worded for clients, because it is passed on to them.
fn check_open(data: &LockedSlots<'_>, key: &[u8]) -> CommandResult {
    const NEVER: u64 = 0;
    let is_missing = |open_key: &[u8]| {
        !data.keyspace(key).contains(open_key, NEVER) && !sabotage::is_on(Switch::StaleDirectory)
    };
    match open_key_of(key) {
        Some(open_key) if is_missing(&open_key) => Err(CommandError::Text(
            "ERR parts of this partitioned sorted set are missing: it was deleted under its first name, HF.ZPARTITION was interrupted, or a shard was lost".into(),
        )),
        _ => Ok(()),
    }
}
