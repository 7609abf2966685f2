//! A writer changes documents in numbered steps, and readers search them. Each reply must equal the result of
//! a plain evaluation after some step. That step must not be older than what any client had seen before the
//! request, and not newer than what was sent before the reply.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use fastrand::Rng;

use super::super::findings::Finding;
use super::plain_client::{Closed, PlainClient};
use crate::client::Reply;

/// Its value is the number of steps that have run.
const STEP_KEY: &str = "documents-step";
const KEYS: u64 = 8;
const CREATE: &str = "FT.CREATE documents ON JSON PREFIX 1 document: SCHEMA $.kind AS kind TAG $.n AS n NUMERIC \
                      $.notes AS notes TEXT $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
/// Every document has a label from the start, but searches find it only after this command.
const ALTER: &str = "FT.ALTER documents SCHEMA ADD $.label AS label TEXT";

#[derive(Clone)]
struct Document {
    is_tea: bool,
    /// No other document has the same. It is also the vector.
    n: u64,
    is_sold: bool,
    /// The label is "rare" instead of "plain".
    is_rare: bool,
}

#[derive(Clone, Default)]
struct Documents {
    by_key: BTreeMap<String, Document>,
    /// Whether [`ALTER`] has run since the index was created.
    are_labels_indexed: bool,
}

type Condition = (&'static str, fn(&Document) -> bool);

const CONDITIONS: [Condition; 7] = [
    ("*", |_| true),
    ("@kind:{tea}", |it| it.is_tea),
    ("-@kind:{tea} @n:[40 +inf]", |it| !it.is_tea && it.n >= 40),
    ("sold", |it| it.is_sold),
    ("@notes:sol* | @kind:{cup}", |it| it.is_sold || !it.is_tea),
    ("rare", |it| it.is_rare),
    ("-rare", |it| !it.is_rare),
];

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// The form of a search that is an FT.HYBRID.
const HYBRID: u8 = 4;

/// The text of a search's reply. The reply to FT.HYBRID ends with its duration, which is left out.
fn text_of(reply: &Reply) -> String {
    reply.flat().split("warnings").next().unwrap_or_default().trim_end().to_owned()
}

/// The reply to an FT.HYBRID whose text search finds `found`, and whose vector search finds the two documents
/// with the least `n`.
fn hybrid_reply(found: impl Iterator<Item = u64>, documents: &Documents) -> String {
    let nearest = BTreeSet::from_iter(documents.by_key.values().map(|it| it.n)).into_iter().take(2);
    let all = BTreeSet::from_iter(found.chain(nearest));
    format!("total_results {} results", all.len()) + &String::from_iter(all.iter().map(|n| format!(" n {n}")))
}

/// A search, and how to answer it without an index.
struct Search {
    condition: Condition,
    form: u8,
}

impl Search {
    fn pick(rng: &mut Rng) -> Self {
        Self { condition: CONDITIONS[rng.usize(..CONDITIONS.len())], form: rng.u8(..=HYBRID) }
    }

    fn command(&self) -> Vec<String> {
        if self.form == HYBRID {
            let options = "VSIM @v $v KNN 2 K 2 LOAD 1 @n SORTBY 2 @n ASC PARAMS 2 v \0\0\0\0";
            return [words("FT.HYBRID documents SEARCH"), vec![self.condition.0.to_owned()], words(options)]
                .concat();
        }
        let (verb, nearest, options) = match self.form {
            0 => ("FT.SEARCH", "", "SORTBY n NOCONTENT"),
            1 => ("FT.SEARCH", "", "SORTBY n RETURN 1 n"),
            2 => ("FT.AGGREGATE", "", "LOAD 1 @n SORTBY 2 @n ASC MAX 10"),
            _ => ("FT.SEARCH", "=>[KNN 2 @v $v]", "NOCONTENT PARAMS 2 v \0\0\0\0"),
        };
        let query = format!("({}){nearest}", self.condition.0);
        [vec![verb.to_owned(), "documents".to_owned(), query], words(options), words("DIALECT 2")].concat()
    }

    fn reply(&self, documents: &Documents) -> String {
        let as_indexed =
            |it: &Document| Document { is_rare: it.is_rare && documents.are_labels_indexed, ..it.clone() };
        let mut found =
            Vec::from_iter(documents.by_key.iter().filter(|(_, it)| self.condition.1(&as_indexed(it))));
        if self.form == HYBRID {
            return hybrid_reply(found.iter().map(|(_, it)| it.n), documents);
        }
        found.sort_by_key(|(_, it)| it.n);
        found.truncate(if self.form == 3 { 2 } else { usize::MAX });
        let shown = found.iter().map(|(key, Document { n, .. })| match self.form {
            1 => format!(" {key} n {n}"),
            2 => format!(" n {n}"),
            _ => format!(" {key}"),
        });
        found.len().to_string() + &String::from_iter(shown)
    }
}

/// The commands of one step, and the documents after it.
type Step = (Vec<Vec<String>>, Documents);

fn next_step(rng: &mut Rng, number: u64, before: Documents) -> Step {
    let Documents { by_key: mut documents, mut are_labels_indexed } = before;
    let mut commands = match number {
        1 => vec![words(CREATE)],
        // With the same definition the index would stay as it is.
        _ if rng.u8(..15) == 0 => {
            are_labels_indexed = false;
            vec![words("FT.DROPINDEX documents"), words(&format!("{CREATE} $.unused{number} TAG"))]
        }
        _ if !are_labels_indexed && rng.u8(..6) == 0 => {
            are_labels_indexed = true;
            vec![words(ALTER)]
        }
        _ => Vec::new(),
    };
    for n in (4 * number..).take(rng.usize(1..4)) {
        let [key, other] = [0, 1].map(|_| format!("document:{}", rng.u64(..KEYS)));
        let is_tea = rng.bool();
        let members = format!(r#""kind":"{}","n":{n},"v":[{n}]"#, if is_tea { "tea" } else { "cup" });
        commands.push(words(&match (documents.get_mut(&key), rng.u8(..5)) {
            (None, _) => {
                let is_rare = n % 2 == 0;
                documents.insert(key.clone(), Document { is_tea, n, is_sold: false, is_rare });
                let label = if is_rare { "rare" } else { "plain" };
                format!(r#"JSON.SET {key} $ {{{members},"notes":["new"],"label":"{label}"}}"#)
            }
            (Some(_), 0) => {
                documents.remove(&key);
                format!("JSON.DEL {key}")
            }
            (Some(_), 1) => {
                let moved = documents.remove(&key);
                documents.extend(moved.map(|it| (other.clone(), it)));
                format!("RENAME {key} {other}")
            }
            (Some(document), 2) => {
                document.is_sold ^= true;
                if document.is_sold {
                    format!(r#"JSON.ARRAPPEND {key} $.notes "sold""#)
                } else {
                    format!("JSON.ARRPOP {key} $.notes")
                }
            }
            (Some(document), _) => {
                (document.is_tea, document.n) = (is_tea, n);
                format!("JSON.MERGE {key} $ {{{members}}}")
            }
        }));
    }
    (commands, Documents { by_key: documents, are_labels_indexed })
}

async fn call(client: &mut PlainClient, command: &[String]) -> Result<Reply, Closed> {
    client.call(&Vec::from_iter(command.iter().map(String::as_str))).await
}

/// What the writer and the readers have seen.
#[derive(Default)]
pub(super) struct Searches {
    /// The steps that were sent. One that is lost in a failover is sent again as it was.
    steps: RefCell<Vec<Step>>,
    /// So many steps are known to have run.
    shown: Cell<usize>,
    /// The number of replies that were checked.
    pub(super) checked: Cell<u64>,
}

impl Searches {
    /// Writes until the run is over.
    pub(super) async fn write(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            while client.goes_on() && self.write_one(&mut client).await.is_ok() {
                client.pause().await;
            }
        }
    }

    async fn write_one(&self, client: &mut PlainClient) -> Result<(), Closed> {
        // The transaction of a closed connection may still arrive. Only one of the two must run.
        client.expect(&["WATCH", STEP_KEY], "OK").await?;
        let (oldest, done) =
            (self.shown.get(), client.call(&["GET", STEP_KEY]).await?.flat().parse().unwrap_or(0));
        if done < oldest {
            return Err(
                client.find(Finding::Search, format!("step {oldest} was shown, but only {done} have run"))
            );
        }
        if done == self.steps.borrow().len() {
            let before = self.steps.borrow().last().map(|(_, documents)| documents.clone());
            self.steps.borrow_mut().push(next_step(
                &mut client.rng,
                done as u64 + 1,
                before.unwrap_or_default(),
            ));
        }
        let (mut commands, documents) = self.steps.borrow()[done].clone();
        commands.push(words(&format!("SET {STEP_KEY} {}", done + 1)));
        // An index that is not built yet is rare otherwise.
        let is_new = commands.iter().any(|command| command[0] == "FT.CREATE" || command[0] == "FT.ALTER");
        let search = (is_new || client.rng.u8(..4) == 0).then(|| Search::pick(&mut client.rng));
        client.expect(&["MULTI"], "OK").await?;
        for command in commands.into_iter().chain(search.as_ref().map(Search::command)) {
            call(client, &command).await?;
        }
        let Reply::Array(replies) = client.call(&["EXEC"]).await? else { return Ok(()) };
        let expected = search.map_or("OK".to_owned(), |search| search.reply(&documents));
        if replies.iter().any(|it| matches!(it, Reply::Error(_)))
            || text_of(&replies[replies.len() - 1]) != expected
        {
            return Err(
                client.find(Finding::Search, format!("step {}: {replies:?}, not {expected}", done + 1))
            );
        }
        self.shown.set(self.shown.get().max(done + 1));
        Ok(())
    }

    /// Searches until the run is over.
    pub(super) async fn read(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            while client.goes_on() && self.read_one(&mut client).await.is_ok() {}
        }
    }

    async fn read_one(&self, client: &mut PlainClient) -> Result<(), Closed> {
        client.pause().await;
        client.pause().await;
        let (oldest @ 1.., search) = (self.shown.get(), Search::pick(&mut client.rng)) else { return Ok(()) };
        let (reply, steps) = (text_of(&call(client, &search.command()).await?), self.steps.borrow());
        let Some(step) = (oldest..=steps.len()).find(|step| search.reply(&steps[step - 1].1) == reply) else {
            let (command, expected) = (search.command(), search.reply(&steps[oldest - 1].1));
            return Err(client
                .find(Finding::Search, format!("{command:?}: {reply}; after step {oldest}: {expected}")));
        };
        self.shown.set(self.shown.get().max(step));
        self.checked.set(self.checked.get() + 1);
        Ok(())
    }
}
