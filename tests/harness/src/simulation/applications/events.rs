//! Events in a stream that a group of consumers reads. Each event goes to one consumer, which acknowledges
//! it, or leaves it for another one to take over.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent, now};
use super::application::{Application, Verdict};
use crate::client::Reply;
use crate::history::Deliveries;

const STREAM: &str = "{events}stream";

/// What the producer and the consumers have seen.
#[derive(Default)]
pub struct Events {
    deliveries: RefCell<Deliveries>,
    acknowledged: RefCell<BTreeSet<u64>>,
    newest: Cell<u64>,
}

/// The ID and the number of each entry.
fn entries(reply: &Reply) -> Vec<(String, u64)> {
    let Reply::Array(entries) = reply else { return Vec::new() };
    let entry = |entry: &Reply| {
        let [id, fields] = <[Reply; 2]>::try_from(entry.clone().array()).expect("an ID and fields");
        (id.text(), fields.array()[1].text().parse().expect("events are numbers"))
    };
    entries.iter().map(entry).collect()
}

/// An entry's ID, in a form that can be compared.
fn place(id: &str) -> (u64, u64) {
    let (ms, number) = id.split_once('-').expect("an ID has two parts");
    (ms.parse().expect("a time"), number.parse().expect("a number"))
}

impl Events {
    /// Adds events until the clients are stopped.
    pub async fn produce(self: Rc<Self>, mut caller: Caller, progress: Rc<Progress>) {
        let tag = Application::Events.tag();
        while !progress.stop.get() {
            sleep(Duration::from_millis(caller.rng.u64(..120))).await;
            self.newest.set(self.newest.get() + 1);
            let event = self.newest.get();
            match caller.send(&tag, &["XADD", STREAM, "*", "n", &event.to_string()]).await {
                Sent::Reply(Reply::Bulk(_)) => {
                    self.deliveries.borrow_mut().added(event, true);
                    self.acknowledged.borrow_mut().insert(event);
                    progress.count_answer();
                }
                Sent::Reply(reply) => progress.unexpected_reply("producer", &reply),
                Sent::Unknown => self.deliveries.borrow_mut().added(event, false),
                Sent::NotExecuted => {}
            }
        }
        progress.end_client();
    }

    /// Reads new events, takes over events that other consumers have left unfinished, and acknowledges most.
    pub async fn consume(self: Rc<Self>, consumer: u32, mut caller: Caller, progress: Rc<Progress>) {
        let (tag, name) = (Application::Events.tag(), format!("c{consumer}"));
        let mut has_group = false;
        while !progress.stop.get() {
            if !has_group {
                let reply = caller.send(&tag, &["XGROUP", "CREATE", STREAM, "g", "0", "MKSTREAM"]).await;
                has_group =
                    matches!(&reply, Sent::Reply(reply) if reply.is_ok() || reply.is_error_code("BUSYGROUP"));
                sleep(Duration::from_millis(50)).await;
                continue;
            }
            let asked = now();
            let takes_over = caller.rng.u8(..5) == 0;
            let args: &[&str] = if takes_over {
                &["XAUTOCLAIM", STREAM, "g", &name, "200", "0", "COUNT", "3"]
            } else {
                &["XREADGROUP", "GROUP", "g", &name, "COUNT", "2", "BLOCK", "300", "STREAMS", STREAM, ">"]
            };
            let got = match caller.send(&tag, args).await {
                Sent::Reply(Reply::Null) => Vec::new(),
                Sent::Reply(Reply::Array(reply)) if takes_over => entries(&reply[1]),
                Sent::Reply(Reply::Array(reply)) => entries(&reply[0].clone().array()[1]),
                Sent::Reply(reply) => {
                    progress.unexpected_reply("consumer", &reply);
                    sleep(Duration::from_millis(50)).await;
                    continue;
                }
                Sent::NotExecuted | Sent::Unknown => {
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            progress.count_answer();
            for (_, event) in &got {
                let mut deliveries = self.deliveries.borrow_mut();
                if takes_over {
                    deliveries.reassigned(*event, consumer, asked)
                } else {
                    deliveries.handed_out(*event, consumer)
                }
            }
            for (id, event) in got {
                if caller.rng.u8(..5) > 0 {
                    self.acknowledge(&tag, (&id, event), &mut caller, &progress).await;
                }
            }
        }
        progress.end_client();
    }

    async fn acknowledge(
        &self,
        tag: &Arc<str>,
        (id, event): (&str, u64),
        caller: &mut Caller,
        progress: &Progress,
    ) {
        match caller.send(tag, &["XACK", STREAM, "g", id]).await {
            Sent::Reply(Reply::Integer(1)) => self.deliveries.borrow_mut().finished(event, now()),
            Sent::Reply(Reply::Integer(0)) => {
                let mut deliveries = self.deliveries.borrow_mut();
                // Another consumer may have claimed and acknowledged the event, and may still be waiting for
                // its reply.
                deliveries.finished_without_answer(event);
            }
            Sent::Reply(reply) => progress.unexpected_reply("consumer", &reply),
            Sent::Unknown => self.deliveries.borrow_mut().finished_without_answer(event),
            Sent::NotExecuted => {}
        }
    }

    /// Checks that every event is in the stream, and is acknowledged, pending or not read yet.
    pub async fn judge(self: Rc<Self>, mut caller: Caller) -> Verdict {
        let tag = Application::Events.tag();
        let all = entries(&caller.call_until_answered(&tag, &["XRANGE", STREAM, "-", "+"]).await);
        let pending = match caller.send(&tag, &["XPENDING", STREAM, "g", "-", "+", "1000000"]).await {
            Sent::Reply(Reply::Array(pending)) => pending,
            // No consumer has created the group so far.
            _ => Vec::new(),
        };
        let groups = caller.call_until_answered(&tag, &["XINFO", "GROUPS", STREAM]).await.array();
        let group: Vec<Reply> = groups.first().map_or(Vec::new(), |group| group.clone().array());
        let last = group.chunks(2).find(|pair| pair[0].text() == "last-delivered-id");
        let last = last.map_or((0, 0), |pair| place(&pair[1].text()));
        let by_id: BTreeMap<&str, u64> = all.iter().map(|(id, event)| (id.as_str(), *event)).collect();
        let waiting: Vec<u64> =
            all.iter().filter(|(id, _)| place(id) > last).map(|(_, event)| *event).collect();
        let unfinished: Vec<u64> = pending
            .into_iter()
            .filter_map(|entry| by_id.get(entry.array()[0].text().as_str()).copied())
            .collect();
        let deliveries = self.deliveries.borrow();
        let mut complaints = deliveries.judge(&waiting, &unfinished);
        let there: BTreeSet<u64> = by_id.into_values().collect();
        let lost: Vec<u64> = self.acknowledged.borrow().difference(&there).copied().collect();
        if !lost.is_empty() || there.len() != all.len() {
            complaints.push(format!(
                "{} entries, {} different ones, missing: {lost:?}",
                all.len(),
                there.len()
            ));
        }
        let unreal: Vec<u64> =
            deliveries.handed_out_elements().filter(|event| !there.contains(event)).collect();
        if !unreal.is_empty() {
            complaints.push(format!("handed out, and not in the stream: {unreal:?}"));
        }
        (complaints, deliveries.count())
    }
}
