//! Makes a Lua script from any bytes. Random text is hardly ever valid Lua, so the bytes choose the rules of
//! a grammar instead.
//!
//! In a rule, `$` and a letter stand for one of the rules that `rules` has for the letter. The first rule of
//! each list ends the recursion; it is taken when the bytes are used up, or when rules are nested deeply.

const DEPTH_MAX: usize = 7;

/// The script for these bytes.
pub fn script(input: &[u8]) -> String {
    let mut script = "local a, b, c = {1, 2, 3}, 'abc', function(...) return ... end\n".to_owned();
    let mut choices = input.iter();
    while choices.len() > 0 && script.len() < 16 << 10 {
        // An error ends only its own statement.
        expand("pcall(function(...) $S end, $e, $e)\n", &mut choices, 0, &mut script);
    }
    script + "return {a, b}"
}

fn expand(rule: &str, choices: &mut std::slice::Iter<'_, u8>, depth: usize, script: &mut String) {
    let mut letters = rule.chars();
    while let Some(letter) = letters.next() {
        if letter != '$' {
            script.push(letter);
            continue;
        }
        let rules = rules(letters.next().expect("a letter follows the sign"));
        let choice = if depth < DEPTH_MAX { choices.next().copied().unwrap_or(0) } else { 0 };
        expand(rules[usize::from(choice) % rules.len()], choices, depth + 1, script);
    }
}

#[rustfmt::skip]
fn rules(letter: char) -> &'static [&'static str] {
    match letter {
        // Statements
        'S' => &[
            "a = a;", "a = $t;", "b = $s;", "c = $f;", "a = {$C};", "b = $C;", "local _ = $C;", "$S $S",
            "a[$e] = $e;", "a[$n] = $e;", "for i = 1, 4 do $S end", "for k, v in pairs($t) do $S end",
            "for i = $n, $n, $n do $S break end", "if $e then $S else $S end", "local a = $e; c = $f; $S",
            "for x, y in string.gmatch($s, $p) do $S end", "do return $C end", "error($e, $n);",
            "for i = 1, 2000 do local _ = {i .. ''} end", "coroutine.yield($e, $C);",
        ],
        // Any value
        'e' => &[
            "nil", "$n", "$n", "$s", "$s", "$t", "$f", "$C", "a", "b", "true", "cjson.null", "redis", "_G",
            "($e == $e)", "($e < $e)", "coroutine.create($f)",
        ],
        // Numbers, most of them at the edge of some type
        'n' => &[
            "1", "0", "-1", "2", "3", "0.5", "-0.5", "255", "256", "7990", "7999", "8000", "65536",
            "2147483646", "2147483647", "2147483647", "2147483648", "-2147483647", "-2147483648",
            "-2147483648", "-2147483649", "4294967295", "4294967296", "4294967297", "-4294967295", "2^53",
            "2^63", "-2^63", "2^64", "1e308", "5e-324", "(1/0)", "(-1/0)", "(0/0)", "'2147483648'",
            "'0x7fffffff'", "' -1e10 '", "'nan'", "#a", "#b", "($n + $n)", "($n % $n)",
        ],
        // Strings
        's' => &[
            "'abc'", "''", "b", "'\\0'", "'\\255\\0\\r\\n'", "'(a(b)c) 12'", "('a'):rep(300)",
            "('ab'):rep(5000)", "$p", "$F", "$D", "($s .. $s)", "($s .. $n)", "tostring($e)",
        ],
        // Patterns and replacements
        'p' => &["'.'", "'$P'", "'$P$P'", "'$P$P$P$P'", "'^$P$P\\36'", "('$P'):rep(40)", "('$P'):rep(1000)"],
        'P' => &[
            "a", ".", ".*", ".-", "a?", "%w+", "[^b]*", "[a-", "[%", "[]]", "()", "($P)", "($P$P)", "(", ")",
            "%", "%0", "%1", "%9", "%b()", "%b", "%f[%w]", "%f", "%z", "\\0",
        ],
        // Formats of `string.format` and of `struct`
        'F' => &[
            "'%d'", "'%99.99f'", "'%-099.99d'", "'%c%c'", "'%q'", "'%.99s%99s'", "'%x%g'", "'%100d'", "'%'",
            "'>i32'", "'<I4c0'", "'!8bdh'", "'sc2147483647'", "'i0'", "'!1073741824l'", "('b'):rep(9000)",
            "('c1'):rep(9000)",
        ],
        // Texts to decode or to compile
        'D' => &[
            "'[1]'", "cjson.encode($e)", "cmsgpack.pack($e, $e)", "string.dump($f)", "('['):rep(2000)",
            "'{\"a\":\"\\\\ud800'", "'\\221\\255\\255\\255\\255'", "'\\219\\127\\255\\255\\255'",
            "('\\145'):rep(300)", "('\\161a'):rep(9000)", "'return [==[a]=]'", "'return ...'",
            "('return ' .. ('{'):rep(300))", "('return ' .. ('1,'):rep(300) .. 1)", "string.sub($D, $n, $n)",
        ],
        // Tables
        't' => &[
            "{1, 2, 3}", "a", "a", "{}", "{$e, $e, $e}", "{[$n] = $e, x = $e}", "{$C}", "{'b', 'a', 'c', 'a'}",
            "{string.byte(('a'):rep(7000), 1, -1)}", "setmetatable($t, {$M = $f})",
            "setmetatable($t, {__index = $t, __mode = 'kv'})", "{err = $e}", "{map = $t}",
        ],
        'M' => &["__index", "__newindex", "__call", "__tostring", "__lt", "__eq", "__concat", "__add", "__gc"],
        // Functions
        'f' => &[
            "function() end", "c", "function(...) $S return $e end", "function(x, y, ...) return $C end",
            "function() return true end", "function(...) return c(1, ...) end", "function() return (c()) end",
            "coroutine.wrap($f)", "string.gmatch($s, $p)", "unpack", "string.rep", "pcall", "error",
        ],
        // Calls of the libraries
        'C' => &[
            "type(a)", "unpack($t, $n, $n)", "unpack($t, $n, $n)", "unpack($t)", "select($n, $e, $C)",
            "tonumber($s, $n)", "next($t, $e)", "ipairs(a)($t, $n)", "rawset($t, $e, $e)", "pcall($f, $C)",
            "xpcall($f, $f)", "loadstring($D, $s)($e)", "load(string.gmatch($D, '.'))", "($f)($e, $C)",
            "collectgarbage($s, $n)", "getmetatable($e)", "coroutine.resume(coroutine.create($f), $C)",
            "string.byte($s, $n, $n)", "string.char($n, $n)", "string.sub($s, $n, $n)", "string.rep($s, $n)",
            "string.find($s, $p, $n, $e)", "string.match($s, $p, $n)", "string.gsub($s, $p, $p, $n)",
            "string.gsub($s, $p, $f)", "string.gsub($s, $p, $t)", "string.format($F, $n, $e)",
            "string.reverse($s)", "table.concat($t, $s, $n, $n)", "table.insert($t, $n, $e)",
            "table.remove($t, $n)", "table.sort($t, $f)", "table.sort($t)", "table.foreach($t, $f)",
            "table.foreachi($t, $f)", "table.maxn($t)", "math.ldexp($n, $n)", "math.random($n, $n)",
            "math.randomseed($n)", "bit.tohex($n, $n)", "bit.lshift($n, $n)", "bit.rol($n, $n)",
            "struct.pack($F, $e, $C)", "struct.unpack($F, $s, $n)", "struct.size($F)", "cjson.encode($e)",
            "cjson.decode($D)", "cjson.encode_sparse_array($e, $n, $n)", "cjson.encode_number_precision($n)",
            "cjson.decode_max_depth($n)", "cmsgpack.pack($C)", "cmsgpack.unpack($D)",
            "cmsgpack.unpack_limit($D, $n, $n)", "redis.call('echo', $e)", "redis.pcall('mget', $C)",
            "redis.setresp($n)", "redis.sha1hex($e)", "redis.log(0, $C)", "redis.acl_check_cmd('get', $C)",
            "redis.error_reply($s)",
        ],
        _ => panic!("the grammar has no rules for ${letter}"),
    }
}
