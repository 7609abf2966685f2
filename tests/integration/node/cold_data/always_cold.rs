//! A node on which everything is cold that can be cold.

use holdfast_harness::process::Node;

use crate::BINARY;

/// In a command, `K` stands for a key, `E` for an element, `N` for an index, and `I` for a stream ID. `ID` is
/// an ID that is greater than all before it.
const LIST_COMMANDS: &str = "LPUSH K E E E E E E E E, RPUSH K E E E E E E E E, RPUSH K E E E E E E E E, LPOP K 3, RPOP K, \
    BRPOP K 0.001, LMPOP 2 K K RIGHT COUNT 5, LMOVE K K LEFT RIGHT, LINDEX K N, LRANGE K N N, LSET K N E, \
    LINSERT K AFTER E E, LREM K 1 E, LREM K -2 E, LPOS K E RANK -2 COUNT 3, LTRIM K 1 -3, \
    SORT K ALPHA LIMIT 3 4, SORT K BY none DESC LIMIT 7 9, SORT K BY none LIMIT 7 9, COPY K K REPLACE, DUMP K, \
    OBJECT ENCODING K, DEBUG DIGEST-VALUE K";
const STREAM_COMMANDS: &str = "XADD K ID f E, XADD K ID f E, XADD K ID f E g E, XADD K MAXLEN 90 ID f E, XDEL K I I I, \
    XRANGE K I + COUNT 9, XREVRANGE K I - COUNT 9, XREAD COUNT 3 STREAMS K I, XTRIM K MINID ~ I LIMIT 4, \
    XGROUP CREATE K group 0, XREADGROUP GROUP group a COUNT 3 STREAMS K >, XACK K group I I, \
    XREADGROUP GROUP group a COUNT 3 STREAMS K I, XAUTOCLAIM K group b 0 I COUNT 3, XCLAIM K group a 0 I I, \
    XINFO GROUPS K, XLEN K, COPY K K REPLACE";
const VALUE_COMMANDS: &str = "SET K E, SET K E GET, GET K, MGET K K, APPEND K E, SETRANGE K 900 E, GETRANGE K N N, STRLEN K, \
    INCRBYFLOAT K 1, SETBIT K 7 1, BITOP OR K K K, GETDEL K, HSET K E E, HSET K a E, HGET K a, HDEL K E, HLEN K, \
    HINCRBY K n 1, HEXPIREAT K 9000000000 FIELDS 1 n, SADD K E E, SREM K E, SISMEMBER K E, SUNIONSTORE K K K, \
    ZADD K N E N E, ZRANGE K 0 3 WITHSCORES, ZPOPMIN K, ZUNIONSTORE K 2 K K, RPUSH K E E, LPOP K, \
    JSON.SET K $ {\"a\":[1.5,\"text\"]}, JSON.ARRAPPEND K $.a N, JSON.GET K, PFADD K E, PFCOUNT K, DEL K, DEL K, \
    TYPE K, EXPIREAT K 9000000000, EXPIRETIME K, PERSIST K, RENAME K K, COPY K K REPLACE, MOVE K 1, SWAPDB 0 1, \
    SORT K ALPHA BY nosort* GET {a}* LIMIT 0 0, DEBUG DIGEST-VALUE K";

fn always_cold() -> (Node, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(BINARY, directory.path(), &[]);
    node.set_environment("HOLDFAST_TEST_ALWAYS_COLD", "yes");
    node.start();
    (node, directory)
}

/// Sends random commands to an ordinary node and to one that is always cold, and compares the replies.
fn compare_with_a_warm_node(commands: &str) {
    let (warm, (cold, _directory)) = (Node::temporary(BINARY, &[]), always_cold());
    let (mut clients, mut rng) = ([warm.client(), cold.client()], fastrand::Rng::with_seed(94));
    let commands = Vec::from_iter(commands.split(", "));
    let mut newest_id = 1u32;
    for _ in 0..3000 {
        let command = rng.choice(&commands).unwrap();
        let word = |word: &str| match word {
            "K" => rng.choice(["{a}1", "{a}2", "b"]).unwrap().to_owned(),
            "E" => rng.usize(..30).to_string().repeat([1, 700, 2500][rng.usize(..3)]),
            "N" => rng.i32(-200..200).to_string(),
            "I" => newest_id.saturating_sub(rng.u32(..200)).to_string(),
            "ID" => {
                newest_id += 1;
                newest_id.to_string()
            }
            _ => word.to_owned(),
        };
        let request = Vec::from_iter(command.split(' ').map(word));
        let [expected, reply] = clients.each_mut().map(|client| client.call(&request));
        assert!(reply == expected, "{:.80}", request.join(" "));
    }
    assert!(clients[1].info::<u64>("cold_reads") > 500);
}

#[test]
fn list_commands_answer_as_before() {
    compare_with_a_warm_node(LIST_COMMANDS);
}

#[test]
fn stream_commands_answer_as_before() {
    compare_with_a_warm_node(STREAM_COMMANDS);
}

#[test]
fn commands_on_whole_values_answer_as_before() {
    compare_with_a_warm_node(VALUE_COMMANDS);
}
