//! Consumers that take jobs with BRPOP: from a list of `at-least-once-keys`, and from a plain one.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use super::super::findings::Finding;
use super::plain_client::{Clients, PlainClient, Trouble};
use crate::client::{Reply, encode};

/// The database of both lists.
pub(super) const DATABASE: usize = 10;
/// The list that every member has as `at-least-once-keys`.
const GUARDED: &str = "guarded";
/// Both lists.
pub(super) const LISTS: [&str; 2] = [GUARDED, "plain"];

/// What the producer and the consumers have seen. A job is its list and a number.
#[derive(Default)]
pub(super) struct Consumers {
    sent: RefCell<u64>,
    acknowledged: RefCell<BTreeSet<String>>,
    /// The jobs that each connection got, by its name.
    received: RefCell<BTreeMap<String, Vec<String>>>,
}

impl Consumers {
    /// Adds jobs to both lists until the run is over.
    pub(super) async fn produce(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            while client.goes_on() {
                let (list, number) =
                    (LISTS[usize::from(client.rng.u8(..4) == 0)], self.sent.replace_with(|sent| *sent + 1));
                let job = format!("{list}{number}");
                let Ok(Reply::Integer(_)) = client.call(&["LPUSH", list, &job]).await else { break };
                self.acknowledged.borrow_mut().insert(job);
                client.pause().await;
            }
        }
    }

    /// Takes jobs until the run is over.
    pub(super) async fn consume(self: Rc<Self>, mut client: PlainClient) {
        while client.connect().await {
            self.received.borrow_mut().insert(client.name.clone(), Vec::new());
            while client.send(&encode(&["BRPOP", LISTS[0], LISTS[1], "1"])).await.is_ok() {
                if client.all.trouble == Trouble::Faults && client.rng.u8(..50) == 0 {
                    // The consumer dies before it reads the reply.
                    tokio::time::sleep(Duration::from_millis(500)).await;
                    break;
                }
                match client.read(Duration::from_secs(1)).await {
                    Ok(Reply::Array(reply)) => self
                        .received
                        .borrow_mut()
                        .entry(client.name.clone())
                        .or_default()
                        .push(reply[1].text()),
                    Ok(_) => {}
                    Err(_) => break,
                }
                if !client.goes_on() {
                    // This confirms the last job.
                    client.call(&["PING"]).await.ok();
                    break;
                }
            }
        }
    }

    /// Judges the lists at the end, when nothing is in flight. Returns the number of jobs that consumers got.
    pub(super) fn judge(
        &self,
        lists: &BTreeMap<String, Vec<String>>,
        clients: &Clients,
    ) -> Result<u64, String> {
        let (received, mut found) = (self.received.borrow(), BTreeSet::new());
        // A closed connection may repeat its guarded jobs, and lose one plain job. Nothing else may do
        // either.
        let closed = Vec::from_iter(received.iter().filter(|(name, _)| clients.may_lack_a_reply(name)));
        let may_repeat = |job: &String| {
            job.starts_with(GUARDED)
                && (clients.trouble == Trouble::Faults || closed.iter().any(|(_, jobs)| jobs.contains(job)))
        };
        for job in received.values().chain(lists.values()).flatten() {
            if !found.insert(job) && !may_repeat(job) {
                return Err(format!("{}: {job} is delivered twice", Finding::Jobs));
            }
        }
        let acknowledged = self.acknowledged.borrow();
        let lost = Vec::from_iter(acknowledged.iter().filter(|job| !found.contains(job)));
        if lost.len() > closed.len() || lost.iter().any(|job| job.starts_with(GUARDED)) {
            return Err(format!("{}: {lost:?} are lost", Finding::Jobs));
        }
        Ok(received.values().map(|jobs| jobs.len() as u64).sum())
    }
}
