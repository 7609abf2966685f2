//! Payloads that Redis wrote, and bytes that are no payload.

use super::kinds::EXPIRING_HASH;
use super::*;
use crate::types::digest::of_value;
use crate::types::stream::StreamId;
use crate::types::value_format;

/// 137 letters that Redis has compressed.
const COMPRESSIBLE: &str = "\
    aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Types and contents as files of Redis 2.6 to 6.2 have them (`tests/assets` of its sources), with what they
/// hold.
const OLD: [(&str, &str); 15] = [
    ("000b48656c6c6f20576f726c64", "Hello World"),
    ("00c00a", "10"),
    ("00c309408901 6161e07c0001 6161", COMPRESSIBLE),
    ("010301610162c003", "a b 3"),
    (
        "0a303000000025000000080000c0010004c0020004c0030004016103016203016303d0a086010006e000bca06501000000ff",
        "1 2 3 a b c 100000 6000000000",
    ),
    ("0b1002000000040000000100020003000400", "1 2 3 4"),
    ("0b180400000004000000a0860100400d0300e0930400801a0600", "100000 200000 300000 400000"),
    (
        "0b38080000000600000000ca9a3b000000000094357700000000005ed0b20000000000286bee0000000000f2052a0100000000bca06501000000",
        "1000000000 2000000000 3000000000 4000000000 5000000000 6000000000",
    ),
    ("03030161013102616103312e35016202 2d32", "b=-2 a=1 aa=1.5"),
    ("0c20200000001b000000060000016103c0010004016203c0020004016303c00300ff", "a=1 b=2 c=3"),
    ("0c191900000016000000040000036f6e6505f2020374776f05f3ff", "one=1 two=2"),
    ("0d20200000001b000000060000016103c0010004016203c0020004016303c00300ff", "a:1 b:2 c:3"),
    ("0e010d0d0000000a000000010000f8ff", "7"),
    ("0401016103 312e30", "a:1.0"),
    // The JSON module's type, in its version 3.
    ("07 8145e25238df912c03 0505 5b312c325d 00", "[1,2]"),
];

fn bytes(digits: &str) -> Vec<u8> {
    let digits: Vec<u8> = digits.bytes().filter(|digit| *digit != b' ').collect();
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

fn to_text(value: &Value) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let words: Vec<String> = match value.as_ref() {
        ValueRef::String(string) => vec![text(string.bytes(&mut itoa::Buffer::new()))],
        ValueRef::Json(json) => vec![json.root().to_string()],
        ValueRef::Extension(value) => value.items().map(|item| text(&item)).collect(),
        ValueRef::List(list) => list.iter().map(|element| text(&element)).collect(),
        ValueRef::Set(set) => {
            let mut members: Vec<String> = set.iter().map(|member| text(&member)).collect();
            members.sort();
            members
        }
        ValueRef::SortedSet(set) => {
            set.iter_from(0).map(|(member, score)| format!("{}={score}", text(member))).collect()
        }
        ValueRef::Hash(hash) => {
            hash.iter().map(|(field, value)| format!("{}:{}", text(field), text(value))).collect()
        }
        ValueRef::Stream(stream) => {
            stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id.to_string()).collect()
        }
    };
    words.join(" ")
}

#[test]
fn payloads_of_old_versions_are_read() {
    for (contents, expected) in OLD {
        let value = read(&seal(bytes(contents))).unwrap_or_else(|fault| panic!("{expected}: {fault}"));
        assert_eq!(to_text(&value), expected);
    }
}

/// A stream with two groups, written by Redis 6.2. Taken from the tests of Redis 7.0.
const STREAM_OF_6_2: &str = "\
    0f011000000000000000010000000000000000c3404a405716570000002300020104010101846461746105000103010020010381610204200a0001400a0062\
    600a0002400a0063600a4022018164200a4039200a0065600a0005400a0066200a00ff02060002026731050004000000000000000100000000000000003ef7\
    83437a01000001000000000000000200000000000000003ef783437a01000001000000000000000400000000000000003ef783437a01000001000000000000\
    000500000000000000003ef783437a0100000101036331313ef783437a01000004000000000000000100000000000000000000000000000002000000000000\
    00000000000000000004000000000000000000000000000000050000000000000000026732000000 0009003d52ef6867521dfa";

#[test]
fn a_stream_of_an_old_version_counts_as_redis_estimates_it() {
    let value = read(&bytes(STREAM_OF_6_2)).unwrap();
    assert_eq!(to_text(&value), "5-0 6-0");
    let ValueRef::Stream(stream) = value.as_ref() else { panic!("a stream") };
    let counters = stream.counters();
    assert_eq!((counters.last_id.ms, counters.added, counters.max_deleted), (6, 2, StreamId::MIN));
    let [first, second] = [&b"g1"[..], b"g2"].map(|name| stream.group(name).unwrap());
    assert_eq!((first.entries_read(), stream.lag(first), first.pending_len()), (Some(1), Some(1), 4));
    assert_eq!((second.entries_read(), stream.lag(second), second.pending_len()), (Some(0), Some(2), 0));
    assert_eq!(first.consumer(b"c11").unwrap().pending_len(), 4);
}

fn stream() -> Value {
    let mut stream = Box::<crate::types::Stream>::default();
    for ms in 1..=500 {
        let (number, long) = (ms.to_string(), "v".repeat(ms as usize % 90));
        let pairs = [(&b"name"[..], number.as_bytes()), (b"more", long.as_bytes())];
        assert!(stream.add(StreamId { ms: ms / 3 + 1, seq: ms }, &pairs[..if ms % 7 == 0 { 1 } else { 2 }]));
    }
    stream.set_group(b"workers", StreamId::MIN, Some(0));
    assert_eq!(stream.deliver(b"workers", b"busy", StreamId { ms: 9, seq: 0 }, 77), Some(23));
    assert_eq!(stream.add_consumer(b"workers", b"idle", 5), Some(true));
    Value::Stream(stream)
}

fn values() -> Vec<Value> {
    let mut hash = crate::types::Hash::default();
    let mut list = crate::types::List::default();
    let mut sorted_set = crate::types::SortedSet::default();
    for number in 0..300 {
        let text = "x".repeat(number) + &number.to_string();
        hash.set(text.as_bytes(), number.to_string().as_bytes());
        list.push(crate::mutation::ListEnd::Right, text.as_bytes());
        sorted_set.add(text.as_bytes(), number as f64 / 3.0);
    }
    sorted_set.add(b"least", f64::NEG_INFINITY);
    let mut expiring = crate::types::Hash::default();
    for (field, at_ms) in [("stays", None), ("goes", Some(2000)), ("goes later", Some(1 << 40))] {
        expiring.set(field.as_bytes(), b"value");
        expiring.set_expiry(field.as_bytes(), at_ms);
    }
    vec![
        Value::string(b""),
        Value::string(b"-5"),
        Value::string(&[b'x'; 70_000]),
        Value::Hash(hash),
        Value::Hash(expiring),
        Value::List(list),
        Value::SortedSet(sorted_set),
        stream(),
    ]
}

#[test]
fn a_value_is_the_same_after_writing_and_reading() {
    for value in values() {
        let again = read(&write(value.as_ref(), 1000).unwrap()).unwrap();
        assert_eq!(of_value(again.as_ref()), of_value(value.as_ref()), "{}", value.as_ref().type_name());
    }
}

#[test]
fn a_score_of_zero_has_no_sign_after_reading() {
    let mut set = crate::types::SortedSet::default();
    set.add(b"member", -0.0);
    let Ok(Value::SortedSet(again)) = read(&write(ValueRef::SortedSet(&set), 0).unwrap()) else {
        panic!("a sorted set")
    };
    assert_eq!(again.score(b"member").map(f64::to_bits), Some(0));
}

#[test]
fn fields_that_have_expired_are_left_out() {
    let Some(expiring @ Value::Hash(_)) = values().into_iter().nth(4) else { panic!("a hash") };
    let left = read(&write(expiring.as_ref(), 2000).unwrap()).unwrap();
    assert_eq!(to_text(&left).matches("value").count(), 2);
    let mut hash = crate::types::Hash::default();
    hash.set(b"field", b"value");
    hash.set_expiry(b"field", Some(5));
    assert!(write(ValueRef::Hash(&hash), 5).is_none());
    assert!(write(ValueRef::Hash(&hash), 4).is_some());
}

#[test]
fn payloads_of_valkey_9_and_redis_8_keep_expiry_times_released_entries_and_messages() {
    let read = |digits: &str| read(&bytes(digits)).unwrap();
    let of_valkey = read("16020161c00100409452a30300000162c002ffffffffffffffff5000d7c8efad4b632bce");
    let of_redis = read(
        "1900409452a30300001d1d00000006008161020101f400409452a30300000981620202010001ff0e00c745bbffc99b01\
        7f",
    );
    let written = |value: &Value| write(value.as_ref(), 0).unwrap();
    assert_eq!((written(&of_valkey)[0], written(&of_valkey)), (EXPIRING_HASH, written(&of_redis)));

    let Value::Stream(released) = read(
        "1b01100000000000000001000000000000000128280000000f0002010001010181660200010201000100018176020401\
        0201010100018176020401ff020201010100000201016702010202000000000000000100000000000000010000000000\
        000000817fffffffffffffff0000000000000002000000000000000100000000000000000101016396c608b1a2010000\
        96c608b1a201000000020000000000000002000000000000000100000000000000010000000000000001406440640000\
        000e002bffc2ccbc89e9e9",
    ) else {
        panic!("no stream")
    };
    let group = released.group(b"g").unwrap();
    assert_eq!(group.released_from(0).map(|pending| pending.id.ms).collect::<Vec<_>>(), [2, 1]);
    assert!(released.idempotency().is_none());

    let Value::Stream(remembering) = read(
        "1b0110000001a2b108c69700000000000000004049490000001e00050100010101816602000102010001000181760204\
        010201000101018176020401020101010001817602040102010101010181760204010201010102018176020401ff0581\
        000001a2b108c6980281000001a2b108c6970000000500404d370202703201016d81000001a2b108c698020470726f64\
        02046d73673181000001a2b108c69800046d73673281000001a2b108c6980105010e00b7c992af9ed49379",
    ) else {
        panic!("no stream")
    };
    let messages = remembering.idempotency().unwrap();
    assert_eq!(
        (messages.retention().duration_s, messages.producer_count(), messages.name_count()),
        (77, 2, 3)
    );
    assert_eq!(messages.entry_of(b"p2", b"m", 0), Some(remembering.counters().last_id));
}

#[test]
fn a_changed_byte_or_a_newer_version_is_refused() {
    let payload = write(ValueRef::List(&crate::types::List::default()), 0).unwrap();
    assert_eq!(read(&payload).err(), Some(PayloadFault::Contents), "an empty list is no value");
    let payload = write(Value::string(b"text").as_ref(), 0).unwrap();
    for place in 0..payload.len() {
        let mut changed = payload.clone();
        changed[place] ^= 1;
        assert_eq!(read(&changed).err(), Some(PayloadFault::Footer));
        assert_eq!(read(&payload[..place]).err(), Some(PayloadFault::Footer));
    }
    let mut newer = [0, 1, b'x'].to_vec();
    newer.extend_from_slice(&(VERSION_MAX + 1).to_le_bytes());
    newer.extend_from_slice(&checksum::crc64(&newer).to_le_bytes());
    assert_eq!(read(&newer).err(), Some(PayloadFault::Footer));
}

#[test]
fn damage_with_a_valid_checksum_is_refused_or_gives_a_valid_value() {
    let written = values().into_iter().map(|value| write(value.as_ref(), 0).unwrap());
    let written = written.map(|payload| payload[..payload.len() - 10].to_vec());
    let old = OLD.iter().map(|(contents, _)| bytes(contents));
    let stream = bytes(STREAM_OF_6_2);
    let all = written.chain(old).chain([stream[..stream.len() - 10].to_vec()]);
    let mut rng = fastrand::Rng::with_seed(1);
    for contents in all.collect::<Vec<_>>() {
        for _ in 0..300 {
            let mut damaged = contents.clone();
            for _ in 0..rng.usize(1..4) {
                let place = rng.usize(..damaged.len());
                damaged[place] = rng.u8(..);
            }
            damaged.truncate(rng.usize(..=damaged.len() * 2).max(1));
            if let Ok(value) = read(&seal(damaged)) {
                // A value that was read can also be stored.
                let mut bytes = Vec::new();
                value_format::encode(value.as_ref(), &mut bytes);
                assert!(value_format::decode(&bytes).is_ok());
            }
        }
    }
}

#[test]
fn a_pending_entry_of_two_consumers_is_refused() {
    let id = "0000000000000001 0000000000000000";
    let time = "0000000000000000";
    // An empty stream whose last id is 1-0, with a group `g` that has this id pending.
    let stream = |second: &str| {
        let contents = format!(
            "0f 00 00 0100 01 0167 0100 01 {id} {time} 01 02 0161 {time} 01 {id} 0162 {time} {second}"
        );
        read(&seal(bytes(&contents)))
    };
    assert!(stream("00").is_ok());
    assert!(stream(&format!("01 {id}")).is_err());
}

#[test]
fn reading_stops_when_the_value_outgrows_its_room() {
    let mut set = crate::types::SortedSet::default();
    (0..5000u16).for_each(|number| _ = set.add(&number.to_le_bytes(), 1.0));
    let payload = super::write(ValueRef::SortedSet(&set), 0).unwrap();
    assert_eq!(super::read_within(&payload, payload.len()).err(), Some(PayloadFault::TooLarge));
    assert!(super::read_within(&payload, 2 * set.memory_bytes()).is_ok());
}
