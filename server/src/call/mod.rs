//! One command with its arguments, and how it runs under the locks of its slots: alone, as a part of a
//! transaction, or called by a script. This module is a separate layer below `request`, because `scripting`
//! lies between the two layers.

/// Finds the handler of a command.
pub mod dispatch;
/// What a command needs before it runs on a node that has cold values.
mod cold_values;
/// Limits what the commands of one transaction or script add together.
pub mod group_limit;
/// HF.RESTORE.
pub mod pieces;

use std::sync::Arc;

use holdfast_commands::blocking::BlockingCommand;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::locks;
use holdfast_ids::DatabaseId;
use holdfast_lua::function_libraries::ScriptFlags;
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::command_table::keys::{KeyIndexes, key_indexes_with_spec};
use holdfast_protocol::command_table::{CommandId, CommandSpec, Flag, RowNumber, resolve};
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::cold;

use crate::acl::Subject;
use crate::admin::context::{Next, NodeContext, log_outcome};
use crate::client::audit::AuditedCommand;
use crate::client::session::Session;
use crate::config::{Config, MaxmemoryPolicy};
use crate::node::Node;
use dispatch::{Handler, handler};

/// A command as a client or a script has called it.
#[derive(Clone, Copy)]
pub struct Call<'c> {
    /// The command.
    pub id: CommandId,
    /// Its row in the command table; for a container, that of the subcommand.
    pub spec: &'static CommandSpec,
    /// How it is run.
    pub handler: &'static Handler,
    /// Its name and arguments.
    pub args: Arguments<'c>,
}

/// Where a command runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Within {
    /// The command is a request of its own.
    Request,
    /// The command is part of a transaction or a script, where it cannot wait.
    Group,
}

impl<'c> Call<'c> {
    /// Creates a call from a command's id, its row in the command table, and its arguments.
    #[inline]
    pub fn new(id: CommandId, spec: &'static CommandSpec, args: Arguments<'c>) -> Self {
        Self { id, spec, handler: handler(id), args }
    }

    /// The number of the command's row in the command table, for statistics.
    pub fn row(&self) -> RowNumber {
        RowNumber::of(self.id, self.spec)
    }

    /// Describes this call for the ACL permission check, assuming that the command runs in `database`.
    #[inline]
    pub fn subject(&self, database: DatabaseId) -> Subject<'c> {
        Subject { id: self.id, spec: self.spec, args: self.args, database }
    }

    /// The positions of the command's keys among its arguments.
    pub fn key_indexes(&self) -> KeyIndexes<'c> {
        key_indexes_with_spec(self.spec, self.args)
    }

    /// Its keys.
    pub fn keys(&self) -> impl Iterator<Item = &'c [u8]> + use<'c> {
        let args = self.args;
        self.key_indexes().map(move |index| args[index])
    }

    /// Total bytes of the command's arguments.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.args.iter().map(|word| word.len()).sum()
    }

    /// Whether the command is a write, or runs a script that may write.
    #[inline]
    pub fn may_write(&self) -> bool {
        self.spec.has(Flag::Write) || self.handler.runs_writing_script()
    }

    /// Whether the command's answer depends on which keys exist in a whole database.
    pub fn surveys_keys(&self) -> bool {
        self.handler.visits_slots() || self.id == CommandId::Dbsize
    }

    /// Runs the command while its slots are locked: deletes those of its keys that have expired, calls its
    /// handler, and records its reads for CLIENT TRACKING. `elsewhere` runs the commands that this layer
    /// cannot: scripts, MIGRATE, HF.IMPORT, and commands whose handler has found a partitioned sorted set.
    ///
    /// # Errors
    /// The command's error. Nothing was changed then, except by a script.
    #[inline(always)]
    pub fn run(
        &self,
        node: &Arc<Node>,
        session: &mut Session,
        context: &mut DataContext<'c, '_>,
        within: Within,
        elsewhere: impl FnOnce(&mut Session, &mut DataContext<'c, '_>) -> CommandResult<Next>,
    ) -> CommandResult<Next> {
        if session.has_read_options() && self.spec.has(Flag::Readonly) {
            return self.read_with_options(node, session, context, within, elsewhere);
        }
        self.run_handler(node, session, context, within, elsewhere)
    }

    /// Runs a read for a client with CLIENT TRACKING or CLIENT NO-TOUCH. The uses of the keys are undone
    /// afterwards, so that the reads of other clients need no check for NO-TOUCH.
    #[inline(never)]
    fn read_with_options(
        &self,
        node: &Arc<Node>,
        session: &mut Session,
        context: &mut DataContext<'c, '_>,
        within: Within,
        elsewhere: impl FnOnce(&mut Session, &mut DataContext<'c, '_>) -> CommandResult<Next>,
    ) -> CommandResult<Next> {
        let mut last_uses = Vec::new();
        if session.no_touch() && self.id != CommandId::Touch && self.handler.uses_declared_keys() {
            let with_last_use = |key| Some((key, context.data.keyspace(key).last_use(key)?));
            last_uses.extend(self.keys().filter_map(with_last_use));
        }
        let result = self.run_handler(node, session, context, within, elsewhere);
        for (key, earlier) in last_uses {
            context.data.keyspace(key).restore_last_use(key, earlier);
        }
        if session.tracking.mode.is_some() {
            self.note_read(node, session);
        }
        result
    }

    #[inline(always)]
    fn run_handler(
        &self,
        node: &Arc<Node>,
        session: &mut Session,
        context: &mut DataContext<'c, '_>,
        within: Within,
        elsewhere: impl FnOnce(&mut Session, &mut DataContext<'c, '_>) -> CommandResult<Next>,
    ) -> CommandResult<Next> {
        context.arguments = self.args;
        let mut audited = None;
        if self.handler.uses_declared_keys() {
            self.expire_keys(node, context.data).map_err(|why| refused_change(context, why))?;
        } else {
            audited = self.audited(session);
            if within == Within::Group && self.surveys_keys() {
                context.data.exclude_others();
            }
        }
        if cold::store().is_on() {
            self.make_room_for_cold_values(context)?;
        }
        let here = match self.handler {
            // This arm is the common case, which nearly all requests take.
            Handler::Data(run) => {
                context.data.begin(self.args);
                Some(run(context).map(|()| Next::Reply))
            }
            Handler::Script(_) | Handler::Migrate | Handler::Import => None,
            handler => {
                let result = call_any_handler(node, session, handler, context, within);
                Some(result.inspect(|_| self.note_intervention(node, session)))
            }
        };
        let mut result = match here {
            None | Some(Err(CommandError::Partitioned)) => {
                // Commands with keys are usually not audited, but HF.ZRESTORE is.
                audited = audited.or_else(|| self.audited(session));
                elsewhere(session, context)
            }
            Some(result) => result,
        };
        if matches!(self.id, CommandId::Flushall | CommandId::Flushdb) {
            node.tracking.on_flush();
        }
        if let Err(CommandError::Refused(why)) = result {
            result = Err(refused_change(context, why));
        }
        match audited {
            None => result,
            Some(command) => self.audit(session, command, result),
        }
    }

    /// Called after a command that pauses or kills clients, revokes permissions, flushes or changes the
    /// configuration; see [`crate::node::turns`]. A transaction still holds its slots at this point, so a
    /// request that waits for one of these slots is checked again.
    #[inline(never)]
    pub fn note_intervention(&self, node: &Node, session: &mut Session) {
        let names: &[&str] = match self.id {
            CommandId::Client => &["client|pause", "client|kill"],
            CommandId::Config => &["config|set"],
            CommandId::HfConfig => &["hf.config|set", "hf.config|unset"],
            CommandId::Acl => &["acl|setuser", "acl|deluser", "acl|load"],
            CommandId::Script => &["script|flush"],
            CommandId::Function => {
                &["function|flush", "function|delete", "function|load", "function|restore"]
            }
            _ => return,
        };
        if names.contains(&self.spec.name) {
            node.turns.outdate();
            session.has_intervened = true;
        }
    }

    /// The command's line for the audit log, if the command is audited.
    #[inline]
    pub fn audited(&self, session: &Session) -> Option<Box<AuditedCommand>> {
        AuditedCommand::of(self.spec, self.args, &session.info, &session.audited_streams)
    }

    /// Logs the outcome. Failures of a command that is sent continuously are not logged, because its sender
    /// would repeat them endlessly.
    #[cold]
    fn audit(
        &self,
        session: &mut Session,
        command: Box<AuditedCommand>,
        result: CommandResult<Next>,
    ) -> CommandResult<Next> {
        match (command.is_stream, &result) {
            (true, Err(_)) => return result,
            (true, Ok(_)) => session.audited_streams.push(self.spec.name),
            (false, _) => {}
        }
        log_outcome(command, result)
    }

    /// Completes the reply of a command within a transaction or a script, where nothing waits: a blocking
    /// command that has found nothing answers at once.
    ///
    /// # Errors
    /// [`CommandError::NotInTransaction`] when the command's reply would come later.
    pub fn reply_at_once(&self, next: &Next, reply: &mut ReplyWriter<'_>) -> CommandResult {
        match (next, self.handler) {
            (Next::Blocked, Handler::Blocking(command)) => command.write_null(reply),
            (Next::Reply | Next::Close | Next::Blocked, _) => {}
            (Next::Later(_), _) => {
                return Err(CommandError::NotInTransaction);
            }
        }
        Ok(())
    }

    /// Deletes those of the command's keys that have expired, so that the command does not find them, and
    /// their deletion is logged.
    ///
    /// # Errors
    /// When a deletion is refused. A write must not run then, because it would treat the key as missing.
    #[inline]
    pub fn expire_keys(&self, node: &Node, data: &mut LockedSlots<'_>) -> Result<(), Refusal> {
        // A transaction or script may hold far more slots than this command has keys. It is cheaper then to
        // look up each key.
        if data.may_have_volatile_keys(self.args.len()) {
            delete_expired(node, data, self)?;
        }
        Ok(())
    }

    /// Registers the command's keys for CLIENT TRACKING, so that the client is notified when they change. For
    /// a script, only the keys that its commands read are tracked.
    #[inline(never)]
    fn note_read(&self, node: &Node, session: &Session) {
        // The cursor of CLUSTERSCAN is routed like a key, but is not one. A script's own calls name the keys
        // that it reads.
        let reads_its_keys = self.id != CommandId::Clusterscan && !matches!(self.handler, Handler::Script(_));
        if session.may_cache_reads() && reads_its_keys {
            node.tracking.note_read(session.info.id, self.keys());
        }
    }
}

#[inline(never)]
fn call_any_handler(
    node: &Arc<Node>,
    session: &mut Session,
    handler: &Handler,
    context: &mut DataContext<'_, '_>,
    within: Within,
) -> CommandResult<Next> {
    context.data.begin(context.arguments);
    match handler {
        Handler::Data(run)
        | Handler::Durable(run)
        | Handler::Patterns(run)
        | Handler::AllSlots(run)
        | Handler::SlotBySlot(run)
        | Handler::Plain(run) => run(context).map(|()| Next::Reply),
        Handler::KeyOrNode(with_key, without) => {
            if resolve(context.arguments)?.1.key_specs.is_empty() {
                call_any_handler(node, session, &Handler::Node(*without), context, within)
            } else {
                with_key(context).map(|()| Next::Reply)
            }
        }
        Handler::Search(run) if within == Within::Request => {
            node.search_or_hand_off(session, context, *run).map(|()| Next::Reply)
        }
        Handler::Search(run) => node.search_in_group(session, context, *run).map(|()| Next::Reply),
        Handler::Pieces => pieces::restore(node, context).map(|()| Next::Reply),
        Handler::Fenced => fenced(node, context).map(|()| Next::Reply),
        Handler::Node(run) | Handler::NodeSlotBySlot(run) => {
            session.may_have_changed = true;
            run(&mut NodeContext { call: context, node, session, in_transaction: within == Within::Group })
        }
        Handler::Blocking(command) => {
            let DataContext { arguments, data, reply, .. } = context;
            // Invalid arguments are refused whether or not there is something to take.
            let taken = (command.timeout_ms)(arguments).and_then(|timeout_ms| {
                match (command.take)(data, reply, arguments, None) {
                    Err(CommandError::WrongType) if session.retry.queue_position.is_some() => {
                        Ok((timeout_ms, take_as_served(command, data, reply, arguments)?))
                    }
                    taken => Ok((timeout_ms, taken?)),
                }
            });
            taken.map(|taken| match taken {
                (Some(_), false) => Next::Blocked,
                (None, false) => {
                    command.write_null(reply);
                    Next::Reply
                }
                (_, true) => Next::Reply,
            })
        }
        Handler::Script(_) | Handler::Migrate | Handler::Import => {
            unreachable!("`Call::run` passes these on")
        }
        // UNWATCH is the only transaction command that can be queued. The keys are unwatched when the
        // transaction ends.
        Handler::Transaction => {
            context.reply.simple("OK");
            Ok(Next::Reply)
        }
    }
}

/// Pops for a client that was already blocked, and whose request is now being run again. If a key has the
/// wrong type, the client keeps waiting instead of getting an error, as it would have in the queue.
#[cold]
fn take_as_served(
    command: &BlockingCommand,
    data: &mut LockedSlots<'_>,
    reply: &mut ReplyWriter<'_>,
    arguments: Arguments<'_>,
) -> CommandResult<bool> {
    let sources = key_indexes_with_spec(resolve(arguments)?.1, arguments)
        .filter(|index| command.destination != Some(*index));
    for key in sources.map(|index| arguments[index]) {
        if command.can_take(data.keyspace(key).peek(key, data.now_ms()))
            && (command.take)(data, reply, arguments, Some(key))?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The error for a command whose change was refused.
#[cold]
pub(crate) fn refused_change(context: &DataContext<'_, '_>, why: Refusal) -> CommandError {
    if why == Refusal::Closed {
        // The command cannot have the write flag, or it would have been refused earlier.
        let command = context.arguments[0].escape_ascii();
        tracing::error!(%command, "a command without the write flag tried to change data on a replica; the \
            change was refused");
    }
    CommandError::refused(why)
}

/// HF.FENCED name token command …: runs the command if the token holds the lock `name`.
fn fenced(node: &Arc<Node>, context: &mut DataContext<'_, '_>) -> CommandResult {
    let arguments = context.arguments;
    let token = integer(arguments[2])?;
    let command = &arguments[3..];
    let (id, spec) = resolve(command)?;
    let (Handler::Data(run), false) = (handler(id), spec.has(Flag::NoMulti)) else {
        let text = format!(
            "ERR HF.FENCED cannot run '{}': it only runs commands that work on their keys and do not wait",
            spec.name
        );
        return Err(CommandError::Text(text.into()));
    };
    if !locks::is_held(context.data, arguments[1], token)? {
        return Err(CommandError::Text("FENCED The token does not hold the lock".into()));
    }
    check_writable_with_slots(node, context.data, spec, &node.config.snapshot())?;
    context.data.begin(command);
    context.arguments = command;
    run(context)
}

#[inline(never)]
fn delete_expired(node: &Node, data: &mut LockedSlots<'_>, call: &Call<'_>) -> Result<(), Refusal> {
    let spec = call.spec;
    // An admitted write always deletes its expired keys, even if the disk has become full since. Otherwise it
    // would treat an expired key as missing, and log a change that does not fit the stored value. A read does
    // not write to the log while writes are held back.
    let is_held_back = spec.has(Flag::Readonly) && node.pause.is_on();
    let may_delete = spec.has(Flag::Write) || node.may_expire() && !is_held_back;
    if !may_delete || !data.may_change() {
        return Ok(());
    }
    let now_ms = data.now_ms();
    for key in call.keys() {
        let keyspace = data.keyspace(key);
        if keyspace.volatile_len() > 0 && keyspace.is_expired(key, now_ms) {
            data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Expired })?;
            node.stats.expired_keys.add(1);
        }
    }
    Ok(())
}

/// Checks whether the command may run now, if it is a write.
///
/// # Errors
/// As [`Node::may_write`], and OOM.
#[inline]
pub fn check_writable(node: &Node, spec: &CommandSpec, config: &Config) -> CommandResult {
    if spec.has(Flag::Write) {
        node.may_write(config)?;
        // Check memory first: without `maxmemory` no further check is needed.
        if node.is_over_memory(config)
            && spec.has(Flag::DenyOom)
            && config.maxmemory_policy == MaxmemoryPolicy::Noeviction
        {
            return Err(node.oom_error(config));
        }
    }
    Ok(())
}

/// Whether this is a cluster node that was master when the command locked its slots. If the node has become a
/// replica since then, the slots reject writes only after the command has ended.
fn began_as_master(node: &Node, data: &LockedSlots<'_>) -> bool {
    node.cluster.is_some() && data.may_change()
}

/// As [`check_writable`], for a command that has locked its slots.
///
/// # Errors
/// The same errors as that function, except for READONLY if the command began on a master, because clients of
/// a cluster do not expect READONLY.
pub fn check_writable_with_slots(
    node: &Node,
    data: &LockedSlots<'_>,
    spec: &CommandSpec,
    config: &Config,
) -> CommandResult {
    match check_writable(node, spec, config) {
        Err(CommandError::ReadOnly) if began_as_master(node, data) => Ok(()),
        checked => checked,
    }
}

/// Checks whether a script with these flags may run now on `data`.
///
/// # Errors
/// Redis's error for the reason why the script may not run.
pub fn check_script(
    flags: ScriptFlags,
    node: &Node,
    data: &LockedSlots<'_>,
    config: &Config,
    read_only: bool,
    is_out_of_memory: bool,
) -> CommandResult {
    let refused = |why: &'static str| Err(CommandError::Text(why.into()));
    if flags.no_cluster && node.is_sharded() {
        return refused("ERR Can not run script on cluster, 'no-cluster' flag is set.");
    }
    if flags.no_writes {
        return Ok(());
    }
    let is_master = !node.is_replica() || began_as_master(node, data);
    if !is_master {
        return Err(CommandError::ReadOnly);
    }
    if read_only {
        return refused("ERR Can not execute a script with write flag using *_ro command.");
    }
    match node.may_write(config) {
        Err(CommandError::ReadOnly) if is_master => {}
        checked => checked?,
    }
    if is_out_of_memory && !flags.allow_oom {
        return Err(node.oom_error(config));
    }
    Ok(())
}
