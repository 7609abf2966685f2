//! The power is cut while a process writes, again and again. Nothing that the process knew to be durable may
//! be missing afterwards. When one of the syncs is left out, the same test must see the loss.
//!
//! kill -9 does not test this, because the page cache outlives a process. Here the file system is in a file,
//! and a copy of that file, taken while the writer runs, is the disk as a power cut leaves it (see
//! `loop_device.rs`). Needs root.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use holdfast_harness::loop_device::MountedDisk;
use holdfast_harness::recoverable_data::{Ack, Acked, RecoverableData};
use holdfast_harness::zeroed_log::change_boot_id_of_logs;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::wait_until;
use parking_lot::Mutex;

const WRITER: &str = env!("CARGO_BIN_EXE_power-cut-writer");
/// How often the power is cut; POWER_CUTS sets another number, for a long run.
const CUTS: usize = 30;
const DISK_SIZE: u64 = 256 << 20;

struct Writer {
    process: Child,
    acked: Arc<Mutex<Acked>>,
    reader: Option<JoinHandle<()>>,
}

impl Writer {
    fn start(root: &Path, mode: &str, skip_sync: Option<&str>, acked: Acked) -> Self {
        let mut command = Command::new(WRITER);
        command.arg(root).arg(mode).stdout(Stdio::piped());
        if let Some(skip) = skip_sync {
            command.env("POWER_CUT_SKIP_SYNC", skip);
        }
        let mut process = command.spawn().expect("start the writer");
        let lines = BufReader::new(process.stdout.take().expect("piped")).lines();
        let acked = Arc::new(Mutex::new(acked));
        let sum = acked.clone();
        let reader = std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                // The last line may be cut by the kill.
                if let Some(ack) = Ack::parse(&line) {
                    sum.lock().add(ack);
                }
            }
        });
        Self { process, acked, reader: Some(reader) }
    }

    /// Returns when all threads stand still. While the one that gets the signal is in a sync, the others run.
    fn stop(&self) {
        use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
        let pid = Pid::from_child(&self.process);
        kill_process(pid, Signal::STOP).expect("signal the writer");
        rustix::io::retry_on_intr(|| waitpid(Some(pid), WaitOptions::UNTRACED)).expect("it stops");
    }

    /// Waits until the writer has made `more` acknowledgements in addition to `before`.
    fn wait_for(&mut self, before: u64, more: u64) {
        wait_until("the writer to make progress", || {
            assert_eq!(self.process.try_wait().expect("look at the writer"), None, "the writer has ended");
            self.acked.lock().count >= before + more
        });
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}

/// Lets a writer run on a disk and cuts the power, up to `cuts` times. Each writer continues with what the
/// last cut has left. Returns what was lost at the first cut that lost anything.
fn cut_power(cuts: usize, mode: &str, skip_sync: Option<&str>) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let disk = |number: usize| directory.path().join(format!("disk-{number}"));
    let mut mounted = MountedDisk::create(&disk(0), DISK_SIZE).unwrap_or_else(cannot_run);
    let mut rng = fastrand::Rng::with_seed(11);
    let mut acked = Acked::default();
    for cut in 1..=cuts {
        let before = acked.count;
        let mut writer = Writer::start(&mounted.path().join("node"), mode, skip_sync, acked);
        writer.wait_for(before, rng.u64(1..800));
        // The fault comes at a random moment.
        std::thread::sleep(Duration::from_millis(rng.u64(0..150)));
        acked = writer.acked.lock().clone();
        // SIGSTOP instead of an orderly end: the writer gets no chance to sync, and the copy is of one
        // moment.
        writer.stop();
        mounted.disk.copy_to(&disk(cut)).expect("copy the disk");
        drop(writer);
        drop(mounted);
        std::fs::remove_file(disk(cut - 1)).expect("remove the old disk");

        mounted = MountedDisk::mount(&disk(cut)).expect("mount the disk after the cut");
        change_boot_id_of_logs(&mounted.path().join("node")).expect("the logs can be written");
        let losses = match RecoverableData::recover(&mounted.path().join("node")) {
            Ok(data) => data.losses(&acked),
            Err(error) => vec![format!("cannot be recovered: {error:#}")],
        };
        if !losses.is_empty() {
            println!("cut {cut}, after {} acknowledgements: {losses:#?}", acked.count);
            return losses;
        }
    }
    println!("{cuts} cuts, {} acknowledgements, nothing lost", acked.count);
    Vec::new()
}

#[test]
fn nothing_acknowledged_as_durable_is_missing_after_a_power_cut() {
    let cuts = std::env::var("POWER_CUTS").ok().and_then(|cuts| cuts.parse().ok()).unwrap_or(CUTS);
    let losses = cut_power(cuts, "all", None);
    assert!(losses.is_empty(), "{losses:#?}");
}

/// sled's files are then stale, broken or missing after nearly every cut.
#[test]
fn nothing_is_lost_when_the_index_of_the_snapshots_is_never_synced() {
    let losses = cut_power(10, "all", Some("sync:/state"));
    assert!(losses.is_empty(), "{losses:#?}");
}

#[test]
fn no_incarnation_is_used_twice_after_a_power_cut() {
    let losses = cut_power(5, "starts", None);
    assert!(losses.is_empty(), "{losses:#?}");
}

/// Asserts that a loss is seen when these files are never synced. Otherwise the tests above would prove
/// nothing.
fn assert_loss_without_syncs_of(files: &str, mode: &str) {
    let losses = cut_power(10, mode, Some(files));
    assert!(!losses.is_empty(), "{files} is never synced, and no loss was seen");
}

#[test]
fn the_loss_is_seen_when_the_log_is_not_synced() {
    assert_loss_without_syncs_of("fdatasync:/wal/", "all");
}

#[test]
fn the_loss_is_seen_when_the_metadata_log_is_not_synced() {
    assert_loss_without_syncs_of("fdatasync:/metadata/", "all");
}

#[test]
fn the_loss_is_seen_when_snapshot_files_are_not_synced() {
    assert_loss_without_syncs_of("sync:/images/", "all");
}

#[test]
fn the_loss_is_seen_when_the_header_of_the_directory_is_not_synced() {
    assert_loss_without_syncs_of("sync:/node", "starts");
}
