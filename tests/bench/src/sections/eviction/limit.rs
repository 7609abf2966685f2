//! The eviction policies, and the memory limit under which they are compared.

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::client::{Client, field};
use holdfast_harness::peers::Family;

use crate::programs::Kind;

/// The keys that a policy may evict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Evicts {
    /// Any key.
    AllKeys,
    /// Only keys with an expiry.
    VolatileKeys,
}

/// A policy that evicts.
#[derive(Clone, Copy)]
pub struct Policy {
    /// The value of `maxmemory-policy`.
    pub name: &'static str,
    /// The keys that it may evict.
    pub evicts: Evicts,
    /// The peer with which it is compared.
    pub peer: Kind,
}

/// The policies that one of the peers has, in the order of the report.
pub fn all_policies() -> Vec<Policy> {
    use Evicts::{AllKeys, VolatileKeys};
    let first = Some(Kind::FIRST_PEER);
    // Valkey has no LRM policies.
    let with_lrm = Kind::all().into_iter().skip(1).find(|peer| peer.program().family != Family::Valkey);
    let policies = [
        ("allkeys-lru", AllKeys, first),
        ("allkeys-lfu", AllKeys, first),
        ("allkeys-random", AllKeys, first),
        ("allkeys-lrm", AllKeys, with_lrm),
        ("volatile-lru", VolatileKeys, first),
        ("volatile-lfu", VolatileKeys, first),
        ("volatile-random", VolatileKeys, first),
        ("volatile-ttl", VolatileKeys, first),
        ("volatile-lrm", VolatileKeys, with_lrm),
    ];
    policies
        .into_iter()
        .filter_map(|(name, evicts, peer)| Some(Policy { name, evicts, peer: peer? }))
        .collect()
}

/// The `maxmemory` at which the server is full with its present keys. With this limit, all servers keep the
/// same number of keys, although they need different amounts of memory for a key.
///
/// # Errors
/// When the server does not answer.
pub fn present_bytes(client: &mut Client) -> Result<u64> {
    let info = client.try_call(&["INFO", "memory"])?.text();
    let number = |name| field(&info, name).and_then(|value| value.parse::<u64>().ok());
    let used = number("used_memory").context("INFO has no used_memory")?;
    Ok(used - number("mem_not_counted_for_evict").unwrap_or(0))
}

/// Changes a setting of the server at this port.
///
/// # Errors
/// When the server refuses.
pub fn configure(port: u16, name: &str, value: &str) -> Result<()> {
    let reply = Client::connect(port)?.try_call(&["CONFIG", "SET", name, value])?;
    ensure!(reply.is_ok(), "CONFIG SET {name} {value} is answered {reply}");
    Ok(())
}
