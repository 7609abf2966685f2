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
        FT.CREATE en SCHEMA t TEXT
        FT.CREATE zh LANGUAGE chinese SCHEMA t TEXT => needs a dictionary
        FT.SEARCH de x LANGUAGE klingon => The supported languages are arabic,
        HSET a t Die·Häuser·der·Kinder,·Книгами,·άνθρωποι => 1";
    check(&mut node.client(), dialogue);
    node.kill();
    node.start();
    let dialogue = "
        FT.SEARCH de Haus·Kindern NOCONTENT => = 1 a
        FT.SEARCH de Kindern LANGUAGE english NOCONTENT => = 0
        FT.SEARCH en Haus LANGUAGE german NOCONTENT => = 0
        FT.SEARCH ru книга NOCONTENT => = 1 a
        FT.SEARCH el άνθρωπος NOCONTENT => = 1 a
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
        FT.SEARCH j tea·~@kind:{new} NOCONTENT => = 2 j2 j1
        FT.SEARCH j @kind:{old}|@kind:{new}=>{$weight:3} NOCONTENT WITHSCORES DIALECT 2 => = 2 j2 3 j1 0";
    check(&mut node.client(), dialogue);
}
