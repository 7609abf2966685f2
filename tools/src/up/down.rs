//! `holdfast down`: stops a local cluster.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::arguments::DownArguments;
use super::cluster_file::LocalClusterConfig;
use super::connect::set_login;
use super::options::kept_password;
use super::processes::{TIMEOUT, ask_all_to_stop, is_our_node, running_node, terminate};
use crate::print::{counted, print_line};

/// Stops the nodes of a cluster that runs in the background.
///
/// # Errors
/// When there is no cluster in the directory, or a node does not stop.
pub fn down(arguments: &DownArguments) -> Result<()> {
    let dir = &arguments.dir;
    let config = LocalClusterConfig::load(dir)?
        .with_context(|| format!("{} holds no cluster (no cluster.json)", dir.display()))?;
    let running: Vec<(u16, u32)> =
        config.ports().filter_map(|port| Some((port, running_node(dir, port)?))).collect();
    set_login(&arguments.login, kept_password(dir));
    ask_all_to_stop(&config.host, &running);
    for &(port, pid) in &running {
        if is_our_node(pid, port) {
            terminate(pid)?;
        }
    }
    let deadline = Instant::now() + TIMEOUT;
    for &(port, pid) in &running {
        while is_our_node(pid, port) {
            ensure!(Instant::now() < deadline, "the node on port {port} (process {pid}) does not stop");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    print_line(format!("{} stopped", counted(running.len() as u64, "node")));
    Ok(())
}
