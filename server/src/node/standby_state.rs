//! A node's in-memory state for its cluster's standbys, or for its own role in a standby.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_ids::LogPoint;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::standby::format::{Position, Role};
use holdfast_storage::standby::saved_role;
use holdfast_storage::standby::steps::Notes;
use tokio::sync::Semaphore;

/// Most standbys of one cluster, and most threads that work for them at once.
pub const STANDBYS_MAX: usize = 16;
/// Most copies of slots at once.
const COPIES_MAX: usize = 4;

/// The connection of the service that may send batches to this master.
#[derive(Clone, Copy)]
pub struct Attached {
    /// Its client's id.
    pub client: u64,
    /// The log's reply period when it attached. In a later reply period batches may be lost.
    pub reply_period: u64,
    /// The number of its next batch.
    pub next_batch: i64,
    /// When it was heard last, monotonic clock, ms.
    pub heard_ms: u64,
}

/// The positions of a HF.STANDBY KEEP, and the end of the log at that time.
type KeepRequest = (Vec<Position>, LogPoint);

/// A node's state for standbys.
pub struct StandbyState {
    /// The notes, as they were read last.
    pub notes: Mutex<Notes>,
    /// The role that the directory has a copy of; `None` if that cannot be read. Held while it is written.
    pub saved_role: Arc<tokio::sync::Mutex<Option<Role>>>,
    /// The last HF.STANDBY KEEP that has made a quarantine, and its path. Held while one is made.
    pub kept: Arc<tokio::sync::Mutex<Option<(KeepRequest, String)>>>,
    /// Changed only under the lock of slot 0.
    pub attached: Mutex<Option<Attached>>,
    /// The highest next fencing token, and until when it is reused (monotonic clock, ms).
    pub tokens: Mutex<(i64, u64)>,
    /// Limits the threads that read the log.
    pub threads: Arc<Semaphore>,
    /// Limits the threads that make slot snapshots. They wait for their clients, each with up to three
    /// answers.
    pub copying: Arc<Semaphore>,
    setup_changes: AtomicU64,
}

impl StandbyState {
    /// For the node with this directory.
    pub fn new(root: &Path) -> Self {
        let [threads, copying] = [STANDBYS_MAX, COPIES_MAX].map(|count| Arc::new(Semaphore::new(count)));
        Self {
            notes: Mutex::default(),
            saved_role: Arc::new(saved_role::load(root).ok().into()),
            kept: Arc::default(),
            attached: Mutex::default(),
            tokens: Mutex::default(),
            threads,
            copying,
            setup_changes: AtomicU64::new(0),
        }
    }

    /// Notes that a setting or a stored script has changed, which a standby's service copies.
    pub fn note_setup_change(&self) {
        self.setup_changes.fetch_add(1, Ordering::Release);
    }

    /// How many such changes there were.
    pub fn setup_changes(&self) -> u64 {
        self.setup_changes.load(Ordering::Acquire)
    }
}
