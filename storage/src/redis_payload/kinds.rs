//! FORMAT: the first byte of a payload, which says what follows. The head of `mod.rs` draws each kind.

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const SORTED_SET_DIGITS: u8 = 3;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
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

/// Only in Valkey's payloads. Their kinds from this number on are other ones than Redis's.
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
