//! Clients that connect through `unixsocket`.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use crate::BINARY;

/// Sends a command, and returns the first line of its reply. The line is empty if the connection has ended.
fn ask(socket: &mut BufReader<UnixStream>, command: &str) -> String {
    socket.get_mut().write_all(format!("{command}\r\n").as_bytes()).ok();
    next_line(socket)
}

fn next_line(socket: &mut BufReader<UnixStream>) -> String {
    let mut line = String::new();
    socket.read_line(&mut line).ok();
    line.trim_end().to_owned()
}

/// Connects as soon as the node serves.
fn connect(path: &Path) -> BufReader<UnixStream> {
    let mut connected = None;
    wait_until("the socket serves", || {
        connected = UnixStream::connect(path).ok().map(BufReader::new);
        connected.as_mut().is_some_and(|socket| ask(socket, "PING") == "+PONG")
    });
    connected.unwrap()
}

#[test]
fn the_socket_has_its_permissions_survives_a_crash_and_is_removed_at_a_stop() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let mut node =
        Node::temporary(BINARY, &["--unixsocket", path.to_str().unwrap(), "--unixsocketperm", "760"]);
    let mut socket = connect(&path);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o760);
    assert_eq!(ask(&mut socket, "SET greeting hello"), "+OK");
    ask(&mut socket, "CLIENT INFO");
    assert!(next_line(&mut socket).contains(" flags=U "));
    node.kill();
    node.start();
    assert_eq!(ask(&mut connect(&path), "STRLEN greeting"), ":5");
    node.terminate();
    assert!(!path.exists());
}

#[test]
fn a_node_takes_neither_a_socket_that_is_in_use_nor_another_file() {
    let folder = tempfile::tempdir().unwrap();
    let [socket, file] = ["socket", "file"].map(|name| folder.path().join(name));
    let _first = Node::temporary(BINARY, &["--unixsocket", socket.to_str().unwrap()]);
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    std::fs::write(&file, "data").unwrap();
    for (path, reason) in [(&socket, "another process listens"), (&file, "not a socket")] {
        let mut second = std::process::Command::new(BINARY);
        second
            .args(["server", "--port", "0", "--unixsocket"])
            .arg(path)
            .arg("--dir")
            .arg(folder.path().join("second"));
        let output = second.output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{output:?}"
        );
    }
    connect(&socket);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "data");
}

#[test]
fn a_relative_path_begins_at_the_data_directory() {
    let node = Node::temporary(BINARY, &["--unixsocket", "relative.sock"]);
    connect(&node.directory().join("relative.sock"));
}

#[test]
fn port_0_turns_tcp_off_on_a_node_with_a_socket() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let node = Node::temporary(
        BINARY,
        &["--unixsocket", path.to_str().unwrap(), "--enable-protected-configs", "local"],
    );
    let mut socket = connect(&path);
    assert_eq!(ask(&mut socket, "CONFIG SET port 0"), "+OK");
    assert_eq!(node.log().matches("ready to accept connections").count(), 2, "no other port was opened");
}

#[test]
fn a_job_returns_to_its_list_only_if_the_client_closes_the_socket_without_reading_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let options = ["--unixsocket", path.to_str().unwrap(), "--at-least-once-keys", "jobs"];
    let node = Node::temporary(BINARY, &options);
    let mut client = node.client();
    client.run_all(&["RPUSH jobs read unread"]);
    let mut reader = connect(&path);
    ask(&mut reader, "LPOP jobs");
    assert_eq!(next_line(&mut reader), "read");
    drop(reader);
    let mut leaver = connect(&path);
    leaver.get_mut().write_all(b"LPOP jobs\r\n").unwrap();
    wait_until("the pop", || client.say("LPOS jobs unread") != "0");
    drop(leaver);
    wait_until("the job is back", || client.say("LLEN jobs") != "0");
    assert_eq!(client.say("LRANGE jobs 0 -1"), "unread");
}

#[test]
fn the_socket_of_a_replica_forwards_to_the_master_also_through_a_handover() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let mut set = ReplicaSet::formed(crate::suite("unix_socket"), "forwards", &[]);
    let replica = (set.wait_until_settled() + 1) % 3;
    set.stop(replica);
    set.nodes[replica].add_options(&["--unixsocket", path.to_str().unwrap()]);
    set.restart(replica);
    set.wait_until_settled();
    let mut socket = connect(&path);
    assert_eq!(["SELECT 3", "INCR counter"].map(|command| ask(&mut socket, command)), ["+OK", ":1"]);
    set.hand_over_to(replica);
    assert_eq!(ask(&mut socket, "INCR counter"), ":2");
}
