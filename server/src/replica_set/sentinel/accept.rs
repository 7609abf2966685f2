//! Accepts connections on `sentinel-port`, and limits their number. They need no password, so they do not
//! count towards `maxclients`: unauthenticated clients could otherwise lock out data clients.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use holdfast_replication::Handle;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet, LocalSet, spawn_local};

use super::connection;
use super::topology::Topology;
use crate::config::file_limit::{self, OWN_FILES};
use crate::net::ports::{self, Place};
use crate::net::tls::Tls;
use crate::net::worker;
use crate::node::Node;
use crate::platform::{self, Bound, TcpStream};

/// Maximum size of a connection's kernel socket buffers, in each direction.
const SOCKET_BYTES_MAX: usize = 16 << 10;
/// Refresh interval of the topology, ms. Bounds how long a configuration change takes to show in replies.
const REFRESH_MS: u64 = 1000;

/// What the listeners share.
struct Port {
    node: Arc<Node>,
    cluster: Handle,
    topology: watch::Receiver<Arc<Topology>>,
    connections: RefCell<Connections>,
}

/// The open connections, by host and by the client's id.
#[derive(Default)]
struct Connections {
    of_host: BTreeMap<IpAddr, BTreeMap<u64, AbortHandle>>,
    count: u64,
}

impl Connections {
    fn add(&mut self, host: IpAddr, id: u64, task: AbortHandle) {
        self.of_host.entry(host).or_default().insert(id, task);
        self.count += 1;
    }

    fn remove(&mut self, host: IpAddr, id: u64) -> Option<AbortHandle> {
        let of_host = self.of_host.get_mut(&host)?;
        let task = of_host.remove(&id)?;
        if of_host.is_empty() {
            self.of_host.remove(&host);
        }
        self.count -= 1;
        Some(task)
    }

    /// Closes the oldest connection of the host with the most connections. So idle connections cannot lock
    /// out a request, and one host cannot displace the subscribers of another host.
    fn close_one(&mut self) {
        let most = self.of_host.iter().max_by_key(|(_, connections)| connections.len());
        let oldest = most.and_then(|(host, connections)| Some((*host, *connections.keys().next()?)));
        if let Some(task) = oldest.and_then(|(host, id)| self.remove(host, id)) {
            task.abort();
        }
    }
}

/// Serves the port, beginning with these listeners, for as long as the node runs.
pub async fn serve(node: Arc<Node>, opened: (Place, Vec<Bound>), tls: Tls) {
    let Some(cluster) = node.replica_set().cloned() else { return };
    let newest = || Topology::of(&cluster.view(), &node.config.snapshot());
    let mut views = cluster.view_changes();
    let (sender, topology) = watch::channel(Arc::new(newest()));
    let connections = RefCell::default();
    let port = Rc::new(Port { node: node.clone(), cluster: cluster.clone(), topology, connections });
    let tasks = LocalSet::new();
    tasks.spawn_local(async move {
        let accept_on_all = |listeners: Vec<Bound>, tls: Option<Tls>| {
            let mut accepting = JoinSet::new();
            for listener in listeners {
                accepting.spawn_local(accept(port.clone(), listener, tls.clone()));
            }
            async { drop(accepting.join_all().await) }
        };
        ports::keep_open(&port.node, opened, &tls, accept_on_all).await;
    });
    // Most views differ only in ping times. Publish only real changes, so that connections are not woken.
    let follow = async {
        while !matches!(platform::within_ms(REFRESH_MS, views.changed()).await, Some(Err(_))) {
            let topology = newest();
            if **sender.borrow() != topology {
                sender.send_replace(Arc::new(topology));
            }
        }
    };
    tasks.run_until(follow).await;
}

async fn accept(port: Rc<Port>, listener: Bound, tls: Option<Tls>) {
    let listener = match platform::listen(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "sentinel-port accepts no connections"),
    };
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                if let Err(error) = admit(&port, stream, address, tls.as_ref()) {
                    tracing::debug!(%error, %address, "a new connection to sentinel-port has failed");
                }
            }
            Err(error) => {
                // Probably there are no file descriptors left.
                tracing::warn!(%error, "a connection to sentinel-port could not be accepted");
                platform::sleep_ms(1000).await;
            }
        }
        // Yield, so that a closed connection releases its descriptor and pending requests can run.
        tokio::task::yield_now().await;
    }
}

fn admit(port: &Rc<Port>, stream: TcpStream, address: SocketAddr, tls: Option<&Tls>) -> io::Result<()> {
    let node = &port.node;
    let config = port.node.config.snapshot();
    let refusal = if platform::leaves_room_for(&stream, OWN_FILES) {
        worker::protected_mode_refusal(node, Some(address.ip()))
    } else {
        Some(worker::TOO_MANY)
    };
    if let Some(text) = refusal {
        node.stats.rejected_connections.add(1);
        // With TLS, send no error text: the client could read it only after a handshake.
        return if tls.is_some() { Ok(()) } else { platform::write_at_once(stream, text.as_bytes()) };
    }
    platform::configure(&stream, config.tcp_keepalive)?;
    platform::limit_buffers(&stream, SOCKET_BYTES_MAX)?;
    let info = Arc::new(node.clients.new_client(address, stream.local_addr()?, platform::wall_clock_ms()));
    let stream = platform::adopt(platform::release(stream, tls.map(Tls::current))?)?;
    let mut connections = port.connections.borrow_mut();
    if connections.count >= file_limit::sentinel_connections_max(&config) {
        connections.close_one();
    }
    let id = info.id;
    let port = port.clone();
    let task = spawn_local(async move {
        let Port { node, cluster, topology, .. } = &*port;
        if let Err(error) =
            connection::serve(node.clone(), cluster.clone(), topology.clone(), stream, info).await
        {
            tracing::debug!(%error, %address, "a connection to sentinel-port has failed");
        }
        port.connections.borrow_mut().remove(address.ip(), id);
    });
    connections.add(address.ip(), id, task.abort_handle());
    Ok(())
}
