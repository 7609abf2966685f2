//! The entry of a value that is, or may become, [cold as a whole](crate::types::cold_value). The caller must
//! account for every change of the entry's size.

use super::{Entry, Header, HeaderValue};
use crate::types::cold::{self, Place, Sizes};
use crate::types::cold_value::{ColdType, ColdValue, ReadValue};
use crate::types::heap_block::Kind;
use crate::types::key_hash::hash_of;
use crate::types::table::Keyed;
use crate::types::{Type, ValueRef, last_use, value_format};

impl Entry {
    /// Moves the value into memory if it is cold.
    #[cold]
    pub(super) fn warm(&mut self) {
        let key_hash = hash_of(self.key());
        if let Kind::Large(block) = self.0.view_mut()
            && let Header::Cold(cold) = block.header_mut()
        {
            cold::store().recent_reads.note(key_hash, cold.bytes());
            *block.header_mut() = Header::Warm(HeaderValue::of(cold.take_value()));
        }
    }

    /// Whether the value is large, has recently been read from its cold file, and is still being used.
    /// Cooling it would probably cause the next read at once.
    pub(crate) fn is_in_heavy_use(&self) -> bool {
        const IDLE_S_MAX: u32 = 1;
        let store = cold::store();
        let id = || self.cold_value().map_or_else(|| hash_of(self.key()), ColdValue::read_id);
        store.recent_reads.contains(id, self.data_bytes(), store.memory_limit())
            && last_use::idle_seconds(self.last_use()) <= IDLE_S_MAX
            && !store.is_always()
    }

    /// The value, if it is cold as a whole.
    #[inline]
    pub(crate) fn cold_value(&self) -> Option<&ColdValue> {
        match self.0.view() {
            Kind::Large(block) if let Header::Cold(cold) = block.header() => Some(cold),
            Kind::Small(_) | Kind::Large(_) => None,
        }
    }

    /// As [`Self::cold_value`], to drop the cached copy or to replace the place.
    pub(crate) fn cold_value_mut(&mut self) -> Option<&mut ColdValue> {
        let Kind::Large(block) = self.0.view_mut() else { return None };
        if let Header::Cold(cold) = block.header_mut() { Some(cold) } else { None }
    }

    /// The value, unless it is cold as a whole.
    #[inline]
    pub(crate) fn warm_value(&self) -> Option<ValueRef<'_>> {
        self.cold_value().is_none().then(|| self.value())
    }

    /// The value's type. This reads nothing from disk.
    pub(crate) fn value_type(&self) -> Type {
        self.cold_value().map_or_else(|| self.value().value_type(), ColdValue::value_type)
    }

    /// The value, for a single use.
    #[inline]
    pub(crate) fn read(&self) -> ReadValue<'_> {
        self.cold_value().map_or_else(|| ReadValue::Borrowed(self.value()), ColdValue::read)
    }

    /// Appends the value in the value format. A cold value need not be decoded for that.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self.cold_value().filter(|cold| !cold.is_cached()) {
            Some(cold) => out.extend_from_slice(&cold.place.read()),
            None => value_format::encode(self.value(), out),
        }
    }

    /// An entry with the same key, value and expiry. A cold value is not read.
    pub(crate) fn copy(&self) -> Self {
        match self.cold_value() {
            Some(cold) => {
                Self::with_header(self.key(), Header::Cold(Box::new(cold.share())), self.expires_at_ms(), 0)
            }
            None => Self::with_value(self.key(), value_format::copy(self.value()), self.expires_at_ms(), 0),
        }
    }

    /// The type of the value if it is in memory and may become cold as a whole.
    pub(crate) fn cold_type(&self, sizes: Sizes) -> Option<ColdType> {
        // The key stays in memory, so its length does not count.
        ColdType::of(self.warm_value()?, self.memory_bytes() - self.key().len(), sizes)
    }

    /// About how many bytes of memory the entry takes when its value is cold.
    pub(crate) fn memory_bytes_when_cold(&self) -> usize {
        /// The header of the block, its word, and the bytes before the key.
        const BLOCK_BYTES: usize = 30;
        BLOCK_BYTES + self.key().len() + size_of::<ColdValue>()
    }

    /// Replaces the value by the place to which [`Self::encode`] was written.
    pub(crate) fn cool(&mut self, place: Place, cold_type: ColdType) {
        // A string that has grown may have as much spare capacity again, which it loses here.
        let bytes_max = if matches!(cold_type, ColdType::String) { place.len() } else { usize::MAX };
        let warm_bytes = self.memory_bytes();
        let cold = Header::Cold(Box::new(ColdValue::new(place, cold_type)));
        *self = Self::with_header(self.key(), cold, self.expires_at_ms(), self.last_use());
        // Otherwise the size of the data stays exactly as it was.
        let freed_bytes = warm_bytes.saturating_sub(self.memory_bytes()).min(bytes_max);
        self.cold_value_mut().expect("the value has just become cold").set_bytes(freed_bytes);
    }
}
