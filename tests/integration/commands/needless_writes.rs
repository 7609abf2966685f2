//! A write that changes nothing gives the key events, invalidations and WATCH aborts that the peers give.

use holdfast_harness::peers::{self, Peer};
use holdfast_harness::process::Node;
use holdfast_test_support::needs::cannot_run;

/// What makes the key `k`, and commands that leave it as it is. `''` is the empty text.
/// XSETID and XGROUP SETID are left out: holdfast notices more of them than the peers (docs/status.md).
const CASES: [(&str, &str); 11] = [
    (
        "SET k 5",
        "APPEND k '', SETRANGE k 0 '', SETRANGE k 0 5, SET k 5, SET k 5 KEEPTTL, SET k 5 IFEQ 5, SETNX k 5, GETSET k 5, MSET k 5, \
        INCRBY k 0, DECRBY k 0, INCRBYFLOAT k 0, SETBIT k 0 0, BITFIELD k INCRBY u8 0 0, BITFIELD k SET u8 0 53, \
        BITFIELD k OVERFLOW FAIL INCRBY u8 0 255, BITOP OR k k, PERSIST k, GETEX k, GETEX k PERSIST, RENAME k k, RENAMENX k k, \
        EXPIRE k 9 XX, SWAPDB 0 0",
    ),
    (
        "SET k 5 EXAT 9000000000",
        "EXPIREAT k 9000000000, EXPIREAT k 9000000000 GT, GETEX k EXAT 9000000000, SET k 5 EXAT 9000000000",
    ),
    (
        "RPUSH k a",
        "LSET k 0 a, LTRIM k 0 -1, LREM k 0 b, LPOP k 0, RPOPLPUSH k k, BLMOVE k k LEFT LEFT 0, LINSERT k BEFORE b c, SORT k ALPHA STORE k",
    ),
    ("SADD k a", "SADD k a, SREM k b, SPOP k 0, SMOVE k k a, SMOVE k other b, SUNIONSTORE k k"),
    ("SADD k a, SADD other a b", "SMOVE other k a"),
    (
        "HSET k f 1",
        "HSET k f 1, HSETNX k f 1, HINCRBY k f 0, HINCRBYFLOAT k f 0, HDEL k g, HPERSIST k FIELDS 1 f, HEXPIRE k 9 FIELDS 1 g, \
        HGETEX k PERSIST FIELDS 1 f, HSETEX k FIELDS 1 f 1, HGETDEL k FIELDS 1 g",
    ),
    (
        "HSETEX k EXAT 9000000000 FIELDS 1 f 1",
        "HEXPIREAT k 9000000000 FIELDS 1 f, HGETEX k EXAT 9000000000 FIELDS 1 f, HSETEX k KEEPTTL FIELDS 1 f 1",
    ),
    (
        "ZADD k 1 a",
        "ZADD k 1 a, ZADD k GT 0 a, ZINCRBY k 0 a, ZREM k b, ZPOPMIN k 0, ZREMRANGEBYRANK k 5 6, ZREMRANGEBYSCORE k 5 6, \
        ZUNIONSTORE k 1 k, ZRANGESTORE k k 0 -1",
    ),
    ("PFADD k a", "PFADD k a, PFADD k, PFMERGE k, PFMERGE k k"),
    (
        "XADD k 1 f v, XGROUP CREATE k g $, XGROUP CREATECONSUMER k g c",
        "XTRIM k MAXLEN 5, XDEL k 2, \
        XGROUP CREATECONSUMER k g c, XGROUP DELCONSUMER k g none, XGROUP DESTROY k none, XACK k g 1, XCLAIM k g c 0 1, XAUTOCLAIM k g c 0 0, \
        XREADGROUP GROUP g c STREAMS k >",
    ),
    (
        "DEL k",
        "DEL k, SETRANGE k 0 '', LTRIM k 1 0, SINTERSTORE k none, ZDIFFSTORE k 1 none, BITOP OR k none, SORT none STORE k, \
        SET k 1 XX, SET k 1 PXAT 1, EXPIRE k 0, ZADD k XX 1 a, XADD k NOMKSTREAM * f v",
    ),
];

/// The events, the invalidations, and the reply of a transaction that has watched the key.
fn observe(server: &Node, setup: &str, command: &str) -> [Vec<String>; 3] {
    let (mut writer, mut observer) = (server.client(), server.client());
    writer.run_all(&Vec::from_iter(["DEL k other"].into_iter().chain(setup.split(", "))));
    observer.run_all(&[
        "HELLO 3",
        "CLIENT TRACKING ON",
        "SUBSCRIBE __keyspace@0__:k",
        "TYPE k",
        "WATCH k",
        "MULTI",
    ]);
    writer.call(&Vec::from_iter(command.split(' ').map(|word| word.trim_matches('\''))));
    observer.send(&["EXEC"]).unwrap();
    let mut seen = [const { Vec::new() }; 3];
    while seen[2].is_empty() {
        let frame = observer.read().unwrap().flat();
        let kind = ["message", "invalidate"].iter().position(|word| frame.starts_with(word));
        seen[kind.unwrap_or(2)].push(frame);
    }
    seen
}

#[test]
fn a_write_that_changes_nothing_is_noticed_as_on_the_peers() {
    let options = ["--notify-keyspace-events", "KAn"];
    let peers = Vec::from_iter(
        peers::newest().into_iter().filter(Peer::is_recent).map(|peer| Node::temporary_peer(&peer, &options)),
    );
    let [one, other] = &peers[..] else { return cannot_run("the newest Valkey and Redis are not installed") };
    let (node, mut differences) = (Node::temporary(crate::BINARY, &options), Vec::new());
    for (setup, commands) in CASES {
        for command in commands.split(", ") {
            let [ours, one, other] = [&node, one, other].map(|server| observe(server, setup, command));
            if (0..3).any(|kind| ours[kind] != one[kind] && ours[kind] != other[kind]) {
                differences.push(format!("{setup}, {command}: {ours:?}; the peers: {one:?}, {other:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
