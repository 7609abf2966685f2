//! Clients of one partitioned sorted set, which has several names on several masters. Each command goes
//! through one of them. The members are of three kinds:
//!
//! | members | scores | what clients do with them |
//! |---|---|---|
//! | jobs | below 0 | ZADD adds each once, and ZPOPMIN gives it to one client |
//! | registers | 1 to 999, and from 10,000 on | ZADD, ZINCRBY, ZREM, ZSCORE. The history of each must be that of one register |
//! | fixed members | 1000 to 1999 | nothing. So a reply that lacks one of them is only a part of the result |

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent, is_refusal, now};
use super::super::trace::note;
use super::Verdict;
use crate::client::Reply;
use crate::history::{self, Answer, Call, Deliveries, Outcome, Recorder, value};

/// Number of clients.
pub const CLIENTS: u32 = 3;

/// Number of names of the set.
const NAMES: usize = 4;
const REGISTERS: usize = 10;
/// Number of fixed members.
pub(super) const FIXED: usize = 40;
/// The lowest score of a fixed member.
const FIRST_FIXED: usize = 1000;
/// All fixed members are between these scores, and no other ones.
const FIXED_SCORES: [&str; 2] = ["1000", "1999"];
/// The scores of jobs begin here.
const FIRST_JOB: i64 = -1_000_000;
/// The scores that ZADD gives to registers begin here.
const FIRST_VALUE: u64 = 10_000;

/// What the clients have done and seen.
#[derive(Default)]
pub struct PartitionedSet {
    /// Empty until the set can be used.
    names: RefCell<Vec<Arc<str>>>,
    registers: Recorder,
    newest_value: Cell<u64>,
    jobs: RefCell<Deliveries>,
    newest_job: Cell<u64>,
    /// Number of jobs that are certainly in the set, minus one for each ZPOPMIN that may have taken a job.
    unclaimed_jobs: Cell<u64>,
    complaints: RefCell<Vec<String>>,
}

fn register(number: usize) -> Arc<str> {
    Arc::from(format!("register{number}"))
}

fn fixed_members() -> Vec<String> {
    (0..FIXED).map(|number| format!("fixed{number:02}")).collect()
}

fn texts(reply: &Reply) -> Vec<String> {
    reply.clone().array().iter().map(Reply::text).collect()
}

/// Whether `members` can be the whole set: it has no duplicates, and no fixed member is missing.
fn are_all(members: &[String]) -> bool {
    let different: BTreeSet<&String> = members.iter().collect();
    let fixed = members.iter().filter(|member| member.starts_with("fixed"));
    different.len() == members.len() && fixed.eq(&fixed_members())
}

/// Converts the reply to a command on one member into a register's `Answer`. `None` if the reply does not fit
/// `call`.
fn answer_of(call: &Call, reply: &Reply) -> Option<Answer> {
    match (call, reply) {
        (Call::Get, Reply::Null) => Some(Answer::Value(None)),
        (Call::Get, Reply::Bulk(_)) => Some(Answer::Value(Some(value(reply.text())))),
        (Call::Set(_), Reply::Integer(_)) => Some(Answer::Done),
        (Call::Incr(_), Reply::Bulk(_)) => reply.text().parse().ok().map(Answer::Integer),
        (Call::Del, Reply::Integer(count)) => Some(Answer::Integer(*count)),
        _ => None,
    }
}

impl PartitionedSet {
    /// Makes the set, its names and its fixed members.
    pub async fn create(self: Rc<Self>, mut caller: Caller, progress: Rc<Progress>) {
        for attempt in 0.. {
            if progress.stop.get() {
                break;
            }
            // Each attempt has names of its own, because an earlier one may still be under way.
            let others = (1..NAMES).map(|number| format!("board{number}.{attempt}"));
            let names = std::iter::once(format!("{{board}}{attempt}")).chain(others);
            let names: Vec<Arc<str>> = names.map(Arc::from).collect();
            if Self::is_created(&names, &mut caller).await {
                *self.names.borrow_mut() = names;
                break;
            }
            sleep(Duration::from_millis(200)).await;
        }
        progress.end_client();
    }

    /// Tries to make a set with these names and the fixed members. Returns `false` if any step failed.
    pub(super) async fn is_created(names: &[Arc<str>], caller: &mut Caller) -> bool {
        let first = &names[0];
        for name in names {
            let args = ["HF.ZPARTITION", name, "ALIAS", first];
            let args = if name == first { &args[..2] } else { &args };
            if !matches!(caller.send(name, args).await, Sent::Reply(reply) if reply.is_ok()) {
                return false;
            }
        }
        let score = |number: usize| (FIRST_FIXED + number).to_string();
        let pairs = fixed_members().into_iter().enumerate();
        let pairs: Vec<String> = pairs.flat_map(|(number, member)| [score(number), member]).collect();
        let args = ["ZADD", first].into_iter().chain(pairs.iter().map(String::as_str));
        let added = caller.send(first, &args.collect::<Vec<_>>()).await;
        matches!(added, Sent::Reply(Reply::Integer(_)))
    }

    /// Uses the set until the clients are stopped.
    pub async fn run_client(self: Rc<Self>, number: u32, caller: Caller, progress: Rc<Progress>) {
        let mut client = Client { number, set: self, caller, progress };
        while !client.progress.stop.get() {
            sleep(Duration::from_millis(client.caller.rng.u64(1..40))).await;
            if client.set.names.borrow().is_empty() {
                continue;
            }
            let is_done = match client.caller.rng.u8(..10) {
                0..5 => client.use_register().await,
                5 => client.add_job().await,
                6 => client.take_job().await,
                _ => client.read().await,
            };
            if is_done {
                client.progress.count_answer()
            } else {
                sleep(Duration::from_millis(client.caller.rng.u64(20..200))).await
            }
        }
        client.progress.end_client();
    }

    /// Checks the histories of the registers and of the jobs, and that all parts agree on the ranks now that
    /// nothing changes.
    pub async fn judge(self: Rc<Self>, mut caller: Caller) -> Verdict {
        let (names, mut complaints) = (self.names.borrow().clone(), self.complaints.borrow().clone());
        let (Some(one), Some(other)) = (names.first(), names.last()) else { return (complaints, 0) };
        // A write whose client has timed out can still arrive seconds later. So the count and the ranks are
        // compared only with a list of members that is the same before and after they are read. Each list is
        // also checked against the clients' histories, so only such a late write can explain a difference.
        sleep(Duration::from_secs(1)).await;
        let mut before = self.list_members(one, &mut caller, &mut complaints).await;
        loop {
            let differences = compare_ranks(&before, [one, other], &mut caller).await;
            let after = self.list_members(one, &mut caller, &mut complaints).await;
            if after == before {
                complaints.extend(differences);
                break;
            }
            note(format_args!("a late change has turned {before:?} into {after:?}"));
            before = after;
        }
        for number in 0..REGISTERS {
            let register = register(number);
            let token = self.registers.begin(u32::MAX, &register, Call::Get, now());
            let score = caller.call_until_answered(one, &["ZSCORE", one, &register]).await;
            let answer = answer_of(&Call::Get, &score).expect("a score, or nothing");
            self.registers.answered(token, answer, now());
        }
        let verdict = history::check(&self.registers.history());
        if !verdict.is_linearizable() {
            complaints.push(verdict.to_string());
        }
        (complaints, self.registers.len() + self.jobs.borrow().count())
    }

    /// Returns all members with their scores, in order. Checks the fixed members and the jobs among them, and
    /// records the list as one read of each register.
    async fn list_members(
        &self,
        name: &Arc<str>,
        caller: &mut Caller,
        complaints: &mut Vec<String>,
    ) -> Vec<(String, String)> {
        let begin =
            |register: Arc<str>| (self.registers.begin(u32::MAX, &register, Call::Get, now()), register);
        let reads: Vec<_> = (0..REGISTERS).map(register).map(begin).collect();
        let reply = caller.call_until_answered(name, &["ZRANGE", name, "0", "-1", "WITHSCORES"]).await;
        let scored: Vec<(String, String)> =
            texts(&reply).as_chunks().0.iter().cloned().map(Into::into).collect();
        for (token, register) in reads {
            let score = scored
                .iter()
                .find(|(member, _)| **member == *register)
                .map(|(_, score)| value(score.clone()));
            self.registers.answered(token, Answer::Value(score), now());
        }
        let members: Vec<String> = scored.iter().map(|(member, _)| member.clone()).collect();
        if !are_all(&members) {
            complaints.push(format!("these members are shown: {members:?}"));
        }
        let left = members.iter().filter_map(|member| member.strip_prefix("job")?.parse().ok());
        complaints.extend(self.jobs.borrow().judge(&left.collect::<Vec<u64>>(), &[]));
        scored
    }
}

/// Asks two names of the set for its count and its ranks. Returns each difference from the list `all`.
async fn compare_ranks(
    all: &[(String, String)],
    [one, other]: [&Arc<str>; 2],
    caller: &mut Caller,
) -> Vec<String> {
    let mut differences = Vec::new();
    let count = caller.call_until_answered(other, &["ZCARD", other]).await;
    if count != Reply::Integer(all.len() as i64) {
        differences.push(format!("there are {count} members, and these are shown: {all:?}"));
    }
    for (rank, (member, _)) in all.iter().enumerate() {
        let up = caller.call_until_answered(one, &["ZRANK", one, member]).await;
        let down = caller.call_until_answered(other, &["ZREVRANK", other, member]).await;
        let expected = [rank, all.len() - 1 - rank].map(|rank| Reply::Integer(rank as i64));
        if up != expected[0] || down != expected[1] {
            differences
                .push(format!("{member} is at {rank} of {}, and has the ranks {up} and {down}", all.len()));
        }
    }
    differences
}

struct Client {
    number: u32,
    set: Rc<PartitionedSet>,
    caller: Caller,
    progress: Rc<Progress>,
}

impl Client {
    /// Sends a command for the set, by one of its names.
    async fn send(&mut self, command: &str, arguments: &[&str]) -> Sent {
        let names = self.set.names.borrow().clone();
        let name = &names[self.caller.rng.usize(..names.len())];
        self.caller.send(name, &[&[command, name][..], arguments].concat()).await
    }

    /// The outcome of a command that did not get its usual reply.
    fn outcome_of(&self, sent: Sent) -> Outcome {
        match sent {
            Sent::NotExecuted => Outcome::Failed,
            Sent::Unknown => Outcome::Unknown,
            Sent::Reply(Reply::Error(text)) if is_refusal(&text) => Outcome::Failed,
            Sent::Reply(Reply::Error(text)) if text.starts_with("ERR the outcome is unknown") => {
                Outcome::Unknown
            }
            Sent::Reply(reply) => {
                self.progress.unexpected_reply("set", &reply);
                Outcome::Unknown
            }
        }
    }

    async fn use_register(&mut self) -> bool {
        let register = register(self.caller.rng.usize(..REGISTERS));
        let call = match self.caller.rng.u8(..10) {
            0..4 => Call::Get,
            4..6 => {
                self.set.newest_value.set(self.set.newest_value.get() + 1);
                Call::Set(value((FIRST_VALUE + self.set.newest_value.get()).to_string()))
            }
            6..9 => Call::Incr(1),
            _ => Call::Del,
        };
        let token = self.set.registers.begin(self.number, &register, call.clone(), now());
        let sent = match &call {
            Call::Get => self.send("ZSCORE", &[&register]).await,
            Call::Set(score) => self.send("ZADD", &[score, &register]).await,
            Call::Incr(by) => self.send("ZINCRBY", &[&by.to_string(), &register]).await,
            _ => self.send("ZREM", &[&register]).await,
        };
        let answer = match &sent {
            Sent::Reply(reply) => answer_of(&call, reply),
            Sent::NotExecuted | Sent::Unknown => None,
        };
        let is_answered = answer.is_some();
        let outcome = answer.map_or_else(|| self.outcome_of(sent), Outcome::Answered);
        self.set.registers.end(token, outcome, now());
        is_answered
    }

    async fn add_job(&mut self) -> bool {
        let job = self.set.newest_job.get() + 1;
        self.set.newest_job.set(job);
        let (score, member) = ((FIRST_JOB + job as i64).to_string(), format!("job{job}"));
        let sent = self.send("ZADD", &[&score, &member]).await;
        if matches!(sent, Sent::Reply(Reply::Integer(1))) {
            self.set.jobs.borrow_mut().added(job, true);
            self.set.unclaimed_jobs.set(self.set.unclaimed_jobs.get() + 1);
            return true;
        }
        if self.outcome_of(sent) == Outcome::Unknown {
            self.set.jobs.borrow_mut().added(job, false);
        }
        false
    }

    /// Sends ZPOPMIN if there is an unclaimed job. The popped member must then be a job.
    async fn take_job(&mut self) -> bool {
        let Some(unclaimed) = self.set.unclaimed_jobs.get().checked_sub(1) else { return false };
        self.set.unclaimed_jobs.set(unclaimed);
        let sent = self.send("ZPOPMIN", &[]).await;
        if let Sent::Reply(reply @ Reply::Array(_)) = &sent {
            let job = texts(reply).first().and_then(|member| member.strip_prefix("job")?.parse().ok());
            match job {
                Some(job) => {
                    let mut jobs = self.set.jobs.borrow_mut();
                    jobs.handed_out(job, self.number);
                    jobs.finished(job, now());
                }
                None => self.complain(format!("ZPOPMIN takes {reply}, although a job is there")),
            }
            return true;
        }
        match self.outcome_of(sent) {
            // Nothing was taken.
            Outcome::Failed => self.set.unclaimed_jobs.set(self.set.unclaimed_jobs.get() + 1),
            _ => self.set.jobs.borrow_mut().answer_lost(),
        }
        false
    }

    /// Sends a read whose result depends on all parts, and checks the result.
    async fn read(&mut self) -> bool {
        let (fixed, [low, high]) = (fixed_members(), FIXED_SCORES);
        let (kind, number) = (self.caller.rng.u8(..5), self.caller.rng.usize(..FIXED));
        let args: &[&str] = match kind {
            0 => &["ZCARD"],
            1 => &["ZCOUNT", low, high],
            2 => &["ZREVRANK", &fixed[number]],
            3 => &["ZRANGE", low, high, "BYSCORE"],
            _ => &["ZRANGE", "0", "-1"],
        };
        let sent = self.send(args[0], &args[1..]).await;
        let is_right = match (&sent, kind) {
            (Sent::Reply(Reply::Integer(count)), 0) => Some(*count >= FIXED as i64),
            (Sent::Reply(Reply::Integer(count)), 1) => Some(*count == FIXED as i64),
            (Sent::Reply(Reply::Integer(rank)), 2) => {
                // Registers may come after the last fixed member.
                let after = (FIXED - 1 - number) as i64;
                Some((after..=after + REGISTERS as i64).contains(rank))
            }
            (Sent::Reply(reply @ Reply::Array(_)), 3) => Some(texts(reply) == fixed),
            (Sent::Reply(reply @ Reply::Array(_)), _) => Some(are_all(&texts(reply))),
            _ => None,
        };
        match is_right {
            Some(true) => {}
            Some(false) => self.complain(format!("{args:?} shows {sent:?}")),
            // An error that no client should get is counted.
            None => drop(self.outcome_of(sent)),
        }
        is_right.is_some()
    }

    fn complain(&self, text: String) {
        self.set.complaints.borrow_mut().push(text);
    }
}
