//! An undo takes back the mistake and nothing else, and a restore touches only the intended data.

use super::*;

fn args(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// A cluster of `count` masters, fewer than `redis-cli --cluster create` accepts.
fn small_cluster(name: &str, count: usize) -> ClusterUnderTest {
    let cluster = ClusterUnderTest::lone_nodes(SUITE, name, count, &SMALL);
    let mut create = Command::new(SUITE.binary);
    succeeded(&create.args(args("cluster create --replicas 0")).args(cluster.addresses()).output().unwrap());
    cluster.wait_until("all nodes to serve", TIMEOUT, || {
        let mut states = (0..count).map(|node| cluster.ask(node, &["CLUSTER", "INFO"]).text());
        states.find(|state| !state.contains("cluster_state:ok"))
    });
    cluster
}

impl Storage {
    /// A lone node in a directory of this name.
    fn node(&self, name: &str, options: &[&str]) -> (Node, String) {
        let node = Node::started(SUITE.binary, &self.root.path().join(name), options);
        let address = node.address().to_string();
        (node, address)
    }

    fn line(&self, line: &str) -> Output {
        self.holdfast(&args(line))
    }

    /// The command that `wal diff` prints below the first line with this text.
    fn remedy(&self, node: &str, text: &str) -> String {
        let diff = succeeded(&self.holdfast(&["wal", "diff", "--limit", "0", "--node", node]));
        let below = diff.lines().skip_while(|line| !line.contains(text)).nth(1);
        below.and_then(|line| line.split_once("to undo it: holdfast ")).expect(&diff).1.to_owned()
    }
}

#[test]
fn the_flush_of_one_master_is_undone_there_alone_and_partitioned_sets_come_back_whole() {
    let (storage, cluster) = (Storage::folder(), small_cluster("one-shard", 2));
    (0..2).for_each(|node| assert!(cluster.ask(node, &["CONFIG", "SET", "archive", &storage.url()]).is_ok()));
    let (node, mut router) = (&cluster.addresses()[0], Router::new(&cluster.ports()));
    let mut call = |line: &str| router.call(&args(line)).unwrap();
    let flushed = cluster.master_of_slot(0, slot_of("board"));
    let [lost, logged_out] = [flushed, 1 - flushed].map(|master| cluster.key_served_by(master, "session"));
    let members: String = (0..300).map(|number| format!(" {number} m{number}")).collect();
    assert!(call("HF.ZPARTITION board").is_ok() && call(&format!("ZADD board{members}")).integer() == 300);
    assert_eq!([&lost, &logged_out].map(|key| call(&format!("SET {key} v")).flat()), ["OK", "OK"]);

    // A node on a restored directory can read the set, and deleting the set there also deletes its parts.
    succeeded(&storage.line(&format!("restore --node {node} --dir {}/old", storage.root.path().display())));
    let (old, _) = storage.node("old", &[]);
    assert_eq!(old.client().run_all(&["ZRANK board m299"]).integer(), 299);
    old.client().run_all(&["DEL board"]);
    let has_parts = |listed: Reply| Some(listed.flat()).filter(|listed| listed.contains("part:"));
    wait_for("the parts to go", TIMEOUT, || has_parts(old.client().run_all(&["HF.ZPARTS LIST 0"])));

    // The other master deletes its parts before it is flushed itself, by another client.
    assert!(cluster.ask(flushed, &["FLUSHALL"]).is_ok());
    assert_eq!(call(&format!("DEL {logged_out}")).integer(), 1);
    let undo = storage.remedy(node, "FLUSHALL");
    cluster.wait_until("the parts to go", TIMEOUT, || {
        (0..2).find_map(|master| has_parts(cluster.ask(master, &["HF.ZPARTS", "LIST", "0"])))
    });
    cluster.client(1 - flushed).run_all(&[
        "CLIENT SETNAME other",
        &format!("SET {logged_out}{{{logged_out}}} v"),
        "FLUSHALL",
    ]);
    let dry = succeeded(&storage.line(&format!("{undo} --dry-run")));
    assert!(dry.contains("missing: \"board\"") && call("EXISTS board").integer() == 0, "{dry}");
    succeeded(&storage.line(&undo));
    let state = ["ZCARD board".to_owned(), format!("EXISTS {lost}"), format!("EXISTS {logged_out}")];
    assert_eq!(state.map(|line| call(&line).integer()), [300, 1, 0]);

    // Delete and restore the same set again, perhaps before its parts are deleted.
    assert_eq!(["ZADD board 0 new", "DEL board"].map(|line| call(line).integer()), [1, 1]);
    succeeded(&storage.line(&format!("{} --only board", storage.remedy(node, "deleted by"))));
    assert_eq!(call("ZCARD board").integer(), 301);
}

#[test]
fn one_writers_deletions_functions_and_users_are_undone_but_no_lock() {
    let storage = Storage::folder();
    let (server, node) = storage.node("node", &["--archive", &storage.url()]);
    let (mut shop, mut purge) = (server.client(), server.client());
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    (0..2).for_each(|_| assert_eq!(shop.call(&["FUNCTION", "LOAD", "REPLACE", library]).text(), "shop"));
    shop.run_all(&["ACL SETUSER app on >pw ~* +get", "MSET a 1 b 1 own 1 again 1 newer 1"]);
    let old = shop.run_all(&["HF.LOCK lock first PX 3600000"]).integer();
    assert!(!succeeded(&storage.line(&format!("wal diff --node {node}"))).contains("FUNCTION"));

    purge.run_all(&["CLIENT SETNAME it's;purge", "DEL a again newer lock"]);
    shop.run_all(&["SET b 2", "DEL own", "SET again 2", "DEL again", "SET newer 2"]);
    purge.run_all(&["MULTI", "INCR b", "DEL b", "EXEC", "FUNCTION FLUSH", "ACL DELUSER app"]);
    let new = shop.run_all(&["HF.LOCK lock second PX 3600000"]).integer();
    shop.run_all(&[&format!("HF.UNLOCK lock {new}")]);
    let undo = storage.remedy(&node, "keys deleted by it");
    let said = succeeded(&storage.line(&undo));
    assert!(said.contains("Left out: 1 lock") && said.contains("Left out: 1 key"), "{said}");
    let values = ["a", "b", "newer"].map(|key| shop.call(&["GET", key]).text());
    assert_eq!(values, ["1", "3", "2"]);
    assert_eq!(shop.run_all(&["EXISTS own again"]).integer(), 0);
    succeeded(&storage.line(&format!("{undo} --replace")));
    assert!(shop.call(&["HF.FENCED", "lock", &old.to_string(), "SET", "a", "0"]).is_error_code("FENCED"));

    for text in ["FLUSH of the functions of \"shop\" by it", "the user \"app\" was deleted"] {
        succeeded(&storage.line(&storage.remedy(&node, text)));
    }
    assert_eq!(shop.run_all(&["FCALL one 0"]).integer(), 1);
    server.client().run_all(&["AUTH app pw"]);
}

#[test]
fn an_undo_is_not_misled_by_a_backup_or_a_later_flush_and_its_line_has_the_login() {
    let storage = Storage::folder();
    let (server, node) = storage.node("node", &["--archive", &storage.url()]);
    let (mut shop, mut purge) = (server.client(), server.client());
    shop.run_all(&["MSET {k}a 1 {k}gone 1 {k}newer 1 {k}renamed 1", "ACL SETUSER admin on nopass ~* +@all"]);
    purge.run_all(&["CLIENT SETNAME purge", "DEL {k}a {k}gone {k}newer {k}renamed"]);
    // The restore point puts a second copy of the same records into the archive.
    succeeded(&storage.line(&format!("restore-point careful --keep 1 --node {node}")));
    let undo = storage.remedy(&node, "keys deleted by purge");
    let keys = |client: &mut Client| {
        BTreeSet::from_iter(client.run_all(&["KEYS *"]).array().iter().map(|key| key.text()[3..].to_owned()))
    };
    succeeded(&storage.line(&undo));
    assert_eq!(Vec::from_iter(keys(&mut shop)), ["a", "gone", "newer", "renamed"]);

    shop.run_all(&["DEL {k}gone", "SET {k}newer 2", "RENAME {k}renamed {k}other", "FLUSHALL"]);
    succeeded(&storage.line(&undo));
    assert_eq!(Vec::from_iter(keys(&mut shop)), ["a"]);

    let diff = succeeded(&storage.line(&format!("wal diff --node {node} --user admin -a hunter2")));
    assert!(diff.contains("--user admin --into") && !diff.contains("hunter2"), "{diff}");
}

#[test]
fn a_key_that_was_given_a_whole_new_value_since_keeps_its_old_one_out() {
    let storage = Storage::folder();
    let (server, node) = storage.node("node", &["--archive", &storage.url()]);
    let (mut shop, mut purge) = (server.client(), server.client());
    shop.run_all(&["MSET lost old moved old renamed old stored old"]);
    purge.run_all(&["CLIENT SETNAME purge", "DEL lost moved renamed stored"]);
    shop.run_all(&["SADD new a", "SUNIONSTORE stored new", "RENAME new renamed"]);
    shop.run_all(&["SELECT 1", "SET moved new", "MOVE moved 0", "SELECT 0", "FLUSHDB"]);
    succeeded(&storage.line(&storage.remedy(&node, "keys deleted by purge")));
    assert_eq!(shop.say("KEYS *"), "lost");
}

#[test]
fn a_restore_point_has_the_users_of_its_moment() {
    let storage = Storage::folder();
    let (server, node) = storage.node("node", &["--archive", &storage.url(), "--archive-delay", "3600"]);
    let mut client = server.client();
    succeeded(&storage.line(&format!("restore-point first --node {node}")));
    client.run_all(&["ACL SETUSER app on >pw +get (~other +set)"]);
    let rules = client.run_all(&["ACL LIST"]);
    succeeded(&storage.line(&format!("restore-point second --node {node}")));
    client.run_all(&["ACL DELUSER app"]);
    succeeded(&storage.line(&format!("restore --users --until second --into {node}")));
    assert_eq!(client.run_all(&["ACL LIST"]), rules);
}

#[test]
fn another_clusters_data_come_only_when_it_is_named_and_only_into_databases_that_exist() {
    let storage = Storage::folder();
    let url = storage.url();
    let (staging, test) = storage.node("staging", &["--archive", &url]);
    staging.client().run_all(&["SET price 0", "SELECT 9", "SET gone 1", "SET ninth 1", "DEL gone"]);
    succeeded(&storage.line(&format!("restore-point upgrade --node {test}")));
    let (early, undo) = (moment(), storage.remedy(&test, "deleted by"));
    moment();
    let (shop, live) = storage.node("shop", &["--archive", &url, "--databases", "4"]);
    let restore = |until: &str| format!("restore --until {until} --replace --into {live}");
    shop.client().run_all(&["SET other 1"]);
    for line in [restore("upgrade"), restore(&early), undo.replace(&test, &live)] {
        assert!(failed(&storage.line(&line)).contains("--cluster"), "{line}");
    }
    // The only backup at a path may be another cluster's, too.
    let backups = format!("file://{}/up/backups", storage.root.path().display());
    succeeded(&storage.line(&format!("backup {backups} --node {test}")));
    let foreign = storage.line(&format!("restore --archive {backups} --database 0 --replace --into {live}"));
    assert!(failed(&foreign).contains("--cluster"));
    let (_scratch, beside) = storage.node("scratch", &[]);
    succeeded(&storage.line(&format!("restore --archive {backups} --replace --into {beside}")));
    let to_directory = format!("restore --node {test} --dir {}/old", storage.root.path().display());
    assert!(succeeded(&storage.line(&to_directory)).contains("--databases 10"));
    let position = staging.client().run_all(&["HF.ARCHIVE POSITION"]).array();
    let id = position.iter().map(Reply::text).skip_while(|word| word != "cluster").nth(1).unwrap();
    let named = format!("{} --cluster {id}", restore("upgrade"));
    assert!(failed(&storage.line(&named)).contains("nothing was restored: there are keys in database 9"));
    assert_eq!(shop.client().run_all(&["DBSIZE"]).integer(), 1);
    succeeded(&storage.line(&format!("{named} --database 0")));
    assert_eq!(shop.client().run_all(&["GET price"]).text(), "0");
}

#[test]
fn the_archive_alone_has_the_users_and_the_configuration_without_secrets() {
    let storage = Storage::folder();
    let (url, backups) = (storage.url(), format!("file://{}/up/backups", storage.root.path().display()));
    let mut cluster = small_cluster("users", 1);
    let (mut admin, node) = (cluster.client(0), cluster.addresses()[0].clone());
    admin.run_all(&[&format!("CONFIG SET archive {url} masterauth hunter2"), "SET key v"]);
    admin.run_all(&["ACL SETUSER app on >hunter3 ~key +get", "CONFIG SET maxmemory 3000000000"]);
    succeeded(&storage.line(&format!("restore-point now --node {node}")));
    succeeded(&storage.line(&format!("backup {backups} --node {node}")));
    cluster.kill9_all();

    let shown = storage.documented("holdfast restore --show-config", &[("s3://backups/shop", &url)]);
    assert!(shown.contains("maxmemory 3000000000") && shown.contains("masterauth (redacted)"), "{shown}");
    for file in files_in(&storage.root.path().join("up")) {
        assert!(!String::from_utf8_lossy(&std::fs::read(file).unwrap()).contains("hunter"));
    }
    let (new, address) = storage.node("new", &[]);
    succeeded(&storage.line(&format!("restore --archive {url} --into {address}")));
    succeeded(
        &storage.line(&format!("restore --archive {backups} --dir {}/dir", storage.root.path().display())),
    );
    for server in [&new, &storage.node("dir", &[]).0] {
        let mut app = server.client();
        assert_eq!(app.run_all(&["AUTH app hunter3", "GET key"]).text(), "v");
        assert!(app.call(&["DEL", "key"]).is_error_code("NOPERM"));
    }
}

#[test]
fn the_feed_names_log_that_is_missing_or_damaged_and_goes_on() {
    let storage = Storage::folder();
    let (url, positions) = (storage.url(), storage.root.path().join("positions.json"));
    let (mut server, node) = storage.node("node", &["--archive", &url, "--archive-delay", "3600"]);
    for number in 0..6 {
        server.client().run_all(&[&format!("SET k{number} v")]);
        succeeded(&storage.line(&format!("restore-point m{number} --node {node}")));
    }
    assert!(server.terminate().success());
    let mut chunks = files_in(&storage.root.path().join("up"));
    chunks.retain(|path| path.extension().is_some_and(|extension| extension == "lz4"));
    chunks.sort();
    let chunks = chunks.last_chunk::<6>().unwrap();
    [1, 5].iter().for_each(|at| std::fs::remove_file(&chunks[*at]).unwrap());
    std::fs::write(&chunks[3], "garbled").unwrap();
    let feed = || -> Vec<String> {
        let lines = succeeded(
            &storage.line(&format!("feed --once --archive {url} --resume {}", positions.display())),
        );
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
        lines
            .map(|line| {
                if line["gap"].is_string() { "gap" } else { line["key"].as_str().unwrap() }.to_owned()
            })
            .collect()
    };
    assert_eq!(feed(), ["k0", "gap", "k2", "gap", "k4", "gap"]);
    assert_eq!(feed(), Vec::<String>::new());
}

#[test]
fn large_values_come_back_each_time_and_the_feed_names_a_gap_inside_their_group() {
    let storage = Storage::folder();
    let (mut server, node) = storage.node("node", &["--archive", &storage.url()]);
    let (mut client, fill) = (server.client(), "for i = 1, 12 do redis.call('set', i, ('x'):rep(15e5)) end");
    client.call(&["EVAL", fill, "0"]);
    client.run_all(&["CLIENT SETNAME purge", "DEL 1"]);
    let undo = storage.remedy(&node, "deleted by purge");
    for _ in 0..2 {
        succeeded(&storage.line(&undo));
        assert_eq!(client.say("STRLEN 1"), "1500000");
        client.run_all(&["FLUSHALL"]);
    }
    assert!(server.terminate().success());
    let is_open = |path: &PathBuf| path.to_string_lossy().ends_with("-open.lz4");
    std::fs::write(files_in(storage.root.path()).into_iter().filter(is_open).max().unwrap(), "garbled")
        .unwrap();
    let lines = succeeded(&storage.line(&format!("feed --once --archive {}", storage.url())));
    let before = lines.split_once("\"gap\"").expect("a gap").0;
    assert!(before.contains("\"more_follows\":true") && !before.contains("\"more_follows\":false"));
}
