//! Reads MessagePack that a later version may have written. A struct is encoded as an array of its fields,
//! and rmp-serde rejects an array that is longer than the struct. [`decode`] skips such extra fields, at any
//! depth.

use std::fmt;
use std::io::ErrorKind;

use holdfast_ids::{NEEDS_NEWER, frozen_texts};
use rmp_serde::decode::Error;
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

/// The maximum nesting depth, which no valid message reaches. The limit prevents a stack overflow while
/// unknown fields are skipped.
const DEPTH_MAX: usize = 64;

/// Why bytes are not a value of the expected type.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// The bytes name an enum variant that this version does not know.
    #[error("{0}: {NEEDS_NEWER}")]
    Newer(String),
    /// The bytes are invalid for any other reason.
    #[error("{0}")]
    Malformed(String),
}

/// Whether the bytes have ended before the value did.
pub(crate) fn is_cut_short(error: &Error) -> bool {
    matches!(error, Error::InvalidMarkerRead(it) | Error::InvalidDataRead(it) if it.kind() == ErrorKind::UnexpectedEof)
}

/// Decodes the one value that `bytes` hold.
///
/// # Errors
/// When the bytes are cut short, hold something else, or more than one value.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Unreadable> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(Skipping(&mut reader)).map_err(classify)?;
    // The reader does not report how many bytes are left, so try to read a unit value, which consumes one
    // byte if there is one.
    match <()>::deserialize(&mut reader) {
        Err(Error::InvalidMarkerRead(_)) => Ok(value),
        _ => Err(Unreadable::Malformed("unexpected bytes follow the value".to_owned())),
    }
}

fn classify(error: Error) -> Unreadable {
    let text = error.to_string();
    // serde reports an unknown variant only in the text of the error, followed by a list of all known
    // variants.
    match text.split_once(", expected") {
        Some((what, _)) if what.starts_with(frozen_texts::foreign::UNKNOWN_VARIANT) => {
            Unreadable::Newer(what.to_owned())
        }
        _ => Unreadable::Malformed(text),
    }
}

/// Wraps each object that takes part in a deserialization (deserializer, visitor and so on), so that the
/// wrapper's [`Visitor::visit_seq`] sees every array.
struct Skipping<T>(T);

macro_rules! with_skipping_visitor {
    ($($name:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $name<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$name($($argument,)* Skipping(visitor))
        }
    )*};
}

macro_rules! with_same_visitor {
    ($($name:ident)*) => {$(
        fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$name(visitor)
        }
    )*};
}

type Name = &'static str;

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Skipping<D> {
    type Error = D::Error;

    with_skipping_visitor! {
        deserialize_option() deserialize_seq() deserialize_map() deserialize_tuple(length: usize)
        deserialize_unit_struct(name: Name) deserialize_newtype_struct(name: Name)
        deserialize_tuple_struct(name: Name, length: usize)
        deserialize_struct(name: Name, fields: &'static [Name])
        deserialize_enum(name: Name, variants: &'static [Name])
    }

    with_same_visitor! {
        deserialize_any deserialize_ignored_any deserialize_identifier deserialize_unit deserialize_bool
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f64
        deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Skipping<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<V::Value, A::Error> {
        let value = self.0.visit_seq(Skipping(&mut elements))?;
        while elements.next_element::<IgnoredAny>()?.is_some() {}
        Ok(value)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(Skipping(entries))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.0.visit_enum(Skipping(variant))
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        self.0.visit_some(Skipping(inner))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        self.0.visit_newtype_struct(Skipping(inner))
    }

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }

    fn visit_unit<E: de::Error>(self) -> Result<V::Value, E> {
        self.0.visit_unit()
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Skipping<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Skipping(from))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Skipping<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Skipping(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Skipping<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(Skipping(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Skipping(seed))
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Skipping<A> {
    type Error = A::Error;
    type Variant = Skipping<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        self.0.variant_seed(seed).map(|(name, contents)| (name, Skipping(contents)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Skipping<A> {
    type Error = A::Error;

    with_skipping_visitor! { tuple_variant(length: usize) struct_variant(fields: &'static [Name]) }

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Skipping(seed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_variant_is_newer_and_other_faults_are_not() {
        type Known = Result<(u8,), ()>;
        assert_eq!(decode::<Known>(b"\x81\xa2Ok\x92\x01\x91\xc3").unwrap(), Ok((1,)));
        assert!(matches!(decode::<Known>(b"\x81\xa3New\x01"), Err(Unreadable::Newer(_))));
        let deep = [&b"\x81\xa2Ok\x92\x01"[..], &[0x91; 100], &[0]].concat();
        for bytes in [&b"\x81\xa2Ok\x92\x01"[..], b"\x81\xa2Ok\x91\x01\x91", &deep] {
            assert!(matches!(decode::<Known>(bytes), Err(Unreadable::Malformed(_))), "{bytes:?}");
        }
    }
}
