//! The node's side of search: permissions, memory, and the time allotted to building indexes.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::{DatabaseId, FormatLevel};
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_protocol::command_table::{Flag, resolve};
use holdfast_protocol::resp::as_client::write_request;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_search::{Deadline, Limit, Origin, SearchContext, SearchHandler};
use holdfast_storage::slots::{Indexer as _, Scratch};
use holdfast_storage::types::extension_types::{self, Module};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{oneshot, watch};

use super::readiness::why_not_serving;
use super::{Node, permission};
use crate::acl::Subject;
use crate::client::long_search::{Found, LongSearch};
use crate::client::session::Session;
use crate::cluster::handover::OwnIndexes;
use crate::platform;

/// What a search may spend on its client's worker: about 2 ms. Simulations have only a few documents.
const BRIEF_STEPS: usize = if cfg!(feature = "simulation") { 500 } else { 200_000 };

/// Clients look for these modules before they use the modules' commands.
const JSON_MODULE: Module = Module { name: "ReJSON", version: 20803 };
const SEARCH_MODULE: Module = Module { name: "search", version: 21005 };

/// Who runs a search.
#[derive(Clone, Copy)]
enum Caller {
    /// The client with this id, outside a transaction or script.
    Client(u64),
    /// A transaction or script.
    Transaction(Origin),
}

impl Node {
    /// The names and versions of the modules whose commands work on this node now.
    pub fn modules(&self) -> Vec<Module> {
        let level = self.store.slots().format_level();
        let mut modules = Vec::new();
        if level >= FormatLevel::DOCUMENTS {
            modules.push(JSON_MODULE);
            modules.extend((!self.is_sharded()).then_some(SEARCH_MODULE));
        }
        let usable = extension_types::ALL.iter().filter(|it| it.info.format_level <= level);
        modules.extend(usable.filter_map(|it| it.info.module));
        modules
    }

    /// Whether the node's slots contain an index definition. That does not mean that the node can search.
    pub fn has_index_definitions(&self) -> bool {
        self.store.slots().counts_of(DatabaseId::INDEXES).0 > 0
    }

    /// Tells the indexes how much memory they may take together. They may exceed `maxmemory` somewhat, so
    /// that an index which has filled the memory can be rebuilt after a restart.
    pub(super) fn update_room_for_indexes(&self) {
        const SPARE_BYTES: u64 = 32 << 20;
        self.search.indexes.set_room(match self.config.snapshot().maxmemory {
            0 => u64::MAX,
            most => {
                let of_keys = self.store.slots().memory_bytes().saturating_sub(self.movable_bytes());
                most.saturating_add(most / 4 + SPARE_BYTES).saturating_sub(of_keys)
            }
        });
    }

    /// Whether this node is building an index, for whatever reason.
    pub fn builds_indexes(&self) -> bool {
        self.search.indexes.has_unbuilt()
    }

    /// Whether this node is still building the indexes that it lost by a start, a full copy or a reload of
    /// slots. A rolling restart must wait for that. A build after FT.CREATE does not count, because all
    /// members run it at the same time.
    pub fn is_restoring_indexes(&self) -> bool {
        self.search.is_starting.load(Relaxed) && self.builds_indexes()
    }

    /// Whether searches would fail or wait if the master's role were moved to this node.
    fn lacks_indexes(&self) -> bool {
        let is_off = !self.config.snapshot().search_indexes && self.has_index_definitions();
        !self.is_sharded() && (is_off || self.search.indexes.has_too_large()) || self.is_restoring_indexes()
    }

    /// Whether this node cannot search although its master can. A rolling update must stop here, or it would
    /// take search from every member. If no member can search, the update may be what repairs that.
    pub fn lacks_indexes_of_master(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.can_master_search()) && self.lacks_indexes()
    }

    /// The state of this node's indexes, for the choice of a successor.
    pub(crate) fn own_indexes(&self) -> OwnIndexes {
        if !self.has_index_definitions() {
            OwnIndexes::Undefined
        } else if !self.config.snapshot().search_indexes
            || self.search.indexes.statuses().iter().any(|status| status.percent_built < 100)
        {
            OwnIndexes::Lacking
        } else {
            OwnIndexes::Built
        }
    }

    /// Runs an FT command.
    ///
    /// # Errors
    /// The command's error, or [`CommandError::RunAgain`] if the command has to wait for an index.
    pub fn search(
        &self,
        session: &Session,
        call: &mut DataContext<'_, '_>,
        run: SearchHandler,
    ) -> CommandResult {
        let check_prefix = self.prefix_check(session, call.arguments, call.data.database())?;
        let origin = Origin { client: session.info.id, at_ns: platform::monotonic_ns() };
        self.run_search(call, run, Caller::Transaction(origin), Limit::Usual, &Cell::default(), &check_prefix)
    }

    /// Like [`Self::search`], for a command in a transaction or script.
    ///
    /// # Errors
    /// The same as for [`Self::search`].
    pub fn search_in_group(
        &self,
        session: &mut Session,
        call: &mut DataContext<'_, '_>,
        run: SearchHandler,
    ) -> CommandResult {
        let done = self.search(session, call, run);
        if done == Err(RunAgain::IndexNotReady.into()) && call.data.has_changes() {
            // The request may have changed the alias itself, and the rollback will undo that.
            let name = call.arguments.get(1).map(|name| String::from_utf8_lossy(name));
            session.retry.awaited_index = name.map(|name| self.search.indexes.resolve(&name));
        }
        done
    }

    /// Like [`Self::search`], for a request outside a transaction or script. A long search continues on
    /// another thread.
    ///
    /// # Errors
    /// Also returns [`CommandError::RunAgain`] while the search runs on the other thread.
    pub fn search_or_hand_off(
        self: &Arc<Self>,
        session: &mut Session,
        call: &mut DataContext<'_, '_>,
        run: SearchHandler,
    ) -> CommandResult {
        let history = (call.data.reply_period(), self.store.slots().reloads());
        session.retry.long_search.take_if(|search| search.history != history);
        let found = match session.retry.long_search.as_mut().map(|search| (search.found.try_recv(), search)) {
            Some((Err(TryRecvError::Empty), _)) => return Err(RunAgain::SearchRunning.into()),
            Some((found, search)) => found.ok().inspect(|found| search.took_ns = found.took_ns),
            None => None,
        };
        let check_prefix = self.prefix_check(session, call.arguments, call.data.database())?;
        if let Some(Found { reply, lsn, prefixes, .. }) = found {
            prefixes.iter().try_for_each(|prefix| check_prefix(prefix, false))?;
            call.data.note_shown_lsn(lsn);
            return reply.map(|bytes| call.reply.raw(&bytes));
        }
        let limit = if resolve(call.arguments)?.1.has(Flag::Write) {
            Limit::Usual
        } else {
            Limit::Brief(BRIEF_STEPS)
        };
        let deadline = Cell::new(session.retry.search_deadline);
        let client = session.info.id;
        let done = self.run_search(call, run, Caller::Client(client), limit, &deadline, &check_prefix);
        drop(check_prefix);
        let deadline = deadline.get();
        if let Err(CommandError::RunAgain(RunAgain::IndexNotReady | RunAgain::SearchTooLong)) = done {
            session.retry.search_deadline = deadline;
        }
        if done != Err(RunAgain::SearchTooLong.into()) {
            return done;
        }
        let (sender, found) = oneshot::channel();
        let (is_running, running) = watch::channel(());
        let node = self.clone();
        let protocol = call.reply.protocol();
        let arguments = Vec::from_iter(call.arguments.iter().map(|word| word.to_vec()));
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let mut request = Vec::new();
        write_request(&mut request, call.arguments);
        let search = LongSearch {
            history,
            found,
            running,
            is_cancelled: is_cancelled.clone(),
            request_bytes: request.len(),
            took_ns: 0,
        };
        session.retry.long_search = Some(Box::new(search));
        platform::spawn(async move {
            let permit = node.search.threads.acquire();
            let _permit = match deadline {
                None => permit.await,
                Some(deadline) => match platform::within_ms(deadline.left_ms(), permit).await {
                    Some(permit) => permit,
                    // The request is retried, and then finds that its deadline has passed.
                    None => return,
                },
            };
            let own = node.clone();
            let search =
                move || own.search_at_length(&arguments, protocol, run, client, deadline, &is_cancelled);
            if !sender.is_closed()
                && let Ok(found) = platform::spawn_blocking(search).await
            {
                _ = sender.send(found);
            }
            drop(is_running);
        });
        Err(RunAgain::SearchRunning.into())
    }

    fn search_at_length(
        &self,
        arguments: &[Vec<u8>],
        protocol: Protocol,
        run: SearchHandler,
        client: u64,
        deadline: Option<Deadline>,
        is_cancelled: &AtomicBool,
    ) -> Found {
        let began_ns = platform::monotonic_ns();
        let mut scratch = Scratch::default();
        let mut bytes = Vec::new();
        let prefixes = RefCell::new(Vec::new());
        // Other commands then wait as they do for a long script, without blocking their threads.
        let long_work = Cell::new(None);
        let before_excluding = || long_work.set(Some(self.lua.scripts.begin_long_work()));
        let after_excluding = || {
            long_work.set(None);
            self.lua.waiters.wake();
        };
        let mut data = self.store.lock(&[], platform::wall_clock_ms(), &mut scratch);
        let bytes_max = match self.config.snapshot().client_output_buffer_limit.normal.hard_bytes {
            0 => usize::MAX,
            limit => limit,
        };
        let call = &mut DataContext {
            arguments: &Vec::from_iter(arguments.iter().map(Vec::as_slice)),
            data: &mut data,
            reply: ReplyWriter::new(&mut bytes, protocol).with_output_limit(bytes_max),
            rng: &mut platform::rng(),
            databases: self.databases,
        };
        let done = self.run_search(
            call,
            run,
            Caller::Client(client),
            Limit::Apart {
                has_left: is_cancelled,
                before_excluding: &before_excluding,
                after_excluding: &after_excluding,
            },
            &Cell::new(deadline),
            &|prefix, _| {
                prefixes.borrow_mut().push(prefix.to_owned());
                Ok(())
            },
        );
        let is_whole = call.reply.position() < call.reply.bytes_max();
        let too_large =
            "ERR The reply exceeds client-output-buffer-limit or the machine's memory: use LIMIT or a cursor";
        let reply = done.and(if is_whole { Ok(bytes) } else { Err(CommandError::Text(too_large.into())) });
        let lsn = data.commit().expect("a search has no records to append");
        Found { reply, lsn, prefixes: prefixes.into_inner(), took_ns: platform::monotonic_ns() - began_ns }
    }

    /// Checks that the client may read all keys with a prefix, and also write them if the flag is set.
    fn prefix_check<'a>(
        &'a self,
        session: &'a Session,
        args: &'a [&'a [u8]],
        database: DatabaseId,
    ) -> CommandResult<impl Fn(&str, bool) -> CommandResult + 'a> {
        let (id, spec) = resolve(args)?;
        let subject = Subject { id, spec, args, database };
        Ok(move |prefix: &str, writes| permission::check_prefix(self, session, &subject, prefix, writes))
    }

    fn run_search(
        &self,
        call: &mut DataContext<'_, '_>,
        run: SearchHandler,
        caller: Caller,
        limit: Limit<'_>,
        deadline: &Cell<Option<Deadline>>,
        check_prefix: &dyn Fn(&str, bool) -> CommandResult,
    ) -> CommandResult {
        if self.is_sharded() {
            let text = "ERR A sharded cluster has no search, because its shards cannot be read at one common point in time. Use a replica set";
            return Err(CommandError::Text(text.into()));
        }
        if !self.store.is_complete() {
            return Err(CommandError::Loading);
        }
        let free_bytes = match self.config.snapshot().maxmemory {
            0 => u64::MAX,
            most => most.saturating_sub(self.fixed_memory_bytes()),
        };
        let indexes = &*self.search.indexes;
        self.update_room_for_indexes();
        let (client, origin) = match caller {
            Caller::Client(client) => (client, None),
            Caller::Transaction(origin) => (origin.client, Some(origin)),
        };
        run(&mut SearchContext { call, indexes, free_bytes, client, origin, limit, deadline, check_prefix })
    }

    /// Builds indexes for about `budget_us`, and frees idle cursors. Returns whether there is more to build.
    pub fn tend_indexes(&self, scratch: &mut Scratch, budget_us: u64) -> bool {
        /// The clock is read after this many keys. A simulation's clock stands still, so a simulated node
        /// indexes only this many keys per call.
        const KEYS_AT_ONCE: usize = 1024;
        let now_ms = platform::wall_clock_ms();
        let deadline_us = platform::monotonic_us() + budget_us;
        self.search.indexes.drop_idle_cursors(now_ms);
        self.update_room_for_indexes();
        let is_due = || self.store.is_complete() && self.search.indexes.has_unbuilt();
        while is_due() && platform::monotonic_us() < deadline_us {
            // `is_due` may have waited for a large write, which has made the room smaller.
            self.update_room_for_indexes();
            let mut data = self.store.slots().lock(&[], now_ms, self.store.log(), scratch);
            if !self.search.indexes.build(&mut data, None, KEYS_AT_ONCE) || cfg!(feature = "simulation") {
                break;
            }
        }
        // Eviction need not make up at once for growth that has fitted below `maxmemory`. Otherwise the first
        // write after `maxmemory` is lowered would evict as much as the indexes take.
        if !self.is_over_memory(&self.config.snapshot()) {
            self.take_index_growth_bytes();
        }
        let is_starting = &self.search.is_starting;
        // A member that discards the end of its log reloads slots, and then builds all its indexes again.
        let reloads = self.store.slots().reloads();
        if self.search.seen_reloads.swap(reloads, Relaxed) != reloads || !self.store.is_complete() {
            is_starting.store(true, Relaxed);
        } else if is_starting.load(Relaxed) && why_not_serving(self).is_none() && !is_due() {
            // A replica that serves has caught up, so it knows the indexes that were created while it was
            // down.
            is_starting.store(false, Relaxed);
        }
        if let Some(cluster) = &self.cluster {
            cluster.set_restores_indexes(self.lacks_indexes());
        }
        is_due()
    }

    /// Bytes of memory of the indexes, their schemas and their cursors.
    pub fn index_bytes(&self) -> u64 {
        self.search.indexes.memory_bytes()
    }

    /// By how many bytes [`Self::index_bytes`] has grown since the previous call.
    pub fn take_index_growth_bytes(&self) -> u64 {
        let bytes = self.index_bytes();
        bytes.saturating_sub(self.search.seen_index_bytes.swap(bytes, Relaxed))
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use crate::node::testing::{TestClient, TestNode, block_on};
    use crate::request::Outcome;

    const LONG: &str = "FT.AGGREGATE index * GROUPBY 0 REDUCE COUNT 0 AS count";

    fn search_at_length(client: &mut TestClient) {
        block_on(async {
            let Outcome::RetryAfter(end) = client.request(LONG) else { panic!("it has not left the worker") };
            assert!(matches!(client.request(LONG), Outcome::RetryAfter(_)), "it waits for the same search");
            end.await;
        });
    }

    #[test]
    fn a_long_search_leaves_its_worker_and_is_still_gated_permitted_and_of_its_own_request() {
        let test = TestNode::standalone();
        let mut writer = test.client();
        writer.call("FT.CREATE index PREFIX 1 key SCHEMA kind TAG");
        (0..3000).for_each(|number| drop(writer.call(&format!("HSET key{number} kind tea"))));
        for command in ["FT.INFO index", "ACL SETUSER reader on nopass +@all ~key*", "DEL key0"] {
            writer.call(command);
        }
        let mut reader = test.client();
        reader.call("AUTH reader any");
        search_at_length(&mut reader);
        assert!(matches!(reader.request(LONG), Outcome::Done));
        assert_eq!(reader.output.first_held_lsn(), Some(test.node.store.log().end().lsn));
        assert!(reader.reply().to_short_text().contains("2999"));
        // No request of this process can have taken that long on its worker.
        let took_ns = crate::platform::monotonic_ns();
        writer.call(&format!("CONFIG SET slowlog-log-slower-than {}", took_ns / 1000));
        writer.call("SLOWLOG RESET");
        search_at_length(&mut reader);
        let (sender, found) = super::oneshot::channel();
        let mut done =
            std::mem::replace(&mut reader.session.retry.long_search.as_mut().unwrap().found, found);
        _ = sender.send(super::Found { took_ns, ..done.try_recv().unwrap() });
        reader.call(LONG);
        assert!(writer.call("SLOWLOG GET").contains("FT.AGGREGATE"), "the other thread's time counts");
        for (harm, repair) in [("resetkeys", "~key*"), ("-@search", "+@search")] {
            search_at_length(&mut reader);
            writer.call(&format!("ACL SETUSER reader {harm}"));
            assert!(reader.call(LONG).contains("NOPERM"), "{harm}");
            writer.call(&format!("ACL SETUSER reader {repair}"));
        }
        search_at_length(&mut reader);
        let search = reader.session.retry.long_search.as_ref().unwrap();
        let is_cancelled = search.is_cancelled.clone();
        drop(reader);
        let words = Vec::from_iter(LONG.split(' ').map(Vec::from));
        let found = test.node.search_at_length(
            &words,
            super::Protocol::Resp2,
            holdfast_search::aggregate,
            1,
            None,
            &is_cancelled,
        );
        assert!(found.reply.is_err(), "a search stops when its client has left");
    }

    #[test]
    fn a_search_that_returns_a_few_large_keys_leaves_its_worker() {
        let test = TestNode::standalone();
        let mut client = test.client();
        client.call("FT.CREATE index SCHEMA kind TAG");
        (0..4).for_each(|key| drop(client.call(&format!("HSET {key} body {}", "x".repeat(4 << 20)))));
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        block_on(async {
            let Outcome::RetryAfter(end) = client.request("FT.SEARCH index *") else {
                panic!("it has not left the worker")
            };
            end.await;
        });
    }

    #[test]
    fn the_clock_of_a_search_is_that_of_its_moment_unless_it_is_part_of_a_group() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for command in
            ["FT.CREATE index SCHEMA kind TAG", "HSET key kind tea", "FT.INFO index", "PEXPIRE key 200"]
        {
            client.call(command);
        }
        let began_ms = crate::platform::wall_clock_ms() - 100_000;
        holdfast_test_support::wait::wait_until("the key to expire", || {
            test.client().call("FT.SEARCH index * LIMIT 0 0").contains('0')
        });
        for (caller, reply) in [
            (super::Caller::Client(1), "*1\r\n:0\r\n"),
            (super::Caller::Transaction(super::Origin { client: 1, at_ns: 1 }), "*1\r\n:1\r\n"),
        ] {
            let (mut scratch, mut bytes) = (super::Scratch::default(), Vec::new());
            let call = &mut super::DataContext {
                arguments: &["FT.SEARCH", "index", "*", "LIMIT", "0", "0"].map(str::as_bytes),
                data: &mut test.node.store.lock(&[], began_ms, &mut scratch),
                reply: super::ReplyWriter::new(&mut bytes, super::Protocol::Resp2),
                rng: &mut crate::platform::rng(),
                databases: test.node.databases,
            };
            test.node
                .run_search(
                    call,
                    holdfast_search::search,
                    caller,
                    super::Limit::Usual,
                    &Default::default(),
                    &|_, _| Ok(()),
                )
                .unwrap();
            assert_eq!(bytes, reply.as_bytes());
        }
    }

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
    fn a_transaction_that_is_run_again_leaves_no_cursor_behind() {
        const OPEN: &str = "FT.AGGREGATE few * LOAD 1 kind WITHCURSOR COUNT 1";
        let test = TestNode::standalone();
        let mut client = test.client();
        (0..20_000).for_each(|number| drop(client.call(&format!("HSET key{number} kind tea"))));
        client.call("FT.CREATE few PREFIX 1 key1999 SCHEMA kind TAG");
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        for command in ["FT.CREATE all SCHEMA kind TAG", "MULTI", OPEN, "EXEC"] {
            client.call(command);
        }
        ["MULTI", OPEN, "FT.INFO all"].iter().for_each(|command| drop(client.call(command)));
        assert!(matches!(client.request("EXEC"), Outcome::RetryAfter(_)));
        let info = test.client().call("FT.INFO few");
        assert!(info.contains("global_total 1"), "only the first is left: {info}");
    }

    #[test]
    fn a_node_lacks_an_index_that_does_not_fit_but_not_one_that_all_members_are_building() {
        let test = TestNode::standalone();
        test.node.tend_indexes(&mut Default::default(), 0);
        test.client().call("HSET key kind tea");
        test.client().call("FT.CREATE index SCHEMA kind TAG");
        assert!(!test.node.lacks_indexes());
        let (indexes, mut scratch) = (&test.node.search.indexes, Default::default());
        indexes.set_room(1);
        indexes.build(&mut test.node.store.lock(&[], 0, &mut scratch), None, usize::MAX);
        assert!(test.node.lacks_indexes());
    }

    #[test]
    fn indexes_that_wait_together_are_built_in_one_pass() {
        let turns_for = |tenants: usize| {
            let test = TestNode::standalone();
            let mut client = test.client();
            (0..2000).for_each(|key| drop(client.call(&format!("HSET {}:{key} kind tea", key % tenants))));
            for tenant in 0..tenants {
                client.call(&format!("FT.CREATE {tenant} PREFIX 1 {tenant}: SCHEMA kind TAG"));
            }
            let (indexes, mut scratch, mut turns) = (&test.node.search.indexes, Default::default(), 0);
            while indexes.has_unbuilt() {
                indexes.build(&mut test.node.store.lock(&[], 0, &mut scratch), None, 100);
                turns += 1;
            }
            assert!(indexes.statuses().iter().all(|status| status.documents as usize == 2000 / tenants));
            turns
        };
        assert!(turns_for(20) < 2 * turns_for(1));
    }

    #[test]
    fn a_write_of_many_keys_leaves_all_but_their_first_eight_indexes_to_the_builder() {
        const INDEXES: usize = 100;
        let test = TestNode::standalone();
        let mut client = test.client();
        // A long sortable tag makes a large document, and takes little time to index.
        for number in 0..INDEXES {
            client.call(&format!("FT.CREATE {number:03} PREFIX 1 key SCHEMA kind TAG SORTABLE"));
        }
        client.call("FT.CREATE other PREFIX 1 other SCHEMA kind TAG");
        client.call("HSET other kind tea");
        let build = || while test.node.tend_indexes(&mut Default::default(), 1000) {};
        let documents =
            || Vec::from_iter(test.node.search.indexes.statuses().iter().map(|status| status.documents));
        for (keys, in_further_indexes) in [(20, 20), (100, 0)] {
            build();
            client.call("MULTI");
            for key in 0..keys {
                client.call(&format!("HSET key{key} kind {}", "t".repeat(5000)));
            }
            client.call("EXEC");
            assert_eq!(documents(), [&[keys; 8][..], &[in_further_indexes; INDEXES - 8], &[1]].concat());
        }
        build();
        assert_eq!(documents(), [&[100; INDEXES][..], &[1]].concat());
    }

    #[test]
    fn a_search_that_waits_for_an_index_of_long_texts_reads_only_a_few_of_them_on_its_worker() {
        let test = TestNode::standalone();
        let mut client = test.client();
        (0..200).for_each(|key| drop(client.call(&format!("HSET {key} body {}", "tea,".repeat(1000)))));
        client.call("FT.CREATE index SCHEMA body TEXT");
        assert!(matches!(client.request("FT.INFO index"), Outcome::RetryAfter(_)));
        assert!(test.node.search.indexes.statuses()[0].documents < 50);
    }

    #[test]
    fn a_script_that_has_written_builds_only_the_indexes_that_it_has_emptied_itself() {
        let test = TestNode::standalone();
        let mut client = test.client();
        let script = |before: &str| {
            format!(
                "EVAL redis.call('HINCRBY','key','calls',1);{before}\
                 return(redis.call('FT.SEARCH','index','@calls:[1\\0321]','NOCONTENT')) 0"
            )
        };
        for command in ["SETRANGE large 2000000 x", "FT.CREATE index SCHEMA calls NUMERIC"] {
            client.call(command);
        }
        assert!(matches!(client.request(&script("")), Outcome::RetryAfter(_)));
        assert!(test.node.builds_indexes());
        assert_eq!(test.client().call("EXISTS key"), "0");
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        assert!(client.call(&script("")).contains("key"), "the increment counts once");
        client.call("DEL key");
        let alter = "redis.call('FT.ALTER','index','SCHEMA','ADD','kind','TAG');";
        assert!(matches!(client.request(&script(alter)), Outcome::Done));
        assert!(client.reply().to_short_text().contains("key"));
    }

    #[test]
    fn a_script_that_has_added_an_alias_waits_for_the_index_of_that_alias() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for command in ["SETRANGE large 2000000 x", "FT.CREATE index SCHEMA kind TAG"] {
            client.call(command);
        }
        let script = "EVAL redis.call('FT.ALIASADD','live','index');redis.call('FT.SEARCH','live','*') 0";
        block_on(async {
            let Outcome::RetryAfter(end) = client.request(script) else { panic!("it does not wait") };
            assert!(crate::platform::within_ms(200, end).await.is_none(), "the index is not built yet");
        });
    }

    #[test]
    fn the_rollback_of_a_script_that_has_built_an_index_keeps_the_other_indexes() {
        let test = TestNode::open(&["--port", "0", "--script-rollback-threshold", "500"]);
        let mut client = test.client();
        client.call("HSET key kind tea");
        client.call("FT.CREATE old SCHEMA kind TAG");
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        let reply = client.call(
            "EVAL redis.call('HSET','key','kind','cup');redis.call('FT.CREATE','new','SCHEMA','kind','TAG');\
             redis.call('FT.SEARCH','new','*');while(true)do(type)(1)end 0",
        );
        assert!(reply.contains("rolled back"), "{reply}");
        assert!(!test.node.builds_indexes());
        assert!(client.call("FT.SEARCH old @kind:{tea} NOCONTENT").contains("key"));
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
