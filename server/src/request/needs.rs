//! Checks whether a request may run, and finds the slots and the role that it needs. All checks come before
//! any slot is locked, because eviction may have to lock any slot.

use holdfast_ids::SlotId;
use holdfast_lua::scripts::ScriptCommand;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_replication::Handle;
use holdfast_storage::log::LogHealth;
use smallvec::SmallVec;

use super::eviction::{self, Room};
use super::outcome::Stop;
use super::routed::{Routed, check_route};
use super::scratch::RunScratch;
use crate::call::dispatch::Handler;
use crate::call::{Call, check_writable};
use crate::client::session::Session;
use crate::cluster::route::{self, OnOwnPort};
use crate::config::Config;
use crate::node::Node;
use crate::platform::sabotage::{self, Switch};
use crate::scripting;

/// The data that a request reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    /// WATCH and SSUBSCRIBE, which lock slots but read no data. They need no lease, although EXEC needs one.
    OnlyWatches,
    /// No declared keys. A script may still access keys.
    Nothing,
    /// State of the shard that belongs to no key: the shard's functions or, in a replica set, the number of
    /// keys.
    Shard,
    /// Any slot: which keys exist (KEYS, SCAN), or whether a watched key has changed.
    AnySlot,
    /// The keys that the request declares.
    Keys,
}

/// What a request needs. The slots to lock are in [`RunScratch::ids`], in ascending order.
#[derive(Clone, Copy)]
pub(super) struct Needs {
    /// The routes that were current when the request was admitted.
    pub routed: Routed,
    pub reads: Reads,
    pub writes: bool,
    /// The request may lock more slots than those of its keys, and in any order.
    pub locks_more: bool,
    /// The request visits slots that are not locked for it.
    pub visits_slots: bool,
    /// The request runs a script or a function.
    pub runs_script: bool,
}

impl Needs {
    /// Checks one command.
    ///
    /// # Errors
    /// MOVED, CLUSTERDOWN, READONLY, NOREPLICAS, OOM, MISCONF
    #[inline(always)]
    pub fn for_one(
        node: &Node,
        session: &Session,
        call: &Call<'_>,
        scratch: &mut RunScratch,
    ) -> Result<Self, Stop> {
        let RunScratch { slots, rng, ids, config, routes, .. } = scratch;
        let (handler, config) = (call.handler, config.load());
        let routed = check_route(node, session, call, ids, routes.as_ref())?;
        if config.limits_data() {
            make_room(node, std::slice::from_ref(call), config, slots, rng)?;
        }
        check_write(node, call, routed, config)?;
        if call.may_write() {
            check_disk_space(node, call.bytes())?;
        }
        let reads = if ids.is_empty() { Reads::Nothing } else { Reads::Keys };
        let writes = call.spec.has(Flag::Write);
        let mut needs =
            Self { routed, reads, writes, locks_more: false, visits_slots: false, runs_script: false };
        if !matches!(handler, Handler::Data(_)) {
            needs.add_what_few_need(node, call, ids)?;
        }
        Ok(needs)
    }

    #[inline(never)]
    fn add_what_few_need(&mut self, node: &Node, call: &Call<'_>, ids: &mut Vec<SlotId>) -> Result<(), Stop> {
        self.add(node, call);
        match call.handler {
            Handler::AllSlots(_) if node.is_sharded() => {
                ids.clear();
                ids.extend(SlotId::all());
            }
            // The cursor of CLUSTERSCAN was needed only for routing. The command locks each slot only while
            // reading it.
            _ if call.id == CommandId::Clusterscan => ids.clear(),
            // CLUSTER FLUSHSLOT. Like FLUSHALL it must not wait for a slot that is migrating to this node.
            Handler::NodeSlotBySlot(_) if self.writes => *ids = SlotId::all().collect(),
            _ => {}
        }
        self.reads = match call.handler {
            handler if handler.uses_declared_keys() => self.reads,
            Handler::Script(command) if command.runs() && self.reads == Reads::Keys => self.reads,
            // A subscription would remain if its request were retried, so the client would get messages
            // before the reply.
            _ if matches!(call.id, CommandId::Ssubscribe | CommandId::Sunsubscribe) => Reads::OnlyWatches,
            _ if self.visits_slots => Reads::AnySlot,
            _ if reads_shard(node, call) => Reads::Shard,
            _ => Reads::Nothing,
        };
        self.check_read_without_keys(node)
    }

    /// The needs of a WATCH whose keys were routed to this node.
    pub fn for_watch(routed: Routed) -> Self {
        Self {
            routed,
            reads: Reads::OnlyWatches,
            writes: false,
            locks_more: false,
            visits_slots: false,
            runs_script: false,
        }
    }

    /// Checks the commands of a transaction, each as if it ran alone, and makes room for all of them.
    ///
    /// # Errors
    /// As [`Self::for_one`], and CROSSSLOT.
    pub fn for_all(
        node: &Node,
        session: &Session,
        calls: &[Call<'_>],
        scratch: &mut RunScratch,
    ) -> Result<Self, Stop> {
        let RunScratch { slots, rng, ids, config, routes, .. } = scratch;
        let (config, mut all) = (config.load(), SmallVec::<SlotId, 4>::new());
        let mut channel_slots = SmallVec::<SlotId, 4>::new();
        let mut needs = Self::for_watch(Routed::ANYWHERE);
        for call in calls {
            needs.routed.check_unmoved(routes)?;
            let routed = check_queued(node, session, call, ids, routes.as_ref(), config)?;
            if routed != Routed::ANYWHERE {
                needs.routed = routed;
            }
            needs.add(node, call);
            needs.locks_more |= call.surveys_keys();
            // A shard channel is routed like a key, but has no data. A replica serves it without READONLY.
            let found = if call.spec.has(Flag::Pubsub) { &mut channel_slots } else { &mut all };
            found.extend(ids.iter().copied());
        }
        check_disk_space(node, written_bytes(calls))?;
        if node.is_sharded() {
            route::single_slot(all.iter().chain(&channel_slots).copied())?;
        }
        make_room(node, calls, config, slots, rng)?;
        needs.reads = if !all.is_empty() {
            Reads::Keys
        } else if needs.visits_slots || !session.watching.keys.is_empty() {
            Reads::AnySlot
        } else if calls.iter().any(|call| reads_shard(node, call)) {
            Reads::Shard
        } else {
            Reads::Nothing
        };
        needs.check_read_without_keys(node)?;
        ids.clear();
        if calls.iter().any(|call| call.handler.locks_all_in_transaction(node.is_sharded())) {
            ids.extend(SlotId::all());
        } else {
            ids.extend(
                all.into_iter().chain(session.watching.keys.iter().map(|(_, key)| SlotId::from_key(key))),
            );
            ids.sort_unstable();
            ids.dedup();
        }
        Ok(needs)
    }

    /// Adds what a command needs besides its slots. A function is compiled now, while no slot is held.
    fn add(&mut self, node: &Node, call: &Call<'_>) {
        let Call { spec, handler, args, .. } = *call;
        match handler {
            // SCRIPT KILL and FUNCTION KILL must not wait for a slot.
            Handler::Script(_) if spec.name.ends_with("|kill") => {}
            Handler::Script(ScriptCommand::Call { .. }) => scripting::functions::prepare(node, args),
            Handler::Script(ScriptCommand::Functions) => scripting::functions::refresh(node),
            Handler::Script(_) => {
                scripting::stored::refresh(node);
                self.locks_more |= scripting::changes_scripts(call);
            }
            _ => {}
        }
        self.runs_script |= matches!(handler, Handler::Script(command) if command.runs());
        self.locks_more |= scripting::changes_libraries(call);
        self.writes |= spec.has(Flag::Write) || handler.runs_writing_script() && !node.is_replica();
        self.visits_slots |= handler.visits_slots() || call.id == CommandId::Clusterscan;
        self.locks_more |= handler.may_lock_more_slots(args)
            && (!node.is_sharded()
                || matches!(handler, Handler::Script(_)) && node.lua.scripts.may_use_several_slots(args));
    }

    /// Rejects a read without keys on a master while the cluster is down, because another node may have
    /// replaced this master. A request with declared keys was already checked when it was routed.
    fn check_read_without_keys(self, node: &Node) -> Result<(), Stop> {
        if !matches!(self.reads, Reads::Shard | Reads::AnySlot) {
            return Ok(());
        }
        if let Some(set) = node.replica_set() {
            let routes = &set.view().routes;
            return match route::on_own_port(routes) {
                _ if route::served_epoch(routes).is_some() || node.is_replica() => Ok(()),
                OnOwnPort::Refuses(why) if self.routed == Routed::ANYWHERE => {
                    Err(CommandError::Text(why.into()).into())
                }
                _ => Err(Stop::TryAgain),
            };
        }
        let down = node.cluster.as_ref().and_then(|cluster| cluster.view().routes.down);
        let is_down = down.is_some_and(|down| match self.reads {
            Reads::Shard => !route::is_down_for_other_slots(down),
            _ => !route::allows_reads(down, &node.config.snapshot()),
        });
        if is_down && !node.is_replica() && !sabotage::is_on(Switch::LeaseIgnored) {
            return Err(CommandError::ClusterDown.into());
        }
        Ok(())
    }
}

/// See [`Reads::Shard`]. A node that is the master of no slots cannot have been replaced. In a sharded
/// cluster the commands that count keys are exempt, because `redis-cli --cluster` also sends them to masters
/// that are cut off.
fn reads_shard(node: &Node, call: &Call<'_>) -> bool {
    let reads = match call.handler {
        Handler::Script(ScriptCommand::Call { .. }) => true,
        Handler::Script(ScriptCommand::Functions) => {
            // Even a rejected change reveals which libraries exist.
            !matches!(call.spec.name, "function|kill" | "function|stats" | "function|help")
        }
        _ => {
            matches!(call.spec.name, "dbsize" | "cluster|countkeysinslot" | "cluster|getkeysinslot")
                && !node.is_sharded()
        }
    };
    let has_slots = |cluster: &Handle| cluster.view().myself().is_some_and(|me| !me.slots.is_empty());
    reads && node.cluster.as_ref().is_some_and(has_slots)
}

/// Checks whether a transaction may contain this command now, and finds its slots. A script that declares
/// that it writes is refused on a replica, like a write command.
pub(super) fn check_queued(
    node: &Node,
    session: &Session,
    call: &Call<'_>,
    ids: &mut Vec<SlotId>,
    routes: Option<&super::routed::KnownRoutes>,
    config: &Config,
) -> Result<Routed, Stop> {
    let routed = check_route(node, session, call, ids, routes)?;
    if node.is_over_memory(config)
        && call.spec.has(Flag::DenyOom)
        && eviction::delete_expired(node, config, call.bytes(), &mut Node::scratch()) == Room::Later
    {
        return Err(Stop::TryAgain);
    }
    check_write(node, call, routed, config)?;
    if scripting::says_that_it_writes(node, call) {
        routed.confirm(node.may_write(config))?;
    }
    Ok(routed)
}

/// As [`check_writable`], but delays a write if `min-replicas-to-write` is expected to be met soon. A script
/// that writes is also delayed here, because it cannot wait once it is running.
#[inline(always)]
fn check_write(node: &Node, call: &Call<'_>, routed: Routed, config: &Config) -> Result<(), Stop> {
    let checked = check_writable(node, call.spec, config);
    if config.min_replicas_to_write > 0 {
        let lacks_replicas = matches!(checked, Err(CommandError::NoReplicas));
        // A replica may have joined since the check.
        let has_enough = || node.good_replicas(config).is_some_and(|(good, wanted)| good >= wanted);
        if (lacks_replicas || call.handler.runs_writing_script()) && node.expects_replicas(config)
            || lacks_replicas && has_enough()
        {
            return Err(Stop::TryAgain);
        }
    }
    routed.confirm(checked)
}

/// The total size in bytes of the arguments of the commands that may write.
pub(super) fn written_bytes(calls: &[Call<'_>]) -> usize {
    calls.iter().filter(|call| call.may_write()).map(Call::bytes).sum()
}

/// Checks whether the log's disk has space for a request with this many bytes. Otherwise a large request
/// could run although its record cannot be written, and all readers of its changes would wait.
#[inline]
fn check_disk_space(node: &Node, bytes: usize) -> CommandResult {
    if node.store.log().has_space_for(bytes as u64) {
        Ok(())
    } else {
        Err(CommandError::misconf(&LogHealth::NoSpace))
    }
}

/// Evicts keys to make room for the data that the commands add, if the data exceed `maxmemory`.
#[inline(never)]
fn make_room(
    node: &Node,
    calls: &[Call<'_>],
    config: &Config,
    slots: &mut holdfast_storage::slots::Scratch,
    rng: &mut fastrand::Rng,
) -> Result<(), Stop> {
    if !node.is_over_memory(config) {
        return Ok(());
    }
    let needs_memory = |call: &&Call<'_>| call.spec.has(Flag::DenyOom);
    // These commands call other commands, which check the memory themselves.
    let calls_others =
        |call: &&Call<'_>| call.handler.runs_writing_script() || call.id == CommandId::HfFenced;
    let adding = calls.iter().filter(|call| needs_memory(call) || calls_others(call));
    let Some(bytes) = adding.map(Call::bytes).reduce(|sum, bytes| sum + bytes) else { return Ok(()) };
    match eviction::make_room(node, config, bytes, slots, rng) {
        Room::Later => Err(Stop::TryAgain),
        Room::Full if calls.iter().any(|call| needs_memory(&call)) => Err(node.oom_error(config).into()),
        Room::Full | Room::Enough => Ok(()),
    }
}
