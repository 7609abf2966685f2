//! A queue of jobs, from which workers take with BLMOVE. Each connection of a worker moves its jobs to a list
//! of its own, so the lists at the end show what each request has done.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::findings::Finding;
use super::plain_client::{Clients, Closed, PlainClient, Trouble};
use crate::client::{Reply, encode};

/// The database of all these lists.
pub(super) const DATABASE: usize = 9;
/// The list of the jobs that wait.
const QUEUE: &str = "jobs";
/// A list that never has an element.
const EMPTY: &str = "no-jobs";
/// The timeout of BLMOVE. Several handovers fit into it.
const BLOCKED: Duration = Duration::from_secs(3);
/// BLMOVE may end this much before its timeout, because the members' clocks drift.
const EARLY: Duration = Duration::from_millis(250);
/// Without faults it may end this much later, because of that drift and of a handover that is under way.
const LATE: Duration = Duration::from_millis(1500);
/// The longest pause between two jobs. Workers are blocked most of the time.
const JOB_PAUSE_MS: u64 = 150;

/// What the producer and the workers have seen.
#[derive(Default)]
pub(super) struct Jobs {
    /// Every job that was sent, and whether it was acknowledged.
    sent: RefCell<BTreeMap<String, bool>>,
    /// The jobs that each connection got, by the name of its list.
    taken: RefCell<BTreeMap<String, Vec<String>>>,
}

impl Jobs {
    /// Adds jobs until the run is over.
    pub(super) async fn produce(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            while client.goes_on() {
                let job = format!("job{}", self.sent.borrow().len());
                self.sent.borrow_mut().insert(job.clone(), false);
                let Ok(Reply::Integer(_)) = client.call(&["RPUSH", QUEUE, &job]).await else { break };
                self.sent.borrow_mut().insert(job, true);
                sleep(Duration::from_millis(client.rng.u64(..JOB_PAUSE_MS))).await;
            }
        }
    }

    /// Takes jobs until the run is over. A worker that `is_idle` waits for a list that stays empty.
    pub(super) async fn work(self: Rc<Self>, mut client: PlainClient, is_idle: bool) {
        let source = if is_idle { EMPTY } else { QUEUE };
        while client.connect().await {
            self.taken.borrow_mut().insert(client.name.clone(), Vec::new());
            while client.goes_on() && self.take(&mut client, source).await.is_ok() {}
        }
    }

    async fn take(&self, client: &mut PlainClient, source: &str) -> Result<(), Closed> {
        let timeout = BLOCKED.as_secs().to_string();
        client.send(&encode(&["BLMOVE", source, &client.name, "LEFT", "RIGHT", &timeout])).await?;
        let sent = Instant::now();
        let reply = client.read(BLOCKED).await?;
        let waited = sent.elapsed();
        let is_late = waited > BLOCKED + LATE && client.all.trouble == Trouble::Handovers;
        match reply {
            Reply::Bulk(_) => {
                self.taken.borrow_mut().entry(client.name.clone()).or_default().push(reply.text())
            }
            Reply::Null if waited + EARLY >= BLOCKED && !is_late => {}
            other => return Err(client.find(Finding::Session, format!("BLMOVE: {other} after {waited:?}"))),
        }
        Ok(())
    }

    /// The lists that [`Self::judge`] needs.
    pub(super) fn lists(&self) -> Vec<String> {
        self.taken.borrow().keys().cloned().chain([QUEUE.to_owned()]).collect()
    }

    /// Judges the lists at the end. Returns the number of jobs that workers got.
    pub(super) fn judge(
        &self,
        lists: &BTreeMap<String, Vec<String>>,
        clients: &Clients,
    ) -> Result<u64, String> {
        let mut found = BTreeSet::new();
        if let Some(job) = lists.values().flatten().find(|job| !found.insert(*job)) {
            return Err(format!("{}: {job} is there twice", Finding::RanTwice));
        }
        for (job, is_acknowledged) in self.sent.borrow().iter() {
            match (is_acknowledged, found.contains(job)) {
                (true, false) => return Err(format!("{}: {job} is lost", Finding::Jobs)),
                (false, true) if !clients.trouble.has_unknown_outcomes() => {
                    return Err(format!("{}: RPUSH of {job}", Finding::Unanswered));
                }
                _ => {}
            }
        }
        for (worker, got) in self.taken.borrow().iter() {
            let moved = &lists[worker];
            let finding = match moved.strip_prefix(&got[..]) {
                Some([]) => continue,
                // Only the last request of a connection can be without an answer.
                Some([_]) if clients.may_lack_a_reply(worker) => continue,
                Some([_]) => Finding::Unanswered,
                _ if moved.len() > got.len() => Finding::RanTwice,
                _ => Finding::Jobs,
            };
            return Err(format!("{finding}: {worker} got {got:?}, and its list has {moved:?}"));
        }
        Ok(self.taken.borrow().values().map(|got| got.len() as u64).sum())
    }
}
