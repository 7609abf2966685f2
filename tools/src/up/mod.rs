//! `holdfast up` and `holdfast down`: a real cluster or replica set on this machine, one process per node,
//! each with its own directory under `--dir`. The number and the addresses of the nodes are stored there,
//! too, so that the next `up` starts the same cluster. Modules in layer order, lowest first.

/// The command lines.
mod arguments;
/// FORMAT: the number and the addresses of the nodes, as `cluster.json`.
mod cluster_file;
/// Connects to the nodes.
mod connect;
/// The nodes' options and secrets.
mod options;
/// Output for the user.
mod terminal;
/// The nodes as processes.
mod processes;
/// The proxy of a replica set.
mod proxy;
/// Waits until the cluster serves.
mod readiness;
/// `holdfast down`.
mod down;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, anyhow, bail, ensure};

use crate::client::nodes::address_text;
use crate::cluster::forming::{NodeToJoin, form};
use crate::interrupt::{INTERRUPTED, handle_interrupt};
use crate::print::print_line;
use cluster_file::{LocalClusterConfig, check_layout, config_for};
use connect::{login, set_login};
use down::stop_all;
use options::{changed_names, defaults, has_tls, keep_options, kept_options, merge, password, proxy_secret};
use processes::{LocalCluster, LocalNode, Process, running_nodes};
use proxy::LocalProxy;
use readiness::{wait_until_joined, wait_until_serves};
use terminal::{Progress, print_welcome};

pub use arguments::{DownArguments, UpArguments};
pub use down::down;

/// Starts the cluster, waits until it serves, and keeps it running until Ctrl-C unless `--detach`.
///
/// # Errors
/// When the arguments are refused, a port is taken, or the cluster does not begin to serve. Nodes that were
/// started are then stopped again.
pub fn up(arguments: &UpArguments) -> Result<()> {
    check_layout(arguments)?;
    fs::create_dir_all(&arguments.dir)
        .with_context(|| format!("cannot create {}", arguments.dir.display()))?;
    let lock = lock_directory(&arguments.dir)?;
    let mut config = config_for(arguments)?;
    let earlier = kept_options(&arguments.dir)?;
    let (options, kept_names) = merge(&earlier, &arguments.forget, &arguments.options)
        .context("no node was started, and none of the options after -- is kept for later runs")?;
    let last =
        u32::from(config.first_port) + u32::from(config.masters) * (1 + u32::from(config.replicas)) + 10_000;
    ensure!(
        last <= 65_536,
        "--port {} is too high: the bus ports, which are 10000 above the client ports, would exceed 65535",
        config.first_port
    );
    let running = running_nodes(&arguments.dir, &config);
    // Nodes that are already running would keep their old options. Then some nodes would have a new password,
    // for example, and the others an old one or none.
    let changed = Vec::from_iter(changed_names(&earlier, &options)).join(", ");
    ensure!(
        running.is_empty() || changed.is_empty(),
        "nodes of this cluster run already, and would not get the change of {changed}. Stop them with holdfast down \
         --dir {}, and run this command again",
        arguments.dir.display()
    );
    // Once the cluster is formed, skip nodes whose directory is gone: a new node in their place would not be
    // a member.
    let (mut ports, gone): (Vec<u16>, Vec<u16>) = config
        .ports()
        .partition(|port| !config.formed || arguments.dir.join(port.to_string()).join("node").exists());
    ensure!(!ports.is_empty(), "no node has data any more: use another --dir for a new cluster");
    if arguments.replace_lost {
        ports = config.ports().collect();
    } else if !gone.is_empty() {
        let lost = format!(
            "the nodes on ports {gone:?} have lost their directories, and are not started. To start empty nodes in their place, add --replace-lost. If most nodes are lost, first run holdfast cluster recover"
        );
        ensure!(running.len() < ports.len(), "{lost}");
        print_line(lost);
    }
    let configuration = defaults(&arguments.dir, &config)? + &options;
    let proxy = LocalProxy::of(&arguments.dir, &config).zip(proxy_secret(&configuration));
    let proxy_port = proxy.as_ref().map(|(proxy, _)| proxy.port);
    let proxy_to_start = proxy.filter(|(proxy, _)| !proxy.is_running());
    // An `up` that was killed may have left its nodes running, but not yet joined.
    ensure!(
        running.len() < ports.len() || !config.formed || arguments.replace_lost || proxy_to_start.is_some(),
        "all nodes of this cluster run already (holdfast status, holdfast down)"
    );
    for &port in ports.iter().filter(|port| !running.contains_key(port)) {
        for needed in [port, port + 10_000].into_iter().chain(config.set_ports(port).into_iter().flatten()) {
            check_port(&config.host, needed)?;
        }
    }
    if let Some((proxy, _)) = &proxy_to_start {
        check_port(&config.host, proxy.port)?;
    }
    if !config.formed {
        config.save(&arguments.dir)?;
    }
    handle_interrupt()?;
    if !config.formed && arguments.login.password.is_some() && password(&configuration).is_none() {
        print_line(
            "warning: --password only sets the password that this command logs in with. To give the nodes a password, add: -- --requirepass PASSWORD",
        );
    }
    set_login(&arguments.login, password(&configuration));
    if !kept_names.is_empty() {
        let names = Vec::from_iter(kept_names).join(", ");
        print_line(format!("options kept from an earlier up: {names} (--forget NAME removes one)"));
    }
    // Save the options first: if this process is killed, the next `up` must start the other nodes alike.
    keep_options(&arguments.dir, &options)?;
    let progress = Progress::new();
    let started = start_nodes(arguments, &config, &configuration, &ports, &running, &progress);
    let mut cluster = started.map_err(|error| if changed.is_empty() {
error
} else {
anyhow!("{error:#}\nThe change of {changed} is kept for later runs. If that change caused this error, give \
     another value, or use --forget")
})?;
    let failed = Vec::from_iter(cluster.unanswering.iter().map(|node| node.port));
    ports.retain(|port| !failed.contains(port));
    if !config.formed {
        progress.show("joining the nodes");
        let nodes = config.ports().map(|port| NodeToJoin::ask(&address_text(&config.host, port), login()));
        let formed =
            nodes.collect::<Result<Vec<_>>>().and_then(|mut nodes| form(&mut nodes, &config.shards()));
        // If a node has exited, report that first, because it explains a failure better than the other nodes'
        // errors.
        cluster.check_alive().and(formed)?;
        config.formed = true;
        config.save(&arguments.dir)?;
    }
    if arguments.replace_lost {
        wait_until_joined(&config, &ports, &progress)?;
    }
    wait_until_serves(&mut cluster, &config, &mut ports, &progress)?;
    if let Some((proxy, secret)) = &proxy_to_start {
        progress.show("starting the proxy");
        proxy.start(secret)?;
    }
    progress.done();
    // Release the lock, so that a second `up` can restart a node from now on.
    drop(lock);
    print_welcome(&config, &ports, proxy_port, arguments, has_tls(&options));
    if arguments.detach {
        cluster.detached = true;
        ensure!(failed.is_empty(), "the cluster serves, but the nodes on ports {failed:?} do not answer");
        return Ok(());
    }
    cluster.watch()?;
    print_line("stopping the nodes: each syncs its log and takes a checkpoint");
    stop_all(&arguments.dir, &config)?;
    cluster.stop()
}

/// Locks the directory, so that only this process may start nodes in it until the returned file is dropped or
/// the process ends. Two concurrent `up` commands would each mistake the other's nodes for their own.
fn lock_directory(dir: &Path) -> Result<File> {
    let path = dir.join("up.lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => bail!(
            "another holdfast up is starting the nodes in {}: wait until they serve, or use another --dir",
            dir.display()
        ),
        locked => locked.map(|()| file).with_context(|| format!("cannot lock {}", path.display())),
    }
}

/// Starts the nodes on `ports` that are not `running`, and waits until they answer.
fn start_nodes(
    arguments: &UpArguments,
    config: &LocalClusterConfig,
    configuration: &str,
    ports: &[u16],
    running: &BTreeMap<u16, u32>,
    progress: &Progress,
) -> Result<LocalCluster> {
    let mut cluster = LocalCluster { nodes: Vec::new(), unanswering: Vec::new(), detached: false };
    for &port in ports {
        cluster.nodes.push(match running.get(&port) {
            Some(&pid) => LocalNode::adopt(arguments, port, pid),
            None => LocalNode::start(arguments, config, configuration, port)?,
        });
    }
    if (1..ports.len()).contains(&running.len()) {
        let started: Vec<String> =
            ports.iter().filter(|port| !running.contains_key(port)).map(u16::to_string).collect();
        let run = if running.len() == 1 { "node runs" } else { "nodes run" };
        progress.print(&format!("{} {run} already; started: {}", running.len(), started.join(", ")));
    }
    progress.show("waiting for the nodes to answer");
    let mut failed = Vec::new();
    for node in &mut cluster.nodes {
        let mut answers = node.wait_until_answers(&config.host, progress);
        if matches!(node.process, Process::Adopted(_)) && node.ended()?.is_some() {
            // The node seemed to be running, but its process had just been killed and was still exiting.
            // Start the node now.
            *node = LocalNode::start(arguments, config, configuration, node.port)?;
            answers = node.wait_until_answers(&config.host, progress);
        }
        match answers {
            Ok(()) => {}
            // A cluster that is already formed can run without this node.
            Err(error) if config.formed && !INTERRUPTED.load(Ordering::Acquire) => {
                eprintln!("holdfast: {error:#}");
                failed.push(node.port);
            }
            Err(error) => return Err(error),
        }
    }
    ensure!(failed.len() < ports.len() - running.len() || !running.is_empty(), "no node has started");
    cluster.unanswering = cluster.nodes.extract_if(.., |node| failed.contains(&node.port)).collect();
    Ok(cluster)
}

/// Checks that a port is free, and explains what to do if it is not.
fn check_port(host: &str, port: u16) -> Result<()> {
    try_port(host, port).map_err(|error| match error.kind() {
        ErrorKind::AddrInUse => {
            anyhow!("port {port} is taken, and not by a node of this cluster; use another --port")
        }
        _ => anyhow!("cannot listen on {host}:{port}: {error}; is --host an address of this machine?"),
    })
}

/// Checks that a node could listen on a port. A process that has just ended may hold it a moment longer.
fn try_port(host: &str, port: u16) -> std::io::Result<()> {
    let bind = || TcpListener::bind((host, port)).map(drop);
    for _ in 0..40 {
        match bind() {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                std::thread::sleep(std::time::Duration::from_millis(50));
            }
            result => return result,
        }
    }
    bind()
}
