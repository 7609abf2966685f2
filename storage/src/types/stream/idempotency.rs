//! What a stream remembers so that a retried XADD with IDMP does not add a second entry. For each producer,
//! the stream stores the names (idempotent IDs) of the producer's newest messages, and the entries that these
//! messages created.
//!
//! A name is forgotten when its producer has too many newer names, or when the name has expired. Deleting an
//! entry does not remove its name.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::id::StreamId;
use super::tree_memory::spare_bytes;
use crate::types::relocation::{Progress, Relocation};

/// Memory of a name (idempotent ID) in addition to its bytes: its entries in three collections, which are
/// about half full, and its reference counts.
const NAME_BYTES: usize =
    2 * (size_of::<(u64, Remembered)>() + size_of::<(Arc<[u8]>, u64)>() + size_of::<u64>()) + 16;
/// Memory of a producer in addition to its bytes. The producer's tree of names starts with room for eleven
/// names.
const PRODUCER_BYTES: usize =
    2 * size_of::<(Arc<[u8]>, Producer)>() + 11 * size_of::<(Arc<[u8]>, u64)>() + 16;

/// How long a stream remembers the idempotent IDs (names) of XADD with IDMP, and how many of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Seconds after which an idempotent ID expires.
    pub duration_s: u64,
    /// Maximum number of idempotent IDs that are remembered for one producer.
    pub names_max: u64,
}

impl Retention {
    /// The largest retention that a client or the configuration may set.
    pub const MAX: Self = Self { duration_s: 86_400, names_max: 10_000 };
}

/// An idempotency record: a producer's message (XADD with IDMP), and the ID of the entry that it created.
#[derive(Clone)]
pub(crate) struct Remembered {
    pub(crate) producer: Arc<[u8]>,
    pub(crate) name: Arc<[u8]>,
    pub(crate) id: StreamId,
    pub(crate) at_ms: u64,
}

#[derive(Default)]
struct Producer {
    /// For each idempotent ID of this producer, the key of its record in [`Idempotency::by_age`].
    numbers: BTreeMap<Arc<[u8]>, u64>,
    /// The keys of this producer's records in [`Idempotency::by_age`], oldest first.
    by_age: VecDeque<u64>,
}

/// A stream's idempotency records: the messages of XADD with IDMP that the stream remembers.
pub struct Idempotency {
    retention: Retention,
    /// All messages, keyed by an increasing number, so oldest first. Their timestamps never decrease.
    by_age: BTreeMap<u64, Remembered>,
    producers: BTreeMap<Arc<[u8]>, Producer>,
    pub(super) added: u64,
    /// Count of repeated messages, only for operators. It is not replicated, so a repeated message needs no
    /// log record.
    duplicates: AtomicU64,
    memory: usize,
}

impl Idempotency {
    pub(super) fn new(retention: Retention) -> Self {
        let (by_age, producers) = Default::default();
        Self { retention, by_age, producers, added: 0, duplicates: AtomicU64::new(0), memory: 0 }
    }

    /// How long the stream remembers idempotent IDs, and how many of them.
    pub fn retention(&self) -> Retention {
        self.retention
    }

    /// Number of producers with at least one remembered idempotent ID.
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// Number of remembered idempotent IDs of all producers.
    pub fn name_count(&self) -> usize {
        self.by_age.len()
    }

    /// Number of idempotent IDs that were ever added.
    pub fn added(&self) -> u64 {
        self.added
    }

    /// Number of repeated messages that this node has seen since it loaded the stream.
    pub fn duplicates(&self) -> u64 {
        self.duplicates.load(Ordering::Relaxed)
    }

    /// Counts a repeated message.
    pub fn count_duplicate(&self) {
        self.duplicates.fetch_add(1, Ordering::Relaxed);
    }

    /// The ID of the entry that this message created; `None` when the message's idempotent ID `name` is
    /// unknown or has expired.
    pub fn entry_of(&self, producer: &[u8], name: &[u8], now_ms: u64) -> Option<StreamId> {
        let known = &self.by_age[&self.number_of(producer, name)?];
        (self.expiry_ms(known) > now_ms).then_some(known.id)
    }

    /// All messages, oldest first.
    pub(crate) fn remembered(&self) -> impl Iterator<Item = &Remembered> {
        self.by_age.values()
    }

    /// When the idempotent IDs expire, in ms since 1970, soonest first.
    pub(crate) fn expiries_ms(&self) -> impl Iterator<Item = u64> {
        self.remembered().map(|known| self.expiry_ms(known))
    }

    fn expiry_ms(&self, known: &Remembered) -> u64 {
        known.at_ms.saturating_add(self.retention.duration_s.saturating_mul(1000))
    }

    pub(super) fn number_of(&self, producer: &[u8], name: &[u8]) -> Option<u64> {
        self.producers.get(producer)?.numbers.get(name).copied()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.memory + spare_bytes(&self.by_age) + spare_bytes(&self.producers)
    }

    /// Moves the records to newly allocated memory.
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) -> Progress {
        relocation.in_turn(
            self,
            &[
                |it, own| {
                    it.entries(&mut own.producers, |it, name, producer| {
                        it.shared_bytes(name);
                        it.queue(&mut producer.by_age);
                    })
                },
                |it, own| {
                    it.values(&mut own.by_age, |it, known| {
                        // A record must continue to share both of its names with its producer.
                        let (shared, _) =
                            own.producers.get_key_value(&known.producer).expect("it has a producer");
                        known.producer = shared.clone();
                        let producer = own.producers.get_mut(&known.producer).expect("it has a producer");
                        let number = producer.numbers.remove(&known.name).expect("both have the same names");
                        it.shared_bytes(&mut known.name);
                        producer.numbers.insert(known.name.clone(), number);
                        Ok(())
                    })
                },
                |it, own| it.entries(&mut own.by_age, |_, _, _| {}),
                |it, own| {
                    it.values(&mut own.producers, |it, producer| {
                        it.entries(&mut producer.numbers, |_, _, _| {})
                    })
                },
            ],
        )
    }

    /// Forgets all idempotent IDs, and uses this retention from now on.
    pub(super) fn begin_again(&mut self, retention: Retention) {
        let added = self.added;
        let duplicates = AtomicU64::new(self.duplicates());
        let before = std::mem::replace(self, Self { added, duplicates, ..Self::new(retention) });
        let bytes = before.memory_bytes();
        crate::types::deferred_free::free_later(before, bytes);
    }

    /// Remembers a message.
    pub(super) fn add(&mut self, producer: &[u8], name: &[u8], id: StreamId, at_ms: u64) {
        // A name is added again only after it has expired. The producer's older names have then expired, too,
        // and can be forgotten.
        while self.producers.get(producer).is_some_and(|known| {
            known.by_age.len() as u64 >= self.retention.names_max || known.numbers.contains_key(name)
        }) {
            self.forget_oldest_of(producer);
        }
        // Timestamps must not decrease, so that the oldest name always expires first. If the clock was set
        // back, the new name is just kept longer.
        let (number, at_ms) = match self.by_age.last_key_value() {
            Some((number, newest)) => (number + 1, at_ms.max(newest.at_ms)),
            None => (0, at_ms),
        };
        let producer = match self.producers.get_key_value(producer) {
            Some((shared, _)) => shared.clone(),
            None => {
                self.memory += PRODUCER_BYTES + producer.len();
                producer.into()
            }
        };
        let name: Arc<[u8]> = name.into();
        self.memory += NAME_BYTES + name.len();
        let known = self.producers.entry(producer.clone()).or_default();
        known.numbers.insert(name.clone(), number);
        known.by_age.push_back(number);
        self.by_age.insert(number, Remembered { producer, name, id, at_ms });
    }

    /// Forgets the oldest `count` names; `false` when there are fewer, and then nothing is changed.
    pub(super) fn forget_oldest(&mut self, count: u64) -> bool {
        let fits = count <= self.by_age.len() as u64;
        for _ in (0..count).take_while(|_| fits) {
            let oldest = self.remembered().next().expect("there are as many").producer.clone();
            self.forget_oldest_of(&oldest);
        }
        fits
    }

    fn forget_oldest_of(&mut self, producer: &[u8]) {
        let known = self.producers.get_mut(producer).expect("the caller has found the producer");
        let number = known.by_age.pop_front().expect("a producer has a name");
        let oldest = self.by_age.remove(&number).expect("both collections have the same names");
        known.numbers.remove(&oldest.name);
        self.memory -= NAME_BYTES + oldest.name.len();
        if known.by_age.is_empty() {
            self.producers.remove(producer);
            self.memory -= PRODUCER_BYTES + producer.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_bounded_for_each_producer_and_their_memory_is_counted() {
        let mut known = Idempotency::new(Retention { duration_s: 1, names_max: 10 });
        let empty = known.memory_bytes();
        for ms in 0..900u64 {
            known.add(&[ms as u8 % 2], &[ms as u8; 1000], StreamId { ms, seq: 0 }, ms);
        }
        assert_eq!((known.producer_count(), known.name_count()), (2, 20));
        assert!((20_000..30_000).contains(&known.memory_bytes()), "{}", known.memory_bytes());
        assert_eq!(known.expiries_ms().next(), Some(1880));
        assert!(!known.forget_oldest(21) && known.forget_oldest(20));
        assert_eq!((known.producer_count(), known.memory_bytes()), (0, empty));
    }

    #[test]
    fn names_expire_oldest_first_even_if_the_clock_is_set_back() {
        let mut known = Idempotency::new(Retention { duration_s: 1, names_max: 10 });
        known.add(b"p", b"first", StreamId::MIN, 5000);
        known.add(b"q", b"second", StreamId::MAX, 10);
        assert!(known.expiries_ms().eq([6000, 6000]));
    }
}
