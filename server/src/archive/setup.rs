//! Passes this node's users and configuration to the archive.

use std::sync::Arc;

use holdfast_archive::setup::Setup;
use holdfast_cluster::registry::passwords::passwords_in;

use super::host::Host;
use crate::acl::DEFAULT;
use crate::acl::lines::text_of;
use crate::config::Config;

/// Caches the `Setup` (users and configuration) of one archive or backup, with the users' version and the
/// configuration that it was built from.
#[derive(Default)]
pub struct ArchivedSetup(Option<(u64, Arc<Config>, Arc<Setup>)>);

impl ArchivedSetup {
    /// The node's current setup. It is rebuilt only after a change.
    pub fn current(&mut self, node: &dyn Host) -> Arc<Setup> {
        let users = node.users().table();
        let config = node.config().snapshot().clone();
        self.0.take_if(|(version, of, _)| *version != users.version || !Arc::ptr_eq(of, &config));
        let (.., setup) = self.0.get_or_insert_with(|| {
            let lines = node.config().public_lines();
            let databases = node.database_count();
            let record = node.users().record();
            let rules = users.rules.get(DEFAULT);
            let mut configured = rules.map(|rules| passwords_in(rules)).unwrap_or_default();
            configured.retain(|password| {
                record.configured.get(DEFAULT).is_some_and(|configured| configured.contains(password))
            });
            let retired = record.retired.clone();
            let setup = Setup { users: text_of(&users.rules), config: lines, databases, retired, configured };
            (users.version, config.clone(), Arc::new(setup))
        });
        setup.clone()
    }
}
