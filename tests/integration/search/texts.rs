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
