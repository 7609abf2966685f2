//! How indexes follow large keys, small updates, new fields and restarts.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use super::{SUITE, check, wait_for_search};
use crate::atomicity::WORKERS;

/// A text of this size that is quick to index.
fn text_of(mib: usize) -> String {
    "x".repeat(mib << 20) + " tea"
}

#[test]
fn a_key_that_is_too_large_is_a_failure_and_other_keys_are_found() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    check(
        &mut client,
        "FT.CREATE before SCHEMA body TEXT\nHSET small body tea => 1\nFT.INFO before => num_docs 1",
    );
    client.call(&["HSET", "large", "body", &text_of(9)]);
    let dialogue = "
        FT.CREATE after SCHEMA body TEXT
        FT.SEARCH before tea NOCONTENT => = 1 small
        FT.SEARCH after tea NOCONTENT => = 1 small
        FT.INFO before => hash_indexing_failures 1
        FT.INFO after => the key is too large
        HSET large body tea => 0
        FT.SEARCH before tea LIMIT 0 0 => = 2";
    check(&mut client, dialogue);
}

#[test]
fn the_name_of_a_key_and_the_number_of_its_values_count_towards_its_limit() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let dialogue = "
        FT.CREATE first SCHEMA tags TAG
        FT.CREATE second SCHEMA tags TAG
        FT.CREATE documents ON JSON SCHEMA $.numbers NUMERIC $.tags TAG SEPARATOR ;
        FT.INFO documents => num_docs 0";
    check(&mut client, dialogue);
    client.call(&["HSET", &text_of(5), "tags", "tea"]);
    check(&mut client, "FT.SEARCH first * LIMIT 0 0 => = 1\nFT.SEARCH second * LIMIT 0 0 => = 0");
    client.call(&["HSET", "list", "tags", &"a,".repeat(500_000)]);
    check(&mut client, "FT.SEARCH first * LIMIT 0 0 => = 1");
    client.call(&["JSON.SET", "array", "$", &format!(r#"{{"numbers":[{}1]}}"#, "1,".repeat(500_000))]);
    client.call(&["JSON.SET", "string", "$", &format!(r#"{{"tags":"{}"}}"#, "a;".repeat(500_000))]);
    check(&mut client, "FT.INFO documents => hash_indexing_failures 2");
}

#[test]
fn older_indexes_use_the_limit_of_a_key_first_whenever_they_are_built() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    // A numeric field rejects the text at once, but uses its part of the limit like any other field.
    check(&mut node.client(), "FT.CREATE old SCHEMA body NUMERIC\nFT.CREATE middle SCHEMA body NUMERIC");
    check(&mut node.client(), "FT.CREATE new SCHEMA body TEXT\nFT.INFO new => num_docs 0");
    node.client().call(&["HSET", "key", "body", &text_of(3)]);
    let is_missing = |index| format!("FT.INFO {index} => older indexes\nFT.SEARCH {index} tea => = 0");
    check(&mut node.client(), &format!("{}\nFT.CREATE late SCHEMA body TEXT", is_missing("new")));
    check(&mut node.client(), &is_missing("late"));
    node.kill();
    node.start();
    check(&mut node.client(), &is_missing("new"));
    check(&mut node.client(), "FT.ALTER old SCHEMA ADD kind TAG\nFT.SEARCH new tea NOCONTENT => = 1 key");
    check(&mut node.client(), &format!("{}\nFT.INFO old => older indexes", is_missing("late")));
}

#[test]
fn a_large_key_causes_no_build_when_an_index_of_other_keys_is_dropped() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let dialogue = "
        FT.CREATE other PREFIX 1 other SCHEMA body TEXT
        FT.CREATE old PREFIX 1 k SCHEMA body NUMERIC
        FT.CREATE new PREFIX 1 key SCHEMA body TEXT
        FT.INFO new => num_docs 0";
    check(&mut client, dialogue);
    client.call(&["HSET", "key", "body", &text_of(5)]);
    // A build would count the key only once.
    let dialogue = "
        HINCRBY key views 1 => 1
        FT.DROPINDEX other
        FT.INFO new => hash_indexing_failures 2
        FT.DROPINDEX old
        FT.INFO new => num_docs 1";
    check(&mut client, dialogue);
}

#[test]
fn a_long_text_is_found_although_memory_is_too_short_for_its_words() {
    let node = Node::temporary(SUITE.binary, &["--maxmemory", "8mb"]);
    let mut client = node.client();
    check(&mut client, "FT.CREATE index SCHEMA body TEXT NOSTEM\nHSET small body w7 => 1");
    client.call(&["HSET", "large", "body", &String::from_iter((0..90_000).map(|it| format!("w{it} ")))]);
    let dialogue = "
        FT.INFO index => num_terms 1 num_records
        HINCRBY large views 1 => 1
        FT.SEARCH index w7 LIMIT 0 0 => = 2
        FT.SEARCH index w8999* NOCONTENT => = 1 large
        FT.SEARCH index -w8 NOCONTENT => = 1 small
        DEL large => 1
        FT.SEARCH index w7 NOCONTENT => = 1 small";
    check(&mut client, dialogue);
}

#[test]
fn the_words_of_a_long_text_do_not_take_the_memory_that_a_build_needs_for_later_keys() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    // The fields make each small key take about 10 KB in the index.
    let fields = String::from_iter((0..255).map(|field| format!(" f{field} TAG")));
    check(&mut client, &format!("FT.CREATE index SCHEMA body TEXT NOSTEM{fields}"));
    // This key is in slot 0, so a build reads it first.
    client.call(&["HSET", "{06S}long", "body", &String::from_iter((0..70_000).map(|it| format!("w{it} ")))]);
    check(&mut client, "EVAL for·i=1,4700·do·redis.call('HSET',i,'body','w7')·end·return·1 0 => = 1");
    node.kill();
    node.add_options(&["--maxmemory", "16mb"]);
    node.start();
    check(&mut node.client(), "FT.SEARCH index w7 LIMIT 0 0 => = 4701");
}

#[test]
fn the_words_of_a_long_text_do_not_take_the_memory_that_the_build_of_another_index_needs() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    // The fields make each small key take about 10 KB in the index.
    let fields = String::from_iter((0..255).map(|field| format!(" f{field} TAG")));
    check(&mut client, &format!("FT.CREATE index PREFIX 2 key {{06S}}key SCHEMA body TEXT NOSTEM{fields}"));
    check(&mut client, "FT.CREATE logs PREFIX 1 {06S}log SCHEMA body TEXT NOSTEM");
    // These keys are in slot 0, so a build reads them first.
    for (key, words) in [("{06S}key", 15_000), ("{06S}log", 70_000)] {
        client.call(&["HSET", key, "body", &String::from_iter((0..words).map(|it| format!("w{it} ")))]);
    }
    check(&mut client, "EVAL for·i=1,4500·do·redis.call('HSET','key'..i,'body','w7')·end·return·1 0 => = 1");
    node.kill();
    node.add_options(&["--maxmemory", "16mb"]);
    node.start();
    check(&mut node.client(), "FT.SEARCH index w7 LIMIT 0 0 => = 4501");
    check(&mut node.client(), "FT.SEARCH logs w7 LIMIT 0 0 => = 1");
}

#[test]
fn one_text_under_many_indexes_disables_none_of_them() {
    let node = Node::temporary(SUITE.binary, &["--maxmemory", "16mb"]);
    let mut client = node.client();
    (0..100).for_each(|index| check(&mut client, &format!("FT.CREATE {index} SCHEMA body TEXT NOSTEM")));
    let text = String::from_iter((0..8000).map(|it| format!("w{it} ")));
    assert_eq!(client.call(&["HSET", "key", "body", &text]).flat(), "1");
    (0..100).for_each(|index| check(&mut client, &format!("FT.SEARCH {index} w7 NOCONTENT => = 1 key")));
}

/// Runs a script whose 1,200 small keys do not fit into all of the indexes 0 to 7. The script calls
/// `after_write` after each key. Returns the node, and an index that does not fit.
fn overfilled_by_script(after_write: &str) -> (Node, usize) {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let limit = client.info::<u64>("used_memory") + (2 << 20);
    check(&mut client, &format!("CONFIG SET maxmemory {limit}"));
    let fields = String::from_iter((0..256).map(|field| format!(" f{field} TAG NOINDEX")));
    for index in 0..8 {
        check(&mut client, &format!("FT.CREATE {index} SCHEMA{fields}\nFT.INFO {index} => num_docs 0"));
    }
    let script = format!("for·i=1,1200·do·redis.call('HSET',i,'f0','tea')·{after_write}·end·return·1");
    check(&mut client, &format!("EVAL {script} 0 => = 1"));
    wait_until("the builds to end", || client.info::<u64>("search_indexes_building") == 0);
    assert!(client.info::<u64>("search_used_memory_indexes") < 2 * limit + (32 << 20));
    let answers = Vec::from_iter((0..8).map(|index| client.say(&format!("FT.SEARCH {index} * LIMIT 0 0"))));
    assert!(answers.iter().all(|it| it == "1200" || it.contains("does not fit")), "{answers:?}");
    assert!(answers.iter().any(|it| it == "1200"), "{answers:?}");
    (node, answers.iter().position(|it| it != "1200").unwrap())
}

#[test]
fn a_script_cannot_fill_the_memory_by_searching_between_its_writes() {
    overfilled_by_script("if·i%100==0·then·redis.pcall('FT.SEARCH',0,'*','LIMIT',0,0)·end");
}

#[test]
fn an_index_that_did_not_fit_is_built_again_when_its_keys_are_deleted() {
    let (node, failed) = overfilled_by_script("");
    let mut client = node.client();
    check(&mut client, "EVAL for·i=11,1200·do·redis.call('DEL',i)·end·return·1 0 => = 1");
    check(&mut client, &format!("FT.SEARCH {failed} * LIMIT 0 0 => = 10"));
}

#[test]
fn one_script_cannot_fill_the_memory_through_many_indexes() {
    let (node, failed) = overfilled_by_script("");
    let mut client = node.client();
    let drops =
        (0..8).filter(|index| *index != failed).map(|index| format!("FT.DROPINDEX {index} => QUEUED\n"));
    check(&mut client, &format!("MULTI\n{}EXEC", String::from_iter(drops)));
    check(&mut client, &format!("FT.SEARCH {failed} * LIMIT 0 0 => = 1200"));
}

#[test]
fn an_update_keeps_the_long_fields_that_it_does_not_change_and_replaces_the_others() {
    let node = Node::temporary(SUITE.binary, &[]);
    let long = "·filler".repeat(30);
    let definitions = "
        FT.CREATE hashes SCHEMA title TEXT SORTABLE body TEXT views NUMERIC
        FT.CREATE documents ON JSON SCHEMA $.notes[*] AS notes TEXT";
    check(&mut node.client(), definitions);
    let index_bytes = || node.client().info::<u64>("search_used_memory_indexes");
    let empty_bytes = index_bytes();
    let dialogue = format!(
        r#"
        HSET a title zebra{long} body tea{long} => 2
        HSET b title apple{long} body tea{long} => 2
        HINCRBY a views 1 => 1
        HSET b body cup{long} => 0
        FT.SEARCH hashes tea·@views:[1·1] NOCONTENT => = 1 a
        FT.SEARCH hashes cup NOCONTENT => = 1 b
        FT.SEARCH hashes * SORTBY title DESC NOCONTENT => = 2 a b
        FT.SEARCH hashes * SORTBY title NOCONTENT => = 2 b a
        JSON.SET c $ {{"notes":["tea","pot{long}"]}}
        EXPIRE c 1000 => 1
        FT.SEARCH documents tea NOCONTENT => = 1 c
        JSON.SET c $.notes[0] "cup"
        FT.SEARCH documents cup·-@notes:tea NOCONTENT => = 1 c
        DEL a b c => 3"#
    );
    check(&mut node.client(), &dialogue);
    assert_eq!(index_bytes(), empty_bytes);
}

#[test]
fn the_definitions_of_indexes_count_towards_maxmemory() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let limit = client.info::<u64>("used_memory") + (2 << 20);
    check(&mut client, &format!("CONFIG SET maxmemory {limit}"));
    // As stored text, 200 of these definitions would fit.
    let fields = String::from_iter((0..256).map(|field| format!(" f{field} TAG")));
    let create = |index: &usize| client.say(&format!("FT.CREATE {index} SCHEMA{fields}")) == "OK";
    let created = (0..200).take_while(create).count();
    assert!((10..100).contains(&created), "{created}");
    (0..created).for_each(|index| check(&mut client, &format!("FT.DROPINDEX {index}")));
    assert_eq!(client.info::<u64>("search_used_memory_indexes"), 0);
}

#[test]
fn a_vector_of_the_wrong_length_is_noticed_before_a_long_text_is_read() {
    let node = Node::temporary(SUITE.binary, &[]);
    let numbers = format!("[{}1]", "1,".repeat(100));
    // Both fields are invalid, so the failure names the field that was read first.
    let dialogue = format!(
        r#"
        FT.CREATE index ON JSON SCHEMA $.t TEXT $.v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2
        JSON.SET key $ {{"t":{numbers},"v":{numbers}}}
        FT.INFO index => in the field '$.v'"#
    );
    check(&mut node.client(), &dialogue);
}

#[test]
fn a_vector_search_is_exact_while_its_results_change() {
    let node = Node::temporary(SUITE.binary, &WORKERS);
    let dialogue = "
        FT.CREATE index ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
        EVAL for·i=1,4000·do·redis.call('JSON.SET',i,'$','{\"v\":['..i..']}')·end·return·1 0 => 1
        FT.INFO index => num_docs 4000";
    let mut client = node.client();
    check(&mut client, dialogue);
    let is_over = AtomicBool::new(false);
    let replies = std::thread::scope(|scope| {
        scope.spawn(|| {
            // At each point in time, exactly one of the keys 1 and 4000 is the nearest, and the other is far.
            let swap = "EVAL redis.call('RENAME',1,0)·redis.call('RENAME',4000,1)·redis.call('RENAME',0,4000)·return·1 0";
            let mut writer = node.client();
            while !is_over.load(Relaxed) {
                check(&mut writer, &format!("{swap} => 1\nEXPIRE 2 1000 => 1"));
            }
        });
        let search = "FT.SEARCH index *=>[KNN·3·@v·$v] PARAMS 2 v \0\0\0\0 RETURN 1 v DIALECT 2";
        let search = Vec::from_iter(search.split(' ').map(|word| word.replace('·', " ")));
        let replies = Vec::from_iter((0..30).map(|_| client.call(&search).flat()));
        is_over.store(true, Relaxed);
        replies
    });
    let expected = ["1", "4000"].map(|first| format!("3 {first} v [1] 2 v [2] 3 v [3]"));
    assert!(replies.iter().all(|reply| expected.contains(reply)), "{replies:?}");
}

#[test]
fn an_index_that_has_fitted_into_memory_can_be_created_again() {
    // In the second case, each text occurs twice, and different texts have no word in common.
    for word in ["math.random(5000)", "(i%3000*10+j)"] {
        let node = Node::temporary(SUITE.binary, &[]);
        let mut client = node.client();
        let fill = format!(
            "for·i=1,6000·do·local·t={{}}·for·j=1,10·do·t[j]='w'..{word}·end·\
             redis.call('HSET',i,'body',table.concat(t,'·'))·end·return·1"
        );
        let create = "FT.CREATE index SCHEMA body TEXT NOSTEM";
        check(&mut client, &format!("EVAL {fill} 0 => 1\n{create}\nFT.INFO index => num_docs 6000"));
        let limit = client.info::<u64>("used_memory") + 100_000;
        check(&mut client, &format!("CONFIG SET maxmemory {limit}"));
        (0..10).for_each(|_| check(&mut client, &format!("FT.DROPINDEX index\n{create}")));
        check(&mut client, "FT.SEARCH index * LIMIT 0 0 => = 6000");
        let transaction = format!("MULTI\nFT.DROPINDEX index => QUEUED\n{create} => QUEUED\nEXEC => = OK OK");
        check(&mut client, &transaction);
        check(&mut client, "FT.SEARCH index * LIMIT 0 0 => = 6000");
    }
}

#[test]
fn ft_alter_adds_fields_for_existing_keys_and_keeps_aliases() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let dialogue = "
        FT.CREATE shop PREFIX 1 item: SCHEMA kind TAG
        FT.ALIASADD store shop
        HSET item:1 kind tea price 4 name leaves weight 2 => 4
        FT.ALTER none SCHEMA ADD price NUMERIC => Unknown Index name
        FT.ALTER shop SCHEMA ADD kind TEXT => Duplicate field
        FT.ALTER shop SCHEMA ADD SORTABLE NOINDEX => not supported
        FT.ALTER shop SKIPINITIALSCAN SCHEMA ADD price NUMERIC => not supported
        MULTI
        FT.ALTER store SCHEMA ADD price NUMERIC SORTABLE name AS title TEXT => QUEUED
        FT.SEARCH shop @price:[4·4] NOCONTENT => QUEUED
        EXEC => = OK 1 item:1
        FT.ALTER shop SCHEMA ADD weight NUMERIC
        FT.SEARCH shop @weight:[2·2] NOCONTENT => = 1 item:1
        FT.ALTER shop SCHEMA ADD noindex AS tag TAG
        FT.ALTER shop SCHEMA ADD sortable NUMERIC => ERR
        ACL SETUSER other on nopass +@search ~other:*
        AUTH other any
        FT.ALTER shop SCHEMA ADD colour TAG => NOPERM";
    check(&mut node.client(), dialogue);
    node.kill();
    node.start();
    check(&mut node.client(), "FT.SEARCH store @title:leaves·@kind:{tea} NOCONTENT => = 1 item:1");
}

#[test]
fn a_planned_handover_prefers_a_replica_that_can_search() {
    let mut set = ReplicaSet::formed(SUITE, "successor", &[]);
    wait_for_search(&set);
    // Of two equal replicas, the one with the higher id is chosen.
    let mut replicas = [1, 2];
    replicas.sort_by_key(|member| set.nodes[*member].say("CLUSTER MYID"));
    let [able, unable] = replicas;
    set.nodes[unable].terminate();
    set.nodes[unable].add_options(&["--search-indexes", "no"]);
    set.restart(unable);
    check(&mut set.client(0), "FT.CREATE index SCHEMA kind TAG");
    let settle = |set: &ReplicaSet| {
        assert_eq!(set.wait_until_settled(), 0);
        replicas.iter().for_each(|replica| set.wait_caught_up(0, *replica));
        check(&mut set.client(able), "FT.INFO index => num_docs");
    };
    settle(&set);
    check(&mut set.client(0), "FAILOVER");
    assert_eq!(set.wait_until_settled(), able);
    set.hand_over_to(0);
    settle(&set);
    set.nodes[0].terminate();
    wait_until("a new master", || replicas.iter().any(|it| set.nodes[*it].say("ROLE").starts_with("master")));
    assert!(set.nodes[able].say("ROLE").starts_with("master"));
}
