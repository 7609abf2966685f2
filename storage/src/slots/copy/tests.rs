//! Tests of copies that are made while the slot changes.

use super::keys::LARGE_BYTES;
use super::*;
use crate::apply::apply;
use crate::mutation::{Bin, DeleteReason, Expiry, ListEnd, SmallList};
use crate::types::ValueRef;
use crate::types::extension_types::journal;
use crate::types::stream::{Stream, StreamId};

const LARGE: [&str; 7] = ["hash", "set", "zset", "list", "text", "stream", "journal"];
const FIRST: DatabaseId = DatabaseId::ZERO;

fn bytes(text: impl Into<String>) -> std::borrow::Cow<'static, [u8]> {
    text.into().into_bytes().into()
}

pub(crate) fn filled() -> Keyspace {
    let mut keys = Keyspace::default();
    let mut put = |mutation: Mutation<'_>| {
        apply(&mut keys, &mutation).unwrap();
    };
    for number in 0..4_000u32 {
        let name = || bytes(format!("member {number:08}"));
        put(Mutation::HashSet {
            key: bytes("hash"),
            pairs: SmallList::of(vec![(name(), bytes(format!("value {number:020}")))]),
        });
        if number % 50 == 7 {
            let (key, fields) = (bytes("hash"), SmallList::one(name()));
            put(Mutation::FieldsExpireAt { key, at_ms: (number % 100).into(), fields });
        }
        put(Mutation::SetAdd {
            key: bytes("set"),
            members: SmallList::of(vec![bytes(format!("member {number:030}"))]),
        });
        put(Mutation::SortedSetAdd {
            key: bytes("zset"),
            entries: SmallList::of(vec![(f64::from(number / 3), name())]),
        });
        let values = vec![bytes(format!("element {number:020}"))];
        put(Mutation::ListPush { key: bytes("list"), end: ListEnd::Right, values: SmallList::of(values) });
        let fields = SmallList::of(vec![(bytes("field"), bytes(format!("value {number:020}")))]);
        put(Mutation::StreamAdd { key: bytes("stream"), id: entry_id(number.into()), fields });
    }
    for group in ["one", "two"] {
        let (key, group) = (bytes("stream"), bytes(group));
        put(Mutation::GroupSet { key, group, last_id: StreamId::MIN, entries_read: Some(0) });
    }
    (0..200).for_each(|number| put(journal::mutation(bytes("journal"), format!("+{number:0500}"))));
    let text = bytes("0123456789".repeat(20_000));
    put(Mutation::SpliceString { key: bytes("text"), offset: 0, bytes: text });
    for number in 0..600 {
        let expiry = if number % 3 == 0 { Expiry::At(number + 1) } else { Expiry::Clear };
        put(Mutation::SetString { key: bytes(format!("small {number}")), value: bytes("value"), expiry });
    }
    for key in LARGE {
        assert!(keys.entry_and_size(key.as_bytes()).unwrap().1 > LARGE_BYTES, "{key}");
    }
    keys
}

fn entry_id(number: u64) -> StreamId {
    StreamId { ms: 1 + number / 3, seq: number % 3 }
}

fn any_of_stream(key: Bin<'static>, stream: &Stream, rng: &mut fastrand::Rng) -> Mutation<'static> {
    let last = stream.counters().last_id;
    let any = |rng: &mut fastrand::Rng| StreamId { ms: rng.u64(..=last.ms + 1), seq: rng.u64(..3) };
    let (group, consumer) = (bytes(*rng.choice(&["one", "two"]).unwrap()), bytes("consumer"));
    let read = stream.group(&group).map(|group| group.last_id());
    match rng.u32(..24) {
        0..8 => {
            let fields = SmallList::of(vec![(bytes("field"), bytes("new"))]);
            Mutation::StreamAdd { key, id: last.next().unwrap(), fields }
        }
        8..14 => Mutation::StreamDelete { key, ids: vec![any(rng), any(rng)] },
        14 => Mutation::StreamTrim { key, count: rng.u64(..=stream.len() as u64 / 3) },
        15 => Mutation::GroupSet { key, group, last_id: any(rng), entries_read: None },
        16..18 if read.is_some_and(|read| read < last) => {
            let upto = StreamId { ms: last.ms.min(read.unwrap().ms + 20), seq: 2 };
            Mutation::Deliver { key, group, consumer, at_ms: 7, upto, entries_read: None }
        }
        18 if read.is_some() => Mutation::Acknowledge { key, group, ids: vec![any(rng), any(rng)] },
        19 if read.is_some() && rng.bool() => Mutation::AcknowledgeBefore { key, group, first: any(rng) },
        20 if read.is_some() => Mutation::Release { key, group, entries: vec![(any(rng), 1), (any(rng), 2)] },
        21..24 if stream.idempotency().is_none() => {
            Mutation::IdempotencySet { key, duration_s: 1, names_max: 3 }
        }
        21..24 => {
            let name = bytes(rng.u8(..9).to_string());
            Mutation::IdempotencyAdd { key, producer: group, name, id: last, at_ms: 7 }
        }
        _ => Mutation::GroupDelete { key, group },
    }
}

/// A random mutation that a command could make in the current state of the keys.
pub(crate) fn any_mutation(keys: &Keyspace, rng: &mut fastrand::Rng, is_mild: bool) -> Mutation<'static> {
    let small = |rng: &mut fastrand::Rng| bytes(format!("small {}", rng.u32(..900)));
    let any = |rng: &mut fastrand::Rng| {
        if rng.bool() {
            bytes(*rng.choice(LARGE.iter()).unwrap())
        } else {
            bytes(format!("small {}", rng.u32(..900)))
        }
    };
    let member = |rng: &mut fastrand::Rng| bytes(format!("member {:08}", rng.u32(..5_000)));
    match rng.u32(..if is_mild { 20 } else { 27 }) {
        0..3 => Mutation::SetString { key: small(rng), value: bytes("new"), expiry: Expiry::Clear },
        3 => Mutation::Delete { key: small(rng), reason: DeleteReason::Command },
        4 => Mutation::ExpireAt { key: any(rng), at_ms: rng.u64(1..1_000_000) },
        5 => Mutation::Persist { key: any(rng) },
        20 => Mutation::Delete { key: any(rng), reason: DeleteReason::Command },
        21 => Mutation::SetString { key: any(rng), value: bytes("a string now"), expiry: Expiry::Keep },
        22..24 => {
            let (from, to) = (any(rng), any(rng));
            if keys.entry_and_size(&from).is_none() || from == to {
                return Mutation::Persist { key: from };
            }
            if rng.bool() { Mutation::Copy { from, to } } else { Mutation::Rename { from, to } }
        }
        24..27 => {
            // Moves a large value to the key of a small one; later mutations change it there.
            let (from, to) = (bytes(*rng.choice(LARGE.iter()).unwrap()), small(rng));
            if keys.entry_and_size(&from).is_none() {
                Mutation::Persist { key: from }
            } else {
                Mutation::Rename { from, to }
            }
        }
        _ => {
            // A mutation that fits the type that the key has now.
            let key = any(rng);
            match keys.entry_and_size(&key).map(|(entry, _)| entry.value()) {
                None if LARGE.iter().any(|large| large.as_bytes() == &*key) && rng.bool() => {
                    Mutation::JsonPut {
                        key,
                        place: bytes("[]"),
                        value: bytes(format!("[{}0]", "1000000,".repeat(20_000))),
                    }
                }
                None => Mutation::SetAdd { key, members: SmallList::of(vec![member(rng)]) },
                Some(ValueRef::Hash(_)) if rng.u32(..3) == 0 => {
                    let fields = SmallList::of(vec![member(rng), member(rng)]);
                    Mutation::FieldsExpireAt { key, at_ms: rng.u64(..3), fields }
                }
                Some(ValueRef::Hash(_)) if rng.bool() => {
                    Mutation::HashDelete { key, fields: SmallList::of(vec![member(rng)]) }
                }
                Some(ValueRef::Hash(_)) => {
                    Mutation::HashSet { key, pairs: SmallList::of(vec![(member(rng), bytes("x"))]) }
                }
                Some(ValueRef::Set(set)) => {
                    let members = vec![bytes(format!("member {:030}", rng.u32(..5_000)))];
                    let is_there = set.contains(&members[0]);
                    let members = SmallList::of(members);
                    if is_there {
                        Mutation::SetRemove { key, members }
                    } else {
                        Mutation::SetAdd { key, members }
                    }
                }
                Some(ValueRef::SortedSet(set)) if rng.u32(..4) == 0 => {
                    let start = rng.u64(..set.len() as u64);
                    Mutation::SortedSetRemoveRange { key, start, count: (set.len() as u64 - start).min(30) }
                }
                Some(ValueRef::SortedSet(_)) if rng.bool() => {
                    Mutation::SortedSetRemove { key, members: SmallList::of(vec![member(rng)]) }
                }
                Some(ValueRef::SortedSet(_)) => {
                    let score = f64::from(rng.u32(..2_000));
                    Mutation::SortedSetAdd { key, entries: SmallList::of(vec![(score, member(rng))]) }
                }
                Some(ValueRef::String(text)) => {
                    let offset = rng.u64(..text.len() as u64 + 100);
                    Mutation::SpliceString { key, offset, bytes: bytes("#".repeat(rng.usize(1..3_000))) }
                }
                Some(ValueRef::Json(json)) => {
                    let start = rng.u64(..=json.root().count() as u64);
                    Mutation::JsonSplice { key, place: bytes("[]"), start, removed: 0, values: bytes("[1]") }
                }
                Some(ValueRef::Extension(_)) => {
                    journal::mutation(key, if rng.bool() { "+line" } else { "-" })
                }
                Some(ValueRef::List(list)) => any_of_list(key, list.len() as u64, rng),
                Some(ValueRef::Stream(stream)) => any_of_stream(key, stream, rng),
            }
        }
    }
}

fn any_of_list(key: Bin<'static>, length: u64, rng: &mut fastrand::Rng) -> Mutation<'static> {
    let end = if rng.bool() { ListEnd::Left } else { ListEnd::Right };
    let value = bytes(format!("new {}", rng.u32(..9)));
    match rng.u32(..60) {
        0..15 => Mutation::ListPush { key, end, values: SmallList::of(vec![value.clone(), value]) },
        15..35 => Mutation::ListPop { key, end, count: rng.u64(1..=3.min(length)) },
        35 => Mutation::ListRemoveEqual { key, end, count: 3, value },
        36..50 => Mutation::ListSet { key, index: rng.u64(..length), value },
        50..54 => Mutation::ListInsert { key, index: rng.u64(..=length), value },
        54..59 => {
            let mut indexes: Vec<u64> = (0..3).map(|_| rng.u64(..length)).collect();
            indexes.sort_unstable();
            indexes.dedup();
            Mutation::ListRemove { key, indexes }
        }
        _ => {
            let start = rng.u64(..length);
            Mutation::ListTrim { key, start: start / 8, length: length - start / 4 }
        }
    }
}

/// A copy in progress, and the state that it must arrive at.
struct Copying {
    number: CopyNumber,
    digest: u64,
    length: usize,
    loaded: Keyspace,
    first_parts: usize,
}

impl Copying {
    fn begin(copies: &mut SlotCopies, keys: &Keyspace) -> Self {
        let (digest, length) = (keys.digest(), keys.len());
        Self {
            number: copies.begin([FIRST].into_iter()),
            digest,
            length,
            loaded: Keyspace::default(),
            first_parts: 0,
        }
    }

    /// Makes one step. Returns whether the copy is complete, and how many bytes this step copied.
    fn step(&mut self, copies: &mut SlotCopies, keys: &Keyspace) -> (bool, usize) {
        let mut copied = 0;
        let (loaded, first_parts) = (&mut self.loaded, &mut self.first_parts);
        let mut load =
            |_: DatabaseId, key: &[u8], expires_at_ms: Option<u64>, value: Bin<'_>, is_more: bool| {
                copied += value.len();
                *first_parts += usize::from(!is_more);
                loaded.load(key, &value, expires_at_ms, is_more).unwrap();
            };
        let stepped = copies.step(self.number, |_| keys, 4 << 10, &mut load).expect("the copy exists");
        if stepped.is_done {
            assert_eq!(
                (self.first_parts, self.loaded.len()),
                (self.length, self.length),
                "a key was copied twice or not at all"
            );
            assert_eq!(self.loaded.digest(), self.digest, "the copy differs from the slot at its start");
        }
        (stepped.is_done, copied)
    }
}

/// Copies the keys and changes them between the steps, while a second copy that began later is in progress,
/// too. Returns the most bytes that one step copied.
fn copy_while_changing(keys: &mut Keyspace, rng: &mut fastrand::Rng, changes: u32, is_mild: bool) -> usize {
    let (mut copies, mut most) = (SlotCopies::default(), 0);
    let mut running = vec![Copying::begin(&mut copies, keys)];
    let mut begins_in = Some(rng.u32(..40));
    while !running.is_empty() {
        for _ in 0..rng.u32(..=changes) {
            let mutation = any_mutation(keys, rng, is_mild);
            copies.save_before(FIRST, keys, &mutation).unwrap();
            apply(keys, &mutation).unwrap();
        }
        begins_in = match begins_in {
            Some(0) => {
                running.push(Copying::begin(&mut copies, keys));
                None
            }
            other => other.map(|steps| steps - 1),
        };
        let index = rng.usize(..running.len());
        let (is_done, copied) = running[index].step(&mut copies, keys);
        most = most.max(copied);
        if is_done {
            running.swap_remove(index);
        }
    }
    most
}

#[test]
fn a_copy_is_the_slot_as_of_its_beginning_despite_changes() {
    for seed in 0..12 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut keys = filled();
        copy_while_changing(&mut keys, &mut rng, 12, seed % 2 == 0);
        // Once more, beginning with the keys that the first run left.
        copy_while_changing(&mut keys, &mut rng, 3, false);
    }
}

#[test]
fn no_step_copies_much_more_than_its_budget() {
    let mut keys = filled();
    let most = copy_while_changing(&mut keys, &mut fastrand::Rng::with_seed(1), 0, true);
    assert!(most < 24 << 10, "{most} bytes in one step");
}

#[test]
fn a_slot_that_is_emptied_is_copied_anew() {
    let (mut keys, mut copies) = (filled(), SlotCopies::default());
    let copy = copies.begin([FIRST].into_iter());
    copies.save_before(FIRST, &mut keys, &Mutation::FlushSlot).unwrap();
    let anew = copies.begin([FIRST].into_iter());
    assert!(
        copies.step(copy, |_| &keys, 1, &mut |_, _, _, _, _| {}).is_none(),
        "an ended copy continued another one"
    );
    assert!(copies.step(anew, |_| &keys, 1, &mut |_, _, _, _, _| {}).is_some());
}

fn change(copies: &mut SlotCopies, keys: &mut Keyspace, mutation: &Mutation<'_>) {
    copies.save_before(FIRST, keys, mutation).unwrap();
    apply(keys, mutation).unwrap();
}

fn deletion(key: impl Into<String>) -> Mutation<'static> {
    Mutation::Delete { key: bytes(key), reason: DeleteReason::Command }
}

#[test]
fn a_copy_of_an_extension_type_counts_only_the_memory_that_changes_have_separated_from_it() {
    let (mut keys, mut copies) = (filled(), SlotCopies::default());
    let _copy = Copying::begin(&mut copies, &keys);
    (0..40).for_each(|_| change(&mut copies, &mut keys, &journal::mutation(bytes("journal"), "-")));
    let kept = copies.running[0].copy.kept_bytes();
    assert!((40 * 500..2 * 40 * 500).contains(&kept), "{kept}");
}

#[test]
fn a_copy_keeps_no_more_than_removals_free_and_emits_it_in_steps() {
    let (mut keys, mut copies) = (filled(), SlotCopies::default());
    let set = |key| Mutation::SetInteger { key: bytes(key), value: 1 };
    (0..20_000).for_each(|number| change(&mut copies, &mut keys, &set(format!("key {number}"))));
    let (mut copy, before) = (Copying::begin(&mut copies, &keys), keys.memory_bytes());
    let all = |width: usize| (0..3_990).map(|number| bytes(format!("member {number:0width$}"))).collect();
    let removals = [
        Mutation::HashDelete { key: bytes("hash"), fields: all(8) },
        Mutation::SetRemove { key: bytes("set"), members: all(30) },
        Mutation::SortedSetRemoveRange { key: bytes("zset"), start: 5, count: 3_990 },
        Mutation::ListTrim { key: bytes("list"), start: 2_000, length: 10 },
        Mutation::StreamTrim { key: bytes("stream"), count: 3_990 },
    ];
    let of_keys = (0..20_000).flat_map(|number| {
        [deletion(format!("key {number}")), set(format!("new {number}")), deletion(format!("new {number}"))]
    });
    removals.into_iter().chain(of_keys).for_each(|mutation| change(&mut copies, &mut keys, &mutation));
    let after = keys.memory_bytes() + copies.running[0].copy.kept_bytes();
    assert!(after.abs_diff(before) < before / 10, "{before} bytes have become {after}");
    while let (false, copied) = copy.step(&mut copies, &keys) {
        assert!(copied < 24 << 10, "{copied} bytes in one step");
    }
}

#[test]
fn a_value_that_leaves_ends_only_a_copy_that_gives_way() {
    for (key, is_ended) in [("hash", true), ("text", true), ("list", false), ("small 1", false)] {
        let (mut keys, mut copies) = (filled(), SlotCopies::default());
        let (mut firm, willing) = (Copying::begin(&mut copies, &keys), copies.begin([FIRST].into_iter()));
        copies.allow_cancel(willing);
        copies.release(FIRST, &mut keys, key.as_bytes());
        copies.save_before(FIRST, &mut keys, &deletion(key)).unwrap();
        assert_eq!(keys.digest(), firm.digest, "a copy has taken the value of {key}");
        keys.take(key.as_bytes());
        while !firm.step(&mut copies, &keys).0 {}
        assert_eq!(copies.are_running(), !is_ended, "{key}");
    }
}

#[test]
fn a_copy_that_may_give_way_does_not_keep_a_deleted_value() {
    let (mut keys, mut copies) = (Keyspace::default(), SlotCopies::default());
    change(
        &mut copies,
        &mut keys,
        &Mutation::SpliceString { key: b"long".into(), offset: 1 << 20, bytes: b"x".into() },
    );
    let [willing, other] = [(); 2].map(|()| copies.begin([FIRST].into_iter()));
    copies.allow_cancel(willing);
    change(&mut copies, &mut keys, &deletion("long"));
    assert!(copies.running.iter().map(|running| running.number).eq([other]));
}

#[test]
fn copies_stay_apart_when_their_numbers_wrap() {
    let mut copies = SlotCopies { last: u32::MAX - 1, ..SlotCopies::default() };
    let [before, after] = [(); 2].map(|()| copies.begin([FIRST].into_iter()));
    copies.end(after);
    assert!(copies.running.iter().map(|running| running.number).eq([before]));
}

#[test]
fn the_newest_copy_ends_when_all_keep_more_than_maxmemory() {
    let (mut keys, mut copies) = (filled(), SlotCopies::default());
    let ([oldest, _], bytes) = ([(); 2].map(|()| copies.begin([FIRST].into_iter())), keys.memory_bytes());
    change(&mut copies, &mut keys, &deletion("hash"));
    for (kept, maxmemory, left) in
        [(9 * bytes, 0, 2), (bytes, 1, 2), (2 * bytes, 2 * bytes, 2), (2 * bytes, bytes, 1)]
    {
        copies.limit_kept(kept, maxmemory);
        assert_eq!((copies.running.len(), copies.running[0].number), (left, oldest));
    }
}

#[test]
fn a_collection_created_in_place_of_an_emptied_one_is_not_copied() {
    let mut keys = filled();
    let mut copies = SlotCopies::default();
    let mut copy = Copying::begin(&mut copies, &keys);
    let all = |name: &str, width: usize| {
        (0..4_000).map(|number| bytes(format!("{name} {number:0width$}"))).collect()
    };
    let changes = [
        Mutation::HashDelete { key: bytes("hash"), fields: all("member", 8) },
        Mutation::HashSet { key: bytes("hash"), pairs: SmallList::of(vec![(bytes("new"), bytes("new"))]) },
        Mutation::SetRemove { key: bytes("set"), members: all("member", 30) },
        Mutation::HashSet { key: bytes("set"), pairs: SmallList::of(vec![(bytes("new"), bytes("new"))]) },
        Mutation::SortedSetRemove { key: bytes("zset"), members: all("member", 8) },
        Mutation::SortedSetAdd { key: bytes("zset"), entries: SmallList::of(vec![(1e9, bytes("new"))]) },
        Mutation::ListPop { key: bytes("list"), end: ListEnd::Right, count: 4_000 },
        Mutation::ListPush {
            key: bytes("list"),
            end: ListEnd::Right,
            values: SmallList::of(vec![bytes("new")]),
        },
    ];
    for mutation in &changes {
        copies.save_before(FIRST, &mut keys, mutation).unwrap();
        assert!(apply(&mut keys, mutation).unwrap().changed > 0);
    }
    while !copy.step(&mut copies, &keys).0 {}
}

/// A `RestoreMore` for `key`. Its value is the result of applying `mutations` to an empty keyspace.
fn more_of(key: &str, mutations: &[Mutation<'_>]) -> Mutation<'static> {
    let mut keys = Keyspace::default();
    for mutation in mutations {
        apply(&mut keys, mutation).unwrap();
    }
    let mut value = Vec::new();
    value_format::encode(keys.peek(key.as_bytes(), 0).unwrap(), &mut value);
    Mutation::RestoreMore { key: bytes(key), value: value.into() }
}

#[test]
fn a_copy_has_no_part_of_a_value_that_arrives_after_its_beginning() {
    let mut keys = filled();
    let mut copies = SlotCopies::default();
    let mut copy = Copying::begin(&mut copies, &keys);
    let names = |name: &str| -> Vec<Bin<'static>> {
        (0..4_000).map(|number| bytes(format!("{name} {number}"))).collect()
    };
    let fields = |name: &str| Mutation::HashSet {
        key: bytes("hash"),
        pairs: names(name).into_iter().map(|field| (field, bytes("value"))).collect(),
    };
    let expiring = names("expiring").into_iter().step_by(2).collect();
    let expire = Mutation::FieldsExpireAt { key: bytes("hash"), at_ms: 50, fields: expiring };
    let members = names("more").into_iter().collect();
    let entries = names("more").into_iter().map(|member| (500.0, member)).collect();
    let parts = [
        more_of("hash", &[fields("more")]),
        more_of("hash", &[fields("expiring"), expire]),
        more_of("set", &[Mutation::SetAdd { key: bytes("set"), members }]),
        more_of("zset", &[Mutation::SortedSetAdd { key: bytes("zset"), entries }]),
    ];
    for part in &parts {
        copies.save_before(FIRST, &mut keys, part).unwrap();
        apply(&mut keys, part).unwrap();
        copy.step(&mut copies, &keys);
    }
    while !copy.step(&mut copies, &keys).0 {}
}

#[test]
fn a_mutation_that_cannot_be_applied_leaves_a_large_value_as_it_is() {
    let mut keys = filled();
    let before = keys.digest();
    let mut copies = SlotCopies::default();
    copies.begin([FIRST].into_iter());
    for key in LARGE.map(bytes) {
        let missing = || bytes("missing");
        for mutation in [
            Mutation::Restore { key: key.clone(), value: bytes("no value"), expiry: Expiry::Clear },
            Mutation::Copy { from: missing(), to: key.clone() },
            Mutation::Rename { from: missing(), to: key.clone() },
        ] {
            let saved = copies.save_before(FIRST, &mut keys, &mutation);
            assert_eq!(saved.unwrap_err(), apply(&mut keys, &mutation).unwrap_err());
            assert_eq!(keys.digest(), before, "{mutation:?}");
        }
    }
}
