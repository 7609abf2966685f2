//! A whole node as tasks of a simulated host. It does what `start.rs` does, without threads, signals and
//! systemd.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::future::poll_fn;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use holdfast_archive::objects::Objects;
use holdfast_archive::upload::{Settings, Uploader};
use holdfast_ids::NodeId;
use holdfast_replication::repair::at_start::open_without_repair;
use holdfast_storage::platform::simulation::world;
use holdfast_storage::store::Store;
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::{housekeeping, start, worker_loop};
use crate::acl::Users;
use crate::archive::state::Report;
use crate::archive::upload;
use crate::config::{Invocation, SharedConfig};
use crate::net::listener;
use crate::net::workers::{Offer, Workers};
use crate::node::{BusParts, Node};
use crate::platform;

/// A thread that has shown no progress for this long counts as hanging, as with a real node's watchdog
/// (`systemd.rs`).
const HANGS_AFTER_MS: u64 = 5000;
/// How often a hung worker checks whether the simulated hang is over.
const HANG_CHECK_MS: u64 = 10;

thread_local! {
    /// The storage to which the nodes of this thread's simulation upload, from their next start on.
    pub static ARCHIVE: RefCell<Option<Arc<dyn Objects>>> = const { RefCell::new(None) };
    /// Whether members of sharded clusters follow their cluster's format level, as real members do. The
    /// founding node must then get HF.FINISHUPGRADE while it is still alone. Otherwise such a cluster stays
    /// at the first level.
    pub static SHARDS_FOLLOW_FORMAT_LEVEL: Cell<bool> = const { Cell::new(false) };
    /// What each node's INFO would give as `archive_state`, and whether it is repairing.
    pub static ARCHIVE_STATES: RefCell<BTreeMap<NodeId, (&'static str, bool)>> = RefCell::default();
    /// The nodes with a pending repair request, as from `holdfast archive repair`.
    pub static REPAIRS: RefCell<BTreeSet<NodeId>> = RefCell::default();
}

/// Runs a node on the current simulated host until it is asked to stop. `arguments` are those
/// of the command line. `opened` gets the node's data before any client does.
///
/// This must run in a [`tokio::task::LocalSet`]. Dropping that set kills the node at once and releases its
/// ports. The simulated disk has to close the node's files.
///
/// # Errors
/// The error with which `holdfast server` would fail to start or to stop cleanly.
pub async fn run_node(arguments: &[String], opened: impl FnOnce(&Arc<Store>)) -> Result<(), String> {
    let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
    let options = match Invocation::parse(arguments).map_err(|error| error.to_string())? {
        Invocation::Run { source: None, options } => options,
        other => return Err(format!("a simulated node takes options only, not {other:?}")),
    };
    let config = SharedConfig::load(None, &options).map_err(|error| error.to_string())?;
    let snapshot = config.snapshot().clone();
    // Skip the repair: it would block the thread, and no simulated fault damages synced data.
    let (store, restart) = open_without_repair(Path::new(&snapshot.dir), &start::store_config(&snapshot))
        .map_err(|error| error.to_string())?;
    opened(&store);
    tracing::info!(
        node = %store.node_id(),
        image_keys = restart.snapshot_keys,
        keys = store.slots().key_count(),
        records = restart.records,
        torn = ?restart.recovery.torn,
        end_lsn = restart.recovery.end.0,
        durable_lsn = restart.recovery.durable_lsn.0,
        "data loaded"
    );
    let listeners = listener::bind(&snapshot.bind, snapshot.port, 0, "port")?;
    let parts = BusParts::new(Users::from_files(&config)?, &store);
    let (workers, queues) = Workers::new(1);
    let accepted = queues.into_iter().next().expect("there is one worker");
    let mut cluster = None;
    let mut standalone = None;
    if snapshot.cluster_enabled {
        let bus = start::bus_config(&config, &parts.users, Default::default())?;
        let callbacks = start::server_callbacks(&parts, &config, workers.clone(), Arc::default());
        let started = holdfast_replication::bus::start_task(bus, store.clone(), callbacks).await;
        cluster = Some(started.map_err(|error| error.to_string())?);
    } else {
        standalone = Some(start::start_standalone(&store)?);
    }
    let (checkpoint_wanted, checkpoints) = mpsc::unbounded_channel();
    let node = Node::new(store, config, cluster, standalone, parts, 1, checkpoint_wanted);
    tokio::task::spawn_local(run_worker(node.clone(), accepted));
    tokio::task::spawn_local(housekeeping::expire_keys(node.clone()));
    tokio::task::spawn_local(crate::delivery::run(node.clone()));
    tokio::task::spawn_local(crate::node::shared_settings::follow(node.clone()));
    for listener in listeners {
        let accept = listener::accept(node.clone(), listener, None, workers.clone());
        tokio::task::spawn_local(async move {
            if let Err(error) = accept.await {
                tracing::error!(%error, "no more connections are accepted");
            }
        });
    }
    tokio::task::spawn_local(crate::replica_set::service::watch_master(node.clone()));
    if snapshot.service_port != 0 {
        tokio::task::spawn_local(listener::accept_on_service_port(node.clone(), None, workers.clone()));
    }
    // The first node of a replica set is alone at first, so it can raise the format level. By default the
    // first node of a sharded cluster does not follow the format level: simulated nodes send no stats, so it
    // could not check its members, and would stay at an older level than a replica set in the same
    // simulation.
    if snapshot.service_port != 0 || SHARDS_FOLLOW_FORMAT_LEVEL.get() {
        tokio::task::spawn_local(crate::node::upgrade::follow(node.clone()));
    }
    tokio::task::spawn_local(housekeeping::once_a_second(node.clone()));
    tokio::task::spawn_local(housekeeping::take_checkpoints(node.clone(), checkpoints));
    if let Some(objects) = ARCHIVE.with_borrow(Option::clone) {
        tokio::task::spawn_local(archive(node.clone(), objects));
    }
    let request = node.shutdown.requested().await;
    let stopped = start::stop(&node, request).await;
    if let Some(peers) = node.replication() {
        peers.stop().await;
    }
    // The node's other tasks get a moment to end by themselves.
    platform::sleep_ms(1).await;
    stopped
}

/// Does the work of the archive thread. It uses short intervals and small sizes, so that a simulation
/// exercises the archive often.
async fn archive(node: Arc<Node>, objects: Arc<dyn Objects>) {
    let mut uploader = Uploader::new(objects);
    let mut report = Report { has_begun: true, ..Report::default() };
    let settings =
        Settings { delay_ms: 300, index_bytes: 4 << 20, is_backup: false, keep_ms: None, reading: 1 };
    let mut config = (**node.config.snapshot()).clone();
    config.archive = "simulated".to_owned();
    config.archive_delay = 1;
    loop {
        node.store.set_needed_by_archive(Some(uploader.progress.archived.unwrap_or_default()), u64::MAX);
        let id = node.store.node_id();
        let role = || upload::role(&*node);
        if REPAIRS.with_borrow_mut(|asked| asked.remove(&id)) {
            uploader.repair();
        }
        report.note_role(role().is_master, node.is_replica());
        let stepped = uploader.step_and_check(&node.store, &role, settings);
        report.note_step(Some(&uploader), stepped.as_ref().err());
        let said = (report.health(&node.store, &config).name(), report.verdict.is_repairing);
        ARCHIVE_STATES.with_borrow_mut(|states| states.insert(id, said));
        match stepped {
            Ok(has_more) => platform::sleep_ms(if has_more { 1 } else { upload::PERIOD_MS }).await,
            Err(_) => platform::sleep_ms(settings.delay_ms).await,
        }
    }
}

fn workers_hang() -> bool {
    world().is_some_and(|world| world.workers_hang())
}

/// Runs the node's worker, and suspends it for as long as the simulation makes it hang.
async fn run_worker(node: Arc<Node>, accepted: UnboundedReceiver<Offer>) {
    let mut work = Box::pin(worker_loop::run(node.clone(), accepted, false));
    loop {
        let has_ended = poll_fn(|context| {
            if workers_hang() { Poll::Ready(false) } else { work.as_mut().poll(context).map(|()| true) }
        });
        if has_ended.await {
            return;
        }
        stand_still(&node).await;
    }
}

/// Waits until the simulated hang is over. Reports a long hang to the cluster, as a real node's watchdog
/// does.
async fn stand_still(node: &Node) {
    let tell = |hangs| node.cluster.iter().for_each(|cluster| cluster.set_hangs(hangs));
    let mut hung_ms = 0;
    while workers_hang() {
        platform::sleep_ms(HANG_CHECK_MS).await;
        hung_ms += HANG_CHECK_MS;
        tell(hung_ms >= HANGS_AFTER_MS);
    }
    tell(false);
}
