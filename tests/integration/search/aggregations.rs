//! The functions, the reducers and the limits of FT.AGGREGATE, and FT.HYBRID.

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;

use super::{SUITE, check};

/// The vectors have one component of one byte, so `A` is 65 and `D` is 68.
const SHOP: &str = "
    FT.CREATE shop SCHEMA name TEXT kind TAG price NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2
    HSET a name green·tea kind tea,green price 3 v D => 4
    HSET b name tea kind tea price 8 v B => 4
    HSET c name cup kind cup price 10 v A => 4
    HSET d name tea·pot·with·lid price 0.1234567890123456 => 2";

fn shop() -> Node {
    let node = Node::temporary(SUITE.binary, &[]);
    check(&mut node.client(), SHOP);
    node
}

#[test]
fn functions_compute_what_they_compute_in_the_search_module() {
    let node = shop();
    let mut client = node.client();
    let cases = "
        abs(-2)+ceil(0.5)+floor(1.5)+sqrt(16)+log2(8)+log(exp(1)) => 12
        0.1+0.2 => 0.3
        !@price==5 => 1
        !@price>5 && !0 => 1
        !0 && 0 => 0
        UPPER('straße') => STRASSE
        lower('ÄB') => äb
        strlen(@name) => 9
        startswith(@name,'green')+2*startswith(@name,'tea') => 1
        contains('aaa','aa') => 2
        contains('abc','') => 4
        substr('hello',1,3) => ell
        substr('hello',-2,-1) => lo
        format('[%s%s]',substr('hello',9,1e300),substr('hello',-1e300,-1e300)) => []
        format('%s: %s%%',@name,@price/2) => green tea: 1.5%
        split('a b, c,,d,') => a b c d
        split('-a-;b',';','-') => a b
        to_str(1)==to_str(to_number('1.0')) => 1
        case(exists(@kind),'yes',@name*2) => yes
        exists(sqrt('x'))+exists(year(1e300))+exists(timefmt(0,'%Q'))+exists(parsetime('x','%F')) => 0
        matched_terms() => tea green
        matched_terms(1) => tea
        timefmt(1517417144) => 2018-01-31T16:45:44Z
        parsetime('2018-01-31T16:45:44Z') => 1517417144
        parsetime('2018-01','%Y-%m') => 1514764800
        parsetime('2018-01-01T16:45:44Z','%F') => 1514764800
        parsetime('1970-01-01 13 +0100','%F %H %z') => 43200
        format('%s %s %s',minute(1517417144),hour(1517417144),day(-1)) => 1517417100 1517414400 -86400
        timefmt(month(1709230599),'%F %T') => 2024-02-01 00:00:00
        format('%s %s %s %s %s',year(0),monthofyear(0),dayofmonth(0),dayofyear(0),dayofweek(0)) => 1970 0 1 0 4
        floor(geodistance('0,0',0,1)/1000)+geodistance(1,2,'1,2') => 111
        format('%s') => needs a value for each %s
        substr('a') => wrong number of arguments
        nothing(1) => Unknown function name 'nothing'";
    for (expression, expected) in cases.lines().filter_map(|line| line.trim().split_once(" => ")) {
        let query = "tea gre* ~pot -cup";
        let reply =
            client.call(&["FT.AGGREGATE", "shop", query, "APPLY", expression, "AS", "is", "DIALECT", "2"]);
        let reply = reply.flat();
        let is_right = reply.split_once(" is ").map_or(reply.contains(expected), |(_, it)| it == expected);
        assert!(is_right, "{expression}: {reply}");
    }
    let deep = "abs(".repeat(100_000);
    check(&mut client, &format!("FT.AGGREGATE shop * FILTER {deep} => at most 128 parts"));
}

#[test]
fn reducers_summarise_a_group_and_a_list_makes_a_group_of_each_item() {
    let all = "FT.AGGREGATE shop @price:[1·10] APPLY split(@kind) AS kinds GROUPBY 0 REDUCE";
    let dialogue = format!(
        "
        {all} STDDEV 1 @price AS r => = 1 r 3.60555127546
        {all} QUANTILE 2 @price 0.5 => = 1 __generated_aliasquantileprice,0.5 8
        {all} QUANTILE 2 @price 0 AS least REDUCE QUANTILE 2 @price 1 AS most => = 1 least 3 most 10
        {all} QUANTILE 2 @price 1.5 => between 0 and 1
        {all} COUNT_DISTINCTISH 1 @kind AS r => = 1 r 3
        {all} TOLIST 1 @kinds AS r => = 1 r tea green cup
        {all} FIRST_VALUE 1 @name AS r => = 1 r green tea
        {all} FIRST_VALUE 4 @name BY @price DESC AS r => = 1 r cup
        {all} FIRST_VALUE 2 @name @price => unknown or not supported
        {all} RANDOM_SAMPLE 2 @price 9999999999999 AS r => = 1 r 3 8 10
        FT.AGGREGATE shop * APPLY 1 AS one GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @one 2 AS r => = 1 r 1 1
        FT.AGGREGATE shop * GROUPBY 0 REDUCE MIN 1 @price AS r => = 1 r 0.1234567890123456
        FT.AGGREGATE shop @kind:{{tea}} APPLY split(format('%s,tea',@kind)) AS k GROUPBY 1 @k REDUCE COUNT 0 AS n \
         => = 2 k green n 1 k tea n 2"
    );
    check(&mut shop().client(), &dialogue);
}

/// Returns the total and the rows of a hybrid search for the word `tea` and the vector `A`, or the error.
fn hybrid(client: &mut Client, text_options: &str, options: &str) -> String {
    let command = format!("FT.HYBRID shop SEARCH tea {text_options} VSIM @v $v {options} PARAMS 2 v A");
    let reply = client.call(&Vec::from_iter(command.split_whitespace())).flat();
    let results = reply.split(" warnings").next().unwrap();
    results.replace("total_results ", "").replace(" results", ":").trim().to_owned()
}

#[test]
fn a_hybrid_search_combines_the_best_texts_and_the_nearest_vectors() {
    let node = shop();
    let mut client = node.client();
    // The text search finds b, a, d. The vector search finds c, b, a.
    let cases = "
        LIMIT 0 1 => 4: __key b __score 0.032522474881
        LOAD 1 @__key => 4: __key b __key a __key c __key d
        LOAD 1 @__key NOSORT => 4: __key b __key a __key d __key c
        COMBINE RRF 4 CONSTANT 1 WINDOW 1 => 2: __key b __score 0.5 __key c __score 0.5
        COMBINE LINEAR 6 ALPHA 0 BETA 2 YIELD_SCORE_AS s LIMIT 1 2 => 4: __key b s 1 __key a s 0.2
        KNN 4 K 1 EF_RUNTIME 9 YIELD_SCORE_AS near LOAD 1 @price FILTER @near>0 => 1: near 1 price 10
        RANGE 2 RADIUS 1 YIELD_SCORE_AS near LOAD 0 FILTER @near>0 => 2: near 0.5 near 1
        FILTER @kind:{tea} LOAD 1 @__key => 3: __key b __key a __key d
        FILTER 3 @kind:{tea} POLICY BATCHES LOAD 1 @__key => 3: __key b __key a __key d
        LOAD 1 @price SORTBY 2 @price DESC LIMIT 0 2 => 4: price 10 price 8
        GROUPBY 0 REDUCE SUM 1 @price AS sum APPLY floor(@sum) AS sum => 1: sum 21
        KNN 0 => ERR KNN needs K, and RANGE needs RADIUS
        COMBINE LINEAR 2 ALPHA 1 => ERR COMBINE LINEAR needs both ALPHA and BETA, or neither
        COMBINE RRF 2 ALPHA 1 => ERR 'ALPHA' is unknown or not supported with this method of COMBINE
        FILTER *=>[KNN => ERR Syntax error: '=>' must be followed by
        YIELD_SCORE_AS __key => ERR Property `__key` specified more than once
        WITHCURSOR => ERR 'WITHCURSOR' is unknown";
    for (options, expected) in cases.lines().filter_map(|line| line.trim().split_once(" => ")) {
        let reply = hybrid(&mut client, "", options);
        assert!(
            reply == expected || reply.starts_with("ERR") && reply.starts_with(expected),
            "{options}: {reply}"
        );
    }
    let options =
        "YIELD_SCORE_AS v COMBINE LINEAR 0 LOAD 0 FILTER abs(0.3*@t+0.7*@v-@__score)<1e-9 LIMIT 0 0";
    assert_eq!(hybrid(&mut client, "SCORER BM25STD YIELD_SCORE_AS t", options), "2:");
    check(&mut client, "EVAL for·i=1,30·do·redis.call('HSET',i,'name','tea')·end·return·1 0 => 1");
    let reply = hybrid(&mut client, "", "");
    assert!(reply.starts_with("22:") && reply.matches("__key").count() == 10, "{reply}");
}

#[test]
fn every_step_of_an_aggregation_stays_within_the_memory_limit() {
    let node = Node::temporary(SUITE.binary, &["--maxmemory", "16mb"]);
    let mut client = node.client();
    let fill = "for·i=1,300·do·redis.call('HSET',i,'n',i,'long',string.rep('x',10000))·end·return·1";
    check(&mut client, &format!("FT.CREATE i SCHEMA n NUMERIC\nEVAL {fill} 0 => 1"));
    let copies = String::from_iter((0..10).map(|copy| format!(" long AS copy{copy}")));
    let (long, items) = ("x".repeat(100_000), Vec::from_iter((0..100).map(|it| it.to_string())).join(","));
    let lists = format!("APPLY split('{items}') AS a APPLY @a AS b APPLY @a AS c");
    let tenfold = format!("APPLY format('{}'{}) AS long", "%s".repeat(10), ",@long".repeat(10));
    for steps in [
        format!("LOAD 30{copies} GROUPBY 0"),
        format!("LOAD 1 long {tenfold} GROUPBY 0"),
        format!("LIMIT 0 1 {lists} GROUPBY 3 @a @b @c GROUPBY 0"),
        format!(
            "LOAD 1 long GROUPBY 0{} GROUPBY 0",
            copies.replace(" long", " REDUCE RANDOM_SAMPLE 2 long 300")
        ),
        format!("LOAD 3 n AS {long}"),
    ] {
        check(&mut client, &format!("FT.AGGREGATE i * {steps} => OOM the results of the running searches"));
    }
    let search = format!("FT.SEARCH i * RETURN 30{copies} LIMIT 0");
    check(&mut client, &format!("{search} 300 => OOM the results of the running\n{search} 10 => copy9"));
    // The refused searches have returned their memory. Intermediate values do not add up.
    let fivefold = format!("format('{}'{})", "%s".repeat(5), ",@long".repeat(5));
    check(&mut client, &format!("FT.AGGREGATE i * LOAD 1 long FILTER {fivefold} LIMIT 0 0 => = 300"));
    let open = "FT.AGGREGATE i * LOAD 1 long WITHCURSOR COUNT 1";
    check(&mut client, &format!("{open} => 300\n{open} => OOM a node keeps at most"));
    check(&mut node.client(), "FT.AGGREGATE i * LOAD 1 long LIMIT 0 200 WITHCURSOR COUNT 1 => 300 long");
}

#[test]
fn the_steps_of_an_aggregation_have_a_limited_number_of_arguments() {
    let sort = format!(" SORTBY 5000{}", " @price".repeat(5000));
    let dialogue = format!(
        "FT.AGGREGATE shop *{sort} LIMIT 0 0 => = 4\nFT.AGGREGATE shop *{sort}{sort} => 8192 arguments"
    );
    check(&mut shop().client(), &dialogue);
}

#[test]
fn no_field_can_be_loaded_after_the_rows_are_grouped() {
    let dialogue = "
        FT.AGGREGATE shop * GROUPBY 0 LOAD 1 price => LOAD must come before GROUPBY
        FT.AGGREGATE shop * GROUPBY 0 LOAD * => LOAD must come before GROUPBY";
    check(&mut shop().client(), dialogue);
}

#[test]
fn a_field_that_is_loaded_after_a_sort_keeps_its_capital_letters() {
    let node = Node::temporary(SUITE.binary, &[]);
    let dialogue = "
        FT.CREATE i SCHEMA name TEXT SORTABLE
        HSET a name Bob => 1
        HSET b name ada => 1
        FT.AGGREGATE i * SORTBY 2 @name ASC => = 2 name ada name bob
        FT.AGGREGATE i * SORTBY 2 @name ASC LOAD 1 @name => = 2 name ada name Bob
        FT.AGGREGATE i bob APPLY upper(@name) AS name LOAD 1 @name => = 1 name BOB";
    check(&mut node.client(), dialogue);
}

#[test]
fn a_load_after_a_sort_and_a_limit_reads_only_the_remaining_keys() {
    let node = Node::temporary(SUITE.binary, &["--maxmemory", "16mb"]);
    let fill =
        "for·i=1,300·do·redis.call('HSET',i,'n',i,'name','key'..i,'long',string.rep('x',10000))·end·return·1";
    let copies = String::from_iter((0..10).map(|copy| format!(" long AS copy{copy}")));
    let best = "SORTBY 2 @n DESC LIMIT 1 2";
    let dialogue = format!(
        r#"
        FT.CREATE i SCHEMA n NUMERIC
        EVAL {fill} 0 => 1
        FT.AGGREGATE i * LOAD 30{copies} {best} => OOM the results of the running searches
        FT.AGGREGATE i * {best} LOAD 30{copies} => copy9
        FT.AGGREGATE i * {best} LOAD 1 name APPLY upper(@name) AS big => = 300 n 299 name key299 big KEY299 n 298 name key298 big KEY298
        FT.AGGREGATE i * FILTER @n<5 {best} LOAD 1 name GROUPBY 1 @name => = 2 name key2 name key3
        FT.AGGREGATE i * FILTER @n<5 SORTBY 2 @n DESC MAX 1 LOAD * => 4 n 4 name key4 long xxx
        FT.CREATE j ON JSON SCHEMA $.n AS n NUMERIC
        JSON.SET a $ {{"n":1}}
        JSON.SET b $ {{"n":2}}
        FT.AGGREGATE j * SORTBY 2 @n DESC MAX 1 LOAD * => = 2 n 2 $ {{"n":2}}"#
    );
    check(&mut node.client(), &dialogue);
}

#[test]
fn cursors_leave_half_of_the_free_memory_to_writes() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let fill = "for·i=1,300·do·redis.call('HSET',i,'n',i,'long',string.rep('x',10000))·end·return·1";
    check(&mut client, &format!("FT.CREATE i SCHEMA n NUMERIC\nEVAL {fill} 0 => 1"));
    check(&mut client, "SETRANGE filler 40000000 x => 40000001\nFT.INFO i => num_docs 300");
    // Each cursor takes 3 MB, so four of them would fit into the free memory.
    let limit = client.info::<u64>("used_memory") + 15_000_000;
    let open = "FT.AGGREGATE i * LOAD 1 long WITHCURSOR COUNT 1";
    check(&mut client, &format!("CONFIG SET maxmemory {limit}\n{open} => 300 long\n{open} => 300 long"));
    check(&mut client, &format!("{open} => OOM a node keeps at most"));
}

#[test]
fn a_page_of_a_cursor_has_a_limited_size() {
    let node = shop();
    let mut client = node.client();
    let long = format!("'{}'", "x".repeat(3 << 20));
    let reply = client.call(&["FT.AGGREGATE", "shop", "*", "APPLY", &long, "AS", "long", "WITHCURSOR"]);
    let [page, cursor] = reply.array().try_into().unwrap();
    assert_eq!(page.array().len(), 1 + 3);
    let rest = client.call_line(&format!("FT.CURSOR READ shop {}", cursor.integer()));
    let [page, cursor] = rest.array().try_into().unwrap();
    assert_eq!((page.array().len(), cursor.integer()), (1 + 1, 0));
}
