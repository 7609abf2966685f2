//! The section `Cold` of INFO: how much of the data is in memory, and how much is on disk.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_storage::types::cold;

use crate::node::Node;

/// Appends the section's lines to `text`.
pub(super) fn cold(node: &Node, text: &mut String) {
    let counters = &cold::store().counters;
    let (memory_bytes, cold_bytes) = (node.all_memory_bytes(), cold::store().data_bytes());
    let fixed_bytes = node.fixed_memory_bytes().min(memory_bytes);
    let fields = [
        ("maxdata", node.config.snapshot().maxdata),
        ("used_data", memory_bytes + cold_bytes),
        ("used_data_fixed", fixed_bytes),
        ("used_data_movable", memory_bytes - fixed_bytes),
        ("used_data_cold", cold_bytes),
        ("cold_cached_bytes", cold::store().cached_bytes()),
        ("cold_files", counters.files.load(Relaxed)),
        ("cold_file_bytes", counters.file_bytes.load(Relaxed)),
        ("cold_written_bytes", counters.written_bytes.load(Relaxed)),
        ("cold_failed_writes", counters.failed_writes.load(Relaxed)),
        ("cold_writes_failing", u64::from(counters.is_failing.load(Relaxed))),
        ("cold_reads", counters.reads.load(Relaxed)),
        ("cold_waits", counters.waits.load(Relaxed)),
        ("cold_read_usec", counters.read_us.load(Relaxed)),
    ];
    text.extend(fields.map(|(name, value)| format!("{name}:{value}\r\n")));
}
