//! The node's log says which user changed the node, with what result, and which clients were refused.

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

use crate::BINARY;

/// What the node logs while it answers this command.
fn logged(node: &Node, client: &mut Client, command: &str) -> String {
    let before = node.log().len();
    client.call_line(command);
    node.log().split_off(before)
}

#[test]
fn granted_permissions_and_outcomes_are_logged_and_passwords_are_not() {
    let node = Node::temporary(BINARY, &["--loglevel", "nothing"]);
    let mut admin = node.client();
    let padding = "on ".repeat(100);
    let (has_run, has_failed) = ("has run", "was refused, or has failed");
    for (command, outcome, shown) in [
        ("ACL SETUSER app on >hunter2 ~app:* (+get ~b)", has_run, "app on (redacted) ~app:* (+get ~b)"),
        (&format!("ACL SETUSER mallory {padding}+@all"), has_run, "on +@all"),
        ("ACL SETUSER app hunter2 +@all", has_failed, "app (redacted) +@all"),
        ("ACL DELUSER default", has_failed, "cannot be removed"),
        ("CONFIG SET maxmemory nonsense", has_failed, "must be a memory value"),
        ("CONFIG SET archive s3://id:hunter2@bucket", has_failed, "archive (redacted)"),
        ("CONFIG SET maxmemory requirepass hunter2 x", has_failed, "requirepass (redacted)"),
        (
            &format!("CONFIG SET locale-collate {} protected-mode no", "x".repeat(200_000)),
            has_run,
            "protected-mode no",
        ),
        (&format!("CONFIG SET{}", " hz 1".repeat(100_000)), has_failed, "duplicate"),
        ("SWAPDB 0 1", has_run, "SWAPDB"),
        ("FLUSHALL", has_run, "user=default"),
        ("ACL LOG RESET", has_run, "ACL LOG RESET"),
        ("MONITOR", has_run, "MONITOR"),
    ] {
        let lines = logged(&node, &mut admin, command);
        let last = lines.lines().rfind(|line| line.contains("an administrative command")).unwrap_or_default();
        assert!(last.contains(outcome) && last.contains(shown) && last.len() < 2000, "{command}: {lines}");
    }
    assert!(!node.log().contains("hunter2"), "{}", node.log());
}

#[test]
fn the_commands_of_the_tools_are_logged_without_data_and_a_stream_only_once() {
    let node = Node::temporary(BINARY, &["--user", "other on nopass ~* +@all"]);
    let mut client = node.client();
    for (command, shown) in [
        ("HF.ARCHIVE TOKENS 5", Some("TOKENS 5")),
        ("HF.ARCHIVE POSITION", None),
        ("HF.STANDBY CHANGE hunter2 hunter2 hunter2", Some("CHANGE (redacted)")),
        ("HF.ZRESTORE board ACCEPTLOSS", Some("board ACCEPTLOSS")),
        ("HF.IMPORT APPLY run 0 x a 3 SET k hunter2", None),
        ("HF.IMPORT BEGIN run there", Some("BEGIN run there")),
        ("HF.IMPORT APPLY run 0  a 3 SET k hunter2", Some("APPLY (redacted)")),
        ("HF.IMPORT APPLY run 0 a b 3 SET k hunter2", None),
        ("HF.IMPORT APPLY run 0 b c 1 FLUSHALL", Some("FLUSHALL")),
        ("AUTH other x", None),
        ("HF.IMPORT APPLY run 0 c d 3 SET k hunter2", Some("user=other")),
        ("HF.IMPORT APPLY run 0 d e 2 DEL k 3 SET j hunter2 3 SADD j x", Some("INCOMPLETE")),
    ] {
        let before = node.log().len();
        let reply = client.call(&Vec::from_iter(command.split(' ')));
        let log = node.log().split_off(before);
        let line = log.lines().find(|line| line.contains("an administrative command"));
        let is_right = shown.map_or(line.is_none(), |shown| line.is_some_and(|line| line.contains(shown)));
        assert!(is_right, "{command} => {reply}: {log}");
    }
    assert!(!node.log().contains("hunter2"), "{}", node.log());
}

#[test]
fn a_stream_whose_first_command_fails_later_is_not_logged_as_a_success() {
    let node = Node::temporary(BINARY, &["--cluster-enabled", "yes"]);
    node.client().run_all(&["CLUSTER ADDSLOTSRANGE 0 16383"]);
    wait_until("the node serves", || node.say("HF.ZPARTITION board") == "OK");
    let before = node.log().len();
    assert!(node.say("HF.ZRESTORE board PART 0 junk").starts_with("ERR"));
    let log = node.log().split_off(before);
    assert!(log.contains("has failed") && !log.contains("has run"), "{log}");
}

#[test]
fn refusals_are_logged_and_cannot_fill_the_log() {
    let options = ["--requirepass", "right", "--user", "app on >pw +get ~app:*"];
    let node = Node::temporary(BINARY, &options);
    let mut client = node.client();
    assert!(logged(&node, &mut client, "AUTH app wrong").contains(r#"user="app" why="wrong password""#));
    assert!(logged(&node, &mut client, "AUTH hunter2 app").contains("no such user"));
    for guess in 0..500 {
        assert!(client.call(&["AUTH", &guess.to_string()]).is_error_code("WRONGPASS"));
    }
    assert!(node.log().matches("a login was refused").count() <= 20 && !node.log().contains("hunter2"));
    assert!(client.call(&["AUTH", "app", "pw"]).is_ok());
    let lines = logged(&node, &mut client, "FLUSHALL");
    assert!(lines.contains("a command was refused") && lines.contains("flushall"), "{lines}");
}

/// The node checks the order of its locks, and ends if these two commands differ in it.
#[test]
fn a_client_is_listed_by_one_worker_while_another_logs_its_commands() {
    let node = Node::temporary(BINARY, &["--io-threads", "2"]);
    assert!(node.say("CLIENT LIST").contains("user=default"));
    assert!(logged(&node, &mut node.client(), "ACL LOG RESET").contains("ACL LOG RESET"));
}
