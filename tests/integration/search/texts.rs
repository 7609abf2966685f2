//! Searching in texts: languages, scores, excerpts and plans.

use holdfast_harness::process::Node;

use super::{SUITE, check};

#[test]
fn words_are_stemmed_in_the_language_of_the_index_unless_the_query_names_another() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let dialogue = "
        FT.CREATE de LANGUAGE German SCHEMA t TEXT
        FT.CREATE ru LANGUAGE russian SCHEMA t TEXT
        FT.CREATE el LANGUAGE greek SCHEMA t TEXT
        FT.CREATE tr LANGUAGE turkish SCHEMA t TEXT
        FT.CREATE en SCHEMA t TEXT
        FT.CREATE zh LANGUAGE chinese SCHEMA t TEXT => needs a dictionary
        FT.SEARCH de x LANGUAGE klingon => The supported languages are arabic,
        HSET a t Die·Häuser·der·Kinder,·Книгами,·άνθρωποι,·İnsanlar => 1";
    check(&mut node.client(), dialogue);
    node.kill();
    node.start();
    let dialogue = "
        FT.SEARCH de Haus·Kindern NOCONTENT => = 1 a
        FT.SEARCH de Kindern LANGUAGE english NOCONTENT => = 0
        FT.SEARCH en Haus LANGUAGE german NOCONTENT => = 0
        FT.SEARCH ru книга NOCONTENT => = 1 a
        FT.SEARCH el άνθρωπος NOCONTENT => = 1 a
        FT.SEARCH tr insanlar NOCONTENT => = 1 a
        FT.INFO de => default_language german";
    check(&mut node.client(), dialogue);
}

/// The scores for `quick` are those that redis-py's tests expect of Redis.
#[test]
fn each_scorer_has_its_own_formula() {
    let node = Node::temporary(SUITE.binary, &[]);
    let dialogue = "
        FT.CREATE i PREFIX 1 i SCHEMA t TEXT
        HSET i1 t The·quick·brown·fox·jumps·over·the·lazy·dog => 1
        HSET i2 t Quick·alice·was·beginning·to·get·very·tired·of·sitting·by·her·quick·sister·on·the·bank,·\
                  and·of·having·nothing·to·do. => 1
        FT.SEARCH i quick NOCONTENT WITHSCORES => 2 i2 0.229
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER BM25STD.TANH => 2 i2 0.057
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER BM25STD.TANH BM25STD_TANH_FACTOR 1 => 2 i2 0.225
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER BM25STD.NORM => 2 i2 1 i1 0.92
        FT.SEARCH i quick BM25STD_TANH_FACTOR 1 => needs SCORER BM25STD.TANH
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER TFIDF => = 2 i1 1 i2 1
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER TFIDF.DOCNORM => 2 i1 0.14285714285714285
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER BM25 => 2 i2 0.22471909420069797
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER DISMAX => = 2 i2 2 i1 1
        FT.SEARCH i quick|fox NOCONTENT WITHSCORES SCORER DISMAX => = 2 i2 2 i1 1
        FT.SEARCH i quick NOCONTENT WITHSCORES SCORER DOCSCORE => = 2 i1 1 i2 1
        FT.SEARCH i quick SCORER OTHER => The scorers are
        FT.SEARCH i quick·brown NOCONTENT WITHSCORES SCORER TFIDF => = 1 i1 3
        FT.SEARCH i quick·fox NOCONTENT WITHSCORES SCORER TFIDF => = 1 i1 1.5
        FT.SEARCH i jumping NOCONTENT WITHSCORES SCORER TFIDF => = 1 i1 2
        FT.SEARCH i jumps NOCONTENT WITHSCORES SCORER TFIDF => = 1 i1 4
        FT.CREATE j PREFIX 1 j SCHEMA t TEXT WEIGHT 5 kind TAG
        HSET j1 t tea kind old => 2
        HSET j2 t tea kind new => 2
        FT.AGGREGATE j * SCORER TFIDF ADDSCORES => = 2 __score 0.2 __score 0.2
        EVAL for·i=1,5000·do·redis.call('HSET','in'..i,'t','x')·end·return·1 0 => 1
        FT.AGGREGATE i x SCORER BM25STD.NORM ADDSCORES LIMIT 0 1 => = 5000 __score 1
        FT.SEARCH j tea·~@kind:{new} NOCONTENT => = 2 j2 j1
        FT.SEARCH j @kind:{old}|@kind:{new}=>{$weight:3} NOCONTENT WITHSCORES DIALECT 2 => = 2 j2 3 j1 0";
    check(&mut node.client(), dialogue);
}

#[test]
fn the_words_of_a_query_are_highlighted_and_the_texts_around_them_are_summarized() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let dialogue = r#"
        FT.CREATE i SCHEMA t AS title TEXT body TEXT kind TAG
        HSET a t Green·Teas body one·tea·two·three·four·five·six·tea,·tea·seven·eight·nine kind tea => 3
        FT.SEARCH i tea HIGHLIGHT => t Green <b>Teas</b> body one <b>tea</b> two
        FT.SEARCH i tea HIGHLIGHT RETURN 1 kind => = 1 a kind tea
        FT.SEARCH i tea VERBATIM HIGHLIGHT RETURN 1 title => = 1 a title Green Teas
        FT.SEARCH i gre*·-(teas·cup) HIGHLIGHT TAGS [ ] RETURN 3 title AS x => = 1 a x [Green] Teas
        FT.SEARCH i "green·teas" HIGHLIGHT FIELDS 1 title RETURN 1 t => = 1 a t <b>Green</b> <b>Teas</b>
        FT.SEARCH i tea HIGHLIGHT FIELDS 1 body RETURN 1 title => = 1 a title Green Teas
        FT.SEARCH i tea SUMMARIZE LEN 4 SEPARATOR | RETURN 1 body => = 1 a body one tea two|six tea, tea seven|
        FT.SEARCH i tea SUMMARIZE LEN 2 FRAGS 1 HIGHLIGHT RETURN 1 body => body <b>tea</b>, <b>tea</b>...
        FT.SEARCH i green SUMMARIZE LEN 3 FRAGS 1 RETURN 2 t body => = 1 a t Green ...  body one tea two
        FT.SEARCH i tea SUMMARIZE FRAGS 0 => from 1 to
        FT.SEARCH i tea HIGHLIGHT FIELDS 1 other => not in schema
        FT.CREATE twice SCHEMA t TEXT t AS exact TEXT NOSTEM
        FT.SEARCH twice tea HIGHLIGHT RETURN 1 t => = 1 a t Green <b>Teas</b>
        FT.CREATE plain NOHL SCHEMA t TEXT
        FT.SEARCH plain tea SUMMARIZE => NOHL
        FT.INFO plain => index_options NOHL
        FT.CREATE j ON JSON SCHEMA $.t AS t TEXT $.list AS list TEXT
        JSON.SET b $ {"t":"green·tea","list":["tea"]}
        FT.SEARCH j tea HIGHLIGHT RETURN 2 t list => = 1 b t green <b>tea</b> list ["tea"]
        FT.SEARCH j tea HIGHLIGHT => with RETURN"#;
    check(&mut client, dialogue);
    client.call(&["HSET", "long", "t", &"x ".repeat(100_000)]);
    let tag = "<".repeat(1024);
    let dialogue = format!(
        "
        FT.SEARCH i x HIGHLIGHT TAGS {tag}< > => at most 1024 bytes
        FT.SEARCH i x HIGHLIGHT TAGS {tag} {tag} => takes too long"
    );
    check(&mut client, &dialogue);
}

#[test]
fn a_plan_shows_how_the_query_was_understood_and_a_profile_shows_its_stages() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let dialogue = r#"
        FT.CREATE i SCHEMA t TEXT u TEXT kind TAG n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2
        HSET a t teas kind cup n 1 => 3
        HSET b t tea n 2 => 2
        FT.EXPLAINCLI i * => <WILDCARD>
        FT.EXPLAIN i *=>[KNN·2·@v·ab] DIALECT 2 => K=2 nearest vectors in @v
        FT.EXPLAIN i ( => Syntax error
        FT.EXPLAIN other * => no such index
        FT.PROFILE i SEARCH QUERY tea NOCONTENT LIMIT 0 1 => 2 a Shards Total profile time
        FT.PROFILE i SEARCH QUERY tea => Type UNION Estimated number of matches 2 Child iterators Type TEXT Term tea
        FT.PROFILE i SEARCH QUERY tea LIMIT 0 1 => Results processed 2 Type Sorter
        FT.PROFILE i SEARCH LIMITED QUERY x|y|z => The number of iterators in the union is 3
        FT.PROFILE i AGGREGATE QUERY * FILTER @n>1 => 1 n 2 Shards
        FT.PROFILE i AGGREGATE QUERY * FILTER @n>1 => Results processed 2 Type Filter
        FT.PROFILE i SEARCH LIMITED QUERY => needs QUERY
        FT.PROFILE i OTHER QUERY * => needs SEARCH or AGGREGATE
        FT.PROFILE other SEARCH QUERY * => = other: no such index"#;
    check(&mut client, dialogue);
    let query = r#"teas -@t:"green leaf" (@kind:{cu*} | @n:[(1 +inf])=>{$weight: 2}"#;
    let plan = "\
INTERSECT {
  UNION {
    teas
    +tea(expanded)
  }
  NOT{
    @t:EXACT {
      @t:green
      @t:leaf
    }
  }
  UNION {
    TAG:@kind {
      PREFIX{cu*}
    }
    NUMERIC {1.000000 < @n <= inf}
  } => { $weight: 2; }
}
";
    assert_eq!(client.call(&["FT.EXPLAIN", "i", query, "DIALECT", "2"]).flat(), plan);
    assert!(client.call(&["FT.EXPLAIN", "i", &"x ".repeat(20_000)]).flat().contains("Use fewer conditions"));
    check(&mut client, "HELLO 3 => proto\nFT.PROFILE i SEARCH QUERY @n:[5·6] => Results attributes");
}

#[test]
fn the_tags_of_a_field_are_listed_once_each() {
    let node = Node::temporary(SUITE.binary, &[]);
    let dialogue = "
        FT.CREATE i SCHEMA kind TAG t TEXT
        HSET a kind Tea,cup => 1
        HSET b kind tea,pot => 1
        FT.TAGVALS i kind => = cup pot tea
        DEL a => 1
        FT.TAGVALS i kind => = pot tea
        FT.TAGVALS i t => Not a tag field
        FT.TAGVALS i other => No such field";
    check(&mut node.client(), dialogue);
}

#[test]
fn highlight_selects_a_limited_number_of_fields() {
    let node = Node::temporary(SUITE.binary, &[]);
    let search = format!("FT.SEARCH i tea{} => may select at most", " HIGHLIGHT".repeat(9000));
    check(&mut node.client(), &format!("FT.CREATE i SCHEMA body TEXT\n{search}"));
}
