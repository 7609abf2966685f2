//! Targets for the files of a node's directory. The offsets are those of the drawings at the top of the
//! formats' source files.

use std::path::Path;

use holdfast_ids::{BootId, Epoch, Lsn, ShardId, SlotId, SlotSequence};
use holdfast_raft::log_store::LogStore;
use holdfast_storage::checkpoint::slot_snapshot_files::SlotSnapshotFile;
use holdfast_storage::checkpoint::slot_snapshot_format::{
    CHUNK_HEADER_SIZE, ChunkHeader, SlotSnapshotDecoder,
};
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::log::format::{
    FOOTER_SIZE, RECORD_HEADER_SIZE, RecordHeader, RecordKind, SEGMENT_HEADER_SIZE, Seal, SegmentHeader,
    Watermark, decode_record, encode_record, finish_crcs, group_length, view_checked_record,
};
use holdfast_storage::log::{RecordView, reader};
use holdfast_storage::mutation::decode_body;
use holdfast_storage::node_state::SlotSnapshotRows;
use holdfast_storage::slots::Slots;
use holdfast_storage::types::{extension_types, value_format};

use crate::checksums::{next_part, write_crc};

/// Calls `work` with a temporary directory, which is removed afterwards. It is in memory where the system has
/// /dev/shm.
fn with_directory(work: impl FnOnce(&Path)) {
    let memory = Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let directory = tempfile::Builder::new().prefix("holdfast-fuzz").tempdir_in(parent);
    work(directory.expect("a temporary directory").path());
}

/// A value that can be read must be the same after it was written and read again.
pub fn value(input: &[u8]) {
    let Ok(value) = value_format::decode(input) else { return };
    let mut once = Vec::new();
    value_format::encode(value.as_ref(), &mut once);
    assert_eq!(once.len() as u64, value_format::encoded_len(value.as_ref()));
    let again = value_format::decode(&once).expect("what was written can be read");
    let mut twice = Vec::new();
    value_format::encode(again.as_ref(), &mut twice);
    assert_eq!(once.len(), twice.len(), "a value changes when it is written and read");
}

/// Operations and items of the extension type that the first byte names. Each of them follows a byte that is
/// even for an operation. The resulting value must be the same when it is rebuilt from its items.
pub fn extension_type(input: &[u8]) {
    /// A short operation can create a huge value, which would take long to compare.
    const COMPARED_BYTES_MAX: usize = 1 << 20;
    let Some((number, mut input)) = input.split_first() else { return };
    let Some(registration) = extension_types::with_number((*number).into()) else { return };
    let mut value = (registration.empty)();
    while let Some((selector, bytes)) = next_part(&mut input).split_first() {
        if selector.is_multiple_of(2) {
            value.copied_bytes_max(bytes);
            let is_readable =
                (registration.inspect)(bytes).is_some() & (registration.describe)(bytes).is_ok();
            assert!(value.apply(bytes).is_err() || is_readable, "an unreadable operation was applied");
        } else if value.push_item(bytes).is_err() {
            return;
        }
    }
    if value.memory_bytes() <= COMPARED_BYTES_MAX {
        let mut rebuilt = (registration.empty)();
        value.items().for_each(|item| rebuilt.push_item(&item).expect("a value's own items can be read"));
        assert!(rebuilt.items().eq(value.items()), "a value changes when it is rebuilt");
    }
}

fn record_of(body: &[u8], kind: RecordKind, sequence: u64, lsn: Lsn) -> Vec<u8> {
    let slot = SlotId::new(7).expect("slot 7 exists");
    let sequence = SlotSequence(sequence);
    let header = RecordHeader { kind, flags: 0, slot, epoch: Epoch(1), sequence, wall_clock_ms: 1 };
    let mut record = Vec::new();
    encode_record(&mut record, &header, body);
    finish_crcs(&mut record, lsn);
    record
}

/// Bodies of records, applied one after the other as a replica or a starting node does. A body that cannot be
/// applied is refused.
pub fn mutations(mut input: &[u8]) {
    let slots = Slots::default();
    let (mut lsn, mut sequence) = (Lsn(100), 1);
    while !input.is_empty() {
        let body = next_part(&mut input);
        let mut count = 0;
        let decoded = decode_body(body, |_| count += 1);
        let record = record_of(body, RecordKind::Mutations, sequence, lsn);
        let view = decode_record(&record, lsn).expect("a record that was just made");
        let applied = slots.apply_record(&view);
        assert!(decoded.is_ok() || applied.is_err(), "a body that cannot be read was applied");
        if applied.is_err() {
            // After such an error, a node empties its slots and copies everything.
            return;
        }
        sequence += 1;
        lsn = lsn.advance(record.len() as u64);
    }
    // The data that result from the changes must be writable as a slot snapshot.
    slots.with(SlotId::new(7).expect("slot 7 exists"), |slot| {
        let mut bytes = Vec::new();
        slot.databases().for_each(|(_, keys)| {
            keys.for_each(|_, value, _| {
                bytes.clear();
                value_format::encode(value, &mut bytes);
                value_format::decode(&bytes).expect("what the slot holds can be written and read");
            });
        });
    });
}

/// Records back to back, as they are and with recomputed CRCs.
pub fn log_record(input: &[u8]) {
    let lsn = Lsn(4096);
    let read = |bytes: &[u8]| {
        let mut at = 0;
        while let Ok(record) = decode_record(&bytes[at..], lsn.advance(at as u64)) {
            let checked = view_checked_record(&bytes[at..], record.lsn);
            assert_eq!((checked.header, checked.body.len()), (record.header, record.body.len()));
            at += record.bytes.len();
        }
    };
    read(input);
    let mut with_crcs = input.to_vec();
    let mut at = 0;
    // Recompute CRCs up to the first incomplete record.
    while let Some(length) = group_length(&with_crcs[at..]).filter(|length| *length >= RECORD_HEADER_SIZE) {
        let record = &mut with_crcs[at..at + length];
        let end = record.len();
        write_crc(record, 4..8, 8..end);
        at += length;
        if at == with_crcs.len() {
            finish_crcs(&mut with_crcs, lsn);
            break;
        }
    }
    read(&with_crcs);
}

/// The file of a segment: header, records, seal.
pub fn log_segment(input: &[u8]) {
    let mut input = input;
    let header =
        SegmentHeader { shard: ShardId([1; 20]), first_lsn: Lsn::ZERO, history: vec![(Epoch(1), Lsn(0))] };
    let mut bytes = header.encode(&Watermark { counter: 1, durable_lsn: Lsn(10), boot: BootId([1; 16]) });
    let header = SEGMENT_HEADER_SIZE as usize;
    // The input begins with edits to a valid header, each an offset and a byte to XOR there. The rest of the
    // input follows the header.
    for change in next_part(&mut input).as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([change[0], change[1]])) % header;
        bytes[at] ^= change[2];
    }
    bytes.extend_from_slice(input);
    let read = |bytes: &[u8]| {
        with_directory(|directory| {
            let first = bytes.get(36..44).and_then(|lsn| lsn.try_into().ok()).map_or(0, u64::from_le_bytes);
            std::fs::write(directory.join(format!("{first:020}.wal")), bytes).expect("a file can be written");
            let mut end = Lsn(first);
            // Damage may be reported as an error. But the records that are handed out must follow each other.
            let found = reader::read(directory, Lsn::ZERO, &mut |record: &RecordView<'_>| {
                assert_eq!(record.lsn, end, "records follow each other");
                end = record.end();
                Ok(())
            });
            drop(found);
        });
    };
    read(&bytes);
    write_crc(&mut bytes, 44..48, 0..44);
    write_crc(&mut bytes, 548..552, 512..548);
    write_crc(&mut bytes, 1060..1064, 1024..1060);
    let count = usize::from(u16::from_le_bytes([bytes[1536], bytes[1537]]));
    let history_end = 1538 + 16 * count;
    write_crc(&mut bytes, history_end..history_end + 4, 1536..history_end);
    read(&bytes);
    let mut end = bytes.split_off(header);
    if end.len() >= FOOTER_SIZE {
        let crc = end.len() - 4;
        write_crc(&mut end, crc..crc + 4, 0..crc);
        drop(Seal::decode(&end));
        bytes.extend_from_slice(&end);
        read(&bytes);
    }
}

fn write_chunk_crcs(chunk: &mut [u8]) {
    let end = chunk.len();
    write_crc(chunk, 88..92, CHUNK_HEADER_SIZE..end);
    write_crc(chunk, 92..96, 0..92);
}

/// Chunks of slot snapshots, as a full copy sends them. Their values have the value format.
pub fn snapshot(mut input: &[u8]) {
    let (mut plain, mut with_crcs) = (SlotSnapshotDecoder::new(), SlotSnapshotDecoder::new());
    while !input.is_empty() {
        let mut chunk = next_part(&mut input).to_vec();
        let taken = plain.push_chunk(&chunk, |_, entry| drop(value_format::decode(entry.value)));
        if chunk.len() >= CHUNK_HEADER_SIZE {
            let length = (chunk.len() - CHUNK_HEADER_SIZE) as u32;
            chunk[16..20].copy_from_slice(&length.to_le_bytes());
            write_chunk_crcs(&mut chunk);
        }
        let taken_with_crcs =
            with_crcs.push_chunk(&chunk, |_, entry| drop(value_format::decode(entry.value)));
        if taken.is_err() && taken_with_crcs.is_err() {
            return;
        }
    }
}

/// A slot snapshot file, read as by a node that starts without its snapshot index.
pub fn snapshot_file(input: &[u8]) {
    const HEADER: usize = 64;
    let mut bytes = b"HFIMAGES\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0".to_vec();
    bytes.resize(HEADER, 0);
    write_crc(&mut bytes, 60..64, 0..60);
    bytes.extend_from_slice(input);
    let mut at = HEADER;
    // Each chunk has the length in its header; the last one is cut off at the end of the input.
    while let Some(length) = bytes.get(at + 16..at + 20).and_then(|length| length.try_into().ok()) {
        let end =
            (at + CHUNK_HEADER_SIZE).saturating_add(u32::from_le_bytes(length) as usize).min(bytes.len());
        if end < at + CHUNK_HEADER_SIZE {
            break;
        }
        write_chunk_crcs(&mut bytes[at..end]);
        at = end;
    }
    with_directory(|directory| {
        std::fs::write(directory.join("000000000001.img"), &bytes).expect("a file can be written");
        let file = SlotSnapshotFile::open(directory, 1).expect("the header is valid");
        let mut rows = Vec::new();
        let scanned = file.scan(|_, row| rows.push(row));
        for row in rows {
            assert!(row.offset + row.length <= bytes.len() as u64, "a slot snapshot ends within its file");
            ChunkHeader::decode(&bytes[row.offset as usize..]).expect("a slot snapshot begins with a chunk");
        }
        drop(scanned);
    });
}

/// Records of the index of slot snapshots.
pub fn snapshot_index(mut input: &[u8]) {
    let mut rows = SlotSnapshotRows::default();
    while !input.is_empty() {
        let (key, record) = (next_part(&mut input), next_part(&mut input));
        if rows.take_group(key, record).is_none() {
            // A node would rebuild such an index.
            return;
        }
    }
    for row in rows.rows.values() {
        assert!(row.offset.checked_add(row.length).is_some(), "a slot snapshot ends somewhere");
    }
}

/// The header of a node's directory.
pub fn node_header(input: &[u8]) {
    with_directory(|directory| {
        let mut bytes = input.to_vec();
        for _ in 0..2 {
            std::fs::write(directory.join("node"), &bytes).expect("a file can be written");
            drop(DataDir::open_read_only(directory));
            write_crc(&mut bytes, 228..232, 0..228);
        }
    });
}

/// The metadata group's log, with valid records of any content.
pub fn metadata_log(mut input: &[u8]) {
    with_directory(|directory| {
        let boot = BootId([1; 16]);
        drop(LogStore::open(directory, boot).expect("a log can be begun"));
        let names = std::fs::read_dir(directory).expect("the log's directory can be read");
        let segment = names
            .flatten()
            .map(|entry| entry.path())
            .find(|path| path.extension().is_some_and(|extension| extension == "wal"));
        let segment = segment.expect("a log has a segment");
        let mut bytes = std::fs::read(&segment).expect("the segment can be read");
        let mut at = SEGMENT_HEADER_SIZE as usize;
        let mut lsn = Lsn::ZERO;
        let mut sequence = 1;
        while let Ok(record) = decode_record(&bytes[at..], lsn) {
            (at, lsn, sequence) = (at + record.bytes.len(), record.end(), record.header.sequence.0 + 1);
        }
        bytes.truncate(at);
        while !input.is_empty() {
            let record = record_of(next_part(&mut input), RecordKind::Metadata, sequence, lsn);
            (lsn, sequence) = (lsn.advance(record.len() as u64), sequence + 1);
            bytes.extend_from_slice(&record);
        }
        std::fs::write(&segment, &bytes).expect("the segment can be written");
        if let Ok(store) = LogStore::open(directory, boot) {
            drop((store.group(), store.snapshot(), store.entries(), store.vote()));
        }
    });
}
