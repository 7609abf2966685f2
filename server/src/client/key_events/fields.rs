//! The messages of Redis 8.8 that name the changed fields of a hash. A name that shares a message with other
//! names is written as `<length>:<name>`, because it may contain any byte.
//!
//! | letter | channel | message |
//! |---|---|---|
//! | `S` | `__subkeyspace@<database>__:<key>` | `<event>\|<fields>` |
//! | `T` | `__subkeyevent@<database>__:<event>` | `<length>:<key>\|<fields>` |
//! | `I` | `__subkeyspaceitem@<database>__:<key>\n<field>` | `<event>` |
//! | `V` | `__subkeyspaceevent@<database>__:<event>\|<key>` | `<fields>` |

use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::types::ValueRef;

use super::event::Event;
use crate::config::KeyEvents;

/// The fields that a mutation is about to change. The list is empty unless the mutation changes a hash.
pub(super) fn changed_by(mutation: &Mutation<'_>, keys: &Keyspace) -> Vec<Box<[u8]>> {
    match mutation {
        Mutation::HashSet { pairs, .. } => pairs.iter().map(|(field, _)| field[..].into()).collect(),
        Mutation::FieldsExpireAt { fields, .. } | Mutation::FieldsExpired { fields, .. } => {
            fields.iter().map(|field| field[..].into()).collect()
        }
        // HDEL logs all the fields that it was given.
        Mutation::HashDelete { key, fields } => {
            let Some(ValueRef::Hash(hash)) = keys.peek(key, 0) else { return Vec::new() };
            let mut seen = foldhash::HashSet::default();
            let deleted = fields.iter().filter(|field| hash.get(field).is_some() && seen.insert(&field[..]));
            deleted.map(|field| field[..].into()).collect()
        }
        _ => Vec::new(),
    }
}

/// Calls `publish` with the channel and the text of each message that names the fields of an event.
/// `repeated_bytes` counts the bytes of keys that the request's events have repeated for the class `I`.
pub(super) fn publish(
    event: &Event,
    wanted: KeyEvents,
    repeated_bytes: &mut usize,
    mut publish: impl FnMut(Vec<u8>, &[u8]),
) {
    let Event { name, database, key, fields, .. } = event;
    if fields.is_empty() {
        return;
    }
    let with_length = |name: &[u8]| [format!("{}:", name.len()).as_bytes(), name].concat();
    let list = Vec::from_iter(fields.iter().map(|field| with_length(field))).join(&b',');
    let channel = |kind: &str, rest: &[&[u8]]| {
        [format!("__{kind}@{}__:", database.0).into_bytes(), rest.concat()].concat()
    };
    let name = name.as_bytes();
    if wanted.has('S') {
        publish(channel("subkeyspace", &[key]), &[name, b"|", &list].concat());
    }
    if wanted.has('T') {
        publish(channel("subkeyevent", &[name]), &[&with_length(key)[..], b"|", &list].concat());
    }
    // A subscriber could not tell where a key with a line break ends. A long key would be repeated for each
    // field, which could fill the memory.
    let total_bytes = repeated_bytes.saturating_add(key.len().saturating_mul(fields.len()));
    if wanted.has('I') && !key.contains(&b'\n') && total_bytes <= REPEATED_BYTES_MAX {
        *repeated_bytes = total_bytes;
        fields.iter().for_each(|field| publish(channel("subkeyspaceitem", &[key, b"\n", field]), name));
    }
    if wanted.has('V') {
        publish(channel("subkeyspaceevent", &[name, b"|", key]), &list);
    }
}

/// The channels of the class `I` repeat keys up to this many bytes for one request, which may be a script or
/// a transaction. An event beyond that is not published on these channels.
const REPEATED_BYTES_MAX: usize = 64 << 20;
