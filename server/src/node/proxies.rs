//! What a member keeps for the proxies that are connected to it (decision 0036).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use holdfast_net::wire::frame::FrameKind;
use holdfast_storage::platform::locks::Mutex;

use crate::client::forwarding::seal::Seal;
use crate::cluster::bus_settings;
use crate::config::Config;

/// The most connections of one kind that the proxies at one IP address may have to this member. Each of them
/// can make the member buffer a frame.
const PER_ADDRESS_MAX: usize = 256;

type Counts = Arc<Mutex<BTreeMap<(IpAddr, FrameKind), usize>>>;

/// A member's state for proxies.
pub struct Proxies {
    /// Seals what proxies hold for their clients. It is `None` if the member accepts no proxy.
    pub seal: Option<Arc<Seal>>,
    connections: Counts,
}

/// Counts one connection of a proxy until this value is dropped.
pub struct CountedConnection(Counts, (IpAddr, FrameKind));

impl Proxies {
    /// Creates the state when the node starts.
    pub fn new(config: &Config) -> Self {
        let secrets = bus_settings::configured_secrets(config);
        let seal = || {
            Seal::new(secrets.current.iter().chain(&secrets.previous).map(Vec::as_slice))
                .inspect_err(|error| tracing::warn!(%error, "this member accepts no proxy"))
                .ok()
        };
        let seal = if secrets.of_proxies.is_empty() { None } else { seal() };
        Self { seal: seal.map(Arc::new), connections: Counts::default() }
    }

    /// Counts a new connection. Returns `None` if its address has too many, or if all proxies together have
    /// `total_max` of this kind.
    pub fn count(&self, from: IpAddr, kind: FrameKind, total_max: u64) -> Option<CountedConnection> {
        let key = (from.to_canonical(), kind);
        let mut counts = self.connections.lock();
        let total: usize = counts.iter().filter(|(key, _)| key.1 == kind).map(|(_, count)| count).sum();
        if total as u64 >= total_max || counts.get(&key).is_some_and(|count| *count >= PER_ADDRESS_MAX) {
            return None;
        }
        *counts.entry(key).or_default() += 1;
        Some(CountedConnection(self.connections.clone(), key))
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.0.lock();
        if let Some(count @ 2..) = counts.remove(&self.1) {
            counts.insert(self.1, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_for_each_address_and_in_total() {
        let proxies = Proxies::new(&Config::default());
        let total_max = PER_ADDRESS_MAX as u64 + 1;
        let count = |last| proxies.count([10, 0, 0, last].into(), FrameKind::ProxyClients, total_max);
        let mut held = Vec::from_iter(std::iter::from_fn(|| count(1)));
        assert_eq!(held.len(), PER_ADDRESS_MAX);
        held.extend(count(2));
        assert!(held.len() > PER_ADDRESS_MAX && count(3).is_none());
        held.clear();
        assert!(proxies.connections.lock().is_empty());
    }
}
