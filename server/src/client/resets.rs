//! Bounds how often a job comes back because its receivers reset their connections. Jedis closes with a
//! reset, so a program that pops and closes would get the same job for ever. But a dying worker resets, too.
//!
//! Only the master counts, in memory. Whatever it forgets costs a further delivery, and never a job.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// This many resets confirm a job.
const RESETS_MAX: u8 = 3;
/// The most jobs that each table has.
const JOBS_MAX: usize = 4096;

/// How many resets have followed a job's deliveries, and when the last was counted: monotonic clock, ns.
#[derive(Clone, Copy)]
struct Count(u8, u64);

/// Stands for the elements of one pop, in the order in which they leave the list `key`.
pub fn mark_of<'e>(database: u8, key: &[u8], elements: impl Iterator<Item = &'e [u8]>) -> u64 {
    elements.fold(xxh3_64(key) ^ u64::from(database), |mark, element| xxh3_64_with_seed(element, mark))
}

/// A ticket's issuer and number.
type TicketId = (u32, u64);

/// The jobs that have come back after a reset.
#[derive(Default)]
pub struct Resets {
    /// Those in their lists, by their marks.
    returned: BTreeMap<u64, Count>,
    /// Those in flight, and whether a reset of this delivery counts.
    in_flight: BTreeMap<TicketId, (Count, bool)>,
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
    pub fn on_pop(&mut self, ticket: TicketId, mark: impl FnOnce() -> u64, blocked_ns: Option<u64>) {
        if !self.returned.is_empty()
            && let Some(count) = self.returned.remove(&mark())
        {
            insert_bounded(&mut self.in_flight, ticket, (count, blocked_ns.is_none_or(|ns| ns > count.1)));
        }
    }

    /// Notes a reset, and returns whether it confirms the job.
    pub fn on_reset(&mut self, ticket: TicketId, now_ns: u64) -> bool {
        let (count, counts) = self.in_flight.remove(&ticket).unwrap_or((Count(0, 0), true));
        let count = if counts { Count(count.0.saturating_add(1), now_ns) } else { count };
        insert_bounded(&mut self.in_flight, ticket, (count, false));
        counts && count.0 >= RESETS_MAX
    }

    /// Notes that a ticket's elements are in their list again.
    pub fn on_return(&mut self, ticket: TicketId, mark: impl FnOnce() -> u64) {
        if let Some((count, _)) = self.in_flight.remove(&ticket) {
            insert_bounded(&mut self.returned, mark(), count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_equal_jobs_nor_the_waiting_workers_of_a_dead_machine_add_up() {
        let mut resets = Resets::default();
        (0..9).for_each(|number| resets.on_pop((1, number), || 7, None));
        for number in 0..20 {
            if number >= 9 {
                resets.on_pop((1, number), || 7, Some(50));
            }
            assert!(!resets.on_reset((1, number), 100 + number));
            resets.on_return((1, number), || 7);
        }
        let confirms = [200, 300].map(|ns| {
            resets.on_pop((1, ns), || 7, Some(ns));
            (resets.on_reset((1, ns), ns + 1), resets.on_return((1, ns), || 7)).0
        });
        assert_eq!(confirms, [false, true]);
    }
}
