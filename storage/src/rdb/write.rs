//! Writes a value as a payload's type and contents.

use super::bytes::Writer;
use super::kinds::{EXPIRING_HASH, HASH, LIST, SET, SORTED_SET, STRING, VALKEY_EXPIRING_HASH};
use super::stream;
use crate::types::{Hash, ValueRef};

/// The servers for which a value is written. Redis and Valkey share no format for fields that expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// Fields that expire are written as by Redis 7.4.
    Redis,
    /// Fields that expire are written as by Valkey 9.
    Valkey,
    /// For all servers from Redis 5 on. Omits the expiry times of fields and the counters of streams.
    Oldest,
}

/// The type and the contents; `None` for a hash whose fields have all expired at `now_ms`.
pub fn value(value: ValueRef<'_>, now_ms: u64, form: Dialect) -> Option<Vec<u8>> {
    let mut writer = Writer::default();
    let begin = |writer: &mut Writer, kind, count: usize| {
        writer.0.push(kind);
        writer.number(count as u64);
    };
    match value {
        ValueRef::String(string) => {
            writer.0.push(STRING);
            writer.string(string.bytes(&mut itoa::Buffer::new()));
        }
        ValueRef::List(list) => {
            begin(&mut writer, LIST, list.len());
            list.iter().for_each(|element| writer.string(element));
        }
        ValueRef::Set(set) => {
            begin(&mut writer, SET, set.len());
            set.iter().for_each(|member| writer.string(&member));
        }
        ValueRef::SortedSet(set) => {
            begin(&mut writer, SORTED_SET, set.len());
            for (member, score) in set.iter_from(0) {
                writer.string(member);
                writer.word(score.to_bits());
            }
        }
        ValueRef::Hash(fields) => hash(&mut writer, fields, now_ms, form)?,
        ValueRef::Stream(entries) => stream::write(entries, form != Dialect::Oldest, &mut writer),
    }
    Some(writer.0)
}

fn hash(writer: &mut Writer, hash: &Hash, now_ms: u64, form: Dialect) -> Option<()> {
    let live = hash.at(now_ms)?;
    let mut first_ms = None;
    if hash.volatile_len() > 0 && form != Dialect::Oldest {
        first_ms = live.iter().filter_map(|(field, _)| hash.expiry_ms(field)).min();
    }
    let is_valkeys = first_ms.take_if(|_| form == Dialect::Valkey).is_some();
    match first_ms {
        Some(first_ms) => {
            writer.0.push(EXPIRING_HASH);
            writer.word(first_ms);
        }
        None => writer.0.push(if is_valkeys { VALKEY_EXPIRING_HASH } else { HASH }),
    }
    writer.number(live.len() as u64);
    for (field, value) in live.iter() {
        if let Some(first_ms) = first_ms {
            writer.number(hash.expiry_ms(field).map_or(0, |at_ms| at_ms - first_ms + 1));
        }
        writer.string(field);
        writer.string(value);
        if is_valkeys {
            writer.word(hash.expiry_ms(field).unwrap_or(u64::MAX));
        }
    }
    Some(())
}
