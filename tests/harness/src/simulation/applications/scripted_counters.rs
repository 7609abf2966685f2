//! Clients whose script adds a number to a set, a counter and a list. All three must agree whenever a client
//! looks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent};
use super::application::{Application, Verdict};
use crate::client::Reply;

const SCRIPT: &str = "
    if redis.call('SADD', KEYS[1], ARGV[1]) == 1 then
        redis.call('INCR', KEYS[2])
        redis.call('RPUSH', KEYS[3], ARGV[1])
    end
    return {redis.call('SCARD', KEYS[1]), tonumber(redis.call('GET', KEYS[2])), redis.call('LLEN', KEYS[3])}";
const KEYS: [&str; 3] = ["{books}set", "{books}count", "{books}list"];

/// What the clients have added and seen.
#[derive(Default)]
pub struct ScriptedCounters {
    /// Numbers whose addition was acknowledged.
    entered: RefCell<BTreeSet<u64>>,
    newest: Cell<u64>,
    complaints: RefCell<Vec<String>>,
}

impl ScriptedCounters {
    /// Adds one number after the other. Repeats each until it is acknowledged.
    pub async fn run_client(self: Rc<Self>, client: u32, mut caller: Caller, progress: Rc<Progress>) {
        let tag = Application::Scripts.tag();
        let mut sha = None;
        let mut number = None;
        while !progress.stop.get() {
            sleep(Duration::from_millis(caller.rng.u64(..100))).await;
            let entry = *number.get_or_insert_with(|| {
                self.newest.set(self.newest.get() + 1);
                self.newest.get()
            });
            let text = entry.to_string();
            let script = sha.as_deref().map_or(["EVAL", SCRIPT], |sha| ["EVALSHA", sha]);
            let args = [&script[..], &["3"], &KEYS, &[&text]].concat();
            match caller.send(&tag, &args).await {
                Sent::Reply(Reply::Array(counts)) => {
                    if counts.iter().any(|count| *count != counts[0]) {
                        let complaint = format!("client {client} sees {counts:?} after {entry}");
                        self.complaints.borrow_mut().push(complaint);
                    }
                    self.entered.borrow_mut().insert(entry);
                    number = None;
                    progress.count_answer();
                    if sha.is_none()
                        && let Sent::Reply(Reply::Bulk(name)) =
                            caller.send(&tag, &["SCRIPT", "LOAD", SCRIPT]).await
                    {
                        sha = Some(String::from_utf8_lossy(&name).into_owned());
                    }
                }
                // Another node may not know the script yet.
                Sent::Reply(Reply::Error(text)) if text.starts_with("NOSCRIPT") => sha = None,
                Sent::Reply(reply) => progress.unexpected_reply("script", &reply),
                Sent::NotExecuted | Sent::Unknown => {}
            }
        }
        progress.end_client();
    }

    /// Checks that every acknowledged number is in the set and in the list once, and that the counter agrees.
    pub async fn judge(self: Rc<Self>, mut caller: Caller) -> Verdict {
        let tag = Application::Scripts.tag();
        let set = caller.call_until_answered(&tag, &["SMEMBERS", KEYS[0]]).await.array();
        let count = caller.call_until_answered(&tag, &["GET", KEYS[1]]).await;
        let list = caller.call_until_answered(&tag, &["LRANGE", KEYS[2], "0", "-1"]).await.array();
        let numbers = |entries: &[Reply]| -> Vec<u64> {
            entries.iter().map(|entry| entry.text().parse().expect("entries are numbers")).collect()
        };
        let mut complaints = self.complaints.borrow().clone();
        let listed: BTreeSet<u64> = numbers(&list).into_iter().collect();
        let counted = if let Reply::Null = count { 0 } else { count.text().parse().expect("a counter") };
        if listed.len() != list.len()
            || listed != numbers(&set).into_iter().collect()
            || counted != list.len()
        {
            complaints.push(format!(
                "{} entries in the set, {counted} counted, {} in the list, {} different ones",
                set.len(),
                list.len(),
                listed.len()
            ));
        }
        let lost: Vec<u64> = self.entered.borrow().difference(&listed).copied().collect();
        if !lost.is_empty() {
            complaints.push(format!("acknowledged entries are lost: {lost:?}"));
        }
        (complaints, self.entered.borrow().len())
    }
}
