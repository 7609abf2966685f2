//! Starts the node from the bottom up (configuration, log output, data, cluster, workers, ports), and stops
//! it in the opposite order.

use std::ffi::OsString;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use holdfast_ids::{FormatLevel, Zone};
use holdfast_net::wire::certificates::Certificates;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::secrets::Secrets;
use holdfast_replication::bus::HoldWrites;
use holdfast_replication::{BusConfig, ServerCallbacks, Standalone};
use holdfast_storage::checkpoint::manifest::ManifestError;
use holdfast_storage::data_dir::DataDirError;
use holdfast_storage::log::{LogConfig, OpenError};
use holdfast_storage::platform::{files, panics, threads};
use holdfast_storage::store::{Damage, NewDirectory, Restart, Store, StoreConfig, StoreError};
use ring::pbkdf2;
use tokio::sync::mpsc;

use super::systemd::{self, Watchdog};
use super::{graceful_stop, housekeeping, long_work, worker_loop};
use crate::acl::Users;
use crate::archive::upload;
use crate::client::pause::Pause;
use crate::cluster::{bus_address, bus_settings};
use crate::config::{Config, Invocation, SharedConfig, file_limit, secrets};
use crate::delivery;
use crate::health::memory_limit;
use crate::logging;
use crate::metrics::{self, Endpoints};
use crate::net::ports::{self, Kind, Place};
use crate::net::tls::Tls;
use crate::net::worker::Accepted;
use crate::net::workers::Workers;
use crate::net::{listener, unix_socket};
use crate::node::shutdown::ShutdownRequest;
use crate::node::{BusParts, Node};
use crate::node::{relatives, shared_settings, user_changes, without_cluster};
use crate::platform::{self, huge_pages};
use crate::replica_set::{sentinel, service};

/// The number of connections from other nodes that may wait to be accepted.
const BUS_BACKLOG: i32 = 511;
/// The port that the guides use for the systemd unit (`holdfast@7000`).
const UNIT_PORT: u16 = 7000;

/// Entry point of `holdfast server`. `arguments` excludes the program and the subcommand.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    panics::end_process_on_panic();
    let code = match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Report the error on the terminal for the operator, and in the log for later. `eprintln!` would
            // panic on a full disk. If the write fails, the exit code still reports the failure.
            writeln!(std::io::stderr(), "holdfast: {error}").ok();
            tracing::error!(%error, "the node does not start");
            ExitCode::FAILURE
        }
    };
    logging::flush();
    code
}

/// The text of `holdfast server --help`.
pub const HELP: &str = "\
Usage: holdfast server [--check] [CONFIG] [--OPTION VALUE …]

Runs one node. CONFIG is a file in redis.conf's syntax, or - for standard
input. Every directive of the file can be an option, and an option wins over
the file. Give passwords in the environment: HOLDFAST_REQUIREPASS and
HOLDFAST_CLUSTER_SECRET.

Options:
      --check    Say whether the settings are valid, and start nothing
  -h, --help     Print help
  -v, --version  Print version

Examples:
  holdfast server --port 6379 --dir data
  holdfast server --check /etc/holdfast/holdfast.conf";

fn run(arguments: Vec<OsString>) -> Result<(), String> {
    let mut arguments = arguments.into_iter().peekable();
    let only_checks = arguments.next_if_eq("--check").is_some();
    let (source, options) = match Invocation::parse(arguments).map_err(|error| error.to_string())? {
        Invocation::Help => {
            println!("{HELP}");
            return Ok(());
        }
        Invocation::Version => {
            println!("holdfast {} (speaks Redis {})", env!("CARGO_PKG_VERSION"), crate::REDIS_VERSION);
            return Ok(());
        }
        Invocation::Run { source, mut options } => {
            // Command-line options override environment variables.
            options.splice(0..0, secrets::of_variables().map_err(|error| error.to_string())?);
            (source, options)
        }
    };
    let config = SharedConfig::load(source.as_ref(), &options).map_err(|error| error.to_string())?;
    let snapshot = config.snapshot().clone();
    // The systemd unit passes the port as an option. So if the file has no port, checking it with the default
    // port would not show how the node really starts.
    let lacks_port = only_checks && config.configured_value("port").is_none();
    if lacks_port && snapshot.port == snapshot.service_port {
        Config { port: UNIT_PORT, ..Config::clone(&snapshot) }.check_replica_set().inspect(|()| {
            println!("the file has no port: checking it with --port {UNIT_PORT}, as the systemd unit holdfast@{UNIT_PORT} would start it");
        })?
    } else {
        snapshot.check_replica_set()?
    }
    share_scan_order(&snapshot);
    let users = Users::from_files(&config)?;
    if only_checks {
        return check(&snapshot, lacks_port);
    }
    logging::start(&snapshot)?;
    let limit = platform::memory_limit_bytes();
    if let Some(warning) = memory_limit::warning(limit, snapshot.maxmemory).filter(|_| !snapshot.witness) {
        tracing::warn!("this node has {warning}");
    }
    for line in config.not_needed() {
        tracing::info!("{line}");
    }
    for line in config.warnings() {
        tracing::warn!("{line}");
    }
    if !snapshot.cluster_secret_previous.is_empty() {
        tracing::warn!(
            "cluster-secret-previous is set: the cluster bus still accepts the old secret. Remove the directive once all nodes have the new secret"
        );
    }
    if !snapshot.requirepass_previous.is_empty() {
        tracing::warn!(
            "requirepass-previous is set: the old password is still valid, unless it was retired before. Remove the directive once all clients have the new password"
        );
    }
    file_limit::apply(&snapshot);
    holdfast_storage::platform::heap::share_sparse_pages();
    holdfast_storage::platform::heap::shorten_purge_delay();
    holdfast_storage::platform::heap::return_small_ranges();
    if let Err(error) = huge_pages::forbid_while_small() {
        tracing::info!(%error, "could not disable huge pages; the system's setting stays in effect");
    }
    if files::exists(&Path::new(&snapshot.dir).join(NewDirectory::UNFINISHED)).unwrap_or(false) {
        return Err(format!("holdfast restore has not finished {}: run the restore again", snapshot.dir));
    }
    super::cooling::prepare(&snapshot)?;
    // Serve `metrics-port` before loading the data, so that a slow start is not mistaken for a dead process.
    let endpoints = watch(&snapshot)?;
    let tls = Tls::of(&snapshot)?;
    let certificates = tls.of_bus();
    let (store, restart) = open_store(&snapshot, &bus_settings::bus_secrets(&config, &users), &certificates)
        .map_err(|error| refusal_text(&snapshot, &error))?;
    if let Some(why) = &restart.recovery.torn {
        // Such bytes are normal after a crash: log files are reused, so old records follow the new ones.
        tracing::info!(
            end_lsn = restart.recovery.end.0,
            durable_lsn = restart.recovery.durable_lsn.0,
            why,
            "discarding old or half-written bytes after the log's last complete record"
        );
    }
    tracing::info!(
        node = %store.node_id(),
        keys = store.slots().key_count(),
        image_keys = restart.snapshot_keys,
        cold_bytes = Some(holdfast_storage::types::cold::store().data_bytes()).filter(|bytes| *bytes > 0),
        records = restart.records,
        end_lsn = restart.recovery.end.0,
        took_ms = restart.took_ms,
        "data loaded"
    );
    let pidfile = write_pidfile(&snapshot)?;
    let result = serve(store, config, users, &snapshot, tls, &endpoints);
    if let Some(path) = pidfile
        && let Err(error) = std::fs::remove_file(&path)
    {
        tracing::warn!(%error, path, "the pidfile could not be removed");
    }
    result
}

/// The rest of `--check`: reports what would make a start fail because of the settings alone. This function
/// opens no port and no data, so it may run while the node is running.
fn check(config: &Config, lacks_port: bool) -> Result<(), String> {
    Tls::of(config)?;
    ports::check_places(config).or_else(|error| {
        if lacks_port {
            ports::check_places(&Config { port: UNIT_PORT, ..config.clone() })
        } else {
            Err(error)
        }
    })?;
    let said =
        "the settings are valid; ports, the log file, the data directory and the archive were not checked";
    writeln!(std::io::stdout(), "{said}").map_err(|error| error.to_string())
}

/// Derives the seed of the hash tables from `cluster-secret`, so that a SCAN can continue on any member.
/// Clients see the order of scans, so the derivation is deliberately slow, which makes it costly to test
/// guesses of the secret against that order.
fn share_scan_order(config: &Config) {
    const ROUNDS: NonZeroU32 = NonZeroU32::new(20_000).expect("not 0");
    if !config.cluster_secret.is_empty() {
        let secret = config.cluster_secret.as_bytes();
        let mut seed = [[0; 8]; 2];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            ROUNDS,
            b"holdfast: order of scans",
            secret,
            seed.as_flattened_mut(),
        );
        holdfast_storage::types::key_hash::set_seed(seed.map(u64::from_le_bytes));
    }
}

/// Serves `metrics-port`, if there is one, on a thread of its own, so that it delays no client.
fn watch(config: &Config) -> Result<Arc<Endpoints>, String> {
    let endpoints = Arc::new(Endpoints::default());
    if config.metrics_port != 0 {
        let port = config.metrics_port;
        let shown = endpoints.clone();
        let listeners = listener::bind(&config.metrics_bind, port, BUS_BACKLOG, "metrics-port")?;
        let hosts = metrics::KnownHosts::of(config);
        threads::spawn("metrics", move || block_on(metrics::serve(listeners, hosts, shown)))
            .map_err(|error| format!("cannot start the thread of metrics-port: {error}"))?;
        tracing::info!(port, "serving metrics and the status page");
    }
    Ok(endpoints)
}

/// The message for data that cannot be served: the reason, and what to do if no other node can help.
fn refusal_text(config: &Config, error: &StoreError) -> String {
    let root = Path::new(&config.dir);
    if let StoreError::Directory(DataDirError::OfRedis { found }) = error {
        return format!("{error}. {}", how_to_import(config, found));
    }
    let is_log_lacking = matches!(
        error,
        StoreError::LogLost { .. }
            | StoreError::LogEndsEarly { .. }
            | StoreError::Log(
                OpenError::Missing { .. } | OpenError::MissingNewest { .. } | OpenError::TooShort { .. }
            )
    );
    match error.damage() {
        // This error has its own advice, which offers fewer options than for other damage.
        _ if matches!(error, StoreError::Manifest(ManifestError::Rebuild { .. })) => error.to_string(),
        Some(Damage::Log) => format!(
            "{error}. The node does not start with this damage. `holdfast salvage {}` says what would be lost if the damaged bytes were discarded, and lets the node continue with the remaining data. If another member of the shard is in sync, that member still holds the affected data",
            root.display()
        ),
        Some(Damage::SlotSnapshots) => format!(
            "{error}. The node does not start with this damage. If another member of the shard has the data, move this node's directory away, start it empty \
             and add it as a replica. Otherwise `holdfast salvage {}` says what the log can restore and what is lost, and lets the node continue with the restored data",
            root.display()
        ),
        None if is_log_lacking => format!(
            "{error}. If no other node holds the missing log, `holdfast salvage {}` says what is lost, and lets the node continue with the remaining data",
            root.display()
        ),
        None => error.to_string(),
    }
}

/// The command that imports the Redis file `found`, once this node has been started in another directory.
fn how_to_import(config: &Config, found: &Path) -> String {
    let bound = config.bind.iter().find_map(|host| host.trim_start_matches('-').parse::<IpAddr>().ok());
    let host = bound.filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
    let tls = if config.port == 0 { " --tls" } else { "" };
    let command = |file: &Path| {
        let file = platform::absolute(file).display().to_string().replace('\'', r"'\''");
        format!("holdfast import --from '{file}' --to {}{tls}", SocketAddr::new(host, config.any_port()))
    };
    let mut text =
        format!("When the node is serving, import the keys with this command:\n    {}", command(found));
    let dump = found.with_file_name("dump.rdb");
    if dump != found && files::exists(&dump).unwrap_or(false) {
        text += &format!(
            "\nIf Redis last ran with `appendonly no`, use this one instead:\n    {}",
            command(&dump)
        );
    }
    text
}

/// Opens the data. If the data are damaged, a node in a cluster can repair them from another member of its
/// shard. A node without a cluster does not start in that case.
fn open_store(
    config: &Config,
    secrets: &Secrets,
    certificates: &Certificates,
) -> Result<(Arc<Store>, Restart), StoreError> {
    let root = Path::new(&config.dir);
    let store_config = store_config(config);
    if !config.cluster_enabled {
        return Store::open(root, store_config);
    }
    holdfast_replication::repair::at_start::open_store(
        root,
        &store_config,
        secrets,
        certificates,
        &systemd::notify_waiting,
    )
}

pub(crate) fn store_config(config: &Config) -> StoreConfig {
    StoreConfig {
        log: LogConfig {
            measures_slow_disk: true,
            segment_size: config.wal_segment_size,
            fsync: config.fsync_policy(),
            ..LogConfig::default()
        },
        load_threads: worker_count(config),
        checkpoint_log_size: config.checkpoint_log_size,
        retain_bytes: config.wal_retain_size,
    }
}

fn worker_count(config: &Config) -> usize {
    match config.io_threads {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        count => count,
    }
}

fn write_pidfile(config: &Config) -> Result<Option<String>, String> {
    if config.pidfile.is_empty() {
        return Ok(None);
    }
    let path = config.pidfile.clone();
    // Monitoring tools that run as other users must be able to read the pidfile.
    let public = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    let written = std::fs::write(&path, format!("{}\n", std::process::id()));
    match written.and_then(|()| std::fs::set_permissions(&path, public)) {
        Ok(()) => Ok(Some(path)),
        Err(error) => {
            // As in Redis, a node serves even if it cannot write its pidfile.
            tracing::warn!(%error, path, "the pidfile could not be written");
            Ok(None)
        }
    }
}

/// Starts serving on a node without a cluster. A new node uses the newest storage formats from the beginning.
pub(super) fn start_standalone(store: &Arc<Store>) -> Result<Arc<Standalone>, String> {
    if store.directory().is_new() {
        store.use_format_level(FormatLevel::newest()).map_err(|error| error.to_string())?;
    }
    Standalone::start(store.clone()).map_err(|error| format!("the node cannot begin to serve: {error}"))
}

/// Serves until the node is asked to stop.
fn serve(
    store: Arc<Store>,
    config: SharedConfig,
    users: Arc<Users>,
    snapshot: &Config,
    tls: Tls,
    shown: &Arc<Endpoints>,
) -> Result<(), String> {
    let workers = worker_count(snapshot);
    let certificates = tls.of_bus();
    let open = |kind| {
        let place = Place::of(kind, snapshot);
        place.open().map(|bound| (place, bound))
    };
    let own_ports = [open(Kind::Plain)?, open(Kind::Tls)?];
    let sentinel_port = open(Kind::Sentinel)?;
    let service_port = open(Kind::Service)?;
    // Bind once as a test. `service-port` opens only when there is a master to forward to, but the start
    // should fail now if the port is in use.
    service_port.0.bind()?;
    let unix_listener = unix_socket::bind(snapshot)?;
    platform::set_source_address(bus_settings::source_address(snapshot));
    let parts = BusParts::new(users, &store);
    let settings = if snapshot.cluster_enabled { None } else { without_cluster::load(&parts.users, &store)? };
    let (senders, receivers) = Workers::new(workers);
    let mut cluster = None;
    let mut standalone = None;
    if snapshot.cluster_enabled {
        let bus = bus_config(&config, &parts.users, certificates)?;
        let callbacks = server_callbacks(&parts, &config, senders.clone(), shown.clone());
        let handle = holdfast_replication::start(bus, store.clone(), callbacks);
        cluster = Some(handle.map_err(|error| error.to_string())?);
    } else {
        standalone = Some(start_standalone(&store)?);
    }
    let (checkpoint_wanted, checkpoints) = mpsc::unbounded_channel();
    let node = Node::new(store, config, cluster, standalone, parts, workers, checkpoint_wanted);
    settings.into_iter().for_each(|entries| node.keep_settings_of_cluster(entries));
    block_on(without_cluster::resume_detaching(&node))?;
    let changing = tls.clone();
    node.ports.prepare_by(Box::new(move |old, new| {
        ports::check_change(old, new).and_then(|()| changing.configure(new))
    }));
    delivery::return_at_start(&node);
    let mut watchdog = Watchdog::new(snapshot);
    for (index, accepted) in receivers.into_iter().enumerate() {
        let node = node.clone();
        let is_spare = index == workers;
        let name = if is_spare { "spare-worker".to_owned() } else { format!("worker-{index}") };
        let heartbeat = watchdog.watch_thread(&name);
        let work = move || block_on(heartbeat.run(worker_loop::run(node, accepted, is_spare)));
        threads::spawn(&name, work).map_err(|error| format!("cannot start a worker: {error}"))?;
    }
    let (expiry, heartbeat) = (node.clone(), watchdog.watch_thread("expiry"));
    let work = async move {
        tokio::spawn(delivery::run(expiry.clone()));
        housekeeping::expire_keys(expiry).await;
    };
    let work = move || block_on(heartbeat.run(work));
    threads::spawn("expiry", work).map_err(|error| format!("cannot start the expiry thread: {error}"))?;
    if snapshot.sentinel_port != 0 {
        // A thread of its own, so that unauthenticated Sentinel clients cannot delay data clients.
        let node = node.clone();
        let tls = tls.clone();
        threads::spawn("sentinel", move || block_on(sentinel::serve(node, sentinel_port, tls)))
            .map_err(|error| format!("cannot start the thread of sentinel-port: {error}"))?;
    }
    let endpoints = node.clone();
    let heartbeat = watchdog.watch_thread("main");
    let work = move || block_on(watchdog.feed_watchdog(endpoints));
    threads::spawn("watchdog", work)
        .map_err(|error| format!("cannot start the watchdog's thread: {error}"))?;
    block_on(heartbeat.run(async {
        tokio::spawn(service::watch_master(node.clone()));
        tokio::spawn(service::test_path_to_master(node.clone()));
        tokio::spawn(shared_settings::follow(node.clone()));
        if !snapshot.cluster_enabled {
            tokio::spawn(user_changes::keep_passwords(node.clone()));
        }
        tokio::spawn(crate::node::upgrade::follow(node.clone()));
        tokio::spawn(relatives::watch(node.clone()));
        tokio::spawn(housekeeping::watch_files(node.clone()));
        tokio::spawn(tls.clone().follow_files(node.clone()));
        for port in own_ports {
            let node = node.clone();
            let tls = tls.clone();
            let workers = senders.clone();
            tokio::spawn(async move {
                let accept = |bound, tls| listener::accept_on_all(&node, bound, tls, &workers);
                ports::keep_open(&node, port, &tls, accept).await;
            });
        }
        let member = node.clone();
        let workers = senders.clone();
        tokio::spawn(async move {
            let accept = |_, tls| listener::accept_on_service_port(member.clone(), tls, workers.clone());
            ports::keep_open(&member, service_port, &tls, accept).await;
        });
        if let Some(listener) = unix_listener {
            let node = node.clone();
            let workers = senders.clone();
            tokio::spawn(async move {
                if let Err(error) = unix_socket::accept(&node, &listener, &workers).await {
                    tracing::error!(%error, "no more connections are accepted on this address");
                }
            });
        }
        tokio::spawn(long_work::watch(node.clone(), senders.clone()));
        tokio::spawn(housekeeping::once_a_second(node.clone()));
        tokio::spawn(housekeeping::take_checkpoints(node.clone(), checkpoints));
        tokio::spawn(housekeeping::follow_shard_channels(node.clone()));
        tokio::spawn(housekeeping::scrub(node.clone()));
        tokio::spawn(upload::look_after(node.clone()));
        shown.begin(node.clone());
        let ready = tokio::spawn(systemd::notify_when_ready(node.clone()));
        let request = tokio::select! {
            request = node.shutdown.requested() => request,
            () = terminated() => ShutdownRequest { checkpoint: true, hand_over: true },
        };
        ready.abort();
        shown.note_stop();
        systemd::notify_stopping();
        let stopped = stop(&node, request).await;
        if let Some(peers) = node.replication() {
            peers.stop().await;
        }
        stopped
    }))
}

/// The settings with which this node takes part in its cluster.
pub(crate) fn bus_config(
    config: &SharedConfig,
    users: &Arc<Users>,
    certificates: Certificates,
) -> Result<BusConfig, String> {
    let secrets = bus_settings::bus_secrets(config, users);
    let config = &*config.snapshot().clone();
    let is_open = users.table().default_user().is_open();
    let bus_port = config.bus_port()?;
    Ok(BusConfig {
        on_view: logging::names::update,
        listeners: listener::bind(
            &bus_address::of_cluster_node(config)?,
            bus_port,
            BUS_BACKLOG,
            "cluster-port",
        )?,
        announced: bus_settings::announced(config, bus_port),
        zone: Zone(config.cluster_zone.clone()),
        secrets,
        certificates,
        settings: holdfast_cluster::Settings { is_open, ..bus_settings::core_settings(config) },
    })
}

/// The bus's callbacks into this server. `workers` get the connections of other nodes' servers.
pub(crate) fn server_callbacks(
    parts: &BusParts,
    config: &SharedConfig,
    workers: Arc<Workers>,
    endpoints: Arc<Endpoints>,
) -> ServerCallbacks {
    let give_to_worker = listener::accept_nodes(workers);
    let channels = parts.channels.clone();
    let users = parts.users.clone();
    let config = config.shared();
    let relatives = parts.relatives.clone();
    ServerCallbacks {
        hold_writes: hold_writes(&parts.pause),
        deliver: Arc::new(move |published| {
            let hard_bytes = config.load().client_output_buffer_limit.pubsub.hard_bytes;
            channels.deliver_from_other_node(published, hard_bytes);
        }),
        accept_server: Arc::new(move |connection| match connection.kind() {
            FrameKind::NodeStats => drop(platform::spawn(endpoints.clone().answer_node(connection))),
            kind @ (FrameKind::ProxyRoutes | FrameKind::ProxyClients) => {
                // A proxy that comes before the node has started dials again.
                let Some(node) = endpoints.node() else { return };
                let Some(proxy) = service::admit_proxy(&node, connection) else { return };
                if kind == FrameKind::ProxyRoutes {
                    platform::spawn(service::report_to_proxy(node, proxy));
                } else {
                    give_to_worker(Accepted::Proxy(Box::new(proxy)));
                }
            }
            FrameKind::Relatives => {
                let node = endpoints.node();
                platform::spawn(async move {
                    let node = node?;
                    relatives::meet(&node, connection).await
                });
            }
            _ => give_to_worker(Accepted::Node(Box::new(connection))),
        }),
        apply_registry: Arc::new(move |registry| {
            users.follow_registry(registry);
            relatives.follow(registry);
        }),
    }
}

/// Holds clients' writes during a handover. If the end of the handover is never reported, the writes resume
/// after 10 s, and are routed to the current owners of their slots.
fn hold_writes(pause: &Arc<Pause>) -> HoldWrites {
    const HELD_MS_MAX: u64 = 10_000;
    let pause = pause.clone();
    Arc::new(move |hold| pause.hold_writes(hold.then(|| platform::wall_clock_ms() + HELD_MS_MAX)))
}

/// Stops the node: hands over to another master, takes a checkpoint that makes the next start quick, makes
/// the log durable, and takes no more writes.
pub(crate) async fn stop(node: &Arc<Node>, request: ShutdownRequest) -> Result<(), String> {
    tracing::info!(checkpoint = request.checkpoint, hand_over = request.hand_over, "stopping");
    node.store.run_checkpoints_at_full_speed();
    if request.hand_over {
        graceful_stop::hand_over(node).await;
    }
    node.shutdown.note_closing();
    service::close_clients(node).await;
    delivery::finish(&node.deliveries).await;
    if request.checkpoint {
        graceful_stop::take_last_checkpoint(node).await;
    }
    let log = node.store.log().clone();
    if let Err(error) = log.write_up_to(log.end().lsn).and_then(|()| log.sync()) {
        return Err(format!("the log could not be made durable at shutdown: {error}"));
    }
    upload::upload_the_rest(&**node).await;
    if request.hand_over {
        tokio::join!(graceful_stop::leave_in_sync_set(node), graceful_stop::pass_vote_on(node));
    }
    match log.close() {
        Ok(lsn) => {
            if let Err(error) = node.store.directory().mark_stopped() {
                tracing::warn!(%error, "could not record the clean shutdown: after a reboot this node will ask the other members for the end of its log, although its log is complete");
            }
            tracing::info!(durable_lsn = lsn.0, "stopped");
            Ok(())
        }
        Err(error) => Err(format!("the log could not be made durable at shutdown: {error}")),
    }
}

fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the operating system provides what a runtime needs").block_on(future)
}

/// Returns when the process gets SIGTERM or SIGINT.
pub(crate) async fn terminated() {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    let mut interrupt = signal(SignalKind::interrupt()).expect("SIGINT can be handled");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}
