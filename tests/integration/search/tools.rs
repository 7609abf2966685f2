//! Documents and indexes go through the tools like any other data.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::spawn;

use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::{TIMEOUT, wait_for, wait_until};

use super::{SUITE, check, wait_for_search};
use crate::import::support::Import;
use crate::standby::support::{Service, lone_node};
use crate::tool::{assert_has, tool};

const DATA: &str = r#"
    FT.CREATE notes ON JSON PREFIX 1 note: LANGUAGE german NOHL STOPWORDS 1 old SCHEMA $.tags AS tag TAG $.text AS text TEXT WEIGHT 2 SORTABLE
    FT.ALTER notes SCHEMA ADD $.v AS v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2
    JSON.SET note:1 $ {"tags":["a,b"],"text":"the·old·tea","v":[65,66]}
    JSON.SET note:2 $ {"tags":[],"text":"the","v":[65,65]}
    JSON.ARRAPPEND note:2 $.tags "a,b" => 1
    JSON.STRAPPEND note:2 $.text "·cup" => 7"#;
const FOUND: &str = "FT.SEARCH notes (the·@tag:{a\\,b})=>[KNN·2·@v·$v·AS·d] PARAMS 2 v AA DIALECT 2 RETURN 2 d text => = 2 note:2 d 0 text the cup note:1 d 1 text the old tea";

#[test]
fn documents_and_indexes_reach_a_standby_an_import_a_restore_and_an_undo() {
    let archive = tempfile::tempdir().unwrap();
    let url = format!("file://{}", archive.path().display());
    let ((source, from), (standby, to)) =
        (lone_node("of-documents", &["--archive", &url]), lone_node("documents", &[]));
    let service = Service::follow(&from, &to, &[]);
    check(&mut source.client(), &format!("{DATA}\nFT.ALIASADD alias notes\n{FOUND}"));
    service.wait_until_caught_up(&to);
    check(&mut standby.client(), FOUND);

    tool(&format!("restore-point whole --node {from}")).unwrap();
    for command in [format!("import --from {from} --to"), format!("restore --archive {url} --into")] {
        let target = Node::temporary(SUITE.binary, &[]);
        assert_has(
            &tool(&format!("{command} {}", target.address())).unwrap(),
            &["of search indexes created"],
        );
        check(&mut target.client(), FOUND);
        check(&mut target.client(), "FT.INFO notes => NOHL\nFT.INFO notes => default_language german");
    }

    check(&mut source.client(), "CLIENT SETNAME careless\nFLUSHALL");
    wait_until("the flush at the standby", || standby.say("FT._LIST").is_empty());
    let diff = tool(&format!("wal diff --limit 0 --node {from}")).unwrap();
    tool(diff.lines().find_map(|line| line.split_once("to undo it: holdfast ")).expect(&diff).1).unwrap();
    check(&mut source.client(), &format!("{FOUND}\nFT.SEARCH alias cup NOCONTENT => = 1 note:2"));
    assert_has(&tool(&format!("wal dump {url}")).unwrap(), &["JsonSplice", "from 0 removes 0 inserts"]);
}

/// The address of a Redis with the search module. None can be installed, so a node answers the FT commands.
fn with_search_module(redis: &Node, node: &Node) -> SocketAddr {
    let (listener, servers) = (TcpListener::bind("127.0.0.1:0").unwrap(), [redis, node].map(Node::address));
    let serve = move |mut client: TcpStream| -> io::Result<()> {
        let (mut servers, mut bytes) =
            ([TcpStream::connect(servers[0])?, TcpStream::connect(servers[1])?], [0; 65536]);
        for server in &servers {
            let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
            spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
        }
        while let length @ 1.. = client.read(&mut bytes)? {
            let is_of_search = bytes[..length].windows(4).any(|word| word == b"\nFT.");
            servers[usize::from(is_of_search)].write_all(&bytes[..length])?;
        }
        servers[0].shutdown(Shutdown::Both)
    };
    let address = listener.local_addr().unwrap();
    spawn(move || listener.incoming().flatten().for_each(|client| drop(spawn(move || serve(client)))));
    address
}

#[test]
fn a_live_import_builds_the_indexes_before_it_switches() {
    let (redis, [module, target]) =
        (Node::redis_server(), [0, 1].map(|_| Node::temporary(SUITE.binary, &[])));
    check(&mut redis.client(), "CONFIG SET repl-diskless-sync-delay 0\nHSET item kind tea => 1");
    check(&mut module.client(), "FT.CREATE shop SCHEMA other TAG");
    let hook = format!("--on-switch=redis-cli -p {} FT.SEARCH shop @kind:{{tea}} | grep item", target.port);
    let source = with_search_module(&redis, &module).to_string();
    let mut import = Import::start(&source, &target, &["--keep-source", &hook]);
    import.wait_for("ready:");
    check(&mut module.client(), "FT.DROPINDEX shop\nFT.CREATE shop SCHEMA kind TAG");
    assert_has(&import.switch(&target), &["1 definition of search indexes created"]);
    check(&mut target.client(), "FT.SEARCH shop @kind:{tea} NOCONTENT => = 1 item");
}

#[test]
fn a_node_that_cannot_search_is_not_ok_and_does_not_take_over() {
    let ((source, from), (_standby, to)) =
        (lone_node("searching", &[]), lone_node("blind", &["--search-indexes", "no"]));
    check(&mut source.client(), "FT.CREATE shop SCHEMA kind TAG");
    let _service = Service::follow(&from, &to, &[]);
    for command in ["status --node", "standby status --to"] {
        wait_for(command, TIMEOUT, || match tool(&format!("{command} {to}")) {
            Err(text) if text.contains("answers no search") => None,
            other => Some(format!("{other:?}")),
        });
    }
    assert_has(&tool(&format!("standby switch --to {to}")).unwrap_err(), &["answers no search"]);
}

#[test]
fn a_planned_switch_waits_until_the_standby_has_built_its_indexes() {
    let ((source, from), (standby, to)) = (lone_node("built", &[]), lone_node("building", &[]));
    let fill =
        "local·text=string.rep('green·teas·',500)·for·i=1,2000·do·redis.call('HSET',i,'text',text)·end";
    check(&mut source.client(), &format!("EVAL {fill}·return·1 0 => 1"));
    let _service = Service::follow(&from, &to, &[]);
    let info = |field| standby.client().info::<u64>(field);
    wait_until("the copy", || tool(&format!("standby status --to {to}")).is_ok());
    check(&mut source.client(), "FT.CREATE shop SCHEMA text TEXT");
    wait_until("the definition to arrive", || info("search_number_of_indexes") == 1);
    tool(&format!("standby switch --to {to}")).unwrap();
    assert_eq!(info("search_indexes_building"), 0);
}

#[test]
fn a_replica_set_has_the_indexes_of_a_live_import_when_that_is_ready_and_after_the_source_is_lost() {
    let (mut redis, module) = (Node::redis_server(), Node::temporary(SUITE.binary, &[]));
    let set = ReplicaSet::formed(SUITE, "import", &[]);
    wait_for_search(&set);
    check(&mut redis.client(), "CONFIG SET repl-diskless-sync-delay 0\nHSET item kind tea => 1");
    check(&mut module.client(), "FT.CREATE shop SCHEMA kind TAG");
    let mut import = Import::start(&with_search_module(&redis, &module).to_string(), &set.nodes[1], &[]);
    import.wait_for("ready:");
    let search = "FT.SEARCH shop @kind:{tea} NOCONTENT => = 1 item";
    check(&mut set.client(0), search);
    redis.kill();
    let promote = format!("standby promote --to {}", set.nodes[0].address());
    assert!(crate::tool::tool(&format!("{promote} --dry-run")).unwrap_err().contains("target of an import"));
    crate::tool::tool(&format!("{promote} --yes")).unwrap();
    check(&mut set.client(0), &format!("SET more 1\n{search}"));
}
