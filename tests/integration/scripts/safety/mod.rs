//! No script corrupts memory or leaves its sandbox. The nodes here run Lua's C code under AddressSanitizer,
//! so a wrong access ends them even if it would do no visible harm.

/// The advisories about Lua in Redis and Valkey.
mod advisories;
/// A node under the sanitizer.
mod sanitized;

use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_harness::client::Reply;
use holdfast_test_support::long_run::setting;
use holdfast_test_support::lua_grammar;
use holdfast_test_support::needs::cannot_run;

use sanitized::{PROGRAM, Sanitized};

#[test]
fn the_sanitizer_sees_when_lua_reads_past_a_block_of_the_rust_allocator() {
    if !cfg!(has_sanitizer) {
        return cannot_run("gcc or its libasan is missing");
    }
    let output = Command::new(PROGRAM[0]).args(&PROGRAM[1..]).arg("read-past-a-block").output();
    let report = String::from_utf8_lossy(&output.expect("the program starts").stderr).into_owned();
    // Lua reads a text byte by byte, so a read of size 1 proves that its code is instrumented. Otherwise the
    // sanitizer would see only calls such as `memcpy`.
    assert!(report.contains("heap-buffer-overflow") && report.contains("READ of size 1 "), "{report}");
}

#[test]
fn scripts_from_a_grammar_do_no_harm() {
    let seconds = setting("HOLDFAST_TEST_SECONDS");
    let seed = setting("HOLDFAST_TEST_SEED").or(seconds.map(|_| fastrand::u64(..))).unwrap_or(1);
    println!("HOLDFAST_TEST_SEED={seed}");
    let time = Duration::from_secs(seconds.unwrap_or(20));
    let mut node = Sanitized::with(&["--busy-reply-threshold", "100", "--script-rollback-threshold", "100"]);
    let (mut rng, began, mut count) = (fastrand::Rng::with_seed(seed), Instant::now(), 0);
    while count < 300 || began.elapsed() < time {
        let input: Vec<u8> = (0..200).map(|_| rng.u8(..)).collect();
        let script = lua_grammar::script(&input);
        let reply = node.eval(&script);
        assert!(!reply.flat().starts_with("ERR Error compiling"), "{reply} for\n{script}");
        count += 1;
    }
    println!("{count} scripts");
}

/// The names of all functions that a script can reach.
const FUNCTIONS: &str = "
    local names = {}
    for name, value in pairs(_G) do
        if type(value) == 'function' then
            names[#names + 1] = name
        elseif type(value) == 'table' and name ~= '_G' and name ~= 'server' then
            for field, inner in pairs(value) do
                if type(inner) == 'function' then names[#names + 1] = name .. '.' .. field end
            end
        end
    end
    return names";

#[test]
fn every_function_takes_extreme_numbers_in_every_place() {
    const CALLS: &str = "
        local numbers = {0, 1, -1, 2^31 - 1, 2^31, -2^31, -2^31 - 1, 2^32, 2^32 + 1, 2^53, 2^63, -2^63, 1/0, -1/0,
            0/0, '2147483648', '-0x80000001'}
        for _, x in ipairs(numbers) do
            for _, y in ipairs(numbers) do
                pcall(run, x, y)
                for _, first in ipairs({{1, 2, 3}, 'abc', '', '%d%c', 'b'}) do
                    pcall(run, first, x, y)
                    pcall(run, first, 'b', x, y)
                    pcall(run, first, 'b', 'c', x)
                end
            end
        end
        return 1";
    let mut node = Sanitized::new();
    let names = node.eval(FUNCTIONS).array();
    assert!(names.len() > 100, "{names:?}");
    for name in names {
        assert_eq!(node.eval(&format!("local run = {} {CALLS}", name.text())), Reply::Integer(1), "{name}");
    }
}

#[test]
fn an_integer_argument_does_not_lose_its_high_bits() {
    let mut node = Sanitized::new();
    for (script, expected) in [
        ("#string.rep('x', -2^32 + 2)", "0"),
        ("#string.rep('x', -2^31 - 1)", "0"),
        ("#string.rep('x', 0/0)", "0"),
        ("#string.rep('', 1/0)", "0"),
        ("string.gsub('aaa', 'a', 'b', 2^32 + 1)", "bbb 3"),
        ("select('#', select(2^32 + 1, 'a'))", "0"),
        ("select('#', table.remove({1}, 2^32 + 1))", "0"),
        ("tostring(math.ldexp(1, 2^32))", "inf"),
        ("bit.tobit(1/0), bit.tobit(2^40 + 5), bit.tohex(255, '2')", "0 5 ff"),
    ] {
        assert_eq!(node.eval(&format!("return {{{script}}}")).flat(), expected, "{script}");
    }
    node.refuses("return string.rep('x', 2^32 + 2)", "resulting string too large");
    node.refuses("return ('x'):rep('4294967298')", "resulting string too large");
    node.refuses("return string.char(2^32 + 65)", "invalid value");
    node.refuses("return tonumber('1', 2^32 + 2)", "base out of range");
    node.refuses("return table.concat({1}, '', 2^32 + 1, 2^32 + 1)", "invalid value");
    node.refuses("table.insert({}, -2^32 + 1, 1)", "position out of bounds");
}

#[test]
fn a_pattern_has_a_limit_and_the_longest_one_fits_on_the_stack() {
    let mut node = Sanitized::new();
    for call in ["find('a', p)", "match('a', p)", "gmatch('a', p)()", "gsub('a', p, '')"] {
        node.refuses(&format!("local p = ('a?'):rep(1001) return string.{call}"), "too complex");
    }
    let nested = "local function nest(depth)
            if depth == 0 then return select(2, string.find(('a'):rep(1000), ('a?'):rep(1000))) end
            return (string.gsub('x', '.', function() return nest(depth - 1) end))
        end
        return nest(190)";
    assert_eq!(node.eval(nested).flat(), "1000");
}

#[test]
fn a_library_does_not_copy_a_string_without_limit() {
    let mut node = Sanitized::new();
    // Together these are 700 GB.
    let many = "local s, t = ('x'):rep(1e4):rep(1e4), {} for i = 1, 7000 do t[i] = s end";
    assert_eq!(node.eval(&format!("{many} redis.log(0, unpack(t))")), Reply::Null);
    node.refuses(&format!("{many} struct.pack(('s'):rep(7000), unpack(t))"), "more than 512 MB");
}
