//! A client whose keys no other client uses, so that it knows each reply in advance. It sends its requests in
//! pipelines that begin and end anywhere, also inside a transaction. So it notices a write that runs twice,
//! a read that runs again after a later write, and a request that runs in the wrong state of the session.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::super::findings::Finding;
use super::excuses::Excuse;
use super::plain_client::{Closed, PlainClient};
use crate::client::{Reply, encode};

/// The databases that have counters.
pub(super) const DATABASES: [usize; 3] = [1, 2, 3];
/// The most requests that are sent before their replies are read.
const PIPELINE_MAX: usize = 10;
/// Increments its key. Without a key, it returns the digest of its argument.
const SCRIPT: &str = "if KEYS[1] then return redis.call('INCR', KEYS[1]) end return redis.sha1hex(ARGV[1])";
/// The lengths of long requests and replies. The first one fits into a note, the second one does not, and the
/// third one needs several frames.
const LONG_BYTES: [usize; 3] = [5 << 10, 70 << 10, 300 << 10];

/// Whether a client also sends long requests, and asks for long replies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lengths {
    Short,
    Any,
}

/// The reply that a request must get.
enum Wanted {
    Exactly(Reply),
    /// The new value of a counter. A higher value shows that an increment has run twice.
    Incremented(i64),
    /// The value of a counter. A higher value shows that the read has run after a later increment.
    Read(i64),
    /// The reply to HELLO, which contains numbers that the client cannot know.
    Greeting,
}

/// Bytes that get exactly one reply.
struct Exchange {
    request: Vec<u8>,
    wanted: Wanted,
}

/// One connection of the client. The fields describe the session as it will be after the planned requests.
struct Session<'a> {
    client: &'a mut PlainClient,
    lengths: Lengths,
    planned: VecDeque<Exchange>,
    database: usize,
    is_resp3: bool,
    name: String,
    /// The digest of the script that the client has sent last.
    script: String,
    /// The counter of each database.
    values: BTreeMap<usize, i64>,
}

/// Works until the run is over. `checked` counts the replies.
pub(super) async fn count(mut client: PlainClient, lengths: Lengths, checked: Rc<Cell<u64>>) {
    while client.connect().await {
        let mut session = Session {
            lengths,
            planned: VecDeque::new(),
            database: client.database,
            is_resp3: false,
            name: client.name.clone(),
            script: String::new(),
            values: BTreeMap::new(),
            client: &mut client,
        };
        session.run(&checked).await.ok();
    }
}

fn simple(text: &str) -> Reply {
    Reply::Simple(text.to_owned())
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.into())
}

/// The reply to GET for a counter with this value.
fn counter(value: i64) -> Reply {
    if value == 0 { Reply::Null } else { bulk(&value.to_string()) }
}

impl Session<'_> {
    async fn run(&mut self, checked: &Cell<u64>) -> Result<(), Closed> {
        while self.client.goes_on() {
            self.send_script().await?;
            (0..self.client.rng.usize(10..60)).for_each(|_| self.plan());
            self.send_planned(checked).await?;
        }
        for database in DATABASES {
            let select = self.select(database);
            let get = self.get();
            self.planned.extend([select, get]);
        }
        self.send_planned(checked).await
    }

    /// Sends a script that no member knows yet. A later master can have it only from this session.
    async fn send_script(&mut self) -> Result<(), Closed> {
        let text = format!("{SCRIPT} -- {} after {}", self.client.name, self.script);
        let (load, eval) = (["SCRIPT", "LOAD", &text], ["EVAL", &text, "0", &text]);
        let args = if self.client.rng.bool() { &load[..] } else { &eval };
        self.script = self.client.call(args).await?.flat();
        Ok(())
    }

    async fn send_planned(&mut self, checked: &Cell<u64>) -> Result<(), Closed> {
        while !self.planned.is_empty() {
            let count = self.client.rng.usize(1..=PIPELINE_MAX).min(self.planned.len());
            let pipeline: Vec<Exchange> = self.planned.drain(..count).collect();
            let is_long = pipeline.iter().any(Exchange::has_long_reply);
            self.client.set_excuse(is_long.then_some(Excuse::TooLong));
            self.client.send(&Vec::from_iter(pipeline.iter().flat_map(|it| it.request.clone()))).await?;
            // Read on after a wrong reply, because only the later ones tell whether a write has run twice.
            let mut result = Ok(());
            for exchange in &pipeline {
                let reply = self.client.read(Duration::ZERO).await?;
                result = result.and(self.check(exchange, &reply));
                checked.update(|count| count + 1);
            }
            result?;
            self.client.set_excuse(None);
            self.client.pause().await;
        }
        Ok(())
    }

    fn check(&self, Exchange { request, wanted }: &Exchange, reply: &Reply) -> Result<(), Closed> {
        let (finding, wanted) = match (wanted, reply) {
            (Wanted::Exactly(wanted), _) if wanted == reply => return Ok(()),
            (Wanted::Incremented(wanted), Reply::Integer(value)) if value == wanted => return Ok(()),
            (Wanted::Greeting, _) if reply.flat().contains(" proto ") => return Ok(()),
            (Wanted::Incremented(wanted), Reply::Integer(value)) if value > wanted => {
                (Finding::RanTwice, wanted.to_string())
            }
            (Wanted::Read(wanted), _) if counter(*wanted) == *reply => return Ok(()),
            (Wanted::Read(wanted), Reply::Bulk(_)) if reply.flat().parse().ok() > Some(*wanted) => {
                (Finding::ReadRanAgain, wanted.to_string())
            }
            (Wanted::Incremented(wanted) | Wanted::Read(wanted), _) => {
                (Finding::WrongReply, wanted.to_string())
            }
            (Wanted::Exactly(wanted), _) => (Finding::WrongReply, wanted.to_string()),
            (Wanted::Greeting, _) => (Finding::WrongReply, "the reply to HELLO".to_owned()),
        };
        let (request, reply) = (request.escape_ascii().to_string(), reply.to_string());
        Err(self.client.find(finding, format!("{request:.200} got {reply:.200} instead of {wanted:.200}")))
    }

    /// Plans a few requests that belong together.
    fn plan(&mut self) {
        let (list, element) = (format!("{}:list", self.client.name), self.client.rng.u32(..).to_string());
        let exchanges = match self.client.rng.u32(..42) {
            0..10 => vec![self.get(), self.increment()],
            10..22 => vec![self.command()],
            22..27 => self.transaction(),
            27..30 => {
                let popped = Reply::Array(vec![bulk(&list), bulk(&element)]);
                let push = Exchange::new(&["RPUSH", &list, &element], Reply::Integer(1));
                vec![push, Exchange::new(&["BLPOP", &list, "0"], popped)]
            }
            // If this pop ran again, it would take the element that is pushed after it.
            30 => vec![
                Exchange::new(&["BLPOP", &list, "0.01"], Reply::Null),
                Exchange::new(&["RPUSH", &list, &element], Reply::Integer(1)),
                Exchange::new(&["LPOP", &list], bulk(&element)),
            ],
            31 | 32 => vec![self.silent_increment()],
            33 => {
                self.is_resp3 = !self.is_resp3;
                let request = encode(&["HELLO", if self.is_resp3 { "3" } else { "2" }]);
                vec![Exchange { request, wanted: Wanted::Greeting }]
            }
            34 => {
                self.name = element;
                vec![Exchange::new(&["CLIENT", "SETNAME", &self.name], simple("OK"))]
            }
            35..38 if self.lengths == Lengths::Any => vec![self.long_exchange()],
            // Blank requests get no reply, but their bytes count when the session is resumed.
            38 => {
                let Exchange { request, wanted } = self.increment();
                let blank = ["\r\n", "*0\r\n"][self.client.rng.usize(..2)];
                vec![Exchange { request: [blank.as_bytes(), &request].concat(), wanted }]
            }
            _ => {
                let empty = if self.is_resp3 { Reply::Map(Vec::new()) } else { Reply::Array(Vec::new()) };
                let name = Exchange::new(&["CLIENT", "GETNAME"], bulk(&self.name));
                vec![name, Exchange::new(&["HGETALL", &list], empty)]
            }
        };
        self.planned.extend(exchanges);
    }

    /// A command that can also be part of a transaction.
    fn command(&mut self) -> Exchange {
        let database = DATABASES[self.client.rng.usize(..DATABASES.len())];
        match self.client.rng.u32(..4) {
            0 => self.get(),
            1 => self.increment(),
            _ => self.select(database),
        }
    }

    fn select(&mut self, database: usize) -> Exchange {
        self.database = database;
        Exchange::new(&["SELECT", &database.to_string()], simple("OK"))
    }

    fn value(&self) -> i64 {
        self.values.get(&self.database).copied().unwrap_or(0)
    }

    fn get(&self) -> Exchange {
        Exchange { request: encode(&["GET", &self.client.name]), wanted: Wanted::Read(self.value()) }
    }

    fn increment(&mut self) -> Exchange {
        let value = self.values.entry(self.database).or_default();
        *value += 1;
        let request = match self.client.rng.u32(..3) {
            0 => encode(&["EVALSHA", &self.script, "1", &self.client.name]),
            _ => encode(&["INCR", &self.client.name]),
        };
        Exchange { request, wanted: Wanted::Incremented(*value) }
    }

    /// An increment without a reply, and a read that shows its effect.
    fn silent_increment(&mut self) -> Exchange {
        let skipped = [encode(&["CLIENT", "REPLY", "SKIP"]), self.increment().request];
        let wanted = Wanted::Exactly(counter(self.value()));
        Exchange { request: [skipped.concat(), self.get().request].concat(), wanted }
    }

    fn transaction(&mut self) -> Vec<Exchange> {
        let before = (self.database, self.values.clone());
        let (mut exchanges, mut replies) = (vec![Exchange::new(&["MULTI"], simple("OK"))], Vec::new());
        for _ in 0..self.client.rng.usize(1..6) {
            let Exchange { request, wanted } = self.command();
            exchanges.push(Exchange { request, wanted: Wanted::Exactly(simple("QUEUED")) });
            replies.push(match wanted {
                Wanted::Exactly(reply) => reply,
                Wanted::Incremented(value) => Reply::Integer(value),
                Wanted::Read(value) => counter(value),
                Wanted::Greeting => unreachable!("HELLO is never queued"),
            });
        }
        if self.client.rng.u32(..5) == 0 {
            (self.database, self.values) = before;
            exchanges.push(Exchange::new(&["DISCARD"], simple("OK")));
        } else {
            exchanges.push(Exchange::new(&["EXEC"], Reply::Array(replies)));
        }
        exchanges
    }

    /// A long request, or a long reply that ends with the value of the counter.
    fn long_exchange(&mut self) -> Exchange {
        let length = LONG_BYTES[self.client.rng.usize(..LONG_BYTES.len())];
        let text = self.client.rng.alphabetic().to_string();
        if self.client.rng.u32(..3) == 0 {
            return Exchange::new(&["SET", "long", &text.repeat(length)], simple("OK"));
        }
        let script = "return string.rep(ARGV[1], ARGV[2]) .. (redis.call('GET', KEYS[1]) or 0)";
        let reply = bulk(&format!("{}{}", text.repeat(length), self.value()));
        Exchange::new(&["EVAL", script, "1", &self.client.name, &text, &length.to_string()], reply)
    }
}

impl Exchange {
    fn new(args: &[&str], wanted: Reply) -> Self {
        Self { request: encode(args), wanted: Wanted::Exactly(wanted) }
    }

    /// Whether the reply is too long for a note.
    fn has_long_reply(&self) -> bool {
        matches!(&self.wanted, Wanted::Exactly(Reply::Bulk(bytes)) if bytes.len() >= LONG_BYTES[1])
    }
}
