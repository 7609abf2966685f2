//! A setting has one value, and a retired password stays dead.

use holdfast_harness::cluster::Suite;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use super::claims::{status_says, status_with};
use super::remedies::answers;
use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("settings").with_medium_timers();

pub fn restart_with(node: &mut Node, options: &[&str]) {
    node.terminate();
    node.add_options(options);
    node.start();
}

#[test]
fn a_change_of_a_setting_lasts_or_is_refused_or_is_a_problem() {
    let mut set = ReplicaSet::formed(SUITE, "settings", &["--timeout", "500", "--masterauth", "hunter2"]);
    let address = set.nodes[1].address();
    let config = |line: &str| tool(&format!("config {line} --node {address}"));
    assert_eq!(set.nodes[2].say("CONFIG SET timeout 600"), "OK");
    status_says(&set.nodes[0], "it has timeout \"600\", its master has \"500\"");
    let shown = config("show").unwrap();
    assert_has(&shown, &["600 (file: 500) until a restart"]);
    assert!(!shown.contains("hunter2"));

    assert_has(&config("set timeout 700").unwrap(), &["timeout  stored  all      700 (file: 500)"]);
    assert_has(&set.nodes[2].say("CONFIG SET timeout 600"), &["holdfast config set timeout"]);
    assert_has(&set.service_client(2).say("CONFIG SET wal-retain-size 1"), &["own port"]);
    for refused in [
        "archive-keep 1",
        "databases 3",
        "timeout soon",
        "requirepass pw",
        "client-output-buffer-limit normal 1 0 0",
    ] {
        config(&format!("set {refused}")).unwrap_err();
    }
    restart_with(&mut set.nodes[2], &[]);
    status_says(&set.nodes[0], "OK ");
    // The default value is an edit, too.
    restart_with(&mut set.nodes[2], &["--timeout", "0"]);
    status_says(&set.nodes[0], "timeout in its file has no effect");
    assert_eq!(set.nodes[2].say("CONFIG GET timeout"), "timeout 700");
    config("unset timeout").unwrap();
    assert_eq!([0, 2].map(|it| set.nodes[it].say("CONFIG GET timeout")), ["timeout 500", "timeout 0"]);

    (1..3).for_each(|member| set.kill9(member));
    assert_ne!(set.nodes[0].say("HF.CONFIG SET timeout 800"), "OK");
    assert_eq!(set.nodes[0].say("CONFIG GET timeout"), "timeout 500");
}

#[test]
fn a_lone_node_stores_settings_for_its_replica_set_and_objects_to_a_password_without_effect() {
    let mut node = Node::temporary(SUITE.binary, &["--at-least-once-keys", "a*"]);
    node.client().run_all(&["HF.CONFIG SET at-least-once-keys b*"]);
    tool(&format!("config set timeout 700 --node {}", node.address())).unwrap();
    node.client().run_all(&["ACL SETUSER default -flushall"]);
    restart_with(&mut node, &[]);
    assert_eq!(node.say("CONFIG GET timeout"), "timeout 700");
    restart_with(&mut node, &["--requirepass", "new"]);
    status_says(&node, "does not have the valid password");
    restart_with(&mut node, &[&["--replica-set", "main"], SUITE.timers.options()].concat());
    answers(&node, "CONFIG GET timeout", "timeout 700");
    restart_with(&mut node, &[]);
    answers(&node, "HF.CONFIG SET timeout 800", "OK");
    assert_eq!(node.say("CONFIG GET at-least-once-keys"), "at-least-once-keys b*");
}

#[test]
fn an_old_file_revives_no_password_and_an_unknown_one_is_a_problem() {
    let mut set = ReplicaSet::formed(SUITE, "passwords", &[]);
    let restart = |node: &mut Node, password: &str| {
        let file = node.directory().join("users");
        std::fs::write(&file, format!("user admin on >pw ~* &* +@all\nuser shop on >{password}\n")).unwrap();
        restart_with(node, &["--requirepass", password, "--aclfile", "users", "--shutdown-timeout", "1"]);
    };
    let status = |set: &ReplicaSet, part| status_with(&set.nodes[0], " --user admin -a pw", part);
    for password in ["old", "new"] {
        set.nodes.iter_mut().for_each(|node| restart(node, password));
        status(&set, "OK ");
    }
    restart(&mut set.nodes[2], "unknown");
    status(&set, "does not have the valid password");
    status_with(&set.nodes[0], " -a new", "NOT CHECKED");
    for member in [2, 1] {
        restart(&mut set.nodes[member], "new");
        restart_with(&mut set.nodes[member], &["--requirepass", ""]);
        status_with(&set.nodes[0], " -a new", "does not have the valid password");
    }
    assert!(set.nodes.iter().all(|node| node.say("PING").starts_with("NOAUTH")));
    restart(&mut set.nodes[1], "new");
    restart(&mut set.nodes[2], "old");
    status(&set, "OK ");
    let works = |login: &str| set.nodes[2].say(&format!("AUTH {login}")) == "OK";
    let logins = ["old", "shop old", "new", "shop new"];
    assert_eq!(logins.map(works), [false, false, true, true]);
    // This stores that member's users.
    set.client(2).run_all(&["AUTH new", "ACL SETUSER default -flushall"]);
    assert_eq!(logins.map(works), [false, false, true, true]);
    let mut admin = set.client(2);
    admin.say("AUTH new");
    assert_has(&admin.say("ACL LOAD"), &["retired password of the user shop"]);
    set.client(0).run_all(&["AUTH new", "ACL SETUSER default resetpass >stored", "ACL LOAD"]);
    assert_eq!(
        ["new", "stored"].map(works),
        [false, true],
        "a file without `default` leaves that user alone"
    );
    set.client(0).run_all(&["AUTH stored", "CONFIG SET requirepass old"]);
    wait_until("the password that an operator asks for", || works("old"));
}

#[test]
fn a_lone_node_retires_passwords_as_a_cluster_does_and_its_replica_set_knows_them() {
    let mut node = Node::temporary(SUITE.binary, &["--requirepass", "a"]);
    let record = node.directory().join("passwords");
    let mut saved = Vec::new();
    let mut expect = |node: &Node, valid: &str| {
        wait_until("the passwords", || {
            "abcd".chars().all(|it| (node.say(&format!("AUTH {it}")) == "OK") == valid.contains(it))
        });
        wait_until("their record", || std::fs::read(&record).is_ok_and(|it| it != saved));
        saved = std::fs::read(&record).unwrap();
    };
    expect(&node, "a");
    node.client().run_all(&["AUTH a", "SET key 1", "CONFIG SET requirepass b"]);
    node.kill();
    node.start();
    expect(&node, "b");
    std::fs::remove_file(&record).unwrap();
    wait_until("the record to be back", || record.exists());
    status_with(&node, " -a b", "does not have the valid password");
    node.client().run_all(&["AUTH b", "CONFIG SET requirepass a", "ACL SETUSER default -flushall"]);
    expect(&node, "a");
    for (previous, valid) in [("a", "ac"), ("", "c")] {
        restart_with(&mut node, &["--requirepass", "c", "--requirepass-previous", previous]);
        expect(&node, valid);
    }
    status_with(&node, " -a c", "OK ");
    std::fs::write(node.directory().join("users"), "user default on >a ~* &* +@all").unwrap();
    for layout in [&["--aclfile", "users"], &["--replica-set", "main"]] {
        restart_with(&mut node, &[&layout[..], &["--requirepass", "a"], SUITE.timers.options()].concat());
        let mut client = node.client();
        client.say("AUTH c");
        wait_until("the record", || client.say("INFO safety").contains("retired_in_files:1"));
        assert_has(&client.say("ACL LOAD"), &["retired password"]);
    }
}

#[test]
fn an_old_aclfile_opens_no_node_and_a_password_may_change_while_the_node_grows() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    std::fs::write(node.directory().join("users"), "user default on nopass ~* &* +@all").unwrap();
    restart_with(&mut node, &["--requirepass", "a", "--aclfile", "users"]);
    node.client().run_all(&["AUTH a", "SET key 1", "ACL SETUSER default nopass"]);
    status_says(&node, "does not have the valid password");
    node.client().run_all(&["ACL SETUSER default >a", "ACL LOAD"]);
    assert_has(&node.say("PING"), &["NOAUTH"]);
    node.add_options(&[&["--replica-set", "main", "--requirepass", "b"], SUITE.timers.options()].concat());
    for previous in ["a", ""] {
        restart_with(&mut node, &["--requirepass-previous", previous]);
        wait_until("the files to count", || {
            node.say("AUTH b") == "OK" && (node.say("AUTH a") == "OK") != previous.is_empty()
        });
    }
}

#[test]
fn a_password_stays_retired_when_an_empty_node_grows_and_when_its_directory_leaves_the_set() {
    let mut node = Node::temporary(SUITE.binary, &["--requirepass", "old"]);
    node.client().run_all(&["AUTH old", "CONFIG SET requirepass new"]);
    let works = |node: &Node, logins: [&str; 2]| logins.map(|it| node.say(&format!("AUTH {it}")) == "OK");
    restart_with(&mut node, &[&["--replica-set", "main"], SUITE.timers.options()].concat());
    wait_until("the lone node's record", || works(&node, ["old", "new"]) == [false, true]);
    let mut client = node.client();
    client.run_all(&["AUTH new", "CLUSTER ADDSLOTSRANGE 0 16383"]);
    wait_until("a stored user", || client.say("ACL SETUSER shop on >pw") == "OK");

    restart_with(&mut node, &["--replica-set", ""]);
    assert_eq!(works(&node, ["old", "shop pw"]), [false, true]);
    restart_with(&mut node, &["--requirepass", ""]);
    node.client().run_all(&["AUTH new", "REPLICAOF NO ONE"]);
    node.kill();
    node.start();
    assert_has(&node.say("PING"), &["NOAUTH"]);
    restart_with(&mut node, &["--requirepass", "old"]);
    assert_eq!(works(&node, ["old", "shop pw"]), [false, true]);
}

#[test]
fn a_detached_directory_has_the_last_settings_of_its_set_and_not_those_from_before() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let store = |node: &Node, policy: &str| {
        let line = format!("config set maxmemory-policy {policy} --node {}", node.address());
        wait_until("a stored value", || tool(&line).is_ok());
    };
    node.say("SET key 1");
    store(&node, "allkeys-lru");
    restart_with(&mut node, &[&["--replica-set", "main"], SUITE.timers.options()].concat());
    answers(&node, "CONFIG GET maxmemory-policy", "maxmemory-policy allkeys-lru");
    answers(&node, "SET key 2", "OK");
    store(&node, "volatile-ttl");
    tool(&format!("config set min-replicas-to-write 1 --node {}", node.address())).unwrap();
    restart_with(&mut node, &["--replica-set", ""]);
    assert_has(&node.say("CONFIG GET maxmemory-policy"), &["volatile-ttl"]);
    assert_eq!(node.say("REPLICAOF NO ONE"), "OK");
    node.kill();
    node.start();
    assert_has(&node.say("CONFIG GET maxmemory-policy"), &["volatile-ttl"]);
    answers(&node, "SET key 3", "OK");
}

#[test]
fn a_start_finishes_a_replicaof_no_one_that_has_not_stored_the_users() {
    let mut node =
        Node::temporary(SUITE.binary, &[&["--replica-set", "main"], SUITE.timers.options()].concat());
    answers(&node, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(&node, "ACL SETUSER shop on >pw", "OK");
    tool(&format!("config set timeout 600 --node {}", node.address())).unwrap();
    restart_with(&mut node, &["--replica-set", ""]);
    let mark = node.directory().join("detaching");
    std::fs::create_dir(&mark).unwrap();
    assert_has(&node.say("REPLICAOF NO ONE"), &["still read-only"]);
    std::fs::remove_dir(&mark).unwrap();
    // This leaves what a crash in the middle does: the mark, and a log without the user and the setting.
    node.client().run_all(&["REPLICAOF NO ONE", "ACL DELUSER shop"]);
    tool(&format!("config unset timeout --node {}", node.address())).unwrap();
    node.kill();
    assert!(!mark.exists());
    std::fs::write(&mark, "").unwrap();
    for _ in 0..2 {
        node.start();
        assert_eq!([node.say("AUTH shop pw"), node.say("CONFIG GET timeout")], ["OK", "timeout 600"]);
        assert!(!mark.exists());
        node.kill();
    }
}

#[test]
fn a_restore_from_another_cluster_brings_back_no_user_that_the_target_has_deleted() {
    for password in [">leaked", "nopass"] {
        let [old, new] = [(); 2].map(|()| Node::temporary(SUITE.binary, &[]));
        old.client().run_all(&["SET key 1", &format!("ACL SETUSER shop on {password}")]);
        let url = format!("file://{}/saved", old.directory().display());
        tool(&format!("backup {url} --node {}", old.address())).unwrap();
        let restore = |more| tool(&format!("restore --archive {url} --into {}{more}", new.address()));
        restore("").unwrap();
        new.client().run_all(&["ACL DELUSER shop", "DEL key"]);
        assert_has(&restore("").unwrap_err(), &["the keys are restored", "left out: shop"]);
        assert_has(&new.say("AUTH shop leaked"), &["WRONGPASS"]);
        restore(" --users").unwrap();
        assert_eq!(new.say("AUTH shop leaked"), "OK");
    }
}

#[test]
fn a_password_stays_retired_in_a_restored_directory() {
    let restore = |node: &mut Node, options: &str| {
        let saved = tempfile::tempdir().unwrap();
        let url = format!("file://{}", saved.path().display());
        tool(&format!("backup {url} --node {} -a new", node.address())).unwrap();
        node.kill();
        std::fs::remove_dir_all(node.directory()).unwrap();
        tool(&format!("restore --archive {url} --dir {}{options}", node.directory().display())).unwrap();
    };
    let mut node = Node::temporary(SUITE.binary, &["--requirepass", "old"]);
    node.client().run_all(&["AUTH old", "SET key 1", "CONFIG SET requirepass new"]);
    restore(&mut node, " --only key");
    node.start();
    assert_has(&node.say("AUTH old"), &["WRONGPASS"]);
    assert_has(&node.say("GET key"), &["NOAUTH"]);
    restart_with(&mut node, &["--requirepass", "new"]);
    node.client().run_all(&["AUTH new", "GET key", "ACL SETUSER default -debug"]);

    // The backup is from the middle of a change, and the file from its end.
    restart_with(&mut node, &["--requirepass", "newer", "--requirepass-previous", "new"]);
    restore(&mut node, "");
    node.add_options(&["--requirepass-previous", ""]);
    node.start();
    wait_until("the file to count", || node.say("AUTH new").contains("WRONGPASS"));
    assert_eq!(node.say("AUTH newer"), "OK");
}

#[test]
fn a_line_for_default_that_makes_a_change_of_requirepass_void_is_a_problem() {
    let mut node = Node::temporary(SUITE.binary, &["--requirepass", "old"]);
    node.client().run_all(&["AUTH old", "ACL SETUSER default >new"]);
    std::fs::write(node.directory().join("users"), "user default on >old >new ~* &* +@all").unwrap();
    restart_with(&mut node, &["--requirepass", "new", "--requirepass-previous", "old", "--aclfile", "users"]);
    status_with(&node, " -a new", "overrides requirepass");
    restart_with(&mut node, &["--requirepass-previous", ""]);
    status_with(&node, " -a new", "overrides requirepass");
    node.client().run_all(&["AUTH new", "ACL SETUSER default resetpass >new"]);
    status_with(&node, " -a new", "OK ");
}

#[test]
fn a_line_for_default_with_more_passwords_than_requirepass_is_a_problem_and_retires_none() {
    let node =
        Node::temporary(SUITE.binary, &["--requirepass", "a", "--user", "default on >a >b ~* &* +@all"]);
    status_with(&node, " -a b", "keep only one of the two");
    node.client().run_all(&["AUTH a", "ACL SETUSER shop on >pw"]);
    status_with(&node, " -a b", "keep only one of the two");
}
