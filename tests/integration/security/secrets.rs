//! What a restricted user, another user of the machine, and a stranger on the network do not get.

use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::text_of;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::web;
use holdfast_test_support::frame::Frame;
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;
use crate::tool::holdfast;

const SECRET: &str = "a-secret-of-the-bus-0123456789abcdef";

#[test]
fn config_shows_and_sets_passwords_only_for_those_who_manage_users_and_the_cluster_secret_for_none() {
    let options = format!(
        "--cluster-secret {SECRET} --cluster-secret-previous old-{SECRET} --requirepass hunter2 --masterauth hunter2"
    );
    let node = Node::temporary(BINARY, &options.split(' ').collect::<Vec<_>>());
    let (mut admin, mut tuner) = (node.client(), node.client());
    admin.say("AUTH hunter2");
    assert_eq!(admin.say("ACL SETUSER tuner on >pw +@all -acl|setuser"), "OK");
    assert_eq!(tuner.say("AUTH tuner pw"), "OK");
    let (all, some) = (admin.say("CONFIG GET *"), tuner.say("CONFIG GET *"));
    assert!(all.contains("hunter2") && !all.contains(SECRET), "{all}");
    assert!(some.contains("maxmemory") && !some.contains("hunter2") && !some.contains(SECRET), "{some}");
    let mut guess = |secret: &str| admin.say(&format!("CONFIG SET cluster-secret {secret}"));
    assert_eq!(guess(SECRET), guess("wrong"));
    for name in ["requirepass", "masterauth", "primaryauth"] {
        for value in ["mine", "hunter2"] {
            assert!(tuner.say(&format!("CONFIG SET {name} {value}")).contains("may run ACL SETUSER"));
        }
    }
    assert!(!node.log().contains(SECRET) && !node.log().contains("hunter2"));
}

#[test]
fn the_previous_password_is_valid_until_its_directive_is_removed() {
    let options = ["--requirepass", "new", "--requirepass-previous", "hunter2"];
    let node = Node::temporary(BINARY, &options);
    let mut client = node.client();
    assert_eq!(["new", "hunter2"].map(|password| client.say(&format!("AUTH {password}"))), ["OK", "OK"]);
    assert!(client.say("AUTH other").contains("WRONGPASS"));
    assert!(!client.say("CONFIG GET *").contains("hunter2") && !node.log().contains("hunter2"));
    assert!(node.log().contains("requirepass-previous is set"));
    assert!(client.say("ACL SETUSER default -flushall").contains("is being changed"));
    assert!(Node::temporary(BINARY, &options[..2]).client().say("AUTH hunter2").contains("WRONGPASS"));
}

#[test]
fn where_data_go_and_how_long_they_stay_is_protected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::started(BINARY, directory.path(), &["--enable-protected-configs", "no"]);
    let (mut client, elsewhere) = (node.client(), format!("archive file://{}/x", directory.path().display()));
    for change in
        [&elsewhere, "archive-keep 1", "archive-delay 3600", "archive-backlog 1", "wal-retain-size 0"]
    {
        let reply = client.say(&format!("CONFIG SET hz 20 {change}"));
        assert!(reply.contains("can't set protected config"), "{change}: {reply}");
    }
    assert_eq!(client.say("CONFIG SET hz 20 archive-keep 14"), "OK", "it has that value");
}

fn all_within(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.flat_map(|entry| all_within(&entry.path())).chain([path.to_owned()]).collect()
}

#[test]
fn data_archive_and_backup_are_their_owners_alone_whatever_the_umask() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [data, archive, backup] = ["data", "archive", "backup"].map(|name| directory.path().join(name));
    let with_umask = ["sh", "-c", "umask 0 && exec \"$@\"", "sh"];
    let (url, dir) = (format!("file://{}", archive.display()), data.display().to_string());
    let mut node =
        Node::new(BINARY, directory.path(), &["--dir", &dir, "--archive", &url, "--archive-delay", "1"]);
    node.run_within(&with_umask);
    node.start();
    node.client().say("SET payroll private");
    wait_for("the first upload", TIMEOUT, || (all_within(&archive).len() < 4).then(String::new));
    let (from, to) = (node.address().to_string(), format!("file://{}", backup.display()));
    let args = [BINARY, "backup", "--node", &from, &to];
    let output = Command::new("sh").args(&with_umask[1..]).args(args).output().expect("it starts");
    assert!(output.status.success(), "{}", text_of(&output));
    let is_of_backup = |line: &&str| line.contains("has run") && line.contains("HF.ARCHIVE BACKUP");
    assert_eq!(node.log().lines().filter(is_of_backup).count(), 1, "a copy of all data is logged");
    node.terminate();
    let is_open = |path: &PathBuf| path.metadata().expect("it exists").mode() & 0o077 != 0;
    let open: Vec<_> =
        [&data, &archive, &backup].into_iter().flat_map(|top| all_within(top)).filter(is_open).collect();
    assert!(open.is_empty(), "{open:?}");

    // Make the folder readable by others, as `cp -r` would.
    std::fs::set_permissions(data.join("wal"), PermissionsExt::from_mode(0o755)).expect("it is ours");
    node.start();
    assert!(!is_open(&data.join("wal")));

    // Files are private to their owner, so root must not create any in the directory of another user's node.
    node.terminate();
    if std::os::unix::fs::chown(data.join("node"), Some(65534), None).is_ok() {
        for args in [["salvage", "--accept-loss", &dir], ["cluster", "recover", &dir]] {
            let output = holdfast(&args);
            assert!(text_of(&output).contains("sudo -u '#65534'"), "{}", text_of(&output));
        }
    }
}

#[test]
fn a_tool_uses_its_passwords_and_does_not_show_them_in_the_process_list() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let (url, to) = (format!("redis://app:hunter2@{address}"), address.to_string());
    for args in [
        &["import", "--from", &url, "--to", &to, "--password=hunter2"][..],
        &["status", "--port", &address.port().to_string(), "-a", "hunter2"],
    ] {
        let mut tool = Command::new(BINARY).args(args).spawn().expect("it starts");
        let (connection, _) = listener.accept().expect("the tool connects");
        let shown = std::fs::read_to_string(format!("/proc/{}/cmdline", tool.id()));
        let request = Frame::read(&mut std::io::BufReader::new(&connection)).map(Reply::from);
        tool.kill().and_then(|()| tool.wait()).expect("it ends");
        let shown = shown.expect("the tool runs");
        assert!(shown.contains(args[0]) && !shown.contains("hunter2"), "{shown}");
        assert!(request.expect("it logs in").flat().contains("hunter2"));
    }
}

#[test]
fn a_client_that_does_not_log_in_is_closed_whatever_it_sends() {
    let node = Node::temporary(BINARY, &["--requirepass", "pw"]);
    let [mut admin, mut after_reset, silent, mut busy] = [(); 4].map(|()| node.client());
    assert_eq!([&mut admin, &mut after_reset].map(|client| client.say("AUTH pw")), ["OK", "OK"]);
    assert_eq!(admin.say("CONFIG SET login-timeout 2"), "OK");
    wait_for("the strangers to be closed", TIMEOUT, || {
        (busy.try_call(&["RESET"]).is_ok() || !silent.is_closed()).then(String::new)
    });
    assert_eq!(after_reset.say("RESET"), "RESET");
    wait_for("the client that has logged out to be closed", TIMEOUT, || {
        (!after_reset.is_closed()).then(String::new)
    });
    assert_eq!(admin.say("PING"), "PONG");
}

#[test]
fn the_metrics_port_answers_only_for_names_that_it_knows() {
    require_programs(&["curl"]);
    let (directory, port) = (tempfile::tempdir().expect("a temporary directory"), free_port().to_string());
    let _node = Node::started(
        BINARY,
        directory.path(),
        &["--metrics-port", &port, "--metrics-hosts", "a.example.com"],
    );
    let status = |host: &str| {
        web::curl(&["--header", &format!("Host:{host}"), &format!("127.0.0.1:{port}/metrics")]).0
    };
    for known in ["", " 10.0.0.1:9000", " [::1]", " [::1]:9000", " localhost:1", " A.example.com."] {
        assert_eq!(status(known), 200, "{known}");
    }
    for other in
        [" evil.example", " localhost.evil.example", " 127.0.0.1.evil.example:9000", " b.a.example.com"]
    {
        assert_eq!(status(other), 421, "{other}");
    }
}
