//! One client's state: its name, its protocol, its transaction. It belongs to the client's connection task.
//! Other tasks see the part in [`crate::client::clients::ClientInfo`].

/// The user that a client is logged in as.
mod login;
/// Captures a session's state for another master.
pub(crate) mod saved;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use foldhash::HashSet;
use holdfast_ids::{DatabaseId, Lsn};
use holdfast_storage::slots::Slots;
use holdfast_storage::slots::WatchFlag;
use holdfast_storage::standby::format::Copied;
use tokio::sync::Mutex;
use tokio::sync::mpsc::Receiver;

pub use self::login::{Login, Proof};
use holdfast_protocol::command_table::{CommandError, CommandId};
use holdfast_protocol::glob;
use holdfast_protocol::resp::{Arguments, Protocol};

use super::clients::{ClientInfo, memory_of_name};
use super::forwarding::replay::Replay;
use super::long_search::LongSearch;
use super::message_queue::Publication;
use super::pubsub::{Channels, SubscriptionKind};
use super::tracking::{Caching, TrackingMode};
use super::writer_numbers::Grant;
use crate::archive::state::BackupObject;
use crate::cluster::migration_states::StateChange;
use crate::psync::replicas::ReplconfOptions;
use crate::stats::counters::Stats;

/// A blocked client's position in the queue, and its deadline. Both are kept when the request is run again.
#[derive(Clone, Debug)]
pub struct QueuePosition {
    /// Clients with lower numbers are served first.
    pub number: u64,
    /// When the wait times out (monotonic clock, ms). `None` means never.
    pub deadline_ms: Option<u64>,
    /// The arguments as they were resolved when the client was blocked, for commands that resolve them (XREAD
    /// with `$`).
    pub arguments: Option<Arc<[Box<[u8]>]>>,
}

/// Which replies a client wants (CLIENT REPLY).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReplyMode {
    /// Every reply.
    #[default]
    On,
    /// No replies until the client sends CLIENT REPLY ON.
    Off,
    /// No reply to the next command.
    SkipNext,
    /// No reply to the current command.
    Skip,
}

/// A command that waits for EXEC.
pub struct QueuedCommand {
    /// The command.
    pub id: CommandId,
    /// The command's arguments, beginning with its name.
    pub arguments: Vec<Box<[u8]>>,
}

/// An open MULTI.
#[derive(Default)]
pub struct Transaction {
    /// What EXEC will run, in order.
    pub queue: Vec<QueuedCommand>,
    /// Memory that the queue uses, in bytes.
    pub queued_bytes: usize,
    /// A command was refused while queueing: EXEC answers EXECABORT, and nothing more is queued.
    pub failed: bool,
    /// The database that the last queued SELECT names, if the client's permissions are checked.
    pub selected: Option<DatabaseId>,
}

impl QueuedCommand {
    /// Memory that a queued command uses, in bytes.
    pub fn memory_bytes(arguments: Arguments<'_>) -> usize {
        let args: usize = arguments.iter().map(|word| word.len() + size_of::<Box<[u8]>>()).sum();
        size_of::<Self>() + args
    }
}

/// The keys a client watches, and whether one of them has changed.
#[derive(Default)]
pub struct Watching {
    /// Set when one of the keys is changed.
    pub flag: WatchFlag,
    /// The keys, by database.
    pub keys: HashSet<(DatabaseId, Box<[u8]>)>,
    /// Memory that the keys use, in bytes.
    pub bytes: usize,
}

impl Watching {
    /// Memory that one more watched key uses, here and in its slot, in bytes.
    pub fn memory_bytes(key: &[u8]) -> usize {
        2 * (key.len() + size_of::<Box<[u8]>>()) + size_of::<WatchFlag>()
    }
}

/// The channels and patterns that a client is subscribed to.
#[derive(Default)]
pub struct Subscriptions {
    names: [HashSet<Box<[u8]>>; 3],
    /// Memory that the names use, in bytes.
    bytes: usize,
}

impl Subscriptions {
    /// The names of one kind.
    pub fn of(&self, kind: SubscriptionKind) -> &HashSet<Box<[u8]>> {
        &self.names[kind as usize]
    }

    /// Adds a subscription. Returns `false` if it already existed.
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        let is_new = self.names[kind as usize].insert(name.into());
        self.bytes += if is_new { memory_of_name(name) } else { 0 };
        is_new
    }

    /// Removes a subscription. Returns `false` if it did not exist.
    pub fn remove(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        let existed = self.names[kind as usize].remove(name);
        self.bytes -= if existed { memory_of_name(name) } else { 0 };
        existed
    }

    /// Whether a message to this channel reaches the client.
    pub fn hears(&self, channel: &[u8], is_sharded: bool) -> bool {
        if is_sharded {
            return self.of(SubscriptionKind::ShardChannel).contains(channel);
        }
        self.of(SubscriptionKind::Channel).contains(channel)
            || self.of(SubscriptionKind::Pattern).iter().any(|pattern| glob::matches(pattern, channel))
    }

    /// The number of all subscriptions.
    pub fn count(&self) -> usize {
        self.names.iter().map(HashSet::len).sum()
    }

    /// The subscription count that is reported in confirmations of this kind. Subscriptions to shard channels
    /// are counted separately from the others.
    pub fn confirmed_count(&self, kind: SubscriptionKind) -> usize {
        let of_shards = self.names[SubscriptionKind::ShardChannel as usize].len();
        if kind == SubscriptionKind::ShardChannel { of_shards } else { self.count() - of_shards }
    }
}

/// Counts the lines that MONITOR has shown for the current request, so that they are not shown again when the
/// request is retried.
#[derive(Default)]
pub struct MonitorLines {
    shown: Cell<u64>,
    /// Lines counted in the current attempt.
    passed: Cell<u64>,
}

impl MonitorLines {
    /// Counts the next line. Returns `false` if an earlier attempt has already shown it.
    pub fn is_next_new(&self) -> bool {
        self.passed.set(self.passed.get() + 1);
        let is_new = self.passed.get() > self.shown.get();
        self.shown.set(self.shown.get().max(self.passed.get()));
        is_new
    }

    /// Called before the request is run again.
    pub fn begin_again(&self) {
        self.passed.set(0);
    }
}

/// A copy of slots for a standby.
#[derive(Clone)]
pub struct SlotCopy {
    /// The log's history version when the copy began.
    pub history_version: u64,
    /// Receives the slot snapshots as they are made.
    pub copied: Arc<Mutex<Receiver<Copied>>>,
}

/// The state that a request keeps between its attempts, when it has to be retried.
#[derive(Default)]
pub struct RetryState {
    /// The next request's position in the queue, if that request was blocked before.
    pub queue_position: Option<QueuePosition>,
    /// The deadline for retries (monotonic clock, ms). It is set while the next request is being retried.
    pub deadline_ms: Option<u64>,
    /// The search that the next request waits for. It is set only while the retry deadline is set.
    pub long_search: Option<Box<LongSearch>>,
    /// When the TIMEOUT of the next request's search runs out. It is set only while the retry deadline is
    /// set.
    pub search_deadline: Option<holdfast_search::Deadline>,
    /// The name of the index that a transaction or script could not search after it had written.
    /// Each attempt costs a rollback, so the next attempt waits until that index is built.
    pub awaited_index: Option<String>,
    /// The next request's wait for long scripts. It is set only while the retry deadline is set.
    pub script_wait: Option<ScriptWait>,
    /// Whether the next request has waited for its cold values.
    pub disk_wait: DiskWait,
    /// What MONITOR has shown of the current request.
    pub monitor_lines: MonitorLines,
}

/// A request's wait for the reader thread that fetches its cold values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskWait {
    /// The request has not waited for a reader.
    #[default]
    NotYet,
    /// The request's last attempt has ended in this wait.
    Waiting,
    /// The request has waited, and has then been stopped for another reason.
    Over,
}

/// A request's wait for other clients' long scripts.
#[derive(Clone, Copy)]
pub struct ScriptWait {
    /// Orders the waiting requests: a lower ticket has waited for longer.
    pub ticket: u64,
    /// When the wait began (monotonic clock, ms).
    pub began_ms: u64,
}

/// What the commands of one script or transaction share.
#[derive(Default)]
pub struct GroupState {
    /// The time that TIME has returned in the current script or transaction, in µs.
    pub frozen_time_us: Option<u64>,
    /// The function libraries including the running transaction's changes so far. It is set only while a
    /// transaction that changes libraries is running.
    pub libraries: Option<Arc<holdfast_lua::function_libraries::LibrarySet>>,
    /// The last error that a command returned to the client's script. If the script answers with the same
    /// error, the error is not counted again.
    pub counted_error: Option<String>,
}

/// Describes the messages in a client's mailbox that must be sent before the reply to the current request.
#[derive(Default)]
pub struct DueMail {
    /// The total size of these messages, in bytes. [`Session::send_mail_first`] sets it.
    pub bytes: usize,
    /// How many of `bytes` were already in the mailbox before the request ran.
    pub earlier_bytes: usize,
}

/// The options of a client's cache.
pub struct TrackingOptions {
    /// Which keys the client gets invalidations for (CLIENT TRACKING). `None` means that the client keeps no
    /// cache.
    pub mode: Option<TrackingMode>,
    /// What the client has requested with CLIENT CACHING.
    pub caching: Caching,
}

/// The copies of this node's data that a client is fetching.
#[derive(Default)]
pub struct Transfers {
    /// What the client has asked for with REPLCONF, PSYNC or SYNC.
    pub psync_replica: ReplconfOptions,
    /// The objects of the backup that the client is making (HF.ARCHIVE BACKUP).
    pub backup: Option<Arc<Mutex<Receiver<BackupObject>>>>,
    /// The slots that the client is copying (HF.STANDBY COPY).
    pub slot_copy: Option<SlotCopy>,
}

/// One client's state.
pub struct Session {
    /// The part of the state that other tasks may see.
    pub info: Arc<ClientInfo>,
    /// RESP2 or RESP3.
    pub protocol: Protocol,
    /// The user that the client is logged in as.
    pub login: Login,
    /// READONLY: the client accepts replica reads.
    pub readonly: bool,
    /// Which replies the client wants (CLIENT REPLY).
    pub reply_mode: ReplyMode,
    /// The open MULTI, if any.
    pub transaction: Option<Transaction>,
    /// WATCHed keys.
    pub watching: Watching,
    /// See [`Self::has_read_options`].
    has_read_options: bool,
    /// What the next request keeps from its earlier attempts.
    pub retry: RetryState,
    /// The state of the running script or transaction.
    pub group: GroupState,
    /// The last migration state that the client has set (CLUSTER SETSLOT).
    pub last_state_change: Option<StateChange>,
    /// The client's subscriptions.
    pub subscriptions: Subscriptions,
    /// The messages that must be sent before the current request's reply.
    pub due_mail: DueMail,
    /// The options of the client's cache.
    pub tracking: TrackingOptions,
    /// The selected database (SELECT).
    database: DatabaseId,
    /// Messages that the current command publishes.
    pub published: Vec<Publication>,
    /// The highest LSN that any reply to this client has depended on.
    pub shown_lsn: Lsn,
    /// The copies of this node's data that the client is fetching.
    pub transfers: Transfers,
    /// The writer number that identifies this client in log records.
    pub writer: Grant,
    /// The commands that this user sends continuously, and that the audit log has already recorded once.
    pub audited_streams: Vec<&'static str>,
    /// Whether the running request has changed something that other threads check before they run a request,
    /// for example a pause or a user's permissions.
    pub has_intervened: bool,
    /// Whether a command may have changed the part of this state that another master would need.
    pub may_have_changed: bool,
    /// Whether the running request's reply may contain a password or a hash, and must stay out of the log.
    pub has_secret_reply: bool,
    /// The scripts of EVAL that are known to be stored in the log, after the generation of the node's script
    /// cache for which that is true.
    pub stored_scripts: (u64, std::collections::BTreeSet<holdfast_lua::scripts::Sha>),
    /// Set while a resumed session runs the requests that an earlier master was given.
    pub(crate) replay: Option<Box<Replay>>,
}

impl Session {
    /// Creates the session of a client that has just connected.
    pub fn new(info: Arc<ClientInfo>, login: Login) -> Self {
        info.is_logged_in.store(login.is_authenticated, Ordering::Relaxed);
        Self {
            info,
            protocol: Protocol::Resp2,
            login,
            readonly: false,
            reply_mode: ReplyMode::On,
            transaction: None,
            watching: Watching::default(),
            has_read_options: false,
            retry: RetryState::default(),
            group: GroupState::default(),
            last_state_change: None,
            subscriptions: Subscriptions::default(),
            due_mail: DueMail::default(),
            tracking: TrackingOptions { mode: None, caching: Caching::Unset },
            database: DatabaseId::ZERO,
            published: Vec::new(),
            shown_lsn: Lsn::ZERO,
            transfers: Transfers::default(),
            writer: Grant::default(),
            audited_streams: Vec::new(),
            has_intervened: false,
            may_have_changed: false,
            has_secret_reply: false,
            stored_scripts: Default::default(),
            replay: None,
        }
    }

    /// RESET: restores the state of a new connection. The caller must first end the client's watches,
    /// subscriptions and tracking.
    pub fn reset(&mut self, login: Login) {
        let shown_lsn = self.shown_lsn;
        let replay = self.replay.take();
        *self = Self {
            shown_lsn,
            replay,
            may_have_changed: true,
            ..Self::new(self.info.clone(), self.login.clone())
        };
        self.set_login(login);
        self.info.reset();
        self.share_transaction_size();
    }

    /// Counts an error that is sent to the client. An error for another node's request on a partitioned
    /// sorted set is not counted here, because that node counts the error for its own client.
    pub fn count_error(&mut self, stats: &Stats, error: &CommandError) {
        if self.database == DatabaseId::PARTS {
            return;
        }
        let text = error.to_string();
        if !self.group.counted_error.take().is_some_and(|counted| text.starts_with(&counted)) {
            stats.count_error(&text);
        }
    }

    /// Called after a request has run. CLIENT CACHING applies to one request only.
    pub fn end_caching(&mut self) {
        self.tracking.caching =
            if self.tracking.caching == Caching::NextRequest { Caching::ThisRequest } else { Caching::Unset };
    }

    /// Whether the client may cache what its current request reads.
    pub fn may_cache_reads(&self) -> bool {
        match self.tracking.mode {
            Some(TrackingMode::Read) => true,
            Some(TrackingMode::OptIn) => self.tracking.caching == Caching::ThisRequest,
            Some(TrackingMode::OptOut) => self.tracking.caching != Caching::ThisRequest,
            Some(TrackingMode::Broadcast) | None => false,
        }
    }

    /// CLIENT SETNAME.
    pub fn set_name(&mut self, name: &[u8]) {
        self.info.name.set(name);
        self.writer = Grant::default();
    }

    /// READONLY, or READWRITE.
    pub fn set_readonly(&mut self, readonly: bool) {
        self.readonly = readonly;
        self.info.options.readonly.store(readonly, Ordering::Relaxed);
    }

    /// CLIENT NO-TOUCH: whether reads leave the access times of keys unchanged.
    pub fn no_touch(&self) -> bool {
        self.info.options.no_touch.load(Ordering::Relaxed)
    }

    /// Sets [`Self::no_touch`].
    pub fn set_no_touch(&mut self, no_touch: bool) {
        self.info.options.no_touch.store(no_touch, Ordering::Relaxed);
        self.has_read_options = no_touch || self.tracking.mode.is_some();
    }

    /// Whether CLIENT TRACKING or CLIENT NO-TOUCH is on. Every command checks this, so it is a single flag.
    #[inline]
    pub fn has_read_options(&self) -> bool {
        self.has_read_options
    }

    /// Turns CLIENT TRACKING on or off, and updates the flags that other tasks read.
    pub fn set_tracking_mode(&mut self, mode: Option<TrackingMode>) {
        self.tracking.mode = mode;
        self.has_read_options = mode.is_some() || self.no_touch();
        self.info.tracking.is_on.store(mode.is_some(), Ordering::Relaxed);
        self.info
            .tracking
            .is_broadcast
            .store(matches!(mode, Some(TrackingMode::Broadcast)), Ordering::Relaxed);
    }

    /// The database that the client's commands use.
    pub fn database(&self) -> DatabaseId {
        self.database
    }

    /// Makes the client's next commands use this database.
    pub fn select(&mut self, database: DatabaseId) {
        self.database = database;
        self.info.options.database.store(database.0, Ordering::Relaxed);
    }

    /// Ends all watches of the client. UNWATCH, EXEC, DISCARD and the end of a connection do this.
    pub fn unwatch_all(&mut self, slots: &Slots) {
        let watching = std::mem::take(&mut self.watching);
        for (database, key) in &watching.keys {
            slots.unwatch(*database, key, &watching.flag);
        }
        self.share_transaction_size();
    }

    /// Publishes the size of the client's watches and of its MULTI queue to other tasks.
    pub fn share_transaction_size(&self) {
        let (queued, bytes) = match &self.transaction {
            Some(transaction) => (transaction.queue.len() + 1, transaction.queued_bytes),
            None => (0, 0),
        };
        self.info.transaction.queued.store(queued, Ordering::Relaxed);
        self.info.memory.queued_bytes.store(bytes + self.watching.bytes, Ordering::Relaxed);
        self.info.transaction.watched.store(self.watching.keys.len(), Ordering::Relaxed);
    }

    /// Publishes the client's subscription counts to other tasks.
    pub fn share_subscription_counts(&self) {
        for (shown, names) in self.info.subscription_counts.iter().zip(&self.subscriptions.names) {
            shown.store(names.len(), Ordering::Relaxed);
        }
        self.info.memory.subscriptions_bytes.store(self.subscriptions.bytes, Ordering::Relaxed);
    }

    /// Ensures that the messages now in the mailbox are sent before the reply to the current request. Call
    /// this *after* a subscription or another source of messages has ended. In RESP2, a message that followed
    /// the reply to UNSUBSCRIBE would be mistaken for the reply to the next command.
    pub fn send_mail_first(&mut self) {
        self.due_mail.bytes = self.info.mail.bytes();
    }

    /// Whether this client may receive published messages or invalidations between the replies to its data
    /// commands.
    #[inline]
    pub fn gets_pushes(&self) -> bool {
        self.protocol == Protocol::Resp3 && (self.tracking.mode.is_some() || self.subscriptions.count() > 0)
    }

    /// Ensures that the messages of all earlier commands are sent before the reply to the current request.
    /// Call this after the request's slots are locked, and before the request runs.
    #[inline(never)]
    pub fn send_earlier_mail_first(&mut self, channels: &Channels) {
        if self.subscriptions.count() > 0 {
            channels.deliver();
        }
        self.send_mail_first();
        self.due_mail.earlier_bytes = self.due_mail.bytes;
    }

    /// Ends all subscriptions.
    pub fn unsubscribe_all(&mut self, channels: &Channels) {
        let subscriptions = std::mem::take(&mut self.subscriptions);
        for kind in SubscriptionKind::ALL {
            subscriptions.of(kind).iter().for_each(|name| channels.unsubscribe(kind, name, &self.info));
        }
        self.share_subscription_counts();
    }

    /// Switches the protocol (HELLO), and updates the flag that other tasks read.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.info.options.resp3.store(protocol == Protocol::Resp3, Ordering::Relaxed);
    }
}
