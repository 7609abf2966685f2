//! Guarantees for Lua scripts that Redis does not give. After a crash either all changes of a script are
//! there or none, and no script stops the node.

use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::{ClusterUnderTest, Suite};
use holdfast_harness::cluster_view::field;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

const SUITE: Suite = crate::suite("scripting");

#[test]
fn a_script_releases_a_lock_only_for_its_holder_and_serves_blocked_clients() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let (mut client, mut blocked) = (node.client(), node.client());
    let release =
        "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end";
    assert!(client.call(&["SET", "lock", "mine", "NX", "PX", "10000"]).is_ok());
    assert_eq!(client.call(&["EVAL", release, "1", "lock", "other"]).integer(), 0);
    assert_eq!(client.call(&["EVAL", release, "1", "lock", "mine"]).integer(), 1);
    blocked.send(&["BLPOP", "queue", "0"]).expect("sent");
    wait_until("a blocked client", || client.call(&["INFO", "clients"]).text().contains("blocked_clients:1"));
    assert_eq!(
        client
            .call(&["EVAL", "redis.call('rpush','queue','a','b') return redis.call('llen','queue')", "0"])
            .integer(),
        2
    );
    assert_eq!(blocked.read().expect("an answer").array()[1].text(), "a");
    assert_eq!(client.call(&["LLEN", "queue"]).integer(), 1);
}

#[test]
fn a_blocking_command_in_a_script_answers_at_once() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    client.call(&["RPUSH", "list", "a"]);
    let mut run = |args: &str| client.call(&["EVAL", &format!("return redis.call({args})"), "0"]);
    assert_eq!(run("'BLPOP', 'list', 0").array()[1].text(), "a");
    for args in [
        "'BLPOP', 'list', 0",
        "'BRPOP', 'list', 0",
        "'BRPOPLPUSH', 'list', 'other', 0",
        "'BLMOVE', 'list', 'other', 'LEFT', 'LEFT', 0",
        "'BZPOPMIN', 'set', 0",
        "'BZPOPMAX', 'set', 0",
        "'XREAD', 'BLOCK', 0, 'STREAMS', 'stream', '$'",
    ] {
        assert_eq!(run(args), Reply::Null, "{args}");
    }
    assert_eq!(run("'WAIT', 1, 0"), Reply::Integer(0));
}

#[test]
fn time_stands_still_within_a_script_or_a_transaction() {
    const TWICE: &str =
        "local first = redis.call('TIME') for _ = 1, 1e4 do end return {first, redis.call('TIME')}";
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let [one, two] = [(); 2].map(|()| client.call(&["EVAL", TWICE, "0"]).array());
    assert_eq!(one[0], one[1]);
    assert_ne!(one[0], two[0], "the next script has its own time");
    for args in [&["MULTI"][..], &["TIME"], &["EVAL", TWICE, "0"]] {
        client.call(args);
    }
    let replies = client.call(&["EXEC"]).array();
    assert_eq!(replies[0], replies[1].clone().array()[1]);
    assert_ne!(replies[0], two[0], "the transaction has its own time");
}

/// The texts are those of Redis 8.8 and Valkey 9.1.
#[test]
fn a_number_reaches_a_command_in_its_shortest_form() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    for (number, text) in [
        ("19.99", "19.99"),
        ("1/3", "0.3333333333333333"),
        ("1e17", "100000000000000000"),
        ("-2^62", "-4611686018427387904"),
        ("2^63", "9223372036854776000"),
        ("5e18", "5e+18"),
        ("1e-6", "0.000001"),
        ("1.5e-7", "1.5e-7"),
        ("5e-324", "5e-324"),
        ("-1/0", "-inf"),
        ("-1/(1/0)", "0"),
    ] {
        assert_eq!(client.call(&["EVAL", &format!("return redis.call('echo', {number})"), "0"]).text(), text);
    }
}

#[test]
fn each_script_has_its_own_random_numbers() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "1"]);
    let mut client = node.client();
    let mut after_a_seed = || {
        assert_eq!(client.call(&["EVAL", "math.randomseed(0) return math.random(1000)", "0"]).integer(), 171);
        client.call(&["EVAL", "return {math.random(1e9), math.random(1e9)}", "0"])
    };
    assert_ne!(after_a_seed(), after_a_seed(), "a script has inherited the seed of the one before it");
}

#[test]
fn script_show_returns_the_text_of_a_known_script() {
    let node = Node::temporary(SUITE.binary, &[]);
    let mut client = node.client();
    let sha = client.call(&["SCRIPT", "LOAD", "return 1"]).text();
    assert_eq!(client.call(&["SCRIPT", "SHOW", &sha]).text(), "return 1");
    client.call(&["SCRIPT", "FLUSH"]);
    assert!(client.call(&["SCRIPT", "SHOW", &sha]).is_error_code("NOSCRIPT"));
}

/// Scripts lock slots as they go, in any order, beside commands over several slots. No client waits for ever,
/// and each script is executed as a whole.
#[test]
fn scripts_with_undeclared_keys_do_not_deadlock() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let transfer = "local from, to = 'k' .. ARGV[1], 'k' .. ARGV[2]
        redis.call('decr', from) redis.call('incr', to) return redis.call('get', from)";
    const CLIENTS: usize = 4;
    const TIMES: usize = 500;
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let mut client = node.client();
            scope.spawn(move || {
                for time in 0..TIMES {
                    let (one, other) =
                        (format!("{}", (time + number) % 7), format!("{}", (time * 3 + number) % 7));
                    let reply = match number {
                        0 => client.call(&["MSET", "a", "1", "b", "2", "c", "3", "d", "4"]),
                        1 => client.call(&["RENAME", "a", "a"]),
                        _ => client.call(&["EVAL", transfer, "0", &one, &other]),
                    };
                    assert!(
                        !matches!(&reply, Reply::Error(text) if !text.contains("no such key")),
                        "{reply}"
                    );
                }
            });
        }
    });
    let mut client = node.client();
    let sum: i64 = (0..7)
        .map(|key| client.call(&["GET", &format!("k{key}")]).text().parse::<i64>().expect("a number"))
        .sum();
    assert_eq!(sum, 0, "a transfer was executed in part");
}

#[test]
fn after_a_crash_either_all_changes_of_a_script_are_there_or_none() {
    let mut node = Node::temporary(SUITE.binary, &["--io-threads", "2"]);
    let script = "for i = 1, 20 do redis.call('incr', 'c' .. i) end return 1";
    let mut client = node.client();
    for _ in 0..200 {
        client.send(&["EVAL", script, "0"]).expect("sent");
    }
    (0..50).for_each(|_| assert_eq!(client.read().expect("an answer"), Reply::Integer(1)));
    node.kill();
    node.start();
    let mut client = node.client();
    let counts: Vec<String> = (1..=20).map(|key| client.call(&["GET", &format!("c{key}")]).text()).collect();
    assert!(counts.iter().all(|count| *count == counts[0]), "{counts:?}");
    assert!(counts[0].parse::<u64>().expect("a number") >= 50);
}

#[test]
fn a_weak_table_loses_no_entries_while_it_is_packed() {
    // The garbage brings the collector to another point in each round.
    const SCRIPT: &str = "
        for round = 1, 300 do
            local weak, kept = setmetatable({}, {__mode = 'v'}), {}
            for i = 1, 1100 do kept[i] = {} weak['k' .. i] = kept[i] end
            kept = nil
            for i = 1, 3 do
                local garbage = string.rep('x', math.random(200000))
                cmsgpack.unpack(cmsgpack.pack(weak))
            end
        end";
    let node = Node::temporary(SUITE.binary, &["--busy-reply-threshold", "0"]);
    assert_eq!(node.client().call(&["EVAL", SCRIPT, "0"]), Reply::Null);
}

#[test]
fn no_script_stops_the_node() {
    const LONG_TABLE: &str =
        "local fields = '' for i = 0, 29 do fields = fields .. '[2^' .. i .. '] = 1,' end
        local t = loadstring('return {' .. fields .. '}')() assert(#t == 2^29)";
    let options =
        ["--io-threads", "2", "--busy-reply-threshold", "1000", "--script-rollback-threshold", "1000"];
    let node = Node::temporary(SUITE.binary, &options);
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do pcall(redis.call, 'get', 'x') end",
        "local function f() return pcall(f) end while true do f() end",
        "local function f() pcall(f) pcall(f) return f() end return f()",
        "local s = string.rep('a', 1e6) while true do pcall(string.rep, s, 100) end",
        "for i = 1, 1e5 do redis.call('rpush', 'big', i) end while true do redis.call('lrange', 'big', 0, -1) end",
        "return string.find(string.rep('a', 1000), string.rep('a-', 20) .. 'b')",
        "while true do pcall(string.match, string.rep('a', 40), string.rep('a?', 40) .. string.rep('a', 40)) end",
        "return string.gsub(string.rep('a', 1000), string.rep('a*', 20) .. 'b', '')",
        "for found in string.gfind(string.rep('a', 1000), string.rep('.-', 20) .. 'b') do end",
        "return string.find(string.rep('a', 1e7), '[' .. string.rep('b', 1990) .. 'a]*c')",
        "return string.find(string.rep('(', 1e7), '%b()')",
        "return string.find(string.rep('a', 1e7), '^(a*)%1b')",
        "return string.gsub(string.rep('a', 1e6), '(b?)', string.rep('%1', 1e6))",
        &format!("{LONG_TABLE} while true do table.insert(t, 1, 1) end"),
        &format!("{LONG_TABLE} while true do table.remove(t, 1) end"),
        "cjson.encode_sparse_array(false, 0) while true do pcall(cjson.encode, {[2^31 - 1] = 1}) end",
        "loadstring('local function f() return f() end f()')()",
        "coroutine.wrap(function() while true do end end)()",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "local f = coroutine.wrap(function() while true do pcall(coroutine.yield) coroutine.yield() end end) while true do f() end",
        // Each coroutine is short.
        "local function tree(depth)
             if depth == 0 then for i = 1, 15000 do end return end
             for i = 1, 1500 do pcall(coroutine.wrap(tree), depth - 1) end
         end
         return tree(8)",
        // Each step takes long.
        "local s = string.rep('0', 5e7) while true do local x = s + 1 end",
        "local s = string.rep('0', 5e7) while true do coroutine.wrap(function() local x = s + 1 end)() end",
        "local s = string.rep('0', 2e7) local t = {} for i = 1, 7000 do t[i] = s end bit.band(unpack(t))",
        "local s = string.rep('0', 2e7) local t = {} for i = 1, 7000 do t[i] = s end math.max(unpack(t))",
        "local t, all = {}, {} for i = 1, 2^23 do t[i] = 1 end for i = 1, 2^23 do t[i] = nil end
         for i = 1, 1e5 do all[i] = t end cmsgpack.pack(all)",
        "local s = string.rep('a', 5e7) local other = s .. 'b' while true do local x = s < other end",
        "local s = string.rep('a', 5e7) local t = {} for i = 1, 1e5 do t[i] = s end table.sort(t)",
        "local s = string.rep('\\0', 5e7) local t = {} for i = 1, 50 do t[i] = s end table.sort(t)",
        "local s = string.rep('0', 5e7) local t = {} for i = 1, 1e5 do t[i] = s end table.sort(t, string.byte)",
        "local s = string.rep('0', 5e7) local t = {} for i = 1, 1e5 do t[i] = s end table.foreachi(t, string.byte)",
        "local t = {} for i = 1, 1e6 do t[i] = 1 end return string.gsub(('a'):rep(1e6), '.', setmetatable(t, {__index = table.maxn}))",
        "local t, l = {}, {} for i = 1, 1e6 do t[i] = 1 end for i = 1, 9000 do l[i] = t end setmetatable(t, {__lt = table.maxn}) table.sort(l)",
        "local t = {} for i = 1, 1e6 do t[i] = i end
         table.sort(t, string.gmatch(string.rep(string.rep('b', 40) .. 'xc', 1e6), 'b*b*c'))",
        // This order makes Lua's quicksort quadratic: each pivot is the second smallest element.
        "local t, last = {}, 1e6 for i = 1, last do t[i] = i end
         for first = last - 5, 1, -2 do
             local middle = math.floor((first + last) / 2)
             t[first + 1], t[middle], t[last - 1] = t[last - 1], first + 1, t[middle]
         end
         table.sort(t)",
    ] {
        let began = Instant::now();
        let reply = node.client().call(&["EVAL", script, "0"]);
        assert!(reply.to_string().contains("-threshold (1000 ms)"), "{script}: {reply}");
        assert!(began.elapsed() < Duration::from_secs(60));
    }
    for script in [
        "local t = {} for i = 1, 1e9 do t[i] = string.rep('x', 1000) .. i end",
        "return string.rep('x', 1e10)",
        "local t = {} t[1] = t return t",
        "local function f() return 1 + f() end return f()",
        "return string.rep('(', 1000000)",
        "local t = {1} for i = 1, 60 do t = {t, t} end return t",
        "return unpack({}, 0, 2147483647)",
        "return unpack({}, -2147483648, 2147483647)",
        "return string.rep('', 1e15)",
        "return struct.size('c18446744073709551615c5')",
        "return struct.unpack('>!8i8', 'x', 9007199254740991)",
        "return string.find(string.rep('a', 200000), '(' .. string.rep('a?', 100000) .. ')')",
        "return ('x'):gsub(string.rep('x?', 100000), '')",
        // Searches for a long pattern when Lua's limit of nested C calls is almost reached.
        "local calls, text, pattern = 0, string.rep('a', 3000), string.rep('a*', 999)
         local function nest(match)
             calls = calls + 1
             if calls > 150 then string.find(text, pattern) end
             return (match:gsub('.', nest))
         end
         return nest('x')",
        "return string.find(string.rep('a', 1e7), string.rep('a', 5e6) .. 'b', 1, true)",
        "local t = {} for i = 1, 1e7 do t[i] = coroutine.create(function() end) end return #t",
        "local function nest() return coroutine.wrap(nest)() end return nest()",
        "local function nest(match)
             return coroutine.wrap(function() return (string.gsub(match, '.', nest)) end)()
         end
         return nest('x')",
        "coroutine.resume = nil",
        "getmetatable(coroutine.create(function() end)).__index = {}",
        "table.insert(_G, 'left')",
        "table.insert(redis, 'left')",
        "getmetatable('').__index = nil",
        "collectgarbage('stop') local t = {} for i = 1, 2e5 do t[i] = string.rep('x', 1000) .. i end return 1",
        "collectgarbage('stop') local t = {} for i = 1, 2e5 do t[i] = string.rep('x', 1000) .. i end return 1",
        "local t = {} for i = 1, 5000 do t = {t} end return cjson.encode(t)",
        "local t = {} for i = 1, 5000 do t = {t} end return cmsgpack.pack(t)",
        "return cjson.decode(string.rep('[', 100000))",
        "return cmsgpack.unpack(string.rep('\\145', 100000))",
    ] {
        let mut client = node.client();
        let reply = client.call(&["EVAL", script, "0"]);
        assert!(
            matches!(reply, Reply::Error(_) | Reply::Bulk(_) | Reply::Integer(_) | Reply::Null),
            "{script}: {reply}"
        );
    }
    for _ in 0..4 {
        let left = "return {#_G, rawget(_G, 1) == nil, ('x'):rep(2), rawget(redis, 1) == nil}";
        let clean = node.client().call(&["EVAL", left, "0"]).to_string();
        assert!(!clean.contains("Null") && clean.contains("Bulk([120, 120])"), "{clean}");
    }
    // Another client can end a script that has changed no data. Other scripts never see what a script has
    // changed in Lua.
    assert!(node.client().call(&["CONFIG", "SET", "busy-reply-threshold", "100000"]).is_ok());
    let mut runs = node.client();
    runs.send(&["EVAL", "redis.call('get', 'held') while true do end", "0"]).expect("sent");
    // A client of the script's own worker is not served meanwhile, so each question has a new connection.
    let ask = |args: &[&str]| {
        let mut other = node.client();
        other.set_timeout(Duration::from_millis(300));
        other.try_call(args).map(|reply| reply.flat()).unwrap_or_default()
    };
    wait_until("the script runs", || {
        field(&ask(&["INFO", "clients"]), "longest_running_script_ms").is_some_and(|ms| ms.len() > 2)
    });
    // Clients that need a key which the script holds have to wait, but they block no worker.
    let mut waiting: Vec<Client> = (0..8).map(|_| node.client()).collect();
    waiting.iter_mut().for_each(|client| client.send(&["GET", "held"]).expect("sent"));
    // NOTBUSY: an earlier attempt has worked, and its answer came too late.
    wait_until("the script is killed", || {
        matches!(ask(&["SCRIPT", "KILL"]).split(' ').next(), Some("OK" | "NOTBUSY"))
    });
    let reply = runs.read().expect("an answer").to_string();
    assert!(reply.contains("Script killed by user"), "{reply}");
    waiting.iter_mut().for_each(|client| assert_eq!(client.read().expect("an answer"), Reply::Null));
    let mut client = node.client();
    assert_eq!(client.call(&["EVAL", "return 1", "0"]), Reply::Integer(1));
    assert!(node.resident_kib() < 2 << 20, "{} KiB", node.resident_kib());
}

/// Stock Lua's string hash skips most characters of a long string. With it, these strings would collide, and
/// the script would take a minute.
#[test]
fn a_script_reads_many_long_texts_that_differ_in_a_few_characters() {
    let node = Node::temporary(SUITE.binary, &["--busy-reply-threshold", "10000"]);
    let script = "local rest, texts = string.rep('x', 1000), {}
        for i = 1, 1e5 do texts[i] = string.format('%08d', i) .. rest end
        return #texts";
    assert_eq!(node.client().call(&["EVAL", script, "0"]), Reply::Integer(100_000));
}

#[test]
fn a_script_in_a_cluster_accesses_keys_of_its_node_and_its_changes_survive_a_failover() {
    let mut cluster = ClusterUnderTest::formed(SUITE, "cluster", &[]);
    let (master, replica) = cluster.shards(0)[0];
    let key = cluster.key_served_by(master, "here");
    let other = cluster.key_served_by(cluster.shards(0)[1].0, "there");
    cluster.wait_caught_up(master, replica);
    let mut client = cluster.client(master);
    let count = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[1] .. ':more')";
    assert_eq!(client.call(&["EVAL", count, "1", &key]).integer(), 1);
    assert!(client.call(&["EVAL", count, "1", &other]).is_error_code("MOVED"));
    assert!(client.call(&["EVAL", count, "2", &key, &other]).is_error_code("CROSSSLOT"));
    let no_keys = format!("return redis.call('get', '{key}')");
    assert_eq!(client.call(&["EVAL", &no_keys, "0"]).text(), "1");
    let elsewhere = format!("return redis.call('get', '{other}')");
    assert!(client.call(&["EVAL", &elsewhere, "0"]).to_string().contains("non local key"));
    let two = "redis.call('set', KEYS[1], 'x') return redis.call('set', KEYS[1] .. 'x', 'x')";
    assert!(client.call(&["EVAL", two, "1", &key]).is_ok(), "its hash tag keeps it in the slot");
    let near = cluster.key_served_by(master, "near");
    let two_slots = "redis.call('set', KEYS[1], 'x') return redis.call('set', ARGV[1], 'x')";
    let strict = format!("#!lua\n{two_slots}");
    let reply = client.call(&["EVAL", &strict, "1", &key, &near]).to_string();
    assert!(reply.contains("same slot"), "{reply}");
    assert!(client.call(&["EVAL", two_slots, "1", &key, &near]).is_ok());
    assert_eq!(client.call(&["EVAL", count, "1", &format!("{key}2")]).integer(), 1);
    assert_eq!(cluster.ask(replica, &["EVAL", "return 1", "0"]), Reply::Integer(1), "needs no slot");
    cluster.wait_caught_up(master, replica);
    let mut reads = cluster.client(replica);
    assert!(reads.call(&["EVAL", "return redis.call('readonly')", "0"]).is_ok());
    let refused = reads.call(&["EVAL", &no_keys, "0"]).to_string();
    assert!(refused.contains("non local key"), "READONLY has to end with its script: {refused}");
    assert!(reads.call(&["READONLY"]).is_ok());
    assert_eq!(reads.call(&["EVAL", &no_keys, "0"]).text(), "x");
    let may_write = format!("#!lua\n{no_keys}");
    assert!(reads.call(&["EVAL", &may_write, "1", &key]).is_error_code("MOVED"));
    cluster.kill9(master);
    cluster.wait_until_promoted(replica);
    let mut client = cluster.client(replica);
    assert_eq!(client.call(&["EVAL", count, "1", &format!("{key}2")]).integer(), 2);
    assert_eq!(client.call(&["GET", &near]).text(), "x");
    assert!(client.call(&["EVALSHA", &"0".repeat(40), "1", &key]).is_error_code("NOSCRIPT"));
}

/// 2^`pairs` strings to which Lua's tables give the same hash. That hash takes the bytes from last to first.
/// So wherever two pairs of bytes lead to the same state, a string may have either.
fn colliding_strings(pairs: u32) -> Vec<Vec<u8>> {
    let step = |hash: u32, byte: u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(byte.into());
    let (mut hash, mut strings) = (2 * pairs, vec![Vec::new()]);
    for _ in 0..pairs {
        let mut seen = std::collections::HashMap::new();
        let same = (0..=u16::MAX).map(u16::to_le_bytes).find_map(|pair| {
            let next = step(step(hash, pair[1]), pair[0]);
            Some((next, [seen.insert(next, pair)?, pair]))
        });
        let (next, both) = same.expect("two pairs collide");
        hash = next;
        strings = strings.iter().flat_map(|end| both.map(|pair| [&pair[..], end].concat())).collect();
    }
    strings
}

#[test]
fn members_that_were_chosen_to_collide_are_read_by_a_script_or_end_only_the_script() {
    let node = Node::temporary(SUITE.binary, &["--busy-reply-threshold", "1000", "--script-time-max", "0"]);
    let (mut client, members) = (node.client(), colliding_strings(18));
    client.call(&[&[b"SADD".to_vec(), b"tags".to_vec()], &members[..]].concat());
    let mut eval = |script: &str| client.call(&["EVAL", &format!("{script} return redis.call('ping')"), "0"]);
    assert!(eval("redis.call('smembers', 'tags')").is_pong());
    // A fast processor reaches the limit on colliding keys within a second, and the time limit must come
    // first.
    assert_eq!(node.say("CONFIG SET busy-reply-threshold 300"), "OK");
    // As keys of a table they do collide. To the end, each of these would take minutes.
    for script in [
        "redis.setresp(3) redis.call('smembers', 'tags')",
        "cmsgpack.unpack(struct.pack('>BI4', 0xdf, 2^17) .. cmsgpack.pack(redis.call('smembers', 'tags')):sub(6))",
    ] {
        let reply = eval(script).to_string();
        assert!(reply.contains("busy-reply-threshold"), "{script}: {reply}");
    }
}
