//! FORMAT: mutations, the changes that records of the log hold. A record's body is a MessagePack array of
//! mutations. Each mutation is an array `[opcode, field, …]` with the fields in the order in which they are
//! declared below.
//!
//! ```text
//! body     = array(count) mutation… | fragment (see `fragments.rs`)
//! mutation = array(1 + fields) opcode:uint field…
//! field    = bin (bytes) | uint/int (numbers) | float64 (scores) | array (lists of fields)
//! expiry   = int: 0 clear, -1 keep, else the time in ms; end = uint: 0 left, 1 right; reason = uint: 0, 1, 2 as declared
//! stream's ID = two uints: ms, number; a list of IDs, or of IDs with a count = one flat array of uints
//! JSON value = bin: its compact text; place in a document = bin: a JSON array of names and indexes
//! ```
//!
//! A mutation records the effect of a command, not its arguments: the absolute expiry time, the random
//! members that were chosen, the computed float. So applying it needs no clock and no random numbers, and
//! gives the same state on every node. Opcodes are never reused: a new meaning takes a new opcode. The
//! format's version, [`MUTATION_FORMAT_VERSION`], stands in the segment header.
//!
//! The modules are listed in layer order, lowest first.
//!
//! [`MUTATION_FORMAT_VERSION`]: crate::mutation::MUTATION_FORMAT_VERSION

/// Writes MessagePack.
mod msgpack;
/// A list that needs no heap memory in the usual case of one item.
pub(crate) mod small_list;
/// The types of fields, and how each is written.
mod fields;
/// The mutations of one record.
mod body;
/// One mutation that is cut into several records.
pub(crate) mod fragments;
/// Recognises the mutations of later versions.
mod later;
/// Groups of mutations, for matches without a wildcard.
mod groups;
/// Divides a mutation that is too long for one record.
pub(crate) mod split;

use holdfast_ids::{DatabaseId, FormatLevel};
use serde::de::SeqAccess;

use crate::mutations_of;
use crate::types::extension_types;
pub use crate::types::list::ListEnd;
use crate::types::stream::{Counters, StreamId};
pub(crate) use body::peek_key;
pub use body::{BodyBuilder, DecodeError, decode_body};
pub use fields::{Bin, DeleteReason, Expiry, FieldValue};
use fields::{Elements, Field};
pub use fragments::{Fragment, Joiner};
pub use later::check_known;
use msgpack::Encoder;
pub use small_list::SmallList;

/// Version of the mutation format; a reader refuses a higher version. Version 2 added databases, streams,
/// expiring hash fields, values that are written in several parts, and fragmented mutations.
pub const MUTATION_FORMAT_VERSION: u8 = 2;

/// Tests can simulate a future version of holdfast. That version adds this number to the opcodes of the
/// mutations that belong to its own format level.
const PLAYED_OPCODES: u8 = 100;

/// Defines [`Mutation`] with its format: each variant has the fields in the order in which they are written,
/// and its opcode.
macro_rules! mutations {
    (
        $(#[$about:meta])*
        pub enum Mutation<$a:lifetime> {
            $($(#[$doc:meta])* $name:ident $({ $($field:ident: $type:ty),* })? = $opcode:literal,)*
        }
    ) => {
        $(#[$about])*
        pub enum Mutation<$a> {
            $($(#[$doc])* $name $({ $($field: $type),* })?,)*
        }

        impl<$a> Mutation<$a> {
            /// The name of this kind of change, for tools.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$name { .. } => stringify!($name),)*
                }
            }

            /// The names and contents of its fields, for tools.
            pub fn fields(&self) -> Vec<(&'static str, FieldValue<'_>)> {
                match self {
                    $(Self::$name $({ $($field),* })? => {
                        vec![$($((stringify!($field), <$type as Field<$a>>::value($field))),*)?]
                    })*
                }
            }

            /// The mutation's key, which is its first byte string. For `Rename` and `Copy` it is the source;
            /// `None` for mutations of whole databases.
            #[inline]
            pub fn key(&self) -> Option<&[u8]> {
                match self {
                    $(Self::$name $({ $($field),* })? => {
                        None$($(.or(<$type as Field<$a>>::as_key($field)))*)?
                    })*
                }
            }

            /// Upper bound for the mutation's size in a record, computed without encoding it.
            #[inline]
            pub(crate) fn bytes_max(&self) -> usize {
                match self {
                    $(Self::$name $({ $($field),* })? => {
                        2 $($(+ <$type as Field<$a>>::bytes_max($field))*)?
                    })*
                }
            }

            fn encode(&self, out: &mut Encoder<'_>) {
                /// Moves the code of a match arm into a function of its own. In a match with so many arms,
                /// the compiler treats each arm as rarely run, and inlines nothing into it.
                #[inline(never)]
                fn apart(out: &mut Encoder<'_>, write: impl FnOnce(&mut Encoder<'_>)) {
                    write(out);
                }
                let is_played = FormatLevel::is_later_played() && self.format_level() == FormatLevel::PLAYED;
                let played = if is_played { PLAYED_OPCODES } else { 0 };
                match self {
                    $(Self::$name $({ $($field),* })? => apart(out, move |out| {
                        out.mutation(1 $($(+ <$type as Field<$a>>::ELEMENTS)*)?, $opcode + played);
                        $($(<$type as Field<$a>>::write($field, out);)*)?
                    }),)*
                }
            }

            /// Reads the fields that follow the opcode; `None` when the opcode is not known.
            fn read<A: SeqAccess<$a>>(
                opcode: u8,
                elements: &mut Elements<'_, A>,
            ) -> Result<Option<Self>, A::Error> {
                let opcode = if FormatLevel::is_later_played() { opcode % PLAYED_OPCODES } else { opcode };
                Ok(Some(match opcode {
                    $($opcode => Self::$name $({ $($field: <$type as Field<$a>>::read(elements)?),* })?,)*
                    _ => return Ok(None),
                }))
            }
        }
    };
}

mutations! {
    /// One deterministic change to one slot. A collection that becomes empty is removed with its key, except
    /// a stream and a JSON document.
    #[derive(Clone, PartialEq, Debug)]
    #[allow(missing_docs, reason = "each variant's sentence names its fields")]
    pub enum Mutation<'a> {
        /// Sets the key to this string, whatever it held before.
        SetString { key: Bin<'a>, value: Bin<'a>, expiry: Expiry } = 1,
        /// Sets the key to this integer, as a string; its expiry stays.
        SetInteger { key: Bin<'a>, value: i64 } = 2,
        /// Overwrites the string from `offset` on with `bytes`. A shorter string is first padded with zeros
        /// up to `offset`. Creates the key when it is missing.
        SpliceString { key: Bin<'a>, offset: u64, bytes: Bin<'a> } = 3,
        /// Deletes the key.
        Delete { key: Bin<'a>, reason: DeleteReason } = 4,
        /// Sets the key's expiry time: wall-clock time in milliseconds since 1970.
        ExpireAt { key: Bin<'a>, at_ms: u64 } = 5,
        /// Removes the key's expiry.
        Persist { key: Bin<'a> } = 6,
        /// Moves the value and expiry of `from` to `to`, and deletes `from`. Both are keys of the record's
        /// slot.
        Rename { from: Bin<'a>, to: Bin<'a> } = 7,
        /// Copies the value and expiry of `from` to `to`. Both are keys of the record's slot.
        Copy { from: Bin<'a>, to: Bin<'a> } = 8,
        /// Sets the key to this value (in the value format of slot snapshots), whatever it held before.
        Restore { key: Bin<'a>, value: Bin<'a>, expiry: Expiry } = 9,
        /// Deletes all of the slot's keys in the current database.
        FlushSlot = 10,
        /// Sets these fields of a hash to these values.
        HashSet { key: Bin<'a>, pairs: SmallList<(Bin<'a>, Bin<'a>)> } = 11,
        /// Deletes these fields of a hash.
        HashDelete { key: Bin<'a>, fields: SmallList<Bin<'a>> } = 12,
        /// Pushes the values, one after the other, at this end of a list.
        ListPush { key: Bin<'a>, end: ListEnd, values: SmallList<Bin<'a>> } = 13,
        /// Removes `count` elements from this end of a list.
        ListPop { key: Bin<'a>, end: ListEnd, count: u64 } = 14,
        /// Replaces the element at `index` (from the head).
        ListSet { key: Bin<'a>, index: u64, value: Bin<'a> } = 15,
        /// Inserts the value at `index` (from the head); the elements from there on move up by one.
        ListInsert { key: Bin<'a>, index: u64, value: Bin<'a> } = 16,
        /// Removes the elements at these indexes (from the head, ascending, as before the change).
        ListRemove { key: Bin<'a>, indexes: Vec<u64> } = 17,
        /// Keeps only `length` elements from `start` on (from the head).
        ListTrim { key: Bin<'a>, start: u64, length: u64 } = 18,
        /// Adds these members to the set.
        SetAdd { key: Bin<'a>, members: SmallList<Bin<'a>> } = 19,
        /// Removes these members from the set.
        SetRemove { key: Bin<'a>, members: SmallList<Bin<'a>> } = 20,
        /// Gives these members of a sorted set these scores; adds the missing ones.
        SortedSetAdd { key: Bin<'a>, entries: SmallList<(f64, Bin<'a>)> } = 21,
        /// Removes these members from the sorted set.
        SortedSetRemove { key: Bin<'a>, members: SmallList<Bin<'a>> } = 22,
        /// The mutations that follow in the record apply to this database. A record begins with database 0.
        Database { database: DatabaseId } = 23,
        /// Swaps what two databases hold in the slot.
        SwapDatabases { one: DatabaseId, other: DatabaseId } = 24,
        /// Adds more items to the key's existing value. `value` holds the items in the value format of slot
        /// snapshots.
        RestoreMore { key: Bin<'a>, value: Bin<'a> } = 25,
        /// Appends this entry to the stream; creates the stream when it is missing.
        StreamAdd { key: Bin<'a>, id: StreamId, fields: SmallList<(Bin<'a>, Bin<'a>)> } = 26,
        /// Deletes these entries of the stream.
        StreamDelete { key: Bin<'a>, ids: Vec<StreamId> } = 27,
        /// Deletes the first `count` entries of the stream.
        StreamTrim { key: Bin<'a>, count: u64 } = 28,
        /// Sets the stream's counters; creates the stream when it is missing.
        StreamSet { key: Bin<'a>, counters: Counters } = 29,
        /// Sets the last entry that was delivered to the group, and how many of all entries ever added it has
        /// read (`None`: unknown). Creates the group when it is missing.
        GroupSet { key: Bin<'a>, group: Bin<'a>, last_id: StreamId, entries_read: Option<u64> } = 30,
        /// Deletes the group.
        GroupDelete { key: Bin<'a>, group: Bin<'a> } = 31,
        /// Adds this consumer to the group at `at_ms`.
        ConsumerSet { key: Bin<'a>, group: Bin<'a>, consumer: Bin<'a>, at_ms: u64 } = 32,
        /// Deletes the consumer and its pending entries.
        ConsumerDelete { key: Bin<'a>, group: Bin<'a>, consumer: Bin<'a> } = 33,
        /// The entries after the group's last delivered one, up to and including `upto`, were delivered to
        /// the consumer at `at_ms` and are now pending. `upto` becomes the group's last delivered entry;
        /// `entries_read` as in `GroupSet`.
        Deliver {
            key: Bin<'a>, group: Bin<'a>, consumer: Bin<'a>, at_ms: u64, upto: StreamId, entries_read: Option<u64>
        } = 34,
        /// Assigns the pending `entries` to the consumer, with the delivery time `at_ms`. Each entry is an ID
        /// and its delivery count.
        Claim { key: Bin<'a>, group: Bin<'a>, consumer: Bin<'a>, at_ms: u64, entries: Vec<(StreamId, u32)> } = 35,
        /// Removes these entries from the group's pending ones: they were acknowledged.
        Acknowledge { key: Bin<'a>, group: Bin<'a>, ids: Vec<StreamId> } = 36,
        /// Sets the expiry time of these fields of a hash: wall-clock time in milliseconds since 1970; 0
        /// removes their expiry.
        FieldsExpireAt { key: Bin<'a>, at_ms: u64, fields: SmallList<Bin<'a>> } = 37,
        /// Deletes these fields of a hash, because their expiry time had passed.
        FieldsExpired { key: Bin<'a>, fields: SmallList<Bin<'a>> } = 38,
        /// Makes `entries` pending in the group without a consumer, in the given order. Each entry is an ID
        /// and its delivery count.
        Release { key: Bin<'a>, group: Bin<'a>, entries: Vec<(StreamId, u32)> } = 39,
        /// Sets how long the stream keeps idempotency records (XADD with IDMP), and how many per producer.
        /// Deletes all existing records.
        IdempotencySet { key: Bin<'a>, duration_s: u64, names_max: u64 } = 40,
        /// Adds an idempotency record, dated `at_ms`: the producer's message `name` became the entry `id`.
        /// Drops the producer's oldest record if there are too many.
        IdempotencyAdd { key: Bin<'a>, producer: Bin<'a>, name: Bin<'a>, id: StreamId, at_ms: u64 } = 41,
        /// Deletes the stream's oldest `count` idempotency records, because they have expired.
        IdempotencyExpired { key: Bin<'a>, count: u64 } = 42,
        /// Moves the key, with its value and expiry, to `to_database`, replacing any key of the same name in
        /// that database.
        Move { key: Bin<'a>, to_database: DatabaseId } = 43,
        /// Removes `count` members of a sorted set, from the rank `start` on (the lowest member has 0).
        SortedSetRemoveRange { key: Bin<'a>, start: u64, count: u64 } = 44,
        /// Removes up to `count` elements that equal `value`: those nearest to this end of a list.
        ListRemoveEqual { key: Bin<'a>, end: ListEnd, count: u64, value: Bin<'a> } = 45,
        /// Removes all entries with a lower ID than `first` from the group's pending ones.
        AcknowledgeBefore { key: Bin<'a>, group: Bin<'a>, first: StreamId } = 46,
        /// Sets the value at `place` in a JSON document. If `place` is the root and the key is missing, the
        /// key is created.
        JsonPut { key: Bin<'a>, place: Bin<'a>, value: Bin<'a> } = 47,
        /// Removes the member or element at this place of a JSON document.
        JsonRemove { key: Bin<'a>, place: Bin<'a> } = 48,
        /// In the JSON array at `place`, replaces `removed` elements from index `start` on with the elements
        /// of `values`.
        JsonSplice { key: Bin<'a>, place: Bin<'a>, start: u64, removed: u64, values: Bin<'a> } = 49,
        /// Appends the string `text` to the string at this place of a JSON document.
        JsonAppend { key: Bin<'a>, place: Bin<'a>, text: Bin<'a> } = 50,
        /// Applies `operation` to the key's value, which has the extension type with this number. The type
        /// defines the operation's bytes. If the key is missing, the operation is applied to an empty value.
        Extension { key: Bin<'a>, type_number: u64, operation: Bin<'a> } = 51,
    }
}

impl Mutation<'_> {
    /// Whether applying the mutation can take far longer than its encoded size suggests.
    pub(crate) fn may_take_long(&self) -> bool {
        match self {
            Self::Copy { .. }
            | Self::Move { .. }
            | Self::ListRemoveEqual { .. }
            | Self::AcknowledgeBefore { .. }
            | Self::Deliver { .. }
            | Self::GroupDelete { .. }
            | Self::ConsumerDelete { .. } => true,
            Self::ListPop { count, .. }
            | Self::StreamTrim { count, .. }
            | Self::IdempotencyExpired { count, .. } => *count > 10_000,
            Self::SortedSetRemoveRange { count, .. } => *count > 1000,
            Self::SpliceString { offset, .. } => *offset > 16 << 20,
            Self::Extension { type_number, operation, .. } => {
                extension_types::inspect(*type_number, operation).is_some_and(|info| info.may_take_long)
            }
            mutations_of!(Replacing, Expiry, MoreItems, Databases, Hash, Set, Json) => false,
            mutations_of!(@ Rename ListPush ListSet ListInsert ListRemove ListTrim) => false,
            mutations_of!(@ SortedSetAdd SortedSetRemove StreamAdd StreamDelete StreamSet GroupSet) => false,
            mutations_of!(@ ConsumerSet Claim Acknowledge Release IdempotencySet IdempotencyAdd) => false,
        }
    }

    /// Whether this mutation, applied in the database `here`, changes a database that clients can select.
    #[inline]
    pub fn is_seen_by_clients(&self, here: DatabaseId) -> bool {
        here.is_selectable() || matches!(self, Self::Move { .. })
    }

    /// The database and key to which this mutation moves or copies a value when it is applied in the database
    /// `here`.
    pub fn destination(&self, here: DatabaseId) -> Option<(DatabaseId, &[u8])> {
        match self {
            Self::Rename { to, .. } | Self::Copy { to, .. } => Some((here, to)),
            Self::Move { key, to_database } => Some((*to_database, key)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
