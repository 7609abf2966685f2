//! FORMAT: the node's small state, kept in sled; no other module uses sled. It has rows that say where each
//! slot's snapshot is (`slot_snapshot_rows.rs`). It is an index and never the only copy of anything: at every
//! start it is checked against the directory's header and the snapshot files, and rebuilt from these files
//! when it is stale, broken or missing (`manifest/mod.rs`).
//!
//! Known faults of sled 0.34, and what follows from them:
//! * Its flush is not durable. This module syncs sled's file after each flush, which spares most starts the
//!   rebuilding. A power cut can still leave an older state or a broken one, so nothing may rely on it.
//! * It panics on unexpected data, when opening or later. It therefore runs on a thread of its own, where
//!   panics are caught. After any failure this module answers every call with that failure.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

#[cfg(feature = "simulation")]
use crate::platform::simulation;
use crate::platform::{files, panics, threads};

/// FORMAT: the rows that say where each slot's snapshot is.
mod slot_snapshot_rows;
#[cfg(feature = "simulation")]
mod simulated;

pub use slot_snapshot_rows::{NODE_STATE_FORMAT_VERSION, SlotSnapshotOf, SlotSnapshotRow, SlotSnapshotRows};
use slot_snapshot_rows::{groups_of, numbers};

use crate::platform::locks::Mutex;

const SEGMENT_SIZE: usize = 2 << 20;
/// Timeout after which sled is assumed to hang. The node's state is so small that opening or changing it
/// normally takes milliseconds.
const TIME_MAX: Duration = Duration::from_secs(60);

const STAMP_KEY: &[u8] = b"stamp";

/// Why the node's small state (its sled database) cannot be used. The state is only an index, so the caller
/// can quarantine and rebuild it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NodeStateError {
    /// sled, or a file operation on its files, failed.
    #[error("node state {path}: {action}: {reason}")]
    Failed {
        /// The state's directory.
        path: PathBuf,
        /// The operation, as a verb.
        action: &'static str,
        /// The message of sled or the operating system.
        reason: String,
    },
    /// The rows differ from those that were written.
    #[error("node state {path}: {what}")]
    Inconsistent {
        /// The state's directory.
        path: PathBuf,
        /// The fault that was found.
        what: &'static str,
    },
}

struct Trees {
    path: PathBuf,
    db: sled::Db,
    snapshots: sled::Tree,
}

type Job = Box<dyn FnOnce(&Trees) + Send>;

/// The node's open sled database. A dedicated thread runs all calls to sled, one after the other.
pub struct NodeState {
    path: PathBuf,
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
    thread: Option<threads::JoinHandle<()>>,
    failed: Arc<Mutex<Option<NodeStateError>>>,
    /// Replaces sled in a simulated world.
    #[cfg(feature = "simulation")]
    simulated: Option<Mutex<simulated::Rows>>,
}

impl NodeState {
    /// Opens the state in directory `path`, creating it when missing, and reads its slot snapshot rows.
    ///
    /// # Errors
    /// When sled fails, panics, or takes longer than a minute, or when the rows differ from those that were
    /// last written. Nothing is lost, because the snapshot files have the same data: quarantine the directory
    /// (the failed state may still be open), open again, and write the rows anew.
    pub fn open(path: &Path) -> Result<(Self, SlotSnapshotRows), NodeStateError> {
        #[cfg(feature = "simulation")]
        if simulation::disk::of(path).is_some() {
            return Self::open_simulated(path);
        }
        let (jobs, inbox) = mpsc::channel::<Job>();
        let (opened, result) = mpsc::channel();
        let at = path.to_owned();
        let thread = threads::spawn("node-state", move || serve(&at, &opened, &inbox))
            .map_err(|error| failed(path, "start its thread", error))?;
        let rows = match result.recv_timeout(TIME_MAX) {
            Ok(rows) => rows?,
            Err(mpsc::RecvTimeoutError::Timeout) => return Err(failed(path, "open", "sled hangs")),
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                return Err(failed(path, "open", "sled's thread ended"));
            }
        };
        let state = Self {
            path: path.to_owned(),
            jobs: Mutex::new(Some(jobs)),
            thread: Some(thread),
            failed: Arc::default(),
            #[cfg(feature = "simulation")]
            simulated: None,
        };
        Ok((state, rows))
    }

    #[cfg(feature = "simulation")]
    fn open_simulated(path: &Path) -> Result<(Self, SlotSnapshotRows), NodeStateError> {
        let simulated = simulated::Rows::open(path).map_err(|error| failed(path, "open", error))?;
        let rows = read_snapshots(path, simulated.entries().map(Ok))?;
        let state = Self {
            path: path.to_owned(),
            jobs: Mutex::default(),
            thread: None,
            failed: Arc::default(),
            simulated: Some(Mutex::new(simulated)),
        };
        Ok((state, rows))
    }

    /// Does what [`Self::run`] does, in a simulated world.
    #[cfg(feature = "simulation")]
    fn run_simulated<R>(
        &self,
        action: &'static str,
        rows: &Mutex<simulated::Rows>,
        work: impl FnOnce(&mut simulated::Rows) -> std::io::Result<R>,
    ) -> Result<R, NodeStateError> {
        if let Some(error) = self.failure() {
            return Err(error);
        }
        work(&mut rows.lock()).map_err(|reason| {
            let error = failed(&self.path, action, reason);
            *self.failed.lock() = Some(error.clone());
            error
        })
    }

    /// Writes the rows of `all` that are listed in `changed`, and removes the listed rows that `all` does not
    /// contain. The stamp (a summary and checksum) of `all`, against which the rows are checked when they are
    /// read, is written in the same atomic step. A power cut may undo the write.
    ///
    /// # Errors
    /// When the rows cannot be written; the state then answers every call with this error.
    pub fn put_snapshots(
        &self,
        all: &SlotSnapshotRows,
        changed: impl IntoIterator<Item = SlotSnapshotOf>,
    ) -> Result<(), NodeStateError> {
        #[cfg(feature = "simulation")]
        if let Some(rows) = &self.simulated {
            let record = |group: u16| (group.to_be_bytes().to_vec(), all.encode_group(group));
            let stamp = (STAMP_KEY.to_vec(), Some(all.stamp().to_vec()));
            let changes = groups_of(changed).into_iter().map(record).chain([stamp]);
            return self.run_simulated("write slot snapshot rows", rows, |rows| rows.put(changes));
        }
        let mut batch = sled::Batch::default();
        for group in groups_of(changed) {
            match all.encode_group(group) {
                Some(record) => batch.insert(&group.to_be_bytes(), record),
                None => batch.remove(&group.to_be_bytes()),
            }
        }
        batch.insert(STAMP_KEY, all.stamp().as_slice());
        self.run("write slot snapshot rows", move |trees| {
            trees.snapshots.apply_batch(batch)?;
            trees.flush()
        })
    }

    /// The error with which every call is answered, if the state has failed.
    pub fn failure(&self) -> Option<NodeStateError> {
        self.failed.lock().clone()
    }

    /// Runs `work` on sled's thread. After a failure or panic, every further call gets that error.
    fn run<R: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Trees) -> Result<R, Failure> + Send + 'static,
    ) -> Result<R, NodeStateError> {
        let jobs = self.jobs.lock();
        if let Some(error) = &*self.failed.lock() {
            return Err(error.clone());
        }
        let (answer, result) = mpsc::channel();
        let job: Job = Box::new(move |trees| {
            let outcome =
                catch_unwind(AssertUnwindSafe(|| work(trees))).unwrap_or_else(|panic| Err(panic.into()));
            // Sending fails only when the caller's thread has ended.
            let _ = answer.send(outcome);
        });
        let sent = jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok());
        let outcome = if sent { result.recv_timeout(TIME_MAX).ok() } else { None };
        let reason = match outcome {
            Some(Ok(value)) => return Ok(value),
            Some(Err(Failure(reason))) => reason,
            None => "sled hangs, or the thread that runs this embedded database has ended".to_owned(),
        };
        let error = failed(&self.path, action, reason);
        *self.failed.lock() = Some(error.clone());
        Err(error)
    }
}

impl Drop for NodeState {
    fn drop(&mut self) {
        *self.jobs.lock() = None;
        if self.failed.lock().is_some() {
            // Do not wait for sled's thread after a failure, because the thread may hang.
            return;
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::warn!(
                "the state database (sled) panicked while it was being closed; the next start rebuilds it \
                 if necessary"
            );
        }
    }
}

/// The message of a job that failed on sled's thread.
struct Failure(String);

impl From<sled::Error> for Failure {
    fn from(error: sled::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<Box<dyn std::any::Any + Send>> for Failure {
    fn from(panic: Box<dyn std::any::Any + Send>) -> Self {
        let text = panic.downcast_ref::<&str>().copied();
        let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        Self(format!("sled panicked: {}", text.unwrap_or("without a message")))
    }
}

fn failed(path: &Path, action: &'static str, reason: impl ToString) -> NodeStateError {
    NodeStateError::Failed { path: path.to_owned(), action, reason: reason.to_string() }
}

/// Body of sled's thread: opens the state, then runs jobs until the channel closes.
fn serve(
    path: &Path,
    opened: &mpsc::Sender<Result<SlotSnapshotRows, NodeStateError>>,
    inbox: &mpsc::Receiver<Job>,
) {
    panics::survive_on_this_thread();
    let trees = catch_unwind(AssertUnwindSafe(|| Trees::open(path)))
        .unwrap_or_else(|panic| Err(failed(path, "open", Failure::from(panic).0)));
    let trees = match trees {
        Ok((trees, rows)) => {
            if opened.send(Ok(rows)).is_err() {
                return;
            }
            trees
        }
        Err(error) => {
            let _ = opened.send(Err(error));
            return;
        }
    };
    while let Ok(job) = inbox.recv() {
        job(&trees);
    }
}

/// Waits until sled has released its lock on the file. Its thread pool may hold the lock for a moment after
/// the last handle in this process was dropped. Other processes are kept out by the lock on the data
/// directory.
fn wait_for_lock(path: &Path) -> std::io::Result<()> {
    let file = match files::open_read(&path.join("db")) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for _ in 0..500 {
        if file.try_lock()? {
            return Ok(());
        }
        threads::sleep(Duration::from_millis(10));
    }
    Err(std::io::ErrorKind::WouldBlock.into())
}

impl Trees {
    fn open(path: &Path) -> Result<(Self, SlotSnapshotRows), NodeStateError> {
        let of_sled = |error: sled::Error| failed(path, "open", error);
        wait_for_lock(path).map_err(|error| failed(path, "lock", error))?;
        let db = sled::Config::new()
            .path(path)
            .segment_size(SEGMENT_SIZE)
            .cache_capacity(16 << 20)
            // Each change is flushed at once.
            .flush_every_ms(None)
            .open()
            .map_err(of_sled)?;
        let snapshots = db.open_tree("images").map_err(of_sled)?;
        let trees = Self { path: path.to_owned(), db, snapshots };
        trees.flush().map_err(|Failure(reason)| failed(path, "sync", reason))?;
        trees.sync_directory().map_err(|Failure(reason)| failed(path, "sync the directory", reason))?;
        let rows = read_snapshots(path, trees.snapshots.iter().map(|row| row.map_err(of_sled)))?;
        Ok((trees, rows))
    }

    /// Flushes sled, then syncs its file with fdatasync.
    fn flush(&self) -> Result<(), Failure> {
        self.db.flush()?;
        files::open_read(&self.path.join("db"))?.sync_data()?;
        Ok(())
    }

    /// Makes the names of sled's files durable, which sled does not do.
    fn sync_directory(&self) -> Result<(), Failure> {
        files::open_read(&self.path.join("conf"))?.sync_all()?;
        files::sync_directory(&self.path)?;
        if let Some(parent) = self.path.parent() {
            files::sync_directory(parent)?;
        }
        Ok(())
    }
}

/// Decodes the slot snapshot rows from the entries of the sled tree, and checks them against their stamp (the
/// summary and checksum stored with them).
fn read_snapshots<B: AsRef<[u8]>>(
    path: &Path,
    entries: impl Iterator<Item = Result<(B, B), NodeStateError>>,
) -> Result<SlotSnapshotRows, NodeStateError> {
    let inconsistent = |what| NodeStateError::Inconsistent { path: path.to_owned(), what };
    let mut found = SlotSnapshotRows::default();
    let mut stamp = None;
    for entry in entries {
        let (key, value) = entry?;
        if key.as_ref() == STAMP_KEY {
            stamp = Some(value);
            continue;
        }
        if found.take_group(key.as_ref(), value.as_ref()).is_none() {
            return Err(inconsistent(
                "the manifest's slot snapshot rows cannot be read, or have another \
             format version",
            ));
        }
    }
    let Some(stamp) = stamp else {
        return if found.rows.is_empty() {
            Ok(found)
        } else {
            Err(inconsistent("the stamp that verifies the manifest's rows is missing"))
        };
    };
    let mut fields = numbers(stamp.as_ref().get(1..).unwrap_or_default());
    found.newest_file = fields.next().unwrap_or_default();
    found.generation = fields.next().unwrap_or_default();
    if found.stamp() != stamp.as_ref() {
        return Err(inconsistent("the manifest's rows do not match the stamp that verifies them"));
    }
    Ok(found)
}

#[cfg(test)]
mod tests;
