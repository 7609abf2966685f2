//! The whole contents of servers, as clients see them. This module reads them with plain commands, and shares
//! no code with the comparison of `holdfast import`.

use std::collections::BTreeMap;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

/// A text for each key of each database, and for each library.
type Contents = BTreeMap<String, String>;

/// Which details both sides must have.
#[derive(Clone, Copy)]
pub struct Details {
    pub expiry_of_fields: bool,
    /// The counters of streams, and how often entries were delivered. Redis's own replicas differ in these.
    pub counters: bool,
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Reply::Array(all) => all.iter().map(shown).collect::<Vec<_>>().join(","),
        other => format!("{other:?}"),
    }
}

fn fields(reply: Reply, names: &[&str]) -> String {
    let Reply::Array(all) = reply else { return String::new() };
    let wanted = all.chunks(2).filter(|pair| names.contains(&shown(&pair[0]).as_str()));
    wanted.map(|pair| format!("{}={} ", shown(&pair[0]), shown(&pair[1]))).collect()
}

fn value(client: &mut Client, key: &[u8], details: Details) -> String {
    let mut ask = |before: &str, after: &[&[u8]]| {
        let args: Vec<&[u8]> =
            before.split(' ').map(str::as_bytes).chain([key]).chain(after.iter().copied()).collect();
        client.call(&args)
    };
    let list = |reply| if let Reply::Array(all) = reply { all } else { Vec::new() };
    let bytes = |reply: &Reply| if let Reply::Bulk(bytes) = reply { bytes.clone() } else { Vec::new() };
    let kind = ask("TYPE", &[]).flat();
    let mut parts: Vec<String> = match kind.as_str() {
        "string" => match bytes(&ask("GET", &[])) {
            // Skip the header of a HyperLogLog, which may hold a cached count.
            sketch if sketch.starts_with(b"HYLL") && sketch.len() > 16 => {
                vec![sketch[16..].escape_ascii().to_string()]
            }
            text => vec![text.escape_ascii().to_string()],
        },
        "list" => vec![shown(&ask("LRANGE", &[b"0", b"-1"]))],
        "set" => list(ask("SMEMBERS", &[])).iter().map(shown).collect(),
        "zset" => {
            let scored = |pair: &[Reply]| {
                format!("{}={}", shown(&pair[0]), shown(&pair[1]).parse::<f64>().unwrap_or(0.0) + 0.0)
            };
            list(ask("ZRANGE", &[b"0", b"-1", b"WITHSCORES"])).chunks(2).map(scored).collect()
        }
        "hash" => {
            let all = list(ask("HGETALL", &[]));
            let field = |pair: &[Reply]| {
                let expiry = details
                    .expiry_of_fields
                    .then(|| shown(&ask("HPEXPIRETIME", &[b"FIELDS", b"1", &bytes(&pair[0])])));
                format!("{}={} {expiry:?}", shown(&pair[0]), shown(&pair[1]))
            };
            all.chunks(2).map(field).collect()
        }
        "stream" => {
            let names = [
                "name",
                "last-delivered-id",
                "last-generated-id",
                "entries-added",
                "max-deleted-entry-id",
                "entries-read",
            ];
            let names = &names[..if details.counters { 6 } else { 4 }];
            let mut parts =
                vec![shown(&ask("XRANGE", &[b"-", b"+"])), fields(ask("XINFO STREAM", &[]), names)];
            for group in list(ask("XINFO GROUPS", &[])) {
                let name = bytes(&list(group.clone())[1]);
                parts.push(fields(group, names));
                for entry in list(ask("XPENDING", &[&name, b"-", b"+", b"100000"])).into_iter().map(list) {
                    let count = details.counters.then(|| shown(&entry[3]));
                    parts.push(format!(
                        "{} {} {} {count:?}",
                        name.escape_ascii(),
                        shown(&entry[0]),
                        shown(&entry[1])
                    ));
                }
            }
            parts
        }
        _ => Vec::new(),
    };
    parts.sort();
    format!("{kind} expires {}: {}", shown(&ask("PEXPIRETIME", &[])), parts.join(" | "))
}

fn contents(masters: &[&Node], details: Details) -> Contents {
    let mut all = Contents::new();
    for mut client in masters.iter().map(|master| master.client()) {
        let keyspace = client.call(&["INFO", "keyspace"]).text();
        for database in keyspace.lines().filter_map(|line| Some(line.strip_prefix("db")?.split_once(':')?.0))
        {
            client.call(&["SELECT", database]);
            let Reply::Array(keys) = client.call(&["KEYS", "*"]) else { continue };
            for key in keys {
                let Reply::Bulk(key) = key else { continue };
                all.insert(format!("{database} {}", key.escape_ascii()), value(&mut client, &key, details));
            }
        }
        if let Reply::Array(libraries) = client.call(&["FUNCTION", "LIST", "WITHCODE"]) {
            all.extend(
                libraries.into_iter().map(|library| (fields(library, &["library_code"]), String::new())),
            );
        }
    }
    all
}

/// Waits until the masters of two sides have the same contents. Returns the number of keys and libraries.
pub fn assert_same(what: &str, one: &[&Node], other: &[&Node], details: Details) -> usize {
    let mut count = 0;
    wait_for(what, TIMEOUT, || {
        let is_loading = |node: &&Node| node.client().call(&["PING"]).is_error_code("LOADING");
        if one.iter().chain(other).any(is_loading) {
            return Some("a server is loading".to_owned());
        }
        let (one, other) = (contents(one, details), contents(other, details));
        count = one.len();
        let key = one.keys().chain(other.keys()).find(|key| one.get(*key) != other.get(*key))?;
        Some(format!("{key}\n  {:.2000?}\n  {:.2000?}", one.get(key), other.get(key)))
    });
    count
}
