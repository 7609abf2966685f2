//! The FT commands beside transactions, scripts, expiry, permissions and memory limits.

use holdfast_harness::client::{Client, encode};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

use super::{SUITE, check};

const SHOP: &str = "
    FT.CREATE shop PREFIX 1 item: SCHEMA kind TAG price NUMERIC name TEXT
    HSET item:1 kind tea price 4 name Green·leaves => 3
    HSET item:2 kind tea price 2 name Black·leaf => 3
    HSET item:3 kind cup price 9 name Blue => 3
    HSET other kind tea => 1";

fn shop() -> Node {
    let node = Node::temporary(SUITE.binary, &[]);
    check(&mut node.client(), SHOP);
    node
}

#[test]
fn an_index_follows_every_way_in_which_a_key_changes_and_is_there_after_a_restart() {
    let mut node = shop();
    let teas = "FT.SEARCH shop @kind:{tea} SORTBY price NOCONTENT";
    let dialogue = format!(
        "
        {teas} => = 2 item:2 item:1
        RENAME other item:4
        COPY item:1 item:5 => 1
        MOVE item:2 1 => 1
        SET item:1 text
        {teas} => = 2 item:5 item:4
        HSET item:5 price unknown => 0
        FT.INFO shop => the value is not a number
        {teas} => = 1 item:4
        SWAPDB 0 1
        {teas} => = 1 item:2
        SWAPDB 0 1
        FT.ALIASADD store shop
        FT.AGGREGATE store * GROUPBY 1 @kind REDUCE SUM 1 @price AS sum SORTBY 1 @kind => = 2 kind cup sum 9 kind tea sum 0"
    );
    check(&mut node.client(), &dialogue);
    node.kill();
    node.start();
    check(
        &mut node.client(),
        "
        FT.SEARCH store @kind:{tea} NOCONTENT => = 1 item:4
        FT.DROPINDEX store DD
        EXISTS item:3 item:4 item:5 => = 1
        FT.SEARCH store * => no such index
        FT.CREATE again SCHEMA kind TAG
        FLUSHDB
        FT.INFO again => Unknown index name",
    );
}

#[test]
fn what_has_expired_is_not_found_before_it_is_deleted() {
    let node = shop();
    let mut client = node.client();
    check(
        &mut client,
        "DEBUG SET-ACTIVE-EXPIRE 0\nPEXPIRE item:1 1 => 1\nHPEXPIRE item:2 1 FIELDS 1 kind => 1",
    );
    wait_until("the field expires", || client.say("FT.SEARCH shop @kind:{tea} LIMIT 0 0") == "0");
    check(
        &mut client,
        "FT.SEARCH shop -@kind:{cup} RETURN 2 kind price => = 1 item:2 price 2\nFT.INFO shop => num_docs 2",
    );
    check(&mut client, "FT.TAGVALS shop kind => = cup");
    let cups = "FT.SEARCH shop @kind:{cup} LIMIT 0 0";
    check(&mut client, &format!("HSETEX item:3 EX 1000 FIELDS 1 price unknown => 1\n{cups} => = 0"));
    check(&mut client, "HPEXPIRE item:3 1 FIELDS 1 price => 1");
    wait_until("the unsuitable value expires", || client.say(cups) == "1");
}

#[test]
fn a_transaction_or_script_finds_its_own_changes_and_a_rollback_takes_them_back() {
    let node = shop();
    let changes = "redis.call('HSET','item:7','kind','cup')·redis.call('DEL','item:3')·\
                   redis.call('FT.CREATE','new','SCHEMA','kind','TAG')·redis.call('FT.INFO','new')·\
                   assert(redis.call('FT.SEARCH','shop','@kind:{cup}')[2]=='item:7')";
    let dialogue = format!(
        "
        CONFIG SET script-rollback-threshold 200
        EVAL {changes}·while·true·do·end 0 => rolled back
        FT.SEARCH shop @kind:{{cup}} NOCONTENT => = 1 item:3
        FT._LIST => = shop
        MULTI
        HSET item:8 kind cup => QUEUED
        FT.CREATE new SCHEMA kind TAG => QUEUED
        FT.SEARCH new @kind:{{cup}} LIMIT 0 0 => QUEUED
        HSET item:9 kind cup => QUEUED
        EXEC => = 1 OK 2 1
        FT.SEARCH new @kind:{{cup}} LIMIT 0 0 => = 3"
    );
    check(&mut node.client(), &dialogue);
}

#[test]
fn a_user_finds_no_key_that_it_could_not_read() {
    let node = shop();
    let mut client = node.client();
    check(&mut client, "FT.ALIASADD store shop");
    let cursor =
        client.call_line("FT.AGGREGATE shop * SORTBY 1 @price WITHCURSOR COUNT 1").array()[1].integer();
    for rule in ["~item:1*", "%W~item:*", "~item:", "~item:\\*", "~item:?*", "~item:[*", "(~item:*·+get)"] {
        check(&mut client, &format!("ACL SETUSER app reset on nopass +@search {rule}"));
        let refused = [
            "FT.SEARCH store *",
            "FT.AGGREGATE shop *",
            "FT.INFO shop",
            "FT.TAGVALS shop kind",
            "FT.EXPLAIN shop *",
            "FT.PROFILE shop SEARCH QUERY *",
            "FT.HYBRID shop SEARCH * VSIM @v ab",
            "FT.ALTER shop SCHEMA ADD colour TAG",
            "FT.DROPINDEX shop",
            "FT.ALIASDEL store",
        ];
        let mut app = node.client();
        check(&mut app, &format!("AUTH app x\nFT.CURSOR READ shop {cursor} => NOPERM"));
        refused.iter().for_each(|command| check(&mut app, &format!("{command} => NOPERM")));
    }
    let dialogue = format!(
        "
        ACL LOG 1 => item:*
        ACL SETUSER app reset on nopass +@search %R~it*
        AUTH app x
        FT.CURSOR READ shop {cursor} COUNT 5 => = 3 price 4 price 9 0
        FT.CURSOR READ shop {cursor} => Cursor not found
        FT.CREATE all SCHEMA kind TAG => NOPERM
        FT.DROPINDEX shop DD => NOPERM
        FT.DROPINDEX shop"
    );
    check(&mut client, &dialogue);
}

#[test]
fn a_limit_gives_an_error_and_never_a_short_result() {
    let mut node = shop();
    let mut client = node.client();
    check(
        &mut client,
        "
        FT.SEARCH shop * INORDER => not supported
        EVAL for·i=1,30000·do·redis.call('HSET','more:'..i,'name',i)·end·return·1 0 => 1",
    );
    let before: u64 = client.info("used_memory");
    check(&mut client, "FT.CREATE more SCHEMA name TEXT\nFT.INFO more => num_docs 30004");
    let long = format!("'0.{}'", "1".repeat(1 << 20));
    let costly = client.call(&["FT.AGGREGATE", "more", "*", "FILTER", &format!("strlen({long})")]);
    assert!(costly.flat().contains("takes too long"), "{costly:?}");
    let copying = client.call(&["FT.AGGREGATE", "more", "*", "FILTER", "$p", "PARAMS", "2", "p", &long]);
    assert!(copying.flat().contains("at most"), "{copying:?}");
    assert!(client.info::<u64>("used_memory") > before + 30_000 * 200);
    let most = client.info::<u64>("used_memory") + 1_000_000;
    check(
        &mut client,
        &format!("CONFIG SET maxmemory {most}\nFT.CREATE twice SCHEMA name TEXT => OOM the index"),
    );
    check(&mut client, "FT.AGGREGATE more * LOAD 2 name __key WITHCURSOR => OOM");
    node.terminate();
    node.add_options(&["--search-indexes", "no"]);
    node.start();
    check(&mut node.client(), "FT.SEARCH more * => search-indexes no\nFT.DROPINDEX more");
}

#[test]
fn an_index_that_does_not_fit_answers_no_search_until_maxmemory_is_raised() {
    let mut node = shop();
    let fill =
        "for·i=1,100000·do·redis.call('HSET','item:n'..i,'name',i..'a·'..i..'b','kind',i)·end·return·1";
    check(&mut node.client(), &format!("EVAL {fill} 0 => 1"));
    node.terminate();
    node.add_options(&["--maxmemory", "10mb"]);
    node.start();
    let mut client = node.client();
    check(&mut client, "FT.SEARCH shop * => does not fit into memory\nDEL item:1 => 1");
    assert!(
        crate::tool::tool(&format!("status --port {}", node.port)).unwrap_err().contains("raise maxmemory")
    );
    check(&mut client, "CONFIG SET maxmemory 1gb\nFT.SEARCH shop * LIMIT 0 0 => = 100002");
}

#[test]
fn aggregations_sort_group_and_load_as_in_the_search_module() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let dialogue = r#"
        FT.CREATE i SCHEMA n NUMERIC t TAG SORTABLE x TEXT
        HSET a n 1 t Tea x John\·Doe => 3
        HSET b n 2 t tea => 2
        FT.AGGREGATE i * LIMIT 0 1 SORTBY 2 @n DESC => = 2 n 2
        FT.AGGREGATE i * LIMIT 1 0 => must be 0
        INFO search => search_number_of_indexes:1
        FT.AGGREGATE i * SORTBY 1 @n MAX 1 LIMIT 0 2 => = 2 n 1 n 2
        FT.AGGREGATE i * GROUPBY 1 @t REDUCE COUNT 0 AS c => = 1 t tea c 2
        FT.AGGREGATE i @n:[1·1] LOAD 1 @t => = 1 t Tea
        FT.SEARCH i -@t:{$v} PARAMS 2 v tea => needs DIALECT 2
        FT.SEARCH i $v PARAMS 2 v John\·Doe DIALECT 2 RETURN 1 __key => = 1 a __key a
        FT.CREATE j ON JSON SCHEMA $.n AS n NUMERIC
        JSON.SET c $ {"n":[1,2]}
        FT.AGGREGATE j * LOAD 1 @n => = 1 n [1,2]"#;
    check(&mut client, dialogue);
    let reply = client.say("FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 1");
    check(
        &mut client,
        &format!("FLUSHALL\nFT.CURSOR READ i {} => not found", reply.rsplit(' ').next().unwrap()),
    );
}

#[test]
fn the_estimate_for_a_new_index_counts_words_unless_they_repeat() {
    let node = Node::temporary(SUITE.binary, &[]);
    let fill = "for·i=1,5000·do·local·t={}·for·j=1,20·do·t[j]='w'..i..'x'..j·end·\
                redis.call('HSET',i,'rare',table.concat(t,'·'),'common',string.rep('tea·cup·',10))·end·return·1";
    check(&mut node.client(), &format!("EVAL {fill} 0 => 1"));
    let limit = node.client().info::<u64>("used_memory") + (5 << 20);
    let dialogue = "FT.CREATE i SCHEMA rare TEXT => OOM\nFT.CREATE i SCHEMA common TEXT";
    check(&mut node.client(), &format!("CONFIG SET maxmemory {limit}\n{dialogue}"));
}

#[test]
fn a_long_search_ends_with_its_client_unless_requests_follow_it() {
    let node = Node::temporary(SUITE.binary, &[]);
    let fill = "for·i=1,4000·do·local·t={}·for·j=1,20·do·t[j]='w'..i..'x'..j·end·redis.call('HSET',i,'t',table.concat(t,'·'))·end·return·1";
    let mut client = node.client();
    check(&mut client, &format!("EVAL {fill} 0 => 1\nFT.CREATE i SCHEMA t TEXT\nFT.INFO i => num_docs"));
    let search =
        encode(&["FT.SEARCH", "i", &Vec::from_iter((0..400).map(|it| format!("*y{it}*"))).join("|")]);
    for (more, is_run) in [(Vec::new(), false), (encode(&["PING"]), true)] {
        let mut leaver = node.client();
        let is_there = |client: &mut Client| client.say("CLIENT LIST").contains("name=leaver");
        check(&mut leaver, "CLIENT SETNAME leaver");
        let before = client.info::<f64>("used_cpu_user");
        leaver.send_raw(&[&search[..], &more].concat()).unwrap();
        wait_until("the search to be under way", || client.info::<f64>("used_cpu_user") > before + 0.2);
        drop(leaver);
        wait_until("the client to be gone", || !is_there(&mut client));
        assert_eq!(client.say("INFO commandstats").contains("ft.search"), is_run);
    }
}

#[test]
fn older_forms_and_corners_of_queries_are_answered_as_by_the_search_module() {
    let node = Node::temporary(SUITE.binary, &[]);
    let dialogue = r#"
        FT.CREATE i SCHEMA n AS number NUMERIC g GEO t TAG x TEXT y TEXT
        HSET a n 1 g 13,52 t a-b x ΟΔΟΣΤΡΩΜΑ => 4
        HSET b n 2 g 14,52 t a-b y tea => 4
        HSET c x tea·οδος => 1
        FT.SEARCH i * FILTER number (1 +inf NOCONTENT => = 1 b
        FT.SEARCH i * FILTER number 0 5 GEOFILTER g 13 52 5 km NOCONTENT => = 1 a
        FT.SEARCH i * FILTER number 0 => fewer than 3
        FT.SEARCH i tea INFIELDS 1 y NOCONTENT => = 1 b
        FT.SEARCH i @t:{"a-"*}·@t:{*"-b"} LIMIT 0 0 DIALECT 2 => = 2
        FT.SEARCH i ΟΔΟΣ* LIMIT 0 0 => = 2
        FT.SEARCH i ΟΔΟΣ NOCONTENT => = 1 c
        FT.SEARCH i @y:tea SORTBY number => = 1 b number 2 n 2 g 14,52 t a-b y tea
        FT.AGGREGATE i * LOAD 1 __key FILTER !exists(@t) => = 1 __key c
        FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @t AS tags => = 1 tags 1"#;
    let mut client = node.client();
    check(&mut client, dialogue);
    let [ended, dropped] =
        [(); 2].map(|()| client.call_line("FT.AGGREGATE i * WITHCURSOR COUNT 3").array()[1].integer());
    assert_ne!(dropped, 0, "a full page does not end a cursor");
    let dialogue = "FT.DROPINDEX i\nFT.CREATE j SCHEMA t TAG\nFT.INFO j => global_total 0";
    check(&mut client, &format!("FT.CURSOR READ i {ended} => = 0 0\n{dialogue}"));
}

#[test]
fn an_option_keeps_its_effect_beside_other_options() {
    let node = Node::temporary(SUITE.binary, &[]);
    let dialogue = "
        FT.CREATE i SCHEMA t TAG CASESENSITIVE SORTABLE x TEXT y TEXT
        HSET a t Tea x green => 2
        HSET b t tea y green => 2
        FT.AGGREGATE i * GROUPBY 1 @t SORTBY 1 @t => = 2 t Tea t tea
        FT.SEARCH i @x|y:green INFIELDS 1 y NOCONTENT => = 1 b
        FT.SEARCH i @x:green INFIELDS 1 y NOCONTENT => = 0
        FT.SEARCH i @x:green RETURN 1 t RETURN 1 x => = 1 a t Tea x green";
    check(&mut node.client(), dialogue);
}

#[test]
fn keys_that_are_written_just_after_the_first_index_is_made_keep_their_order_and_count_once() {
    let node = Node::temporary(SUITE.binary, &[]);
    let (mut client, keys) = (node.client(), Vec::from_iter((0..20).map(|key| key.to_string())));
    let mut requests = vec![encode(&["FT.CREATE", "i", "SCHEMA", "n", "NUMERIC"])];
    requests.extend(keys.iter().map(|key| encode(&["HSET", key, "n", "1"])));
    requests.insert(10, encode(&["MULTI"]));
    requests.extend([encode(&["EXEC"]), encode(&["HSET", "flawed", "n", "text"])]);
    client.send_raw(&requests.concat()).unwrap();
    requests.iter().for_each(|_| drop(client.read().unwrap()));
    let search = format!("FT.SEARCH i * NOCONTENT LIMIT 0 20 => = 20 {}", keys.join(" "));
    check(&mut client, &format!("{search}\nFT.INFO i => hash_indexing_failures 1 "));
}
