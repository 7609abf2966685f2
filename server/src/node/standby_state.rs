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

/// Maximum number of standbys of one cluster, and of threads that work for them at the same time.
pub const STANDBYS_MAX: usize = 16;
/// Maximum number of slot copies that are made for standbys at the same time.
const COPIES_MAX: usize = 4;

/// The connection over which the standby service may send batches of changes to this master.
#[derive(Clone, Copy)]
pub struct Attached {
    /// The client id of the connection.
    pub client: u64,
    /// The log's reply period when the service attached. If the reply period has changed since, batches may
    /// have been lost.
    pub reply_period: u64,
    /// The number of the service's next batch.
    pub next_batch: i64,
    /// When the service was last heard from (monotonic clock, ms).
    pub heard_ms: u64,
}

/// The positions of a HF.STANDBY KEEP, and the end of the log at that time.
type KeepRequest = (Vec<Position>, LogPoint);

/// A node's state for standbys.
pub struct StandbyState {
    /// The stored state of the standbys, as it was last read from slot 0.
    pub notes: Mutex<Notes>,
    /// The role as it is saved in the directory, or `None` if that copy cannot be read. The mutex is held
    /// while the copy is written.
    pub saved_role: Arc<tokio::sync::Mutex<Option<Role>>>,
    /// The last HF.STANDBY KEEP request that has set log records aside in a quarantine, and the path of that
    /// quarantine. The mutex is held while a quarantine is created.
    pub kept: Arc<tokio::sync::Mutex<Option<(KeepRequest, String)>>>,
    /// The standby service's connection, if there is one. This field is changed only under the lock of slot
    /// 0.
    pub attached: Mutex<Option<Attached>>,
    /// A cached value: the highest fencing token that HF.LOCK would issue next, and the time until which the
    /// cached value is used (monotonic clock, ms).
    pub tokens: Mutex<(i64, u64)>,
    /// Limits the threads that read the log.
    pub threads: Arc<Semaphore>,
    /// Limits the number of threads that make slot snapshots. Each of these threads waits for its client, and
    /// holds up to three answers meanwhile.
    pub copying: Arc<Semaphore>,
    setup_changes: AtomicU64,
}

impl StandbyState {
    /// Creates the state for the node whose directory is `root`.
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

    /// Records that a setting or a stored script has changed. The standby service copies such changes to the
    /// standby.
    pub fn note_setup_change(&self) {
        self.setup_changes.fetch_add(1, Ordering::Release);
    }

    /// The number of changes of settings and stored scripts so far.
    pub fn setup_changes(&self) -> u64 {
        self.setup_changes.load(Ordering::Acquire)
    }
}
