//! Simulates a power cut on the files of a node that was killed: log data that was not on the disk yet is
//! lost.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use holdfast_ids::Lsn;
use holdfast_storage::log::{RecordView, SEGMENT_HEADER_SIZE, VisitError, reader};
use holdfast_test_support::wait::wait_until;

/// Waits until the durable watermark in an idle node's log files covers the whole log. INFO reports the log
/// as durable a little earlier.
pub fn wait_until_log_is_durable(node_directory: &Path) {
    let skip = &mut |_: &RecordView<'_>| Ok::<(), VisitError>(());
    wait_until("the durable watermark is at the end of the log", || {
        let found = reader::read(&node_directory.join("wal"), Lsn::ZERO, skip);
        found.is_ok_and(|found| found.watermark.durable_lsn >= found.end_lsn)
    });
}

/// Overwrites the end of the log with zeros, from a random position that is not below the durable watermark
/// in the log. Returns how many bytes are lost.
pub fn zero_log_tail(node_directory: &Path, rng: &mut fastrand::Rng) -> u64 {
    let skip = &mut |_: &RecordView<'_>| Ok::<(), VisitError>(());
    let found =
        reader::read(&node_directory.join("wal"), Lsn::ZERO, skip).expect("a killed node's log is valid");
    let Some(last) = found.segments.last() else { return 0 };
    let (first, end) = (last.header.first_lsn.0, found.end_lsn.0);
    let kept = found.watermark.durable_lsn.0.max(first);
    let from = if kept < end { rng.u64(kept..=end) } else { end };
    write_zeros(&last.path, SEGMENT_HEADER_SIZE + from - first, end - from);
    change_boot_id(node_directory);
    end - from
}

/// Overwrites this range of the log with zeros, even if the log has it marked as durable.
pub fn zero_log_range(node_directory: &Path, from: Lsn, to: Lsn) {
    let skip = &mut |_: &RecordView<'_>| Ok::<(), VisitError>(());
    let found =
        reader::read(&node_directory.join("wal"), Lsn::ZERO, skip).expect("a killed node's log is valid");
    let segment = found.segments.iter().rfind(|segment| segment.header.first_lsn <= from);
    let segment = segment.expect("a segment holds it");
    write_zeros(&segment.path, SEGMENT_HEADER_SIZE + from.since(segment.header.first_lsn), to.since(from));
    change_boot_id(node_directory);
}

/// Changes the boot id in the directory's header (storage/src/data_dir/header.rs) and in its logs, as if the
/// machine had been restarted.
fn change_boot_id(node_directory: &Path) {
    change_boot_id_of_logs(node_directory).expect("the logs can be written");
    const BOOT_ID: usize = 64;
    const CRC_BYTES: usize = 4;
    let path = node_directory.join("node");
    let mut header = std::fs::read(&path).expect("the header");
    header[BOOT_ID] ^= 0xff;
    let length = header.len();
    let (checked, crc) = header.split_at_mut(length - CRC_BYTES);
    crc.copy_from_slice(&crc32fast::hash(checked).to_le_bytes());
    std::fs::write(&path, header).expect("it can be written");
}

/// Changes the boot id in the durable watermarks of the node's logs (storage/src/log/format/header.rs), as if
/// the machine had been restarted.
///
/// # Errors
/// When a segment cannot be read or written.
pub fn change_boot_id_of_logs(node_directory: &Path) -> std::io::Result<()> {
    const WATERMARKS: [u64; 2] = [512, 1024];
    const BOOT_ID: usize = 20;
    const CRC: std::ops::Range<usize> = 36..40;
    for log in ["wal", "metadata"].map(|name| node_directory.join(name)) {
        if !log.exists() {
            continue;
        }
        for path in std::fs::read_dir(log)?.map(|entry| Ok::<_, std::io::Error>(entry?.path())) {
            let path = path?;
            if path.extension().is_none_or(|extension| extension != "wal") {
                continue;
            }
            let segment = File::options().read(true).write(true).open(path)?;
            for at in WATERMARKS {
                let mut watermark = [0; CRC.end];
                let is_watermark =
                    segment.read_exact_at(&mut watermark, at).is_ok() && watermark.starts_with(b"MARK");
                if is_watermark && watermark[CRC] == crc32fast::hash(&watermark[..CRC.start]).to_le_bytes() {
                    watermark[BOOT_ID] ^= 0xff;
                    let crc = crc32fast::hash(&watermark[..CRC.start]);
                    watermark[CRC].copy_from_slice(&crc.to_le_bytes());
                    segment.write_all_at(&watermark, at)?;
                }
            }
        }
    }
    Ok(())
}

fn write_zeros(path: &Path, offset: u64, count: u64) {
    let file = File::options().write(true).open(path).expect("the segment can be written");
    file.write_all_at(&vec![0; count as usize], offset).expect("the segment can be written");
}
