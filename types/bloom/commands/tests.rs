//! Tests of the Bloom filter commands. tests/integration/extension_types.rs tests how filters are stored and
//! moved.

use holdfast_protocol::resp::Protocol;
use holdfast_test_support::frame::Frame;

use crate::testing::CommandTester;

/// Runs the dialogue, and checks that the log alone gives the same filter at the key `f`.
fn check(dialogue: &str) -> CommandTester {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run_dialogue(dialogue);
    let before = tester.run("DUMP f");
    let mut tester = tester.restarted();
    assert_eq!(tester.run("DUMP f"), before);
    tester
}

#[test]
fn items_are_added_once_and_a_full_filter_gets_another_layer() {
    let mut tester = check(
        "BF.EXISTS f a => 0
        BF.MEXISTS f a b => [0 0]
        BF.CARD f => 0
        BF.RESERVE f 0.001 2 EXPANSION 3 => OK
        BF.ADD f a => 1
        BF.ADD f a => 0
        BF.MADD f a b b c '' => [0 1 0 1 1]
        BF.INSERT f CAPACITY 7 ITEMS c ITEMS => [0 1]
        BF.MEXISTS f a b c '' d => [1 1 1 1 0]
        BF.CARD f => 5
        BF.INFO f capacity => [8]
        BF.INFO f FILTERS => [2]
        BF.INFO f EXPANSION => [3]
        TYPE f => MBbloom--
        BF.ADD default a => 1
        BF.INFO default CAPACITY => [100]
        BF.INFO default EXPANSION => [2]",
    );
    assert_eq!(
        tester.run("BF.DEBUG f").to_short_text(),
        "[size:5 bytes:12 bits:96 hashes:12 hashwidth:128 capacity:2 size:2 ratio:3.750e-4 \
         bytes:26 bits:208 hashes:13 hashwidth:128 capacity:6 size:3 ratio:1.250e-4]"
    );
    tester.assert_logs_nothing(&["BF.ADD f a", "BF.MADD f a b", "BF.INSERT f ITEMS c", "BF.SCANDUMP f 0"]);
}

#[test]
fn a_filter_that_does_not_scale_refuses_only_the_items_that_do_not_fit() {
    check(
        "BF.INSERT f CAPACITY 2 NONSCALING ITEMS a b c c a => [1 1 ERR non scaling filter is full ERR non scaling filter is full 0]
        BF.ADD f c => ERR non scaling filter is full
        BF.ADD f b => 0
        BF.INFO f EXPANSION => [nil]
        BF.RESERVE g 0.1 5 EXPANSION 0 => OK
        BF.INFO g EXPANSION => [nil]",
    );
}

#[test]
fn bad_arguments_are_refused_before_a_filter_is_created() {
    let mut tester = check(
        "BF.RESERVE f x 10 => ERR bad error rate
        BF.RESERVE f 1 10 => ERR error rate must be in the range [1e-20, 1)
        BF.RESERVE f 0 10 => ERR error rate must be in the range [1e-20, 1)
        BF.RESERVE f 0.1 x => ERR bad capacity
        BF.RESERVE f 0.1 0 => ERR capacity must be in the range [1, 1073741824]
        BF.RESERVE f 0.1 10 EXPANSION 32769 => ERR expansion must be in the range [0, 32768]
        BF.RESERVE f 0.1 10 EXPANSION => ERR syntax error
        BF.RESERVE f 0.1 10 OTHER => ERR syntax error
        BF.RESERVE f 0.1 10 NONSCALING EXPANSION 2 => Nonscaling filters cannot expand
        BF.RESERVE f 0.01 1000000000 => ERR the filter would exceed 512 MiB: choose a lower capacity or a higher error rate
        BF.INSERT f NOCREATE ITEMS a => ERR not found
        BF.INSERT f NOCREATE ERROR 0.1 ITEMS a => ERR NOCREATE cannot be combined with CAPACITY or ERROR
        BF.INSERT f NONSCALING ITEMS => ERR wrong number of arguments for 'bf.insert' command
        BF.INSERT f CAPACITY 5 => ERR wrong number of arguments for 'bf.insert' command
        BF.INFO f => ERR not found
        BF.SCANDUMP f 0 => ERR not found
        EXISTS f => 0
        BF.ADD f a => 1
        BF.RESERVE f 0.1 10 => ERR item exists
        BF.INFO f OTHER => Invalid information value
        BF.SCANDUMP f -1 => ERR the iterator must be an integer that is not negative
        SET s text => OK",
    );
    for command in ["ADD s a", "EXISTS s a", "CARD s", "RESERVE s 0.1 1", "INFO s", "LOADCHUNK s 1 x"] {
        assert!(tester.run(&format!("BF.{command}")).to_short_text().starts_with("WRONGTYPE"), "{command}");
    }
    let too_many = tester.run(&format!("BF.MADD f{}", " x".repeat((1 << 20) + 1)));
    assert!(too_many.to_short_text().starts_with("ERR one command may add at most"));
}

#[test]
fn a_filter_with_many_layers_takes_fewer_items_in_one_command() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    let items = String::from_iter((0..1024).map(|item| format!(" {item}")));
    tester.run(&format!("BF.INSERT f CAPACITY 1 EXPANSION 1 ITEMS{items}"));
    tester.run_dialogue("BF.INFO f FILTERS => [1024]");
    let refusal = tester.run(&format!("BF.MEXISTS f{}", " 1023".repeat(100_000))).to_short_text();
    let numbers = Vec::from_iter(refusal.split(' ').filter_map(|word| word.parse::<usize>().ok()));
    let [hash_functions, items_max] = numbers[..] else { panic!("{refusal}") };
    assert!(hash_functions > 7 * 1024 && items_max == (1 << 28) / hash_functions, "{refusal}");
    // The last item is in the layer that a lookup reads first, so the test is quick.
    let most = " 1023".repeat(items_max);
    for command in ["BF.MEXISTS f", "BF.MADD f", "BF.INSERT f ITEMS"] {
        assert!(tester.run(&format!("{command}{most}")).to_short_text().starts_with('['), "{command}");
        assert_eq!(tester.run(&format!("{command}{most} 1023")).to_short_text(), refusal);
    }
}

#[test]
fn resp3_gets_booleans_and_maps() {
    let mut tester = CommandTester::new(Protocol::Resp3);
    tester.run_dialogue(
        "BF.MADD f a a => [true false]
        BF.EXISTS f a => true
        BF.INFO f ITEMS => [Number of items inserted 1]",
    );
}

#[test]
fn the_log_of_an_add_depends_neither_on_the_filter_nor_on_the_length_of_the_item() {
    let mut tester = CommandTester::new(Protocol::Resp2);
    let mut logged_bytes = |command: &str| {
        let start = tester.log_end();
        tester.run(command);
        tester.log_end().since(start)
    };
    assert!(logged_bytes("BF.RESERVE s 0.01 10") < 120 && logged_bytes("BF.RESERVE l 0.01 100000000") < 120);
    let small = logged_bytes("BF.ADD s a");
    assert!((16..100).contains(&small), "{small}");
    assert_eq!(logged_bytes(&format!("BF.ADD l {}", "x".repeat(10_000))), small);
    assert_eq!(logged_bytes("BF.MADD l a b c"), small + 2 * 16);
}

/// The arguments of BF.LOADCHUNK for each chunk of the filter `f`, to load it at the key `copy`.
fn loads(tester: &mut CommandTester) -> Vec<Vec<Vec<u8>>> {
    let (mut loads, mut iterator) = (Vec::new(), b"0".to_vec());
    loop {
        let reply = tester.encoded(&[b"BF.SCANDUMP".into(), b"f".into(), iterator]);
        let Ok(Frame::Aggregate(_, reply)) = Frame::read(&mut &reply[..]) else { panic!("no array") };
        let [Frame::Line(_, next), Frame::Blob(_, bytes)] = &reply[..] else { panic!("no chunk") };
        if next == "0" {
            return loads;
        }
        iterator = next.clone().into_bytes();
        loads.push(vec![b"BF.LOADCHUNK".into(), b"copy".into(), iterator.clone(), bytes.clone()]);
    }
}

#[test]
fn chunks_are_loaded_only_in_their_order_and_the_filter_answers_only_when_all_have_arrived() {
    let mut tester = check("BF.INSERT f CAPACITY 2000000 ITEMS a b => [1 1]");
    let loads = loads(&mut tester);
    assert_eq!(loads.len(), 4);
    assert!(
        tester.run("BF.LOADCHUNK copy 1 not-a-header").to_short_text().starts_with("ERR received bad data")
    );
    for (index, load) in loads.iter().enumerate() {
        for (_, other) in loads.iter().enumerate().filter(|(other, _)| *other != index) {
            assert!(tester.call(other).to_short_text().starts_with("ERR received bad data"));
        }
        for command in ["BF.EXISTS copy a", "BF.ADD copy a"].into_iter().filter(|_| index > 0) {
            assert!(
                tester.run(command).to_short_text().starts_with("ERR the filter is not completely loaded")
            );
        }
        assert_eq!(tester.call(load).to_short_text(), "OK");
        tester = tester.restarted();
    }
    assert_eq!(tester.run("DUMP copy"), tester.run("DUMP f"));
    tester.run_dialogue("BF.MADD copy a b c => [0 0 1]");
}
