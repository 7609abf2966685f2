//! Libraries of functions (FUNCTION, FCALL). Their answers are compared with redis-server. They survive a
//! crash and a failover.

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::process::Node;
use holdfast_harness::same_as_redis::assert_same_as_redis;

const SUITE: Suite = crate::suite("functions");

const LIBRARY: &str = "#!lua name=shop\n\
    local sold = 'sold'\n\
    local function sell(keys, arguments)\n\
    return redis.call('HINCRBY', keys[1], sold, arguments[1])\n\
    end\n\
    redis.register_function('sell', sell)\n\
    redis.register_function{function_name = 'count', callback = function(keys) return redis.call('HGET', keys[1], sold) end,\n\
    flags = {'no-writes'}, description = 'how many'}";

#[test]
fn functions_are_loaded_called_and_refused_as_in_redis() {
    assert_same_as_redis(SUITE.binary, |server| {
        let mut client = server.client();
        let mut call = |args: &[&str]| {
            let reply = client.call(args);
            server.answers.push(format!("{args:?}: {reply}"));
        };
        call(&["FUNCTION", "LOAD", LIBRARY]);
        call(&["FUNCTION", "LOAD", LIBRARY]);
        call(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]);
        call(&["FCALL", "sell", "1", "apples", "5"]);
        call(&["FCALL", "sell", "1", "apples", "2"]);
        call(&["FCALL_RO", "count", "1", "apples"]);
        call(&["FCALL_RO", "sell", "1", "apples", "2"]);
        call(&["FCALL", "none", "0"]);
        call(&["FCALL", "sell", "x"]);
        call(&["FCALL", "sell", "-1"]);
        call(&["FCALL", "sell", "5", "a"]);
        call(&["FUNCTION", "STATS"]);
        call(&["FUNCTION", "LIST", "LIBRARYNAME", "x*"]);
        call(&["FUNCTION", "LIST", "FOO"]);
        for code in [
            "x",
            "#!lua",
            "#!lua\nx",
            "#!lua name=a name=b\n x",
            "#!lua name=a-b\n x",
            "#!js name=a\n x",
            "#!lua name=a x=1\n x",
            "#!lua name=a\n return 1",
            "#!lua name=a\n redis.register_function('sell', function() end)",
            "#!lua name=a\n redis.register_function('f', 'g')",
            "#!lua name=a\n redis.register_function({}, function() end)",
            "#!lua name=a\n redis.register_function{function_name = 'f'}",
            "#!lua name=a\n redis.register_function{callback = function() end}",
            "#!lua name=a\n redis.register_function{function_name = 'f', callback = function() end, flags = {'fast'}}",
            "#!lua name=a\n redis.register_function{function_name = 'f', callback = function() end, other = 1}",
        ] {
            call(&["FUNCTION", "LOAD", code]);
        }
        call(&["EVAL", "return #KEYS + #ARGV", "1", "key", "secret"]);
        for code in [
            "return KEYS",
            "local stolen = ARGV redis.register_function('v', function() return stolen end)",
            "return math.random()",
            "return string.rep('x', 2)",
            "return redis.call('ping')",
            "return redis.setresp(3)",
            "mt = getmetatable(_G)",
            "redis.register_function('f', function() end) redis.register_function('f', function() end)",
            "redis.register_function('v', function() return redis.register_function('w', function() end) end)",
            "local lib = redis lib.register_function('x', function() return lib.register_function('w', function() end) end)",
            "local lib = redis lib.register_function('y', function() lib.math = math end)",
            "redis.log(redis.LOG_DEBUG, redis.REDIS_VERSION_NUM) redis.register_function('z', function() return KEYS end)",
        ] {
            call(&["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name=around\n {code}")]);
            ["v", "x", "y", "z"].into_iter().for_each(|name| call(&["FCALL", name, "0"]));
        }
        call(&["FUNCTION", "DELETE", "around"]);
        call(&["FUNCTION", "LOAD", "FOO", LIBRARY]);
        call(&["FUNCTION", "DELETE", "none"]);
        call(&["FUNCTION", "RESTORE", "nonsense"]);
        call(&["FLUSHALL"]);
        call(&["FCALL", "sell", "1", "apples", "2"]);
        let payload = client.call(&["FUNCTION", "DUMP"]);
        let Reply::Bulk(payload) = payload else { panic!("{payload}") };
        let mut restore = |how: &str| {
            let reply = client.call(&[&b"FUNCTION"[..], b"RESTORE", &payload, how.as_bytes()]);
            server.answers.push(format!("restore {how}: {reply}"));
        };
        ["APPEND", "REPLACE", "FLUSH", "FOO"].into_iter().for_each(&mut restore);
        for args in [
            "FCALL_RO count 1 apples",
            "FUNCTION FLUSH FOO",
            "FUNCTION FLUSH SYNC MORE",
            "FUNCTION RESTORE x REPLACE MORE",
            "FUNCTION FLUSH",
            "FCALL_RO count 1 apples",
            "FUNCTION KILL",
            "FUNCTION DELETE shop",
            "FUNCTION LIST",
        ] {
            server.ask(&mut client, args);
        }
        server.ask(&mut client, "CONFIG SET maxmemory 1");
        for script in [
            "#!lua flags=allow-oom\nreturn redis.call('set', KEYS[1], '1')",
            "#!lua\nreturn redis.call('get', KEYS[1])",
            "return redis.call('set', KEYS[1], '1')",
            "return redis.call('get', KEYS[1])",
        ] {
            let reply = client.call(&["EVAL", script, "1", "k"]).to_string();
            server.answers.push(reply.split(" script: ").next().unwrap_or_default().to_owned());
        }
        server.ask(&mut client, "CONFIG SET maxmemory 0");
        for script in [
            "#!lua flags=no-writes\nreturn redis.call('set', KEYS[1], '1')",
            "#!lua\nreturn redis.call('set', KEYS[1], '1')",
            "#!lua flags=fast\nreturn 1",
            "#!lua name=x\nreturn 1",
            "#!python\nreturn 1",
            "#!lua",
        ] {
            let reply = client.call(&["EVAL", script, "1", "k"]).to_string();
            // The end of the message names the script, which differs.
            server.answers.push(reply.split(" script: ").next().unwrap_or_default().to_owned());
        }
    });
}

#[test]
fn functions_survive_a_crash_and_a_failover() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::started(SUITE.binary, &directory.path().join("node"), &["--io-threads", "2"]);
    node.client().call(&["FUNCTION", "LOAD", LIBRARY]);
    let sell = |node: &Node| node.client().call(&["FCALL", "sell", "1", "apples", "1"]);
    assert_eq!((sell(&node), sell(&node)), (Reply::Integer(1), Reply::Integer(2)));
    node.kill();
    node.start();
    assert_eq!(sell(&node), Reply::Integer(3));
    assert_eq!(node.client().call(&["DBSIZE"]), Reply::Integer(1));

    let mut cluster = ClusterUnderTest::formed(SUITE, "functions", &[]);
    let master = cluster.shards(0)[0].0;
    let replica = cluster.replica_of(0, master);
    let key = cluster.key_served_by(master, "apples");
    assert_eq!(cluster.ask(master, &["FUNCTION", "LOAD", LIBRARY]).text(), "shop");
    assert_eq!(cluster.ask(master, &["FCALL", "sell", "1", &key, "1"]), Reply::Integer(1));
    cluster.wait_caught_up(master, replica);
    let mut reads = cluster.client(replica);
    assert!(reads.call(&["READONLY"]).is_ok());
    assert_eq!(reads.call(&["FCALL_RO", "count", "1", &key]).text(), "1");
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    assert_eq!(cluster.ask(replica, &["FCALL", "sell", "1", &key, "1"]), Reply::Integer(2));
}

#[test]
fn one_of_several_libraries_loaded_at_once_with_the_same_name_wins() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    for round in 0..40 {
        let load = |number: usize| {
            let code = format!(
                "#!lua name=l{round}\nredis.register_function('f{round}', function() return '{number}' end)"
            );
            node.client().call(&["FUNCTION", "LOAD", &code])
        };
        let loaded: Vec<usize> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..4).map(|number| (number, scope.spawn(move || load(number)))).collect();
            let ended = clients.into_iter().map(|(number, client)| (number, client.join().expect("it ends")));
            ended.filter(|(_, reply)| matches!(reply, Reply::Bulk(_))).map(|(number, _)| number).collect()
        });
        let called = node.client().call(&["FCALL", &format!("f{round}"), "0"]).text();
        assert_eq!(loaded.iter().map(usize::to_string).collect::<Vec<_>>(), [called]);
    }
}
