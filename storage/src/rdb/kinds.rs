//! FORMAT: the first byte of a payload, which says what follows. `mod.rs` shows each kind's layout.

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const SORTED_SET_DIGITS: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const MODULE_VALUE: u8 = 7;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_INTSET: u8 = 11;
pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
pub(super) const HASH_ZIPLIST: u8 = 13;
pub(super) const LIST_ZIPLISTS: u8 = 14;
pub(super) const STREAM: u8 = 15;
pub(super) const HASH_LISTPACK: u8 = 16;
pub(super) const SORTED_SET_LISTPACK: u8 = 17;
pub(super) const LIST_LISTPACKS: u8 = 18;
pub(super) const STREAM_7_0: u8 = 19;
pub(super) const SET_LISTPACK: u8 = 20;
pub(super) const STREAM_7_2: u8 = 21;
pub(super) const EXPIRING_HASH: u8 = 24;
pub(super) const EXPIRING_HASH_LISTPACK: u8 = 25;
pub(super) const STREAM_8_6: u8 = 26;
pub(super) const STREAM_8_8: u8 = 27;
pub(super) const ARRAY: u8 = 28;

/// The module id that follows [`MODULE_VALUE`] for a JSON document. It encodes the name `ReJSON-RL` and the
/// version 3.
pub(super) const JSON_MODULE: u64 = 0x45e2_5238_df91_2c03;
/// The module id of an extension type is this number plus the type's number. It encodes the name `holdfast-`,
/// so no other server mistakes the contents for those of its own module.
pub(super) const EXTENSION_MODULE: u64 = 0x8689_5d7d_ab2d_f800;
/// Opcodes in a module's data: `MODULE_STRING` precedes a string, and `MODULE_END` ends the data.
pub(super) const MODULE_STRING: u64 = 5;
pub(super) const MODULE_END: u64 = 0;

/// This value type occurs only in Valkey's payloads. From this number on, Valkey's type numbers differ from
/// those of Redis.
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;

/// The RDB version of Redis 5 to 6.2.
pub(super) const VERSION: u16 = 9;
/// The RDB version of Redis 7.0.
pub(super) const VERSION_7_0: u16 = 10;
/// The RDB version of Redis 7.4.
const VERSION_7_4: u16 = 12;
/// The RDB version of Redis 8.8. A higher version is refused, unless it is Valkey's.
pub(super) const VERSION_MAX: u16 = 14;
/// The RDB version of Valkey 9.
pub(super) const VERSION_OF_VALKEY: u16 = 80;

/// The oldest RDB version that supports this value type, among the versions that holdfast writes.
pub(super) fn first_version(kind: u8) -> u16 {
    match kind {
        STREAM_7_0 => VERSION_7_0,
        EXPIRING_HASH => VERSION_7_4,
        VALKEY_EXPIRING_HASH => VERSION_OF_VALKEY,
        _ => VERSION,
    }
}
