//! The context of a search command, and how the command gets access to a completely built index.

use std::cell::Cell;
use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::DatabaseId;
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_storage::platform::sabotage::{self, Switch};

use crate::cursors::Origin;
use crate::deadline::Deadline;
use crate::definitions::FIRST_SLOT;
use crate::indexes::{Entry, Indexes, Stage, State};
use crate::options::{refused_in_known_words, shown};
use crate::query::{Limit, Settings, Work};
use crate::schema::Schema;

/// If an index is still being built, a command adds about this many keys to the index itself, and then waits
/// for the builder to add the rest.
const HELPED_KEYS: usize = 4096;
/// If the node's keys take at most this many bytes, a transaction or script that has written builds an index
/// itself. That is quick, and saves a rollback.
const QUICKLY_BUILT_BYTES: u64 = 1 << 20;

/// The handler of an FT command. [`CommandError::RunAgain`] means that the request has to be run again a
/// little later: it waits for an index.
pub type SearchHandler = fn(&mut SearchContext<'_, '_, '_>) -> CommandResult;

/// Everything that an FT command works with.
pub struct SearchContext<'a, 'c, 's> {
    /// The command's arguments, slots and reply. A command that writes, or is part of a transaction or
    /// script, must be allowed to lock any slot. Any other command holds no slot.
    pub call: &'a mut DataContext<'c, 's>,
    /// The node's indexes.
    pub indexes: &'a Indexes,
    /// Bytes of memory that a new index or cursor may take.
    pub free_bytes: u64,
    /// The id of the client.
    pub client: u64,
    /// Identifies the transaction or script that runs the search; `None` if there is none. See
    /// [`Indexes::drop_cursors_of`].
    pub origin: Option<Origin>,
    /// The limit at which a search is aborted.
    pub limit: Limit<'a>,
    /// The deadline of the request. The first attempt sets it if the request has a TIMEOUT, and the caller
    /// passes it on to later attempts, so that the time between the attempts counts.
    pub deadline: &'a Cell<Option<Deadline>>,
    /// Checks that the client may read all keys with a prefix, and also write them if the flag is set.
    pub check_prefix: &'a dyn Fn(&str, bool) -> CommandResult,
}

/// The error with which FT.SEARCH and FT.AGGREGATE reply if the index does not exist.
pub(crate) fn no_such_index(name: &[u8]) -> CommandError {
    refused_in_known_words(format_args!("{}: no such index", shown(name)))
}

impl<'a> SearchContext<'a, '_, '_> {
    /// The settings into which the command reads the options of its query. Fails if an earlier attempt has
    /// started a TIMEOUT that has run out since.
    pub(crate) fn query_settings(&self) -> CommandResult<Settings<'a>> {
        self.deadline.get().map_or(Ok(()), Deadline::check)?;
        Ok(Settings::of_request(self.limit, self.deadline))
    }

    /// A budget for work on `bytes` bytes of memory, which also ends at the request's deadline.
    pub(crate) fn budget(&self, bytes: usize) -> Work<'a> {
        Work::new(self.limit, bytes).until(self.deadline.get())
    }

    pub(crate) fn check_database(&self) -> CommandResult {
        if self.call.data.database() == DatabaseId::ZERO {
            Ok(())
        } else {
            Err(CommandError::err("Cannot create index on db != 0. Search commands work only in database 0"))
        }
    }

    pub(crate) fn check_on(&self) -> CommandResult {
        if self.indexes.is_on {
            Ok(())
        } else {
            Err(CommandError::err("This node was started with 'search-indexes no', so search is disabled"))
        }
    }

    pub(crate) fn check_access(&self, schema: &Schema, writes: bool) -> CommandResult {
        schema.prefixes.iter().try_for_each(|prefix| (self.check_prefix)(prefix, writes))
    }

    /// Reads the indexes as this command may see them, which includes its own changes but not the uncommitted
    /// changes of other clients.
    pub(crate) fn with_state<R>(&mut self, read: impl FnOnce(&State) -> R) -> CommandResult<R> {
        let data = &mut *self.call.data;
        if data.has_changes() {
            data.exclude_others();
            data.show_changes_to_indexes();
        }
        let state = self.indexes.state.read();
        if state.has_uncommitted && !data.has_changes() {
            return Err(RunAgain::IndexNotReady.into());
        }
        let result = read(&state);
        drop(state);
        // The reply reveals the index definitions, so it must wait until the changes of the slot that stores
        // them are committed.
        data.visit(FIRST_SLOT, |_| ());
        Ok(result)
    }

    /// The definition of the index with this name or alias, if the client may read its keys.
    pub(crate) fn schema(&mut self, name: &[u8]) -> CommandResult<Option<Arc<Schema>>> {
        self.check_database().and_then(|()| self.check_on())?;
        let schema = self.with_state(|state| {
            let name = state.definitions.resolve(str::from_utf8(name).ok()?);
            state.entries.get(&*name).map(|entry| entry.schema.clone())
        })?;
        schema.as_ref().map_or(Ok(()), |schema| self.check_access(schema, false)).map(|()| schema)
    }

    /// Reads the index once it is completely built. The reply then waits until all changes that the index
    /// contains are committed.
    pub(crate) fn with_index<R>(
        &mut self,
        schema: &Arc<Schema>,
        mut read: impl FnMut(&Entry) -> R,
    ) -> CommandResult<R> {
        let mut has_helped = false;
        loop {
            let found = self.with_state(|state| {
                let entry =
                    state.entries.get(&schema.name).filter(|entry| Arc::ptr_eq(&entry.schema, schema))?;
                let is_ready = match entry.stage {
                    Stage::Building(..) => sabotage::is_on(Switch::UnbuiltIndexSearched),
                    Stage::Built => true,
                    Stage::Suspended => false,
                    Stage::TooLarge(_) => has_helped,
                };
                Some(is_ready.then(|| (read(entry), entry.lsn)))
            })?;
            let data = &mut *self.call.data;
            match found {
                Some(Some((result, lsn))) => {
                    if !sabotage::is_on(Switch::SearchesNotGated) {
                        data.note_shown_lsn(lsn);
                    }
                    return Ok(result);
                }
                // All other commands are locked out now, and would have to wait for the whole build. So the
                // changes are rolled back, and the request runs again when the index is built.
                Some(None)
                    if data.has_changes()
                        && data.committed_data_bytes() > QUICKLY_BUILT_BYTES
                        && self.indexes.state.read().awaits_builder(&schema.name) =>
                {
                    return Err(RunAgain::IndexNotReady.into());
                }
                // The index may depend on this command's own changes, so waiting would not help.
                Some(None) if data.has_changes() || !has_helped => {
                    let keys_max = if data.has_changes() { usize::MAX } else { HELPED_KEYS };
                    self.indexes.build(data, Some(&schema.name), keys_max);
                    has_helped = true;
                }
                _ => return Err(RunAgain::IndexNotReady.into()),
            }
        }
    }
}
