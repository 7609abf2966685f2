//! An import key by key says what it cannot copy before it copies the first key.

use holdfast_harness::cluster::ClusterUnderTest;
use holdfast_harness::process::Node;

use crate::BINARY;
use crate::tool::{assert_has, tool};

#[test]
fn all_obstacles_are_reported_before_the_first_key_is_copied() {
    let source = Node::temporary(BINARY, &[]);
    source.client().run_all(&[
        "SET first 1",
        "FT.CREATE shop SCHEMA kind TAG",
        "ACL SETUSER shop on >secret",
        "HF.CONFIG SET timeout 800",
        "SELECT 3",
        "SET other 1",
    ]);
    let target = ClusterUnderTest::lone_nodes(crate::suite("import-obstacles"), "sharded", 1, &[]);
    let to = &target.addresses()[0];
    tool(&format!("cluster create {to} --replicas 0")).unwrap();
    let import = |options: &str| tool(&format!("import --from {} --to {to}{options}", source.address()));
    let setting = format!("holdfast config set timeout '800' --node {to}");
    let all = ["nothing was copied", "database 3", "search indexes", "--with-users: shop", &setting];
    assert_has(&import("").unwrap_err(), &all);
    assert_has(&import(" --pattern oth*").unwrap_err(), &["database 3"]);
    assert_eq!(target.nodes[0].say("DBSIZE"), "0");

    assert_has(&import(" --pattern fir*").unwrap(), &["1 key copied"]);
    source.client().run_all(&["SELECT 3", "FLUSHDB"]);
    tool(&format!("config set timeout 800 --node {to}")).unwrap();
    let text = import(" --with-users --without FT.*").unwrap();
    assert!(text.contains("1 user copied") && !text.contains("warning"), "{text}");
}
