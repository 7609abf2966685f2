//! Clients that append to lists in several slots and databases, and read them: by single commands,
//! transactions with and without WATCH, and scripts, one at a time or in pipelines.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::super::findings::Finding;
use super::plain_client::{Closed, PlainClient, Trouble};
use crate::client::{Reply, encode};
use crate::history::{Anomaly, Ending, Step, Transaction, check_transactions};

/// The databases that have lists.
pub(super) const DATABASES: [usize; 3] = [0, 5, 15];
/// The lists of each database. They are in different slots.
pub(super) const KEYS: [&str; 3] = ["a", "b", "c"];

/// Takes a database, a key and a value for each step; an empty value means a read.
const SCRIPT: &str = "local replies = {}
for at = 1, #ARGV, 3 do
  redis.call('SELECT', ARGV[at])
  if ARGV[at + 2] == '' then replies[#replies + 1] = redis.call('LINDEX', ARGV[at + 1], -1)
  else replies[#replies + 1] = redis.call('RPUSH', ARGV[at + 1], ARGV[at + 2]) end
end
return replies";

/// The name of a list in a history.
pub(super) fn list_name(database: usize, key: &str) -> String {
    format!("{database}/{key}")
}

/// What all these clients have done.
#[derive(Default)]
pub(super) struct Transactions {
    history: RefCell<Vec<Transaction>>,
    /// Counts events. All clients run on one thread, so this is their exact order in real time.
    clock: Cell<u64>,
}

impl Transactions {
    fn tick(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1)
    }

    /// The number of transactions that were answered.
    pub(super) fn committed(&self) -> u64 {
        self.history.borrow().iter().filter(|it| matches!(it.ending, Ending::Committed(_))).count() as u64
    }

    /// Judges the history, given the lists at the end.
    pub(super) fn judge(
        &self,
        lists: &BTreeMap<String, Vec<String>>,
        trouble: Trouble,
    ) -> Result<(), String> {
        let mut history = self.history.borrow().clone();
        let describe = |history: &[Transaction], anomaly: Anomaly| match &anomaly {
            Anomaly::Twice(_) => format!("{}: {anomaly}", Finding::RanTwice),
            Anomaly::Cycle(cycle) => {
                let shown: Vec<&Transaction> = cycle.iter().take(8).map(|index| &history[*index]).collect();
                format!("{}: {anomaly}: {shown:?}", Finding::Transactions)
            }
            _ => format!("{}: {anomaly}", Finding::Transactions),
        };
        check_transactions(&history, lists).map_err(|anomaly| describe(&history, anomaly))?;
        if !trouble.has_unknown_outcomes() {
            let unanswered = history.iter_mut().filter(|it| it.ending == Ending::Unknown);
            unanswered.for_each(|it| it.ending = Ending::Refused);
            if let Err(Anomaly::Stray(value)) = check_transactions(&history, lists) {
                return Err(format!("{}: {value}", Finding::Unanswered));
            }
        }
        Ok(())
    }
}

/// A step that is to be sent.
#[derive(Clone)]
struct Wish {
    database: usize,
    key: &'static str,
    /// The value to append; `None` for a read.
    value: Option<String>,
}

impl Wish {
    fn command(&self) -> Vec<u8> {
        match &self.value {
            Some(value) => encode(&["RPUSH", self.key, value]),
            None => encode(&["LINDEX", self.key, "-1"]),
        }
    }

    /// The `Step` to record, given `reply`. `None` for a read without a reply, and for a reply of the wrong
    /// type.
    fn step(&self, reply: Option<&Reply>) -> Option<Step> {
        let list = list_name(self.database, self.key);
        match (self.value.clone(), reply) {
            (Some(value), None) => Some(Step::Append { list, value, length: None }),
            (Some(value), Some(Reply::Integer(length))) => {
                Some(Step::Append { list, value, length: Some(usize::try_from(*length).ok()?) })
            }
            (None, Some(Reply::Null)) => Some(Step::Read { list, last: None }),
            (None, Some(last @ Reply::Bulk(_))) => Some(Step::Read { list, last: Some(last.text()) }),
            _ => None,
        }
    }
}

/// How steps are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Command,
    Multi,
    Script,
}

/// A transaction that is recorded, and not answered yet.
struct Request {
    index: usize,
    form: Form,
    wishes: Vec<Wish>,
    /// Its commands. The last one runs it.
    commands: Vec<Vec<u8>>,
}

/// A client that sends transactions.
pub(super) struct Writer {
    client: PlainClient,
    all: Rc<Transactions>,
    /// The digest of the script that it has loaded on its connection.
    script: String,
}

impl Writer {
    /// Works until the run is over.
    pub(super) async fn run(client: PlainClient, all: Rc<Transactions>) {
        let mut writer = Self { client, all, script: String::new() };
        while writer.client.connect().await {
            writer.use_connection().await.ok();
        }
    }

    async fn use_connection(&mut self) -> Result<(), Closed> {
        // No other client loads the same text, so a new master can have this script only from the old master.
        let script = format!("{SCRIPT} -- {}", self.client.name);
        self.script = self.client.call(&["SCRIPT", "LOAD", &script]).await?.flat();
        while self.client.stays() {
            match self.client.rng.u32(..10) {
                0 => self.client.check_session().await?,
                1 | 2 => self.send_slowly().await?,
                3..=5 => self.send_pipeline(4).await?,
                _ => self.send_pipeline(1).await?,
            }
            self.client.pause().await;
        }
        self.client.check_session().await
    }

    fn wish(&mut self, database: usize) -> Wish {
        let key = KEYS[self.client.rng.usize(..KEYS.len())];
        let value = self.client.rng.bool().then(|| format!("{}:{}", self.client.name, self.all.tick()));
        Wish { database, key, value }
    }

    /// Makes up a transaction and records it.
    fn request(&mut self, form: Form, follows: Option<usize>) -> Request {
        let (own, mut wishes) = (self.client.database, Vec::new());
        for _ in 0..if form == Form::Command { 1 } else { self.client.rng.usize(2..=4) } {
            let any = DATABASES[self.client.rng.usize(..DATABASES.len())];
            wishes.push(self.wish(if form == Form::Command { own } else { any }));
        }
        let select = |database: usize| encode(&["SELECT", &database.to_string()]);
        let commands = match form {
            Form::Command => vec![wishes[0].command()],
            Form::Multi => {
                let steps = wishes.iter().flat_map(|wish| [select(wish.database), wish.command()]);
                [encode(&["MULTI"])]
                    .into_iter()
                    .chain(steps)
                    .chain([select(own), encode(&["EXEC"])])
                    .collect()
            }
            Form::Script => vec![self.call_of_script(&wishes)],
        };
        let steps = wishes.iter().filter_map(|wish| wish.step(None)).collect();
        let mut history = self.all.history.borrow_mut();
        history.push(Transaction { invoked: self.all.tick(), follows, steps, ending: Ending::Unknown });
        Request { index: history.len() - 1, form, wishes, commands }
    }

    /// The EVALSHA request for `wishes`. It declares a random number of its keys, from none to all.
    fn call_of_script(&mut self, wishes: &[Wish]) -> Vec<u8> {
        let declared = self.client.rng.usize(..=wishes.len());
        let mut args = vec!["EVALSHA".to_owned(), self.script.clone(), declared.to_string()];
        args.extend(wishes[..declared].iter().map(|wish| wish.key.to_owned()));
        for wish in wishes {
            args.extend([wish.database.to_string(), wish.key.into(), wish.value.clone().unwrap_or_default()]);
        }
        encode(&args)
    }

    /// Sends this many transactions before it reads a reply.
    async fn send_pipeline(&mut self, count: usize) -> Result<(), Closed> {
        let mut requests: Vec<Request> = Vec::new();
        for _ in 0..count {
            let form = [Form::Command, Form::Command, Form::Multi, Form::Script][self.client.rng.usize(..4)];
            let request = self.request(form, requests.last().map(|last| last.index));
            requests.push(request);
        }
        let bytes: Vec<u8> = requests.iter().flat_map(|request| request.commands.concat()).collect();
        self.client.send(&bytes).await?;
        for request in &requests {
            for number in 0..request.commands.len() - 1 {
                self.client.expect_reply(if number == 0 { "OK" } else { "QUEUED" }).await?;
            }
            self.read_result(request, None).await?;
        }
        Ok(())
    }

    /// Sends a transaction command by command, so that it is open for a while. Half of them watch a list and
    /// read it first. If EXEC succeeds, that read counts as a step of the transaction.
    async fn send_slowly(&mut self) -> Result<(), Closed> {
        let mut watched = None;
        if self.client.rng.bool() {
            let wish = Wish { value: None, ..self.wish(self.client.database) };
            self.client.expect(&["WATCH", wish.key], "OK").await?;
            self.client.send(&wish.command()).await?;
            watched = wish.step(Some(&self.client.read(Duration::ZERO).await?));
        }
        let request = self.request(Form::Multi, None);
        for (number, command) in request.commands.iter().enumerate() {
            self.client.send(command).await?;
            if number + 1 < request.commands.len() {
                self.client.expect_reply(if number == 0 { "OK" } else { "QUEUED" }).await?;
            }
        }
        self.read_result(&request, watched).await
    }

    /// Reads the reply to the last command of a transaction, and records it.
    async fn read_result(&mut self, request: &Request, watched: Option<Step>) -> Result<(), Closed> {
        let replies = match (request.form, self.client.read(Duration::ZERO).await?) {
            (Form::Command, reply) => vec![reply],
            (Form::Script, Reply::Array(replies)) => replies,
            // The other replies are those to SELECT.
            (Form::Multi, Reply::Array(replies)) => replies.into_iter().skip(1).step_by(2).collect(),
            (Form::Multi, Reply::Null) if watched.is_some() => {
                self.all.history.borrow_mut()[request.index].ending = Ending::Refused;
                return Ok(());
            }
            (_, other) => return Err(self.client.find(Finding::Session, other)),
        };
        let mut steps = Vec::from_iter(watched);
        for (number, wish) in request.wishes.iter().enumerate() {
            let reply = replies.get(number);
            match (reply, reply.and_then(|reply| wish.step(Some(reply)))) {
                (_, Some(step)) => steps.push(step),
                // A command that fails in a transaction does nothing, and the others run.
                (Some(Reply::Error(text)), _) => _ = self.client.on_error(text),
                _ => return Err(self.client.find(Finding::Session, format!("{replies:?}"))),
            }
        }
        let transaction = &mut self.all.history.borrow_mut()[request.index];
        (transaction.steps, transaction.ending) = (steps, Ending::Committed(self.all.tick()));
        Ok(())
    }
}
