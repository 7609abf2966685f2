//! The memory that all clients' requests, replies and subscriptions take together. When it is more than
//! `maxmemory-clients` allows, the largest clients are disconnected.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use super::clients::{ClientInfo, Clients};
use crate::config::Config;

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
    clients.retain(|client| !client.no_evict.load(Relaxed));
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
