//! Tests of mutations and their format.

use std::borrow::Cow;

use holdfast_test_support::samples;
use serde_bytes::Bytes;

use super::msgpack::{FIX_ARRAY, FIX_ARRAY_MAX};
use super::*;

fn bin(text: &str) -> Bin<'_> {
    Cow::Borrowed(text.as_bytes())
}

const ID: StreamId = StreamId { ms: 1_700_000_000_000, seq: 1 };

fn one_of_each() -> Vec<Mutation<'static>> {
    let (key, value) = (bin("k"), bin("v\0\u{7f}"));
    vec![
        Mutation::SetString { key: key.clone(), value: value.clone(), expiry: Expiry::At(1_700_000_000_000) },
        Mutation::SetInteger { key: key.clone(), value: -42 },
        Mutation::SpliceString { key: key.clone(), offset: 7, bytes: value.clone() },
        Mutation::Delete { key: key.clone(), reason: DeleteReason::Expired },
        Mutation::ExpireAt { key: key.clone(), at_ms: 1 },
        Mutation::Persist { key: key.clone() },
        Mutation::Rename { from: key.clone(), to: value.clone() },
        Mutation::Copy { from: key.clone(), to: value.clone() },
        Mutation::Restore { key: key.clone(), value: value.clone(), expiry: Expiry::Keep },
        Mutation::FlushSlot,
        Mutation::HashSet { key: key.clone(), pairs: SmallList::of(vec![(key.clone(), value.clone())]) },
        Mutation::HashDelete { key: key.clone(), fields: SmallList::of(vec![value.clone(), bin("")]) },
        Mutation::ListPush {
            key: key.clone(),
            end: ListEnd::Right,
            values: SmallList::of(vec![value.clone()]),
        },
        Mutation::ListPop { key: key.clone(), end: ListEnd::Left, count: 3 },
        Mutation::ListSet { key: key.clone(), index: 300, value: value.clone() },
        Mutation::ListInsert { key: key.clone(), index: 0, value: value.clone() },
        Mutation::ListRemove { key: key.clone(), indexes: vec![0, 9, 70_000] },
        Mutation::ListTrim { key: key.clone(), start: 1, length: 2 },
        Mutation::SetAdd { key: key.clone(), members: SmallList::of(vec![value.clone()]) },
        Mutation::SetRemove { key: key.clone(), members: SmallList::of(vec![]) },
        Mutation::SortedSetAdd {
            key: key.clone(),
            entries: SmallList::of(vec![(f64::NEG_INFINITY, value.clone()), (0.1, key.clone())]),
        },
        Mutation::SortedSetRemove { key: key.clone(), members: SmallList::of(vec![value.clone()]) },
        Mutation::Database { database: DatabaseId(9) },
        Mutation::SwapDatabases { one: DatabaseId(0), other: DatabaseId(255) },
        Mutation::RestoreMore { key: key.clone(), value: value.clone() },
        Mutation::StreamAdd {
            key: key.clone(),
            id: ID,
            fields: SmallList::of(vec![(key.clone(), value.clone())]),
        },
        Mutation::StreamDelete { key: key.clone(), ids: vec![ID, StreamId::MAX] },
        Mutation::StreamTrim { key: key.clone(), count: 1 << 40 },
        Mutation::StreamSet {
            key: key.clone(),
            counters: Counters { last_id: ID, added: 3, max_deleted: StreamId::MIN },
        },
        Mutation::GroupSet { key: key.clone(), group: value.clone(), last_id: ID, entries_read: None },
        Mutation::GroupSet { key: key.clone(), group: value.clone(), last_id: ID, entries_read: Some(0) },
        Mutation::GroupDelete { key: key.clone(), group: value.clone() },
        Mutation::ConsumerSet { key: key.clone(), group: value.clone(), consumer: bin("c"), at_ms: 7 },
        Mutation::ConsumerDelete { key: key.clone(), group: value.clone(), consumer: bin("") },
        Mutation::Deliver {
            key: key.clone(),
            group: value.clone(),
            consumer: bin("c"),
            at_ms: 7,
            upto: StreamId::MAX,
            entries_read: Some(12),
        },
        Mutation::Claim {
            key: key.clone(),
            group: value.clone(),
            consumer: bin("c"),
            at_ms: 7,
            entries: vec![(ID, u32::MAX), (StreamId::MIN, 1)],
        },
        Mutation::FieldsExpireAt { key: key.clone(), at_ms: 1 << 40, fields: SmallList::one(value.clone()) },
        Mutation::FieldsExpired { key: key.clone(), fields: SmallList::of(vec![value.clone(), bin("")]) },
        Mutation::Release { key: key.clone(), group: value.clone(), entries: vec![(ID, u32::MAX)] },
        Mutation::IdempotencySet { key: key.clone(), duration_s: 100, names_max: 10_000 },
        Mutation::IdempotencyAdd {
            key: key.clone(),
            producer: bin("p"),
            name: value.clone(),
            id: ID,
            at_ms: 7,
        },
        Mutation::IdempotencyExpired { key: key.clone(), count: 3 },
        Mutation::Acknowledge { key: key.clone(), group: value, ids: vec![] },
        Mutation::Move { key: key.clone(), to_database: DatabaseId(7) },
        Mutation::SortedSetRemoveRange { key: key.clone(), start: 1, count: 3 },
        Mutation::ListRemoveEqual { key: key.clone(), end: ListEnd::Right, count: 3, value: bin("v") },
        Mutation::AcknowledgeBefore { key: key.clone(), group: bin("g"), first: ID },
        Mutation::JsonPut { key: key.clone(), place: bin("[]"), value: bin(r#"{"a":[1,"s"]}"#) },
        Mutation::JsonRemove { key: key.clone(), place: bin(r#"["a",0]"#) },
        Mutation::JsonSplice {
            key: key.clone(),
            place: bin(r#"["a"]"#),
            start: 1,
            removed: 0,
            values: bin("[2.5]"),
        },
        Mutation::JsonAppend { key: key.clone(), place: bin(r#"["a",0]"#), text: bin(r#""t""#) },
        Mutation::Extension { key, type_number: 255, operation: bin("+line") },
    ]
}

fn decoded(body: &[u8]) -> Result<Vec<Mutation<'_>>, DecodeError> {
    let mut mutations = Vec::new();
    decode_body(body, |mutation| mutations.push(mutation)).map(|_| mutations)
}

#[test]
fn a_body_decodes_to_what_was_pushed() {
    let mutations = one_of_each();
    let mut builder = BodyBuilder::default();
    mutations.iter().for_each(|mutation| builder.push(mutation));
    assert!(mutations.len() > FIX_ARRAY_MAX as usize);
    assert_eq!(decoded(builder.finish()).unwrap(), mutations);
    builder.clear();
    builder.push(&mutations[3]);
    assert_eq!(decoded(builder.finish()).unwrap(), mutations[3..4]);
}

#[test]
fn no_mutation_takes_more_bytes_than_are_counted_before_it_is_encoded() {
    let long = vec![7; 100_000];
    let members = SmallList::of(vec![bin("member"); 70_000]);
    let long = [
        Mutation::Restore { key: bin("k"), value: long.into(), expiry: Expiry::At(u64::MAX) },
        Mutation::SetAdd { key: bin("k"), members },
    ];
    for mutation in one_of_each().iter().chain(&long) {
        let mut builder = BodyBuilder::default();
        builder.push(mutation);
        let (length, counted) = (builder.finish().len() - 1, mutation.bytes_max());
        assert!(
            (length..=2 * length + 100).contains(&counted),
            "{counted}: {length} bytes: {}",
            mutation.name()
        );
    }
}

#[test]
fn the_key_of_a_body_is_found_without_decoding() {
    for mutation in one_of_each() {
        let mut builder = BodyBuilder::default();
        builder.push(&mutation);
        assert_eq!(peek_key(builder.finish()), mutation.key(), "{mutation:?}");
    }
    let mut builder = BodyBuilder::default();
    builder.push(&Mutation::Persist { key: vec![1; 300].into() });
    let body = builder.finish();
    for length in 0..body.len() {
        assert_eq!(peek_key(&body[..length]), None, "the key is too long, or the body is truncated");
    }
}

#[test]
fn a_known_mutation_has_the_bytes_it_had_in_version_1() {
    let mut builder = BodyBuilder::default();
    builder.push(&Mutation::SetString { key: bin("k"), value: bin("v"), expiry: Expiry::Clear });
    assert_eq!(builder.finish(), [0x91, 0x94, 1, 0xc4, 1, b'k', 0xc4, 1, b'v', 0]);
}

/// The body that a generic serializer makes of one mutation with these fields.
fn serialized(fields: impl serde::Serialize) -> Vec<u8> {
    [&[FIX_ARRAY | 1], &*rmp_serde::to_vec(&fields).unwrap()].concat()
}

#[test]
fn numbers_and_lengths_of_every_form_are_written_as_a_serializer_writes_them() {
    let mut builder = BodyBuilder::default();
    let mut check = |mutation: Mutation<'_>, expected: Vec<u8>| {
        builder.clear();
        builder.push(&mutation);
        let body = builder.finish();
        assert_eq!(body, expected);
        assert_eq!(decoded(body).unwrap(), [mutation]);
    };
    let key = Bytes::new(b"k");
    for bits in 0..64 {
        for near in [-1i64, 0, 1] {
            let number = (1i64 << bits).wrapping_add(near);
            for value in [number, number.wrapping_neg()] {
                check(Mutation::SetInteger { key: bin("k"), value }, serialized((2, key, value)));
            }
            let at_ms = number as u64;
            check(Mutation::ExpireAt { key: bin("k"), at_ms }, serialized((5, key, at_ms)));
        }
    }
    for length in [0, 1, 15, 16, 255, 256, 65_535, 65_536, 70_000] {
        let value = vec![7; length];
        let expected = serialized((3, key, 9, Bytes::new(&value)));
        check(Mutation::SpliceString { key: bin("k"), offset: 9, bytes: value.into() }, expected);
        let indexes: Vec<u64> = (0..length as u64).collect();
        let expected = serialized((17, key, &indexes));
        check(Mutation::ListRemove { key: bin("k"), indexes }, expected);
        let expected = serialized((19, key, vec![key; length]));
        check(Mutation::SetAdd { key: bin("k"), members: SmallList::of(vec![bin("k"); length]) }, expected);
        let expected = serialized((21, key, vec![(0.1, key); length]));
        check(
            Mutation::SortedSetAdd { key: bin("k"), entries: SmallList::of(vec![(0.1, bin("k")); length]) },
            expected,
        );
    }
}

#[test]
fn damage_is_an_error_that_names_the_mutation_never_a_panic() {
    let mut builder = BodyBuilder::default();
    one_of_each().iter().for_each(|mutation| builder.push(mutation));
    let body = builder.finish();
    for cut in 0..body.len() {
        assert!(decoded(&body[..cut]).is_err(), "a body truncated to {cut} bytes was accepted");
    }
    let error = decoded(&[0x92, 0x91, 10, 0x91, 0xcc, 200]).unwrap_err();
    assert_eq!(error.index, 1);
    assert!(error.to_string().contains("unknown mutation opcode 200"), "{error}");
}

#[test]
fn mutations_have_the_bytes_of_the_samples() {
    let mut builder = BodyBuilder::default();
    let written = samples::of_each(&one_of_each(), |mutation| {
        builder.clear();
        builder.push(mutation);
        builder.finish().to_vec()
    });
    samples::check("mutations", &written);
}
