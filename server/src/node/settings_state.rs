//! The state of `shared_settings.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The stored values, by name.
pub type Entries = BTreeMap<String, String>;

/// What a node knows of the stored settings.
#[derive(Default)]
pub struct SettingsState {
    /// The settings that are stored in this node's own log.
    pub of_log: Arc<Entries>,
    /// The settings of the directory's former cluster, if the node has opened a member's directory without
    /// that cluster. They are kept here until they are written to the node's log.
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
    /// The directives whose value in the node's configuration file differed from the stored value when the
    /// node started, and was not known to be overridden by it. Usually an operator has edited the file.
    pub edited: Vec<&'static str>,
}
