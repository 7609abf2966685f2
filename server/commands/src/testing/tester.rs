//! Runs commands on real slots and a real log, without a server.
//!
//! The server's unit tests compile this file, too. Exporting the file through a Cargo feature would make
//! `cargo test` recompile this crate and all crates that depend on it after `cargo run`.

use std::sync::Arc;

use fastrand::Rng;
use holdfast_ids::{DatabaseId, Lsn, ShardId, SlotId};
use holdfast_storage::log::{FsyncPolicy, Log, LogConfig, RecordView, VisitError};
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::slots::{LockedSlots, Lookups, Scratch, Slots};
use tempfile::TempDir;

use holdfast_protocol::command_table::keys::key_indexes;
use holdfast_protocol::command_table::{CommandError, CommandId, resolve};
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_test_support::redis::args;
use holdfast_test_support::reply::Reply;

use holdfast_commands::blocking::BlockingCommand;
use holdfast_commands::context::{CommandResult, DataContext, DataHandler};
use holdfast_commands::databases::Databases;
use holdfast_commands::{
    bits, command, echo, geo, hashes, hyperloglog, json, keys, lists, locks, sets, sort, sorted_sets,
    streams, strings,
};

/// As many databases as a redis-server has.
const DATABASES: Databases = Databases { count: 16, in_cluster: false };

/// How the tester runs a command. The server has more kinds, in `call/dispatch.rs`.
enum Handler {
    Data(DataHandler),
    AllSlots(DataHandler),
    Patterns(DataHandler),
    Blocking(&'static BlockingCommand),
    NeedsServer,
}

#[rustfmt::skip]
macro_rules! without_server {
    (Data($run:expr)) => { Handler::Data($run) };
    (Durable($run:expr)) => { Handler::Data($run) };
    (SlotBySlot($run:expr)) => { Handler::Data($run) };
    (Plain($run:expr)) => { Handler::Data($run) };
    (KeyOrNode($run:expr, $without_key:expr)) => { Handler::Data($run) };
    (AllSlots($run:expr)) => { Handler::AllSlots($run) };
    (Patterns($run:expr)) => { Handler::Patterns($run) };
    (Blocking($command:expr)) => { Handler::Blocking($command) };
    ($($other:tt)*) => { Handler::NeedsServer };
}

fn handler(id: CommandId) -> &'static Handler {
    static HANDLERS: [Handler; CommandId::COUNT] = holdfast_protocol::handlers!(without_server);
    &HANDLERS[id as usize]
}

/// Slots, a log and a client for tests of commands.
pub struct CommandTester {
    slots: Slots,
    log: Arc<Log>,
    directory: TempDir,
    scratch: Scratch,
    rng: Rng,
    protocol: Protocol,
    /// The database that the client has selected.
    pub database: DatabaseId,
    /// The wall-clock time that the commands see, in ms.
    pub now_ms: u64,
    /// The LSN for which the reply to the last command waits.
    pub gate_lsn: Lsn,
    /// The lookups of keys by the last command.
    pub lookups: Lookups,
    /// The handler for commands whose key holds a partitioned sorted set.
    partitioned: fn(CommandId, &mut DataContext<'_, '_>) -> CommandResult,
}

impl CommandTester {
    /// Begins with empty slots and an empty log.
    pub fn new(protocol: Protocol) -> Self {
        Self::open(protocol, tempfile::tempdir().expect("a directory for the log"))
    }

    fn open(protocol: Protocol, directory: TempDir) -> Self {
        let slots = Slots::default();
        let config = LogConfig { segment_size: 1 << 20, fsync: FsyncPolicy::No, ..LogConfig::default() };
        let mut replay = |record: &RecordView<'_>| -> Result<(), VisitError> {
            assert!(slots.apply_record(record).expect("the record fits the state"));
            Ok(())
        };
        let owner = ShardId([1; 20]);
        let (log, _) =
            Log::open(directory.path(), owner, &config, Lsn::ZERO, Lsn::ZERO, &mut replay).expect("a log");
        Self {
            slots,
            log,
            directory,
            scratch: Scratch::default(),
            rng: Rng::with_seed(1),
            protocol,
            database: DatabaseId::ZERO,
            now_ms: 1_700_000_000_000,
            gate_lsn: Lsn::ZERO,
            lookups: Lookups::default(),
            partitioned: |_, _| Err(CommandError::Partitioned),
        }
    }

    /// Sets the handler for commands whose key holds a partitioned sorted set.
    pub fn with_partitioned(
        self,
        partitioned: fn(CommandId, &mut DataContext<'_, '_>) -> CommandResult,
    ) -> Self {
        Self { partitioned, ..self }
    }

    /// Simulates a restart: builds the slots again from the log alone.
    pub fn restarted(self) -> Self {
        let Self { protocol, log, directory, .. } = self;
        drop(log);
        Self::open(protocol, directory)
    }

    /// Sets the random seed for the following commands.
    pub fn seed(&mut self, seed: u64) {
        self.rng = Rng::with_seed(seed);
    }

    /// The end of the log. It moves when a command logs something.
    pub fn log_end(&self) -> Lsn {
        self.log.end().lsn
    }

    /// Checks that none of these commands logs anything. Returns the end of the log.
    pub fn assert_logs_nothing(&mut self, commands: &[&str]) -> Lsn {
        let end = self.log_end();
        for command in commands {
            self.run(command);
            assert_eq!(self.log_end(), end, "{command}");
        }
        end
    }

    /// Runs a command, given as words between spaces. `''` is an empty word.
    pub fn run(&mut self, command: &str) -> Reply {
        self.call(&args(command))
    }

    /// Runs one command per line and checks its reply. The expected reply follows `=>`, in the form of
    /// [`Reply::to_short_text`].
    pub fn run_dialogue(&mut self, dialogue: &str) {
        for line in dialogue.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (command, expected) = line.split_once("=>").expect("a command and its reply");
            assert_eq!(self.run(command).to_short_text(), expected.trim(), "{command}");
        }
    }

    /// Runs a command and returns its reply.
    pub fn call(&mut self, args: &[Vec<u8>]) -> Reply {
        let bytes = self.encoded(args);
        let (reply, length) = Reply::decode(&bytes).expect("a whole reply");
        assert_eq!(length, bytes.len(), "one command has one reply");
        reply
    }

    /// Runs a command and returns its reply as a client gets it.
    pub fn encoded(&mut self, args: &[Vec<u8>]) -> Vec<u8> {
        let mut output = Vec::new();
        if let Err(error) = self.execute(args, &mut output) {
            output.clear();
            ReplyWriter::new(&mut output, self.protocol).error(&error);
        }
        output
    }

    fn execute(&mut self, args: &[Vec<u8>], output: &mut Vec<u8>) -> Result<(), CommandError> {
        let arguments: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let (id, _) = resolve(&arguments)?;
        let mut ids: Vec<_> =
            key_indexes(id, &arguments).map(|index| SlotId::from_key(arguments[index])).collect();
        ids.sort_unstable();
        ids.dedup();
        let locks_more = match handler(id) {
            Handler::Patterns(_) => sort::may_read_other_keys(&arguments),
            handler => matches!(handler, Handler::AllSlots(_)),
        };
        let mut data = if locks_more {
            self.slots.lock_for_script(&ids, self.now_ms, &self.log, &mut self.scratch)
        } else {
            self.slots.lock(&ids, self.now_ms, &self.log, &mut self.scratch)
        };
        data.select(self.database);
        let reply = ReplyWriter::new(output, self.protocol);
        let mut context = DataContext {
            arguments: &arguments,
            data: &mut data,
            reply,
            rng: &mut self.rng,
            databases: DATABASES,
        };
        let result = match run_one(id, &mut context) {
            Err(CommandError::Partitioned) => (self.partitioned)(id, &mut context),
            result => result,
        };
        self.lookups = data.lookups();
        self.gate_lsn = data.commit().expect("the log accepts the record");
        self.log.write_up_to(self.gate_lsn).expect("the log is written");
        result
    }

    /// Runs commands under the locks of all slots, as EXEC does, and returns their replies.
    pub fn transaction(&mut self, commands: &[&str]) -> Vec<Reply> {
        let commands: Vec<_> = commands.iter().map(|command| args(command)).collect();
        let commands: Vec<Vec<&[u8]>> =
            commands.iter().map(|args| args.iter().map(Vec::as_slice).collect()).collect();
        let mut output = Vec::new();
        let ids: Vec<_> = SlotId::all().collect();
        self.gate_lsn = {
            let mut data = self.slots.lock(&ids, self.now_ms, &self.log, &mut self.scratch);
            let reply = ReplyWriter::new(&mut output, self.protocol);
            let mut context = DataContext {
                arguments: &[],
                data: &mut data,
                reply,
                rng: &mut self.rng,
                databases: DATABASES,
            };
            for arguments in &commands {
                context.arguments = arguments;
                let (id, _) = resolve(arguments).expect("a command");
                run_one(id, &mut context).expect("a command that succeeds");
            }
            data.commit().expect("the log accepts the records")
        };
        let mut unread = output.as_slice();
        let mut replies = Vec::new();
        while let Some((reply, length)) = Reply::decode(unread) {
            replies.push(reply);
            unread = &unread[length..];
        }
        replies
    }
}

/// Runs a command whose slots are locked already.
fn run_one(id: CommandId, context: &mut DataContext<'_, '_>) -> Result<(), CommandError> {
    let arguments = context.arguments;
    let declared = key_indexes(id, arguments).map(|index| arguments[index]);
    let had_changes = context.data.has_changes();
    let expired = delete_expired(context.data, declared);
    let result = call_handler(id, context);
    assert!(
        result.is_ok() || had_changes || expired || !context.data.has_changes(),
        "{} failed after a change",
        arguments[0].escape_ascii()
    );
    result
}

/// Calls the handler of a command that needs no server. A blocking command does not wait, as in a
/// transaction.
fn call_handler(id: CommandId, context: &mut DataContext<'_, '_>) -> CommandResult {
    match handler(id) {
        Handler::Data(run) | Handler::Patterns(run) | Handler::AllSlots(run) => run(context),
        Handler::Blocking(command) => {
            let DataContext { arguments, data, reply, .. } = context;
            (command.timeout_ms)(arguments)?;
            if !(command.take)(data, reply, arguments, None)? {
                command.write_null(reply);
            }
            Ok(())
        }
        Handler::NeedsServer => panic!("{id:?} needs a whole server"),
    }
}

/// Deletes the expired keys of a command, as the server does before each command. Returns whether anything
/// has changed so far.
fn delete_expired<'a>(data: &mut LockedSlots<'_>, keys: impl Iterator<Item = &'a [u8]>) -> bool {
    for key in keys {
        if data.keyspace(key).is_expired(key, data.now_ms()) {
            data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Expired }).unwrap();
        }
    }
    data.has_changes()
}
