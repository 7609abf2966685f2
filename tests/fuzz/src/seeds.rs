//! The fuzzer's seed inputs. The formats' own writers make them, so they always have the current format
//! version.

use std::borrow::Cow;

use holdfast_cluster::registry::change::{Change, Expected, NodeAddress, NodeRecord};
use holdfast_ids::{
    ClusterId, Epoch, Incarnation, Lsn, NodeId, ShardId, SlotId, SlotRange, SlotSequence, Zone,
};
use holdfast_net::wire::body;
use holdfast_net::wire::log_stream::Message;
use holdfast_raft::messages::LoggedChange;
use holdfast_storage::checkpoint::slot_snapshot_format::{
    Compression, SlotSnapshotBuilder, SlotSnapshotKind, SlotSnapshotStamp,
};
use holdfast_storage::log::format::{RecordHeader, RecordKind, encode_record, finish_crcs};
use holdfast_storage::mutation::{BodyBuilder, Expiry, ListEnd, Mutation};
use holdfast_storage::types::extension_types::{self, Registration};

/// Joins parts, each with its length in front, as `checksums::next_part` reads them.
fn parts(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        let length = part.len();
        assert!(length < 0x8000, "a part's length has 15 bits");
        if length < 0x80 {
            bytes.push(length as u8);
        } else {
            bytes.extend_from_slice(&[0x80 | (length >> 8) as u8, length as u8]);
        }
        bytes.extend_from_slice(part);
    }
    bytes
}

fn bin(text: &'static str) -> Cow<'static, [u8]> {
    Cow::Borrowed(text.as_bytes())
}

/// Two inputs that build the type's sample value: one from operations, and one from items.
fn operations_and_items(registration: &Registration) -> [Vec<u8>; 2] {
    let operations = (registration.sample_operations)();
    let mut value = (registration.empty)();
    operations.iter().for_each(|operation| value.apply(operation).expect("a sample operation succeeds"));
    let items = Vec::from_iter(value.items().map(Cow::into_owned));
    [(0, operations), (1, items)].map(|(selector, steps)| {
        let steps = steps.iter().flat_map(|step| parts(&[&[&[selector], &step[..]].concat()]));
        std::iter::once(registration.info.number).chain(steps).collect()
    })
}

fn bodies() -> Vec<Vec<u8>> {
    let key = || bin("key");
    let (hash, list, set, sorted) = (|| bin("hash"), || bin("list"), || bin("set"), || bin("sorted"));
    let mutations = [
        Mutation::SetString { key: key(), value: bin("value"), expiry: Expiry::At(99) },
        Mutation::SpliceString { key: key(), offset: 3, bytes: bin("xyz") },
        Mutation::SetInteger { key: key(), value: -7 },
        Mutation::ExpireAt { key: key(), at_ms: 1 << 40 },
        Mutation::Persist { key: key() },
        Mutation::HashSet {
            key: hash(),
            pairs: [(bin("a"), bin("1")), (bin("b"), bin("2"))].into_iter().collect(),
        },
        Mutation::FieldsExpireAt { key: hash(), at_ms: 99, fields: [bin("b")].into_iter().collect() },
        Mutation::FieldsExpired { key: hash(), fields: [bin("c")].into_iter().collect() },
        Mutation::HashDelete { key: hash(), fields: [bin("a")].into_iter().collect() },
        Mutation::ListPush {
            key: list(),
            end: ListEnd::Right,
            values: [bin("a"), bin("b"), bin("c")].into_iter().collect(),
        },
        Mutation::ListSet { key: list(), index: 1, value: bin("d") },
        Mutation::ListInsert { key: list(), index: 2, value: bin("e") },
        Mutation::ListRemove { key: list(), indexes: vec![0, 2] },
        Mutation::ListRemoveEqual { key: list(), end: ListEnd::Right, count: 2, value: bin("none") },
        Mutation::ListTrim { key: list(), start: 0, length: 1 },
        Mutation::ListPop { key: list(), end: ListEnd::Left, count: 1 },
        Mutation::SetAdd { key: set(), members: [bin("1"), bin("2"), bin("x")].into_iter().collect() },
        Mutation::SetRemove { key: set(), members: [bin("1")].into_iter().collect() },
        Mutation::SortedSetAdd {
            key: sorted(),
            entries: [(1.5, bin("a")), (-0.0, bin("b"))].into_iter().collect(),
        },
        Mutation::SortedSetRemoveRange { key: sorted(), start: 0, count: 1 },
        Mutation::SortedSetRemove { key: sorted(), members: [bin("a")].into_iter().collect() },
        Mutation::Copy { from: hash(), to: bin("copy") },
        Mutation::Rename { from: set(), to: bin("renamed") },
        Mutation::FlushSlot,
    ];
    let body = |mutation: &Mutation<'_>| {
        let mut writer = BodyBuilder::default();
        writer.push(mutation);
        writer.finish().to_vec()
    };
    mutations.iter().map(body).collect()
}

fn snapshot() -> Vec<u8> {
    let mut builder = SlotSnapshotBuilder::new(Compression::None);
    builder.begin(SlotSnapshotStamp {
        kind: SlotSnapshotKind::Slot,
        shard: ShardId([1; 20]),
        slot: SlotId::new(7).expect("slot 7 exists"),
        epoch: Epoch(1),
        sequence: SlotSequence(3),
        lsn: Lsn(300),
        value_version: 1,
    });
    builder.push(b"key", None, b"\x01value");
    builder.push(b"other", Some(99), b"\x01more");
    builder.finish().1.to_vec()
}

fn changes() -> Vec<Vec<u8>> {
    let id = |n: u8| NodeId([n; 20]);
    let node = |n: u8| NodeRecord {
        id: id(n),
        address: NodeAddress {
            ip: "10.0.0.1".into(),
            hostname: String::new(),
            port: 7000,
            bus_port: 17_000,
            replica_set: None,
        },
        zone: Zone("z".into()),
        shard: ShardId([n; 20]),
        incarnation: Incarnation(1),
        no_failover: false,
    };
    let slot = |n| SlotId::new(n).expect("a slot");
    let expected = Expected { epoch: Epoch(2), master: id(2), pending: None, generation: 0 };
    let changes = [
        Change::Found { cluster: ClusterId([9; 20]), node: node(1) },
        Change::AddNode { node: node(2), epoch: Epoch(2), claims: Vec::new() },
        Change::AssignSlots { node: id(1), slots: vec![SlotRange { first: slot(0), last: slot(99) }] },
        Change::Replicate { node: id(2), master: id(1), node_is_empty: true },
        Change::ForgetNode { node: id(2), by: id(1) },
        Change::LeaveCluster { node: id(2), shard: ShardId([2; 20]), expected },
    ];
    changes.map(|change| body::encode(&LoggedChange(change)).expect("a change can be written")).to_vec()
}

/// The seed inputs for a target; just a few zeros for a target that needs none.
pub fn inputs(target: &str) -> Vec<Vec<u8>> {
    let all = |bodies: Vec<Vec<u8>>| parts(&bodies.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let texts = |texts: &[&str]| texts.iter().map(|text| text.as_bytes().to_vec()).collect();
    match target {
        "archive" => crate::archive::seeds(),
        "mutations" => {
            let bodies = bodies();
            let one_by_one = bodies.iter().map(|body| parts(&[body]));
            one_by_one.chain([all(bodies[..bodies.len() - 1].to_vec())]).collect()
        }
        "log-record" | "log-segment" => {
            let mut records = Vec::new();
            for (sequence, body) in (1..).zip(bodies().into_iter().take(3)) {
                let header = RecordHeader {
                    kind: RecordKind::Mutations,
                    flags: 0,
                    slot: SlotId::new(7).expect("slot 7 exists"),
                    epoch: Epoch(1),
                    sequence: SlotSequence(sequence),
                    wall_clock_ms: 1,
                };
                encode_record(&mut records, &header, &body);
            }
            if target == "log-segment" {
                finish_crcs(&mut records, Lsn(0));
                records.insert(0, 0);
            } else {
                finish_crcs(&mut records, Lsn(4096));
            }
            vec![records]
        }
        "image" => vec![parts(&[&snapshot()])],
        "image-file" => vec![snapshot(), [snapshot(), snapshot()].concat()],
        "bus-metadata" => vec![[vec![2], all(changes())].concat()],
        "bus-log-stream" => {
            let messages = [Message::Image { epoch: 1, bytes: snapshot() }, Message::CopyEnds { epoch: 1 }];
            messages.iter().map(|message| message.encode().expect("a message can be written")).collect()
        }
        "bus-clients" => {
            use holdfast_server::client::forwarding::messages::{Carried, Kind, Message, Start};
            let carried = Carried { start: Start::Moved(Box::default()), unread: b"PING\r\n".to_vec() };
            let carried = holdfast_net::wire::body::encode(&carried).expect("it can be written");
            let mut frame = Vec::new();
            Message { kind: Kind::Data, channel: 1, body: b"+OK\r\n" }.write(&mut frame);
            Message { kind: Kind::Return, channel: 1, body: &carried }.write(&mut frame);
            vec![frame]
        }
        "bus-slot-migration" => {
            use holdfast_net::wire::slot_migration::{Message, Record};
            let record = Record { slot: 7, sequence: 1, body: bodies().remove(0).into() };
            let messages = [
                Message::Offer { name: vec![1; 20], to: ShardId([2; 20]), slots: Vec::new(), bytes: 9 },
                Message::Image { chunk: snapshot().into() },
                Message::Records { records: vec![record] },
                Message::Near { number: 1, tokens: vec![(7, 8)] },
                Message::Refused { reason: "no".to_owned() },
            ];
            messages.iter().map(|message| message.encode().expect("a message can be written")).collect()
        }
        "resp-requests" => texts(&[
            "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n*1\r\n$4\r\nPING\r\n",
            "set key \"a \\x41 value\" 'x'\r\nPING\r\n\r\n*0\r\n*-1\r\n",
        ]),
        "redis-conf" => texts(&[
            "# a comment\nport 7000\nsave 3600 1 300 100\nmaxmemory 100mb\nappendfsync always\n",
            "bind 127.0.0.1 -::1\nrequirepass \"a \\\"b\\\" c\"\nclient-output-buffer-limit normal 0 0 0\ncluster-enabled yes\nsave \"\"\n",
        ]),
        "extension-types" => extension_types::ALL.iter().flat_map(operations_and_items).collect(),
        "json" => texts(&[crate::documents::JSON_SEED]),
        "search" => texts(&[crate::documents::SEARCH_SEED, crate::documents::HYBRID_SEED]),
        "lua" => {
            let mut rng = fastrand::Rng::with_seed(1);
            (0..50).map(|_| (0..200).map(|_| rng.u8(..)).collect()).collect()
        }
        _ => vec![vec![0; 8]],
    }
}
