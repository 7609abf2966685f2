//! Listeners at every node. Every key that a message names was written, and stays written: no failover rolls
//! it back.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::caller::{Caller, Progress, Sent, TIMEOUT};
use super::super::connection::Connection;
use super::application::{Application, Verdict};
use crate::client::Reply;

const SCRIPT: &str = "redis.call('SET', KEYS[1], 'x') return redis.call('PUBLISH', 'news', KEYS[1])";
const PREFIX: &str = "{news}";

/// The keys that messages have named.
#[derive(Default)]
pub struct KeyMessages {
    named_keys: RefCell<BTreeSet<String>>,
}

impl KeyMessages {
    /// Writes keys, each once: by SET, or by a script that also publishes the key's name.
    pub async fn write(self: Rc<Self>, mut caller: Caller, progress: Rc<Progress>) {
        let tag = Application::Messages.tag();
        let mut number = 0;
        while !progress.stop.get() {
            sleep(Duration::from_millis(caller.rng.u64(..60))).await;
            number += 1;
            let key = format!("{PREFIX}{number}");
            let args: &[&str] =
                if caller.rng.bool() { &["SET", &key, "x"] } else { &["EVAL", SCRIPT, "1", &key] };
            match caller.send(&tag, args).await {
                Sent::Reply(Reply::Error(text)) => progress.unexpected("writer", &text),
                Sent::Reply(_) => progress.count_answer(),
                Sent::NotExecuted | Sent::Unknown => {}
            }
        }
        progress.end_client();
    }

    /// Subscribes to the messages of one node.
    pub async fn listen(self: Rc<Self>, address: SocketAddr, progress: Rc<Progress>) {
        while !progress.stop.get() {
            if let Ok(mut connection) = Connection::open(address, TIMEOUT).await
                && connection.call(&["SUBSCRIBE", "__keyevent@0__:set", "news"]).await.is_ok()
            {
                loop {
                    match connection.read_within(Duration::from_millis(500)).await {
                        Ok(message) => {
                            let key = message
                                .array()
                                .last()
                                .filter(|key| matches!(key, Reply::Bulk(_)))
                                .map(Reply::text);
                            self.named_keys.borrow_mut().extend(key.filter(|key| key.starts_with(PREFIX)));
                        }
                        Err(error) if error.kind() == io::ErrorKind::TimedOut && !progress.stop.get() => {}
                        Err(_) => break,
                    }
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
        progress.end_client();
    }

    /// Checks that every key that a message has named exists.
    pub async fn judge(self: Rc<Self>, mut caller: Caller) -> Verdict {
        let named_keys: Vec<String> = self.named_keys.borrow().iter().cloned().collect();
        let mut missing = Vec::new();
        for keys in named_keys.chunks(200) {
            let args: Vec<&str> = std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
            let values = caller.call_until_answered(&Application::Messages.tag(), &args).await.array();
            let gone = keys.iter().zip(values).filter(|(_, value)| *value == Reply::Null);
            missing.extend(gone.map(|(key, _)| format!("a message named {key}, but it does not exist")));
        }
        (missing, named_keys.len())
    }
}
