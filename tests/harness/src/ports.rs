//! Finds free ports. A node needs a data port and the port 10000 above it. Both are below the range that
//! Linux uses for outgoing connections (32768 and up). Otherwise such a connection could take a node's port
//! while the node is being restarted.
//!
//! A process goes round the whole range before it offers a port again. Lock files keep other test processes
//! away from the ports that it has taken most recently.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::net::TcpListener;
use std::sync::Mutex;

const FIRST: u16 = 20_000;
const LAST: u16 = 22_767;

/// Maximum number of ports that stay locked. Each takes a file descriptor, and a process may have only 1024.
const LOCKED_MAX: usize = 400;

/// The ports that this process has taken most recently, the newest last.
static LOCKED: Mutex<VecDeque<(u16, File)>> = Mutex::new(VecDeque::new());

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
/// When the temporary directory cannot be written.
pub fn reserve(name: &str) -> File {
    let file = lock_file(name).expect("the temporary directory can be written");
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).expect("a file can be locked");
    file
}

fn lock_file(name: &str) -> std::io::Result<File> {
    let directory = std::env::temp_dir().join("holdfast-test-ports");
    std::fs::create_dir_all(&directory)?;
    OpenOptions::new().create(true).truncate(false).write(true).open(directory.join(name))
}

/// Locks the port. `None` when another process has the lock, or when one of the two ports is in use.
fn take(port: u16) -> Option<File> {
    let file = lock_file(&port.to_string()).ok()?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).ok()?;
    TcpListener::bind(("127.0.0.1", port)).ok()?;
    TcpListener::bind(("127.0.0.1", port + 10_000)).ok()?;
    Some(file)
}
