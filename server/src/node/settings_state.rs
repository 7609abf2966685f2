//! The state of `shared_settings.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The stored values, by name.
pub type Entries = BTreeMap<String, String>;

/// What a node knows of the stored settings.
#[derive(Default)]
pub struct SettingsState {
    /// The entries in the node's log.
    pub of_log: Arc<Entries>,
    /// If the node has opened a member's directory without its cluster: the entries of that cluster, until
    /// they are in the node's log.
    pub of_cluster: Option<Arc<Entries>>,
    /// The users and settings of the directory's former cluster are not durable in the node's log yet.
    pub is_attached: bool,
    /// The entries that the node has applied last.
    pub applied: Arc<Entries>,
    /// The last value of each setting that the node could not apply.
    pub refused: Entries,
    /// The settings that the node is currently storing. A setting is listed once for each command that stores
    /// it.
    pub storing: Vec<&'static str>,
    /// The directives for which the node's file had a value at the start that was not known before.
    pub edited: Vec<&'static str>,
}
