//! Lists the connections that are up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_ids::NodeId;
use holdfast_storage::platform::locks::Mutex;

use crate::platform;

/// A connection of the bus (CLUSTER LINKS).
#[derive(Clone, Debug)]
pub struct Link {
    /// Whether this node opened the connection.
    pub outgoing: bool,
    /// The node at the other end.
    pub node: NodeId,
    /// When the connection was opened, in milliseconds by the wall clock.
    pub created_at_ms: u64,
    /// Bytes that wait to be sent.
    pub send_buffer_bytes: usize,
}

struct Row {
    outgoing: bool,
    node: NodeId,
    created_at_ms: u64,
    waiting_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Rows {
    next: u64,
    rows: BTreeMap<u64, Row>,
}

/// The connections that are up.
#[derive(Clone, Default)]
pub struct ConnectionList(Arc<Mutex<Rows>>);

/// A connection's row in the table. Dropping it removes the row.
pub struct ListedConnection {
    list: ConnectionList,
    number: u64,
}

impl ConnectionList {
    /// Adds a connection that came up. `waiting_bytes` is read each time the table is listed.
    pub fn enter(&self, outgoing: bool, node: NodeId, waiting_bytes: Arc<AtomicUsize>) -> ListedConnection {
        let mut rows = self.0.lock();
        let number = rows.next;
        rows.next += 1;
        let created_at_ms = platform::wall_clock_ms();
        rows.rows.insert(number, Row { outgoing, node, created_at_ms, waiting_bytes });
        ListedConnection { list: self.clone(), number }
    }

    /// All connections, oldest first.
    pub fn list(&self) -> Vec<Link> {
        let show = |row: &Row| Link {
            outgoing: row.outgoing,
            node: row.node,
            created_at_ms: row.created_at_ms,
            send_buffer_bytes: row.waiting_bytes.load(Ordering::Relaxed),
        };
        self.0.lock().rows.values().map(show).collect()
    }
}

impl Drop for ListedConnection {
    fn drop(&mut self) {
        self.list.0.lock().rows.remove(&self.number);
    }
}
