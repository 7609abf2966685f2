//! Values are written as bytes and read back.

use super::*;
use crate::types::digest;
use proptest::prelude::*;

const STRING: u8 = 0;
const HASH: u8 = 1;
const LIST: u8 = 2;
const SET: u8 = 3;
const SORTED_SET: u8 = 4;
const EXPIRING_HASH: u8 = 6;

fn bytes_of(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(value.as_ref(), &mut bytes);
    bytes
}

fn samples() -> Vec<Value> {
    let (mut hash, mut list, mut set, mut sorted) =
        (Hash::default(), List::default(), Set::default(), SortedSet::default());
    let (mut small_hash, mut integers) = (Hash::default(), Set::default());
    for number in 0..300 {
        let text = format!("item {number}");
        hash.set(text.as_bytes(), b"value");
        list.push(ListEnd::Left, text.as_bytes());
        set.add(text.as_bytes());
        sorted.add(text.as_bytes(), f64::from(number) / 3.0);
        integers.add(number.to_string().as_bytes());
    }
    small_hash.set(b"f", b"");
    let (mut expiring, mut large_expiring) = (Hash::default(), Hash::default());
    for number in 0..3_000u64 {
        let hash = if number < 3 { &mut expiring } else { &mut large_expiring };
        hash.set(&number.to_le_bytes(), b"value");
        hash.set_expiry(&number.to_le_bytes(), (number % 3 > 0).then_some(number));
    }
    vec![
        Value::string(b"text"),
        Value::string(b"-12"),
        Value::string(b""),
        Value::Hash(hash),
        Value::Hash(small_hash),
        Value::Hash(expiring),
        Value::Hash(large_expiring),
        Value::List(list),
        Value::Set(set),
        Value::Set(integers),
        Value::SortedSet(sorted),
        Value::Json(holdfast_json::Json::of(&holdfast_json::Text::parse(br#"{"a":[1,2.5,"s"]}"#).unwrap())),
    ]
}

fn assert_same(value: &Value, read: &Value) {
    assert_eq!(digest::of_value(value.as_ref()), digest::of_value(read.as_ref()));
    assert_eq!(value.as_ref().encoding(), read.as_ref().encoding());
    assert_eq!(encoded_len(value.as_ref()), encoded_len(read.as_ref()));
}

#[test]
fn a_value_is_the_same_after_encoding_and_decoding() {
    for value in samples() {
        let bytes = bytes_of(&value);
        assert_eq!(encoded_len(value.as_ref()), bytes.len() as u64);
        assert_same(&value, &decode(&bytes).unwrap());
        assert_same(&value, &copy(value.as_ref()));
    }
}

#[test]
fn known_values_have_the_bytes_they_had_in_version_1() {
    let (mut hash, mut list, mut set, mut sorted) =
        (Hash::default(), List::default(), Set::default(), SortedSet::default());
    hash.set(b"f", b"vw");
    list.push(ListEnd::Right, b"a");
    set.add(b"7");
    sorted.add(b"m", -1.5);
    let count = [1, 0, 0, 0, 0, 0, 0, 0];
    let golden: [(Value, u8, &[u8]); 4] = [
        (Value::Hash(hash), HASH, &[1, 0, 0, 0, b'f', 2, 0, 0, 0, b'v', b'w']),
        (Value::List(list), LIST, &[1, 0, 0, 0, b'a']),
        (Value::Set(set), SET, &[1, 0, 0, 0, b'7']),
        (Value::SortedSet(sorted), SORTED_SET, &[0, 0, 0, 0, 0, 0, 0xf8, 0xbf, 1, 0, 0, 0, b'm']),
    ];
    for (value, kind, items) in golden {
        assert_eq!(bytes_of(&value), [&[1, kind], &count[..], items].concat());
    }
    let mut expiring = Hash::default();
    expiring.set(b"f", b"vw");
    expiring.set_expiry(b"f", Some(0x102));
    let item = [1, 0, 0, 0, b'f', 2, 1, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, b'v', b'w'];
    assert_eq!(bytes_of(&Value::Hash(expiring)), [&[2, EXPIRING_HASH], &count[..], &item].concat());
    assert_eq!(bytes_of(&Value::Int(-12)), [1, STRING, b'-', b'1', b'2']);
    assert_eq!(bytes_of(&Value::Bytes(b"text".to_vec())), b"\x01\x00text");
}

#[test]
fn missing_or_additional_bytes_are_refused() {
    for value in samples().into_iter().skip(3) {
        let bytes = bytes_of(&value);
        for cut in (0..bytes.len()).step_by(13.max(bytes.len() / 200) | 1) {
            assert!(matches!(decode(&bytes[..cut]), Err(ValueFault::Length(at)) if at <= cut));
        }
        assert_eq!(decode(&[&bytes[..], b"x"].concat()).err(), Some(ValueFault::Length(bytes.len())));
    }
    assert_eq!(decode(&[2, 0]).err(), Some(ValueFault::Unknown { version: 2, kind: 0 }));
    assert_eq!(decode(&[1, 9]).err(), Some(ValueFault::Unknown { version: 1, kind: 9 }));
}

#[test]
fn invalid_values_are_refused() {
    let with = |kind: u8, count: u64, items: &[u8]| [&[1, kind], &count.to_le_bytes()[..], items].concat();
    let refused = |bytes: &[u8]| matches!(decode(bytes), Err(ValueFault::Contents(_)));
    for kind in [HASH, LIST, SET, SORTED_SET] {
        assert!(refused(&with(kind, 0, b"")), "a collection of nothing");
    }
    assert!(refused(&with(SET, 2, b"\x01\0\0\0a\x01\0\0\0a")), "a member twice");
    assert!(refused(&with(HASH, 2, b"\x01\0\0\0a\0\0\0\0\x01\0\0\0a\0\0\0\0")), "a field twice");
    assert!(refused(&with(SORTED_SET, 1, &[&f64::NAN.to_le_bytes()[..], b"\x01\0\0\0a"].concat())), "NaN");
    assert!(decode(&with(LIST, 2, b"\x01\0\0\0a\x01\0\0\0a")).is_ok(), "a list may hold a thing twice");
}

proptest! {
    #[test]
    fn random_bytes_give_a_value_or_an_error_never_a_panic(
        version in 1..3u8, kind in 0..8u8, count in 0..5u64, rest in prop::collection::vec(0..4u8, 0..60)
    ) {
        let bytes = [&[version, kind], &count.to_le_bytes()[..], &rest].concat();
        if let Ok(value) = decode(&bytes) {
            prop_assert!(decode(&bytes_of(&value)).is_ok());
        }
    }
}
