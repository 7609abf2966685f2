//! Starts the proxy, and stops it gracefully.

use std::net::SocketAddr;
use std::rc::Rc;

use holdfast_storage::platform::panics;
use tokio::task::{LocalSet, spawn_local};

use super::members::{self, MemberAddress};
use super::state::Proxy;
use super::{listener, receipts};
use crate::config::{Config, file_limit};
use crate::lifecycle::start::terminated;
use crate::lifecycle::systemd;
use crate::metrics::{self, KnownHosts};
use crate::net::unix_socket;
use crate::replica_set::service::{self, Links};
use crate::{delivery, logging, platform};

/// The time between two rounds of housekeeping, ms.
const HOUSEKEEPING_MS: u64 = 1000;
/// A stopping proxy leaves this much time for its last messages to reach the master, ms.
const LAST_MESSAGES_MS: u64 = 100;

/// The settings of a proxy.
pub struct Options {
    /// The members that the proxy dials first. They tell it about the others.
    pub members: Vec<MemberAddress>,
    /// Where clients connect by TCP.
    pub listen: Option<SocketAddr>,
    /// Where metrics and health checks are served.
    pub metrics: Option<SocketAddr>,
    /// The settings that mean the same as on a member: `proxy-secret`, `unixsocket`, `maxclients` and others.
    pub config: Config,
}

/// Runs a proxy until the process gets SIGTERM or SIGINT.
///
/// # Errors
/// Why the proxy cannot start, or cannot accept clients any more.
pub fn run(options: Options) -> Result<(), String> {
    panics::end_process_on_panic();
    logging::start(&options.config)?;
    file_limit::apply(&options.config);
    let runtime = holdfast_net::platform::runtime().map_err(|error| error.to_string())?;
    let ended = LocalSet::new().block_on(&runtime, serve(options));
    // Do not wait for a name server.
    runtime.shutdown_background();
    logging::flush();
    ended
}

async fn serve(Options { members, listen, metrics, config }: Options) -> Result<(), String> {
    let backlog = i32::try_from(config.tcp_backlog).unwrap_or(i32::MAX);
    let bind = |address: SocketAddr, option| {
        platform::bind(&address.ip().to_string(), address.port(), backlog)
            .map_err(|error| format!("cannot listen on {address} (option --{option}): {error}"))
    };
    let tcp = listen.map(|address| bind(address, "listen")).transpose()?;
    let for_metrics = metrics.map(|address| bind(address, "metrics")).transpose()?;
    let unix = unix_socket::bind(&config)?;
    let proxy = Rc::new(Proxy::new(config)?);
    let links = Links::new(proxy.clone());
    spawn_local(links.clone().dial_successors());
    spawn_local(metrics::serve(Vec::from_iter(for_metrics), KnownHosts::of(&proxy.config), proxy.clone()));
    spawn_local(members::follow(proxy.clone(), members));
    spawn_local(receipts::report(links.clone()));
    spawn_local(forget_logins(proxy.clone()));
    // Clients may connect now, and wait for a master. So an application's start does not depend on the
    // members.
    let tell_systemd = async {
        systemd::notify_ready();
        std::future::pending().await
    };
    let ended = tokio::select! {
        biased;
        () = terminated() => Ok(()),
        failed = listener::accept_on_tcp(&links, tcp) => failed,
        failed = listener::accept_on_unix_socket(&links, unix) => failed,
        never = tell_systemd => never,
    };
    tracing::info!(clients = proxy.clients.count(), "stopping");
    systemd::notify_stopping();
    proxy.is_stopping.set(true);
    service::close_clients_of_proxy(&proxy.clients, &proxy.service_route).await;
    delivery::finish(&proxy.deliveries).await;
    platform::sleep_ms(LAST_MESSAGES_MS).await;
    tracing::info!("stopped");
    ended.map_err(|error| format!("no more connections can be accepted: {error}"))
}

/// Empties the list of awaited logins, which would otherwise grow with each connection. The master enforces
/// `login-timeout`.
async fn forget_logins(proxy: Rc<Proxy>) {
    loop {
        platform::sleep_ms(HOUSEKEEPING_MS).await;
        proxy.clients.close_late_logins(0, platform::monotonic_ms());
    }
}
