//! Bounds how often a job comes back because its receivers reset their connections. Jedis closes with a
//! reset, so a program that pops and closes would get the same job for ever. But a dying worker resets, too.
//!
//! Only the master counts, in memory. Whatever it forgets costs a further delivery, and never a job.

use std::collections::BTreeMap;

use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::{ListMoment, LockedSlots, Pop};
use holdfast_storage::types::ValueRef;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// This many resets confirm a job.
const RESETS_MAX: u8 = 3;
/// The most jobs that each table has, and that are counted of one pop.
const JOBS_MAX: usize = 4096;

/// How many resets have followed a job's deliveries, and when the last was counted: monotonic clock, ns.
#[derive(Clone, Copy)]
struct Count(u8, u64);

/// Stands for an element of the ticket's list.
fn mark_of(ticket: &Ticket, element: &[u8]) -> u64 {
    xxh3_64_with_seed(element, xxh3_64(&ticket.key) ^ u64::from(ticket.database))
}

/// Names an element in flight: [`Ticket::issuer`], and its number.
type ElementId = (u32, u64);

fn ids_of(ticket: &Ticket) -> impl Iterator<Item = ElementId> {
    (ticket.number..ticket.number.saturating_add(ticket.count))
        .map(|number| (ticket.issuer, number))
        .take(JOBS_MAX)
}

/// The jobs that have come back after a reset.
#[derive(Default)]
pub struct Resets {
    /// Those in their lists, by their marks, with the moment of their return.
    returned: BTreeMap<u64, (Count, ListMoment)>,
    /// Those in flight, and whether a reset of this delivery counts.
    in_flight: BTreeMap<ElementId, (Count, bool)>,
}

fn insert_bounded<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    if table.len() >= JOBS_MAX {
        table.pop_first();
    }
    table.insert(key, value);
}

impl Resets {
    /// Notes a pop for a client that has been blocked since this time. One that has waited since before the
    /// last reset may have died at the same moment, as the workers of one machine do.
    pub fn on_pop(&mut self, data: &LockedSlots<'_>, pop: &Pop, ticket: &Ticket, blocked_ns: Option<u64>) {
        if self.returned.is_empty() {
            return;
        }
        for (index, (_, element)) in pop.entries().enumerate() {
            // If the job may have left in another way, this can be a new one with the same bytes.
            if let Some((count, moment)) = self.returned.remove(&mark_of(ticket, element))
                && data.has_only_popped_since(&moment)
            {
                let (id, counts) =
                    ((ticket.issuer, ticket.number + index as u64), blocked_ns.is_none_or(|ns| ns > count.1));
                insert_bounded(&mut self.in_flight, id, (count, counts));
            }
        }
    }

    /// Notes a reset, and returns how many of the ticket's first elements it confirms.
    pub fn on_reset(&mut self, ticket: &Ticket, now_ns: u64) -> u64 {
        let mut confirmed = 0;
        for id in ids_of(ticket) {
            let (count, counts) = self.in_flight.remove(&id).unwrap_or((Count(0, 0), true));
            let count = if counts { Count(count.0.saturating_add(1), now_ns) } else { count };
            if counts && count.0 >= RESETS_MAX && id.1 == ticket.number + confirmed {
                confirmed += 1;
            } else {
                insert_bounded(&mut self.in_flight, id, (count, false));
            }
        }
        confirmed
    }

    /// Notes that all of a ticket's elements have just returned to their list.
    pub fn on_return(&mut self, data: &mut LockedSlots<'_>, ticket: &Ticket) {
        let (key, moment) = (&*ticket.key, data.list_moment(&ticket.key));
        let Some(ValueRef::List(list)) = data.keyspace(key).peek(key, 0) else { return };
        let note = |(id, element)| {
            if let Some((count, _)) = self.in_flight.remove(&id) {
                insert_bounded(&mut self.returned, mark_of(ticket, element), (count, moment.clone()));
            }
        };
        match ticket.is_from_right {
            true => ids_of(ticket).zip(list.iter_rev()).for_each(note),
            false => ids_of(ticket).zip(list.iter()).for_each(note),
        }
    }
}
