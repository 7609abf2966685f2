//! The way back into the past: undo, restore and backup.

use holdfast_harness::process::Node;
use holdfast_harness::sample_data;

use crate::{SMALL_LOG, SUITE, asking, holdfast, lone_node};

#[test]
fn a_flushall_is_undone_and_a_named_moment_is_restored() {
    let folder = tempfile::tempdir().unwrap();
    let node = lone_node(&["--archive", &format!("file://{}", folder.path().display())]);
    let address = node.address();
    node.client().run_all(&["MSET price 1 stock 1"]);
    holdfast(&format!("restore-point before-sale --node {address}"));
    node.client().run_all(&["SET price 2", "FLUSHALL", "SET stock 3"]);

    let diff = holdfast(&format!("wal diff --node {address}"));
    let undo = diff.lines().find_map(|line| line.split_once("to undo it: holdfast ")).expect(&diff).1;
    holdfast(undo);
    assert_eq!(node.say("MGET price stock"), "2 3");

    holdfast(&format!("restore --until before-sale --replace --only price --into {address}"));
    assert_eq!(node.say("MGET price stock"), "1 3");
}

#[test]
fn a_backup_becomes_the_directory_of_a_new_node() {
    let (node, folder) = (lone_node(&[]), tempfile::tempdir().unwrap());
    sample_data::write_all(asking(node.client()));
    let written = sample_data::read_all(asking(node.client()));
    let (url, restored) =
        (format!("file://{}/backup", folder.path().display()), folder.path().join("restored"));
    holdfast(&format!("backup --node {} {url}", node.address()));
    drop(node);
    holdfast(&format!("restore --archive {url} --dir {}", restored.display()));
    let new = Node::started(SUITE.binary, &restored, &SMALL_LOG);
    assert_eq!(sample_data::differences(&written, asking(new.client())), [""; 0]);
}
