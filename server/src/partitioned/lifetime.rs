//! Creates partitioned sorted sets, and deletes the parts of sets that have ended. HF.ZPARTITION stores a
//! directory of the parts at a key, and then opens the parts. The set ends when no key of its slot holds the
//! directory any more, whether DEL, expiry, FLUSHALL or an overwrite removed it. A worker notices that the
//! set has ended, and deletes the parts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use holdfast_cluster::gossip::view::Owner;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::partitioned_set::{Directory, SetId, for_each_name, new_opening};
use holdfast_ids::{DatabaseId, SlotId};
use holdfast_protocol::command_table::CommandError;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::resp::Answer;
use holdfast_storage::slots::{MigrationPhase, Slot};
use holdfast_storage::types::{StringRef, ValueRef};

use super::ask::{Ask, Masters};
use super::commands::check_length;
use super::coordinator::{Caller, Coordinator};
use crate::admin::context::Next;
use crate::client::session::Session;
use crate::node::Node;
use crate::platform;

/// Time between two searches for sets that have ended.
const SEARCH_MS: u64 = 1000;
/// The pause after a search is at least this many times the search's duration.
const SEARCH_SHARE: u64 = 20;
/// Number of keys after which the search lets the worker serve its clients.
const KEYS_PER_TURN: usize = 1000;
/// Maximum number of sets in one HF.PART ENDED request.
const SETS_AT_ONCE: usize = 500;

/// Checks that this node supports creating partitioned sets.
///
/// # Errors
/// Without a cluster.
pub(super) fn check_support(node: &Node) -> CommandResult {
    match node.cluster {
        Some(_) => Ok(()),
        None => Err(CommandError::text(
            "ERR a partitioned sorted set is spread over a cluster: it needs cluster-enabled yes",
        )),
    }
}

/// `HF.ZPARTITION key [ALIAS name]`: makes the key a partitioned sorted set, or an alias of the set at
/// `name`. The answer comes when the set can be used.
///
/// # Errors
/// When the key exists, when a name is too long, or without a cluster.
pub fn create(
    node: &Arc<Node>,
    session: &Session,
    context: &mut DataContext<'_, '_>,
    coordinator: &Rc<Coordinator>,
) -> CommandResult<Next> {
    check_length(context.arguments)?;
    check_support(node)?;
    let DataContext { arguments, data, rng, .. } = context;
    let (key, name) = match arguments[1..] {
        [key] => (key.to_vec(), None),
        [key, option, name] if is(option, "ALIAS") => (key.to_vec(), Some(name.to_vec())),
        _ => return Err(CommandError::Syntax),
    };
    if data.touch(&key).is_some() {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let database = data.database();
    let id = SetId(rng.u128(..));
    let masters = Caller::new(node.clone(), coordinator.clone());
    Ok(Next::ok_later(session.protocol, async move {
        match name {
            None => create_set(&masters, database, &key, Directory::new(id)).await,
            Some(name) => create_alias(&masters, database, &key, &name).await,
        }
    }))
}

/// Creates a partitioned set: stores the directory of its parts at the key, if the key does not exist, and
/// opens the parts.
pub(super) async fn create_set(
    masters: &impl Masters,
    database: DatabaseId,
    key: &[u8],
    directory: Directory,
) -> CommandResult {
    name_set(masters, database, key, directory).await?;
    open_parts(masters, directory).await.map_err(|error| {
        let text =
            format!("ERR not all parts of the set could be opened: delete the key, and try again. {error}");
        CommandError::Text(text.into())
    })?;
    check_name(masters, database, key, directory).await
}

/// Opens all parts, so that commands may use them.
pub(super) async fn open_parts(masters: &impl Masters, directory: Directory) -> CommandResult {
    let opening = new_opening(&mut platform::rng()).to_string();
    let open = |part| {
        let open_key = directory.open_key(part);
        Ask::creating(directory.slot(part), &[b"SET", &open_key[..], opening.as_bytes()])
    };
    masters.ask_all((0..directory.parts).map(open).collect()).await.map(|_| ())
}

/// Checks that the key still refers to this set. Call this after the set's parts have been changed.
pub(super) async fn check_name(
    masters: &impl Masters,
    database: DatabaseId,
    key: &[u8],
    directory: Directory,
) -> CommandResult {
    if find(masters, database, key).await? == Some(directory) {
        return Ok(());
    }
    // If the key was deleted in the meantime, clean up the parts that were opened after the deletion.
    match delete_if_ended(masters, SlotId::from_key(key), &[directory]).await? {
        0 => Ok(()),
        _ => Err(CommandError::text("ERR the key was deleted or overwritten meanwhile")),
    }
}

async fn create_alias(
    masters: &impl Masters,
    database: DatabaseId,
    key: &[u8],
    name: &[u8],
) -> CommandResult {
    let found = find(masters, database, name).await?;
    let directory =
        found.ok_or_else(|| CommandError::text("ERR the key after ALIAS is not a partitioned sorted set"))?;
    name_set(masters, database, key, Directory { is_alias: true, ..directory }).await
}

/// Stores the directory of a set's parts at the key, if the key does not exist.
pub(super) async fn name_set(
    masters: &impl Masters,
    database: DatabaseId,
    key: &[u8],
    directory: Directory,
) -> CommandResult {
    let database = database.0.to_string();
    let member = directory.to_member();
    let args = [b"HF.PART", &b"CREATE"[..], key, database.as_bytes(), &member];
    masters.ask_one(Ask::creating(SlotId::from_key(key), &args)).await.map(|_| ())
}

async fn find(masters: &impl Masters, database: DatabaseId, key: &[u8]) -> CommandResult<Option<Directory>> {
    let database = database.0.to_string();
    let args = [b"HF.PART", &b"FIND"[..], key, database.as_bytes()];
    Ok(match masters.ask_one(Ask::repeatable(SlotId::from_key(key), &args)).await? {
        Answer::Bulk(member) => Directory::for_member(&member),
        _ => None,
    })
}

/// Deletes parts and closes them to commands. A request on a broken connection may run much later, after the
/// parts were restored from a backup. So each request carries the current value of the part's `open:` key,
/// which changes whenever the part is reopened.
pub(super) async fn close_parts(
    masters: &impl Masters,
    directory: Directory,
    parts: Range<usize>,
) -> CommandResult {
    let keys: Vec<(SlotId, Vec<u8>)> =
        parts.map(|part| (directory.slot(part), directory.open_key(part))).collect();
    let read = keys.iter().map(|(slot, open_key)| Ask::repeatable(*slot, &[b"GET", &open_key[..]]));
    let openings = masters.ask_all(read.collect()).await?;
    let close = keys.iter().zip(&openings).map(|((slot, open_key), opening)| {
        let opening: &[u8] = match opening {
            Answer::Bulk(number) => number,
            _ => b"0",
        };
        let close: [&[u8]; 4] = [b"HF.PART", b"CLOSE", open_key, opening];
        Ask::repeatable(*slot, &close)
    });
    masters.ask_all(close.collect()).await.map(drop)
}

/// Deletes the parts of sets that have ended. Runs for as long as the node.
pub async fn delete_ended_sets(node: Arc<Node>, coordinator: Rc<Coordinator>) {
    let mut names = Names::default();
    let mut pause_ms = SEARCH_MS;
    loop {
        platform::sleep_ms(pause_ms).await;
        let began_ms = platform::monotonic_ms();
        let ended = ended_sets(&node, &mut names).await;
        pause_ms = SEARCH_MS.max(SEARCH_SHARE * platform::monotonic_ms().saturating_sub(began_ms));
        for (slot, sets) in &ended {
            for sets in sets.chunks(SETS_AT_ONCE) {
                let masters = Caller::new(node.clone(), coordinator.clone());
                match delete_if_ended(&masters, *slot, sets).await {
                    Ok(count) => tracing::debug!(%slot, count, "partitioned sorted sets were deleted"),
                    Err(error) => {
                        tracing::info!(%slot, %error, "could not remove all parts of deleted partitioned sorted sets; will retry");
                    }
                }
            }
        }
    }
}

/// Finds which of `sets` no key refers to any more, and deletes their parts. All of them were created in
/// `slot`. Returns the number of deleted sets.
pub(super) async fn delete_if_ended(
    masters: &impl Masters,
    slot: SlotId,
    sets: &[Directory],
) -> CommandResult<usize> {
    let set_keys: Vec<Vec<u8>> = sets.iter().map(|set| set.id.set_key(slot)).collect();
    let mut args = vec![&b"HF.PART"[..], b"ENDED"];
    args.extend(set_keys.iter().map(Vec::as_slice));
    // This node cannot tell from its own data whether a set has ended, because a failover may bring the set's
    // key back. The slot's master answers only when no failover can do that any more. The master scans the
    // whole slot, so one request covers all sets.
    let answers = match masters.ask_one(Ask::repeatable(slot, &args)).await? {
        Answer::Array(answers) => answers,
        answer => vec![answer],
    };
    let mut deleted = Vec::new();
    let mut closed = Ok(());
    for ((set, set_key), answer) in sets.iter().zip(&set_keys).zip(answers) {
        if answer == Answer::Integer(1) {
            closed = close_parts(masters, *set, 0..set.parts).await;
            if closed.is_err() {
                break;
            }
            deleted.push(&set_key[..]);
        }
    }
    if !deleted.is_empty() {
        let forget = [&[&b"HF.PART"[..], b"FORGET"], &deleted[..]].concat();
        masters.ask_one(Ask::repeatable(slot, &forget)).await?;
    }
    closed.map(|()| deleted.len())
}

/// For each set, the key in which its directory was seen last.
type Names = BTreeMap<SetId, (DatabaseId, Box<[u8]>)>;

/// The sets that no key names any more, grouped by the slot in which they were created. Searches only this
/// master's slots.
async fn ended_sets(node: &Node, names: &mut Names) -> Vec<(SlotId, Vec<Directory>)> {
    let slots = node.store.slots();
    let mut ended = Vec::new();
    let mut searched = 0;
    if slots.counts_of(DatabaseId::PARTS).0 == 0 || node.is_replica() || slots.refuses_writes() {
        return ended;
    }
    let view = node.cluster.as_ref().map(|cluster| cluster.view());
    for id in
        SlotId::all().filter(|id| view.as_ref().is_none_or(|view| matches!(view.owner(*id), Owner::Me(_))))
    {
        slots.with(id, |slot| {
            if slot.migration_phase() == MigrationPhase::None {
                let (sets, keys) = ended_in(slot, names);
                ended.extend(Some((id, sets)).filter(|(_, sets)| !sets.is_empty()));
                searched += keys;
            }
        });
        if searched >= KEYS_PER_TURN {
            searched = 0;
            tokio::task::yield_now().await;
        }
    }
    ended
}

/// Returns the sets of one slot that no key refers to any more, and the number of keys that were searched.
fn ended_in(slot: &Slot, names: &mut Names) -> (Vec<Directory>, usize) {
    const NEVER: u64 = 0;
    // The sets that their last known key no longer refers to, each with its number of parts.
    let mut left: BTreeMap<SetId, usize> = BTreeMap::new();
    let mut searched = slot.keyspace(DatabaseId::PARTS).len();
    slot.keyspace(DatabaseId::PARTS).for_each(|key, value, _| {
        let (Some(id), ValueRef::String(StringRef::Int(parts))) = (SetId::for_set_key(key), value) else {
            return;
        };
        let is_named = names
            .get(&id)
            .is_some_and(|(database, name)| id.is_named_by(slot.keyspace(*database).peek(name, NEVER)));
        if !is_named {
            left.insert(id, parts as usize);
        }
    });
    if left.is_empty() {
        return (Vec::new(), searched);
    }
    // These sets' keys may have been renamed. One scan of the slot finds all their new names.
    for (database, keys) in slot.databases().filter(|(database, _)| database.is_selectable()) {
        searched += keys.len();
        for_each_name(keys, |id, key| {
            if left.remove(&id).is_some() {
                names.insert(id, (database, key.into()));
            }
        });
    }
    left.keys().for_each(|id| drop(names.remove(id)));
    (left.into_iter().map(|(id, parts)| Directory { id, parts, is_alias: false }).collect(), searched)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    use holdfast_commands::partitioned_set::DIRECTORY_SCORE;
    use holdfast_storage::mutation::{Mutation, SmallList};
    use holdfast_storage::slots::Scratch;

    use super::*;
    use crate::node::testing::{TestNode, block_on};

    /// A node with many keys in one slot, among them the names of partitioned sets. The first set has no name
    /// any more.
    fn crowded_slot(sets: usize) -> (TestNode, SlotId) {
        let (test, slot, mut scratch) = (TestNode::standalone(), SlotId::from_key(b"t"), Scratch::default());
        let mut data = test.node.store.lock(&[slot], platform::wall_clock_ms(), &mut scratch);
        for number in 0..100_000 {
            let key = format!("{{t}}{number}").into_bytes();
            data.mutate(&Mutation::SetInteger { key: key.into(), value: 1 }).unwrap();
        }
        for number in 0..sets {
            let directory = Directory::new(SetId(number as u128));
            if number > 0 {
                let key = format!("{{t}}set{number}").into_bytes();
                let entries = SmallList::one((DIRECTORY_SCORE, directory.to_member().into()));
                data.mutate(&Mutation::SortedSetAdd { key: key.into(), entries }).unwrap();
            }
            data.select(DatabaseId::PARTS);
            let (key, value) = (directory.id.set_key(slot), directory.parts as i64);
            data.mutate(&Mutation::SetInteger { key: key.into(), value }).unwrap();
            data.select(DatabaseId::ZERO);
        }
        data.commit().expect("the log takes it");
        (test, slot)
    }

    #[test]
    fn one_search_finds_all_sets_that_were_renamed() {
        const SETS: usize = 300;
        let (test, slot) = crowded_slot(SETS);
        let mut names = Names::default();
        let (ended, _) = test.node.store.slots().with(slot, |slot| ended_in(slot, &mut names));
        assert_eq!((ended, names.len()), (vec![Directory::new(SetId(0))], SETS - 1));
    }

    #[test]
    fn clients_get_their_turn_while_many_parts_are_searched() {
        let cluster = TestNode::cluster();
        let mut client = cluster.client();
        client.session.select(DatabaseId::PARTS);
        (0..2 * KEYS_PER_TURN).for_each(|number| assert_eq!(client.call(&format!("SET k{number} 1")), "OK"));
        let mut names = Names::default();
        let mut search = pin!(ended_sets(&cluster.node, &mut names));
        let is_interrupted =
            block_on(poll_fn(|context| Poll::Ready(search.as_mut().poll(context).is_pending())));
        assert!(is_interrupted);
        assert!(block_on(search).is_empty());
    }

    #[test]
    fn clients_get_their_turn_while_the_name_of_a_set_is_searched() {
        let (cluster, slot) = (TestNode::cluster(), SlotId::from_key(b"t"));
        let mut client = cluster.client();
        (0..KEYS_PER_TURN).for_each(|number| assert_eq!(client.call(&format!("SET {{t}}{number} 1")), "OK"));
        client.session.select(DatabaseId::PARTS);
        let set_key = String::from_utf8(SetId(1).set_key(slot)).expect("text");
        assert_eq!(client.call(&format!("SET {set_key} 60")), "OK");
        let mut names = Names::default();
        let mut search = pin!(ended_sets(&cluster.node, &mut names));
        let is_interrupted =
            block_on(poll_fn(|context| Poll::Ready(search.as_mut().poll(context).is_pending())));
        assert!(is_interrupted);
        assert_eq!(block_on(search), [(slot, vec![Directory::new(SetId(1))])]);
    }
}
