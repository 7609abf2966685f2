//! Tests that every extension type keeps the rules of its trait, and of the code that all of them share.

use std::collections::BTreeSet;

use holdfast_ids::FormatLevel;

use super::journal::{self, POP};
use super::{ALL, Extension, Registration, TypeInfo};
use crate::apply::{ApplyError, apply};
use crate::keyspace::Keyspace;
use crate::mutation::{BodyBuilder, Mutation, check_known};
use crate::rdb::file::{FileReader, Item, PartWriter};
use crate::rdb::{self, Dialect, PayloadFault};
use crate::types::value_format::{self, VALUE_FORMAT_VERSION};
use crate::types::{Type, Value, ValueRef, digest};

const KEY: &[u8] = b"key";

fn mutation(type_number: u8, operation: &[u8]) -> Mutation<'_> {
    Mutation::Extension { key: KEY.into(), type_number: type_number.into(), operation: operation.into() }
}

fn sample(registration: &Registration) -> Extension {
    let mut value = (registration.empty)();
    (registration.sample_operations)().iter().for_each(|operation| value.apply(operation).unwrap());
    assert!(value.item_count() > 1, "{}", registration.info.name);
    value
}

fn digest_of(value: &Extension) -> u64 {
    digest::of_value(ValueRef::Extension(value))
}

#[test]
fn every_type_has_a_name_and_a_number_of_its_own_and_a_level_that_this_version_knows() {
    assert_eq!(BTreeSet::from_iter(ALL.iter().map(|it| it.info.number)).len(), ALL.len());
    for registration @ Registration { info, .. } in ALL {
        assert!(info.number >= TypeInfo::FIRST_NUMBER, "{info:?}");
        assert_eq!(Type::named(info.name), Some(Type::Extension(info)));
        assert!((FormatLevel::EXTENSION_TYPES..=FormatLevel::newest()).contains(&info.format_level));
        assert!(value_format::version_at(info.format_level) <= VALUE_FORMAT_VERSION, "{info:?}");
        let value = sample(registration);
        assert_eq!(value_format::format_level_of(ValueRef::Extension(&value)), info.format_level);
        for operation in (registration.sample_operations)() {
            assert!(mutation(info.number, &operation).format_level() >= info.format_level, "{info:?}");
            assert!((registration.describe)(&operation).is_ok(), "{info:?}");
        }
    }
}

#[test]
fn an_operation_changes_the_digest_and_the_counted_memory_but_no_clone() {
    for registration in ALL {
        let (mut keys, mut value) = (Keyspace::default(), (registration.empty)());
        for operation in (registration.sample_operations)() {
            let clone = value.clone();
            let before = digest_of(&clone);
            value.apply(&operation).unwrap();
            assert_eq!(digest_of(&clone), before);
            assert_ne!(digest_of(&value), before);
            apply(&mut keys, &mutation(registration.info.number, &operation)).unwrap();
            assert_eq!(keys.peek(KEY, 0).map(digest::of_value), Some(digest_of(&value)));
            assert!(keys.memory_bytes() > value.memory_bytes());
        }
    }
}

#[test]
fn a_damaged_operation_is_applied_whole_or_not_at_all() {
    for registration in ALL {
        let mut value = (registration.empty)();
        for operation in (registration.sample_operations)() {
            let before = digest_of(&value);
            for index in 0..operation.len().min(200) {
                let mut changed = operation.clone();
                changed[index] ^= 0x81;
                for damaged in [&operation[..index], &changed] {
                    let mut clone = value.clone();
                    assert!(clone.apply(damaged).is_ok() || digest_of(&clone) == before, "{damaged:?}");
                }
            }
            value.apply(&operation).unwrap();
        }
    }
}

#[test]
fn a_value_is_rebuilt_from_its_parts_although_it_is_saved_after_each_part() {
    for registration in ALL {
        let value = sample(registration);
        let (mut rebuilt, mut parts) = (None, 0);
        value_format::encode_in_parts(ValueRef::Extension(&value), 1, &mut |part| {
            let so_far = match rebuilt.take() {
                None => value_format::decode(part).unwrap(),
                Some(earlier) => value_format::append_part(earlier, part).unwrap(),
            };
            let mut saved = Vec::new();
            value_format::encode(so_far.as_ref(), &mut saved);
            assert_eq!(saved.len() as u64, value_format::encoded_len(so_far.as_ref()));
            rebuilt = Some(value_format::decode(&saved).unwrap());
            parts += 1;
        });
        assert_eq!(parts, value.item_count());
        assert_eq!(digest::of_value(rebuilt.unwrap().as_ref()), digest_of(&value));
    }
}

#[test]
fn a_value_is_read_from_its_payload_within_the_room_and_from_an_rdb_file() {
    for registration in ALL {
        let value = sample(registration);
        let payload = rdb::write(ValueRef::Extension(&value), 0).unwrap();
        assert_eq!(digest::of_value(rdb::read(&payload).unwrap().as_ref()), digest_of(&value));
        let too_little = value.memory_bytes() - 1;
        assert_eq!(rdb::read_within(&payload, too_little).err(), Some(PayloadFault::TooLarge));

        let mut writer = PartWriter::new(Vec::new(), Dialect::Redis);
        writer.key(0, KEY, ValueRef::Extension(&value), None).unwrap();
        let (head, parts) = writer.finish().unwrap();
        let file = [head, parts, vec![0; 8]].concat();
        let Ok(Some(Item::Key(key))) = FileReader::new(&file[..]).unwrap().next_item() else { panic!() };
        assert_eq!(key.payload, payload);
    }
}

#[test]
fn values_and_payloads_have_the_bytes_of_version_1_1() {
    let mut value = Extension::new(journal::Journal::default());
    value.apply(b"+ab").unwrap();
    let mut encoded = Vec::new();
    value_format::encode(ValueRef::Extension(&value), &mut encoded);
    assert_eq!(encoded, b"\x03\xff\x01\0\0\0\0\0\0\0\x02\0\0\0ab");
    let module = b"\x07\x81\x86\x89\x5d\x7d\xab\x2d\xf8\xff";
    let payload = rdb::seal([&module[..], b"\x05\x02ab\0"].concat());
    assert_eq!(rdb::write(ValueRef::Extension(&value), 0), Some(payload));
    let without_items = rdb::seal([&module[..], b"\0"].concat());
    assert_eq!(rdb::read(&without_items).err(), Some(PayloadFault::Contents));
}

#[test]
fn a_value_without_items_is_removed_and_an_operation_needs_a_value_of_its_type() {
    let mut keys = Keyspace::default();
    let pop = journal::mutation(KEY.into(), [POP]);
    assert!(pop.may_take_long());
    assert_eq!(apply(&mut keys, &pop), Err(ApplyError::Operation("journal")));
    apply(&mut keys, &journal::mutation(KEY.into(), "+line")).unwrap();
    apply(&mut keys, &pop).unwrap();
    assert_eq!(keys.len(), 0);
    let others = ALL.iter().filter(|it| it.info.name != "journal").map(|it| Value::Extension(sample(it)));
    for other in others.chain([Value::string(b"text")]) {
        keys.put_value(KEY, other, crate::mutation::Expiry::Clear);
        assert_eq!(apply(&mut keys, &pop), Err(ApplyError::WrongType("Extension")));
    }
}

#[test]
fn an_unknown_type_or_operation_is_attributed_to_a_newer_version() {
    let check = |mutation: &Mutation<'_>| {
        let mut body = BodyBuilder::default();
        body.push(mutation);
        check_known(body.finish(), |_| {})
    };
    assert!(check(&mutation(255, b"+line")).is_ok());
    for unknown in [mutation(254, b"+line"), mutation(255, b"?")] {
        assert!(check(&unknown).unwrap_err().is_newer);
        assert!(apply(&mut Keyspace::default(), &unknown).unwrap_err().is_newer());
    }
    assert!(value_format::is_newer(&[3, 254]));
}
