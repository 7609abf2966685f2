//! The state of `shared_settings.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The stored values, by name.
pub type Entries = BTreeMap<String, String>;

/// What a node knows of the stored settings.
#[derive(Default)]
pub struct SettingsState {
    /// The entries in its log.
    pub of_log: Arc<Entries>,
    /// The entries of the cluster whose directory it has opened alone, until its log has them.
    pub of_cluster: Option<Arc<Entries>>,
    /// That cluster's users and settings are not durable in its log yet.
    pub is_attached: bool,
    /// The entries that it has applied last.
    pub applied: Arc<Entries>,
    /// The last value of each setting that it could not apply.
    pub refused: Entries,
    /// The settings that it is storing, once for each command.
    pub storing: Vec<&'static str>,
    /// The directives for which its file had an unknown value at the start.
    pub edited: Vec<&'static str>,
}
