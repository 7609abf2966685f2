//! A mutation as a JSON object: its name, and its fields under their own names.

use holdfast_storage::mutation::{FieldValue, Mutation};
use holdfast_storage::slots::writers::Writer;
use serde_json::{Map, Value, json};

/// Converts the client that made a write to JSON. The result is null if the client is not known.
pub(crate) fn of_writer(writer: Option<&Writer>) -> Value {
    writer.map_or(
        Value::Null,
        |writer| json!({ "name": writer.name, "user": writer.user, "address": writer.address }),
    )
}

pub(crate) fn of(mutation: &Mutation<'_>) -> Value {
    let mut object = Map::new();
    object.insert("mutation".into(), mutation.name().into());
    object.extend(mutation.fields().into_iter().map(|(name, value)| (name.to_owned(), of_value(value))));
    Value::Object(object)
}

pub(super) fn of_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
    }
}

/// JSON has no infinite numbers, so an infinite score becomes a string.
pub(super) fn of_score(score: f64) -> Value {
    if score.is_finite() { score.into() } else { score.to_string().into() }
}

fn of_value(value: FieldValue<'_>) -> Value {
    match value {
        FieldValue::Bytes(bytes) => of_bytes(bytes),
        // Every number of a record fits one of these types.
        FieldValue::Number(number) => match u64::try_from(number) {
            Ok(number) => number.into(),
            Err(_) => i64::try_from(number).unwrap_or(i64::MIN).into(),
        },
        FieldValue::Score(score) => of_score(score),
        FieldValue::Text(text) => text.into(),
        FieldValue::List(values) => values.into_iter().map(of_value).collect(),
        FieldValue::Unknown => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_storage::mutation::{Expiry, ListEnd, SmallList};
    use holdfast_storage::types::stream::StreamId;

    use super::*;

    #[test]
    fn fields_of_every_type_have_their_own_names_and_forms() {
        let key = || b"k"[..].into();
        let cases = [
            (
                Mutation::SetString { key: key(), value: b"\xff\x00"[..].into(), expiry: Expiry::At(7) },
                json!({ "mutation": "SetString", "key": "k", "value": { "hex": "ff00" }, "expiry": 7 }),
            ),
            (
                Mutation::SetInteger { key: key(), value: -42 },
                json!({ "mutation": "SetInteger", "key": "k", "value": -42 }),
            ),
            (
                Mutation::ListPush { key: key(), end: ListEnd::Left, values: SmallList::one(key()) },
                json!({ "mutation": "ListPush", "key": "k", "end": "left", "values": ["k"] }),
            ),
            (
                Mutation::SortedSetAdd {
                    key: key(),
                    entries: SmallList::of(vec![(0.5, key()), (f64::NEG_INFINITY, key())]),
                },
                json!({ "mutation": "SortedSetAdd", "key": "k", "entries": [[0.5, "k"], ["-inf", "k"]] }),
            ),
            (
                Mutation::GroupSet {
                    key: key(),
                    group: key(),
                    last_id: StreamId { ms: 5, seq: 1 },
                    entries_read: None,
                },
                json!({ "mutation": "GroupSet", "key": "k", "group": "k", "last_id": "5-1", "entries_read": null }),
            ),
            (Mutation::FlushSlot, json!({ "mutation": "FlushSlot" })),
        ];
        for (mutation, expected) in cases {
            assert_eq!(of(&mutation), expected);
        }
    }
}
