//! Tracks the total memory of all clients' requests, replies and subscriptions. When the total exceeds
//! `maxmemory-clients`, the largest clients are disconnected.

use std::cmp::Reverse;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use holdfast_storage::platform::locks::Mutex;

use super::clients::{ClientInfo, Clients};
use crate::config::Config;

/// [`Sample::recount_largest`] looks at this many clients at most, each with at least this many bytes.
const LARGEST_MAX: usize = 32;
const LARGE_BYTES: usize = 64 << 10;

/// The total memory of all clients at the last measurement. An exact, current total would require every
/// request to update a shared counter.
#[derive(Default)]
pub struct Sample {
    bytes: AtomicU64,
    /// The largest clients, each with its share of `bytes`.
    largest: Mutex<Vec<(Weak<ClientInfo>, usize)>>,
}

impl Sample {
    /// The total.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Measures all clients, except those that are being disconnected.
    pub fn take(&self, clients: &Clients) {
        let staying = clients.all().into_iter().filter(|client| !client.killed.load(Relaxed));
        let mut all = Vec::from_iter(staying.map(|client| (Arc::downgrade(&client), client.memory_bytes())));
        let total = all.iter().map(|(_, bytes)| *bytes as u64).sum();
        all.retain(|(_, bytes)| *bytes >= LARGE_BYTES);
        all.sort_by_key(|(_, bytes)| Reverse(*bytes));
        all.truncate(LARGEST_MAX);
        let mut largest = self.largest.lock();
        *largest = all;
        self.bytes.store(total, Relaxed);
    }

    /// Subtracts the memory that the largest clients have freed since the last measurement, such as a long
    /// reply that was sent.
    pub fn recount_largest(&self) {
        if self.bytes() < LARGE_BYTES as u64 {
            return;
        }
        for (client, counted) in &mut *self.largest.lock() {
            let freed = counted.saturating_sub(client.upgrade().map_or(0, |client| client.memory_bytes()));
            *counted -= freed;
            self.bytes.fetch_sub(freed as u64, Relaxed);
        }
    }
}

/// Recounts the memory of all clients and returns the total, in bytes.
pub fn of_all(clients: &Clients) -> u64 {
    let mut bytes = 0;
    for client in clients.all() {
        clients.count_memory(&client);
        bytes += client.memory_bytes() as u64;
    }
    bytes
}

/// Disconnects the largest clients while all clients together are above `maxmemory-clients`. Called when
/// `client` may have grown. Without that limit it costs next to nothing.
pub fn keep_to_limit(clients: &Clients, config: &Config, client: &ClientInfo) {
    let limit = config.maxmemory_clients.bytes(config.maxmemory);
    if limit > 0 && clients.count_memory(client) as u64 > limit {
        close_largest(clients, limit);
    }
}

/// Enforces the limit for all clients. This catches what [`keep_to_limit`] misses: messages from other
/// clients, and a new limit.
pub fn keep_all_to_limit(clients: &Clients, config: &Config) {
    let limit = config.maxmemory_clients.bytes(config.maxmemory);
    if limit > 0 && of_all(clients) > limit {
        close_largest(clients, limit);
    }
}

fn close_largest(clients: &Clients, limit: u64) {
    let evicted = &clients.evicted;
    let mut clients = clients.all();
    let mut bytes: u64 = clients.iter().map(|client| client.memory_bytes() as u64).sum();
    clients.retain(|client| !client.options.no_evict.load(Relaxed));
    clients.sort_by_cached_key(|client| Reverse(client.memory_bytes()));
    for client in clients {
        let own_bytes = client.memory_bytes();
        if bytes <= limit || own_bytes == 0 {
            return;
        }
        tracing::warn!(
            client = %client.address,
            bytes = own_bytes,
            limit,
            "closing the largest client: all clients together are above maxmemory-clients"
        );
        client.kill();
        evicted.add(1);
        bytes = bytes.saturating_sub(own_bytes as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_of_clients_with_medium_buffers_stops_counting_when_the_buffers_are_freed() {
        let (clients, sample, address) = (Clients::default(), Sample::default(), ([127, 0, 0, 1], 1).into());
        let crowd = Vec::from_iter((0..30).map(|_| clients.connect(address, address, 0)));
        crowd.iter().for_each(|client| client.memory.query_buffer_bytes.store(100_000, Relaxed));
        sample.take(&clients);
        assert_eq!(sample.bytes(), 3_000_000);
        crowd.iter().for_each(|client| client.memory.query_buffer_bytes.store(0, Relaxed));
        sample.recount_largest();
        assert_eq!(sample.bytes(), 0);
    }
}
