//! Finds free ports. A node needs a data port and the port 10000 above it. Tests run side by side in several
//! processes, so each port is guarded by a lock file that is held as long as the test process lives. Both
//! ports are below the range that Linux uses for outgoing connections (32768 and up). Otherwise such a
//! connection could take a node's port while the node is being restarted.

use std::fs::{File, OpenOptions};
use std::net::TcpListener;
use std::sync::Mutex;

const FIRST: u16 = 20_000;
const LAST: u16 = 22_767;

static HELD: Mutex<Vec<File>> = Mutex::new(Vec::new());

/// A data port that no other test uses, with its bus port 10000 above it. It stays reserved until the process
/// ends.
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
    let start = FIRST + (std::process::id() * 7 % u32::from(LAST - FIRST - count)) as u16;
    for first in (start..=LAST - count).chain(FIRST..start) {
        let taken: Vec<File> = (first..first + count).map_while(take).collect();
        if taken.len() == usize::from(count) {
            HELD.lock().expect("no test panics while it takes a port").extend(taken);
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
