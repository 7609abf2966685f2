//! One test for each advisory about Lua that Redis or Valkey has published since 2021. Each tries the kind of
//! input that the advisory is about.

use std::time::Duration;

use holdfast_harness::client::Reply;
use holdfast_harness::cluster::ClusterUnderTest;

use super::sanitized::Sanitized;

const NO_GLOBAL: &str = "nonexistent global variable";
const READ_ONLY: &str = "readonly table";

#[test]
fn cve_2021_32626_values_do_not_overflow_the_lua_stack() {
    let mut node = Sanitized::new();
    node.refuses("local t = {} t[1] = t return t", "stack limit");
    node.refuses("local t = {} t.map = {[t] = t} return t", "stack limit");
    node.refuses("return cmsgpack.unpack(('\\1'):rep(9000))", "too many results");
    node.refuses("return struct.unpack(('b'):rep(9000), ('x'):rep(9000))", "too many results");
    // Lua has room for 8,000 arguments or results, and mlua for about as many references.
    let near_the_limit = "
        local texts = {}
        for count = 1, 8001 do
            texts[count] = 'k'
            if count > 7960 then
                pcall(function() return redis.call('mget', unpack(texts)) end)
                pcall(function() return redis.acl_check_cmd('mget', unpack(texts)) end)
                pcall(function() return redis.log(0, unpack(texts)) end)
                pcall(function() return cmsgpack.pack({{a = {'b'}}}, unpack(texts)) end)
                pcall(function() return struct.pack(('s'):rep(count), unpack(texts)) end)
                pcall(function() return coroutine.wrap(function(...) return ... end)(unpack(texts)) end)
                pcall(function() return string.gsub('a', 'a', ('%0'):rep(20000), 1, unpack(texts)) end)
                pcall(cmsgpack.unpack, ('\\161k'):rep(count) .. '\\129\\161k\\145\\161k')
                pcall(struct.unpack, ('c1'):rep(count), ('k'):rep(count))
            end
        end
        return 1";
    assert_eq!(node.eval(near_the_limit), Reply::Integer(1));
    let library = "#!lua name=many
        for i = 1, 9000 do redis.register_function('f' .. i, function() end) end";
    assert!(node.call(&["FUNCTION", "LOAD", library]).is_error_code("ERR"));
}

#[test]
fn cve_2021_32672_there_is_no_debugger_that_parses_requests() {
    let mut node = Sanitized::new();
    for mode in ["YES", "SYNC"] {
        assert!(node.call(&["SCRIPT", "DEBUG", mode]).is_error_code("ERR"));
    }
    assert_eq!(node.eval("redis.breakpoint() redis.debug('x') return 1"), Reply::Integer(1));
}

#[test]
fn cve_2022_0543_a_script_reaches_no_module_file_or_process() {
    let mut node = Sanitized::new();
    for name in ["package", "require", "module", "io", "debug", "dofile", "loadfile", "print"] {
        node.refuses(&format!("return {name}"), NO_GLOBAL);
        node.refuses(&format!("return loadstring('return {name}')()"), NO_GLOBAL);
    }
    let of_os = "local names = {} for name in pairs(os) do names[#names + 1] = name end return names";
    assert_eq!(node.eval(of_os).flat(), "clock");
}

#[test]
fn cve_2022_24735_a_script_leaves_no_code_for_the_next_one() {
    let mut node = Sanitized::new();
    for script in [
        "tostring = error",
        "redis.call = error",
        "math.random = error",
        "rawset(_G, 'tostring', error)",
        "rawset(redis, 'call', error)",
        "setmetatable(_G, {__index = error})",
        "setmetatable(cjson, nil)",
        "table.insert(string, error)",
        "select(2, pairs(redis)).call = error",
        "loadstring('tostring = error')()",
    ] {
        node.refuses(script, READ_ONLY);
    }
    assert_eq!(node.eval("KEYS[1] = error ARGV.x = error"), Reply::Null);
    assert_eq!(node.eval("return {type(KEYS[1]), type(ARGV.x), tostring(1)}").flat(), "nil nil 1");
}

#[test]
fn cve_2022_24736_a_script_cannot_break_how_later_scripts_are_loaded() {
    let mut node = Sanitized::new();
    let sha = node.call(&["SCRIPT", "LOAD", "return 7"]).text();
    node.refuses(&format!("rawset(_G, 'f_{sha}', 1)"), READ_ONLY);
    node.refuses("getmetatable(_G).__newindex = function() end", READ_ONLY);
    // If a script's text were wrapped in a function, this one would close the wrapper and run at load time.
    assert!(node.call(&["SCRIPT", "LOAD", "end _G = nil function f()"]).is_error_code("ERR"));
    assert_eq!(node.call(&["EVALSHA", &sha, "0"]), Reply::Integer(7));
    assert_eq!(node.eval("return 8"), Reply::Integer(8));
}

#[test]
fn cve_2022_24834_cjson_and_cmsgpack_check_their_sizes() {
    let mut node = Sanitized::new();
    for header in ["\\219\\255\\255\\255\\255", "\\221\\127\\255\\255\\255", "\\223\\128\\0\\0\\0"] {
        node.refuses(&format!("return cmsgpack.unpack('{header}')"), "Missing bytes");
    }
    node.refuses("return cmsgpack.unpack_limit('\\1', 2^31, 2^32)", "greater than input length");
    let many = "local s, t = ('x'):rep(1e4):rep(1e4), {} for i = 1, 50 do t['k' .. i] = s end";
    node.refuses(&format!("{many} return cmsgpack.pack(t)"), "more than 512 MB");
    node.refuses("return cjson.encode({[2^31 - 1] = 1})", "excessively sparse");
    // Each zero byte is encoded as six bytes, and Redis computed the total in 32 bits.
    assert_eq!(node.eval("return #cjson.encode(('\\0'):rep(1e5))"), Reply::Integer(600_002));
    node.refuses("return cjson.encode(('\\0'):rep(2^32 / 6 + 1))", "too large");
}

#[test]
fn cve_2024_31449_bit_tohex_takes_any_number_of_digits() {
    let script = "return {bit.tohex(65535, -2^31), bit.tohex(65535, 2^31 - 1), bit.tohex(65535, 2^31)}";
    assert_eq!(Sanitized::new().eval(script).flat(), "0000FFFF 0000ffff 0000FFFF");
}

#[test]
fn cve_2024_46981_a_script_does_not_control_the_garbage_collector() {
    let mut node = Sanitized::new();
    let script = "
        for _, what in ipairs({'stop', 'setpause', 'setstepmul', 'step'}) do collectgarbage(what, 2^30) end
        collectgarbage('stop')
        for i = 1, 2e4 do local _ = ('x'):rep(1000) .. i end
        return collectgarbage('count')";
    let kilobytes = node.eval(script).integer();
    assert!(kilobytes < 10_000, "{kilobytes} KB: the collector has stopped");
    // Redis ran a script's finalizers while it closed the Lua state. Only userdata have finalizers.
    node.refuses("getmetatable(newproxy(true)).__gc = error", NO_GLOBAL);
    assert!(node.call(&["SCRIPT", "FLUSH"]).is_ok());
    assert_eq!(node.eval("return 1"), Reply::Integer(1));
}

#[test]
fn cve_2025_46817_unpack_counts_its_results_without_an_overflow() {
    let mut node = Sanitized::new();
    for range in [
        "0, 2147483647",
        "-2147483648, 2147483647",
        "-2, 2147483647",
        "2147483648, 2147483647",
        "4294967296, 2147483647",
        "-2147483648, -2147483649",
        "'2147483648', '0x7fffffff'",
        "4294967297, 4294967298",
        "0/0, 2147483647",
        "1/0, 2147483647",
        "-2147483648",
        "1, 8000",
    ] {
        node.refuses(&format!("return unpack({{1, 2, 3}}, {range})"), "too many results to unpack");
    }
    let at_the_ends =
        "return {unpack({[2^31 - 1] = 'high'}, 2^31 - 1, 2^31 - 1), unpack({[-2^31] = 'low'}, -2^31, -2^31)}";
    assert_eq!(node.eval(at_the_ends).flat(), "high low");
}

#[test]
fn cve_2025_46818_a_script_changes_no_metatable_or_environment_that_others_use() {
    let mut node = Sanitized::new();
    node.refuses("getmetatable('').__index = error", READ_ONLY);
    node.refuses("rawset(getmetatable(''), '__index', error)", READ_ONLY);
    node.refuses("getmetatable('').__index.rep = error", "attempt to index");
    for value in ["nil", "1", "true", "error", "coroutine.create(function() end)", "cjson.null"] {
        node.refuses(&format!("setmetatable({value}, {{}})"), "bad argument");
        assert_eq!(node.eval(&format!("return type(getmetatable({value}))")).flat(), "nil", "{value}");
    }
    for name in ["getfenv", "setfenv", "newproxy"] {
        node.refuses(&format!("return {name}"), NO_GLOBAL);
    }
}

#[test]
fn cve_2025_46819_the_delimiter_of_a_long_string_cannot_overflow() {
    let mut node = Sanitized::new();
    let script =
        "local signs = ('='):rep(1e6) return loadstring('return [' .. signs .. '[a]' .. signs .. ']')()";
    assert_eq!(node.eval(script).flat(), "a");
    // The lexer's arithmetic overflows at 2^30 equals signs, but its buffer hits Lua's memory limit first.
    node.refuses("local signs = '=' for _ = 1, 30 do signs = signs .. signs end", "not enough memory");
}

#[test]
fn cve_2025_49844_the_name_of_a_chunk_is_not_freed_while_it_is_parsed() {
    // The prelude's `load` calls the reader before the parser starts. A test in `scripting/mod.rs` tries the
    // parser without the prelude.
    let script = "
        local pieces = {'error', '(', '\"x\"', ')'}
        local chunk = load(function()
            for i = 1, 2e4 do local _ = {'garbage' .. i} end
            return table.remove(pieces, 1)
        end, '=' .. ('name'):rep(2))
        return select(2, pcall(chunk))";
    assert_eq!(Sanitized::new().eval(script).flat(), "namename:1: x");
}

#[test]
fn cve_2025_67733_the_text_of_an_error_cannot_add_replies() {
    let mut node = Sanitized::new();
    for script in [
        "error(text)",
        "error({err = text})",
        "error(redis.error_reply(text))",
        "return redis.error_reply(text)",
        "return redis.status_reply(text)",
        "return {{err = text}, {ok = text}, {big_number = text}}",
        "return redis.call('object', text)",
        "return _G[text]",
        "loadstring('error(1)', '=' .. text)()",
    ] {
        node.eval(&format!("local text = 'X y\\r\\n+INJECTED\\r\\n' {script}"));
        assert!(node.call(&["PING"]).is_pong(), "{script}");
    }
    node.call(&["FUNCTION", "LOAD", "#!lua name=x\nreturn redis['\\r\\n+INJECTED']"]);
    assert!(node.call(&["PING"]).is_pong());
}

#[test]
fn cve_2026_23631_a_full_copy_does_not_free_the_function_that_runs() {
    let suite = crate::suite("script_safety");
    // Otherwise the replica goes back to its master after 10 s, and gets the library again.
    let options = ["--io-threads", "2", "--cluster-allow-replica-migration", "no"];
    let cluster = ClusterUnderTest::formed(suite, "full_copy", &options);
    let shards = cluster.shards(0);
    let ((master, replica), other) = (shards[0], shards[1].0);
    let library = "#!lua name=endless
        redis.register_function{function_name = 'endless', flags = {'no-writes'},
            callback = function() redis.log(3, 'it has begun') while true do local _ = {} end end}";
    assert_eq!(cluster.ask(master, &["FUNCTION", "LOAD", library]).text(), "endless");
    cluster.wait_caught_up(master, replica);
    let mut runs = cluster.client(replica);
    runs.send(&["FCALL_RO", "endless", "0"]).expect("sent");
    let timeout = Duration::from_secs(120);
    cluster.wait_until("the function to run", timeout, || {
        (!cluster.nodes[replica].log().contains("it has begun")).then(|| "it has logged nothing".to_owned())
    });
    // The other master has no library, so the full copy removes the running function's library.
    let id = cluster.id(other);
    cluster.wait_until("the replica to change its master", timeout, || {
        let reply = cluster.ask(replica, &["CLUSTER", "REPLICATE", &id]);
        (!reply.is_ok()).then(|| reply.to_string())
    });
    // A node that begins a full copy may close its clients' connections.
    if let Ok(reply) = runs.read() {
        assert!(reply.to_string().contains("was ended"), "{reply}");
    }
    cluster.wait_until("the library to go", timeout, || {
        let reply = cluster.ask(replica, &["FUNCTION", "LIST"]);
        (reply != Reply::Array(Vec::new())).then(|| reply.to_string())
    });
}
