//! Settings that hold on all nodes. The registry stores them. A stored value overrides a node's files.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::registry::Registry;
use holdfast_cluster::registry::change::Change;
use xxhash_rust::xxh3::xxh3_64;

use super::Node;
use crate::config::Caller;
use crate::platform;

/// These are stored wherever they are set. A value that is new in a node's file is stored, too.
const OF_CLUSTER: [&str; 2] = ["at-least-once-keys", "at-least-once-confirm-time"];
/// These are stored when they are set on `service-port`. Applications set them at their start, and none of
/// them depends on the machine.
const OF_APPLICATIONS: [&str; 19] = [
    "notify-keyspace-events",
    "maxmemory-policy",
    "timeout",
    "busy-reply-threshold",
    "proto-max-bulk-len",
    "client-output-buffer-limit",
    "slowlog-log-slower-than",
    "slowlog-max-len",
    "latency-monitor-threshold",
    "hash-max-listpack-entries",
    "hash-max-listpack-value",
    "list-max-listpack-size",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "zset-max-listpack-entries",
    "zset-max-listpack-value",
    "stream-node-max-bytes",
    "stream-node-max-entries",
];
/// The longest value that is stored, bytes. Every change of the registry carries the settings.
pub const VALUE_BYTES_MAX: usize = 4096;
/// How many earlier values of a setting are remembered, as hashes. Half of them are its first values, which
/// the nodes' files may have for years. A node whose file has a forgotten value stores it again at its start.
const EARLIER_MAX: usize = 64;
/// Pause after a proposal that has failed, ms.
const PROPOSE_AGAIN_MS: u64 = 1000;

/// The main name of the directive `name`, if a CONFIG SET of it is stored.
pub fn stored_name(name: &[u8], is_of_service_port: bool) -> Option<&'static str> {
    let name = crate::config::main_name(str::from_utf8(name).ok()?)?;
    (OF_CLUSTER.contains(&name) || is_of_service_port && OF_APPLICATIONS.contains(&name)).then_some(name)
}

/// The change that stores these values.
pub fn change<'v>(registry: &Registry, values: impl IntoIterator<Item = (&'v str, String)>) -> Change {
    let mut settings = BTreeMap::new();
    for (name, value) in values {
        if OF_CLUSTER.contains(&name) && !was_stored(registry, name, &value) {
            let own = mark_of(&value);
            let mut all: Vec<&str> = [&*own].into_iter().chain(earlier(registry, name)).collect();
            if all.len() > EARLIER_MAX {
                all.remove(EARLIER_MAX / 2);
            }
            settings.insert(earlier_key(name), all.join(" "));
        }
        settings.insert(name.to_owned(), value);
    }
    Change::SetSettings { settings }
}

fn earlier_key(name: &str) -> String {
    format!("earlier {name}")
}

fn mark_of(value: &str) -> String {
    format!("{:x}", xxh3_64(value.as_bytes()))
}

fn earlier<'r>(registry: &'r Registry, name: &str) -> impl Iterator<Item = &'r str> + use<'r> {
    registry.settings.get(&earlier_key(name)).into_iter().flat_map(|marks| marks.split(' '))
}

fn was_stored(registry: &Registry, name: &str, value: &str) -> bool {
    let mark = mark_of(value);
    earlier(registry, name).any(|earlier| earlier == mark)
}

/// Settings that a CONFIG SET changes on this node and then stores. Until this is dropped, no stored value
/// overwrites them, because it may be older.
pub struct Storing(Arc<Node>, Vec<&'static str>);

impl Storing {
    /// Call this before the settings change.
    pub fn begin(node: &Arc<Node>, names: &[&'static str]) -> Self {
        node.storing_settings.lock().extend(names);
        Self(node.clone(), names.to_vec())
    }
}

impl Drop for Storing {
    fn drop(&mut self) {
        let Self(node, names) = self;
        for name in &*names {
            let mut storing = node.storing_settings.lock();
            if let Some(place) = storing.iter().position(|other| other == name) {
                storing.swap_remove(place);
            }
            // The registry may have got the changes of two clients in the other order.
            Arc::make_mut(&mut *node.shared_settings.lock()).remove(*name);
        }
        if !names.is_empty() {
            node.follow_shared_settings();
        }
    }
}

impl Node {
    /// Applies the stored settings that have changed since the last call.
    pub fn follow_shared_settings(&self) {
        let Some(cluster) = &self.cluster else { return };
        let (storing, mut known) = (self.storing_settings.lock(), self.shared_settings.lock());
        let registry = cluster.view().registry.clone();
        let stored = registry.settings.clone();
        for name in OF_CLUSTER.into_iter().chain(OF_APPLICATIONS).filter(|name| !storing.contains(name)) {
            let Some(value) = stored.get(name).filter(|value| known.get(name) != Some(value)) else {
                continue;
            };
            match self.config.set(&[(name.as_bytes(), value.as_bytes())], Caller::ADMINISTRATOR) {
                Ok(changed) => self.apply_config(&changed),
                Err(error) => {
                    tracing::error!(name, value, %error, "a setting of the cluster cannot be applied")
                }
            }
            let is_new = |configured| OF_CLUSTER.contains(&name) && !was_stored(&registry, name, configured);
            if let Some(configured) =
                self.config.configured_value(name).filter(|it| it != value && !is_new(it))
            {
                tracing::warn!(
                    name,
                    configured,
                    stored = value,
                    "the value that is stored for all nodes overrides this node's configuration; CONFIG SET changes it"
                );
            }
        }
        *known = stored;
    }
}

/// Follows the stored settings, and stores new values from this node's configuration. A value that was stored
/// before is not new: otherwise a node with an old file would take a change back at each start.
pub async fn follow(node: Arc<Node>) {
    let Some(cluster) = &node.cluster else { return };
    let (mut views, mut checked_in) = (cluster.view_changes(), None);
    loop {
        let registry = cluster.view().registry.clone();
        if registry.is_founded() && checked_in != Some(registry.cluster) {
            let configured =
                OF_CLUSTER.into_iter().filter_map(|name| Some((name, node.config.configured_value(name)?)));
            let new = configured.filter(|(name, value)| !was_stored(&registry, name, value));
            let new: Vec<_> = new.map(|(name, value)| (name, value.to_owned())).collect();
            // Until the node has caught up, its registry may lack the change that has stored the value.
            let is_current = cluster.knew_users_at(platform::monotonic_ns());
            if !new.is_empty() && (!is_current || cluster.propose(change(&registry, new)).await.is_err()) {
                platform::sleep_ms(PROPOSE_AGAIN_MS).await;
                continue;
            }
            checked_in = Some(registry.cluster);
        }
        node.follow_shared_settings();
        if views.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stored_setting_is_a_directive_under_its_main_name() {
        for name in OF_CLUSTER.into_iter().chain(OF_APPLICATIONS) {
            assert_eq!(stored_name(name.to_uppercase().as_bytes(), true), Some(name));
        }
        assert_eq!(stored_name(b"lua-time-limit", true), Some("busy-reply-threshold"));
        assert_eq!([stored_name(b"timeout", false), stored_name(b"maxmemory", true)], [None; 2]);
    }

    #[test]
    fn the_first_value_of_a_setting_is_known_after_any_number_of_changes() {
        let (mut registry, name) = (Registry::default(), OF_CLUSTER[0]);
        for value in 0..=200 {
            let Change::SetSettings { settings } = change(&registry, [(name, value.to_string())]) else {
                panic!()
            };
            registry.settings = settings.into();
        }
        assert!(was_stored(&registry, name, "0") && was_stored(&registry, name, "190"));
        assert_eq!(earlier(&registry, name).count(), EARLIER_MAX);
    }
}
