//! A hash as clients see it at a given time. Fields whose expiry has passed stay in the hash until they are
//! deleted; this view leaves them out.

use super::Hash;

/// A hash without the fields that have expired by a given time.
#[derive(Clone, Copy)]
pub struct LiveHash<'h> {
    hash: &'h Hash,
    /// The time at which the hash is viewed. It is `None` if no field has expired by then, so that nothing
    /// needs to be filtered.
    now_ms: Option<u64>,
}

impl Hash {
    /// The hash as it is at `now_ms`; `None` when all its fields have expired.
    pub fn at(&self, now_ms: u64) -> Option<LiveHash<'_>> {
        let is_due = self.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let live = LiveHash { hash: self, now_ms: is_due.then_some(now_ms) };
        // Count the fields only if some have expired, because counting the fields of a small hash iterates
        // over it.
        (if is_due { live.len() > 0 } else { !self.is_empty() }).then_some(live)
    }
}

impl<'h> LiveHash<'h> {
    /// Whether the hash has expired fields that are not deleted yet. The more there are, the more
    /// [`Self::random`] costs.
    pub fn has_expired(self) -> bool {
        self.now_ms.is_some()
    }

    fn is_live(self, field: &[u8]) -> bool {
        let Some(now_ms) = self.now_ms else { return true };
        self.hash.expiry_ms(field).is_none_or(|at_ms| at_ms > now_ms)
    }

    /// Number of fields; never 0.
    #[expect(clippy::len_without_is_empty, reason = "a hash without fields is no hash")]
    pub fn len(self) -> usize {
        self.hash.len() - self.now_ms.map_or(0, |now_ms| self.hash.expired_len(now_ms))
    }

    /// A field's value; `None` when the field does not exist or has expired.
    pub fn get(self, field: &[u8]) -> Option<&'h [u8]> {
        self.hash.get(field).filter(|_| self.is_live(field))
    }

    /// Whether the field exists and has not expired.
    pub fn contains(self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// When a field expires, in ms since 1970; `None` when it does not.
    pub fn expiry_ms(self, field: &[u8]) -> Option<u64> {
        self.hash.expiry_ms(field).filter(|&at_ms| self.now_ms.is_none_or(|now_ms| at_ms > now_ms))
    }

    /// The live fields with their values.
    pub fn iter(self) -> impl Iterator<Item = (&'h [u8], &'h [u8])> {
        self.hash.iter().filter(move |(field, _)| self.is_live(field))
    }

    /// Scans about `count` fields from `cursor` on, and calls `show` with each that has not expired; see
    /// [`Hash::scan`].
    pub fn scan(self, cursor: u64, count: usize, mut show: impl FnMut(&'h [u8], &'h [u8])) -> u64 {
        self.hash.scan(cursor, count, |field, value| {
            if self.is_live(field) {
                show(field, value);
            }
        })
    }

    /// A random live field with its value; each is equally likely.
    pub fn random(self, rng: &mut fastrand::Rng) -> (&'h [u8], &'h [u8]) {
        /// After this many random draws in a row have hit expired fields, probably few live fields are left,
        /// so the code iterates over them instead.
        const DRAWS_MAX: usize = 32;
        for _ in 0..DRAWS_MAX {
            let (field, value) = self.hash.random(rng);
            if self.is_live(field) {
                return (field, value);
            }
        }
        self.iter().nth(rng.usize(..self.len())).expect("there is a field")
    }
}
