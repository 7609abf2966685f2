//! `holdfast up`, `status` and `down`, run as the real tool.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use holdfast_harness::client::Client;
use holdfast_harness::cluster::text_of;
use holdfast_harness::cluster_view::{complaint, info};
use holdfast_harness::local_cluster::LocalCluster;
use holdfast_harness::mixed_keys::{assert_all_there, connect, write};
use holdfast_harness::timers::MEDIUM_TIMERS;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use crate::BINARY;
use crate::tool::{assert_has, holdfast, succeeded, tool};

/// Checks that the cluster's directory has a secret. Only its owner can read it there, and the process list
/// does not show it. Returns the secret.
fn assert_has_a_secret_of_its_own(dir: &Path, port: u16) -> String {
    let mut client = Client::connect(port).expect("a node answers");
    let file = dir.join("cluster-secret.conf");
    let text = std::fs::read_to_string(&file).expect("it is kept");
    let secret = text.split_whitespace().last().unwrap_or_default().to_owned();
    assert_eq!(secret.len(), 64, "{secret:?}");
    assert!(!client.call(&["CONFIG", "GET", "*"]).flat().contains(&secret));
    assert_eq!(std::fs::metadata(&file).expect("it is kept").permissions().mode() & 0o777, 0o600);
    let pid =
        std::fs::read_to_string(dir.join(port.to_string()).join("node.pid")).expect("a node's process id");
    let command_line = std::fs::read(format!("/proc/{pid}/cmdline")).expect("the node runs");
    assert!(!String::from_utf8_lossy(&command_line).contains(&secret));
    secret
}

#[test]
fn timed_up_starts_a_cluster_and_starts_it_again_with_its_data() {
    let cluster = LocalCluster::new(BINARY);
    let (dir, first_port) = (&*cluster.dir, cluster.first_port);
    let port = first_port.to_string();
    let addresses: Vec<String> =
        (first_port..first_port + 6).map(|port| format!("127.0.0.1:{port}")).collect();
    let options = ["--dir", dir, "--port", &port];

    let up = cluster.up(&["--wal-segment-size", "8mb"]);
    let text = &up.welcome;
    assert!(
        text.contains("cluster_state:ok") && text.contains(&format!("redis-cli -c -h 127.0.0.1 -p {port}")),
        "{text}"
    );
    for port in first_port..first_port + 3 {
        let replica = info(port, "slave0").expect("a master answers").expect("a master has a replica");
        assert!(replica.contains("in_sync=1"), "up returns when a replica may take over: {replica}");
    }
    for port in first_port..first_port + 6 {
        wait_for(&format!("the node on port {port}"), TIMEOUT, || complaint(port, 6));
    }
    write(&mut connect(&addresses), "up", 0..2000);
    for port in first_port..first_port + 6 {
        let log = std::fs::read_to_string(format!("{dir}/{port}/node.log")).expect("a node logs");
        // A busy test machine may make a node late, and a warning about that is right.
        let is_late =
            ["stood still", "lease has run out", "a replica lags"].iter().any(|late| log.contains(late));
        assert!(is_late || !log.contains(" WARN "), "a healthy start warns:\n{log}");
    }
    let secret = assert_has_a_secret_of_its_own(Path::new(dir), first_port);
    assert!(up.interrupt().success());
    for port in first_port..first_port + 6 {
        let log = std::fs::read_to_string(format!("{dir}/{port}/node.log")).expect("a node logs");
        assert!(log.contains("hand_over=false"), "a master would hand over to a node that stops:\n{log}");
    }
    assert!(std::net::TcpStream::connect(("127.0.0.1", first_port)).is_err(), "a node still listens");

    let text = succeeded(&holdfast(
        &[&["up", "--detach"], &options[..], &["--", "--requirepass", "geheim"]].concat(),
    ));
    assert!(text.contains("cluster_state:ok"), "{text}");
    // One node is dead. The next `up` starts it again, with the options that the cluster has.
    let gone = first_port + 4;
    cluster.kill(gone);
    let text = succeeded(&holdfast(&[&["up", "--detach"], &options[..]].concat()));
    assert!(text.contains(&format!("5 nodes run already; started: {gone}")), "{text}");
    // `up` also restarts a node that is still running when `up` checks, but exits before it answers.
    let going = first_port + 3;
    cluster.signal(going, "-STOP");
    cluster.kill(gone);
    let mut up =
        Command::new(BINARY).args([&["up", "--detach"], &options[..]].concat()).spawn().expect("up starts");
    wait_for("up to have started the other", TIMEOUT, || {
        std::net::TcpStream::connect(("127.0.0.1", gone)).is_err().then(|| "it does not listen".into())
    });
    cluster.signal(going, "-KILL");
    assert!(up.wait().expect("up ends").success());
    for port in first_port..first_port + 6 {
        let pid = std::fs::read_to_string(format!("{dir}/{port}/node.pid")).expect("up writes it");
        let args = std::fs::read(format!("/proc/{pid}/cmdline")).expect("the node runs");
        assert!(
            !String::from_utf8_lossy(&args).contains("geheim"),
            "every user of the machine sees the password"
        );
        let mut client = Client::connect(port).expect("the node answers");
        assert!(client.call(&["PING"]).is_error_code("NOAUTH"));
        assert!(client.call(&["AUTH", "geheim"]).is_ok());
        assert!(client.call(&["CONFIG", "SET", "requirepass", ""]).is_ok());
    }
    // The metadata group records the change only after the last CONFIG SET has been answered. Until a node
    // has received that record, `status` reports that its password differs.
    for port in first_port..first_port + 6 {
        let mut client = Client::connect(port).expect("the node answers");
        wait_for("the record of the passwords", TIMEOUT, || {
            (client.info::<u8>("passwords_differ") != 0).then(|| format!("node {port} has the old one"))
        });
    }
    assert_all_there(&mut connect(&addresses), "up", 0..2000);
    assert_eq!(assert_has_a_secret_of_its_own(Path::new(dir), first_port), secret, "a new secret was made");
    let text = crate::tool::ok_status(&["--port", &port]);
    assert!(text.starts_with("OK       all slots are served, nothing needs attention"), "{text}");
    for address in &addresses {
        assert!(text.contains(address), "{address} is missing in\n{text}");
    }
    let again = holdfast(&[&["up"], &options[..]].concat());
    assert!(!again.status.success(), "a second up on the same ports must fail");
    let text = succeeded(&holdfast(&["down", "--dir", dir]));
    assert_eq!(text.trim(), "6 nodes stopped");
    assert!(!holdfast(&["status", "--port", &port]).status.success(), "no node is left to answer");
    assert!(Path::new(dir).join("cluster.json").exists());
}

fn needs_password(port: u16) -> bool {
    Client::connect(port).is_ok_and(|mut client| client.call(&["PING"]).is_error_code("NOAUTH"))
}

#[test]
fn ctrl_c_stops_a_restarted_node_and_options_stay_until_they_are_forgotten() {
    let cluster = LocalCluster::new(BINARY);
    let (dir, port) = (&*cluster.dir, cluster.first_port);
    let up = |more: &str| tool(&format!("up --detach --dir {dir} --port {port} {more}"));
    let first = cluster.up(&["--requirepass", "geheim", "--wal-segment-size", "1mb"]);
    cluster.kill(port + 4);
    assert_has(&up("-- --maxmemory nonsense").unwrap_err(), &["must be a memory value"]);
    for change in ["-- --requirepass other", "--forget requirepass"] {
        assert_has(&up(change).unwrap_err(), &["would not get the change of requirepass", "holdfast down"]);
    }
    let text = up("-- --wal-segment-size 1mb").unwrap();
    assert_has(&text, &["earlier up: requirepass (--forget"]);
    assert!(needs_password(port + 4) && !text.contains("geheim"), "{text}");
    assert!(first.interrupt().success());
    assert_eq!(tool(&format!("down --dir {dir}")).unwrap().trim(), "0 nodes stopped");
    up("-- --hz 20").unwrap();
    assert!(needs_password(port));
    tool(&format!("down --dir {dir}")).unwrap();
    assert_has(&up("--forget requirepass").unwrap(), &["earlier up: hz, wal-segment-size (--forget"]);
    assert!(!needs_password(port));
}

#[test]
fn an_up_that_is_starting_nodes_excludes_another_and_leaves_no_open_node_when_it_is_killed() {
    let cluster = LocalCluster::new(BINARY);
    let (dir, port) = (&*cluster.dir, cluster.first_port);
    let up = format!("up --detach --dir {dir} --port {port}");
    // `up` reads `node.pid` first, and writes it right after it has started the node. The test lets only the
    // read pass, so `up` stands still at the write.
    let pid_file = format!("{dir}/{port}/node.pid");
    std::fs::create_dir_all(format!("{dir}/{port}")).unwrap();
    assert!(Command::new("mkfifo").arg(&pid_file).status().unwrap().success());
    let options = ["--", "--requirepass", "geheim", "--wal-segment-size", "1mb"];
    let first = KillOnDrop(Command::new(BINARY).args(up.split(' ')).args(options).spawn().unwrap());
    let without_waiting = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    wait_until("up reads node.pid", || {
        File::options().write(true).custom_flags(without_waiting).open(&pid_file).is_ok()
    });
    let has_begun =
        std::panic::catch_unwind(|| wait_until("the node has its password", || needs_password(port)));
    // Also after a failure: `holdfast down` would wait at this file for ever.
    std::fs::remove_file(&pid_file).unwrap();
    assert!(has_begun.is_ok());
    assert_has(&tool(&up).unwrap_err(), &["another holdfast up"]);
    drop(first);
    tool(&up).unwrap();
    assert!((port..port + 6).all(needs_password));
}

#[test]
fn fewer_than_three_masters_are_refused_with_the_reason() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let dir = directory.path().to_str().expect("the temporary directory's path is text");
    for (masters, why) in [("0", "majority"), ("1", "is a replica set"), ("2", "majority")] {
        let output = holdfast(&["up", "--dir", dir, "--masters", masters]);
        assert!(!output.status.success());
        let text = text_of(&output);
        assert!(text.contains(why) && text.contains("holdfast up --replica-set"), "{text}");
    }
}

#[test]
fn up_names_the_nodes_that_wait_for_log_bytes_that_no_node_has() {
    let cluster = LocalCluster::new(BINARY);
    let (dir, first_port) = (&*cluster.dir, cluster.first_port);
    let up = ["up", "--detach", "--dir", dir, "--port", &first_port.to_string()];
    // Sync every write. A power cut may lose what was not synced, so that would not count as damage.
    succeeded(&holdfast(&[&up[..], &["--", "--appendfsync", "always"]].concat()));
    let addresses: Vec<String> =
        (first_port..first_port + 6).map(|port| format!("127.0.0.1:{port}")).collect();
    write(&mut connect(&addresses), "up", 0..2000);
    // Bytes are damaged in the logs of both members of a shard, so each waits for the other.
    let damaged = [first_port, first_port + 3];
    for port in damaged {
        cluster.kill(port);
    }
    succeeded(&holdfast(&["down", "--dir", dir]));
    for (port, offset) in damaged.into_iter().zip([4096 + 500, 4096 + 5000]) {
        let log = std::fs::read_dir(format!("{dir}/{port}/wal")).expect("a node has a log");
        let mut segments: Vec<_> = log.map(|entry| entry.expect("it can be listed").path()).collect();
        segments.retain(|path| path.extension().is_some_and(|ending| ending == "wal"));
        segments.sort();
        let file = File::options().read(true).write(true).open(&segments[0]).expect("it is there");
        file.write_all_at(&[0xff; 64], offset).expect("it can be written");
    }
    let output = holdfast(&up);
    let text = text_of(&output);
    assert!(!output.status.success(), "{text}");
    for port in damaged {
        let message = format!("the node on port {port} does not answer; ");
        let line = text.lines().skip_while(|line| !line.contains(&message)).nth(1).unwrap_or_default();
        assert!(line.contains("ERROR") && line.contains(&format!("holdfast salvage {dir}/{port}")), "{text}");
    }
    assert!(text.contains(&format!("without the nodes on {damaged:?}")), "{text}");
    // Together the two logs have everything.
    let [one, other] = damaged.map(|port| format!("{dir}/{port}"));
    let text = succeeded(&holdfast(&["salvage", &one, "--with", &other]));
    assert!(text.contains("put back: ") && text.contains("nothing is lost"), "{text}");
    succeeded(&holdfast(&up));
    assert_all_there(&mut connect(&addresses), "up", 0..2000);
}

#[test]
fn a_node_joins_a_local_cluster_only_with_its_secret() {
    let cluster = LocalCluster::new(BINARY);
    let port = cluster.first_port.to_string();
    succeeded(&holdfast(&["up", "--detach", "--dir", &cluster.dir, "--port", &port]));
    let options = [&["--cluster-enabled", "yes"], &MEDIUM_TIMERS[..]].concat();
    let mut node = holdfast_harness::process::Node::temporary(BINARY, &options);
    let meet = ["CLUSTER", "MEET", "127.0.0.1", &port];
    assert!(node.client().call(&meet).to_string().contains("cluster-secret"));
    node.kill();
    node.set_config(&format!("{}/cluster-secret.conf", &*cluster.dir));
    node.start();
    holdfast_test_support::wait::wait_for("the node to join", holdfast_test_support::wait::TIMEOUT, || {
        Some(node.client().call(&meet)).filter(|reply| !reply.is_ok()).map(|reply| reply.to_string())
    });
}
