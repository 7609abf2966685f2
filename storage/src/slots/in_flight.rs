//! FORMAT: elements in flight, which are list elements that were popped but whose receipt the client has not
//! confirmed yet (`at-least-once-keys`). They are ordinary data of [`DatabaseId::IN_FLIGHT`], so replicas,
//! snapshots, migrations, the archive and a standby carry them. A hash with the name of the list has a field
//! for each element.
//!
//! ```text
//! field = database u8 | end u8: 0 left, 1 right | holder u32 | issuer u32 | number u64      big-endian
//! value = the list's expiry time in ms, or 0: u64, little-endian | element
//! ```
//!
//! [`Ticket`] says what the numbers mean.
//!
//! [`DatabaseId::IN_FLIGHT`]: holdfast_ids::DatabaseId::IN_FLIGHT
//! [`Ticket`]: crate::slots::in_flight::Ticket

use std::collections::BTreeMap;

use holdfast_ids::{DatabaseId, SlotId};
use serde::{Deserialize, Serialize};

use super::pops::read_entry;
use super::slot::Slot;
use crate::mutation::ListEnd;
use crate::types::{Hash, List, ValueRef};

const FIELD_BYTES: usize = 18;

/// Identifies the elements of one pop while they are in flight, that is, until the client's receipt of them
/// is confirmed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The list's key.
    #[serde(with = "serde_bytes")]
    pub key: Box<[u8]>,
    /// The list's database.
    pub database: u8,
    /// Whether the elements came from the tail.
    pub is_from_right: bool,
    /// Identifies the process that the client is connected to, by the low bits of its incarnation (the number
    /// of the node's start).
    pub holder: u32,
    /// The process that has popped the elements.
    pub issuer: u32,
    /// The sequence number of the first element. The process that pops elements (`issuer`) numbers them in
    /// ascending order.
    pub number: u64,
    /// How many elements there are.
    pub count: u64,
}

impl Ticket {
    /// The slot of the list.
    pub fn slot(&self) -> SlotId {
        SlotId::from_key(&self.key)
    }

    /// Whether all of the ticket's elements are still in flight. `slot` must be the slot of the list.
    pub fn is_in_flight(&self, slot: &Slot) -> bool {
        hash_of_list(slot, &self.key).is_some_and(|hash| self.fields().all(|field| hash.contains(&field)))
    }

    /// The hash fields under which the ticket's elements are stored, in the order in which they were popped.
    pub(super) fn fields(&self) -> impl DoubleEndedIterator<Item = [u8; FIELD_BYTES]> + '_ {
        (self.number..self.number.saturating_add(self.count)).map(|number| {
            let mut field = [0; FIELD_BYTES];
            (field[0], field[1]) = (self.database, self.is_from_right.into());
            field[2..6].copy_from_slice(&self.holder.to_be_bytes());
            field[6..10].copy_from_slice(&self.issuer.to_be_bytes());
            field[10..].copy_from_slice(&number.to_be_bytes());
            field
        })
    }

    fn of_field(key: &[u8], field: &[u8]) -> Option<Self> {
        let ([database, end], rest) = field.split_first_chunk()?;
        let (holder, rest) = rest.split_first_chunk()?;
        let (issuer, number) = rest.split_first_chunk()?;
        Some(Self {
            key: key.into(),
            database: *database,
            is_from_right: *end == 1,
            holder: u32::from_be_bytes(*holder),
            issuer: u32::from_be_bytes(*issuer),
            number: u64::from_be_bytes(number.try_into().ok()?),
            count: 1,
        })
    }
}

/// The hash that stores the in-flight elements (popped, but not yet confirmed) of the lists with this name in
/// all databases.
pub(super) fn hash_of_list<'s>(slot: &'s Slot, key: &[u8]) -> Option<&'s Hash> {
    match slot.keyspace(DatabaseId::IN_FLIGHT).peek(key, 0)? {
        ValueRef::Hash(hash) => Some(hash),
        _ => None,
    }
}

fn for_each_hash(slot: &Slot, mut each: impl FnMut(&[u8], &Hash)) {
    slot.keyspace(DatabaseId::IN_FLIGHT).for_each(|key, value, _| {
        if let ValueRef::Hash(hash) = value {
            each(key, hash);
        }
    });
}

/// A ticket for each of the slot's elements in flight, ordered by issuer and number.
pub fn tickets(slot: &Slot) -> Vec<Ticket> {
    let mut tickets = Vec::new();
    for_each_hash(slot, |key, hash| {
        tickets.extend(hash.iter().filter_map(|(field, _)| Ticket::of_field(key, field)))
    });
    tickets.sort_unstable_by_key(|ticket| (ticket.issuer, ticket.number));
    tickets
}

/// The in-flight elements (popped, but not yet confirmed) of one list, arranged so that a copy of the data
/// can put them back into the list.
#[derive(Default)]
pub struct Returning {
    /// The elements to put back at the list's head, and those to put back at its tail, each in the list's
    /// order.
    pub ends: [List; 2],
    /// The list's expiry time. It is needed if the pops have emptied the list, so that the key no longer
    /// exists.
    pub expiry_ms: Option<u64>,
}

/// The slot's elements in flight, by the database and the name of their list.
pub fn returning(slot: &Slot) -> BTreeMap<(DatabaseId, Vec<u8>), Returning> {
    let mut lists = BTreeMap::<_, Returning>::new();
    for ticket in tickets(slot) {
        let entry = |field: [u8; FIELD_BYTES]| read_entry(hash_of_list(slot, &ticket.key)?.get(&field)?);
        for (expiry_ms, element) in ticket.fields().filter_map(entry) {
            let list = lists.entry((DatabaseId(ticket.database), ticket.key.to_vec())).or_default();
            list.expiry_ms = Some(expiry_ms).filter(|at_ms| *at_ms > 0);
            let inwards = if ticket.is_from_right { ListEnd::Left } else { ListEnd::Right };
            list.ends[usize::from(ticket.is_from_right)].push(inwards, element);
        }
    }
    lists
}

/// How many elements of the slot are in flight.
pub fn count(slot: &Slot) -> u64 {
    let mut count = 0;
    for_each_hash(slot, |_, hash| count += hash.len() as u64);
    count
}

/// The in-flight elements (popped, but not yet confirmed) of one list. Elements that the same master has
/// popped are returned in the order of their pops.
pub fn elements<'s>(slot: &'s Slot, database: DatabaseId, key: &[u8]) -> Vec<&'s [u8]> {
    let all = hash_of_list(slot, key).into_iter().flat_map(Hash::iter);
    let own = all.filter(|(field, _)| field.first() == Some(&database.0));
    let ordered: BTreeMap<_, _> =
        own.filter_map(|(field, value)| Some((field.get(6..)?, read_entry(value)?.1))).collect();
    ordered.into_values().collect()
}

#[cfg(test)]
mod tests {
    use holdfast_test_support::samples;

    use super::*;

    #[test]
    fn a_field_has_the_bytes_of_the_sample() {
        let key = b"jobs".as_slice().into();
        let ticket =
            Ticket { key, database: 3, is_from_right: true, holder: 4, issuer: 5, number: 6, count: 1 };
        let field = ticket.fields().next().unwrap();
        samples::check("in-flight", &[("field".to_owned(), field.to_vec())]);
        assert_eq!(Ticket::of_field(b"jobs", &field), Some(ticket));
        assert_eq!(Ticket::of_field(b"jobs", &field[1..]), None);
    }
}
