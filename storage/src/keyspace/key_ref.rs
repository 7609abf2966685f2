//! A borrowed key with its properties. Most of them are known without reading a cold value.

use crate::types::entry::Entry;
use crate::types::table::Keyed;
use crate::types::{ReadValue, Type, ValueRef, last_use};

/// A key in a keyspace. Nothing that is done with it counts as a use of the key.
#[derive(Clone, Copy)]
pub struct KeyRef<'k>(pub(crate) &'k Entry);

impl<'k> KeyRef<'k> {
    /// The key's name.
    pub fn key(self) -> &'k [u8] {
        self.0.key()
    }

    /// The type of the key's value.
    pub fn value_type(self) -> Type {
        self.0.value_type()
    }

    /// The key's value, unless it is cold as a whole. Such a value is never a stream, a hash with fields that
    /// expire, or the directory of a partitioned sorted set.
    pub fn warm_value(self) -> Option<ValueRef<'k>> {
        self.0.warm_value()
    }

    /// The key's value. A cold value is read from its file, and is not cached. So code that walks through
    /// many keys does not fill the memory.
    #[inline]
    pub fn read(self) -> ReadValue<'k> {
        self.0.read()
    }

    /// Appends the key's value in the [value format](crate::types::value_format).
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    /// The memory that borrowing the value would take, in bytes. It is 0 unless the value is cold as a whole
    /// and not cached.
    pub fn unread_bytes(self) -> usize {
        self.0.cold_value().filter(|cold| !cold.is_cached()).map_or(0, |cold| cold.bytes())
    }

    /// The key's expiry time in milliseconds since 1970, if it has one.
    pub fn expiry_ms(self) -> Option<u64> {
        self.0.expires_at_ms()
    }

    /// Whether the key has not expired by `now_ms`.
    #[inline]
    pub fn is_live(self, now_ms: u64) -> bool {
        self.expiry_ms().is_none_or(|at_ms| at_ms > now_ms)
    }

    /// When the key was last used, in seconds on the monotonic clock.
    pub fn used_at_seconds(self) -> i64 {
        last_use::used_at_seconds(self.0.last_use())
    }

    /// How often the key is used, from 0 to 255.
    pub fn frequency(self) -> u8 {
        last_use::frequency(self.0.last_use())
    }
}
