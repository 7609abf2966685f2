//! The objects of an archive: names, indexes, restore points and log chunks.

use holdfast_archive::contents::{
    self, Complete, Index, LogChunk, RestorePoint, Row, SlotSnapshotObject, SlotSnapshotPart, encode_log,
};
use holdfast_archive::names::{IndexName, LogName, Object, TimelineId};
use holdfast_archive::objects::Listed;
use holdfast_archive::timeline;
use holdfast_ids::{Epoch, Lsn};
use holdfast_storage::log::format::finish_crcs;
use holdfast_storage::log::{RecordHeader, RecordKind, encode_record};

use crate::checksums::write_crc;

const LOG: LogName = LogName { epoch: Epoch(1), first: Lsn(0), end: Lsn(40), newest_ms: 9, is_open: false };

/// Reads the input as a listing, and as each kind of object.
pub fn objects(input: &[u8]) {
    let listed = |name: &str| Listed { name: name.to_owned(), bytes: 1, written_ms: None };
    for timeline in
        timeline::of_listing(&String::from_utf8_lossy(input).lines().map(listed).collect::<Vec<_>>())
    {
        assert!(timeline.chunks.iter().all(|chunk| chunk.first < chunk.end));
        assert!(timeline.chunks.is_sorted_by(|one, next| one.end <= next.first));
        if let Ok(chunks) = timeline.between(timeline.first(), timeline.end()) {
            assert!(chunks.is_sorted_by(|one, next| one.end == next.first));
        }
        timeline.spans();
    }
    let (mut sealed, body) = (input.to_vec(), input.len().saturating_sub(4));
    write_crc(&mut sealed, body..body + 4, 0..body);
    if let Ok(index) = Index::decode("", &sealed) {
        assert!(index.rows.iter().all(|row| index.row(row.slot) == Some(row)));
    }
    contents::decode::<Complete>("", &sealed).ok();
    contents::decode::<RestorePoint>("", &sealed).ok();
    if let Ok(chunk) = LogChunk::decode(&TimelineId::default(), &LOG, input) {
        assert_eq!(chunk.records().last().map(|record| record.end()), Some(LOG.end));
    }
}

/// The seed inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let id = TimelineId::default();
    let names = [
        Object::Log(LOG),
        Object::Log(LogName { first: Lsn(30), end: Lsn(90), ..LOG }),
        Object::Log(LogName { epoch: Epoch(2), first: Lsn(50), end: Lsn(70), ..LOG }),
        Object::Index(IndexName { end: Lsn(40), from: Lsn(0), epoch: Epoch(1), at_ms: 9 }),
    ];
    let row = Row {
        slot: 1,
        sequence: 2,
        raw_bytes: 3,
        parts: vec![SlotSnapshotPart { object: 0, offset: 4, bytes: 5 }],
    };
    let index = Index {
        objects: vec![SlotSnapshotObject { numbers: (1, 2, 3), bytes: 9, crc: 0 }],
        rows: vec![row],
        ..Index::default()
    };
    let (slot, sequence) = Default::default();
    let mut record = Vec::new();
    encode_record(
        &mut record,
        &RecordHeader {
            kind: RecordKind::Mutations,
            flags: 0,
            slot,
            epoch: LOG.epoch,
            sequence,
            wall_clock_ms: 9,
        },
        b"body",
    );
    finish_crcs(&mut record, LOG.first);
    vec![
        names.map(|object| id.name(object)).join("\n").into_bytes(),
        contents::encode("", &index),
        contents::encode("", &Complete { shards: vec![([1; 20], Some(2))], ..Complete::default() }),
        contents::encode("", &RestorePoint { at_ms: 1, shards: vec![([1; 20], 2, 3)], backup: None }),
        encode_log(id.shard, &LOG, Vec::new(), &record),
    ]
}
