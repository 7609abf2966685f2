//! Settings that are stored for all nodes: in the registry, or by a lone node in its log. A stored value
//! overrides a node's file. Besides the directives, the store contains these entries:
//!
//! | name | value |
//! |---|---|
//! | `earlier NAME` | marks of the values that a directive of [`OF_CLUSTER`] has had |
//! | `overridden NAME` | marks of the values that files had when the directive was stored. A file with another value was edited later, and that edit has no effect |
//! | `grown` | records that the replica set has adopted the settings and passwords of the lone node from which it has grown |

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::registry::change::Change;
use holdfast_cluster::registry::passwords::Passwords;
use holdfast_ids::{DatabaseId, ShardId, SlotId};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_replication::Handle;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::types::ValueRef;

use super::Node;
use super::settings_state::{Entries, SettingsState};
use super::user_changes::{Changed, in_log};
use crate::acl::hash_of;
use crate::config::Caller;
use crate::config::directives::{DIRECTIVES, Directive};
use crate::platform;

/// All members need the same value of these settings, so they are stored no matter where they are set, even
/// in a file.
pub const OF_CLUSTER: [&str; 2] = ["at-least-once-keys", "at-least-once-confirm-time"];
/// Applications depend on these settings, and none of the settings depends on the machine. A standby gets
/// their stored values.
pub const OF_APPLICATIONS: [&str; 19] = [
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
/// Maximum number of marks in an entry, where each mark identifies one earlier value of a setting. Half of
/// the room is kept for the oldest marks, because the nodes' configuration files may contain those values for
/// years.
const MARKS_MAX: usize = 64;
/// Pause after a proposal that has failed, ms.
const PROPOSE_AGAIN_MS: u64 = 1000;
/// The system key in slot 0 under which a node without a cluster stores its settings, as a JSON object.
const NOTE: &[u8] = b":settings";
const EARLIER: &str = "earlier";
const OVERRIDDEN: &str = "overridden";
const GROWN: &str = "grown";

/// New values of entries; `None` removes one.
pub type Edit = BTreeMap<String, Option<String>>;

fn storable() -> impl Iterator<Item = &'static Directive> {
    DIRECTIVES.iter().filter(|directive| directive.can_be_stored())
}

fn marks<'e>(stored: &'e Entries, kind: &str, name: &str) -> Vec<&'e str> {
    stored.get(&format!("{kind} {name}")).into_iter().flat_map(|marks| marks.split(' ')).collect()
}

fn mark_of(value: &str) -> String {
    hash_of(value.as_bytes())[..16].to_owned()
}

fn has_mark(stored: &Entries, kind: &str, name: &str, value: &str) -> bool {
    marks(stored, kind, name).contains(&mark_of(value).as_str())
}

fn with_mark(stored: &Entries, kind: &str, name: &str, value: &str) -> Option<(String, Option<String>)> {
    let own = mark_of(value);
    let mut all = [vec![own.as_str()], marks(stored, kind, name)].concat();
    if all.len() > MARKS_MAX {
        all.remove(MARKS_MAX / 2);
    }
    (!has_mark(stored, kind, name, value)).then(|| (format!("{kind} {name}"), Some(all.join(" "))))
}

fn entries_in(notes: &Keyspace) -> Entries {
    let Some(ValueRef::String(text)) = notes.peek(NOTE, 0) else { return Entries::new() };
    serde_json::from_slice(text.bytes(&mut itoa::Buffer::new())).unwrap_or_else(|error| {
        tracing::error!(%error, "a setting of the cluster cannot be applied");
        Entries::new()
    })
}

/// The edit that removes the stored values of these directives.
pub fn removal(names: &[&str]) -> Edit {
    let keys = |name: &&str| [name.to_string(), format!("{OVERRIDDEN} {name}")];
    names.iter().flat_map(keys).map(|key| (key, None)).collect()
}

/// Stores the edit. The first edit in a directory that was detached from its cluster also stores the entries
/// of that cluster.
pub(super) async fn store(node: &Node, edit: Edit) -> CommandResult<Changed<()>> {
    if let Some(cluster) = &node.cluster {
        let proposed = cluster.propose(Change::SetSettings { settings: edit }).await;
        return proposed.map(|_| Changed::in_registry(())).map_err(|why| CommandError::Text(why.into()));
    }
    if !edit.is_empty() {
        node.check_not_detaching()?;
    }
    let edited = |notes: &Keyspace| {
        let of_cluster = node.shared_settings.lock().of_cluster.clone();
        let mut all = of_cluster.map_or_else(|| entries_in(notes), Arc::unwrap_or_clone);
        all.retain(|name, _| !edit.contains_key(name));
        all.extend(edit.clone().into_iter().filter_map(|(name, value)| Some((name, value?))));
        Ok((serde_json::json!(all).to_string(), ()))
    };
    in_log(node, NOTE, edited).await.inspect(|_| {
        node.read_settings_of_log();
        node.shared_settings.lock().of_cluster = None;
    })
}

/// Guards settings that a command changes on this node and then stores. Until this guard is dropped, no
/// stored value overwrites the settings, because the stored value may be older.
pub struct Storing(Arc<Node>, Vec<&'static str>);

impl Storing {
    /// Call this before the settings change.
    pub fn begin(node: &Arc<Node>, names: &[&'static str]) -> Self {
        node.shared_settings.lock().storing.extend(names);
        Self(node.clone(), names.to_vec())
    }

    /// Stores the edit. If that fails, the node goes back to the values `before`.
    ///
    /// # Errors
    /// Why the edit was not stored. After CLUSTERDOWN the edit may still take effect.
    pub async fn end(self, edit: Edit, before: Vec<(&'static str, String)>) -> CommandResult<Changed<()>> {
        let stored = store(&self.0, edit).await.inspect(|_| self.0.follow_shared_settings());
        for (name, value) in before.iter().filter(|_| stored.is_err()) {
            self.0.set_setting(name, value);
        }
        stored
    }
}

impl Drop for Storing {
    fn drop(&mut self) {
        let Self(node, names) = self;
        for name in &*names {
            let state = &mut *node.shared_settings.lock();
            if let Some(place) = state.storing.iter().position(|other| other == name) {
                state.storing.swap_remove(place);
            }
            // Apply the stored value again, because the registry may have received the changes of two clients
            // in the opposite order.
            Arc::make_mut(&mut state.applied).remove(*name);
        }
        if !names.is_empty() {
            node.follow_shared_settings();
        }
    }
}

impl Node {
    /// The stored entries, by name.
    pub fn stored_settings(&self) -> Arc<Entries> {
        self.stored_with(&self.shared_settings.lock())
    }

    fn stored_with(&self, state: &SettingsState) -> Arc<Entries> {
        let alone = state.of_cluster.as_ref().unwrap_or(&state.of_log);
        self.cluster.as_ref().map_or(alone.clone(), |cluster| cluster.view().registry.settings.clone())
    }

    /// Makes a node that has opened a member's directory without its cluster use the last settings of that
    /// cluster. The directory's log may contain older settings from before the node joined the cluster.
    pub fn keep_settings_of_cluster(&self, mut entries: Arc<Entries>) {
        // Remove this setting, because with it a node without replicas would refuse every write.
        Arc::make_mut(&mut entries).remove("min-replicas-to-write");
        let mut state = self.shared_settings.lock();
        state.of_cluster = Some(entries);
        state.is_attached = true;
        drop(state);
        self.follow_shared_settings();
    }

    /// Whether this is a member's directory whose REPLICAOF NO ONE has not succeeded yet.
    pub fn is_attached(&self) -> bool {
        self.shared_settings.lock().is_attached
    }

    /// Whether REPLICAOF NO ONE has detached the directory, and has yet to store its users and settings.
    pub(super) fn is_detaching(&self) -> bool {
        self.is_attached() && !self.is_replica()
    }

    /// Refuses a change of users or settings that the remaining steps of REPLICAOF NO ONE would undo.
    pub(super) fn check_not_detaching(&self) -> CommandResult {
        let refusal = || CommandError::Text("TRYAGAIN REPLICAOF NO ONE has not completed yet".into());
        if self.is_detaching() { Err(refusal()) } else { Ok(()) }
    }

    /// The directives that have a stored value.
    pub fn stored_directives(&self) -> Vec<&'static str> {
        let stored = self.stored_settings();
        storable().map(|directive| directive.name).filter(|name| stored.contains_key(*name)).collect()
    }

    pub(super) fn read_settings_of_log(&self) {
        // Update the entries under the slot's lock, so that older entries never replace newer ones.
        self.store.slots().with(SlotId::default(), |slot| {
            self.shared_settings.lock().of_log = Arc::new(entries_in(slot.keyspace(DatabaseId::SYSTEM)));
        });
    }

    /// The edit that stores these values.
    pub fn edit_for(&self, values: impl IntoIterator<Item = (&'static str, String)>) -> Edit {
        let mut stored = self.stored_settings();
        let mut edit = Edit::new();
        for (name, value) in values {
            let configured = self.config.configured_value(name).filter(|configured| *configured != value);
            edit.extend(
                configured.as_ref().and_then(|configured| with_mark(&stored, OVERRIDDEN, name, configured)),
            );
            for earlier in configured.iter().chain([&value]).filter(|_| OF_CLUSTER.contains(&name)) {
                let Some((key, Some(marks))) = with_mark(&stored, EARLIER, name, earlier) else { continue };
                Arc::make_mut(&mut stored).insert(key.clone(), marks.clone());
                edit.insert(key, Some(marks));
            }
            edit.insert(name.to_owned(), Some(value));
        }
        edit
    }

    /// Returns whether the value is in effect.
    fn set_setting(&self, name: &str, value: &str) -> bool {
        (self.config.set(&[(name.as_bytes(), value.as_bytes())], Caller::ADMINISTRATOR))
            .inspect(|changed| self.apply_config(changed))
            .inspect_err(
                |error| tracing::error!(name, value, %error, "a setting of the cluster cannot be applied"),
            )
            .is_ok()
    }

    /// The directives whose stored value this node could not apply, and whose current value differs from the
    /// stored one.
    pub fn refused_settings(&self) -> Vec<String> {
        let (stored, mut refused) = (self.stored_settings(), self.shared_settings.lock().refused.clone());
        refused.retain(|name, value| {
            stored.get(name) == Some(value) && self.config.value(name).as_ref() != Some(value)
        });
        refused.into_keys().collect()
    }

    /// Applies the stored settings that have changed since the last call.
    pub fn follow_shared_settings(&self) {
        let state = &mut *self.shared_settings.lock();
        let stored = self.stored_with(state);
        if stored == state.applied {
            return;
        }
        for &Directive { name, .. } in storable().filter(|directive| !state.storing.contains(&directive.name))
        {
            if stored.get(name) != state.applied.get(name)
                && let Some(value) = stored.get(name).cloned().or_else(|| self.config.value_at_start(name))
                && !self.set_setting(name, &value)
            {
                state.refused.insert(name.to_owned(), value);
            }
        }
        state.applied = stored;
        self.standby.note_setup_change();
    }

    fn is_overridden_in_file(&self, stored: &Entries, name: &str) -> bool {
        let both = stored.get(name).zip(self.config.configured_value(name));
        both.is_some_and(|(value, own)| *value != own && !has_mark(stored, OVERRIDDEN, name, &own))
    }

    /// The directives whose line in this node's file is newer than the stored value, and so has no effect
    /// although an operator expects one.
    pub fn overridden_file_settings(&self) -> Vec<&'static str> {
        let (stored, mut edited) = (self.stored_settings(), self.shared_settings.lock().edited.clone());
        edited.retain(|name| self.is_overridden_in_file(&stored, name));
        edited
    }

    /// Compares this node's file with the stored settings, once after a start or a join.
    async fn compare_file(&self) -> CommandResult {
        let stored = self.stored_settings();
        let mut edit = Edit::new();
        if let Some(cluster) = &self.cluster {
            let registry = cluster.view().registry.clone();
            // If a replica set was formed from a standalone node, its cluster id equals the id of that node's
            // shard.
            let has_grown = registry.shards.contains_key(&ShardId(registry.cluster.0));
            let of_log = self.shared_settings.lock().of_log.clone();
            if has_grown
                && !stored.contains_key(GROWN)
                && (self.bring_passwords(cluster).await.map_err(|why| CommandError::Text(why.into()))?
                    || !of_log.is_empty())
            {
                edit.extend(of_log.iter().map(|(name, value)| (name.clone(), Some(value.clone()))));
                edit.insert(GROWN.to_owned(), Some(String::new()));
            }
            // A lone node that has never taken a write founds a new cluster instead.
            if !has_grown && *registry.users.passwords == Passwords::default() {
                self.bring_passwords(cluster).await.map_err(|why| CommandError::Text(why.into()))?;
            }
        }
        for &Directive { name, default, .. } in storable() {
            let Some(own) = self.config.configured_value(name) else { continue };
            // A value that was stored earlier does not count as new. Otherwise an old file would undo a
            // change.
            let is_new =
                OF_CLUSTER.contains(&name) && own != default && !has_mark(&stored, EARLIER, name, &own);
            if is_new && self.cluster.is_some() && !edit.contains_key(name) {
                edit.extend(self.edit_for([(name, own)]));
            } else if stored.get(name) == Some(&own) && !marks(&stored, OVERRIDDEN, name).is_empty() {
                // The file now agrees with the stored value. If the file later goes back to its old value,
                // that counts as an edit, too.
                edit.insert(format!("{OVERRIDDEN} {name}"), None);
            } else if let Some(stored) = stored.get(name).filter(|stored| **stored != own) {
                tracing::warn!(
                    name,
                    configured = own,
                    stored,
                    "the value that is stored for all nodes overrides this node's configuration; use holdfast config to change or remove the stored value"
                );
            }
        }
        if !edit.is_empty() && (self.cluster.is_some() || !self.is_replica()) {
            store(self, edit).await?;
        }
        let stored = self.stored_settings();
        let edited = storable()
            .map(|directive| directive.name)
            .filter(|name| self.is_overridden_in_file(&stored, name))
            .collect();
        self.shared_settings.lock().edited = edited;
        Ok(())
    }

    /// Whether [`Self::compare_file`] has succeeded. The comparison is retried until it succeeds, so an error
    /// is logged only if it differs from `last_error`.
    async fn has_compared_file(&self, last_error: &mut String) -> bool {
        let Err(error) = self.compare_file().await else { return true };
        if std::mem::replace(last_error, error.to_string()) != *last_error {
            tracing::warn!(%error, "the settings in this node's file are not stored yet; retrying");
        }
        false
    }

    /// Whether this node's registry has every change from before its start.
    fn has_caught_up(&self, cluster: &Handle) -> bool {
        let view = cluster.view();
        let own = view.registry.nodes.get(&view.routes.me);
        own.is_some_and(|own| own.incarnation == self.store.directory().identity().incarnation)
    }
}

/// Applies the stored settings whenever they change, and reports the values in this node's configuration
/// files to the cluster.
pub async fn follow(node: Arc<Node>) {
    let mut error = String::new();
    let Some(cluster) = &node.cluster else {
        while !node.has_compared_file(&mut error).await {
            platform::sleep_ms(PROPOSE_AGAIN_MS).await;
        }
        return;
    };
    let applying = async {
        let mut views = cluster.view_changes();
        node.follow_shared_settings();
        while views.changed().await.is_ok() {
            node.follow_shared_settings();
        }
    };
    // Report in a separate future, because a proposal may wait for seconds.
    let reporting = async {
        let mut views = cluster.view_changes();
        let mut compared_in = None;
        loop {
            let id = cluster.view().registry.cluster;
            if node.has_caught_up(cluster) {
                if compared_in != Some(id) && node.has_compared_file(&mut error).await {
                    compared_in = Some(id);
                }
                // Do not report too early: a first report would replace the record of passwords that a former
                // lone node brings into the cluster.
                let may_report = compared_in == Some(id) || cluster.view().registry.nodes.len() > 1;
                if !may_report || !node.report_logins(cluster).await || compared_in != Some(id) {
                    platform::sleep_ms(PROPOSE_AGAIN_MS).await;
                    continue;
                }
            }
            tokio::select! {
                biased;
                changed = views.changed() => if changed.is_err() { return },
                () = node.users.password_changed.notified() => {}
            }
        }
    };
    tokio::join!(applying, reporting);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{TestNode, block_on};

    #[test]
    fn all_that_a_standby_gets_can_be_stored() {
        for name in OF_CLUSTER.into_iter().chain(OF_APPLICATIONS) {
            assert!(storable().any(|directive| directive.name == name), "{name}");
        }
    }

    #[test]
    fn the_first_value_of_a_setting_is_known_after_any_number_of_changes() {
        let mut stored = Entries::new();
        for value in 0..=200 {
            let (key, marks) = with_mark(&stored, EARLIER, "name", &value.to_string()).unwrap();
            stored.insert(key, marks.unwrap());
        }
        assert!(has_mark(&stored, EARLIER, "name", "0") && has_mark(&stored, EARLIER, "name", "190"));
        assert_eq!(marks(&stored, EARLIER, "name").len(), MARKS_MAX);
    }

    #[test]
    fn a_setting_and_a_user_of_a_later_version_are_problems_until_they_are_replaced() {
        let test = TestNode::standalone();
        let (node, mut client) = (&test.node, test.client());
        assert!(!client.call("INFO safety").contains("problem_"));
        let setting =
            |value: &str| Edit::from([("notify-keyspace-events".to_owned(), Some(value.to_owned()))]);
        block_on(store(node, setting("KE?"))).unwrap();
        node.follow_shared_settings();
        block_on(in_log(node, b"#users", |_| Ok(("user app on +@later\n".to_owned(), ())))).unwrap();
        node.users.follow_log(node.store.slots());
        assert_eq!(client.call("ACL SETUSER other on"), "OK");
        let info = client.call("INFO safety");
        assert!(
            info.contains("stored users: app | ") && info.contains("settings: notify-keyspace-events | "),
            "{info}"
        );
        assert!(client.call("CONFIG REWRITE").contains("cannot read the user app"));

        assert_eq!(client.call("ACL SETUSER app reset on +@read"), "OK");
        block_on(store(node, setting("KE"))).unwrap();
        node.follow_shared_settings();
        assert!(!client.call("INFO safety").contains("problem_"));
    }

    #[test]
    fn an_older_stored_value_does_not_overwrite_one_that_is_being_stored() {
        let test = TestNode::standalone();
        let (node, storing) = (&test.node, Storing::begin(&test.node, &["timeout"]));
        node.set_setting("timeout", "2");
        node.shared_settings.lock().of_log = Arc::new([("timeout".to_owned(), "1".to_owned())].into());
        node.follow_shared_settings();
        assert_eq!(node.config.snapshot().timeout, 2);
        drop(storing);
        assert_eq!(node.config.snapshot().timeout, 1, "in the end the stored value counts");
    }
}
