//! `redis.call`: runs a command for a script. The command works on the slots that the script holds. Slots of
//! keys that the script has not declared are locked when a command needs them.
//!
//! A script that uses several slots needs the multi-slot lock, so that no two scripts wait for each other.
//! Outside a cluster every script takes this lock at its start. In a cluster scripts for different slots run
//! concurrently, so a script starts with the lock only if it is likely to need it
//! (`Scripts::may_use_several_slots`). Any other script tries to get the lock when it reaches a second slot.

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::SlotId;
use holdfast_lua::memory;
use holdfast_lua::scripts::RunningScript;
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_protocol::command_table::{CommandId, CommandSpec, Flag, RowNumber, resolve};
use holdfast_protocol::resp::{Arguments, Protocol, ReplyWriter};
use holdfast_storage::platform::heap;
use holdfast_storage::slots::{LockedSlots, NotHeld};

use super::earned_time::EarnedTime;
use super::reply_pieces::ReplyPieces;
use crate::call::dispatch::{Handler, is_unflagged_write};
use crate::call::group_limit::GroupLimit;
use crate::call::{Call, Within, check_writable_with_slots};
use crate::client::session::Session;
use crate::cluster::route::{self, OnOwnPort, Request};
use crate::config::Config;
use crate::node::Node;
use crate::node::permission::{self, Place};

/// Maximum number of bytes that one script may publish. The messages stay in memory until the script is done.
const PUBLISHED_BYTES_MAX: usize = 512 << 20;

/// Maximum size of a command's reply to a script when there is no `maxmemory`, in bytes. A larger reply would
/// not fit into Lua's memory.
const REPLY_BYTES_MAX: usize = 1 << 30;

/// The node's memory margin is the memory that it may use beyond `maxmemory`. Scripts may use this many bytes
/// more of that margin than new data may, because new data also need buffers for the log.
const MARGIN_BYTES: usize = 24 << 20;
/// A script's memory outside Lua is counted in steps of this size.
const COUNTED_BYTES: usize = 1 << 20;
/// With `maxmemory`, a reply that has several elements and is longer than this is given to Lua in pieces.
const WHOLE_BYTES_MAX: usize = 16 << 20;

/// Maximum total size of the arguments of one command, in bytes.
pub const ARGUMENT_BYTES_MAX: usize = 512 << 20;

const NOT_FROM_SCRIPT: &str = "ERR This Redis command is not allowed from script";

/// What the commands of a script may do.
#[derive(Clone, Copy)]
pub struct Permissions {
    /// The script's commands may write.
    pub change: bool,
    /// The script's commands may allocate memory. This is `false` if the node was out of memory when the
    /// script began, and the script lacks the flag `allow-oom`.
    pub use_memory: bool,
    /// In a cluster, the script's commands may use keys of several slots, as long as this node serves all of
    /// these slots.
    pub use_several_slots: bool,
}

/// Runs the commands of one script.
pub struct RedisCalls<'r, 'c, 's> {
    node: &'r Arc<Node>,
    session: &'r mut Session,
    data: &'r mut LockedSlots<'s>,
    rng: &'r mut fastrand::Rng,
    config: &'r Config,
    /// The handle through which the time limit and SCRIPT KILL end the running script.
    pub running: &'r Arc<RunningScript>,
    may: Permissions,
    /// How the request names the script: by its text, its SHA1, or the name of a function.
    name: &'c [u8],
    /// Bytes that count towards [`PUBLISHED_BYTES_MAX`].
    published_bytes: usize,
    /// The memory outside Lua that was last counted.
    outside_bytes: usize,
    earned: EarnedTime,
    limit: GroupLimit,
    /// Earlier commands of the script's transaction have changed something.
    follows_changes: bool,
    /// The protocol that the script has chosen with `redis.setresp`.
    pub protocol: Protocol,
    /// See [`Self::random_state`].
    random_state: Option<u64>,
    /// The reply to the script's client.
    pub reply: &'r mut ReplyWriter<'c>,
    output: Vec<u8>,
    /// The rest of a large reply, after `output`.
    pieces: ReplyPieces,
    /// Whether the current command has reached its handler. An error is counted as `failed` if so, and as
    /// `rejected` if not.
    is_called: bool,
}

impl<'r, 'c, 's> RedisCalls<'r, 'c, 's> {
    /// Prepares the commands of a script that was called with this context.
    pub fn new(
        node: &'r Arc<Node>,
        session: &'r mut Session,
        context: &'r mut DataContext<'c, 's>,
        config: &'r Config,
        running: &'r Arc<RunningScript>,
        may: Permissions,
    ) -> Self {
        let DataContext { arguments, data, reply, rng, .. } = context;
        Self {
            node,
            session,
            follows_changes: data.has_changes(),
            data,
            rng,
            config,
            running,
            may,
            name: arguments[1],
            published_bytes: 0,
            outside_bytes: 0,
            earned: EarnedTime::new(running.ms_max()),
            limit: GroupLimit::new(arguments.iter().map(|word| word.len()).sum()),
            protocol: Protocol::Resp2,
            random_state: None,
            reply,
            output: Vec::new(),
            pieces: ReplyPieces::default(),
            is_called: false,
        }
    }

    /// Limits the script's memory to the part of the node's memory margin that the data leave free. Deleting
    /// data does not give the script more memory, because a checkpoint may still hold the deleted data.
    pub fn limit_memory(&self) {
        if self.config.maxmemory > 0 {
            // `memory_left` follows the process's `maxmemory`, which another thread may have just set to 0.
            let most = 2 * self.config.maxmemory.min(1 << 60) as usize + (32 << 20);
            memory::begin_script(self.data.memory_left().min(most) + MARGIN_BYTES);
        }
    }

    fn count_memory(&mut self) {
        let bytes = self.output.len()
            + self.pieces.bytes()
            + self.published_bytes
            + self.data.uncommitted_growth_bytes();
        if bytes.abs_diff(self.outside_bytes) >= COUNTED_BYTES {
            self.outside_bytes = bytes;
            memory::set_outside_bytes(bytes);
        }
    }

    /// Replaces the output by the next piece of its reply.
    pub fn next_piece(&mut self) -> &[u8] {
        self.output = self.pieces.take();
        self.count_memory();
        &self.output
    }

    /// Frees the output once Lua has copied it, unless the output is small.
    pub fn drop_large_output(&mut self) {
        if self.output.len() >= COUNTED_BYTES {
            self.output = Vec::new();
            self.count_memory();
        }
    }

    /// Runs a command. Afterwards [`Self::output`] holds the encoded reply, which may be an error that the
    /// command wrote itself. Returns `false` if the command was refused or failed, in which case the output
    /// holds the text of the error.
    pub fn call(&mut self, args: Arguments<'_>) -> bool {
        // Pieces of the previous reply are left over if Lua had no memory for that reply.
        self.is_called = false;
        self.pieces = ReplyPieces::default();
        let running = self.running;
        let Err(error) = running.run_command(|| self.run(args)) else { return true };
        let stats = &self.node.stats;
        let text = error.to_string();
        if matches!(error, CommandError::RunAgain(_)) {
            running.begin_again();
            return self.refuse(&text);
        }
        if error.aborts_group() {
            self.abort_if_changed(&text);
        }
        stats.count_error(&text);
        if let Some(id) = args.first().and_then(|name| CommandId::lookup(name)) {
            let stats = stats.command(RowNumber::of(id, id.spec_for(args)));
            if self.is_called { &stats.failed } else { &stats.rejected }.add(1);
        }
        self.refuse(&text);
        self.session.group.counted_error = Some(text);
        false
    }

    /// Handles a limit that Redis does not have. If the script or its transaction has changed something, the
    /// script is aborted. Otherwise the script gets an ordinary error.
    pub fn abort_if_changed(&self, why: &str) {
        if self.follows_changes || self.running.has_written() {
            self.running.abort(why.to_owned());
        }
    }

    /// `redis.acl_check_cmd`: whether the client's user may run the command.
    ///
    /// # Errors
    /// The text of the error, when the arguments are not a valid command.
    pub fn is_allowed(&self, args: Arguments<'_>) -> Result<bool, &'static str> {
        // Limit the size of the arguments, because the ACL check cannot be interrupted.
        if args.iter().map(|word| word.len()).sum::<usize>() > ARGUMENT_BYTES_MAX {
            let text = "ERR the arguments of a script's command take more than 512 MB";
            self.abort_if_changed(text);
            return Err(text);
        }
        let name = args.first().ok_or("ERR Please specify at least one argument for this redis lib call")?;
        let id = CommandId::lookup(name).ok_or("ERR Invalid command passed to redis.acl_check_cmd()")?;
        let user = &self.session.login.user;
        let subject = Call::new(id, id.spec_for(args), args).subject(self.session.database());
        // Scripts may also pass only a command's name, without its arguments.
        Ok(if subject.spec.accepts_arity(args.len()) {
            user.check(&subject).is_ok()
        } else {
            user.has_command(&subject)
        })
    }

    /// The state of the script's `math.random`. It is random at first.
    pub fn random_state(&mut self) -> &mut u64 {
        self.random_state.get_or_insert_with(|| self.rng.u64(..))
    }

    /// Makes `text` the output. Always returns `false`, as [`Self::call`] does for an error.
    pub fn refuse(&mut self, text: &str) -> bool {
        self.output.clear();
        self.output.extend_from_slice(text.as_bytes());
        false
    }

    /// The result of the last call: a reply, or the text of an error.
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    fn run(&mut self, args: Arguments<'_>) -> CommandResult {
        let text = |text: &'static str| CommandError::Text(text.into());
        if let Some(why) = self.running.must_end() {
            return Err(CommandError::Text(why.into()));
        }
        if args.is_empty() {
            return Err(text("ERR Please specify at least one argument for this redis lib call"));
        }
        let (id, spec) = resolve(args).map_err(|_| {
            // In scripts an unknown subcommand counts as an unknown command.
            let is_known = |spec: &CommandSpec| {
                spec.subcommands.is_empty() || args.get(1).is_none_or(|name| spec.subcommand(name).is_some())
            };
            if CommandId::lookup(args[0]).is_some_and(|id| is_known(id.spec())) {
                text("ERR Wrong number of args calling Redis command from script")
            } else {
                text("ERR Unknown Redis command called from script")
            }
        })?;
        let call = Call::new(id, spec, args);
        let handler = call.handler;
        let is_denied = spec.has(Flag::NoScript) && !self.node.scripts_may_call_all();
        if is_denied || matches!(handler, Handler::Transaction | Handler::Script(_)) {
            return Err(text(NOT_FROM_SCRIPT));
        }
        if matches!(handler, Handler::Migrate | Handler::Import) {
            return Err(CommandError::OwnLimit(NOT_FROM_SCRIPT.into()));
        }
        if !self.session.login.needs_no_check() {
            permission::check(
                self.node,
                self.session,
                &call.subject(self.session.database()),
                Place::Script,
            )?;
        }
        let buffer_bytes_max = memory::buffer_bytes_max().unwrap_or(REPLY_BYTES_MAX);
        if spec.has(Flag::Pubsub) {
            self.published_bytes += call.bytes();
            if self.published_bytes > buffer_bytes_max.min(PUBLISHED_BYTES_MAX) {
                let text = "ERR the script publishes more than 512 MB, or more than can be buffered in memory until the script ends";
                return Err(CommandError::OwnLimit(text.into()));
            }
        }
        if !self.may.change && (spec.has(Flag::Write) || is_unflagged_write(id)) {
            return Err(text("ERR Write commands are not allowed from read-only scripts."));
        }
        // As in Redis, a script that has changed something runs to its end, whatever happens to the disk or
        // to the replicas. Only a script that itself takes too much memory or disk space is rolled back.
        if spec.has(Flag::Write) && !self.running.has_written() {
            match check_writable_with_slots(self.node, self.data, spec, self.config) {
                // There was memory when the script began, or the script has the flag `allow-oom`. Such a
                // script runs to its end.
                Err(CommandError::Oom | CommandError::OverMaxdata) if self.may.use_memory => {}
                result => result?,
            }
            if spec.has(Flag::DenyOom) && !self.may.use_memory {
                return Err(self.node.oom_error(self.config));
            }
            self.running.begin_to_write();
        }
        self.limit.check(self.node, self.data, spec, self.config)?;
        // Check the size of the arguments here, because Lua stores a string only once, however often it
        // occurs among the arguments.
        if spec.has(Flag::DenyOom) && self.config.maxmemory > 0 && !self.data.has_memory_for(call.bytes()) {
            let text = "OOM the arguments of a script's command do not fit into memory";
            return Err(CommandError::OwnLimit(text.into()));
        }
        self.hold_slots(&call)?;
        self.earned.before(&call, self.data, self.running);
        self.output.clear();
        let reply = ReplyWriter::new(&mut self.output, self.protocol).with_output_limit(buffer_bytes_max);
        let mut context = DataContext {
            arguments: args,
            data: &mut *self.data,
            reply,
            rng: &mut *self.rng,
            databases: self.node.databases,
        };
        self.is_called = true;
        self.node.stats.command(call.row()).by_scripts.add(1);
        let next = call
            .run(self.node, self.session, &mut context, Within::Group, |_, _| Err(CommandError::Partitioned));
        self.limit.count(context.data, &call, self.config);
        self.node.show_to_monitors(args, self.session, true);
        call.reply_at_once(&next?, &mut context.reply)
            .map_err(|_| CommandError::OwnLimit(NOT_FROM_SCRIPT.into()))?;
        if context.reply.position() >= context.reply.bytes_max() {
            self.output = Vec::new();
            return Err(CommandError::OwnLimit("ERR the reply is too long for a script".into()));
        }
        self.earned.after(&call, self.data, &self.output, self.node.store.slots(), self.running);
        if self.output.len() > WHOLE_BYTES_MAX && self.config.maxmemory > 0 && self.output[0] != b'$' {
            self.pieces = ReplyPieces::of(std::mem::take(&mut self.output), 4 * COUNTED_BYTES);
            self.next_piece();
            heap::purge();
        }
        self.count_memory();
        Ok(())
    }

    /// Locks the slots of a command's keys.
    fn hold_slots(&mut self, call: &Call<'_>) -> CommandResult {
        let Call { spec, handler, args, .. } = *call;
        let mut slots = call.keys().map(SlotId::from_key).peekable();
        if !self.node.store.is_complete() && self.node.is_replica() && slots.peek().is_some() {
            // This replica is still copying the slots from its master.
            return Err(CommandError::Loading);
        }
        if self.node.is_sharded() {
            let looks_at_all =
                handler.locks_all_in_transaction(true) || matches!(handler, Handler::SlotBySlot(_));
            if looks_at_all && !visits_no_slot(spec, args) {
                let text =
                    "ERR This command accesses all slots, which a script in a cluster is not allowed to do";
                return Err(CommandError::OwnLimit(text.into()));
            }
            let slot = route::single_slot(slots).map_err(|_| not_here())?;
            return slot.map_or(Ok(()), |slot| self.hold_in_cluster(slot, spec));
        }
        // CLUSTER FLUSHSLOT changes a slot without naming a key in that slot.
        let changes_any = matches!(handler, Handler::NodeSlotBySlot(_)) && spec.has(Flag::Write);
        let all = changes_any.then(SlotId::all);
        for slot in all.into_iter().flatten().chain(slots) {
            if !self.data.holds(slot) {
                self.check_member_answers(slot)?;
            }
            assert!(self.data.hold(slot), "outside a cluster a script can lock any slot");
        }
        Ok(())
    }

    /// In a replica set, applies to a key that the script has not declared the same check as to a declared
    /// key. A script without declared keys starts on any member, even on one that has not joined the set.
    fn check_member_answers(&self, slot: SlotId) -> CommandResult {
        let Some(set) = self.node.replica_set() else { return Ok(()) };
        let routes = &set.view().routes;
        if routes.serves(slot) {
            return Ok(());
        }
        match route::on_own_port(routes) {
            OnOwnPort::AsReplica => Ok(()),
            OnOwnPort::Waits => Err(RunAgain::OwnerUnsettled.into()),
            OnOwnPort::Refuses(why) => Err(CommandError::OwnLimit(why.into())),
        }
    }

    fn hold_in_cluster(&mut self, slot: SlotId, spec: &CommandSpec) -> CommandResult {
        if self.data.holds(slot) {
            return Ok(());
        }
        let request = Request::new(spec, self.session.readonly);
        let node = self.node;
        let check = || match &node.cluster {
            Some(cluster) => route::may_serve(&cluster.view().routes, slot, request, &node.config.snapshot()),
            None => Ok(()),
        };
        match check() {
            Ok(()) => {}
            Err(again @ CommandError::RunAgain(_)) => return Err(again),
            Err(CommandError::ClusterDown | CommandError::ClusterDownReadOnly) => {
                let text = "ERR Script attempted to execute a command while the cluster is down";
                return Err(CommandError::OwnLimit(text.into()));
            }
            // This node was still the master when the script began, so retry the request.
            Err(_) if node.is_replica() && self.data.has_changes() => {
                return Err(RunAgain::OwnerUnsettled.into());
            }
            Err(_) => return Err(not_here()),
        }
        if !self.may.use_several_slots && self.data.ids().next().is_some() {
            let text = "ERR Script attempted to access keys that do not hash to the same slot";
            return Err(CommandError::Text(text.into()));
        }
        let reads_replica = node.is_replica() && request.readonly_client;
        let reason = match self.data.hold_if(slot, || check().is_ok()) {
            Ok(()) if self.data.may_change() || reads_replica => return Ok(()),
            // The slot is migrating to another master, or has migrated just before it was locked.
            Ok(()) | Err(NotHeld::NotServed) => RunAgain::OwnerUnsettled,
            Err(NotHeld::Busy) => {
                // On its next run, the script takes the multi-slot lock at its start.
                node.lua.scripts.note_slots(self.name, true);
                RunAgain::SlotBusy
            }
        };
        Err(reason.into())
    }
}

/// Whether this call touches no slot and changes nothing, although its command may in general visit any slot.
/// That holds for most CLUSTER subcommands, and for the DEBUG subcommands used to test clients.
fn visits_no_slot(spec: &CommandSpec, args: Arguments<'_>) -> bool {
    if spec.name == "debug" {
        let is = |name: &[u8]| args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(name));
        return is(b"protocol") || is(b"sleep");
    }
    let looks_at_slot = ["cluster|countkeysinslot", "cluster|getkeysinslot"].contains(&spec.name);
    spec.name.starts_with("cluster|") && !looks_at_slot && !spec.has(Flag::Admin)
}

/// The error for a key that this node does not serve, and for a command with keys of several slots.
fn not_here() -> CommandError {
    CommandError::Text("ERR Script attempted to access a non local key in a cluster node".into())
}
