//! Clients that take turns with a lock. Sometimes one continues to write after it has lost the lock.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent, now};
use super::application::{Application, Verdict};
use crate::client::Reply;
use crate::history::{FencedWrite, FencingTokens};

const LOCK: &str = "{locks}lock";
/// A lock that is not released ends after this time.
pub const LOCK_MS: u64 = 400;
const WRITTEN: &str = "{locks}written";

/// What the clients have seen.
#[derive(Default)]
pub struct Locks(RefCell<FencingTokens>);

impl Locks {
    /// Takes the lock, writes under its token, and mostly releases it.
    pub async fn use_lock(self: Rc<Self>, client: u32, mut caller: Caller, progress: Rc<Progress>) {
        let tag = Application::Locks.tag();
        let mut turn = 0;
        while !progress.stop.get() {
            let (owner, asked) = (format!("{client}.{turn}"), now());
            match caller.send(&tag, &["HF.LOCK", LOCK, &owner, "PX", &LOCK_MS.to_string()]).await {
                Sent::Reply(Reply::Integer(token)) => {
                    self.0.borrow_mut().granted(&owner, token, asked, now());
                    progress.count_answer();
                    self.write(token, &mut caller, &progress).await;
                    turn += 1;
                }
                Sent::Reply(Reply::Null) => sleep(Duration::from_millis(caller.rng.u64(20..200))).await,
                Sent::Reply(reply) => {
                    progress.unexpected_reply("lock", &reply);
                    sleep(Duration::from_millis(50)).await;
                }
                // The same owner asks again. It may have the lock already.
                Sent::NotExecuted | Sent::Unknown => sleep(Duration::from_millis(50)).await,
            }
        }
        progress.end_client();
    }

    async fn write(&self, token: i64, caller: &mut Caller, progress: &Progress) {
        let (tag, text) = (Application::Locks.tag(), token.to_string());
        for number in 0..caller.rng.u64(1..4) {
            let entry = format!("{token}.{number}");
            let how = match caller.send(&tag, &["HF.FENCED", LOCK, &text, "RPUSH", WRITTEN, &entry]).await {
                Sent::Reply(Reply::Integer(_)) => FencedWrite::Written,
                Sent::Reply(Reply::Error(error)) => {
                    if !error.starts_with("FENCED ") {
                        progress.unexpected("lock", &error);
                    }
                    FencedWrite::Refused
                }
                Sent::NotExecuted => FencedWrite::Refused,
                Sent::Reply(_) | Sent::Unknown => FencedWrite::Unknown,
            };
            self.0.borrow_mut().ended_write(token, number, how);
            progress.count_answer();
            // Sometimes this is longer than the lock lasts.
            sleep(Duration::from_millis(caller.rng.u64(..250))).await;
        }
        if caller.rng.u8(..4) > 0
            && let Sent::Reply(Reply::Error(error)) = caller.send(&tag, &["HF.UNLOCK", LOCK, &text]).await
        {
            progress.unexpected("lock", &error);
        }
    }

    /// Checks the tokens, and what was written under them.
    pub async fn judge(self: Rc<Self>, mut caller: Caller) -> Verdict {
        let written = caller
            .call_until_answered(&Application::Locks.tag(), &["LRANGE", WRITTEN, "0", "-1"])
            .await
            .array();
        let entry = |entry: &Reply| {
            let text = entry.text();
            let (token, number) = text.split_once('.').expect("a token and a number");
            (token.parse().expect("a token"), number.parse().expect("a number"))
        };
        // Delete the lock: after a failover it could expire much later, because the new master's clock
        // differs.
        caller.call_until_answered(&Application::Locks.tag(), &["DEL", LOCK]).await;
        let written: Vec<(i64, u64)> = written.iter().map(entry).collect();
        let tokens = self.0.borrow();
        (tokens.judge(&written), tokens.count())
    }
}
