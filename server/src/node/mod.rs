//! The node: brings store, cluster, clients and configuration together. `lifecycle/start.rs` starts and stops
//! it.

/// Ensures that an administrator's command is in effect on every thread.
pub(crate) mod turns;
/// Passes changes from CONFIG SET to the client ports.
pub(crate) mod ports;
/// Whether this cluster is superseded (rejects writes) because of a related cluster.
mod superseded;
/// What the node knows about the stored settings.
mod settings_state;
/// The node's memory, and what is left of `maxmemory`.
mod memory;
/// Checks a value of `maxdata`.
pub mod maxdata;
/// The best candidates for eviction.
pub(crate) mod eviction_pool;
/// Records the cost of commands.
mod costs;
/// Lets the requests that have waited for a long script go before the next script.
mod script_waiters;
/// Tracks how long there have been too few replicas for writes.
mod shortage;
/// Checks that a write may run, and counts replicas.
mod replicas;
/// Applies changed settings.
mod settings;
/// Stores changes of the users.
pub(crate) mod user_changes;
/// Settings that apply to all nodes.
pub(crate) mod shared_settings;
/// The users and settings of a node without a cluster.
pub(crate) mod without_cluster;
/// The node's interfaces for the archive and psync.
mod hosts;
/// The node's in-memory state for standbys.
pub(crate) mod standby_state;
/// Keeps the log for standbys, and describes them in INFO.
pub(crate) mod standby;
/// Keeps a member ready while its shard changes its master.
mod failover_grace;
/// Why the node does not serve yet.
pub(crate) mod readiness;
/// The shared state of `service-port`, such as the master to which the port forwards clients.
pub(crate) mod service_state;
/// What a member keeps for proxies.
pub(crate) mod proxies;
/// Asks the node to stop.
pub(crate) mod shutdown;
/// Checks that a client's user may run a command, or log in.
pub(crate) mod permission;
/// Runs searches, and builds indexes.
mod search;
/// Finds other clusters with the same data, and marks this one as superseded.
pub(crate) mod relatives;
/// Finishes an upgrade.
pub(crate) mod upgrade;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use holdfast_cluster::registry::change::NodeAddress;
use holdfast_ids::Lsn;
use holdfast_storage::checkpoint::pass::PassError;
use holdfast_storage::log::{AckLevel, LogHealth, ReplyPoint};
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::platform::sabotage::{self, Switch};
use holdfast_storage::slots::Scratch;
use holdfast_storage::store::Store;
use tokio::sync::mpsc;
use tokio::task::JoinError;

pub use self::replicas::Acknowledged;
use holdfast_commands::databases::Databases;
use holdfast_lua::function_libraries::Libraries;
use holdfast_lua::scripts::Scripts;
use holdfast_protocol::resp::Arguments;
use holdfast_search::Indexes;

use crate::acl::Users;
use crate::acl::denials::Denials;
use crate::archive::state::ArchiveState;
use crate::client::audit::RefusalLog;
use crate::client::client_memory;
use crate::client::clients::{ClientInfo, Clients};
use crate::client::command_log::CommandLogs;
use crate::client::delivery::Deliveries;
use crate::client::message_queue::Publication;
use crate::client::monitors::Monitors;
use crate::client::pause::Pause;
use crate::client::pubsub::Channels;
use crate::client::session::{Login, Session};
use crate::client::tracking::Tracking;
use crate::client::writer_numbers::WriterNumbers;
use crate::cluster::migration_states::MigrationStates;
use crate::cluster::route;
use crate::config::SharedConfig;
use crate::platform;
use crate::psync::replicas::PsyncReplicas;
use crate::stats::counters::Stats;
use crate::stats::hot_keys::HotKeys;
use crate::stats::latency::Latency;
use crate::stats::long_waits::LongWaits;
use crate::stats::slot_costs::SlotCosts;
use service_state::ServiceState;
use shutdown::Shutdown;
use standby_state::StandbyState;

/// Parts of the node that its bus uses, too. They exist before the node does.
pub struct BusParts {
    /// Holds commands back: CLIENT PAUSE and handovers.
    pub pause: Arc<Pause>,
    /// Subscriptions to channels.
    pub channels: Arc<Channels>,
    /// The users.
    pub users: Arc<Users>,
    /// Other clusters that have the same data because of a recovery or a fork.
    pub relatives: Arc<superseded::Relatives>,
}

impl BusParts {
    /// Creates the parts at startup. The users stored in the log also apply in a cluster, until its registry
    /// has users: a lone node may have become the first node of a cluster.
    pub fn new(users: Arc<Users>, store: &Arc<Store>) -> Self {
        users.follow_log(store.slots());
        let relatives = Arc::new(superseded::Relatives::new(store.clone()));
        Self { pause: Arc::default(), channels: Arc::default(), users, relatives }
    }
}

/// State that all workers share.
pub struct Node {
    /// Slots, log and checkpoints.
    pub store: Arc<Store>,
    /// The newest configuration.
    pub config: SharedConfig,
    /// The cluster, in cluster mode and in a replica set.
    pub cluster: Option<holdfast_replication::Handle>,
    /// The replication role of a node that is in no cluster and no replica set.
    pub standalone: Option<Arc<holdfast_replication::Standalone>>,
    /// The databases that SELECT can choose.
    pub databases: Databases,
    /// The connected clients.
    pub clients: Clients,
    /// The ports for clients.
    pub ports: ports::Ports,
    /// The shared state of `service-port`, such as the master to which the port forwards clients.
    pub service: ServiceState,
    /// The state for the proxies that are connected to this member.
    pub proxies: proxies::Proxies,
    /// Tracks popped list elements until it is decided whether their client has received them, or they must
    /// be put back.
    pub deliveries: Arc<Deliveries>,
    /// How long there have been too few replicas for writes.
    replica_shortage: Mutex<shortage::Shortage>,
    /// The users.
    pub users: Arc<Users>,
    /// The logins and commands that the node has refused.
    pub refusals: Refusals,
    /// Counters for INFO.
    pub stats: Stats,
    /// Records of slow or expensive commands and events, such as SLOWLOG and LATENCY.
    pub diagnostics: Diagnostics,
    /// Scripts and functions.
    pub lua: LuaCode,
    /// The state of the FT commands.
    pub search: SearchState,
    /// This node's psync replicas.
    pub psync_replicas: PsyncReplicas,
    /// The archive's progress and health.
    pub archive: ArchiveState,
    /// The state of this cluster's standbys, or of this node's own role in a standby.
    pub standby: StandbyState,
    /// The numbers that identify the writing client in log records.
    pub writer_numbers: WriterNumbers,
    /// Subscriptions to channels.
    pub channels: Arc<Channels>,
    /// Clients that run MONITOR.
    pub monitors: Monitors,
    /// Which threads are running requests.
    pub turns: turns::Turns,
    /// Clients that keep a cache (CLIENT TRACKING).
    pub tracking: Arc<Tracking>,
    /// The state of CLUSTER SETSLOT and MIGRATE.
    pub migration: ManualMigration,
    /// Whether one of the workers already runs the cleanup of deleted partitioned sorted sets.
    pub deletes_ended_sets: AtomicBool,
    /// Holds commands back: CLIENT PAUSE and handovers.
    pub pause: Arc<Pause>,
    /// Whether the node was asked to stop.
    pub shutdown: Shutdown,
    /// Facts about this process.
    pub process: Process,
    /// See [`Self::is_sharded`].
    is_sharded: bool,
    /// Other clusters with the same data.
    pub relatives: Arc<superseded::Relatives>,
    /// Describes a data file that is missing or truncated, or a directory that cannot be read. It is empty
    /// when there is no such problem, for example after a checkpoint has replaced the file.
    pub missing_file: Mutex<String>,
    /// What the node knows about the settings that apply to all nodes.
    shared_settings: Mutex<settings_state::SettingsState>,
    /// Counts the clients that have blocked, for [`Self::next_queue_number`].
    queue_numbers: AtomicU64,
    /// What DEBUG has switched on or off.
    debug: DebugSwitches,
    /// What decides whether the node reports that it is ready.
    readiness: ReadinessState,
    /// The node's memory, as last measured.
    memory: MeasuredMemory,
    /// The best candidates for eviction that have been found so far.
    pub eviction_pool: Mutex<eviction_pool::EvictionPool>,
    /// Asks the background task for a checkpoint, and gives the reason.
    checkpoint_wanted: mpsc::UnboundedSender<&'static str>,
}

/// Facts about the node's process, which are fixed when it starts.
pub struct Process {
    /// When the node started, wall clock, ms.
    pub started_at_ms: u64,
    /// When the node started, by the monotonic clock. The wall clock jumps when the node learns its cluster's
    /// time.
    pub started_monotonic_ms: u64,
    /// 40 random hexadecimal digits, new with every start.
    pub run_id: String,
    /// Whether a supervisor that has set NOTIFY_SOCKET, such as systemd, watches the process.
    pub supervised: bool,
    /// Number of workers.
    pub worker_count: usize,
}

/// The logins and commands that a node has refused.
pub struct Refusals {
    /// Recent denials (ACL LOG).
    pub denials: Denials,
    /// Writes refused logins to the node's text log.
    pub logins: RefusalLog,
    /// Writes commands that were refused by the ACL rules to the node's text log.
    pub commands: RefusalLog,
}

/// The records of what has been slow or expensive, which an administrator can query.
#[derive(Default)]
pub struct Diagnostics {
    /// Commands that took long, or were large (SLOWLOG, COMMANDLOG).
    pub command_logs: CommandLogs,
    /// What the commands of each slot have cost (CLUSTER SLOT-STATS).
    pub slot_costs: SlotCosts,
    /// The search for the keys that cost most (HOTKEYS).
    pub hot_keys: HotKeys,
    /// Events that took long (LATENCY).
    pub latency: Latency,
    /// How much of the recent past requests have waited for other clients' commands.
    pub long_waits: LongWaits,
}

/// The Lua code that a node knows.
#[derive(Default)]
pub struct LuaCode {
    /// Lua scripts that this node knows or runs.
    pub scripts: Scripts,
    /// Libraries of functions.
    pub libraries: Libraries,
    /// The requests that wait for the end of a long script.
    pub waiters: script_waiters::ScriptWaiters,
}

/// The state of the FT commands.
pub struct SearchState {
    /// The indexes for FT.SEARCH. A node of a sharded cluster has none.
    pub indexes: Arc<Indexes>,
    /// One permit for each long search that may run now.
    threads: tokio::sync::Semaphore,
    /// Set from a start, a full copy or a reload of slots, until the node serves and has built its indexes.
    is_starting: AtomicBool,
    /// The slots' count of reloads when `is_starting` was last updated.
    seen_reloads: AtomicU64,
    /// The memory of the indexes when [`Node::take_index_growth_bytes`] was last called.
    seen_index_bytes: AtomicU64,
}

/// The state of the commands with which Redis's tools move slots and keys.
#[derive(Default)]
pub struct ManualMigration {
    /// The migration states of slots (CLUSTER SETSLOT).
    pub states: MigrationStates,
    /// Bytes of keys that MIGRATE is sending.
    pub sending_bytes: AtomicUsize,
}

/// Behaviour that DEBUG can switch on or off.
struct DebugSwitches {
    /// Whether the node searches for expired keys (DEBUG SET-ACTIVE-EXPIRE).
    active_expiry: AtomicBool,
    /// Scripts may call commands that are normally denied to scripts.
    scripts_may_call_all: AtomicBool,
}

/// A node's memory, as last measured.
#[derive(Default)]
struct MeasuredMemory {
    /// The memory of slots, data and clients' buffers.
    used_bytes: AtomicU64,
    /// The highest value that `used_bytes` has had.
    peak_bytes: AtomicU64,
    /// When `peak_bytes` was last raised (wall clock).
    peak_at_ms: AtomicU64,
    /// The memory of the data when [`Node::take_data_growth_bytes`] was last called, minus the keys that were
    /// evicted since. It is `None` before the first call.
    seen_data_bytes: Mutex<Option<u64>>,
    /// Whether the latest attempt to make room found nothing more to delete.
    has_nothing_to_evict: AtomicBool,
    /// The memory of clients' buffers.
    clients: client_memory::Sample,
}

/// What a node remembers in order to decide whether it is ready.
#[derive(Default)]
struct ReadinessState {
    /// Whether this process, as a replica, has ever applied as much of the log as its master reported.
    has_reached_master: AtomicBool,
    /// Keeps a member ready while its shard changes its master.
    failover_grace: Mutex<failover_grace::FailoverGrace>,
}

impl Node {
    /// Creates a node on top of an open store. A message to `checkpoint_wanted` asks for a checkpoint, and
    /// gives the reason.
    pub fn new(
        store: Arc<Store>,
        config: SharedConfig,
        cluster: Option<holdfast_replication::Handle>,
        standalone: Option<Arc<holdfast_replication::Standalone>>,
        BusParts { pause, channels, users, relatives }: BusParts,
        worker_count: usize,
        checkpoint_wanted: mpsc::UnboundedSender<&'static str>,
    ) -> Arc<Self> {
        let snapshot = config.snapshot();
        snapshot.apply_global_limits();
        let is_sharded = cluster.is_some() && !snapshot.is_replica_set();
        let standby = StandbyState::new(store.directory().root());
        let node = Self {
            deliveries: Arc::new(Deliveries::new(&store)),
            shared_settings: Default::default(),
            relatives,
            missing_file: Mutex::default(),
            replica_shortage: Mutex::default(),
            eviction_pool: Mutex::default(),
            is_sharded,
            diagnostics: Diagnostics::default(),
            databases: Databases {
                count: if is_sharded { snapshot.cluster_databases } else { snapshot.databases },
                in_cluster: is_sharded,
            },
            store,
            cluster,
            standalone,
            clients: if snapshot.is_replica_set() { Clients::for_member() } else { Clients::default() },
            ports: ports::Ports::default(),
            service: ServiceState::default(),
            proxies: proxies::Proxies::new(&snapshot),
            users,
            refusals: Refusals {
                denials: Denials::default(),
                logins: RefusalLog::new("login"),
                commands: RefusalLog::new("command"),
            },
            stats: Stats::default(),
            lua: LuaCode::default(),
            search: SearchState {
                indexes: Arc::new(Indexes::new(snapshot.search_indexes)),
                threads: tokio::sync::Semaphore::new(worker_count.max(1)),
                is_starting: AtomicBool::new(true),
                seen_reloads: AtomicU64::new(0),
                seen_index_bytes: AtomicU64::new(0),
            },
            psync_replicas: PsyncReplicas::default(),
            archive: ArchiveState::default(),
            standby,
            writer_numbers: WriterNumbers::default(),
            channels,
            monitors: Monitors::default(),
            turns: Default::default(),
            tracking: Arc::default(),
            migration: ManualMigration::default(),
            deletes_ended_sets: AtomicBool::new(false),
            pause,
            process: Process {
                started_at_ms: platform::wall_clock_ms(),
                started_monotonic_ms: platform::monotonic_ms(),
                run_id: format!(
                    "{:032x}{:08x}",
                    u128::from(fastrand::u64(..)) << 64 | u128::from(fastrand::u64(..)),
                    fastrand::u32(..)
                ),
                supervised: std::env::var_os("NOTIFY_SOCKET").is_some(),
                worker_count,
            },
            queue_numbers: AtomicU64::new(0),
            debug: DebugSwitches {
                active_expiry: AtomicBool::new(true),
                scripts_may_call_all: AtomicBool::new(false),
            },
            readiness: ReadinessState::default(),
            memory: MeasuredMemory::default(),
            shutdown: Shutdown::default(),
            checkpoint_wanted,
            config,
        };
        node.diagnostics.latency.configure(snapshot.latency_monitor_threshold);
        node.archive.keep_log(&node.store, &snapshot);
        node.keep_log_for_standbys();
        node.store.slots().set_observer(node.tracking.clone());
        if !is_sharded {
            node.store.slots().set_indexer(node.search.indexes.clone());
            node.update_room_for_indexes();
        }
        let node = Arc::new(node);
        node.configure_tracking();
        node.configure_costs();
        node.read_settings_of_log();
        node.follow_shared_settings();
        node
    }

    /// Whether clients see a cluster: the keys of a request must share a slot, and other nodes own other
    /// slots. A replica set has a [`Self::cluster`], but is not sharded.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.is_sharded
    }

    /// Whether a replica answers this session's reads without READONLY. A node that asks for a part of a
    /// partitioned sorted set wants the master's answer, also in a replica set.
    #[inline]
    pub fn replicas_answer(&self, session: &Session) -> bool {
        !self.is_sharded && session.database() != holdfast_ids::DatabaseId::PARTS
    }

    /// The cluster handle, if this node is a member of a replica set.
    #[inline]
    pub fn replica_set(&self) -> Option<&holdfast_replication::Handle> {
        self.cluster.as_ref().filter(|_| !self.is_sharded)
    }

    /// Whether forwarded sessions survive an election. That needs a replica set whose upgrade is finished.
    pub fn resumes_sessions(&self) -> bool {
        self.replica_set().is_some()
            && self.store.slots().format_level() >= holdfast_ids::FormatLevel::RESUMED_SESSIONS
    }

    /// In a replica set: the epoch in which this node serves as the master, if it does.
    pub fn served_epoch(&self) -> Option<holdfast_ids::Epoch> {
        crate::cluster::route::served_epoch(&self.replica_set()?.view().routes)
    }

    /// As [`Self::served_epoch`], but also `None` while this master has no lease, or cannot use its data.
    pub fn working_epoch(&self) -> Option<holdfast_ids::Epoch> {
        let has_lease = self.replica_set()?.has_lease();
        let has_data = self.store.slots().are_open_to_commands() && !self.store.log().is_poisoned();
        self.served_epoch().filter(|_| has_lease && has_data)
    }

    /// The cluster, if this client may see it. Clients of `service-port` see no cluster.
    pub fn cluster_of(&self, session: &Session) -> Option<&holdfast_replication::Handle> {
        self.cluster.as_ref().filter(|_| !session.info.via_service_port)
    }

    /// Whether this node is a member of a replica set, and is not currently serving as the master. Such a
    /// member never reports the role `master`, so that no health check sends clients to it.
    pub fn is_member_out_of_service(&self) -> bool {
        // The view alone is not enough: it is stale right after the process was paused.
        self.replica_set()
            .is_some_and(|set| route::served_epoch(&set.view().routes).is_none() || !set.has_lease())
    }

    /// The address of this node's master according to the registry. After a start, the address is known
    /// before the node begins to replicate.
    pub fn registered_master(&self) -> Option<NodeAddress> {
        let view = self.cluster.as_ref()?.view();
        Some(view.node(view.myself()?.replica_of?)?.record.address.clone())
    }

    /// Whether this node's ACL users are known to be up to date as of this call. A node that has just
    /// started, or is about to join a cluster, cannot know that.
    pub fn is_sure_of_users(&self) -> bool {
        let Some(cluster) = &self.cluster else {
            return !self.is_replica() || self.users.table().stored_since > 0;
        };
        let view = cluster.view();
        view.cluster_is_up()
            && view.stats.slots_assigned > 0
            && cluster.knew_users_at(platform::monotonic_ns())
    }

    /// The clusters from which this node's cluster was recovered.
    pub fn ancestors(&self) -> Vec<holdfast_ids::ClusterId> {
        let view = self.cluster.as_ref().map(|cluster| cluster.view());
        view.iter().flat_map(|view| &view.registry.ancestors).map(|ancestor| ancestor.cluster).collect()
    }

    /// The login of a client that has just connected.
    pub fn new_login(&self) -> Login {
        Login::for_new_client(&self.users, self.is_sure_of_users())
    }

    /// How safe a record must be in the log before a reply that depends on the record is sent.
    pub fn ack_level(&self) -> AckLevel {
        // In a cluster `write-ack` is part of what counts as committed, so that changing the setting does not
        // weaken the guarantee of a waiting write. Without a cluster there is no in-sync set.
        match self.cluster {
            Some(_) => AckLevel::Committed,
            None => self.config.snapshot().local_ack_level(),
        }
    }

    /// Like [`Channels::publish`]. Call this before unlocking the slots of the command that published the
    /// messages.
    pub fn publish(&self, mut point: ReplyPoint, messages: &mut Vec<Publication>) -> bool {
        if sabotage::is_on(Switch::MessagesNotGated) {
            point.lsn = Lsn::ZERO;
        }
        let hard_bytes = self.config.snapshot().client_output_buffer_limit.pubsub.hard_bytes;
        self.tracking.between_notifications(|| {
            let is_queued = self.channels.publish(point, messages, hard_bytes);
            // Invalidations go to the mailboxes at once, and must not overtake these messages.
            if is_queued && self.tracking.is_on() {
                self.channels.deliver();
            }
            is_queued
        })
    }

    /// Shows a request to the clients that run MONITOR, but only once, even if the request is retried.
    pub fn show_to_monitors(&self, request: Arguments<'_>, session: &Session, by_script: bool) {
        if self.monitors.has_any() && session.retry.monitor_lines.is_next_new() {
            let hard_bytes = self.config.snapshot().client_output_buffer_limit.pubsub.hard_bytes;
            self.monitors.show(request, session, by_script, hard_bytes);
        }
    }

    /// Returns the queue number for a client that begins to block. The client with the lowest number is
    /// served first. A client of `service-port` keeps its number in a handover, so the highest bits of the
    /// number are the epoch. The lowest bit distinguishes such a number from the numbers of the new master's
    /// other clients.
    pub fn next_queue_number(&self, client: &ClientInfo) -> u64 {
        let epoch = self.store.log().epoch().number();
        let count = self.queue_numbers.fetch_add(1, Ordering::Relaxed);
        (epoch.0 << 44) | ((count << 1) % (1 << 44)) | u64::from(client.via_service_port)
    }

    /// Whether this node is a replica, or runs read-only on a cluster member's directory without the cluster.
    pub fn is_replica(&self) -> bool {
        match &self.cluster {
            Some(cluster) => cluster.is_replica(),
            None => self.standalone.as_ref().is_some_and(|standalone| standalone.is_read_only()),
        }
    }

    /// The replication handle; `None` on a lone node.
    pub fn replication(&self) -> Option<&holdfast_replication::Handle> {
        self.cluster.as_ref()
    }

    /// Whether this node deletes expired keys. A master does so while its log accepts records and can commit
    /// them. A replica or an import target only hides expired keys until its master or source has deleted
    /// them.
    pub fn may_expire(&self) -> bool {
        !self.is_replica()
            && !self.store.slots().refuses_writes()
            && matches!(self.store.log().health(), LogHealth::Good)
            && !self.store.log().positions().lacks_replicas()
    }

    /// WAITAOF: requests that the log is synced soon, regardless of `appendfsync`.
    pub fn request_sync(&self) {
        self.store.log().request_sync();
    }

    /// DEBUG SET-ACTIVE-EXPIRE: switches the search for expired keys on or off.
    pub fn set_active_expiry(&self, on: bool) {
        self.debug.active_expiry.store(on, Ordering::Relaxed);
    }

    /// DEBUG SET-DISABLE-DENY-SCRIPTS: lets scripts call commands that are normally denied to scripts.
    pub fn set_scripts_may_call_all(&self, on: bool) {
        self.debug.scripts_may_call_all.store(on, Ordering::Relaxed);
    }

    /// Whether scripts may call commands that are normally denied to scripts, provided that these commands do
    /// not wait.
    pub fn scripts_may_call_all(&self) -> bool {
        self.debug.scripts_may_call_all.load(Ordering::Relaxed)
    }

    /// Whether the node searches for expired keys now.
    pub fn active_expiry(&self) -> bool {
        // After a handover, subscribers whose sessions have not arrived yet would miss the events.
        // After an election, so would subscribers that have not connected again.
        let arrivals = &self.service.arrivals;
        let is_held_back = self.pause.wait_if_held(true, platform::wall_clock_ms()).is_some()
            || arrivals.are_awaited()
            || arrivals.are_reconnecting(platform::monotonic_ms())
                && self.config.snapshot().notify_keyspace_events.has('x');
        self.debug.active_expiry.load(Ordering::Relaxed) && self.may_expire() && !is_held_back
    }

    /// Returns the working memory that is needed to lock slots outside a client's request, for example for
    /// expiry or eviction.
    pub fn scratch() -> Scratch {
        Scratch::default()
    }

    /// Takes a checkpoint on a thread of its own and waits for it. A checkpoint that is already running may
    /// lack the newest changes, so this function waits for it and then takes another one.
    ///
    /// # Errors
    /// The inner error says why there is no new checkpoint. The outer error means that the thread has failed.
    pub async fn checkpoint(&self) -> Result<Result<(), PassError>, JoinError> {
        const CHECK_PERIOD_MS: u64 = 20;
        loop {
            let store = self.store.clone();
            match platform::spawn_blocking(move || store.checkpoint()).await? {
                Err(PassError::Running) => platform::sleep_ms(CHECK_PERIOD_MS).await,
                done => return Ok(done.map(drop)),
            }
        }
    }

    /// Asks for a checkpoint in the background.
    pub fn checkpoint_in_background(&self, reason: &'static str) {
        if self.checkpoint_wanted.send(reason).is_err() {
            tracing::warn!(
                reason,
                "skipping the requested background checkpoint, because the node is shutting down"
            );
        }
    }
}

/// A node inside a test.
#[cfg(test)]
pub(crate) mod testing;
