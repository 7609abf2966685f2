//! The patterns of BY and GET, such as `weight_*` and `user_*->name`. With an element in place of the star, a
//! pattern names a key, and perhaps a field of the hash at that key.

use std::borrow::Cow;
use std::collections::BTreeSet;

use holdfast_ids::SlotId;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::{StringRef, ValueRef};

use crate::context::TypedValues;

/// A pattern of BY or GET.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A pattern without a star. It names no key.
    Constant,
    /// A pattern with a star. The key's name consists of `before`, the element, and `after`. If `field` is
    /// set, the pattern refers to that field of the hash at the key.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    /// Parses a pattern. The first `->` after the star introduces the name of a hash field. A `->` at the
    /// very end of the pattern is part of the key's name.
    pub fn parse(text: &'a [u8]) -> Self {
        const ARROW: &[u8] = b"->";
        if text == b"#" {
            return Self::Element;
        }
        let Some(star) = text.iter().position(|&byte| byte == b'*') else { return Self::Constant };
        let before = &text[..star];
        let after = &text[star + 1..];
        let arrow = after.windows(ARROW.len()).position(|window| window == ARROW);
        match arrow.filter(|arrow| arrow + ARROW.len() < after.len()) {
            Some(arrow) => {
                Self::Key { before, after: &after[..arrow], field: Some(&after[arrow + ARROW.len()..]) }
            }
            None => Self::Key { before, after, field: None },
        }
    }

    /// The key that the pattern names for this element, if it names one.
    fn key(self, element: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Key { before, after, .. } => Some([before, element, after].concat()),
            Self::Element | Self::Constant => None,
        }
    }

    /// The value that the pattern finds for this element. The key's slot must be held already; see
    /// [`hold_slots`].
    pub fn value<'d>(self, data: &'d LockedSlots<'_>, element: &'d [u8]) -> Option<Cow<'d, [u8]>> {
        if self == Self::Element {
            return Some(element.into());
        }
        let key = self.key(element)?;
        // SORT may look at more cold values than fit into memory, so they are not cached.
        if data.keyspace(&key).cold_bytes() > 0 && data.unread_bytes([&key[..]].into_iter()) > 0 {
            return match (data.touch(&key)?.read().get(), self) {
                (ValueRef::Hash(hash), Self::Key { field: Some(field), .. }) => {
                    Some(hash.get(field)?.to_vec().into())
                }
                (ValueRef::String(text), Self::Key { field: None, .. }) => {
                    Some(text.bytes(&mut itoa::Buffer::new()).to_vec().into())
                }
                _ => None,
            };
        }
        if let Self::Key { field: Some(field), .. } = self {
            return Some(data.hash(&key).ok()??.get(field)?.into());
        }
        Some(match data.string(&key).ok()?? {
            StringRef::Int(number) => itoa::Buffer::new().format(number).as_bytes().to_vec().into(),
            StringRef::Bytes(bytes) => bytes.into(),
        })
    }
}

/// Whether this SORT command may read other keys through BY or GET patterns. Such a command locks the slots
/// of those keys while it already holds other slots. To avoid a deadlock, no other command may meanwhile hold
/// a slot and wait for another one.
pub fn may_read_other_keys(arguments: Arguments<'_>) -> bool {
    arguments.iter().skip(2).any(|word| word.contains(&b'*'))
}

/// The slots of the keys that the patterns name for these elements.
pub fn slots_of(
    patterns: &[Pattern<'_>],
    elements: impl Iterator<Item = impl AsRef<[u8]>>,
) -> BTreeSet<SlotId> {
    let mut slots = BTreeSet::new();
    for element in elements.take_while(|_| !patterns.is_empty()) {
        let keys = patterns.iter().filter_map(|pattern| pattern.key(element.as_ref()));
        slots.extend(keys.map(|key| SlotId::from_key(&key)));
    }
    slots
}

/// Locks the slots of [`slots_of`], so that none of their keys changes while they are read.
///
/// # Panics
/// When the command's first slots were not locked with `Slots::lock_for_script`; see [`may_read_other_keys`].
pub fn hold_slots(data: &mut LockedSlots<'_>, slots: BTreeSet<SlotId>) {
    for slot in slots {
        assert!(data.hold(slot), "SORT with patterns can lock any slot");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_has_a_star_and_maybe_an_arrow() {
        let key = |before: &'static str, after: &'static str, field: Option<&'static str>| Pattern::Key {
            before: before.as_bytes(),
            after: after.as_bytes(),
            field: field.map(str::as_bytes),
        };
        for (text, pattern) in [
            ("#", Pattern::Element),
            ("##", Pattern::Constant),
            ("nosort", Pattern::Constant),
            ("a->b", Pattern::Constant),
            ("w_*", key("w_", "", None)),
            ("w_*_*", key("w_", "_*", None)),
            ("u*->name", key("u", "", Some("name"))),
            ("u*x->a->b", key("u", "x", Some("a->b"))),
            ("u->*x", key("u->", "x", None)),
            ("u*->", key("u", "->", None)),
        ] {
            assert_eq!(Pattern::parse(text.as_bytes()), pattern, "{text}");
        }
    }
}
