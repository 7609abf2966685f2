//! All that a client can read of a server's data.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use holdfast_test_support::frame::encode;
use holdfast_test_support::normalize::normalized;
use holdfast_test_support::reply::Reply;

use super::super::checkers::WHOLE_AFTER;
use super::super::connection::Connection;
use super::super::run::Simulation;
use crate::differential::conversation::{DATABASES, LOCK};
use crate::differential::step::Args;

/// The reply to each question, by the database and the question.
pub(super) type Contents = BTreeMap<String, Reply>;

/// Fields of XINFO that are not compared.
const FORGOTTEN: [&str; 3] = ["seen-time", "active-time", "iids-duplicates"];

/// The questions for a key of a type. Those with `!` show times, which differ from server to server.
/// `docs/reference/guarantees.md` lists what is left out: "What a restart forgets".
fn questions(kind: &str) -> &'static [&'static str] {
    match kind {
        "string" => &["GET KEY"],
        "list" => &["LRANGE KEY 0 -1"],
        "set" => &["SMEMBERS KEY"],
        "zset" => &["ZRANGE KEY 0 -1 WITHSCORES"],
        "hash" => &["HGETALL KEY", "HPEXPIRETIME KEY FIELDS 12 m0 m1 m2 m3 m4 m5 m6 m7 m8 m9 m10 m11"],
        "ReJSON-RL" => &["JSON.GET KEY"],
        "stream" => &[
            "XRANGE KEY - +",
            "XINFO GROUPS KEY",
            "XPENDING KEY g1 - + 10000",
            "XPENDING KEY g2 - + 10000",
            "!XINFO STREAM KEY FULL COUNT 0",
        ],
        _ => &[],
    }
}

fn without_forgotten_fields(mut reply: Reply) -> Reply {
    let mut is_forgotten = false;
    for element in reply.elements().into_iter().flatten() {
        let value = std::mem::replace(element, Reply::Null);
        if !std::mem::take(&mut is_forgotten) {
            is_forgotten = matches!(&value, Reply::Bulk(name) if FORGOTTEN.contains(&name.as_str()));
            *element = without_forgotten_fields(value);
        }
    }
    reply
}

async fn ask_all(connection: &mut Connection, requests: &[Args]) -> io::Result<Vec<Reply>> {
    connection.send(&requests.iter().flat_map(|args| encode(args)).collect::<Vec<_>>()).await?;
    let mut replies = Vec::new();
    for _ in requests {
        replies.push(connection.read_frame_within(WHOLE_AFTER).await?.into());
    }
    Ok(replies)
}

async fn read(address: SocketAddr, with_times: bool) -> io::Result<Contents> {
    let (mut connection, mut contents) = (Connection::open(address, WHOLE_AFTER).await?, Contents::new());
    let args = |text: &str, key: &str| -> Args {
        text.split(' ').map(|word| if word == "KEY" { key } else { word }.into()).collect()
    };
    for database in 0..DATABASES {
        let first = [args(&format!("SELECT {database}"), ""), args("KEYS *", "")];
        let mut keys = ask_all(&mut connection, &first).await?.swap_remove(1);
        let keys = keys.elements().into_iter().flatten().map(|key| key.to_short_text());
        let keys = Vec::from_iter(keys.filter(|key| with_times || key != LOCK));
        let kinds =
            ask_all(&mut connection, &Vec::from_iter(keys.iter().map(|key| args("TYPE KEY", key)))).await?;
        let mut requests = Vec::from(
            ["FUNCTION LIST WITHCODE", "FT._LIST", "FT.SEARCH i * LIMIT 0 0"].map(|it| args(it, "")),
        );
        for (key, kind) in keys.iter().zip(kinds) {
            let all = questions(&kind.to_short_text()).iter().chain(&["PEXPIRETIME KEY"]);
            let wanted = all.filter(|text| with_times || !text.starts_with('!'));
            requests.extend(wanted.map(|text| args(text.trim_start_matches('!'), key)));
        }
        for (request, reply) in requests.iter().zip(ask_all(&mut connection, &requests).await?) {
            let reply = match (&request[0][..], reply) {
                (b"PEXPIRETIME", Reply::Integer(1..)) if !with_times => Reply::Integer(1),
                // The comparison with older peers leaves fields out.
                (b"XINFO", reply) => without_forgotten_fields(reply),
                (_, reply) => normalized(request, reply),
            };
            contents.insert(format!("{database}: {}", crate::differential::step::shown(request)), reply);
        }
    }
    Ok(contents)
}

/// Describes the first question that has two answers.
pub(super) fn difference(one: &Contents, other: &Contents) -> Option<String> {
    let question = one.keys().chain(other.keys()).find(|it| one.get(*it) != other.get(*it))?;
    let [one, other] = [one, other].map(|it| it.get(question).map(Reply::to_short_text));
    Some(format!("in database {question}\n  {one:?}\n  {other:?}"))
}

impl Simulation {
    /// Reads everything at `address`. Only `with_times` it has what differs between two servers.
    pub(super) fn contents(&mut self, address: SocketAddr, with_times: bool) -> Result<Contents, String> {
        // A member's idle link to another one that has lost its power is found dead only by its next client.
        let twice = async move {
            let first = read(address, with_times).await;
            if first.is_ok() { first } else { read(address, with_times).await }
        };
        let read = self.run_as_operator(WHOLE_AFTER + Duration::from_secs(1), twice);
        read.ok_or("the data are not read in time")?
            .map_err(|error| format!("the data cannot be read: {error}"))
    }
}
