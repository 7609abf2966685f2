//! Values of every type are written, and nine of ten are deleted again. The remaining values must not pin the
//! memory of the deleted ones, on a master or on a replica.

use std::ops::Range;
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_storage::types::Type;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;

const MIB: u64 = 1 << 20;

/// One way to store items in values of a type. Its Lua code sees these variables:
///
/// * `i`, the item's number, and `value`, a text of the item's size that no other item has;
/// * `own`, a key for this item alone; `all`, a key for all items; `tenth`, a key for every tenth item;
/// * `short(before)`, which returns `value` in pieces that fit a packed collection, each after `before(n)`.
#[derive(Clone, Copy)]
struct Shape {
    name: &'static str,
    write: &'static str,
    remove: &'static str,
}

/// The shapes of a type. A new type must be added here.
fn shapes_of(kind: Type) -> Vec<Shape> {
    let shape = |name, write, remove| Shape { name, write, remove };
    let small = |name, write| shape(name, write, "call('DEL', own)");
    match kind {
        Type::String => vec![small("strings", "call('SET', own, value, 'EX', 86400)")],
        Type::Hash => vec![
            small("packed-hashes", "call('HSET', own, short(tostring))"),
            small("small-hashes", "call('HSET', own, 'user', 7, 'data', value)"),
            small(
                "indexed-hashes",
                "call('HSET', own, 'number', i, 'tag', value, 'text', value:sub(1, 200))",
            ),
            shape("large-hash", "call('HSET', all, i, value)", "call('HDEL', all, i)"),
            shape(
                "fields",
                "call('HSETEX', all, 'EX', 86400, 'FIELDS', 1, i, value)",
                "call('HDEL', all, i)",
            ),
        ],
        Type::List => vec![
            small("small-lists", "call('RPUSH', own, value)"),
            shape("large-lists", "call('RPUSH', tenth, value)", "call('LPOP', tenth)"),
        ],
        Type::Set => vec![
            small("packed-sets", "call('SADD', own, short())"),
            shape("large-set", "call('SADD', all, value)", "call('SREM', all, value)"),
        ],
        Type::SortedSet => vec![
            small("packed-sorted-sets", "call('ZADD', own, short(tostring))"),
            shape("large-sorted-set", "call('ZADD', all, i, value)", "call('ZREM', all, value)"),
        ],
        Type::Stream => vec![
            small(
                "small-streams",
                "call('XADD', own, '*', 'data', value) call('XGROUP', 'CREATE', own, 'g', 0)",
            ),
            shape(
                "large-streams",
                "call('XADD', tenth, (i + 1) .. '-0', 'data', value)",
                "call('XTRIM', tenth, 'MINID', i + 2)",
            ),
        ],
        Type::Extension(info) => match info.folder {
            // With this error rate, a filter takes about one byte for each element of its capacity.
            "bloom" => vec![small(
                "bloom-filters",
                "call('BF.INSERT', own, 'ERROR', 0.05, 'CAPACITY', #value, 'ITEMS', i)",
            )],
            other => panic!("add a shape for the type in types/{other}"),
        },
        Type::Json => vec![
            small("small-documents", r#"call('JSON.SET', own, '$', '{"data":"' .. value .. '"}')"#),
            shape(
                "large-documents",
                r#"call('JSON.SET', tenth, '$', '{}', 'NX') call('JSON.SET', tenth, '$.m' .. i, '"' .. value .. '"')"#,
                "call('JSON.DEL', tenth, '$.m' .. i)",
            ),
        ],
    }
}

fn all_shapes() -> Vec<Shape> {
    Type::all().flat_map(shapes_of).collect()
}

/// The items of one size, which are written in each of the shapes.
struct Round {
    number: usize,
    shapes: Vec<Shape>,
    item_bytes: usize,
    count: usize,
}

impl Round {
    /// The number of items that one script handles in all shapes together, roughly.
    const SCRIPT_ITEMS: usize = 400;

    /// Writes items until the data take `bytes`.
    fn fill(client: &mut Client, number: usize, shapes: &[Shape], item_bytes: usize, bytes: u64) -> Self {
        let mut round = Self { number, shapes: shapes.to_vec(), item_bytes, count: 0 };
        while client.info::<u64>("used_memory") < bytes {
            let items = round.count..round.count + Self::SCRIPT_ITEMS / shapes.len();
            round.count = items.end;
            round.run(client, items, "true", |shape| shape.write);
        }
        round
    }

    /// Removes the items that meet a condition in Lua.
    fn remove(&self, client: &mut Client, condition: &str) {
        let step = Self::SCRIPT_ITEMS / self.shapes.len();
        for first in (0..self.count).step_by(step) {
            self.run(client, first..first + step, condition, |shape| shape.remove);
        }
    }

    fn run(&self, client: &mut Client, items: Range<usize>, condition: &str, code: fn(&Shape) -> &str) {
        let of_shape = |shape: &Shape| {
            format!(
                "do local all = '{}:' .. ARGV[1] local own, tenth = all .. ':' .. i, all .. '/' .. i % 10 {} end ",
                shape.name,
                code(shape)
            )
        };
        let script = format!(
            "local call, padding, value = redis.call, string.rep('x', ARGV[2] - 9)
            local function short(before)
                local pieces = {{}}
                for n = 1, #value / 60 do
                    pieces[#pieces + 1] = before and before(n)
                    pieces[#pieces + 1] = n .. value:sub(1, 58)
                end
                return unpack(pieces)
            end
            for i = tonumber(ARGV[3]), ARGV[4] - 1 do
                if {condition} then value = string.format('%09d', i) .. padding {} end
            end",
            String::from_iter(self.shapes.iter().map(of_shape))
        );
        let arguments = [self.number, self.item_bytes, items.start, items.end].map(|it| it.to_string());
        let command = [&["EVAL".to_owned(), script, "0".to_owned()][..], &arguments].concat();
        assert_eq!(client.call(&command), Reply::Null);
    }
}

const NINE_OF_TEN: &str = "i % 10 > 0";
const CREATE_INDEX: &str = "FT.CREATE index PREFIX 1 indexed-hashes: SCHEMA number NUMERIC tag TAG text TEXT";

fn matches_in_index(client: &mut Client) -> i64 {
    client.call(&["FT.SEARCH", "index", "@number:[0 +inf]", "LIMIT", "0", "0"]).array()[0].integer()
}

#[test]
fn a_master_and_its_replica_give_back_the_memory_that_values_of_any_type_pin() {
    let options = ["--activedefrag", "no"];
    let set = ReplicaSet::formed_with_witness(crate::suite("defragmentation"), "short", &options);
    let (mut client, members) = (set.client(set.wait_until_settled()), &set.nodes[..2]);
    client.run_all(&[CREATE_INDEX]);
    let empty_kib = Vec::from_iter(members.iter().map(Node::resident_kib));
    let round = Round::fill(&mut client, 0, &all_shapes(), 2000, 150 * MIB);
    round.remove(&mut client, NINE_OF_TEN);
    let digest = set.digest(0);
    for (node, empty_kib) in members.iter().zip(empty_kib) {
        assert_eq!(node.say("MEMORY PURGE"), "OK");
        let pinned_kib = node.resident_kib() - empty_kib;
        assert!(pinned_kib > 120_000, "15 MB of data pin only {pinned_kib} KiB, so this tests nothing");
        assert_eq!(node.say("CONFIG SET activedefrag yes"), "OK");
        wait_for("the memory to be given back", TIMEOUT, || {
            let left_kib = node.resident_kib().saturating_sub(empty_kib);
            (left_kib > pinned_kib / 3 * 2).then(|| format!("{left_kib} of {pinned_kib} KiB are left"))
        });
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        assert!(!status.contains("THP_enabled:\t1"), "new huge pages would take the memory back");
    }
    assert_eq!([set.digest(0), set.digest(1)], [digest.as_str(); 2]);
    assert_eq!(matches_in_index(&mut client), round.count.div_ceil(10) as i64);
}

/// Each shape in turn goes through all sizes, and then all shapes do so together. `HOLDFAST_TEST_SECONDS`
/// sets the least duration: on a slow machine, the test continues until every shape has had its turn.
/// `HOLDFAST_TEST_KINDS` chooses shapes by name.
#[test]
#[ignore = "it takes half an hour: .ci/stress runs it"]
fn drifting_sizes_keep_every_member_of_a_replica_set_within_the_margin() {
    const MAXMEMORY: u64 = 128 * MIB;
    const ITEM_BYTES: [usize; 7] = [600, 850, 1200, 1700, 2400, 3400, 4800];
    /// Sizes drift slowly in a real application, so the nodes get some time between two sizes.
    const REST: Duration = Duration::from_secs(5);
    let end = Instant::now() + Duration::from_secs(setting("HOLDFAST_TEST_SECONDS").unwrap_or(30 * 60));
    let mut shapes = all_shapes();
    if let Ok(names) = std::env::var("HOLDFAST_TEST_KINDS") {
        shapes.retain(|shape| names.split(',').any(|name| name == shape.name));
    }
    let options = ["--maxmemory", &MAXMEMORY.to_string()];
    let set = ReplicaSet::formed(crate::suite("defragmentation"), "drifting", &options);
    let mut client = set.client(set.wait_until_settled());
    client.run_all(&[CREATE_INDEX]);
    let turns = shapes.chunks(1).chain([&shapes[..]]).cycle();
    let rounds_min = (shapes.len() + 1) * ITEM_BYTES.len();
    let mut rounds = std::collections::VecDeque::new();
    for (number, (shapes, item_bytes)) in turns.flat_map(|it| ITEM_BYTES.map(|bytes| (it, bytes))).enumerate()
    {
        let round = Round::fill(&mut client, number, shapes, item_bytes, MAXMEMORY / 10 * 9);
        round.remove(&mut client, NINE_OF_TEN);
        rounds.push_back(round);
        if rounds.len() > ITEM_BYTES.len() {
            rounds.pop_front().unwrap().remove(&mut client, "i % 10 == 0");
        }
        std::thread::sleep(REST);
        let name = if let [only] = shapes { only.name } else { "all shapes" };
        let peaks_mib = Vec::from_iter(set.nodes.iter().map(|node| node.take_peak_kib() >> 10));
        let steps_us = (0..3).map(|member| set.client(member).info::<u64>("active_defrag_step_max_usec"));
        println!(
            "{name}, {item_bytes} bytes: peaks {peaks_mib:?} MiB, longest steps {:?} µs",
            Vec::from_iter(steps_us)
        );
        assert!(peaks_mib.iter().all(|peak| peak * MIB <= 2 * MAXMEMORY + 128 * MIB));
        if Instant::now() >= end && number + 1 >= rounds_min {
            break;
        }
    }
    set.assert_equal_digests();
}

/// The comments in `storage/src/platform/heap.rs` say what each option prevents.
#[test]
fn a_node_sets_the_options_of_its_allocator() {
    let report = Node::temporary(BINARY, &[]).client().call(&["MEMORY", "MALLOC-STATS"]).text();
    let options = [("allow_thp", 1), ("purge_delay", 50), ("arena_purge_mult", 1), ("page_max_reclaim", 64)];
    for (name, value) in options {
        assert!(report.contains(&format!("option '{name}': {value} ")), "{name} is not {value}: {report}");
    }
}
