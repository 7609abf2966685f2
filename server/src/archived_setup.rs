//! Gives the archive this node's users and its configuration.

use std::sync::Arc;

use holdfast_archive::Result;
use holdfast_archive::names::StretchId;
use holdfast_archive::objects::Objects;
use holdfast_archive::setup::{Keeper, Setup};

use crate::config::Config;
use crate::node::Node;
use crate::users::lines::text_of;

/// The setup of one archive or backup.
#[derive(Default)]
pub struct ArchivedSetup {
    /// Decides when it is written.
    pub keeper: Keeper,
    /// The version of the users and the configuration from which the setup was made last, and that setup.
    made: Option<(u64, Arc<Config>, Arc<Setup>)>,
}

impl ArchivedSetup {
    /// Uploads the setup if that is due. `stretch` is the one that this node writes as master.
    ///
    /// # Errors
    /// When the storage fails.
    pub fn step(&mut self, node: &Node, objects: &dyn Objects, stretch: Option<StretchId>) -> Result<()> {
        let Some(stretch) = stretch else { return Ok(()) };
        let (users, config) = (node.users.table(), node.config.snapshot().clone());
        self.made.take_if(|(version, of, _)| *version != users.version || !Arc::ptr_eq(of, &config));
        let (.., setup) = self.made.get_or_insert_with(|| {
            let (lines, databases) = (node.config.public_lines(), node.databases.count);
            let setup = Setup { users: text_of(&users.rules), config: lines, databases };
            (users.version, config.clone(), Arc::new(setup))
        });
        let keep_ms = (config.archive_keep > 0).then_some(config.archive_keep * 86_400_000);
        self.keeper.step(objects, stretch, setup, config.archive_delay * 1000, keep_ms)
    }
}
