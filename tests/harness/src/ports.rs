//! Finds free ports. A node needs a data port and the port 10000 above it. Both are below the range that
//! Linux uses for outgoing connections (32768 and up). Otherwise such a connection could take a node's port
//! while the node is being restarted.
//!
//! A process cycles through the whole range before it offers a port again. Locks keep other test processes
//! away from the ports that it has taken most recently. A lock is a Unix socket with an abstract name. Lock
//! files would be left behind, and would block the next user of this machine who runs the tests.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

use holdfast_test_support::wait::{TIMEOUT, wait_for};

const FIRST: u16 = 20_000;
const LAST: u16 = 22_767;

/// Maximum number of ports that stay locked. Each takes a file descriptor, and a process may have only 1024.
const LOCKED_MAX: usize = 400;

/// The ports that this process has taken most recently, the newest last.
static LOCKED: Mutex<VecDeque<(u16, UnixDatagram)>> = Mutex::new(VecDeque::new());

/// A data port that no other test uses, with its bus port 10000 above it.
///
/// # Panics
/// When no port is left.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of `count` consecutive data ports.
///
/// # Panics
/// When no such ports are left.
pub fn free_ports(count: u16) -> u16 {
    let mut locked = LOCKED.lock().expect("no test panics while it takes a port");
    let of_process = FIRST + (std::process::id() * 7 % u32::from(LAST - FIRST - count)) as u16;
    let start = locked.back().map_or(of_process, |(newest, _)| newest + 1);
    for first in (start..=LAST - count).chain(FIRST..start.min(LAST - count)) {
        let taken: Vec<_> = (first..first + count).map_while(|port| Some((port, take(port)?))).collect();
        if taken.len() == usize::from(count) {
            locked.extend(taken);
            let surplus = locked.len().saturating_sub(LOCKED_MAX);
            locked.drain(..surplus);
            return first;
        }
    }
    panic!("no {count} free ports between {FIRST} and {LAST}");
}

/// Reserves something that tests cannot share, such as a fixed address, until the result is dropped. Waits
/// while another test has it.
///
/// # Panics
/// When the other test keeps it for ten minutes.
pub fn reserve(name: &str) -> UnixDatagram {
    let mut held = None;
    wait_for(name, 5 * TIMEOUT, || {
        lock(name).map(|lock| held = Some(lock)).err().map(|error| error.to_string())
    });
    held.expect("it was waited for")
}

/// Counts of the IPv4 connections to a server's port.
pub struct Connections {
    /// Those that the server has not closed.
    pub open: usize,
    /// Those that neither side has closed.
    pub established: usize,
}

/// Counts the connections to `port` in the kernel's table.
///
/// # Panics
/// When `/proc/net/tcp` cannot be read.
pub fn connections_to(port: u16) -> Connections {
    const ESTABLISHED: &str = "01";
    const LISTEN: &str = "0A";
    let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
    let (port, mut counts) = (format!(":{port:04X}"), Connections { open: 0, established: 0 });
    for line in table.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (address, state, inode) = (fields[1], fields[3], fields[9]);
        if address.ends_with(&port) {
            // A socket that its process has closed stays in the table for a while, with inode 0.
            counts.open += usize::from(state != LISTEN && inode != "0");
            counts.established += usize::from(state == ESTABLISHED);
        }
    }
    counts
}

fn lock(name: &str) -> std::io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("holdfast-tests/{name}"))?)
}

/// Locks the port. `None` when another process has the lock, or when one of the two ports is in use.
fn take(port: u16) -> Option<UnixDatagram> {
    let lock = lock(&port.to_string()).ok()?;
    TcpListener::bind(("127.0.0.1", port)).ok()?;
    TcpListener::bind(("127.0.0.1", port + 10_000)).ok()?;
    Some(lock)
}
