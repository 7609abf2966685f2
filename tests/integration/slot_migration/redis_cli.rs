//! `redis-cli --cluster` moves slots and imports keys, as it does with Redis.

use std::process::Command;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, redis_cli, slot_of, text_of};
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::process::Node;
use holdfast_harness::router::Router;
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::TIMEOUT;

use super::migrations::{two_masters, wait_until_owners_agree};
use super::{CLUSTERS, OPTIONS, SUITE, sample_data};

#[test]
fn redis_cli_reshards_rebalances_and_checks_as_its_documentation_shows() {
    // The other tests leave thousands of slots at other masters. redis-cli would take minutes to rebalance
    // them.
    let cluster = ClusterUnderTest::formed(SUITE, "resharded", OPTIONS);
    cluster.wait_until_whole();
    let mut connection = connect(&cluster.addresses());
    write(&mut connection, "resharded", 0..3000);
    let (from, to) = two_masters(&cluster, 100);
    let address = cluster.nodes[0].address().to_string();
    let run = |args: &[&str]| {
        let output = redis_cli(args);
        let text = text_of(&output);
        assert!(output.status.success(), "{args:?}\n{text}\n{}", cluster.logs());
        assert!(!text.contains("[ERR]"), "{args:?}\n{text}");
        text
    };
    let (from_id, to_id) = (cluster.id(from), cluster.id(to));
    let count = |index: usize| {
        let slots = 0..16_384_u16;
        slots.filter(|&slot| slot % 64 == 0 && cluster.master_of_slot(0, slot) == index).count()
    };
    let before = count(from);
    run(&[
        "--cluster",
        "reshard",
        &address,
        "--cluster-from",
        &from_id,
        "--cluster-to",
        &to_id,
        "--cluster-slots",
        "60",
        "--cluster-yes",
    ]);
    assert!(count(from) < before, "no slot has moved");
    // Replicas show the old owner of the last slots for a moment (decision 0016).
    let check = || {
        cluster.wait_until("all nodes to agree", TIMEOUT, || {
            Some(text_of(&redis_cli(&["--cluster", "check", &address])))
                .filter(|text| text.contains("don't agree"))
        });
        run(&["--cluster", "check", &address])
    };
    check();
    run(&["--cluster", "rebalance", &address, "--cluster-threshold", "1"]);
    let text = check();
    assert!(text.contains("All 16384 slots covered"), "{text}");
    // This client asks for the slots' masters only when it connects, so connect again.
    assert_all_there(&mut connect(&cluster.addresses()), "resharded", 0..3000);
    assert!(cluster.key_served_by(from, "x").len() > 3 && slot_of("foo") == 12_182);
    cluster.assert_no_errors_logged();
}

#[test]
fn redis_cli_fixes_slots_without_an_owner_and_open_slots() {
    let cluster = CLUSTERS.lend();
    write(&mut connect(&cluster.addresses()), "fixed", 0..2000);
    let (from, to) = two_masters(&cluster, 300);
    let address = cluster.nodes[0].address().to_string();
    let fixed = |what: &str| {
        wait_until_owners_agree(&cluster);
        // redis-cli asks for a confirmation, whatever its options say.
        let command = format!("yes yes | redis-cli --cluster fix {address}");
        let output = Command::new("sh").args(["-c", &command]).output().expect("there is a shell");
        assert!(output.status.success(), "{what}\n{}\n{}", text_of(&output), cluster.logs());
        wait_until_owners_agree(&cluster);
        let output = redis_cli(&["--cluster", "check", &address]);
        let text = text_of(&output);
        assert!(output.status.success() && text.contains("All 16384 slots covered"), "{what}\n{text}");
        assert_all_there(&mut connect(&cluster.addresses()), "fixed", 0..2000);
    };
    // This slot has a key, so redis-cli gives it to the node with the key. For an empty slot it would ask for
    // an owner.
    let key = cluster.key_served_by(from, "fixed");
    assert!(cluster.ask(from, &["SET", &key, "here"]).is_ok());
    assert!(cluster.ask(from, &["CLUSTER", "DELSLOTS", &slot_of(&key).to_string()]).is_ok());
    fixed("a slot without an owner");
    assert_eq!(cluster.ask(from, &["GET", &key]).text(), "here");
    let (from_id, to_id) = (cluster.id(from), cluster.id(to));
    assert!(cluster.ask(to, &["CLUSTER", "SETSLOT", "300", "IMPORTING", &from_id]).is_ok());
    assert!(cluster.ask(from, &["CLUSTER", "SETSLOT", "300", "MIGRATING", &to_id]).is_ok());
    let nodes = cluster.ask(from, &["CLUSTER", "NODES"]).text();
    assert!(nodes.contains(&format!("[300->-{to_id}]")), "{nodes}");
    fixed("an open slot");
    assert!(!cluster.ask(from, &["CLUSTER", "NODES"]).text().contains("->-"));
}

/// Writes collections that are too large for Redis's compact encodings. Returns commands that read them.
fn write_large(source: &mut Client) -> Vec<String> {
    let numbers = |step: usize| (0..3000).step_by(step).map(|number| number.to_string()).collect::<Vec<_>>();
    let pairs: Vec<String> = numbers(1).into_iter().flat_map(|number| [number.clone(), number]).collect();
    for (command, args) in [
        ("RPUSH large:list", numbers(1)),
        ("SADD large:set", numbers(3)),
        ("HSET large:hash", pairs.clone()),
        ("ZADD large:sorted", pairs),
    ] {
        let reply = source.call_line(&format!("{command} {}", args.join(" ")));
        assert!(matches!(reply, Reply::Integer(_)), "{command}: {reply}");
    }
    let fields = format!("HMGET large:hash {}", numbers(7).join(" "));
    let others = ["LRANGE large:list 0 -1", "SORT large:set", "ZRANGE large:sorted 0 -1 WITHSCORES"];
    others.into_iter().map(str::to_owned).chain([fields]).collect()
}

#[test]
fn redis_cli_imports_keys_of_every_type_from_a_redis_server() {
    require_programs(&["redis-server"]);
    let cluster = CLUSTERS.lend();
    let redis = Node::redis_server();
    let mut source = redis.client();
    sample_data::write_all(|command| source.call_line(command));
    let large = write_large(&mut source);
    let mut router = Router::new(&cluster.ports());
    let mut differences = |replies: &str| {
        let ask = |command: &str| {
            router.call(&command.split(' ').collect::<Vec<_>>()).expect("the cluster answers")
        };
        let mut differences = sample_data::differences(replies, ask);
        // MIGRATE sends a key's time to live, so the expiry time shifts by the duration of the transfer.
        differences.retain(|line| !line.starts_with("PEXPIRETIME "));
        differences
    };
    let read_all = |source: &mut Client| {
        let large = large.iter().map(|command| format!("{command}\t{}\n", source.call_line(command).flat()));
        let large: String = large.collect();
        sample_data::read_all(|command| source.call_line(command)) + &large
    };
    let import = |options: &[&str]| {
        let (to, from) = (cluster.addresses()[0].clone(), redis.address().to_string());
        let output = redis_cli(&[&["--cluster", "import", &to, "--cluster-from", &from], options].concat());
        (output.status.success(), text_of(&output))
    };
    let (before, count) = (read_all(&mut source), source.call_line("DBSIZE"));
    let (is_done, text) = import(&["--cluster-copy"]);
    assert!(is_done, "{text}");
    assert_eq!(differences(&before), Vec::<String>::new());
    assert_eq!(source.call_line("DBSIZE"), count, "--cluster-copy leaves the keys at the source");
    let lasting = Router::new(&cluster.ports()).call(&["PEXPIRETIME", "lasting:0"]).expect("an answer");
    assert!((lasting.integer() - 4_102_444_800_000).abs() < 60_000, "{lasting}");
    // The keys are there already.
    assert!(source.call_line("SET text:0 newer").is_ok());
    for options in [&["--cluster-copy"][..], &[]] {
        let (is_done, text) = import(options);
        assert!(!is_done && text.contains("BUSYKEY"), "{text}");
    }
    assert_eq!(differences(&before), Vec::<String>::new());
    let newer = read_all(&mut source);
    let (is_done, text) = import(&["--cluster-replace"]);
    assert!(is_done, "{text}");
    assert_eq!(differences(&newer), Vec::<String>::new());
    assert_eq!(source.call_line("DBSIZE").integer(), 0, "the keys have moved");
    assert!(source.call_line("SET imported:last here").is_ok());
    let (is_done, text) = import(&[]);
    assert!(is_done, "{text}");
    assert_eq!(differences("GET imported:last\there\n"), Vec::<String>::new());
    assert_eq!(source.call_line("DBSIZE").integer(), 0);
}
