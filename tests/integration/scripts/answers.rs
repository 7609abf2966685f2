//! What scripts return, and which errors are counted, compared with redis-server, word for word.

use holdfast_harness::client::Client;
use holdfast_harness::process::Node;
use holdfast_harness::same_as_redis::assert_same_as_redis;

use crate::BINARY;

/// Scripts without keys. The key `s` holds a string, `l` a list.
const SCRIPTS: &[&str] = &[
    "return 1.9",
    "return select(3, xpcall(function() return nil, 'why', nil end, tostring))",
    "return select('#', xpcall(error, function() return 1, 2 end))",
    "return tostring((xpcall(error, error)))",
    "return cjson.encode({[1700000000000] = 'u'})",
    "return -3",
    "return 'text'",
    "return true",
    "return false",
    "return nil",
    "return {}",
    "return {1,2,{3,'a'},nil,5}",
    "return {ok='fine'}",
    "return {err='ERR bad'}",
    "return {1,{err='x'},{ok='y'}}",
    "return {double=1.5}",
    "return {map={a=1}}",
    "return {set={a=true}}",
    "return redis.error_reply('My Err')",
    "return redis.error_reply('-My Err x')",
    "return redis.status_reply('GOOD')",
    "return redis.status_reply(1)",
    "return redis.call('get','s')",
    "return redis.call('get','none')",
    "return redis.call('lrange','l',0,-1)",
    "local t = {} for i = 1, 7999 do t[i] = 'none' end return redis.call('exists','s',unpack(t))",
    "return redis.call('hgetall','none')",
    "return redis.call('ping')",
    "return redis.call('incr','n')",
    "return redis.call('set','a',0.5)",
    "return redis.call('get','a')",
    "return redis.call('set','a',1e15)",
    "return redis.call('get','a')",
    "return redis.call('lpush','s','a')",
    "return redis.pcall('lpush','s','a')",
    "return redis.pcall('lpush','s','a').err",
    "local ok, e = pcall(redis.call,'lpush','s','a') return {tostring(ok), e.err}",
    "return type(select(2, pcall(error, 'x')))",
    "return redis.call('nocmd')",
    "return redis.call('get')",
    "return redis.call('multi')",
    "return redis.call('eval','return 1',0)",
    "return redis.call()",
    "return redis.call({})",
    "return redis.call('config','get','port')",
    "local t = {} for name in pairs(bit) do t[#t+1] = name end table.sort(t) return t",
    "local t = {} for name, value in pairs(redis) do t[name] = value end return t.call('ping')",
    "local t = {} for name in next, _G do t[name] = 1 end return {t.KEYS, t.ARGV, t.redis, t.pairs}",
    "local _, shown = pairs(redis) shown.call = 1",
    "for _ in pairs(nil) do end",
    "local key = next(1)",
    "return foo",
    "foo=1",
    "string.x=1",
    "redis.x=1",
    "rawset(_G,'a',1)",
    "KEYS[1]='x' return KEYS[1]",
    "return #KEYS + #ARGV",
    "error('my err')",
    "error({err='My Err'})",
    "error()",
    "\n\nerror('third line')",
    "return nil + 1",
    "return {} .. 'x'",
    "local t={} t.x=1 return t",
    "retur 1",
    "return 'unfinished",
    "return type(getfenv)",
    "return type(print)",
    "return type(dofile)",
    "return type(io)",
    "return _VERSION",
    "return type(loadstring('return 1'))",
    "return loadstring('return 7')()",
    "return select('#',unpack({1,2,3}))",
    "return redis.sha1hex('')",
    "return redis.sha1hex()",
    "return redis.sha1hex(1.5)",
    "return redis.sha1hex(1e15)",
    "return redis.setresp(4)",
    "return redis.setresp()",
    "return redis.setresp(2, 3)",
    "return redis.setresp('3')",
    "return redis.log('0', 'x')",
    "return redis.log(0.5, 'x')",
    "redis.setresp(3) return redis.call('hgetall','h')",
    "redis.setresp(3) return redis.call('zscore','z','m')",
    "redis.setresp(3) return redis.call('get','none') == nil",
    "return redis.log(1)",
    "return redis.call('hgetall','h')",
    "return redis.call('zrange','z',0,-1,'withscores')",
    "return redis.LOG_WARNING",
    "return cjson.encode({1,2,{a=1.5}})",
    "return cjson.encode({[1]='a',[5]='b'})",
    "return cjson.encode({[1]='a',[50]='b'})",
    "return cjson.encode({})",
    "return cjson.encode({a='\u{e9}/\"\\n\\1'})",
    "return cjson.encode({1,nil,3})",
    "return cjson.encode(1e20)",
    "return cjson.encode(0.1)",
    "return cjson.encode(function() end)",
    "return cjson.encode({[1.5]='x'})",
    "return cjson.encode({a=cjson.null,b=true})",
    "return cjson.decode('{\"a\":null}').a == cjson.null",
    "return cjson.decode('[1,2.5,\"x\",{\"k\":[]}]')",
    "return cjson.decode('{\"a\":{\"b\":\"\\\\u00e9\"}}').a.b",
    "return cmsgpack.pack({1,2,3},'x',-5,1.5,70000,true,nil)",
    "return {cmsgpack.unpack(cmsgpack.pack({1,2},'x',-500,1.25))}",
    "return cmsgpack.unpack(cmsgpack.pack({a={b='c'}})).a.b",
    "return cmsgpack.pack(string.rep('x',40))",
    "return cmsgpack.pack(1.1)",
    "return select('#', cmsgpack.unpack(string.rep('\\1', 7990)))",
    "return {struct.unpack('c2c0', '03abc')}",
    "return struct.pack('>I2s','258','a')",
    "return {struct.unpack('>I2s', struct.pack('>I2s',258,'a'))}",
    "return struct.pack('<i4hd',-2,3,0.5)",
    "return {struct.unpack('<i4h', struct.pack('<i4h',-2,3))}",
    "return struct.size('!8bi4')",
    "return struct.pack('Bc0', 3, 'abc')",
    "return bit.tohex(255)",
    "return bit.band(12,10)",
    "return bit.bor(1,2,4)",
    "return bit.bxor(5,1)",
    "return bit.lshift(1,4)",
    "return bit.rshift(-1,28)",
    "return bit.arshift(-16,2)",
    "return bit.bnot(0)",
    "return bit.rol(1,33)",
    "return bit.tohex(-1,-4)",
    "return bit.bswap(1)",
    "return string.format('%q', 'a')",
    "return tostring(1e15)",
    "return math.floor(2.7)",
    "return table.concat({1,2,3},',')",
    "return ('x'):rep(3)",
    "return ('x'):rep()",
    "math.randomseed(0) return math.random(1000)",
    "math.randomseed(42) return {tostring(math.random()), math.random(1000), math.random(-5, 5)}",
    "math.randomseed(-1) return math.random(1e10)",
    "math.randomseed('1700000000123') return tostring(math.random())",
    "return math.randomseed()",
    "return math.random(0)",
    "return math.random(2, 1)",
    "return math.random(1, 2, 3)",
    "return redis.call('set','v','1','ex','100')",
    "redis.call('set','v','1','ex','100') return redis.call('ttl','v')",
    "return redis.call('del','v','a','n')",
    "return redis.call('exists','s','l','none')",
    "return redis.call('mset','x','1','y','2')",
    "return redis.call('mget','x','y','z')",
    "return redis.call('rename','x','w')",
    "return redis.call('dbsize') > 3",
    "return #redis.call('keys','*') > 3",
    "return redis.acl_check_cmd('get')",
    "return redis.replicate_commands()",
];

/// Settings of cjson and cmsgpack, and what they refuse.
const OF_LIBRARIES: &[&str] = &[
    "return {cmsgpack._NAME, cmsgpack._VERSION}",
    "return {cjson.encode_sparse_array()}",
    "return {cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision()}",
    "return {cjson.encode_keep_buffer(), cjson.encode_invalid_numbers(), cjson.decode_invalid_numbers()}",
    "cjson.encode_sparse_array(true) local t = cjson.encode({[50]='b'}) cjson.encode_sparse_array(false) return t",
    "cjson.encode_max_depth(1) local ok = pcall(cjson.encode, {{}}) cjson.encode_max_depth(1000) return tostring(ok)",
    "cjson.decode_max_depth(1) local ok = pcall(cjson.decode, '[[]]') cjson.decode_max_depth(1000) return tostring(ok)",
    "cjson.encode_number_precision(3) local t = cjson.encode(1/3) cjson.encode_number_precision(14) return t",
    "cjson.encode_invalid_numbers('null') local t = cjson.encode({1/0}) cjson.encode_invalid_numbers(false) return t",
    "cjson.encode_invalid_numbers(true) local t = cjson.encode({1/0,-1/0,0/0}) cjson.encode_invalid_numbers(false) return t",
    "local c = cjson.new() c.encode_max_depth(1) return {tostring(pcall(c.encode, {{}})), cjson.encode({{1}})}",
    "return cjson.encode_max_depth(0)",
    "return cjson.encode_max_depth('x')",
    "return cjson.encode_max_depth(1, 2)",
    "return cjson.encode_invalid_numbers('never')",
    "return cjson.encode({0/0})",
    "return cjson.encode()",
    "return cjson.encode(1, 2)",
    "return cjson.decode()",
    "return cjson.decode({})",
    "local t = {} for i = 1, 249 do t = {t} end return #cjson.encode(t)",
    "return #cjson.decode(string.rep('[', 1000) .. string.rep(']', 1000))",
    "return #cjson.decode(string.rep('[', 1001) .. string.rep(']', 1001))",
    "return cjson.decode('[\"\\255\\254\"]')",
    "return cjson.decode('[1,2')",
    "return cjson.decode('[1 2]')",
    "return cjson.decode('{\"a\":1,}')",
    "return cjson.decode('{1:2}')",
    "return cjson.decode('{\"a\" 1}')",
    "return cjson.decode('[1]]')",
    "return cjson.decode('nope')",
    "return cjson.decode('')",
    "return cjson.decode('\"a')",
    "return cjson.decode('\"\\\\x\"')",
    "return cjson.decode('\"\\\\ud83d\\\\ude00 \\\\u20ac\\\\n\"')",
    "return cjson.decode('\"\\\\ud83d\"')",
    "return cjson.decode('\"\\\\udc00\"')",
    "local t = {} for _, n in ipairs(cjson.decode('[+5,-5,0x1F,01,1.5e3,1e999,Infinity,-inf,nan,-0.5e-2]')) do t[#t+1] = tostring(n) end return t",
    "return cjson.decode('1.5e3x')",
    "return cjson.decode('-')",
    "cjson.decode_invalid_numbers(false) local t = {pcall(cjson.decode, '0x1F')} cjson.decode_invalid_numbers(true) return t[2]",
    "return {cmsgpack.unpack_one(cmsgpack.pack(1,2,3))}",
    "return {cmsgpack.unpack_one(cmsgpack.pack(1,2,3),2)}",
    "return {cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),2)}",
    "return {cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),2,1)}",
    "return {cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),0,0)}",
    "return cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),-1)",
    "return cmsgpack.unpack_one(cmsgpack.pack(1,2,3),9)",
    "return redis.error_reply('')",
    "return redis.error_reply('one-word')",
    "return redis.error_reply('-one-word')",
    "error(redis.error_reply('X\\r\\n+INJECTED'))",
    "return {big_number='123'}",
    "return {verbatim_string={format='txt',string='x'}}",
    "redis.setresp(3) return redis.call('info','nothing')",
    "local t = {} for i = 1, 7999 do t[i] = i end return select('#', unpack(t))",
    "return {unpack({1,2,3}, -1, 5)}",
    "return select('#', unpack({1,2,3}, -2147483648, -2147483646))",
    "return {unpack({1,2,3}, 1, -1)}",
    "setmetatable(_G, {})",
    "getmetatable(_G).__index = {}",
    "return redis.register_function",
];

/// Coroutines, patterns, and `redis.set_repl`.
const OF_LUA: &[&str] = &[
    "local next = coroutine.wrap(function(a) local b = coroutine.yield(a + 1) return a + b end) return {next(1), next(5)}",
    "local n = 0 for value in coroutine.wrap(function() for i = 1, 3 do coroutine.yield(redis.call('incrby', 'n', i)) end end) do n = n + value end redis.call('del', 'n') return n",
    "local c = coroutine.create(function() redis.call('nocmd') end) local ok, e = coroutine.resume(c) return {tostring(ok), type(e), e.err, coroutine.status(c)}",
    "return select(2, coroutine.resume(coroutine.create(function() redis.call('nocmd') end)))",
    "return select(2, coroutine.resume(coroutine.create(function() redis.sha1hex() end)))",
    "return select(2, coroutine.resume(coroutine.create(function() cjson.decode('[1') end)))",
    "return select(2, coroutine.resume(coroutine.create(function() error('x') end)))",
    "\ncoroutine.wrap(function() error('x') end)()",
    "\ncoroutine.wrap(function() redis.call('nocmd') end)()",
    "coroutine.wrap(function() cjson.decode('[1') end)()",
    "return {pcall(coroutine.wrap(function() error({err = 'MY x'}) end))}",
    "return coroutine.yield(1)",
    "return {coroutine.resume(coroutine.create(function() return pcall(coroutine.yield, 1) end))}",
    "return tostring(coroutine.running())",
    "local c = coroutine.create(function() end) coroutine.resume(c) return {tostring(coroutine.resume(c)), select(2, coroutine.resume(c))}",
    "local c c = coroutine.create(function() return coroutine.resume(c) end) return {coroutine.resume(c)}",
    "local t = {} for i = 1, 7000 do t[i] = i end return coroutine.wrap(function(...) return select('#', ...) end)(unpack(t))",
    "return coroutine.resume(5)",
    "return coroutine.create(tostring)",
    "return coroutine.wrap(tostring)",
    "coroutine.x = 1",
    "return {string.find('key:12', '(%a+):(%d+)')}",
    "return {string.gsub('hello world', 'o', '0', 1)}",
    "return {pcall(string.find, 'a', '(')}",
    "return string.find('a', '[a')",
    "return string.find('x')",
    "return string.match('a%b', '%')",
    "return string.gsub('abc', '%w', '%2')",
    "return string.gsub('abc', 'b', function() return {} end)",
    "return ('x'):gsub('x', true)",
    "for word in string.gmatch('a', {}) do end",
    "return redis.set_repl(redis.REPL_NONE)",
    "return redis.set_repl('2')",
    "return redis.set_repl(4)",
];

fn args<'a>(script: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [&["EVAL", script], more].concat()
}

#[test]
fn scripts_answer_as_redis_answers() {
    let ours = Node::temporary(BINARY, &[]);
    let theirs = Node::redis_server();
    let mut clients = [ours.client(), theirs.client()];
    let mut differences = Vec::new();
    let mut compare = |clients: &mut [Client; 2], args: &[&str]| {
        let [ours, theirs] = clients.each_mut().map(|client| client.call(args));
        if ours != theirs {
            differences.push(format!("{args:?}\n  holdfast {ours}\n  redis    {theirs}"));
        }
    };
    for args in [
        &["SET", "s", "text"][..],
        &["RPUSH", "l", "1", "2", "3"],
        &["HSET", "h", "f", "v"],
        &["ZADD", "z", "1.5", "m"],
    ] {
        clients.iter_mut().for_each(|client| drop(client.call(args)));
    }
    for script in SCRIPTS.iter().chain(OF_LIBRARIES).chain(OF_LUA) {
        compare(&mut clients, &args(script, &["0"]));
    }
    for protocol in ["3", "2"] {
        compare(&mut clients, &args("return 1", &["0"]));
        clients.iter_mut().for_each(|client| drop(client.call(&["HELLO", protocol])));
        for script in [
            "return {double=1.5}",
            "return {map={a=1}}",
            "return true",
            "return nil",
            "redis.setresp(3) return true",
        ] {
            compare(&mut clients, &args(script, &["0"]));
        }
    }
    let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    for args in [
        &["EVAL", "return {KEYS[1],KEYS[2],ARGV[1],#ARGV}", "2", "a", "b", "c"][..],
        &["EVAL", "return 1", "x"],
        &["EVAL", "return 1", "1"],
        &["EVAL", "return 1", "-1"],
        &["EVAL", "return 1"],
        &["SCRIPT", "FLUSH"],
        &["EVALSHA", sha, "0"],
        &["SCRIPT", "EXISTS", sha, "x"],
        &["SCRIPT", "LOAD", "return 1"],
        &["SCRIPT", "EXISTS", sha, "x"],
        &["EVALSHA", sha, "0"],
        &["EVALSHA_RO", &sha.to_uppercase(), "0"],
        &["EVAL_RO", "return redis.call('get','s')", "0"],
        &["EVAL_RO", "return redis.call('del','s')", "0"],
        &["EVAL_RO", "return redis.call('publish','c','m')", "0"],
        &["SCRIPT", "LOAD", "retur"],
        &["SCRIPT", "FLUSH", "NOW"],
        &["SCRIPT", "FLUSH", "ASYNC"],
        &["SCRIPT", "KILL"],
        &["SCRIPT", "NONSENSE"],
        &["EVALSHA", "short", "0"],
        &["MULTI"],
        &["EVAL", "redis.call('incr','m') return redis.call('incr','m')", "0"],
        &["SET", "after", "1"],
        &["EXEC"],
        &["GET", "m"],
    ] {
        compare(&mut clients, args);
    }
    assert!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n"));
    assert!(
        clients[0].call(&["EVAL", "error({})", "0"]).to_string().contains("ERR"),
        "redis-server 7.0 crashes here; holdfast must answer"
    );
}

#[test]
fn errors_of_scripts_and_of_their_commands_are_counted_once_as_in_redis() {
    assert_same_as_redis(BINARY, |server| {
        let mut client = server.client();
        for script in [
            "return redis.call('select', 99)",
            "return redis.pcall('select', 99)",
            "return redis.pcall('select', 99).err",
            "return redis.call('set', KEYS[1])",
            "return redis.call('lpush', KEYS[1], 'x')",
            "return redis.error_reply('MINE is bad')",
            "return redis.call('get', KEYS[1])",
            "return redis.call('none')",
            "error('x')",
        ] {
            for command in ["EVAL", "EVAL_RO"] {
                client.call(&["SET", "k", "v"]);
                client.call(&["CONFIG", "RESETSTAT"]);
                client.call(&[command, script, "1", "k"]);
                let info_lines = |client: &mut Client, section: &str, names: &[&str]| -> Vec<String> {
                    let text = client.call(&["INFO", section]).text();
                    let lines = text.lines().filter(|line| names.iter().any(|name| line.starts_with(name)));
                    // Leave out the times, which differ.
                    let words = lines.map(|line| line.split(',').filter(|word| !word.starts_with("usec")));
                    words.map(|words| words.collect::<Vec<_>>().join(",")).collect()
                };
                let mut lines = info_lines(&mut client, "errorstats", &["errorstat_"]);
                lines.extend(info_lines(&mut client, "stats", &["total_error_replies"]));
                let mut commands = info_lines(&mut client, "commandstats", &["cmdstat_"]);
                commands.sort();
                server.answers.push(format!("{command} {script}: {lines:?} {commands:?}"));
            }
        }
    });
}
