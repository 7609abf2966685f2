//! Compares COMMAND's replies with those of a real redis-server, if one is installed.

use std::collections::BTreeSet;
use std::process::Command;

use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::redis::{RedisClient, RedisServer};
use holdfast_test_support::reply::Reply;

use super::*;
use crate::resp::Protocol;

/// A decoded reply. Comparisons ignore the order within sets and maps.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Clone)]
enum Value {
    /// The first byte of the reply, and its text.
    Text(u8, Vec<u8>),
    Array(Vec<Value>),
    Set(BTreeSet<Value>),
    Map(BTreeSet<(Value, Value)>),
}

impl From<Reply> for Value {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Simple(text) => Self::Text(b'+', text.into_bytes()),
            Reply::Error(text) => Self::Text(b'-', text.into_bytes()),
            Reply::Integer(number) => Self::Text(b':', number.to_string().into_bytes()),
            Reply::Bulk(text) => Self::Text(b'$', text.into_bytes()),
            Reply::Null => Self::Text(b'_', Vec::new()),
            Reply::Array(elements) => Self::Array(elements.into_iter().map(Self::from).collect()),
            Reply::Set(elements) => Self::Set(elements.into_iter().map(Self::from).collect()),
            Reply::Map(elements) => {
                let mut elements = elements.into_iter().map(Self::from);
                Self::Map(std::iter::from_fn(|| Some((elements.next()?, elements.next()?))).collect())
            }
            other => panic!("COMMAND does not answer {other:?}"),
        }
    }
}

fn decode(bytes: &[u8]) -> Value {
    Reply::decode(bytes).expect("the reply is complete").0.into()
}

fn ours(write: impl FnOnce(&mut ReplyWriter<'_>)) -> Value {
    let mut out = Vec::new();
    write(&mut ReplyWriter::new(&mut out, Protocol::Resp3));
    decode(&out)
}

struct Redis {
    client: RedisClient,
    /// Stops the process when it is dropped.
    _server: RedisServer,
}

impl Redis {
    /// Starts redis-server 7.0.
    fn start() -> Self {
        let server = RedisServer::start();
        let version = Command::new("redis-server").arg("--version").output().unwrap();
        if !String::from_utf8_lossy(&version.stdout).contains("v=7.0.") {
            return cannot_run("the redis-server in PATH is not version 7.0");
        }
        Self { client: server.connect(true), _server: server }
    }

    fn ask(&mut self, args: &[&str]) -> Value {
        let args: Vec<Vec<u8>> = args.iter().map(|word| word.as_bytes().to_vec()).collect();
        self.client.call(&args).into()
    }
}

/// Commands of Redis 7.0 that have other arguments or flags in the versions that holdfast follows.
const CHANGED_AFTER_7_0: &str = "acl|log bitcount bitop blmove blpop brpop brpoplpush bzpopmax bzpopmin client|kill \
    client|list geosearch geosearchstore hscan set shutdown wait xadd xreadgroup xtrim zinter zinterstore zrank \
    zrevrank zscan zunion zunionstore";

/// Whether redis-server 7.0 does not have the command, or has it with other arguments.
fn is_newer(spec: &CommandSpec) -> bool {
    let mut since =
        spec.documentation.since.split('.').map(|number| number.parse::<u32>().expect("a version"));
    spec.name.starts_with("hf.")
        || (since.next(), since.next()) > (Some(7), Some(0))
        || CHANGED_AFTER_7_0.split(' ').any(|name| name == spec.name)
}

/// Keeps the fields that clients evaluate. Descriptions differ between projects, and subcommands are compared
/// separately.
fn facts(value: Value) -> Value {
    const LEFT_OUT: [&[u8]; 6] =
        [b"summary", b"replaced_by", b"complexity", b"history", b"notes", b"subcommands"];
    let is_fact = |name: &Value| !matches!(name, Value::Text(_, name) if LEFT_OUT.contains(&name.as_slice()));
    match value {
        Value::Text(..) => value,
        Value::Array(elements) => Value::Array(elements.into_iter().map(facts).collect()),
        Value::Set(elements) => Value::Set(elements.into_iter().map(facts).collect()),
        Value::Map(fields) => {
            let kept = fields.into_iter().filter(|(name, _)| is_fact(name));
            Value::Map(kept.map(|(name, value)| (name, facts(value))).collect())
        }
    }
}

fn each(visit: impl FnMut(&'static CommandSpec)) {
    CommandId::all().flat_map(|id| std::iter::once(id.spec()).chain(id.spec().subcommands)).for_each(visit);
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn every_command_and_subcommand_has_the_arity_flags_keys_and_syntax_of_redis_server() {
    let mut redis = Redis::start();
    let mut compared = 0;
    each(|spec| {
        // A container is compared without its subcommands, because holdfast has only some of them. Each
        // subcommand is compared on its own.
        let bare = CommandSpec { subcommands: &[], flags: spec.flags, categories: spec.categories, ..*spec };
        if is_newer(spec) {
            return;
        }
        let Value::Array(mut theirs) = redis.ask(&["COMMAND", "INFO", spec.name]) else {
            panic!("{}", spec.name)
        };
        assert!(
            theirs != [Value::from(Reply::Null)],
            "redis-server does not have {}: the name of a command that only holdfast has begins with HF.",
            spec.name
        );
        if let Some(Value::Array(fields)) = theirs.first_mut() {
            fields[9] = Value::Set(BTreeSet::new());
        }
        assert_eq!(
            Value::Array(vec![ours(|reply| info(reply, &bare))]),
            facts(Value::Array(theirs)),
            "{}",
            spec.name
        );

        let theirs = redis.ask(&["COMMAND", "DOCS", spec.name]);
        let ours = ours(|reply| {
            reply.map(1);
            docs(reply, spec);
        });
        assert_eq!(facts(ours), facts(theirs), "{}", spec.name);
        compared += 1;
    });
    assert!(compared > 200, "{compared}");
}

#[test]
fn names_of_subcommands_are_found_with_their_container() {
    assert_eq!(named(b"Config|GET").map(|spec| spec.name), Some("config|get"));
    assert_eq!(named(b"zadd").map(|spec| spec.name), Some("zadd"));
    assert!(named(b"config|foo").is_none() && named(b"foo|get").is_none() && named(b"get|").is_none());
}

fn answer(words: &str) -> Value {
    let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
    let mut out = Vec::new();
    let mut reply = ReplyWriter::new(&mut out, Protocol::Resp3);
    if let Err(error) = super::super::resolve(&words).and_then(|_| command(&words, &mut reply)) {
        reply.error(&error);
    }
    decode(&out)
}

#[test]
fn lists_are_filtered_by_category_and_pattern() {
    let name = |name: &str| Value::Text(b'$', name.as_bytes().to_vec());
    let Value::Array(hashes) = answer("command list filterby aclcat HASH") else { panic!("an array") };
    assert!(hashes.contains(&name("hset")) && !hashes.contains(&name("get")));
    assert_eq!(answer("command list filterby aclcat nothing"), Value::Array(vec![]));
    assert_eq!(answer("command list filterby module x"), Value::Array(vec![]));
    assert_eq!(answer("command list FILTERBY pattern CONFIG|g*"), Value::Array(vec![name("config|get")]));
    let Value::Array(all) = answer("command list") else { panic!("an array") };
    assert!(all.contains(&name("cluster|myshardid")));
    assert_eq!(answer("command list filterby"), Value::Text(b'-', b"ERR syntax error".to_vec()));
}

#[test]
#[ignore = "needs redis-server: .ci/run runs it"]
fn getkeys_and_flags_are_answered_as_redis_answers_them() {
    let mut redis = Redis::start();
    for full in [
        "get a",
        "get",
        "set a b",
        "set a b get",
        "mset a 1 b 2",
        "zunionstore d 2 a b",
        "zunionstore d 3 a b",
        "lmpop 0 a left",
        "zmpop 1 a min",
        "sintercard 2 a b",
        "zrangestore d s 0 -1",
        "object encoding a",
        "object help",
        "memory usage a",
        "ping",
        "nonsense a",
        "config nonsense",
        "config get a",
        "copy a b",
        "rename a b",
        "lmove a b left right",
        "watch a b",
        "zdiff 1 a",
        "cluster keyslot a",
        "touch a b c",
        "set a b ex 10",
        "getex a",
        "bitfield",
        "zinter x a",
        "lcs a b",
        "smove a b c",
    ] {
        for verb in ["getkeys", "getkeysandflags"] {
            let full = format!("command {verb} {full}");
            let theirs = redis.ask(&full.split(' ').collect::<Vec<_>>());
            assert_eq!(answer(&full), theirs, "{full}");
        }
    }
}

#[test]
fn unknown_names_are_null_in_info_and_missing_in_docs() {
    let Value::Array(infos) = answer("command info nonsense get") else { panic!("an array") };
    assert_eq!((infos.len(), &infos[0]), (2, &Value::Text(b'_', vec![])));
    assert_eq!(answer("command docs nonsense"), Value::Map(BTreeSet::new()));
    assert_eq!(answer("command count"), Value::Text(b':', CommandId::COUNT.to_string().into_bytes()));
    let Value::Map(docs) = answer("command docs") else { panic!("a map") };
    assert_eq!(docs.len(), CommandId::COUNT);
}
