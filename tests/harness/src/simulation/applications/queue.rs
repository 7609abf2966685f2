//! Workers that wait for jobs. Most jobs are moved to a list of the worker (BLMOVE) until they are finished,
//! so that a lost answer does not lose a job. Some are taken off their list at once (BLPOP).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent, now};
use super::application::{Application, Verdict};
use crate::client::Reply;
use crate::history::Deliveries;

/// Number of workers. All of them use both lists.
pub const WORKERS: u32 = 2;

const JOBS: &str = "{queue}jobs";
const TAKEN_AT_ONCE: &str = "{queue}at-once";
/// How long a worker waits for a job, in seconds.
const WAITS: &str = "0.3";

/// What the producer and the workers have seen.
#[derive(Default)]
pub struct Queue {
    jobs: RefCell<Deliveries>,
    taken_at_once: RefCell<Deliveries>,
    newest: Cell<u64>,
}

/// The list of the jobs that a worker is working on.
fn worker_list(worker: u32) -> String {
    format!("{{queue}}worker_list{worker}")
}

fn number(reply: &Reply) -> u64 {
    reply.text().parse().expect("jobs are numbers")
}

fn numbers(reply: Reply) -> Vec<u64> {
    reply.array().iter().map(number).collect()
}

impl Queue {
    /// Adds jobs until the clients are stopped.
    pub async fn produce(self: Rc<Self>, mut caller: Caller, progress: Rc<Progress>) {
        let tag = Application::Queue.tag();
        while !progress.stop.get() {
            sleep(Duration::from_millis(caller.rng.u64(..150))).await;
            self.newest.set(self.newest.get() + 1);
            let job = self.newest.get();
            let (list, deliveries) = match caller.rng.u8(..3) {
                0 => (TAKEN_AT_ONCE, &self.taken_at_once),
                _ => (JOBS, &self.jobs),
            };
            match caller.send(&tag, &["RPUSH", list, &job.to_string()]).await {
                Sent::Reply(Reply::Integer(_)) => {
                    deliveries.borrow_mut().added(job, true);
                    progress.count_answer();
                }
                Sent::Reply(Reply::Error(text)) => progress.unexpected("producer", &text),
                Sent::Unknown => deliveries.borrow_mut().added(job, false),
                Sent::Reply(_) | Sent::NotExecuted => {}
            }
        }
        progress.end_client();
    }

    /// Waits for jobs and finishes them, until the clients are stopped.
    pub async fn work(self: Rc<Self>, worker: u32, mut caller: Caller, progress: Rc<Progress>) {
        let (tag, worker_list) = (Application::Queue.tag(), worker_list(worker));
        // The worker's unfinished jobs, and whether it has reported each as finished already.
        let mut mine: BTreeMap<u64, bool> = BTreeMap::new();
        let mut reads_worker_list = false;
        while !progress.stop.get() {
            if reads_worker_list {
                let Sent::Reply(Reply::Array(left)) =
                    caller.send(&tag, &["LRANGE", &worker_list, "0", "-1"]).await
                else {
                    sleep(Duration::from_millis(100)).await;
                    continue;
                };
                reads_worker_list = false;
                for job in left.iter().map(number).filter(|job| !mine.contains_key(job)).collect::<Vec<_>>() {
                    self.jobs.borrow_mut().handed_out(job, worker);
                    mine.insert(job, false);
                }
            }
            if let Some((&job, _)) = mine.iter().next()
                && (mine.len() > 3 || caller.rng.u8(..4) > 0)
            {
                self.finish(&tag, (&worker_list, job), &mut mine, &mut caller, &progress).await;
                continue;
            }
            if caller.rng.u8(..3) == 0 {
                self.take_at_once(&tag, worker, &mut caller, &progress).await;
                continue;
            }
            match caller.send(&tag, &["BLMOVE", JOBS, &worker_list, "LEFT", "RIGHT", WAITS]).await {
                Sent::Reply(job @ Reply::Bulk(_)) => {
                    self.jobs.borrow_mut().handed_out(number(&job), worker);
                    mine.insert(number(&job), false);
                    progress.count_answer();
                }
                Sent::Reply(Reply::Null) => {}
                Sent::Unknown => reads_worker_list = true,
                Sent::Reply(reply) => {
                    progress.unexpected_reply("worker", &reply);
                    sleep(Duration::from_millis(50)).await;
                }
                Sent::NotExecuted => sleep(Duration::from_millis(100)).await,
            }
        }
        progress.end_client();
    }

    async fn finish(
        &self,
        tag: &Arc<str>,
        (worker_list, job): (&str, u64),
        mine: &mut BTreeMap<u64, bool>,
        caller: &mut Caller,
        progress: &Progress,
    ) {
        let was_reported = mine[&job];
        // A job that was handed out must stay in the worker's list until the worker removes it, also after a
        // failover.
        if !was_reported && caller.rng.bool() {
            match caller.send(tag, &["LPOS", worker_list, &job.to_string()]).await {
                Sent::Reply(Reply::Integer(_)) => {}
                Sent::Reply(Reply::Null) => {
                    let complaint = format!("{job} was handed out, and is not on {worker_list}");
                    self.jobs.borrow_mut().complain(complaint);
                    mine.remove(&job);
                    return;
                }
                _ => return sleep(Duration::from_millis(100)).await,
            }
        }
        match caller.send(tag, &["LREM", worker_list, "1", &job.to_string()]).await {
            Sent::Reply(Reply::Integer(count)) => {
                if count == 0 && !was_reported {
                    let complaint = format!("{job} was handed out, and is gone from {worker_list}");
                    self.jobs.borrow_mut().complain(complaint);
                }
                self.jobs.borrow_mut().finished(job, now());
                mine.remove(&job);
                progress.count_answer();
            }
            Sent::Unknown => {
                self.jobs.borrow_mut().finished_without_answer(job);
                mine.insert(job, true);
            }
            Sent::Reply(reply) => {
                progress.unexpected_reply("worker", &reply);
                sleep(Duration::from_millis(50)).await;
            }
            Sent::NotExecuted => sleep(Duration::from_millis(100)).await,
        }
    }

    async fn take_at_once(&self, tag: &Arc<str>, worker: u32, caller: &mut Caller, progress: &Progress) {
        match caller.send(tag, &["BLPOP", TAKEN_AT_ONCE, WAITS]).await {
            Sent::Reply(Reply::Array(reply)) => {
                let job = number(&reply[1]);
                let mut deliveries = self.taken_at_once.borrow_mut();
                deliveries.handed_out(job, worker);
                deliveries.finished(job, now());
                progress.count_answer();
            }
            Sent::Reply(Reply::Null) => {}
            Sent::Unknown => self.taken_at_once.borrow_mut().answer_lost(),
            Sent::Reply(reply) => {
                progress.unexpected_reply("worker", &reply);
                sleep(Duration::from_millis(50)).await;
            }
            Sent::NotExecuted => sleep(Duration::from_millis(100)).await,
        }
    }

    /// Checks that every job is where it should be, and that a blocked client is still served.
    pub async fn judge(self: Rc<Self>, mut caller: Caller) -> Verdict {
        let tag = Application::Queue.tag();
        let mut left = Vec::new();
        let worker_lists = (0..WORKERS).map(worker_list);
        for list in [JOBS.to_owned(), TAKEN_AT_ONCE.to_owned()].into_iter().chain(worker_lists) {
            left.push(numbers(caller.call_until_answered(&tag, &["LRANGE", &list, "0", "-1"]).await));
        }
        let mut complaints = self.jobs.borrow().judge(&left[0], &left[2..].concat());
        complaints.extend(self.taken_at_once.borrow().judge(&left[1], &[]));
        let mut other = Caller::new(caller.addresses(), super::TIMEOUT, caller.rng.fork());
        let push = async {
            sleep(Duration::from_millis(100)).await;
            other.call_until_answered(&tag, &["RPUSH", "{queue}last", "1"]).await
        };
        let (popped, _) =
            tokio::join!(caller.call_until_answered(&tag, &["BLPOP", "{queue}last", "2"]), push);
        if !matches!(popped, Reply::Array(_)) {
            complaints.push(format!("a client that waits for an element gets {popped}"));
        }
        (complaints, self.jobs.borrow().count() + self.taken_at_once.borrow().count())
    }
}
