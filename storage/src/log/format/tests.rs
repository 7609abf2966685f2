//! Tests of the log's format.

use holdfast_ids::{BootId, Epoch, Lsn, ShardId, SlotId, SlotSequence};
use holdfast_test_support::samples;

use super::header::{HISTORY_AT, WATERMARK_SIZE};
use super::*;

fn header() -> RecordHeader {
    RecordHeader {
        kind: RecordKind::Mutations,
        flags: MORE_FOLLOWS,
        slot: SlotId::new(12182).unwrap(),
        epoch: Epoch(3),
        sequence: SlotSequence(7),
        wall_clock_ms: 1_700_000_000_000,
    }
}

#[test]
fn a_record_is_decoded_as_encoded_and_only_at_its_own_lsn() {
    let mut bytes = Vec::new();
    encode_record(&mut bytes, &header(), b"body");
    finish_crcs(&mut bytes, Lsn(1000));
    let record = decode_record(&bytes, Lsn(1000)).unwrap();
    assert_eq!((record.header, record.body, record.end()), (header(), &b"body"[..], Lsn(1040)));
    assert!(matches!(decode_record(&bytes, Lsn(1001)), Err(RecordFault::Crc { .. })));
}

#[test]
fn a_record_has_the_bytes_of_version_1() {
    let mut bytes = Vec::new();
    encode_record(&mut bytes, &header(), b"");
    finish_crcs(&mut bytes, Lsn(0));
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(&hex[..8], "24000000");
    assert_eq!(&hex[16..], "0101962f030000000000000007000000000000000068e5cf8b010000");
}

#[test]
fn every_flipped_bit_is_detected() {
    let mut bytes = Vec::new();
    encode_record(&mut bytes, &header(), b"some body");
    finish_crcs(&mut bytes, Lsn(5));
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode_record(&damaged, Lsn(5)).is_err(), "bit {bit}");
    }
    for cut in 0..bytes.len() {
        assert!(decode_record(&bytes[..cut], Lsn(5)).is_err(), "cut at {cut}");
    }
}

#[test]
fn a_header_is_decoded_as_encoded_and_damage_is_detected() {
    let segment = SegmentHeader {
        shard: ShardId([7; 20]),
        first_lsn: Lsn(99),
        history: vec![(Epoch(1), Lsn(0)), (Epoch(4), Lsn(50))],
    };
    let watermark = Watermark { counter: 1, durable_lsn: Lsn(99), boot: BootId([3; 16]) };
    let mut block = segment.encode(&watermark);
    assert_eq!(SegmentHeader::decode(&block).unwrap(), (segment.clone(), watermark));
    let newer = Watermark { counter: 2, durable_lsn: Lsn(120), boot: BootId([3; 16]) };
    let at = newer.offset() as usize;
    block[at..at + WATERMARK_SIZE].copy_from_slice(&newer.encode());
    assert_eq!(SegmentHeader::decode(&block).unwrap().1, newer);
    for byte in [9, 20, 40, HISTORY_AT + 3] {
        let mut damaged = block.clone();
        damaged[byte] ^= 0x10;
        assert!(SegmentHeader::decode(&damaged).is_err(), "byte {byte}");
    }
    let mut torn = block.clone();
    torn[at + 5] ^= 0x10;
    assert_eq!(
        SegmentHeader::decode(&torn).unwrap().1,
        watermark,
        "the watermark before the torn one is valid"
    );
    torn[watermark.offset() as usize + 5] ^= 0x10;
    assert!(SegmentHeader::decode(&torn).is_err(), "no write tears both watermarks");
}

fn whole(records: &RecordOffsets, end_lsn: Lsn, at: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    Seal::encode(records, end_lsn, at, &mut SealBuffers::allocate(), &mut || (), &mut |piece| {
        bytes.extend_from_slice(piece);
        Ok::<(), ()>(())
    })
    .unwrap();
    bytes
}

#[test]
fn a_seal_of_many_records_lists_them_by_slot_in_order() {
    // Some runs have few slots with many records, some have many slots with few: the index treats them
    // differently.
    for slots in [1, 3, 40, 16384] {
        let mut rng = fastrand::Rng::with_seed(slots.into());
        let records: Vec<(u16, u32)> =
            (0..150_000).map(|n| (rng.u16(..slots).min(rng.u16(..slots)), 4096 + 50 * n)).collect();
        let mut index = std::collections::BTreeMap::<u16, Vec<u32>>::new();
        for &(slot, offset) in &records {
            index.entry(slot).or_default().push(offset);
        }
        let bytes = whole(&records.iter().copied().collect(), Lsn(9), 10_000_000);
        let seal = Seal::decode(&bytes).unwrap();
        assert_eq!(seal.records, 150_000);
        assert_eq!(seal.index, index.into_iter().collect::<Vec<_>>(), "{slots} slots");
    }
}

#[test]
fn a_seal_is_decoded_as_encoded() {
    let seal = Seal { end_lsn: Lsn(500), records: 3, index: vec![(1, vec![4096, 4200]), (9, vec![4150])] };
    let records = RecordOffsets::from_iter([(1, 4096), (9, 4150), (1, 4200)]);
    let bytes = whole(&records, Lsn(500), 4300);
    assert_eq!(
        Seal::locate(&bytes[bytes.len() - FOOTER_SIZE..]),
        Some((4300, (bytes.len() - FOOTER_SIZE) as u32))
    );
    assert_eq!(Seal::decode(&bytes), Some(seal));
    for byte in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[byte] ^= 1;
        assert_eq!(Seal::decode(&damaged), None, "byte {byte}");
    }
}

#[test]
fn segments_have_the_bytes_of_the_samples() {
    let segment = SegmentHeader {
        shard: ShardId([7; 20]),
        first_lsn: Lsn(99),
        history: vec![(Epoch(1), Lsn(0)), (Epoch(4), Lsn(50))],
    };
    let watermark = Watermark { counter: 1, durable_lsn: Lsn(99), boot: BootId([3; 16]) };
    let newer = Watermark { counter: 2, durable_lsn: Lsn(120), boot: BootId([3; 16]) };
    let mut record = Vec::new();
    encode_record(&mut record, &header(), b"body");
    finish_crcs(&mut record, Lsn(1000));
    let seal = whole(&RecordOffsets::from_iter([(1, 4096), (9, 4150), (1, 4200)]), Lsn(500), 4300);
    let written = [
        ("header block", segment.encode(&watermark)),
        ("next mark", newer.encode()),
        ("record at LSN 1000", record),
        ("index and footer", seal),
    ];
    samples::check("log-segment", &written.map(|(name, bytes)| (name.to_owned(), bytes)));
    assert_eq!((watermark.offset(), newer.offset()), (512, 1024), "watermarks go to the sectors in turn");
}
