//! A client that uses every kind of command: data commands, transactions, scripts, subscriptions, tracking,
//! and the commands that change a connection. Its requests are sent in pipelines that are split at arbitrary
//! positions.
//!
//! A request may get no reply, or messages besides its reply. So requests come in *phrases*, each of which
//! leaves the connection ready for any other, and ends with an ECHO that shows where its replies end.

use fastrand::Rng;
use holdfast_test_support::command_generator::CommandGenerator;
use holdfast_test_support::frame::encode;
use holdfast_test_support::reply::Reply;

use super::generator::{MIXED, SMALL_TYPES, TYPES, blocks};
use super::newer_forms::with_forms_of;
use super::same::{Judge, Question};
use super::step::{Args, Step, Way, library, shown};
use crate::peers::Family;

/// The argument of the ECHO that ends a phrase.
const END: &str = "end of the phrase";
/// The key of the only lock. Its token differs from server to server.
pub const LOCK: &str = "lock";
/// The databases that a conversation uses.
pub const DATABASES: usize = 3;

/// Phrases. `_` is any data command, `{…}` a template, and `~` stands for a space within an argument.
const PHRASES: &[&str] = &[
    "CLIENT REPLY SKIP; _",
    "CLIENT REPLY SKIP; _",
    "CLIENT REPLY OFF; _; _; PING; CLIENT REPLY ON",
    "MULTI; _; _; _; EXEC",
    "MULTI; _; PUBLISH news now; _; EXEC",
    "MULTI; _; DISCARD",
    "{WATCH k k}; _; MULTI; _; EXEC",
    "{WATCH k}; _; UNWATCH; MULTI; _; EXEC",
    "PING",
    "PING a",
    "PUBLISH news today; SPUBLISH local today",
    "SUBSCRIBE more; PING; UNSUBSCRIBE more",
    "PSUBSCRIBE mor*; PUNSUBSCRIBE mor*",
    "SSUBSCRIBE other; SUNSUBSCRIBE other",
    "CLIENT SETNAME talker; CLIENT GETNAME",
    "ACL WHOAMI; AUTH nobody wrong; TIME; COMMAND GETKEYS GET a",
    "WAIT 0 0",
    "RANDOMKEY",
    "SCRIPT LOAD return~1; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0",
    "SCRIPT LOAD return~1; EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0",
    "FCALL_RO call_all 0 call 2",
    "MULTI; DBSIZE; _; FUNCTION LOAD REPLACE #!lua~name=other\nredis.register_function('one',function()~return~1~end); \
     FCALL one 0; FUNCTION DELETE other; FCALL one 0; EXEC",
];

/// Phrases whose replies only holdfast is compared in.
const OWN_PHRASES: &[&str] = &[
    "HF.LOCK lock me PX 100000000; HF.EXTEND lock 9007199254740991 PX 5; \
     HF.FENCED lock 9007199254740991 GET t0; HF.UNLOCK lock 9007199254740991; DEL lock",
    "{DUMP t}",
    "WAITAOF 0 0 0",
];

/// Templates for documents and indexes, which the peers lack. Documents take the keys of hashes and lists, so
/// that RENAME and the like meet them.
const DOCUMENTS: &[&str] = &[
    r#"JSON.SET h $ {"n":1,"a":[1,{"n":2}],"s":"x","t":true} [NX|XX]"#,
    r#"JSON.MSET h $ {"n":3,"a":[]} l $ {"o":{"n":0,"a":[4,5,6]}}"#,
    "JSON.SET h $.n|$.o|$..n|.a i",
    r#"JSON.MERGE h $|$.o {"n":null}|{"o":{"s":"y"}}"#,
    "JSON.DEL h $|$..n|$.a[0].n|.s",
    "JSON.CLEAR h $..a|.n",
    "JSON.NUMINCRBY h $..n|.n i",
    "JSON.TOGGLE h $.t",
    r#"JSON.STRAPPEND h $..s "z""#,
    "JSON.ARRAPPEND h $..a i+",
    "JSON.ARRINSERT h $..a i i",
    "JSON.ARRPOP h $..a [i]",
    "JSON.ARRTRIM h $..a i i",
    "JSON.MGET h l $..n",
    "JSON.FORGET h $.o",
    "JSON.NUMMULTBY h $..n i",
    "JSON.NUMPOWBY h $..n 0|1|2",
    "JSON.GET h $..a .n",
    "JSON.TYPE h $..n",
    "JSON.ARRINDEX h $..a i",
    "JSON.ARRLEN h $..a",
    "JSON.OBJKEYS h",
    "JSON.OBJLEN h",
    "JSON.RESP h $..a|.",
    "JSON.STRLEN h $..s",
    "FT.CREATE i|j ON JSON|HASH SCHEMA $..n|m1 AS n|n NUMERIC",
    "FT.CREATE i|i ON JSON SCHEMA $..n AS n|n NUMERIC",
    "FT.ALTER i|j SCHEMA ADD $.s|$.t TAG",
    "FT.DROPINDEX i|j [DD]",
    "FT.ALIASUPDATE k|k i|j",
    "FT.ALIASADD k|k i|j",
    "FT.ALIASDEL k|k",
    "FT._LIST",
    "FT.TAGVALS i|j|k n|n",
    "FT.EXPLAIN i|j|k @n>1|-@n<3 DIALECT 2",
    "FT.EXPLAINCLI i|j|k @n>1|-@n<3 DIALECT 2",
    "FT.AGGREGATE i|j|k @n>0|@n<3 GROUPBY 0 REDUCE COUNT 0 DIALECT 2",
    "FT.SEARCH i|j|k @n>1|-@n<3 LIMIT 0 0 DIALECT 2",
];

/// Commands whose replies differ from server to server. Only errors are compared.
const UNEQUAL: [&str; 5] = ["hello", "time", "wait", "waitaof", "hf.lock"];

/// Requests after which the connection is ready for any other phrase.
#[derive(Clone, Debug)]
pub struct Phrase {
    /// The requests, with the ECHO at their end.
    pub requests: Vec<Args>,
    /// What each reply answers, in their order.
    questions: Vec<Question>,
}

impl Phrase {
    fn of(steps: impl IntoIterator<Item = Step>, protocol: u8) -> Self {
        let (mut requests, mut questions, mut queued) = (Vec::new(), Vec::new(), None::<Vec<Question>>);
        let (mut is_off, mut skips) = (false, false);
        for step in steps.into_iter().chain([call(vec![b"ECHO".to_vec(), END.into()])]) {
            let request = step.request();
            let question = match &step {
                Step::Script { calls, .. } => {
                    Question::Several(calls.iter().cloned().map(Question::Call).collect())
                }
                _ => Question::Call(request.clone()),
            };
            let (text, is_skipped) = (shown(&request), std::mem::take(&mut skips));
            match text.as_str() {
                "CLIENT REPLY SKIP" => skips = true,
                "CLIENT REPLY OFF" | "CLIENT REPLY ON" => is_off = text.ends_with("OFF"),
                _ => {}
            }
            let is_pushed = protocol == 3 && request[0].ends_with(b"SUBSCRIBE");
            let question = match (text.as_str(), &mut queued) {
                ("MULTI", queued) => {
                    *queued = Some(Vec::new());
                    question
                }
                ("EXEC" | "DISCARD", queued) => Question::Several(queued.take().unwrap_or_default()),
                (_, Some(queued)) => {
                    queued.push(question);
                    Question::Call(vec![b"queued".to_vec()])
                }
                _ => question,
            };
            questions.extend((!is_off && !skips && !is_skipped && !is_pushed).then_some(question));
            requests.push(request);
        }
        Self { requests, questions }
    }

    /// A phrase of these requests, in RESP2 or without subscriptions.
    pub fn plain(requests: impl IntoIterator<Item = Args>) -> Self {
        Self::of(requests.into_iter().map(call), 2)
    }

    /// Whether `reply` is the last of a phrase.
    pub fn ends_with(reply: &Reply) -> bool {
        matches!(reply, Reply::Bulk(text) if text == END)
    }

    /// The keys that these replies invalidate; `nil` stands for all. They may come some phrases late.
    pub fn invalidated(sent: &[Reply]) -> Vec<String> {
        let is_push = |reply: &&Reply| matches!(reply, Reply::Push(_));
        Heard::of(&Vec::from_iter(sent.iter().filter(is_push).cloned())).invalidated
    }

    /// Whether what a node has sent for this phrase says the same as what one of the other servers has sent.
    /// Each reply may match another server. Messages must come in the same order.
    pub fn is_alike(&self, ours: &[Reply], theirs: &[&[Reply]]) -> bool {
        let (ours, theirs) = (Heard::of(ours), Vec::from_iter(theirs.iter().map(|it| Heard::of(it))));
        let theirs = Vec::from_iter(theirs.iter().filter(|it| it.replies.len() == ours.replies.len()));
        let is_same = |(index, question): (usize, &Question)| {
            let others = Vec::from_iter(theirs.iter().map(|it| blurred(question, &it.replies[index])));
            let own = blurred(question, &ours.replies[index]);
            Judge { has_recent_peers: true }.same_as_one(question, &own, &Vec::from_iter(&others))
        };
        ours.replies.len() == self.questions.len()
            && theirs.iter().any(|it| it.messages == ours.messages)
            && self.questions.iter().enumerate().all(is_same)
    }
}

impl std::fmt::Display for Phrase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let requests = &self.requests[..self.requests.len() - 1];
        f.write_str(&Vec::from_iter(requests.iter().map(|args| shown(args))).join("; "))
    }
}

fn call(args: Args) -> Step {
    Step::Call { client: 0, args }
}

/// A reply without what depends on the server, on the time or on chance.
fn blurred(question: &Question, reply: &Reply) -> Reply {
    match (question, reply) {
        (_, Reply::Error(_)) => reply.clone(),
        (Question::Several(questions), Reply::Array(replies)) if questions.len() == replies.len() => {
            Reply::Array(questions.iter().zip(replies).map(|(one, reply)| blurred(one, reply)).collect())
        }
        (Question::Several(_), _) => reply.clone(),
        (Question::Call(args), _) => match (&*String::from_utf8_lossy(&args[0]).to_lowercase(), reply) {
            (name, _) if UNEQUAL.contains(&name) => Reply::Null,
            ("randomkey", Reply::Bulk(_)) => Reply::Bulk(String::new()),
            ("ttl" | "pttl" | "expiretime" | "pexpiretime", Reply::Integer(1..)) => Reply::Integer(1),
            _ => reply.clone(),
        },
    }
}

/// What a server has sent for a phrase, by kind.
#[derive(Default)]
struct Heard {
    replies: Vec<Reply>,
    messages: Vec<Reply>,
    invalidated: Vec<String>,
}

impl Heard {
    fn of(sent: &[Reply]) -> Self {
        let mut heard = Self::default();
        for reply in sent {
            match reply {
                Reply::Push(parts) if parts[0].to_short_text() == "invalidate" => {
                    let keys = parts[1].clone().elements().cloned().unwrap_or_else(|| vec![Reply::Null]);
                    heard.invalidated.extend(keys.iter().map(Reply::to_short_text));
                }
                Reply::Push(_) => heard.messages.push(reply.clone()),
                _ => heard.replies.push(reply.clone()),
            }
        }
        heard
    }
}

/// Makes the phrases of one connection.
pub struct Conversation {
    rng: Rng,
    generator: CommandGenerator,
    protocol: u8,
    templates: Vec<&'static str>,
    phrases: Vec<&'static str>,
}

impl Conversation {
    /// The conversation of this seed. It has only what `peer` knows; `None`: all that holdfast knows.
    pub fn new(seed: u64, peer: Option<Family>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut templates = Vec::new();
        // Use only a few types, so that commands meet keys that earlier ones left.
        for _ in 0..rng.usize(2..5) {
            let types = if rng.u8(..4) == 0 { TYPES.len() } else { SMALL_TYPES };
            let family = peer.or(rng.choice([Family::Valkey, Family::Redis]));
            templates.extend(with_forms_of(family, TYPES[rng.usize(..types)]));
        }
        if peer.is_none() && rng.bool() {
            templates.extend(DOCUMENTS.repeat(3));
        }
        let phrases = PHRASES.iter().chain(OWN_PHRASES.iter().filter(|_| peer.is_none())).copied().collect();
        let protocol = [2, 3, 3][rng.usize(..3)];
        Self { generator: CommandGenerator::new(rng.u64(..)), rng, protocol, templates, phrases }
    }

    /// The first phrase: it empties the server, and sets the connection up.
    pub fn opening(&mut self) -> Phrase {
        let load = call(["FUNCTION", "LOAD", &library()].map(Into::into).into());
        let steps = [self.steps("FLUSHALL; FUNCTION FLUSH"), vec![load], self.set_up()];
        Phrase::of(steps.concat(), self.protocol)
    }

    fn set_up(&mut self) -> Vec<Step> {
        match self.protocol {
            2 => self.steps("HELLO 2"),
            _ => self.steps(
                "HELLO 3; CLIENT TRACKING ON; SUBSCRIBE news; SSUBSCRIBE local; PSUBSCRIBE __keyevent@*",
            ),
        }
    }

    /// The next phrase.
    pub fn phrase(&mut self) -> Phrase {
        let steps = match self.rng.u8(..100) {
            0..50 => vec![call(self.command(true))],
            50..60 => {
                let calls = (0..self.rng.usize(1..4)).map(|_| self.command(false)).collect();
                let way = [Way::Text, Way::ReadOnly, Way::Arguments, Way::Function][self.rng.usize(..4)];
                vec![Step::Script { client: 0, calls, raises: false, sees_resp3: false, way }]
            }
            // The peers go on tracking the keys that were read before RESET, until the next flush.
            60 => [self.steps("FLUSHDB; RESET"), self.set_up()].concat(),
            _ => {
                let text = self.phrases[self.rng.usize(..self.phrases.len())];
                self.steps(text)
            }
        };
        Phrase::of(steps, self.protocol)
    }

    fn steps(&mut self, text: &str) -> Vec<Step> {
        let request = |part: &str| match part.strip_prefix('{').and_then(|it| it.strip_suffix('}')) {
            Some(template) => self.generator.fill(template),
            None if part == "_" => self.command(false),
            None => part.split(' ').map(|word| word.replace('~', " ").into()).collect(),
        };
        text.split("; ").map(request).map(call).collect()
    }

    /// A data command.
    pub fn command(&mut self, may_block: bool) -> Args {
        loop {
            let of = if self.rng.u8(..6) == 0 { MIXED } else { &self.templates };
            let args = self.generator.command(of);
            // Most flushes are left out, or there would never be much data.
            let is_left_out = args[0].to_ascii_lowercase().starts_with(b"flush") && self.rng.u8(..8) > 0;
            if !is_left_out && (may_block || !blocks(&args)) {
                return args;
            }
        }
    }

    /// The bytes of these phrases, in pieces that end anywhere: between requests, or within one.
    pub fn cut(&mut self, phrases: &[Phrase]) -> Vec<Vec<u8>> {
        let mut pieces = vec![Vec::new()];
        for request in phrases.iter().flat_map(|phrase| &phrase.requests) {
            let bytes = encode(request);
            let at = match self.rng.u8(..8) {
                0 | 1 => Some(bytes.len()),
                2 => Some(self.rng.usize(1..bytes.len())),
                _ => None,
            };
            let (head, tail) = bytes.split_at(at.unwrap_or(bytes.len()));
            pieces.last_mut().expect("it begins with one").extend(head);
            pieces.extend(at.map(|_| tail.to_vec()));
        }
        pieces.retain(|piece| !piece.is_empty());
        pieces
    }
}
