//! Takes every extension type through everything that stores or moves data. A type is known here only by its
//! `examples.txt`, so a new type needs no change in this file.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use holdfast_harness::client::{Client, Reply, encode};
use holdfast_harness::cluster::{ClusterUnderTest, Suite, slot_of};
use holdfast_harness::process::Node;
use holdfast_ids::{FormatLevel, UPGRADE_UNFINISHED};
use holdfast_storage::types::extension_types::{self, TypeInfo};
use holdfast_test_support::type_examples::{Examples, Role, types_folder};
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use crate::slot_migration::migrations::{move_slots, two_masters};
use crate::standby::support::{Service, lone_node};
use crate::tool::{assert_has, succeeded, tool};

const SUITE: Suite = crate::suite("extension_types");
/// The hash tag of all keys of [`values`], so that they move together.
const TAG: &str = "{extension}";

/// A key with a value of an extension type.
struct Sample {
    info: &'static TypeInfo,
    examples: Examples,
    /// [`Role::Small`] or [`Role::Large`].
    size: Role,
    key: String,
}

impl Sample {
    fn commands(&self, role: Role, number: usize) -> Vec<String> {
        self.examples.commands(role, &self.key, number)
    }

    /// A command that creates the value.
    fn first_command(&self) -> String {
        self.commands(self.size, 0).remove(0)
    }

    fn run(&self, client: &mut Client, role: Role, number: usize) {
        for command in self.commands(role, number) {
            client.run_all(&[&command]);
        }
    }

    /// Everything that a client can see of the value at `key`.
    fn state_at(&self, client: &mut Client, key: &str) -> String {
        let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { return "missing".to_owned() };
        let reads = self.examples.commands(Role::Read, key, 0);
        let replies = Vec::from_iter(reads.iter().map(|read| client.run_all(&[read]).flat()));
        // A payload ends with its checksum.
        format!("{} {:?} {replies:?}", client.say(&format!("TYPE {key}")), payload.last_chunk::<8>())
    }
}

/// A small and a large value of each type.
fn values() -> Vec<Sample> {
    let of = |info: &'static TypeInfo, size| {
        let key = format!("{TAG}{}-{size:?}", info.folder);
        Sample { info, examples: Examples::of(info.folder), size, key }
    };
    extension_types::ALL.iter().flat_map(|it| [of(it.info, Role::Small), of(it.info, Role::Large)]).collect()
}

/// The state of all values, and the number of keys.
fn state(client: &mut Client) -> Vec<String> {
    let mut state = Vec::from_iter(values().iter().map(|value| value.state_at(client, &value.key)));
    state.push(client.say("DBSIZE"));
    state
}

/// Creates all values. Returns their state.
fn create(client: &mut Client) -> Vec<String> {
    for value in values() {
        value.run(client, value.size, 0);
        assert_eq!(client.call(&["TYPE", &value.key]).flat(), value.info.name);
        let bytes = client.call(&["MEMORY", "USAGE", &value.key]).integer();
        assert_eq!(bytes > 1 << 20, value.size == Role::Large, "{}: {bytes} bytes", value.key);
    }
    change(client, 0)
}

/// Changes all values. Returns their new state.
fn change(client: &mut Client, number: usize) -> Vec<String> {
    for value in values() {
        let before = value.state_at(client, &value.key);
        value.run(client, Role::Change, number);
        assert_ne!(value.state_at(client, &value.key), before, "{}", value.key);
    }
    state(client)
}

fn restart(node: &mut Node) -> Client {
    node.kill();
    node.start();
    node.client()
}

#[test]
fn every_folder_of_a_type_is_registered() {
    let paths = std::fs::read_dir(types_folder()).unwrap().map(|entry| entry.unwrap().path());
    let folders = paths.filter(|path| path.is_dir()).map(|path| path.file_name().unwrap().to_owned());
    let registered = extension_types::ALL.iter().map(|it| it.info.folder.into());
    assert_eq!(BTreeSet::from_iter(folders), BTreeSet::from_iter(registered));
}

#[test]
fn values_survive_a_restart_from_the_log_and_from_a_checkpoint() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let created = create(&mut node.client());
    let mut client = restart(&mut node);
    assert_eq!(state(&mut client), created);
    client.run_all(&["SAVE"]);
    let changed = change(&mut client, 1);
    assert_eq!(state(&mut restart(&mut node)), changed);
}

#[test]
fn the_changes_of_a_script_that_is_ended_are_rolled_back() {
    let limits =
        ["--script-rollback-threshold", "50", "--busy-reply-threshold", "50", "--script-time-max", "0"];
    let mut node = Node::temporary(SUITE.binary, &limits);
    let mut client = node.client();
    create(&mut client);
    client.run_all(&["SAVE"]);
    let before = change(&mut client, 1);
    let call = |command: &String| format!("redis.call('{}') ", command.replace(' ', "','"));
    for value in values() {
        let mut commands = value.commands(Role::Change, 2);
        commands.extend(value.examples.commands(Role::Small, &format!("{TAG}new"), 0));
        let script = String::from_iter(commands.iter().map(call)) + "while true do end";
        assert_has(&client.call(&["EVAL", &script, "1", &value.key]).flat(), &["rolled back"]);
        assert_eq!(state(&mut client), before);
    }
    let after = change(&mut client, 2);
    assert_eq!(state(&mut restart(&mut node)), after);
}

#[test]
fn values_reach_a_replica_move_with_their_slot_and_survive_a_failover() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "moving", &[]);
    wait_until("the newest formats", || {
        (0..6).all(|node| cluster.client(node).info::<u16>("format_level") == FormatLevel::newest().0)
    });
    let slot = slot_of(TAG);
    let (from, to) = two_masters(&cluster, slot);
    let created = create(&mut cluster.client(from));
    cluster.assert_equal_digests();
    move_slots(&cluster, from, to, slot, slot);
    assert_eq!(state(&mut cluster.client(to)), created);
    let changed = change(&mut cluster.client(to), 1);
    cluster.wait_until_whole();
    cluster.assert_equal_digests();
    cluster.assert_no_errors_logged();
    let replica = cluster.replica_of(to, to);
    cluster.stop(to);
    cluster.wait_until_promoted(replica);
    wait_until("the new master to serve", || state(&mut cluster.client(replica)) == changed);
}

#[test]
fn values_reach_a_standby_an_archive_and_an_import() {
    let archive = tempfile::tempdir().unwrap();
    let url = format!("file://{}", archive.path().display());
    let (source, from) = lone_node("of-extension-types", &["--archive", &url]);
    let (standby, to) = lone_node("extension-types", &[]);
    create(&mut source.client());
    let service = Service::follow(&from, &to, &[]);
    service.wait_until_caught_up(&to);
    let changed = change(&mut source.client(), 1);
    service.wait_until_caught_up(&to);
    assert_eq!(state(&mut standby.client()), changed);

    tool(&format!("restore-point changed --node {from}")).unwrap();
    for command in [format!("import --from {from} --to"), format!("restore --archive {url} --into")] {
        let target = Node::temporary(SUITE.binary, &[]);
        tool(&format!("{command} {}", target.address())).unwrap();
        assert_eq!(state(&mut target.client()), changed, "{command}");
    }
    let dump = tool(&format!("wal dump {url}")).unwrap();
    for value in values() {
        assert_has(&dump, &[&format!("\"{}\" {}", value.key, value.info.name)]);
    }
}

#[test]
fn a_value_is_restored_from_its_dump_and_is_independent_of_its_copy() {
    let mut node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    create(&mut client);
    for value in values() {
        let (key, expected) = (&value.key, value.state_at(&mut client, &value.key));
        let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} has no payload") };
        assert!(client.call(&[&b"RESTORE"[..], b"restored", b"0", &payload, b"REPLACE"]).is_ok());
        client.run_all(&[&format!("COPY {key} {TAG}copy REPLACE"), &format!("COPY {key} far REPLACE")]);
        client.run_all(&["RENAME far renamed"]);
        value.run(&mut client, Role::Change, 1);
        for is_restarted in [false, true] {
            if is_restarted {
                client = restart(&mut node);
            }
            for copy in ["restored", &format!("{TAG}copy"), "renamed"] {
                assert_eq!(value.state_at(&mut client, copy), expected, "{copy} of {key}");
            }
        }
    }
}

/// Sends these requests of a psync replica. Returns the connection, and the first line that is an error or
/// announces a file.
fn ask_for_file(node: &Node, requests: &str) -> (BufReader<TcpStream>, String) {
    let mut stream = BufReader::new(TcpStream::connect(node.address()).unwrap());
    stream.get_ref().set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.get_mut().write_all(requests.as_bytes()).unwrap();
    let mut lines = stream.by_ref().lines().map(Result::unwrap);
    let line = lines.find(|line| line.starts_with(['$', '-'])).unwrap_or_default();
    (stream, line)
}

#[test]
fn an_exported_file_is_imported_but_a_redis_replica_gets_no_file() {
    let [source, target] = [0, 1].map(|_| Node::temporary(SUITE.binary, &[]));
    let (mut replica, head) = ask_for_file(&source, "PSYNC ? -1\r\n");
    assert!(head.starts_with('$'), "{head}");
    let created = create(&mut source.client());
    let (mut stream, head) = ask_for_file(&source, "REPLCONF rdb-only 1\r\nSYNC\r\n");
    let mut file = vec![0; head.strip_prefix('$').expect(&head).parse().expect(&head)];
    stream.read_exact(&mut file).unwrap();
    let path = source.directory().join("export.rdb");
    std::fs::write(&path, file).unwrap();
    tool(&format!("import --from {} --to {}", path.display(), target.address())).unwrap();
    assert_eq!(state(&mut target.client()), created);
    if !values().is_empty() {
        // The replica's stream ends instead of leaving out the changes, and the replica gets no new file.
        replica.read_to_end(&mut Vec::new()).unwrap();
        assert_has(&ask_for_file(&source, "PSYNC ? -1\r\n").1, &["extension type", "has the type"]);
    }
}

/// An RDB file with one key of the module type with this name of nine letters.
fn file_of_module(name: &str) -> Vec<u8> {
    const LETTERS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = name.chars().fold(0u64, |id, letter| id << 6 | LETTERS.find(letter).unwrap() as u64) << 10;
    [b"REDIS0011\x07\x01k\x81", &id.to_be_bytes()[..], b"\x05\x01x\x00\xff", &[0; 8]].concat()
}

#[test]
fn an_import_refuses_the_values_and_commands_of_a_redis_module_by_name() {
    let target = Node::temporary(SUITE.binary, &[]);
    let path = target.directory().join("file");
    for value in values().iter().filter(|it| it.size == Role::Small && it.info.module.is_some()) {
        let command = value.commands(Role::Change, 0).remove(0);
        let words = Vec::from_iter(command.split(' '));
        for (file, name) in [(file_of_module(value.info.name), value.info.name), (encode(&words), words[0])] {
            std::fs::write(&path, file).unwrap();
            let import = format!("import --from {} --to {}", path.display(), target.address());
            assert_has(&tool(&import).unwrap_err(), &[&format!("--without {name}")]);
            assert_has(&tool(&format!("{import} --without {name}")).unwrap(), &["left out", name]);
            assert_eq!(target.say("DBSIZE"), "0");
        }
    }
}

#[test]
fn nothing_of_a_type_is_written_until_the_upgrade_from_version_1_0_is_finished() {
    let newer = Node::temporary(SUITE.binary, &[]);
    let created = create(&mut newer.client());
    let directory = SUITE.empty_directory("upgrade");
    let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/formats/clusters/1.0.0.tar.gz");
    succeeded(&Command::new("tar").args(["-xzf", kept, "-C"]).arg(&directory).arg("alone").output().unwrap());
    let mut node = Node::started(SUITE.binary, &directory.join("alone"), &[]);
    let mut client = node.client();
    client.run_all(&["FLUSHALL"]);
    let rules = |value: &Sample| {
        let command = value.first_command();
        [format!("+@{}", value.info.folder), format!("(-{})", command.split(' ').next().unwrap())]
    };
    for value in values() {
        let Reply::Bulk(payload) = newer.client().call(&["DUMP", &value.key]) else { panic!("no payload") };
        assert_has(&client.say(&value.first_command()), &[UPGRADE_UNFINISHED]);
        assert_has(&client.call(&[&b"RESTORE"[..], b"k", b"0", &payload]).flat(), &[UPGRADE_UNFINISHED]);
        for rule in rules(&value) {
            assert_has(&client.call(&["ACL", "SETUSER", "app", &rule]).flat(), &[UPGRADE_UNFINISHED]);
        }
    }
    assert_eq!([client.say("DBSIZE"), client.say("MODULE LIST")], ["0", ""]);
    wait_for("the end of the upgrade", TIMEOUT, || {
        tool(&format!("upgrade finish --yes --node {}", node.address())).err()
    });
    for value in values() {
        for rule in rules(&value) {
            assert!(client.call(&["ACL", "SETUSER", "app", &rule]).is_ok(), "{rule}");
        }
        if let Some(module) = value.info.module {
            assert_has(&client.say("MODULE LIST"), &[&format!("name {} ver", module.name)]);
        }
    }
    assert_eq!(create(&mut client), created);
    assert_eq!(state(&mut restart(&mut node)), created);
}

#[test]
fn a_command_that_needs_too_much_memory_is_refused_and_changes_nothing() {
    let node = Node::temporary(SUITE.binary, &["--maxmemory", "16mb"]);
    let mut client = node.client();
    for command in values().iter().flat_map(|value| value.commands(Role::Oversized, 0)) {
        let reply = client.call_line(&command);
        assert!(reply.is_error_code("OOM"), "{command:.60}: {:.100}", reply.flat());
        assert_eq!(client.say("DBSIZE"), "0", "{command:.60}");
    }
}

#[test]
fn a_change_aborts_a_transaction_that_watches_the_key_and_sends_a_key_event() {
    let node = Node::temporary(SUITE.binary, &["--notify-keyspace-events", "Kd"]);
    let mut client = node.client();
    create(&mut client);
    for value in values() {
        let (mut watcher, mut subscriber) = (node.client(), node.client());
        subscriber.call(&["SUBSCRIBE", &format!("__keyspace@0__:{}", value.key)]);
        watcher.run_all(&[&format!("WATCH {}", value.key), "MULTI", "PING"]);
        value.run(&mut client, Role::Change, 1);
        assert!(matches!(watcher.call(&["EXEC"]), Reply::Null));
        let command = value.commands(Role::Change, 1).remove(0).to_lowercase();
        assert!(subscriber.read().unwrap().flat().ends_with(command.split(' ').next().unwrap()));
    }
}
