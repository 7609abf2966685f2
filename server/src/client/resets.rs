//! Limits how often a job is redelivered because its receivers reset their connections. Jedis closes
//! connections with a reset, so a program that pops a job and then closes would get the same job forever. But
//! resets cannot simply be ignored, because a dying worker also resets its connection.
//!
//! Only the master counts resets, and only in memory. If the master loses a count, a job may be delivered
//! once more, but is never lost.

use std::collections::BTreeMap;

use holdfast_storage::slots::in_flight::Ticket;
use holdfast_storage::slots::{ListMoment, LockedSlots, Pop};
use holdfast_storage::types::{Element, ValueRef};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A job counts as received once this many of its deliveries have ended with a reset.
const RESETS_MAX: u8 = 3;
/// Connection resets are counted for at most this many jobs of one pop. Resets of the pop's other jobs are
/// counted only after these first jobs have left the list for good.
const COUNTED_MAX: usize = 4096;
/// A table that reaches this many jobs is cleared. Most of its jobs have been confirmed in another way by
/// then.
const JOBS_MAX: usize = 4 * COUNTED_MAX;

/// The number of resets that have followed a job's deliveries, and when the last reset was counted (monotonic
/// clock, ns).
#[derive(Clone, Copy)]
struct Count(u8, u64);

/// A hash that identifies an element of the ticket's list.
fn mark_of(ticket: &Ticket, element: &[u8]) -> u64 {
    xxh3_64_with_seed(element, xxh3_64(&ticket.key) ^ u64::from(ticket.database))
}

/// Identifies an element in flight by the process that issued its ticket ([`Ticket::issuer`]), and by the
/// number that this process gave the element.
type ElementId = (u32, u64);

fn ids_of(ticket: &Ticket) -> impl Iterator<Item = ElementId> {
    (ticket.number..ticket.number.saturating_add(ticket.count))
        .map(|number| (ticket.issuer, number))
        .take(COUNTED_MAX)
}

/// The jobs that have returned to their lists because a client reset its connection.
#[derive(Default)]
pub struct Resets {
    /// The jobs that are back in their lists, keyed by their hash (`mark_of`) and their last number. Each
    /// value includes the state of the list when the job returned.
    returned: BTreeMap<(u64, u64), (Count, ListMoment)>,
    /// The jobs that are in flight, each with whether a reset of this delivery is counted.
    in_flight: BTreeMap<ElementId, (Count, bool)>,
}

fn insert_bounded<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    if table.len() >= JOBS_MAX {
        table.clear();
    }
    table.insert(key, value);
}

impl Resets {
    /// Records a pop for a client that has been blocked since `blocked_ns`. A client that has waited since
    /// before the job's last reset may have died together with the previous client, as the workers of one
    /// machine do, so its reset is not counted.
    pub fn on_pop(&mut self, data: &LockedSlots<'_>, pop: &Pop, ticket: &Ticket, blocked_ns: Option<u64>) {
        if self.returned.is_empty() {
            return;
        }
        for (index, (_, element)) in pop.entries().enumerate() {
            let mark = mark_of(ticket, &element);
            // If the job may have left the list in some other way than by a pop, this element can be a new
            // job with the same bytes.
            if let Some((_, (count, moment))) =
                self.returned.extract_if((mark, 0)..=(mark, u64::MAX), |_, _| true).next()
                && data.has_only_popped_since(&moment)
            {
                let id = (ticket.issuer, ticket.number + index as u64);
                let counts = blocked_ns.is_none_or(|ns| ns > count.1);
                insert_bounded(&mut self.in_flight, id, (count, counts));
            }
        }
    }

    /// Records a reset. Splits the ticket into parts, and returns each part with whether its jobs now count
    /// as received.
    pub fn on_reset(&mut self, ticket: &Ticket, now_ns: u64) -> Vec<(Ticket, bool)> {
        let mut parts = Vec::<(Ticket, bool)>::new();
        let mut add = |number, count, is_confirmed| match parts.last_mut() {
            Some((last, was_confirmed)) if *was_confirmed == is_confirmed => last.count += count,
            _ => parts.push((Ticket { number, count, ..ticket.clone() }, is_confirmed)),
        };
        for id in ids_of(ticket) {
            let (count, counts) = self.in_flight.remove(&id).unwrap_or((Count(0, 0), true));
            let count = if counts { Count(count.0 + 1, now_ns) } else { count };
            add(id.1, 1, count.0 == RESETS_MAX);
            if count.0 < RESETS_MAX {
                insert_bounded(&mut self.in_flight, id, (count, false));
            }
        }
        if let rest @ 1.. = ticket.count.saturating_sub(COUNTED_MAX as u64) {
            add(ticket.number + COUNTED_MAX as u64, rest, false);
        }
        parts
    }

    /// Notes that all of a ticket's elements have just returned to their list.
    pub fn on_return(&mut self, data: &mut LockedSlots<'_>, ticket: &Ticket) {
        let key = &*ticket.key;
        let moment = data.list_moment(&ticket.key);
        let Some(ValueRef::List(list)) = data.keyspace(key).peek(key, 0) else { return };
        let note = |(id, element): (ElementId, Element<'_>)| {
            if let Some((count, _)) = self.in_flight.remove(&id) {
                insert_bounded(
                    &mut self.returned,
                    (mark_of(ticket, &element), id.1),
                    (count, moment.clone()),
                );
            }
        };
        if ticket.is_from_right {
            ids_of(ticket).zip(list.iter_rev()).for_each(note)
        } else {
            ids_of(ticket).zip(list.iter()).for_each(note)
        }
    }
}
