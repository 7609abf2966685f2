//! FORMAT: HF.IMPORT, by which `holdfast import` makes this master the replica of a foreign one. While the
//! node is an import target, only the import writes, nothing expires or is evicted, and no slot migrates.
//!
//! The import's state is a hash `:fill` in slot 0 of the system's database. It is written in the same group
//! of records as the data, so the master's successor knows exactly what has been applied.
//!
//! ```text
//! phase     importing | broken: a batch was applied in part | switched | cancelled
//! run       names the process that may write
//! source    what the operator has named
//! summary   what the import has said at the switch
//! applied-ms  when the last batch was applied, ms since 1970
//! at STREAM   how far the import has come in one of its inputs, in its own words
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_commands::context::{DataContext, DataHandler};
use holdfast_commands::databases::Databases;
use holdfast_ids::{DatabaseId, SLOT_COUNT, SlotId};
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::command_table::{Category, CommandId, Flag, resolve};
use holdfast_protocol::help;
use holdfast_protocol::resp::{Arguments, ReplyWriter};
use holdfast_storage::IMPORT_NOTE;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::log::KEY_BYTES_MAX;
use holdfast_storage::mutation::{DeleteReason, Expiry, Mutation};
use holdfast_storage::slots::{LockedSlots, Refusal};
use holdfast_storage::types::ValueRef;

use super::target::{check_may_begin, check_space, libraries, under_locks};
use crate::call::dispatch::Handler;
use crate::call::{Call, pieces, refused_change};
use crate::client::audit::AuditedCommand;
use crate::client::session::Session;
use crate::cluster::route;
use crate::node::Node;
use crate::node::permission::{self, Place};
use crate::scripting;

const STATE: &[u8] = b":fill";
/// The maximum number of fields in the import's state. The state has one field for each input stream: a
/// source has at most one stream per slot, and the import adds a few streams of its own.
const FIELDS_MAX: usize = SLOT_COUNT as usize + 16;
/// The maximum length, in bytes, of a field's name and of its value in the import's state.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// The state's fields.
type State = BTreeMap<Vec<u8>, Vec<u8>>;

fn state_in(keys: &Keyspace) -> State {
    let Some(ValueRef::Hash(state)) = keys.peek(STATE, 0) else { return State::new() };
    state.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
}

fn field<'s>(state: &'s State, name: &str) -> &'s [u8] {
    state.get(name.as_bytes()).map_or(&[], Vec::as_slice)
}

fn is_closed(state: &State) -> bool {
    matches!(field(state, "phase"), b"importing" | b"broken")
}

/// Checks that the import process `run` may write. The phase `broken` is accepted only with `may_be_broken`,
/// because the only repair is to start over.
fn check_run(state: &State, run: &[u8], may_be_broken: bool) -> CommandResult {
    match field(state, "phase") {
        b"cancelled" => Err(CommandError::text("ERR The import was cancelled")),
        _ if !is_closed(state) => Err(CommandError::text("ERR This node is not the target of an import")),
        _ if field(state, "run") != run => {
            Err(CommandError::text("ERR Another holdfast import has taken over the import into this node"))
        }
        b"broken" if !may_be_broken => Err(CommandError::text(
            "STALE A batch was applied in part, so the imported data are inconsistent",
        )),
        _ => Ok(()),
    }
}

fn note(data: &mut LockedSlots<'_>, mutation: &Mutation<'_>) -> Result<(), Refusal> {
    data.select(DatabaseId::SYSTEM);
    data.mutate_in(SlotId::default(), mutation)?;
    Ok(())
}

fn set(data: &mut LockedSlots<'_>, fields: &[(&[u8], &[u8])]) -> Result<(), Refusal> {
    let pairs = fields.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    note(data, &Mutation::HashSet { key: STATE.into(), pairs })
}

fn deletion(key: &[u8]) -> Mutation<'_> {
    Mutation::Delete { key: key.into(), reason: DeleteReason::Command }
}

/// Resets the import state, with no streams yet, and closes the node to other writers.
fn begin(data: &mut LockedSlots<'_>, run: &[u8], source: &[u8]) -> Result<(), Refusal> {
    note(data, &deletion(STATE))?;
    set(data, &[(b"phase", b"importing"), (b"run", run), (b"source", source)])?;
    note(data, &Mutation::SetString { key: IMPORT_NOTE.into(), value: source.into(), expiry: Expiry::Clear })
}

fn delete_everything(data: &mut LockedSlots<'_>) -> Result<(), Refusal> {
    for (slot, name) in libraries(data) {
        data.mutate_in(slot, &deletion(&name))?;
    }
    data.flush_all()
}

/// Runs `work` with the slots locked, as [`under_locks`] does, and passes it the import's state.
fn change<T>(
    node: &Node,
    request: &LockedSlots<'_>,
    slots: &[SlotId],
    work: impl FnOnce(&mut LockedSlots<'_>, &State) -> CommandResult<T>,
) -> CommandResult<T> {
    under_locks(node, request, slots, |data| {
        data.select(DatabaseId::SYSTEM);
        let state = data.visit(SlotId::default(), state_in);
        work(data, &state)
    })
}

/// HF.IMPORT BEGIN run source, APPLY …, RESTART run, END run summary, CANCEL, STATE. All but APPLY answer
/// with the state's fields and values, and each may be repeated.
pub fn command(node: &Arc<Node>, session: &Session, context: &mut DataContext<'_, '_>) -> CommandResult {
    let (name, arguments) = (context.arguments[1].to_ascii_lowercase(), &context.arguments[2..]);
    if arguments.iter().take(4).any(|word| word.len() > TEXT_BYTES_MAX) {
        return Err(CommandError::too_long("a name or a position", TEXT_BYTES_MAX));
    }
    let state = match &name[..] {
        b"apply" => return apply(node, session, context),
        b"help" => {
            help::reply(&mut context.reply, context.arguments);
            return Ok(());
        }
        b"state" => {
            context.data.select(DatabaseId::SYSTEM);
            context.data.visit(SlotId::default(), state_in)
        }
        _ => change(node, context.data, &SlotId::all().collect::<Vec<_>>(), |data, state| {
            change_phase(node, data, state, &name, arguments)?;
            data.select(DatabaseId::SYSTEM);
            Ok(data.visit(SlotId::default(), state_in))
        })?,
    };
    context.reply.array(2 * state.len());
    state.iter().flat_map(|(name, value)| [name, value]).for_each(|word| context.reply.bulk(word));
    Ok(())
}

fn change_phase(
    node: &Node,
    data: &mut LockedSlots<'_>,
    state: &State,
    name: &[u8],
    arguments: Arguments<'_>,
) -> CommandResult {
    let source = field(state, "source");
    match (name, arguments) {
        (b"begin", [_, wanted]) if wanted.iter().any(u8::is_ascii_control) => {
            return Err(CommandError::Syntax);
        }
        (b"begin", [run, wanted]) if is_closed(state) && *wanted == source => set(data, &[(b"run", run)])?,
        (b"begin", _) if is_closed(state) => {
            let source = String::from_utf8_lossy(source);
            return Err(CommandError::text(format!(
                "ERR This node is importing from {source}; to end the import, run holdfast import --cancel"
            )));
        }
        (b"begin", _) if data.is_import_target() => {
            return Err(CommandError::text(
                "ERR This node is a standby, or fenced (another cluster has replaced its cluster), so it \
                 cannot be the target of an import",
            ));
        }
        (b"begin", [run, source]) => {
            check_may_begin(node, data)?;
            begin(data, run, source)?;
        }
        (b"restart", [run]) => {
            check_run(state, run, true)?;
            delete_everything(data)?;
            node.tracking.on_flush();
            begin(data, run, source)?;
        }
        (b"end", [run, _]) if field(state, "phase") == b"switched" && field(state, "run") == *run => {}
        (b"end", [run, summary]) => {
            check_run(state, run, false)?;
            set(data, &[(b"phase", b"switched"), (b"summary", summary)])?;
            note(data, &deletion(IMPORT_NOTE))?;
        }
        (b"cancel", []) if is_closed(state) => {
            delete_everything(data)?;
            node.tracking.on_flush();
            set(data, &[(b"phase", b"cancelled")])?;
            note(data, &deletion(IMPORT_NOTE))?;
        }
        (b"cancel", []) => {}
        _ => return Err(CommandError::Syntax),
    }
    Ok(())
}

/// The commands of a batch, checked before any of them runs.
#[derive(Default)]
struct Batch<'c> {
    /// Each command with its database and its data handler. HF.RESTORE and the FT commands have no data
    /// handler, because they need access to the node.
    calls: Vec<(DatabaseId, Call<'c>, Option<DataHandler>)>,
    /// The arguments of a FUNCTION command. FUNCTION commits its changes separately, so it must be the only
    /// command in its batch.
    function: Option<Arguments<'c>>,
    slots: Vec<SlotId>,
}

impl<'c> Batch<'c> {
    /// Parses commands, each as an argument count followed by the arguments. SELECT chooses the database of
    /// the next ones.
    fn read(node: &Node, session: &Session, mut rest: Arguments<'c>) -> CommandResult<Self> {
        let (mut batch, mut database, mut locks_all) = (Self::default(), DatabaseId::ZERO, false);
        while let [count, more @ ..] = rest {
            let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
            let args;
            (args, rest) =
                count.and_then(|count| more.split_at_checked(count)).ok_or(CommandError::Syntax)?;
            let (id, spec) = resolve(args)?;
            let call = Call::new(id, spec, args);
            if !session.login.needs_no_check() {
                permission::check(node, session, &call.subject(database), Place::Exec)?;
            }
            match *call.handler {
                _ if id == CommandId::Select => database = node.databases.parse_id(args[1])?,
                _ if id == CommandId::Function
                    && spec.has(Flag::Write)
                    && rest.is_empty()
                    && batch.calls.is_empty() =>
                {
                    batch.function = Some(args);
                }
                Handler::Pieces if args[1].len() <= KEY_BYTES_MAX => {
                    batch.slots.push(SlotId::from_key(args[1]));
                    batch.calls.push((database, call, None));
                }
                // FT.DROPINDEX is accepted only without DD, because the source sends the deletions of the
                // documents itself.
                Handler::Search(_)
                    if spec.has(Flag::Write) && (id != CommandId::FtDropindex || args.len() == 2) =>
                {
                    locks_all = true;
                    batch.calls.push((database, call, None));
                }
                Handler::Data(run)
                | Handler::Patterns(run)
                | Handler::AllSlots(run)
                | Handler::KeyOrNode(run, _)
                    if !spec.has(Flag::NoMulti)
                        && (spec.has(Flag::Write) || call.keys().next().is_some()) =>
                {
                    if call.keys().any(|key| key.len() > KEY_BYTES_MAX) {
                        return Err(CommandError::too_long("a key", KEY_BYTES_MAX));
                    }
                    locks_all |= matches!(call.handler, Handler::AllSlots(_))
                        || call.handler.may_lock_more_slots(args);
                    batch.slots.extend(call.keys().map(SlotId::from_key));
                    batch.calls.push((database, call, Some(run)));
                }
                _ => return Err(CommandError::text(format!("ERR An import cannot run '{}'", spec.name))),
            }
        }
        batch.slots.sort_unstable();
        batch.slots.dedup();
        if let Some(cluster) = &node.cluster {
            let (view, config) = (cluster.view(), node.config.snapshot());
            let request = route::Request { readonly_command: false, readonly_client: false };
            batch
                .slots
                .iter()
                .try_for_each(|slot| route::may_serve(&view.routes, *slot, request, &config))?;
        }
        if locks_all {
            batch.slots = SlotId::all().collect();
        } else if batch.slots.first() != Some(&SlotId::default()) {
            batch.slots.insert(0, SlotId::default());
        }
        Ok(batch)
    }
}

/// Runs a command with the clock set back so that no key has expired. The source expires keys by its own
/// clock, and may extend a key's life until then.
fn run(
    node: &Node,
    session: &Session,
    call: &Call<'_>,
    handler: Option<DataHandler>,
    mut context: DataContext<'_, '_>,
) -> CommandResult {
    let data = &mut *context.data;
    let now_ms = data.now_ms();
    // Stream commands record the time, so they get the real one, capped just before their keys expire.
    let expiries = call.keys().filter_map(|key| data.keyspace(key).expiry_ms(key));
    let time_ms = if call.spec.is_in(Category::Stream) {
        expiries.fold(now_ms, |time, at| time.min(at - 1))
    } else {
        0
    };
    data.set_now_ms(time_ms);
    let done = match (handler, call.handler) {
        (Some(handler), _) => handler(&mut context),
        (None, Handler::Search(run)) => node.search(session, &mut context, *run),
        (None, _) => pieces::restore(node, &mut context),
    };
    context.data.set_now_ms(now_ms);
    match done {
        Err(CommandError::Refused(why)) => Err(refused_change(&context, why)),
        done => done,
    }
}

/// `HF.IMPORT APPLY run stream from to [count argument …]…`: if the stream is at `from`, runs the commands
/// and advances the stream to `to`. Answers with the replies of the commands that only read.
fn apply(node: &Arc<Node>, session: &Session, context: &mut DataContext<'_, '_>) -> CommandResult {
    let arguments = context.arguments;
    let [_, _, run_name, stream, from, to, commands @ ..] = arguments else {
        return Err(CommandError::Syntax);
    };
    let (batch, stream) = (Batch::read(node, session, commands)?, [b"at ", *stream].concat());
    check_space(node, commands.iter().map(|word| word.len()).sum())?;
    if node.is_over_memory(&node.config.snapshot())
        && batch.calls.iter().any(|(_, call, _)| call.spec.has(Flag::DenyOom))
    {
        return Err(node.oom_error(&node.config.snapshot()));
    }
    // Returns `false` if the batch was already applied, and its answer was lost.
    let is_due = |state: &State| {
        // After the switch to this node, the import may still advance a stream without any commands. It does
        // so to record that the `--on-switch` command has run.
        if !(commands.is_empty() && field(state, "phase") == b"switched" && field(state, "run") == *run_name)
        {
            check_run(state, run_name, commands.is_empty())?;
        }
        match state.get(&stream).map_or(&[][..], Vec::as_slice) {
            at if at == *from && state.len() < FIELDS_MAX => Ok(true),
            at if at == *to => Ok(false),
            at => Err(CommandError::text(format!("STALE The stream is at '{}'", at.escape_ascii()))),
        }
    };
    // FUNCTION may run again if the node stops before the stream has advanced. Repeating it is harmless.
    if let Some(args) = batch.function
        && change(node, context.data, &batch.slots, |_, state| is_due(state))?
    {
        scripting::functions::refresh(node);
        let is_gone = || !node.lua.libraries.now().libraries.contains_key(&*String::from_utf8_lossy(args[2]));
        if !(is(args[1], "DELETE") && is_gone()) {
            let mut unused = Vec::new();
            let (reply, databases) = (ReplyWriter::new(&mut unused, session.protocol), node.databases);
            let mut inner =
                DataContext { arguments: args, data: context.data, reply, rng: context.rng, databases };
            scripting::functions::manage_for_source(node, &mut inner)?;
        }
    }
    let (rng, replies) = (&mut *context.rng, &mut context.reply);
    change(node, context.data, &batch.slots, |data, state| {
        if !is_due(state)? {
            replies.array(0);
            return Ok(());
        }
        replies.array(batch.calls.iter().filter(|(_, call, _)| !call.spec.has(Flag::Write)).count());
        for (database, call, handler) in &batch.calls {
            let start = replies.position();
            data.select(*database);
            // Allow SWAPDB even in a cluster: each master swaps its own part of the databases.
            let in_cluster = node.databases.in_cluster && call.id != CommandId::Swapdb;
            let (reply, databases) = (replies.without_limit(), Databases { in_cluster, ..node.databases });
            if let Err(error) = run(
                node,
                session,
                call,
                *handler,
                DataContext { arguments: call.args, data, reply, rng, databases },
            ) {
                if matches!(call.handler, Handler::Search(_)) && !data.has_changes() {
                    return Err(error);
                }
                set(data, &[(b"phase", b"broken")])?;
                // Audit this failure explicitly: the batch's earlier commands stay applied, and failures of
                // HF.IMPORT APPLY are not audited otherwise.
                let spec = CommandId::HfImport.spec_for(arguments);
                AuditedCommand::new(spec, arguments, &session.info).log_error("INCOMPLETE");
                let (name, key) = (call.spec.name, call.keys().next().unwrap_or_default().escape_ascii());
                return Err(CommandError::text(format!(
                    "ERR '{name}' has failed for the key \"{key}\" of database {}: {error}",
                    database.0
                )));
            }
            if let Some(command) = call.audited(session) {
                command.log_done();
            }
            if matches!(call.id, CommandId::Flushall | CommandId::Flushdb) {
                node.tracking.on_flush();
            }
            if call.spec.has(Flag::Write) {
                replies.truncate_to(start);
            }
        }
        set(data, &[(&stream, to)])?;
        if !commands.is_empty() {
            set(data, &[(b"applied-ms", data.now_ms().to_string().as_bytes())])?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn a_batch_is_applied_once_and_only_by_the_newest_run() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for (command, expected) in [
            ("SET k v", "OK"),
            ("HF.IMPORT BEGIN one there", "ERR This node is not empty"),
            ("FLUSHALL", "OK"),
            ("HF.IMPORT BEGIN one there", "phase importing"),
            ("SET k v", "READONLY this node is importing from there"),
            ("HF.IMPORT BEGIN two elsewhere", "ERR This node is importing from there"),
            ("HF.IMPORT APPLY one 0  a 2 INCR n 2 INCR m", ""),
            ("HF.IMPORT APPLY one 0  a 2 INCR n 2 INCR m", ""),
            ("HF.IMPORT APPLY one 0 b c 2 INCR n", "STALE"),
            ("HF.IMPORT APPLY one 0 a b 2 INCR n 1 SHUTDOWN", "ERR An import cannot run 'shutdown'"),
            ("HF.IMPORT BEGIN two there", "at 0 a"),
            (
                "HF.IMPORT APPLY one 0 a b 2 INCR n",
                "ERR Another holdfast import has taken over the import into this node",
            ),
            ("GET n", "1"),
            ("HF.IMPORT APPLY two 0 a b 2 INCR n 3 SADD n x", "ERR 'sadd' has failed for the key \"n\""),
            ("HF.IMPORT APPLY two 0 a b 2 INCR n", "STALE"),
            ("HF.IMPORT END two done", "STALE"),
            ("HF.IMPORT RESTART two", "phase importing"),
            ("DBSIZE", "0"),
            ("HF.IMPORT END two done", "phase switched"),
            ("SET k v", "OK"),
            ("HF.IMPORT CANCEL", "phase switched"),
            ("GET k", "v"),
        ] {
            let reply = client.call(command).replace(['[', ']', ',', '"'], "");
            assert!(
                reply.contains(&expected.replace('"', ""))
                    && (!expected.is_empty() || !reply.contains("ERR")),
                "{command}: {reply}"
            );
        }
    }

    #[test]
    fn a_client_that_was_blocked_before_takes_nothing_and_commands_are_taken_as_redis_passes_them_on() {
        let test = TestNode::standalone();
        let (mut client, mut worker) = (test.client(), test.client());
        let _blocked = worker.request("BLPOP jobs 0");
        client.call("HF.IMPORT BEGIN run there");
        client.call("HF.IMPORT APPLY run 0  a 3 RPUSH jobs a 8 XADD s IDMP p i 1-1 f v 10 XADD s MAXLEN = 1 LIMIT 100 2-1 f v");
        assert_eq!([client.call("LLEN jobs"), client.call("XLEN s")], ["1", "1"]);
        client.call("HF.IMPORT END run done");
        assert_eq!(client.call("XADD s IDMP p i * f v"), "1-1");
    }

    #[test]
    fn a_key_whose_time_is_over_here_stays_until_the_source_has_decided() {
        let test = TestNode::standalone();
        let mut client = test.client();
        client.call("HF.IMPORT BEGIN run there");
        client.call("HF.IMPORT APPLY run 0  a 5 SET n 7 PXAT 5 5 XADD s 1-1 f v 3 PEXPIREAT s 5");
        assert_eq!((client.call("EXISTS n s"), test.node.may_expire()), ("0".to_owned(), false));
        client.call("HF.IMPORT APPLY run 0 a b 2 INCR n 2 PERSIST n 5 XADD s 2-1 f v 2 PERSIST s");
        assert_eq!([client.call("GET n"), client.call("XLEN s")], ["8", "2"]);
        client.call("HF.IMPORT CANCEL");
        assert_eq!([client.call("DBSIZE"), client.call("SET k v")], ["0", "OK"]);
    }
}
