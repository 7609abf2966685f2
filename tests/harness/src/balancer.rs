//! A TCP balancer that knows no roles and no protocol. It gives connections to its servers in turn.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

const CONNECT_TIME: Duration = Duration::from_secs(1);
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// After so many failed checks the connections to a server are closed, because a silent server cannot close
/// them itself. HAProxy calls that `on-marked-down shutdown-sessions`.
const FAILED_CHECKS_MAX: u32 = 3;

/// Listens on this machine until it is dropped.
pub struct Balancer {
    address: SocketAddr,
    has_ended: Arc<AtomicBool>,
}

struct Server {
    address: SocketAddr,
    is_down: AtomicBool,
    /// Both sockets of each connection.
    sockets: Mutex<Vec<Weak<TcpStream>>>,
}

impl Balancer {
    /// Starts a balancer over these servers.
    ///
    /// # Panics
    /// When no port is free.
    pub fn over(servers: impl IntoIterator<Item = SocketAddr>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let this = Self { address: listener.local_addr().expect("it is bound"), has_ended: Arc::default() };
        let server = |address| Arc::new(Server { address, is_down: false.into(), sockets: Mutex::default() });
        let mut servers: Vec<_> = servers.into_iter().map(server).collect();
        for server in servers.clone() {
            let has_ended = this.has_ended.clone();
            thread::spawn(move || server.check(&has_ended));
        }
        let has_ended = this.has_ended.clone();
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !has_ended.load(Relaxed)) {
                servers.rotate_left(1);
                let (client, servers) = (client.expect("a connection"), servers.clone());
                thread::spawn(move || pass_on(client, &servers));
            }
        });
        this
    }

    /// Its port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.address.port()
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.has_ended.store(true, Relaxed);
        // This wakes the thread that accepts.
        TcpStream::connect(self.address).ok();
    }
}

impl Server {
    fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&self.address, CONNECT_TIME)
    }

    fn check(&self, has_ended: &AtomicBool) {
        let mut failed = 0;
        while !has_ended.load(Relaxed) {
            failed = if self.connect().is_ok() { 0 } else { failed + 1 };
            self.is_down.store(failed >= FAILED_CHECKS_MAX, Relaxed);
            if failed >= FAILED_CHECKS_MAX {
                for socket in
                    self.sockets.lock().expect("not poisoned").drain(..).filter_map(|it| it.upgrade())
                {
                    // It may be closed already.
                    socket.shutdown(Shutdown::Both).ok();
                }
            }
            thread::sleep(CHECK_PERIOD);
        }
    }
}

/// Connects a client to the first of these servers that accepts. If none does, the client is disconnected.
fn pass_on(client: TcpStream, servers: &[Arc<Server>]) {
    let mut living = servers.iter().filter(|server| !server.is_down.load(Relaxed));
    let Some((server, socket)) = living.find_map(|server| Some((server, server.connect().ok()?))) else {
        return;
    };
    let (client, socket) = (Arc::new(client), Arc::new(socket));
    server.sockets.lock().expect("not poisoned").extend([&client, &socket].map(Arc::downgrade));
    // When one direction ends, for whatever reason, its receiver gets EOF.
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to)).ok();
        to.shutdown(Shutdown::Write).ok();
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(&client, &socket));
        copy(&socket, &client);
    });
}
