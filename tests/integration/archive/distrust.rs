//! The checks of an operator who distrusts backups. The tools' output must be true, and a restore must be
//! correct or refused.

use super::*;

fn wait_for_field(port: u16, name: &str, is_wanted: impl Fn(&str) -> bool) {
    wait_for(name, TIMEOUT, || info(port, name).unwrap().filter(|value| !is_wanted(value)));
}

fn upload(storage: &Storage, node: &Node) {
    succeeded(&storage.holdfast(&["wal", "history", "none", "--node", &node.address().to_string()]));
}

fn set(node: &Node, key: &str, value: &str) {
    assert!(node.client().call(&["SET", key, value]).is_ok());
}

#[test]
fn a_copy_of_a_directory_forks_the_archive_and_a_repair_chooses_one_log() {
    let storage = Storage::folder();
    let (url, path) = (storage.url(), |name| storage.root.path().join(name));
    let options = ["--archive", &url, "--archive-delay", "1"];
    let mut real = Node::started(SUITE.binary, &path("real"), &options);
    set(&real, "price", "19.99");
    upload(&storage, &real);
    assert!(real.terminate().success());
    assert!(Command::new("cp").arg("-r").args([path("real"), path("copy")]).status().unwrap().success());
    real.start();
    set(&real, "order", "1");
    upload(&storage, &real);
    let mut copy = Node::started(SUITE.binary, &path("copy"), &options);
    set(&copy, "price", "0.01");
    wait_for_field(copy.port, "archive_state", |state| state == "forked");
    assert!(copy.terminate().success());
    wait_for_field(real.port, "archive_state", |state| state == "forked");
    let verify = || storage.holdfast(&["restore", "--verify", "--archive", &url]);
    let asked = failed(&verify());
    assert!(asked.contains("more than one branch") && asked.matches("--without").count() == 2, "{asked}");

    let node = real.address().to_string();
    let repair = || storage.documented("holdfast archive repair", &[("10.0.0.1:7000", &node)]);
    assert!(repair().contains("this node's log now takes precedence"));
    assert!(succeeded(&verify()).contains("2 keys restored"));
    storage.documented("holdfast restore-point year-end", &[("10.0.0.1:7000", &node)]);
    succeeded(&storage.holdfast(&["restore", "--verify", "--archive", &url, "--until", "year-end"]));

    // Garble the first log chunk while the master is stopped and cannot repair it.
    assert!(real.terminate().success());
    let mut chunks = files_in(&path("up"));
    chunks.retain(|chunk| chunk.extension().is_some_and(|extension| extension == "lz4"));
    let chunk = chunks.iter().min().unwrap();
    std::fs::write(chunk, "garbled").unwrap();
    assert!(failed(&verify()).contains(chunk.file_name().unwrap().to_str().unwrap()));
    real.start();
    repair();
    assert!(succeeded(&verify()).contains("2 keys restored"));
}

#[test]
fn status_names_folders_that_are_not_shared_and_settings_that_differ() {
    let (storage, cluster) = (Storage::folder(), cluster_of_masters("unshared", 3));
    let configure = |node: usize, name: &str, value: &str| {
        assert!(cluster.ask(node, &["CONFIG", "SET", name, value]).is_ok());
    };
    let status = || storage.holdfast(&["status", "--port", &cluster.nodes[0].port.to_string()]);
    (0..3).for_each(|node| configure(node, "archive", &format!("{}{node}", storage.url())));
    wait_for_state(&cluster, "unshared");
    let said = failed(&status());
    assert!(
        said.contains("sees no uploads of the shard") && !said.contains("every point in time since"),
        "{said}"
    );
    (0..3).for_each(|node| configure(node, "archive", &storage.url()));
    wait_for_state(&cluster, "ok");
    configure(1, "archive-keep", "3");
    let said = failed(&status());
    assert!(said.contains("it has archive-keep 3, others have archive-keep 14"), "{said}");
}

#[test]
fn a_deleted_value_is_gone_from_archive_and_disk_a_day_after_archive_keep() {
    const SECRET: &str = "QXZ7-ada.lovelace@example.org-9WVK";
    let storage = Storage::folder();
    let url = storage.url();
    let options = ["--archive", &url, "--archive-delay", "1", "--archive-keep", "1"];
    let mut node = Node::new(SUITE.binary, &storage.root.path().join("node"), &options);
    node.use_fake_clock();
    // The node's fake clock stays in the past: a clock that is ahead of the storage's does not make the node
    // delete anything.
    let set_hour = |node: &Node, hour: u64| node.set_clock((hour.cast_signed() - 100) * 3600);
    set_hour(&node, 0);
    node.start();
    let pass_to = |hour: u64| {
        set_hour(&node, hour);
        let then_ms = now_ms() - (100 - hour) * 3_600_000;
        wait_for_field(node.port, "archive_checked_ms", |ms| ms.parse::<u64>().unwrap() >= then_ms);
    };
    let holders = || {
        let holds = |path: &PathBuf| {
            let bytes = std::fs::read(path).unwrap_or_default();
            bytes[..bytes.len().min(1 << 20)].windows(SECRET.len()).any(|part| part == SECRET.as_bytes())
        };
        files_in(storage.root.path()).into_iter().filter(holds).collect::<Vec<_>>()
    };
    let indexes = || {
        files_in(storage.root.path()).iter().filter(|path| path.parent().unwrap().ends_with("index")).count()
    };
    let wait_for_indexes = |count| wait_for("an index", TIMEOUT, || (indexes() < count).then(String::new));
    set(&node, "user:17", SECRET);
    set(&node, "user:18", "stays in the same objects");
    upload(&storage, &node);
    pass_to(11);
    wait_for_indexes(2);
    assert!(node.client().call(&["SAVE"]).is_ok() && holders().len() >= 3, "{:?}", holders());
    assert_eq!(node.client().call(&["DEL", "user:17"]).integer(), 1);
    upload(&storage, &node);
    pass_to(22);
    wait_for_indexes(3);
    pass_to(11 + 48);
    wait_for("the value to go", TIMEOUT, || holders().first().map(|path| path.display().to_string()));
    let directory = storage.root.path().join("restored");
    let said =
        succeeded(&storage.holdfast(&["restore", "--archive", &url, "--dir", directory.to_str().unwrap()]));
    assert!(said.contains("1 key"), "{said}");
}
