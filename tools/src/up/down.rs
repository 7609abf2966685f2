//! `holdfast down`: stops a local cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::arguments::DownArguments;
use super::cluster_file::LocalClusterConfig;
use super::connect::set_login;
use super::options::kept_password;
use super::processes::{TIMEOUT, ask_all_to_stop, is_our_node, running_nodes, terminate};
use super::proxy::LocalProxy;
use crate::print::{counted, print_line};
use crate::wait::wait_until;

/// Stops the nodes of a cluster that runs in the background, and the proxy of a replica set.
///
/// # Errors
/// When there is no cluster in the directory, or a node does not stop.
pub fn down(arguments: &DownArguments) -> Result<()> {
    let dir = &arguments.dir;
    let config = LocalClusterConfig::load(dir)?
        .with_context(|| format!("{} holds no cluster (no cluster.json)", dir.display()))?;
    set_login(&arguments.login, kept_password(dir));
    print_line(format!("{} stopped", stop_all(dir, &config)?));
    Ok(())
}

/// Stops all processes that run in the directory now. Returns a text that names them.
pub(super) fn stop_all(dir: &Path, config: &LocalClusterConfig) -> Result<String> {
    // The proxy stops first, so that its clients still get their last replies from the master.
    let proxy = LocalProxy::of(dir, config).map_or(Ok(false), |proxy| proxy.stop());
    let nodes = counted(stop_nodes(dir, config)? as u64, "node");
    Ok(if proxy? { format!("{nodes} and the proxy") } else { nodes })
}

/// Stops all nodes that run in the directory now, whichever `up` has started them. Returns their number.
fn stop_nodes(dir: &Path, config: &LocalClusterConfig) -> Result<usize> {
    let running = running_nodes(dir, config);
    ask_all_to_stop(&config.host, &running);
    for (&port, &pid) in &running {
        if is_our_node(pid, port) {
            terminate(pid)?;
        }
    }
    let began = Instant::now();
    for (&port, &pid) in &running {
        let left = TIMEOUT.saturating_sub(began.elapsed());
        let has_stopped = wait_until(left, Duration::from_millis(20), || Ok(!is_our_node(pid, port)))?;
        ensure!(has_stopped, "the node on port {port} (process {pid}) does not stop");
    }
    Ok(running.len())
}
