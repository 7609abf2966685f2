//! The calls of the check. They are made from the command table, so a new command is covered by itself.
//!
//! The large key is `big`. In a call, `MOST` stands for 0.8 of its elements, `FEW` for the rest, and `MEMBER`
//! for the element with the number `MOST`.

use holdfast_protocol::command_table::{ArgumentSpec, CommandId, CommandSpec, Flag};

/// A type of value, by the group of its commands, and Lua that adds the element `e` with the number `i`.
pub const KINDS: [(&str, &str); 10] = [
    ("list", "redis.call('RPUSH', 'big', i % 5 == 0 and e or 'same' .. pad)"),
    ("sorted-set", "redis.call('ZADD', 'big', i, e)"),
    (
        "stream",
        "redis.call('XADD', 'big', i, 'job', e) redis.call('XREADGROUP', 'GROUP', 'group', 1, 'STREAMS', 'big', '>')",
    ),
    ("hash", "redis.call('HSET', 'big', e, i)"),
    ("set", "redis.call('SADD', 'big', e)"),
    ("string", "redis.call('SETRANGE', 'big', (i - 1) * #e, e)"),
    ("geo", "redis.call('GEOADD', 'big', 1 + i / 1e8, 1, e)"),
    ("tag", "redis.call('SET', '{big}' .. i, e)"),
    ("json", r#"redis.call('JSON.ARRAPPEND', 'big', '$.a', '"' .. e .. '"')"#),
    ("search", r#"redis.call('JSON.SET', '{big}' .. i, '$', '{"n":' .. i .. ',"e":"' .. e:rep(4) .. '"}')"#),
];

/// Kinds of values that consist of one huge element, and the command that ends with it.
pub const ELEMENTS: [(&str, &str); 5] = [
    ("hash-element", "HSET big field"),
    ("list-element", "RPUSH big first"),
    ("set-element", "SADD big first"),
    ("sorted-set-element", "ZADD big 1"),
    ("stream-element", "XADD big 1 job"),
];

/// Write commands that the check does not call, by the beginning of their names.
const LEFT_OUT: [(&str, &str); 9] = [
    ("ft.alias", "it has no key"),
    ("hf.", "a lock is small, and partitioned sets need a sharded cluster"),
    ("cluster", "it needs a sharded cluster"),
    ("function", "it has no key"),
    ("pf", "its values are small"),
    ("incr", "a number is small"),
    ("decr", "a number is small"),
    ("migrate", "it needs another server"),
    ("restore", "the tools restore"),
];

/// Widest forms that the documentation does not give. They replace the generated call of their command.
const WRITTEN_OUT: [&str; 42] = [
    "bitfield big INCRBY u8 0 1",
    "copy big new",
    "copy big {big}new",
    "flushall ASYNC",
    "flushall",
    "ft.alter all SCHEMA ADD $.n AS nUNIQUE NUMERIC",
    "ft.create UNIQUE ON JSON PREFIX 1 {big}1 SCHEMA $.n NUMERIC",
    "ft.dropindex all DD",
    "georadius big 1 1 9000 KM STORE new",
    "georadiusbymember big MEMBER 9000 KM STOREDIST new",
    "geosearchstore new big FROMLONLAT 1 1 BYRADIUS 9000 KM",
    "json.arrpop big $.a 0",
    "json.arrtrim big $.a MOST -1",
    "json.clear big $.a",
    "json.del big $.a[::2]",
    "json.del big $.a[:MOST]",
    "json.forget big $.a",
    "json.mset big $.n 2 big $.a[*] 1",
    "json.set big $.a[*] 1",
    "json.strappend big $.a[*] \"x\"",
    "lrem big 0 SAME",
    "ltrim big 0 FEW",
    "ltrim big MOST -1",
    // The slot of `b` is before that of `big`, so the log has the new value before the deletion.
    "rename big b",
    "rename big new",
    "rename big {big}new",
    "sort big ALPHA STORE new",
    "swapdb 0 1",
    "xadd big MAXLEN FEW * job 1",
    "xautoclaim big group other 0 0 COUNT MOST JUSTID",
    "xcfgset big IDMP-DURATION 100",
    "xgroup create big UNIQUE 0",
    "xidmprecord big producer UNIQUE FEW",
    "xreadgroup GROUP group 1 STREAMS big 0",
    "xreadgroup GROUP unread 1 STREAMS big >",
    "xsetid big 99999999999-1",
    "xtrim big MAXLEN FEW DELREF",
    "xtrim big MINID MOST",
    "zdiffstore new 2 big missing",
    "zinterstore new 2 big big",
    "zrangestore new big 0 -1",
    "zremrangebylex big - [MEMBER",
];

/// Scripts that work on most of a value, by its kind. `n` is `MOST`, and `element(i)` gives an element.
const SCRIPTS: [(&str, &str); 7] = [
    ("list", "for _, to in ipairs({'b', 'c', 'new'}) do redis.call('RENAME', at, to) at = to end"),
    ("list", "for i = 1, n do redis.call('RPOPLPUSH', 'big', 'new') end"),
    ("sorted-set", "for i = 1, n do redis.call('ZREM', 'big', element(i)) end"),
    ("hash", "for i = 1, n do redis.call('HDEL', 'big', element(i)) end"),
    ("set", "for i = 1, n do redis.call('SMOVE', 'big', 'new', element(i)) end"),
    ("tag", "for i = 1, n do redis.call('DEL', '{big}' .. i) end"),
    ("tag", "for i = 1, n do redis.call('SET', '{big}' .. i, element(0)) end"),
];

/// The calls that stand for the others where there is no time for all: their kind, and how they begin.
const CHOSEN: [(&str, &str); 13] = [
    ("list", "rename big b"),
    ("list", "ltrim big 0"),
    ("list", "lrem"),
    ("list", "for _, to"),
    ("sorted-set", "zremrangebyrank"),
    ("sorted-set", "zunionstore"),
    ("stream", "xtrim big MAXLEN"),
    ("hash", "move"),
    ("hash", "copy big new"),
    ("set", "sunionstore"),
    ("string", "rename big new"),
    ("json", "json.del big $.a[:MOST]"),
    ("tag", "for i = 1, n do redis.call('SET'"),
];

/// Commands whose log must be short however much they remove, by the beginning of their names.
const RANGES: [&str; 17] = [
    "json.arr",
    "json.clear",
    "json.forget",
    "ltrim",
    "lrem",
    "lpop",
    "rpop big",
    "lmpop",
    "blmpop",
    "zremrange",
    "zpop",
    "zmpop",
    "bzmpop",
    "xtrim",
    "xadd",
    "xgroup",
    "del",
];

/// In a generated call, this word stands for a value that the command stores.
pub const VALUE: &str = "STORED";

/// A command, or the body of a script.
pub struct Call {
    pub text: String,
    pub is_script: bool,
}

impl Call {
    pub fn is_chosen(&self, kind: &str) -> bool {
        CHOSEN.iter().any(|(own, text)| *own == kind && self.text.starts_with(text))
    }

    pub fn has_short_log(&self) -> bool {
        RANGES.iter().any(|name| self.text.starts_with(name))
    }
}

fn works_on(spec: &CommandSpec, kind: &str) -> bool {
    match spec.documentation.group {
        _ if spec.name == "sort" => ["list", "set", "sorted-set"].contains(&kind),
        "generic" => !["geo", "tag", "search"].contains(&kind),
        "server" => ["list", "tag", "search"].contains(&kind),
        "bitmap" => kind == "string",
        group => group == kind,
    }
}

/// The arguments that a command needs, and its count if it takes one.
fn add_arguments(arguments: &[ArgumentSpec], words: &mut Vec<&str>) {
    for argument in arguments
        .iter()
        .filter(|it| !it.flags.contains(&"optional") || it.name == "count" && it.token != Some("RETRYCOUNT"))
    {
        words.extend(argument.token.filter(|token| !token.is_empty()));
        match (argument.kind, argument.name) {
            ("pure-token", _) => {}
            ("oneof", _) => add_arguments(&argument.arguments[..1], words),
            ("block", _) => add_arguments(argument.arguments, words),
            ("key", "destination" | "dst" | "destkey" | "newkey") => words.push("new"),
            ("key", _) => words.push("big"),
            (_, "count" | "stop" | "max" | "index" | "id") => words.push("MOST"),
            (_, "member" | "field" | "pivot") => words.push("MEMBER"),
            ("string", "value") => words.push(VALUE),
            (_, "path") => words.push("$.*"),
            (_, "operation") => words.push("NOT"),
            (_, "seconds" | "milliseconds") => words.push("100000000"),
            ("unix-time", name) => {
                words.push(if name.ends_with("milliseconds") { "9000000000000" } else { "9000000000" })
            }
            (_, name) => words.push(if name.starts_with("group") { "group" } else { "1" }),
        }
    }
}

/// All calls for a value of this kind.
pub fn calls_for(kind: &str) -> Vec<Call> {
    let rows = CommandId::all().map(CommandId::spec).flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    });
    let is_called = |spec: &&CommandSpec| {
        spec.has(Flag::Write) && !LEFT_OUT.iter().any(|(name, _)| spec.name.starts_with(name))
    };
    let mut texts = Vec::new();
    for spec in rows.filter(is_called).filter(|spec| works_on(spec, kind)) {
        let (mut words, known) = (Vec::from_iter(spec.name.split('|')), texts.len());
        let written = WRITTEN_OUT.iter().filter(|text| Vec::from_iter(text.split(' ')).starts_with(&words));
        texts.extend(written.map(|text| (*text).to_owned()));
        if texts.len() == known {
            add_arguments(spec.documentation.arguments, &mut words);
            texts.push(words.join(" ").replace(VALUE, "1"));
        }
    }
    let scripts = SCRIPTS
        .iter()
        .filter(|(own, _)| *own == kind)
        .map(|(_, text)| Call { text: (*text).to_owned(), is_script: true });
    texts.into_iter().map(|text| Call { text, is_script: false }).chain(scripts).collect()
}

/// The calls that store a [`VALUE`] in a hash or in a document.
pub fn calls_that_store() -> Vec<Vec<&'static str>> {
    let is_called =
        |spec: &&CommandSpec| spec.has(Flag::Write) && ["hash", "json"].contains(&spec.documentation.group);
    let calls = CommandId::all().map(CommandId::spec).filter(is_called).map(|spec| {
        let mut words = vec![spec.name];
        add_arguments(spec.documentation.arguments, &mut words);
        words
    });
    calls.filter(|words| words.contains(&VALUE)).collect()
}

#[test]
fn every_chosen_call_exists_and_every_kind_has_calls() {
    for (kind, text) in CHOSEN {
        assert!(calls_for(kind).iter().any(|call| call.text.starts_with(text)), "{kind}: {text}");
    }
    assert!(KINDS.iter().all(|(kind, _)| calls_for(kind).len() >= 4));
}
