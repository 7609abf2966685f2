//! The bus of one node: its thread, its port, and the driver that connects the cluster core to the rest of
//! the node. Modules in layer order, lowest first.

/// The bus's configuration, its callbacks into the server, and its startup errors.
pub(crate) mod config;
/// FORMAT: a voter's stored log positions of masters that are alone in their in-sync set.
mod remembered_logs;
/// Services on the bus besides gossip and the metadata group: messages, commands and slot migrations.
mod services;
/// Passes inputs to the cluster core and carries out its actions.
mod driver;

use std::io;
use std::sync::Arc;

use holdfast_net::platform;
use holdfast_storage::store::Store;

use crate::handle::Handle;
pub use crate::stream::role::HoldWrites;
pub use config::{BusConfig, ServerCallbacks, StartError};
use driver::Driver;

/// Starts the bus on its own thread. Returns when the node knows its cluster (or has founded one) and
/// listens. Until the cluster has decided that this node is a master, no command can change its slots.
///
/// # Errors
/// When the metadata group's log cannot be used, or the configuration does not fit the data directory. The
/// bus does not run then.
pub fn start(config: BusConfig, store: Arc<Store>, callbacks: ServerCallbacks) -> Result<Handle, StartError> {
    let runtime = platform::runtime()?;
    let (started, start) = std::sync::mpsc::sync_channel(1);
    platform::threads::spawn("bus", move || {
        runtime.block_on(async move {
            match Driver::open(config, store, callbacks).await {
                Ok((driver, handle)) => {
                    if started.send(Ok(handle)).is_ok() {
                        // If this thread stalls, the node loses its lease and is marked as failed.
                        holdfast_storage::platform::locks::forbid_disk_waits();
                        driver.run().await;
                    }
                }
                Err(error) => {
                    started.send(Err(error)).ok();
                }
            }
        });
    })?;
    start
        .recv()
        .unwrap_or_else(|_| Err(io::Error::other("the thread ended before it had finished starting").into()))
}

/// Starts the bus as a task of the running node.
///
/// # Errors
/// As [`start`].
#[cfg(feature = "simulation")]
pub async fn start_task(
    config: BusConfig,
    store: Arc<Store>,
    callbacks: ServerCallbacks,
) -> Result<Handle, StartError> {
    let (driver, handle) = Driver::open(config, store, callbacks).await?;
    platform::spawn(driver.run());
    Ok(handle)
}
