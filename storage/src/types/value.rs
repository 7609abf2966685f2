//! A value of any type: [`Value`] owns one, [`ValueRef`] borrows one.

use super::extension_types::{self, TypeInfo};
use super::{Extension, Hash, Json, List, Set, SortedSet, Stream};
use crate::number::parse_i64;

/// Longest string, in bytes, that OBJECT ENCODING reports as `embstr`, as in Redis.
pub(super) const EMBSTR_MAX: usize = 44;

/// Longest string: 1 GiB, twice what Redis allows by default.
pub(crate) const STRING_MAX: usize = 1 << 30;

/// An owned value that is not stored under a key.
pub enum Value {
    /// A string that is the decimal form of this integer.
    Int(i64),
    /// Any other string.
    Bytes(Vec<u8>),
    /// A hash.
    Hash(Hash),
    /// A list.
    List(List),
    /// A set.
    Set(Set),
    /// A sorted set.
    SortedSet(SortedSet),
    /// A stream.
    Stream(Box<Stream>),
    /// A JSON document.
    Json(Json),
    /// A value of an extension type.
    Extension(Extension),
}

/// A borrowed string, in the form in which it is stored. It has no `==`, because digits can be stored in
/// either form; compare [`Self::bytes`].
#[derive(Clone, Copy, Debug)]
pub enum StringRef<'a> {
    /// The decimal form of this integer.
    Int(i64),
    /// These bytes. They can be digits, too: a string that was changed in place is stored as bytes.
    Bytes(&'a [u8]),
}

impl<'a> StringRef<'a> {
    /// The form in which a string of these bytes is stored: an integer if the bytes are the decimal form of
    /// one.
    pub fn of(bytes: &'a [u8]) -> Self {
        match parse_i64(bytes) {
            Some(number) => Self::Int(number),
            None => Self::Bytes(bytes),
        }
    }

    /// The string's bytes. An integer is formatted into `buffer`.
    pub fn bytes<'b>(self, buffer: &'b mut itoa::Buffer) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Self::Int(number) => buffer.format(number).as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }

    /// The integer whose decimal form the string is; `None` when it is not one.
    pub fn as_i64(self) -> Option<i64> {
        match self {
            Self::Int(number) => Some(number),
            Self::Bytes(bytes) => parse_i64(bytes),
        }
    }

    /// Length in bytes.
    pub fn len(self) -> usize {
        self.bytes(&mut itoa::Buffer::new()).len()
    }

    /// Whether it is the empty string.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

/// A borrowed value.
#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    /// A string.
    String(StringRef<'a>),
    /// A hash.
    Hash(&'a Hash),
    /// A list.
    List(&'a List),
    /// A set.
    Set(&'a Set),
    /// A sorted set.
    SortedSet(&'a SortedSet),
    /// A stream.
    Stream(&'a Stream),
    /// A JSON document.
    Json(&'a Json),
    /// A value of an extension type.
    Extension(&'a Extension),
}

impl Value {
    /// A string value.
    pub fn string(bytes: &[u8]) -> Self {
        match StringRef::of(bytes) {
            StringRef::Int(number) => Self::Int(number),
            StringRef::Bytes(bytes) => Self::Bytes(bytes.to_vec()),
        }
    }

    /// Borrows the value.
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Int(number) => ValueRef::String(StringRef::Int(*number)),
            Self::Bytes(bytes) => ValueRef::String(StringRef::Bytes(bytes)),
            Self::Hash(hash) => ValueRef::Hash(hash),
            Self::List(list) => ValueRef::List(list),
            Self::Set(set) => ValueRef::Set(set),
            Self::SortedSet(set) => ValueRef::SortedSet(set),
            Self::Stream(stream) => ValueRef::Stream(stream),
            Self::Json(json) => ValueRef::Json(json),
            Self::Extension(value) => ValueRef::Extension(value),
        }
    }
}

/// The type of a value. Code that gets a type's name from a server matches on this enum, so that the compiler
/// points out every match that has to handle a new type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "they are the variants of `ValueRef`")]
pub enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Json,
    Extension(&'static TypeInfo),
}

impl Type {
    /// Every type.
    pub fn all() -> impl Iterator<Item = Self> {
        let built_in =
            [Self::String, Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream, Self::Json];
        let extensions = extension_types::ALL.iter().map(|registration| Self::Extension(registration.info));
        built_in.into_iter().chain(extensions)
    }

    /// Its name, as the command TYPE returns it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Json => "ReJSON-RL",
            Self::Extension(info) => info.name,
        }
    }

    /// The type with this [name](Self::name); `None` for one that holdfast does not have.
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|it| it.name() == name)
    }
}

impl ValueRef<'_> {
    /// Bytes of the value that are in cold files. A command that builds a reply from the whole value needs
    /// that much more memory than the value takes.
    pub fn cold_bytes(self) -> usize {
        match self {
            Self::List(list) => list.cold_bytes(),
            Self::Stream(stream) => stream.cold_bytes(),
            _ => 0,
        }
    }

    /// The name of the type, as the command TYPE returns it.
    pub fn type_name(self) -> &'static str {
        self.value_type().name()
    }

    /// The value's type.
    pub fn value_type(self) -> Type {
        match self {
            Self::String(_) => Type::String,
            Self::Hash(_) => Type::Hash,
            Self::List(_) => Type::List,
            Self::Set(_) => Type::Set,
            Self::SortedSet(_) => Type::SortedSet,
            Self::Stream(_) => Type::Stream,
            Self::Json(_) => Type::Json,
            Self::Extension(value) => Type::Extension(value.info()),
        }
    }

    /// The encoding that OBJECT ENCODING reports; the names are Redis's.
    pub fn encoding(self) -> &'static str {
        match self {
            Self::String(StringRef::Int(_)) => "int",
            Self::String(StringRef::Bytes(bytes)) if bytes.len() <= EMBSTR_MAX => "embstr",
            Self::String(_) | Self::Json(_) | Self::Extension(_) => "raw",
            Self::Hash(hash) => hash.encoding(),
            Self::List(list) => list.encoding(),
            Self::Set(set) => set.encoding(),
            Self::SortedSet(set) => set.encoding(),
            Self::Stream(_) => "stream",
        }
    }
}
