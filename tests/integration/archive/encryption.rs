//! `archive-key-file`, and the commands that read an encrypted archive.

use super::*;

#[test]
fn an_encrypted_archive_shows_nothing_and_needs_all_its_keys() {
    const SECRET: &str = "4111-1111-1111-1111";
    let storage = Storage::folder();
    let path = |name: &str| storage.root.path().join(name).to_str().unwrap().to_owned();
    let (url, keys, only_new, old, new) =
        (storage.url(), path("keys"), path("only-new"), "1".repeat(64), "2".repeat(64));
    std::fs::write(&keys, &old).and_then(|()| std::fs::write(&only_new, &new)).unwrap();
    let options = ["--archive", &url, "--archive-key-file", &keys];
    let mut server = Node::started(SUITE.binary, Path::new(&path("node")), &options);
    let (node, mut client) = (server.address().to_string(), server.client());
    assert!(client.call(&["SET", "card", SECRET]).is_ok());
    succeeded(&storage.holdfast(&["restore-point", "old-key", "--node", &node]));
    std::fs::write(&keys, format!("{new}\n{old}\n")).unwrap();
    assert!(client.call(&["SET", "later", SECRET]).is_ok() && client.call(&["FLUSHALL"]).is_ok());
    succeeded(&storage.holdfast(&["restore", "--until", "old-key", "--into", &node]));
    assert_eq!(client.call(&["GET", "card"]).text(), SECRET);
    let backups = format!("file://{}", path("up/backups"));
    succeeded(&storage.holdfast(&["backup", &backups, "--node", &node]));
    assert!(server.terminate().success());

    let contents = || -> BTreeMap<PathBuf, Vec<u8>> {
        let files = files_in(Path::new(&path("up"))).into_iter();
        files.map(|file| (file.clone(), std::fs::read(file).unwrap())).collect()
    };
    let stored = contents();
    for (file, bytes) in &stored {
        let is_hidden = bytes.starts_with(b"HFcrypt1") && !String::from_utf8_lossy(bytes).contains(SECRET);
        assert!(is_hidden, "{}", file.display());
    }
    for args in [
        &["restore", "--verify", "--archive", &url][..],
        &["restore", "--verify", "--archive", &backups],
        &["feed", "--once", "--archive", &url],
        &["wal", "dump", &url],
        &["wal", "diff", &url],
    ] {
        let with = |file| storage.holdfast(&[args, &["--archive-key-file", file]].concat());
        succeeded(&with(&keys));
        assert!(failed(&storage.holdfast(args)).contains("no key is given"), "{args:?}");
        assert!(args.contains(&&*backups) || failed(&with(&only_new)).contains("wrong key"), "{args:?}");
    }

    // A node without the key says so, and leaves the archive alone.
    let server = Node::started(SUITE.binary, Path::new(&path("node")), &options[..2]);
    assert!(server.client().call(&["SET", "plain", SECRET]).is_ok());
    wait_for("the error", TIMEOUT, || {
        let error = info(server.port, "archive_last_error").unwrap().unwrap();
        (!error.contains("no key is given")).then_some(error)
    });
    assert_eq!(info(server.port, "archive_state").unwrap().unwrap(), "damaged");
    assert!(contents() == stored);
}
