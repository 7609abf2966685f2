//! Makes false what an OK, an HTTP 200 or an exit code 0 claims. docs/internals/claims.md lists the claims.

use std::fs;
use std::path::Path;

use holdfast_harness::cluster::{Suite, redis_cli};
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::web;
use holdfast_test_support::files::{copy, files, flip};
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::remedies::{SEGMENTS, answers, fill, sees, segments};
use crate::tool::{assert_has, tool};

const SUITE: Suite = crate::suite("claims").with_medium_timers();

/// Waits until `holdfast status` prints `part`. Only with "OK " may it succeed.
#[track_caller]
pub fn status_says(node: &Node, part: &str) {
    status_with(node, "", part);
}

/// As [`status_says`], with options that begin with a space.
#[track_caller]
pub fn status_with(node: &Node, options: &str, part: &str) {
    wait_for(part, TIMEOUT, || match tool(&format!("status --node {}{options}", node.address())) {
        Ok(_) if part == "OK " => None,
        Err(text) if text.contains(part) => None,
        Ok(text) | Err(text) => Some(text),
    });
}

fn delete_files(node: &Node) {
    ["wal", "images", "metadata"].iter().for_each(|name| _ = fs::remove_dir_all(node.directory().join(name)));
}

#[test]
fn wal_verify_fails_for_each_file_that_a_start_would_miss() {
    let mut node = Node::temporary(SUITE.binary, &[&SEGMENTS[..], &["--replica-set", "main"]].concat());
    answers(&node, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    answers(&node, "SET first 1", "OK");
    fill(&node, "imaged");
    node.client().run_all(&["SAVE", "ACL SETUSER shop on >pw"]);
    fill(&node, "logged");
    node.kill();
    fn first(root: &Path, folder: &str, ending: &str) -> std::path::PathBuf {
        files(&root.join(folder), ending).remove(0)
    }
    let verify = |harm: fn(&Path)| {
        let copied = tempfile::tempdir().unwrap();
        copy(node.directory(), copied.path());
        harm(copied.path());
        tool(&format!("wal verify {}", copied.path().display()))
    };
    assert_has(&verify(|_| ()).unwrap(), &["the snapshots of", "its last write is from"]);
    assert_has(&verify(|root| flip(&first(root, "images", ".img"), 200)).unwrap_err(), &[".img"]);
    assert_has(
        &verify(|root| fs::remove_file(first(root, "images", ".img")).unwrap()).unwrap_err(),
        &["removed"],
    );
    assert_has(&verify(|root| flip(&first(root, "metadata", ".wal"), 20)).unwrap_err(), &["its metadata"]);
    verify(|root| fs::remove_file(root.join("node")).unwrap()).unwrap_err();
    let keep_newest = |root: &Path| {
        files(&root.join("wal"), ".wal").iter().rev().skip(1).for_each(|it| fs::remove_file(it).unwrap())
    };
    assert_has(&verify(keep_newest).unwrap_err(), &["beginning of the log is missing"]);

    let metadata = tool(&format!("wal dump {}/metadata", node.directory().display())).unwrap();
    assert_has(&metadata, &["founds cluster", "AssignSlots", "SetUsers: set user shop"]);
    assert!(!metadata.contains(['{', '[']), "a record is shown as a Rust value: {metadata}");
    assert!(!metadata.contains('#'), "the hash of a password is shown");
}

#[test]
fn a_node_makes_up_for_deleted_older_files_and_takes_no_writes_without_the_others() {
    let metrics = free_port();
    let mut node = Node::temporary(
        SUITE.binary,
        &[&SEGMENTS[..], &["--metrics-port", &metrics.to_string(), "--scrub-rate", "0"]].concat(),
    );
    fill(&node, "imaged");
    node.say("SAVE");
    let digest = fill(&node, "logged");
    fs::remove_file(segments(&node).iter().rev().nth(2).unwrap()).unwrap();
    files(&node.directory().join("images"), ".img").iter().for_each(|it| fs::remove_file(it).unwrap());
    wait_until("a checkpoint", || node.client().info::<u64>("rdb_saves") > 1);
    status_says(&node, "OK ");
    let saves = node.client().info::<u64>("rdb_saves");
    let snapshot = fs::File::options().write(true).open(&files(&node.directory().join("images"), ".img")[0]);
    snapshot.unwrap().set_len(100).unwrap();
    wait_until("a checkpoint for the slot snapshot that is cut short", || {
        node.client().info::<u64>("rdb_saves") > saves
    });
    node.kill();
    node.start();
    assert_eq!(node.say("DEBUG DIGEST"), digest);

    assert_eq!(web::get(metrics, "/writable").0, 200);
    node.say("CONFIG SET min-replicas-to-write 1");
    assert_eq!(["/writable", "/readyz"].map(|path| web::get(metrics, path).0), [503, 200]);
    delete_files(&node);
    sees("this node's files were deleted", || node.log());
    assert_has(&node.say("SET key value"), &["MISCONF", "files_deleted"]);
    assert_eq!(["/readyz", "/healthz"].map(|path| web::get(metrics, path).0), [503, 200]);
}

#[test]
fn a_huge_write_right_after_a_deletion_leaves_the_memory_within_reach() {
    let node = Node::temporary(SUITE.binary, &SEGMENTS);
    node.say("SET kept 1");
    delete_files(&node);
    let script = "for i = 1, 80 do redis.call('SET', i, ('x'):rep(2 ^ 20)) end";
    node.client().call(&["EVAL", script, "0"]);
    assert_has(&node.say("SET key value"), &["files_deleted"]);
    tool(&format!("backup file://{}/saved --node {}", node.directory().display(), node.address())).unwrap();
}

#[test]
fn a_log_that_is_cut_short_under_writes_takes_no_more() {
    let node = Node::temporary(SUITE.binary, &[]);
    node.say("SET lost 1");
    fs::write(&segments(&node)[0], "").unwrap();
    sees("files_deleted", || node.say("SET key value"));
}

#[test]
fn a_member_whose_header_or_metadata_are_replaced_takes_no_more_writes() {
    let harms: [fn(&Path); 3] = [
        |root| fs::write(root.join("node"), "").unwrap(),
        |root| files(&root.join("metadata"), ".wal").iter().for_each(|it| fs::write(it, "").unwrap()),
        |root| {
            fs::rename(root.join("metadata"), root.join("moved")).unwrap();
            copy(&root.join("moved"), &root.join("metadata"));
        },
    ];
    let nodes = harms.map(|harm| {
        let node = Node::temporary(SUITE.binary, &[&SEGMENTS[..], &["--replica-set", "main"]].concat());
        answers(&node, "CLUSTER ADDSLOTSRANGE 0 16383", "OK");
        // A new set writes its format level into the header, which would undo the first harm.
        answers(&node, "JSON.SET document $ 1", "OK");
        harm(node.directory());
        node
    });
    nodes.iter().for_each(|node| sees("files_deleted", || node.say("SET key value")));
}

#[test]
fn a_backup_that_lacks_its_users_fails_the_check_and_brings_no_older_ones() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let (root, from) = (node.directory().to_owned(), node.address());
    let url = format!("file://{}/saved", root.display());
    for password in ["leaked", "fresh"] {
        node.client().run_all(&["SET key 1", &format!("ACL SETUSER shop on resetpass >{password}")]);
        // Backups within one second are refused.
        wait_for("the backup", TIMEOUT, || tool(&format!("backup {url} --node {from}")).err());
    }
    tool(&format!("wal verify {url}")).unwrap();
    let list = |folder: &Path| fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let mut setups = vec![root.join("saved")];
    for _ in ["cluster", "shard", "backup", "setup"] {
        setups = setups.iter().filter(|it| it.is_dir()).flat_map(|it| list(it)).collect();
    }
    setups.retain(|it| it.ends_with("setup"));
    setups.sort();
    let newest_point = list(&setups[0].join("../../../restore-points")).max().unwrap();
    for (lost, complaint) in [(&setups[0], "the users"), (&newest_point, "has no restore point")] {
        fs::rename(lost, root.join("aside")).unwrap();
        assert_has(&tool(&format!("restore --verify --archive {url}")).unwrap_err(), &[complaint]);
        fs::rename(root.join("aside"), lost).unwrap();
    }
    fs::remove_dir_all(setups.last().unwrap()).unwrap();
    assert_has(&tool(&format!("wal verify {url}")).unwrap_err(), &["the users"]);
    let new = Node::temporary(SUITE.binary, &[]);
    let restore = tool(&format!("restore --archive {url} --into {}", new.address()));
    assert_has(&restore.unwrap_err(), &["the users are not"]);
    assert_has(&new.say("AUTH shop leaked"), &["WRONGPASS"]);

    node.kill();
    fs::write(root.join("passwords"), "cut").unwrap();
    assert_has(&tool(&format!("wal verify {}", root.display())).unwrap_err(), &["passwords is damaged"]);
}

#[test]
fn an_import_from_a_source_that_lacks_its_data_fails() {
    let target = Node::temporary(SUITE.binary, &[]);
    let (empty, replica) = (Node::temporary(SUITE.binary, &["--replica-set", "main"]), Node::redis_server());
    replica.say(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    for (source, why) in [(empty, "no master with slots"), (replica, "does not reach its master")] {
        let import = tool(&format!("import --from {} --to {}", source.address(), target.address()));
        assert_has(&import.unwrap_err(), &[why]);
    }
}

#[test]
fn members_without_files_are_no_copies_and_a_backup_saves_their_memory() {
    let mut set = ReplicaSet::formed(SUITE, "deleted", &SEGMENTS);
    set.wait_until_settled();
    let digest = fill(&set.nodes[0], "key");
    delete_files(&set.nodes[0]);
    status_says(&set.nodes[1], "copies   2");
    wait_until("a handover", || !set.is_master(0));
    let master = set.master();
    for member in [3 - master, master] {
        delete_files(&set.nodes[member]);
        sees("this node's files were deleted", || set.nodes[member].log());
    }
    status_says(&set.nodes[1], "0 of 3 voters");
    assert_has(
        &tool(&format!("cluster check-restart {}", set.addresses().join(" "))).unwrap_err(),
        &["backup"],
    );
    let (url, new) =
        (format!("file://{}/saved", set.directory().display()), Node::temporary(SUITE.binary, &[]));
    tool(&format!("backup {url} --node {}", set.nodes[1].address())).unwrap();
    tool(&format!("restore --archive {url} --into {}", new.address())).unwrap();
    assert_eq!(new.say("DEBUG DIGEST"), digest);
    set.kill9(master);
    let (port, file) = (set.nodes[0].port.to_string(), format!("{}/saved.rdb", set.directory().display()));
    assert!(redis_cli(&["-p", &port, "--rdb", &file]).status.success(), "a replica's memory is within reach");
}

#[test]
fn a_copy_of_the_data_has_the_elements_in_flight_or_fails() {
    let node =
        Node::temporary(SUITE.binary, &["--at-least-once-keys", "*", "--at-least-once-confirm-time", "0"]);
    node.client().run_all(&["RPUSH jobs a b c d e", "RPUSH emptied x"]);
    let _workers = ["LPOP jobs 2", "RPOP jobs 2", "LPOP emptied"].map(|pop| {
        let mut worker = node.client();
        worker.say(pop);
        worker
    });
    let (path, from) = (node.directory().join("copy").display().to_string(), node.address());
    assert!(redis_cli(&["-p", &node.port.to_string(), "--rdb", &format!("{path}.rdb")]).status.success());
    tool(&format!("backup file://{path} --node {from}")).unwrap();
    for way in [format!("import --from {path}.rdb --to"), format!("restore --archive file://{path} --into")] {
        let target = Node::temporary(SUITE.binary, &[]);
        tool(&format!("{way} {}", target.address())).unwrap();
        assert_eq!(
            ["jobs", "emptied"].map(|it| target.say(&format!("LRANGE {it} 0 -1"))),
            ["a b c d e", "x"]
        );
        assert_has(
            &tool(&format!("import --from {from} --to {}", target.address())).unwrap_err(),
            &["5 popped"],
        );
    }
}

#[test]
fn the_shipped_file_of_a_replica_set_passes_its_check() {
    let check = "server --check ../configs/replica-set/holdfast.conf --cluster-secret a-long-secret";
    tool(check).unwrap();
    assert_has(&tool(&format!("{check} --port 6379")).unwrap_err(), &["both 6379"]);
    let lone = |options| tool(&format!("server --check --port 7000 {options}"));
    assert_has(&lone("--bind db.example --port 0").unwrap_err(), &["not an IP address"]);
    tool("server --check --metrics-port 6379").unwrap();
    assert_has(&lone("--bind 0.0.0.0 --metrics-port 7000").unwrap_err(), &["would both listen"]);
    lone("--bind 127.0.0.2 --metrics-bind 127.0.0.1 --metrics-port 7000").unwrap();
}

#[test]
fn keys_in_a_database_that_is_no_longer_configured_are_a_problem() {
    let mut node = Node::temporary(SUITE.binary, &["--databases", "21"]);
    node.client().run_all(&["SELECT 20", "SET key 1"]);
    for (databases, part) in [("20", "restart the node with databases 21"), ("21", "OK ")] {
        node.terminate();
        node.add_options(&["--databases", databases]);
        node.start();
        status_says(&node, part);
    }
}

#[test]
fn an_import_fails_if_it_cannot_copy_a_search_index() {
    // Any command that answers with a list of texts can stand in for the module's.
    let (directory, target) = (tempfile::tempdir().unwrap(), Node::temporary(SUITE.binary, &[]));
    let options = ["--rename-command", "TIME", "FT._LIST"];
    let mut source = Node::from_program(&["redis-server"], directory.path(), &options);
    source.start();
    let import = format!("import --from {} --to {}", source.address(), target.address());
    assert_has(&tool(&import).unwrap_err(), &["cannot hold the search index"]);
    tool(&format!("{import} --without FT.*")).unwrap();
}

#[test]
fn a_master_without_files_exports_its_memory_although_a_write_can_never_be_committed() {
    let mut set = ReplicaSet::formed(SUITE, "uncommitted", &[]);
    set.wait_until_settled();
    (1..3).for_each(|member| set.pause(member));
    let mut waiting = set.client(0);
    waiting.send(&["SET", "key", "value"]).unwrap();
    (1..3).for_each(|member| set.kill9(member));
    delete_files(&set.nodes[0]);
    let (port, file) = (set.nodes[0].port.to_string(), format!("{}/saved.rdb", set.directory().display()));
    let export = ["60", "redis-cli", "-p", &port, "--rdb", &file];
    assert!(std::process::Command::new("timeout").args(export).output().unwrap().status.success());
}
