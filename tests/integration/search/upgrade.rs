//! The upgrade from version 1.0, whose program `HOLDFAST_OLD_BINARY` names.

use holdfast_harness::client::encode;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::{SUITE, check};
use crate::standby::support::{Service, Writers, assert_has_all, lists};
use crate::tool::{assert_has, tool};

fn old_program() -> String {
    std::env::var("HOLDFAST_OLD_BINARY").expect("HOLDFAST_OLD_BINARY names the program of version 1.0")
}

fn restart_as(node: &mut Node, program: &[&str]) {
    if node.is_running() {
        node.terminate();
    }
    node.set_program(program);
    node.start();
}

fn finish(node: &Node) {
    wait_for("the end of the upgrade", TIMEOUT, || {
        tool(&format!("upgrade finish --yes --node {}", node.address())).err()
    });
}

#[test]
#[ignore = "it needs the program of version 1.0: .ci/stress runs it"]
fn timed_a_replica_set_of_version_1_0_goes_forth_and_back_and_gets_documents_at_the_end() {
    let old = old_program();
    let (old, new) = (Vec::from_iter(old.split_whitespace()), [SUITE.binary, "server"]);
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}/archive", directory.path().display());
    let mut set = ReplicaSet::stopped(SUITE.with_medium_timers(), "from-1-0", 3, &["--archive", &url]);
    let mut standby = Node::new(SUITE.binary, &directory.path().join("standby"), &[]);
    set.nodes.iter_mut().chain([&mut standby]).for_each(|node| restart_as(node, &old));
    set.form();
    set.wait_until_settled();
    let (from, to) = (set.nodes[0].address().to_string(), standby.address().to_string());
    let service = Service::follow(&from, &to, &[]);
    let writers = Writers::start(&[0, 1, 2].map(|member| vec![set.service_address(member).port()]));
    for program in [&new[..], &old, &new] {
        for member in 0..3 {
            restart_as(&mut set.nodes[member], program);
            set.wait_until_settled();
            writers.wait_for_more();
        }
        restart_as(&mut standby, program);
        service.wait_until_caught_up(&to);
        let mut master = set.client(set.wait_until_settled());
        let refusal = if program == new { "holdfast upgrade finish" } else { "unknown command" };
        check(
            &mut master,
            &format!("JSON.SET d $ 1 => {refusal}\nFT.CREATE i SCHEMA f TAG => {refusal}\nSAVE"),
        );
        check(&mut master, "ACL SETUSER app +@json => ERR");
        check(&mut master, "ACL SETUSER app -hf.shard => ERR");
        assert_eq!(master.say("MODULE LIST"), "");
    }
    finish(&standby);
    finish(&set.nodes[0]);
    let master = set.wait_until_settled();
    super::wait_for_search(&set);
    check(&mut set.client(master), "FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC\nJSON.SET d $ {\"n\":1}");
    let acknowledged = writers.stop();
    service.wait_until_caught_up(&to);
    tool(&format!("restore-point end --node {from}")).unwrap();
    let restored = Node::temporary(SUITE.binary, &[]);
    tool(&format!("restore --archive {url} --into {}", restored.address())).unwrap();
    for node in set.nodes.iter().chain([&standby, &restored]) {
        wait_until("the document", || node.say("FT.SEARCH i @n:[1] NOCONTENT") == "1 d");
    }
    for node in [&set.nodes[master], &standby, &restored] {
        assert_has_all(&lists(&[node.port]), &acknowledged, u64::MAX);
    }
}

#[test]
#[ignore = "it needs the program of version 1.0: .ci/stress runs it"]
fn timed_an_import_of_documents_fails_until_the_upgrade_is_finished() {
    let (directory, old) = (tempfile::tempdir().unwrap(), old_program());
    let (mut target, file) =
        (Node::new(SUITE.binary, &directory.path().join("node"), &[]), directory.path().join("aof"));
    restart_as(&mut target, &Vec::from_iter(old.split_whitespace()));
    restart_as(&mut target, &[SUITE.binary, "server"]);
    std::fs::write(&file, encode(&["JSON.SET", "d", "$", "1"])).unwrap();
    let import = || tool(&format!("import --from {} --to {}", file.display(), target.address()));
    assert_has(&import().unwrap_err(), &["holdfast upgrade finish"]);
    finish(&target);
    import().unwrap();
    assert_eq!(target.say("JSON.GET d"), "1");
}
