//! The node's side of search: permissions, memory, and the time in which indexes are built.

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::FormatLevel;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::command_table::resolve;
use holdfast_search::{SearchContext, SearchHandler};
use holdfast_storage::slots::{Indexer as _, Scratch};

use super::{Node, permission};
use crate::acl::Subject;
use crate::client::session::Session;
use crate::platform;

/// Clients look for these modules before they use their commands. Each has the version whose commands
/// holdfast has.
const MODULES: [(&str, i64); 2] = [("ReJSON", 20803), ("search", 21005)];

impl Node {
    /// The names and versions of the modules whose commands work on this node now.
    pub fn modules(&self) -> &'static [(&'static str, i64)] {
        match self.store.slots().format_level() >= FormatLevel::DOCUMENTS {
            true => &MODULES[..if self.is_sharded() { 1 } else { 2 }],
            false => &[],
        }
    }

    /// Bytes of memory that all indexes together may take while one is built. They may exceed `maxmemory`
    /// somewhat, so that an index which has filled it is built again after a start.
    fn room_for_indexes(&self) -> u64 {
        const SPARE_BYTES: u64 = 32 << 20;
        match self.config.snapshot().maxmemory {
            0 => u64::MAX,
            most => {
                most.saturating_add(most / 4 + SPARE_BYTES).saturating_sub(self.store.slots().memory_bytes())
            }
        }
    }

    /// Runs an FT command.
    ///
    /// # Errors
    /// The command's error. [`CommandError::SlotClosed`]: it has to wait for an index.
    pub fn search(
        &self,
        session: &Session,
        call: &mut DataContext<'_, '_>,
        run: SearchHandler,
    ) -> CommandResult {
        if self.is_sharded() {
            let text = "ERR A sharded cluster has no search, because its shards have no common moment. Use a replica set";
            return Err(CommandError::Text(text.into()));
        }
        if !self.store.is_complete() {
            return Err(CommandError::Loading);
        }
        let ((id, spec), database) = (resolve(call.arguments)?, call.data.database());
        let subject = Subject { id, spec, args: call.arguments, database };
        let free_bytes = match self.config.snapshot().maxmemory {
            0 => u64::MAX,
            most => most.saturating_sub(self.all_memory_bytes()),
        };
        run(&mut SearchContext {
            call,
            indexes: &self.indexes,
            room_bytes: self.room_for_indexes(),
            free_bytes,
            check_prefix: &|prefix, writes| permission::check_prefix(self, session, &subject, prefix, writes),
        })
    }

    /// Builds indexes for about `budget_us`, and frees idle cursors. Returns whether there is more to build.
    pub fn tend_indexes(&self, scratch: &mut Scratch, budget_us: u64) -> bool {
        /// The clock is read after so many keys. A simulation's clock stands still, so it does only that
        /// many.
        const KEYS_AT_ONCE: usize = 1024;
        let (now_ms, deadline_us) = (platform::wall_clock_ms(), platform::monotonic_us() + budget_us);
        self.indexes.drop_idle_cursors(now_ms);
        let room_bytes = self.room_for_indexes();
        let is_due = || self.store.is_complete() && self.indexes.has_unbuilt(room_bytes);
        while is_due() && platform::monotonic_us() < deadline_us {
            let mut data = self.store.slots().lock(&[], now_ms, self.store.log(), scratch);
            if !self.indexes.build(&mut data, None, KEYS_AT_ONCE, room_bytes) || cfg!(feature = "simulation")
            {
                break;
            }
        }
        is_due()
    }

    /// Bytes of memory of the indexes and their cursors.
    pub fn index_bytes(&self) -> u64 {
        self.indexes.memory_bytes()
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use crate::node::testing::TestNode;
    use crate::request::Outcome;

    #[test]
    fn an_empty_result_waits_until_the_deletion_behind_it_is_committed() {
        let test = TestNode::standalone();
        let mut writer = test.client();
        for command in ["FT.CREATE index SCHEMA kind TAG", "HSET key kind tea", "FT.INFO index", "DEL key"] {
            writer.call(command);
        }
        for command in ["FT.SEARCH index * NOCONTENT", "FT.AGGREGATE index *", "FT.INFO index"] {
            let mut reader = test.client();
            assert!(matches!(reader.request(command), Outcome::Done));
            assert_eq!(reader.output.first_held_lsn(), Some(test.node.store.log().end().lsn), "{command}");
        }
    }

    #[test]
    fn a_search_waits_until_its_index_is_built_also_in_a_script() {
        let test = TestNode::standalone();
        let mut client = test.client();
        (0..20_000).for_each(|number| drop(client.call(&format!("HSET key{number} kind tea"))));
        client.call("FT.CREATE index SCHEMA kind TAG");
        for command in ["FT.SEARCH index * LIMIT 0 0", "EVAL return(redis.pcall('FT.SEARCH','index','*')) 0"]
        {
            assert!(matches!(client.request(command), Outcome::RetryAfter(_)), "{command}");
        }
        assert!(test.client().call("INFO modules").contains("search_indexes_building:1"));
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        assert!(test.client().call("FT.SEARCH index * LIMIT 0 0").contains("20000"));
    }
}
