//! Mutations of JSON documents. Each is one [`Edit`] at one [`Place`].

use std::borrow::Cow;

use holdfast_json::{Edit, Json, Place, Text};

use super::outcome::{Applied, ApplyError};
use crate::keyspace::Keyspace;
use crate::mutation::{Bin, Mutation};
use crate::mutations_of;
use crate::types::entry::HeaderValue;

/// Returns the mutation that applies `edit` at `place` in the document of `key`.
pub(crate) fn mutation_of<'a>(key: &'a [u8], place: &'a Place, edit: &'a Edit<'_>) -> Mutation<'a> {
    let key = key.into();
    let place = place.as_str().as_bytes().into();
    let bin = |text: &'a Text| Bin::from(text.as_str().as_bytes());
    match edit {
        Edit::Put(value) => Mutation::JsonPut { key, place, value: bin(value) },
        Edit::Remove => Mutation::JsonRemove { key, place },
        Edit::Splice { start, removed, values } => Mutation::JsonSplice {
            key,
            place,
            start: *start as u64,
            removed: *removed as u64,
            values: bin(values),
        },
        Edit::Append(text) => Mutation::JsonAppend { key, place, text: bin(text) },
    }
}

/// The reverse of [`mutation_of`]. Returns `None` if a text in the mutation cannot be parsed.
fn change_of(mutation: &Mutation<'_>) -> Option<(Place, Edit<'static>)> {
    let text = |bytes: &[u8]| Text::parse_stored(bytes).ok().map(Cow::Owned);
    let (place, edit) = match mutation {
        Mutation::JsonPut { place, value, .. } => (place, Edit::Put(text(value)?)),
        Mutation::JsonRemove { place, .. } => (place, Edit::Remove),
        Mutation::JsonSplice { place, start, removed, values, .. } => (
            place,
            Edit::Splice { start: *start as usize, removed: *removed as usize, values: text(values)? },
        ),
        Mutation::JsonAppend { place, text: more, .. } => (place, Edit::Append(text(more)?)),
        mutations_of!(
            Replacing, Expiry, TwoKeys, MoreItems, Databases, String, Hash, List, Set, SortedSet, Stream,
            Extension
        ) => {
            unreachable!("only mutations of documents come here")
        }
    };
    Some((Place::parse(place)?, edit))
}

pub(super) fn apply(keys: &mut Keyspace, mutation: &Mutation<'_>) -> Result<Applied, ApplyError> {
    let (place, edit) = change_of(mutation).ok_or(ApplyError::Document(mutation.name()))?;
    apply_edit(keys, mutation.key().expect("mutations of documents have a key"), &place, &edit)
}

/// Has the same effect as applying the mutation that [`mutation_of`] makes from these arguments, but does not
/// parse the texts again.
pub(crate) fn apply_edit(
    keys: &mut Keyspace,
    key: &[u8],
    place: &Place,
    edit: &Edit<'_>,
) -> Result<Applied, ApplyError> {
    const WHAT: &str = "a mutation of JSON";
    let is_whole = *place == Place::ROOT && matches!(edit, Edit::Put(_));
    let create = is_whole.then_some((|| HeaderValue::Json(Json::default())) as _);
    let applied = keys.change_value(key, create, |value| {
        let Some(HeaderValue::Json(json)) = value else { return Err(ApplyError::WrongType(WHAT)) };
        json.edit(place, edit).map(|()| (Applied::ONE, false)).map_err(|_| ApplyError::Document(WHAT))
    })?;
    applied.ok_or(ApplyError::Missing(WHAT))
}
