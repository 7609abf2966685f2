//! `holdfast import` from the files of real servers, and key by key.

use holdfast_harness::cluster::text_of;

use super::contents::assert_same;
use super::support::{all_peers, details, import, lone_node, play, server, wait_for_answer};

#[test]
fn snapshots_and_append_only_files_bring_all_that_their_server_had() {
    for peer in all_peers() {
        let source = server(&peer, "files", &["--appendonly", "yes", "--aof-timestamp-enabled", "yes"]);
        (0..6).for_each(|seed| play(&source, &peer, seed, &["flush"]));
        source.say("BGREWRITEAOF");
        wait_for_answer(&source, "INFO persistence", "aof_rewrites:1");
        wait_for_answer(&source, "INFO persistence", "aof_rewrite_in_progress:0");
        (6..12).for_each(|seed| play(&source, &peer, seed, &["flush"]));
        // Larger than the target takes at once, so these go in parts.
        let large = "for i = 1, 30000 do local v = string.rep('x', 40) .. i redis.call('RPUSH', 'L', v) redis.call('SADD', 'S', v) \
            redis.call('ZADD', 'Z', i / 7, v) redis.call('APPEND', 'T', v) end redis.call('PEXPIRE', 'L', 900000)";
        source.client().call(&["EVAL", large, "0"]);
        assert_eq!(source.say("SAVE"), "OK");
        for name in ["dump.rdb", "appendonlydir"] {
            let (target, path) = (lone_node("files"), source.directory().join(name));
            target.say("CONFIG SET proto-max-bulk-len 1mb");
            let output = import(&target, &["--from", path.to_str().unwrap()]);
            assert!(output.status.success(), "{peer} {name}: {}", text_of(&output));
            assert!(assert_same(&format!("{peer} {name}"), &[&source], &[&target], details(&peer)) > 5);
            let again = text_of(&import(&target, &["--from", path.to_str().unwrap()]));
            assert!(again.contains("not empty") && target.say("SET k v") == "OK", "{again}");
        }
    }
}

#[test]
fn a_file_that_is_damaged_or_has_keys_of_modules_leaves_the_target_empty_and_open() {
    let target = lone_node("bad-files");
    let (key, of_module) =
        (&b"\x00\x01k\x01v"[..], &b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x30\x03\x05\x02{}\x00"[..]);
    let many = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n".repeat(20_000);
    let with_module = [b"REDIS0011", key, of_module, b"\xff", &[0; 8]].concat();
    let with_indexes = |count: u8| {
        let of_search = b"\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x18\x02\x01\x02";
        [b"REDIS0011", &of_search[..], &[count, 0], key, b"\xff", &[0; 8]].concat()
    };
    let path = target.directory().join("file");
    let run = |bytes: &[u8], options: &[&str]| {
        std::fs::write(&path, bytes).unwrap();
        let output = import(&target, &[&["--from", path.to_str().unwrap()], options].concat());
        (output.status.success(), text_of(&output))
    };
    for (bytes, complaint) in [
        (with_module.clone(), "1 of type ReJSON-RM, such as \"j\" (--without ReJSON-RM"),
        (with_indexes(3), "3 search indexes"),
        ([b"REDIS0011", key].concat(), "cut short"),
        ([b"REDIS0011", key, b"\xff", &[1; 8]].concat(), "checksum is wrong"),
        (b"REDIS0099".to_vec(), "not an RDB file of Redis up to"),
        (b"port 6379\n".to_vec(), "neither an RDB file"),
        ([&many, &b"*2\r\n$8\r\nCF.COUNT\r\n$1\r\nj\r\n"[..]].concat(), "--without CF.COUNT"),
        (
            [&many, &b"*3\r\n$4\r\nSADD\r\n$1\r\nk\r\n$1\r\nv\r\n"[..]].concat(),
            "'sadd' has failed for the key \"k\"",
        ),
    ] {
        let (succeeds, text) = run(&bytes, &[]);
        assert!(!succeeds && text.contains(complaint) && text.contains("empty again"), "{text}");
        assert_eq!([target.say("DBSIZE"), target.say("DEL k")], ["0", "0"]);
    }
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("base.rdb"), "").unwrap();
    std::fs::write(folder.path().join("a.1.base.aof"), &many).unwrap();
    std::fs::write(folder.path().join("a.1.incr.aof"), &many).unwrap();
    for (manifest, complaint) in [
        ("", "names no file"),
        ("file base.rdb seq 1 type b\nfile a.1.incr.aof seq 1 type i", "the file is empty"),
        ("file a.1.base.aof seq 1 type b", "does not name a.1.incr.aof"),
        ("file a.1.incr.aof seq 1 type i", "does not name a.1.base.aof"),
    ] {
        std::fs::write(folder.path().join("a.manifest"), manifest).unwrap();
        let output = import(&target, &["--from", folder.path().to_str().unwrap()]);
        assert!(!output.status.success() && text_of(&output).contains(complaint), "{}", text_of(&output));
    }
    let (succeeds, text) = run(&many, &["--from", path.to_str().unwrap()]);
    assert!(!succeeds && text.contains("an earlier source has the key \"k\""), "{text}");
    for (count, options) in [(0, &[][..]), (3, &["--without", "FT.*"])] {
        let (succeeds, text) = run(&with_indexes(count), options);
        assert!(succeeds && text.contains("left out: search indexes: 3") == (count > 0), "{text}");
        assert_eq!(target.say("DEL k"), "1");
    }
    let (succeeds, text) = run(&with_module, &["--without", "rejson*"]);
    assert!(
        succeeds && text.contains("left out: keys of type ReJSON-RM: 1") && target.say("GET k") == "v",
        "{text}"
    );
}

#[test]
fn key_by_key_functions_come_along_and_so_does_the_expiry_of_fields_in_a_hash_that_goes_in_chunks() {
    for peer in all_peers() {
        let (source, target) = (server(&peer, "by-key", &["--rdbcompression", "no"]), lone_node("by-key"));
        let fill = "for i = 1, 3000 do redis.call('HSET', 'h', i, string.rep('x', 400)) end \
            redis.pcall('HEXPIRE', 'h', 900, 'FIELDS', 2, 7, 2900) return 0";
        source.client().call(&["EVAL", fill, "0"]);
        source.client().call(&[
            "FUNCTION",
            "LOAD",
            "#!lua name=l\nredis.register_function('f', function() end)",
        ]);
        target.say("CONFIG SET proto-max-bulk-len 1mb");
        target.say("ACL SETUSER default -hf.restore");
        let output = import(&target, &["--from", &source.address().to_string()]);
        assert!(output.status.success(), "{peer}: {}", text_of(&output));
        assert_eq!(assert_same(&peer.to_string(), &[&source], &[&target], details(&peer)), 2);
    }
}
