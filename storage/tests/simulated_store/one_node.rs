//! One node on a simulated disk. It writes, syncs and takes checkpoints while its disk has faults, and it
//! dies and starts again several times. After each death everything that was acknowledged must be there, and
//! the data must be what the log alone would give.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::{CommitLimit, Lsn};
use holdfast_storage::log::{FsyncPolicy, LogConfig};
use holdfast_storage::platform::simulation::disk::{self, Disk, Faults};
use holdfast_storage::platform::simulation::{InstalledWorld, World, install};
use holdfast_storage::store::{Store, StoreConfig};

use crate::model::{Change, compare, make_change};
use crate::world::SmallWorld;

const ROOT: &str = "/simulated/machine/node";
const RUNS: u32 = 4;

/// Describes what went wrong.
pub type Finding = String;

/// Runs the simulation of a seed. Returns the trace, and what went wrong, if anything.
pub fn simulate_one_node(seed: u64) -> (Vec<String>, Option<Finding>) {
    let world = SmallWorld::from_seed(seed);
    let installed = install(world.clone());
    let mut node = Node::new(seed, world.clone(), installed);
    let finding = (0..RUNS).try_for_each(|_| node.run_once()).and_then(|()| node.flip_bit()).err();
    node.note_disk();
    (world.trace(), finding)
}

struct Node {
    // The fields are in the order in which they must be dropped.
    store: Option<Arc<Store>>,
    disk: Arc<Disk>,
    world: Rc<SmallWorld>,
    rng: fastrand::Rng,
    changes: Vec<Change>,
    acked: Lsn,
    written: Lsn,
    _installed: InstalledWorld,
}

impl Node {
    fn new(seed: u64, world: Rc<SmallWorld>, installed: InstalledWorld) -> Self {
        Self {
            store: None,
            disk: disk::machine_disk("machine"),
            world,
            rng: fastrand::Rng::with_seed(seed),
            changes: Vec::new(),
            acked: Lsn::ZERO,
            written: Lsn::ZERO,
            _installed: installed,
        }
    }

    fn note_disk(&self) {
        self.note(format_args!("the disk is {:08x}", self.disk.fingerprint()));
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.world.note(what);
    }

    fn run_once(&mut self) -> Result<(), Finding> {
        self.start()?;
        for _ in 0..self.rng.u32(10..80) {
            self.step();
        }
        if self.rng.bool() {
            // The node dies in the middle of an operation.
            self.limit_changes(60);
            for _ in 0..self.rng.u32(1..8) {
                self.step();
            }
        }
        self.die();
        if self.rng.u32(..3) == 0 {
            // The node dies once more while it starts. An error of this start is ignored if the disk had
            // already stopped.
            self.limit_changes(60);
            let finding = self.start().err().filter(|_| !self.disk.has_stopped(Path::new(ROOT)));
            finding.map_or(Ok(()), Err)?;
            self.die();
        }
        self.start()?;
        self.store = None;
        self.world.drop_tasks();
        Ok(())
    }

    fn store(&self) -> &Arc<Store> {
        self.store.as_ref().expect("it lives")
    }

    /// Opens the store, and compares its contents with the changes that were made.
    fn start(&mut self) -> Result<(), Finding> {
        let policies = [FsyncPolicy::Always, FsyncPolicy::EverySecond, FsyncPolicy::No];
        let log = LogConfig {
            segment_size: 4096 + self.rng.u64(4 << 10..32 << 10),
            fsync: policies[self.rng.usize(..3)],
            spare_segments: self.rng.usize(..3),
            ..LogConfig::default()
        };
        let config = StoreConfig { log, load_threads: 2, checkpoint_log_size: 0, retain_bytes: 0 };
        let (store, _) =
            Store::open(Path::new(ROOT), config).map_err(|error| format!("does not open: {error}"))?;
        // The node is a master that is alone in its in-sync set.
        store.log().positions().set_commit_limit(CommitLimit::Durable { others: Lsn(u64::MAX) });
        store.log().set_sync_at_once(self.rng.bool());
        let end = store.log().end().lsn;
        let same_boot = store.directory().is_same_boot();
        if end < self.acked {
            return Err(format!("{} was acknowledged, the log ends at {end}", self.acked));
        }
        if same_boot && end < self.written {
            return Err(format!(
                "says the page cache has survived; {} was written, the log ends at {end}",
                self.written
            ));
        }
        self.changes.retain(|change| change.end <= end);
        compare(&store, &self.changes)?;
        self.acked = end;
        // A node that lost its page cache marks its log as complete after a while, unless it dies first.
        if same_boot || self.rng.bool() {
            self.written = end;
            store
                .directory()
                .mark_log_complete()
                .map_err(|error| format!("cannot confirm its log: {error}"))?;
        }
        self.store = Some(store);
        self.note_disk();
        Ok(())
    }

    /// Flips a bit in one of the files. The next start must notice that, or it must not matter.
    fn flip_bit(&mut self) -> Result<(), Finding> {
        self.start()?;
        for _ in 0..self.rng.u32(1..40) {
            self.step();
        }
        let store = self.store().clone();
        let is_synced = store.log().sync().is_ok();
        drop(store);
        self.store = None;
        self.world.drop_tasks();
        self.disk.kill(Path::new(ROOT));
        self.disk.clear_faults(Path::new(ROOT));
        let files = self.disk.files(Path::new(ROOT)).map_err(|error| error.to_string())?;
        let path = &files[self.rng.usize(..files.len())];
        let at = self.disk.flip_random_bit(path, &mut self.rng).map_err(|error| error.to_string())?;
        match self.start() {
            Err(finding) if finding.contains("does not open") => {
                self.note(format_args!("{finding}"));
                Ok(())
            }
            // If the log could not be synced, it has failed. Records that were never durable may then be lost
            // from the flipped bit on.
            Err(finding) if is_synced => Err(format!("byte {at:?} of {} rotted: {finding}", path.display())),
            _ => Ok(()),
        }
    }

    fn step(&mut self) {
        let store = self.store().clone();
        match self.rng.u32(..20) {
            0..10 => {
                for _ in 0..self.rng.u32(1..6) {
                    self.changes.extend(make_change(&store, &mut self.rng));
                }
                if self.rng.u32(..4) > 0 {
                    // The result is ignored: `committed_lsn` alone decides which writes are acknowledged.
                    let _ = store.log().write_up_to(store.log().end().lsn);
                }
            }
            10 => drop(store.log().sync()),
            11 => store.log().request_sync(),
            12 => self.checkpoint(&store),
            13 if self.rng.bool() => self.change_faults(),
            _ => self.world.run_for(Duration::from_millis(self.rng.u64(..400))),
        }
        self.acked = self.acked.max(store.log().positions().committed_lsn());
        self.written = self.written.max(store.log().positions().written_lsn());
    }

    fn checkpoint(&mut self, store: &Store) {
        // Sometimes the slot snapshots are written, but the header that says so is not. The snapshots then
        // contain records that are still in the log.
        let is_half = self.rng.u32(..3) == 0;
        let header = Path::new(ROOT).join("node.new");
        if is_half {
            let faults = Faults { write_error: Some(libc::EIO), ..Faults::default() };
            self.disk.set_faults(&header, faults);
        }
        let outcome = store.checkpoint();
        self.note(format_args!(
            "checkpoint: {}",
            outcome.map_or_else(|error| error.to_string(), |_| "complete".into())
        ));
        if is_half {
            self.disk.clear_faults(&header);
        }
    }

    fn limit_changes(&mut self, most: u64) {
        let changes_left = Some(self.rng.u64(..most));
        self.disk.set_faults(Path::new(ROOT), Faults { changes_left, ..Faults::default() });
    }

    fn change_faults(&mut self) {
        let mut faults = Faults {
            sync_delay: Duration::from_millis([0, 1, 30, 700][self.rng.usize(..4)]),
            ..Faults::default()
        };
        match self.rng.u32(..12) {
            0 => faults.sync_error = Some(libc::EIO),
            1 => faults.write_error = Some(libc::EIO),
            2 | 3 => faults.space_left = Some(self.rng.u64(..60_000)),
            _ => {}
        }
        self.disk.set_faults(Path::new(ROOT), faults);
    }

    /// The process is killed, or the power fails.
    fn die(&mut self) {
        let is_dropped_first = self.rng.bool();
        if is_dropped_first {
            self.store = None;
            self.world.drop_tasks();
        }
        if self.rng.u32(..4) == 0 {
            self.disk.kill(Path::new(ROOT));
        } else {
            self.disk.cut_power(&mut self.rng);
        }
        self.disk.clear_faults(Path::new(ROOT));
        self.store = None;
        self.world.drop_tasks();
    }
}
