//! A client that uses every kind of command talks to a replica set during random faults. Afterwards a lone
//! node gets the same requests, and must send the same replies and messages. If the connection was lost, the
//! data must match the result of running some of the unanswered requests, in their order. Then nothing that a
//! client can read may change in a rollback, a handover or a restart.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use holdfast_test_support::frame::encode;
use holdfast_test_support::reply::Reply;
use tokio::time::sleep;

use super::super::checkers::WHOLE_AFTER;
use super::super::connection::Connection;
use super::super::faults::{Fault, Planned, plan};
use super::super::findings::Finding;
use super::super::layout::NODES;
use super::super::nodes::NodeHost;
use super::super::run::Simulation;
use super::super::trace::note;
use super::contents::difference;
use crate::differential::conversation::{Conversation, Phrase};
use crate::differential::step::Args;

const ROUNDS: usize = 3;
/// The most phrases that are sent before their replies are read.
const PIPELINE_MAX: usize = 6;
/// The client gives a silent connection up after this time. A round's faults are over by then.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Time for requests of a lost connection that are still under way.
const LATE_REQUESTS: Duration = Duration::from_secs(2);
/// Time in which the lone node runs a request, also one that blocks.
const LONE_REQUEST: Duration = Duration::from_millis(150);
const EVENTS: [&str; 2] = ["notify-keyspace-events", "EA"];

/// A client's phrases, and the replies to those that the server has answered in full.
#[derive(Default)]
struct Transcript {
    phrases: RefCell<Vec<Phrase>>,
    answers: RefCell<Vec<Vec<Reply>>>,
    must_end: Cell<bool>,
    has_ended: Cell<bool>,
}

async fn read_phrase(connection: &mut Connection) -> io::Result<Vec<Reply>> {
    let mut sent = Vec::new();
    while !sent.last().is_some_and(Phrase::ends_with) {
        sent.push(connection.read_frame_within(TIMEOUT).await?.into());
    }
    Ok(sent)
}

async fn exchange(connection: &mut Connection, requests: &[Args]) -> io::Result<Vec<Reply>> {
    connection.send(&Vec::from_iter(requests.iter().flat_map(|args| encode(args)))).await?;
    read_phrase(connection).await
}

fn words(text: &str) -> Args {
    text.split(' ').map(Into::into).collect()
}

impl Transcript {
    async fn talk(&self, address: SocketAddr, seed: u64) -> io::Result<()> {
        let (mut conversation, mut rng) = (Conversation::new(seed, None), fastrand::Rng::with_seed(!seed));
        let (mut connection, mut phrases) =
            (Connection::open(address, TIMEOUT).await?, vec![conversation.opening()]);
        while !self.must_end.get() {
            self.phrases.borrow_mut().extend(phrases.clone());
            for piece in conversation.cut(&phrases) {
                connection.send(&piece).await?;
                sleep(Duration::from_millis(rng.u64(..8))).await;
            }
            for _ in &phrases {
                let answer = read_phrase(&mut connection).await?;
                self.answers.borrow_mut().push(answer);
            }
            phrases = (0..rng.usize(1..=PIPELINE_MAX)).map(|_| conversation.phrase()).collect();
        }
        Ok(())
    }

    /// Sends the answered phrases to the lone node, and compares. Returns the connection.
    async fn replay(&self, lone: SocketAddr, is_master_new: bool) -> Result<Connection, String> {
        let mut connection = Connection::open(lone, TIMEOUT).await.map_err(|error| error.to_string())?;
        let (phrases, answers) = (self.phrases.borrow().clone(), self.answers.borrow().clone());
        for (phrase, ours) in phrases.iter().zip(answers) {
            // A handover makes EXEC fail if keys are watched. It then does what DISCARD does.
            let is_aborted = is_master_new
                && phrase.requests[0][0].eq_ignore_ascii_case(b"watch")
                && ours.iter().rev().filter(|it| !matches!(it, Reply::Push(_))).nth(1).is_some_and(is_null);
            let discard = |args: &Args| {
                if is_aborted && *args == words("EXEC") { words("DISCARD") } else { args.clone() }
            };
            let requests = Vec::from_iter(phrase.requests.iter().map(discard));
            let theirs =
                exchange(&mut connection, &requests).await.map_err(|error| format!("{phrase}: {error}"))?;
            if !is_aborted && !phrase.is_alike(&ours, &[&theirs]) {
                return Err(format!("{}: {phrase}\n  {ours:?}\n  {theirs:?}", Finding::UnlikeLoneNode));
            }
        }
        Ok(connection)
    }
}

fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}

impl Simulation {
    /// See the module's comment.
    pub(super) fn converse_under_faults(&mut self) -> Result<String, String> {
        let lone = NodeHost::new(NODES, NODES, &[]);
        lone.add_option("cluster-enabled", "no");
        for node in self.nodes.iter().chain([&lone]) {
            node.add_option(EVENTS[0], EVENTS[1]);
        }
        self.start_host(&lone);
        for node in 0..self.nodes.len() {
            self.ask(node, &format!("CONFIG SET {}", EVENTS.join(" ")))?;
        }
        let mut answered = 0;
        for _ in 0..ROUNDS {
            let (transcript, master) = (Rc::new(Transcript::default()), self.master_and_replicas()?.0);
            let epoch = |this: &Self| this.nodes[master].store().map(|store| store.log().epoch());
            let (first_epoch, round) = (epoch(self), self.plan_without_errors());
            let (talker, seed) = (transcript.clone(), self.rng.u64(..));
            let address = self.service_addresses()[self.rng.usize(..self.nodes.len())];
            self.start_client(0, async move {
                note(format_args!("the conversation has ended: {:?}", talker.talk(address, seed).await));
                talker.has_ended.set(true);
            });
            self.run_until(WHOLE_AFTER, |_| {
                transcript.answers.borrow().len() > 20 || transcript.has_ended.get()
            });
            note(format_args!("ROUND {round:?}"));
            self.run_fault_round(&round)?;
            self.check_available()?;
            transcript.must_end.set(true);
            self.run_until(WHOLE_AFTER, |_| transcript.has_ended.get());
            self.run_for(LATE_REQUESTS);
            answered += transcript.answers.borrow().len();
            self.compare_with_lone_node(transcript, lone.address(), epoch(self) != first_epoch)?;
            self.check_nothing_is_forgotten()?;
        }
        self.check_digests()?;
        Ok(format!("{answered} phrases were answered"))
    }

    /// A round of faults in which no request is refused, no key expires, and no other client writes.
    fn plan_without_errors(&mut self) -> Vec<Planned> {
        let shards = self.shards();
        let is_left_out = |it: &Planned| {
            matches!(
                it.fault,
                Fault::SyncError(_) | Fault::DiskFull(_) | Fault::ClockJump(..) | Fault::GrayFailing(..)
            )
        };
        let mut rounds = std::iter::repeat_with(|| plan(&mut self.rng, self.layout, &shards, None));
        rounds.find(|round| !round.iter().any(is_left_out)).expect("there is no last one")
    }

    fn compare_with_lone_node(
        &mut self,
        transcript: Rc<Transcript>,
        lone: SocketAddr,
        is_master_new: bool,
    ) -> Result<(), String> {
        let (ours, replayed) = (self.contents(self.service_addresses()[0], false)?, transcript.clone());
        let replay = async move { replayed.replay(lone, is_master_new).await };
        let mut connection =
            self.run_as_operator(WHOLE_AFTER, replay).ok_or("the lone node does not answer")??;
        let unanswered = transcript.phrases.take().split_off(transcript.answers.borrow().len());
        let mut requests = unanswered.iter().flat_map(|phrase| phrase.requests.clone());
        let Some(first) = difference(&ours, &self.contents(lone, false)?) else { return Ok(()) };
        loop {
            let Some(request) = requests.next() else {
                let rest = Vec::from_iter(unanswered.iter().map(Phrase::to_string));
                return Err(format!("{}: {first}\n  unanswered: {rest:?}", Finding::UnlikeLoneNode));
            };
            let send = async move {
                connection.send(&encode(&request)).await.expect("the lone node reads");
                sleep(LONE_REQUEST).await;
                connection
            };
            connection = self.run_as_operator(WHOLE_AFTER, send).ok_or("the lone node does not read")?;
            if ours == self.contents(lone, false)? {
                return Ok(());
            }
        }
    }

    fn check_nothing_is_forgotten(&mut self) -> Result<(), String> {
        let address = self.service_addresses()[0];
        let before = self.contents(address, true)?;
        let what = match self.rng.u8(..3) {
            0 => self.roll_back(address).map(|()| "a rollback")?,
            1 => self.hand_over_to_a_replica().map(|()| "a handover")?,
            _ => {
                let master = self.master_and_replicas()?.0;
                if self.rng.bool() {
                    note(format_args!("BGSAVE: {:?}", self.ask(master, "BGSAVE")));
                    self.run_for_a_moment(0..500);
                }
                (0..self.nodes.len()).for_each(|node| self.kill(node));
                (0..self.nodes.len()).for_each(|node| self.restart(node));
                self.check_available().map(|()| "a restart")?
            }
        };
        match difference(&before, &self.contents(address, true)?) {
            Some(difference) => Err(format!("{} in {what}: {difference}", Finding::Forgotten)),
            None => Ok(()),
        }
    }

    /// Runs a transaction of random commands whose last one makes the node roll it back.
    fn roll_back(&mut self, address: SocketAddr) -> Result<(), String> {
        let mut conversation = Conversation::new(self.rng.u64(..), None);
        let writes = (0..20).map(|_| conversation.command(false));
        let last =
            ["SET t0 changed", "FLUSHALL", "FUNCTION FLUSH", "MIGRATE nowhere 1 t0 0 1", "EXEC"].map(words);
        let phrase = Phrase::plain([words("MULTI")].into_iter().chain(writes).chain(last));
        let run =
            async move { exchange(&mut Connection::open(address, TIMEOUT).await?, &phrase.requests).await };
        let replies =
            self.run_as_operator(WHOLE_AFTER, run).ok_or("no reply")?.map_err(|it| it.to_string())?;
        match &replies[replies.len() - 2] {
            Reply::Error(text) if text.starts_with("EXECABORT") => Ok(()),
            other => Err(format!("the transaction was not rolled back: {other:?}")),
        }
    }
}
