//! The masters of the import target, which are written with HF.IMPORT (`server/src/follow/import.rs`). Every
//! request is safe to repeat, so it is resent to the shard's current master until one answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use holdfast_ids::frozen_texts;
use holdfast_protocol::resp::as_client::write_request;
use parking_lot::Mutex;
use redis::Value;

use crate::client::connections::{Limits, text_of};
use crate::client::errors::Failure;
use crate::client::nodes::NodeClient;
use crate::client::retry::{is_passing, reconnecting, through_failovers, until_accepted};
use crate::client::servers::{Layout, Servers};

/// The timeout doubles whenever it expires for the same request, because a command on a large key may take
/// long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The import in the target cannot be resumed, for this reason. The target is emptied, and the copy begins
/// again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct StartOver(pub String);

/// A string that is unique across processes and calls.
pub(super) fn unique() -> String {
    use std::hash::{BuildHasher as _, Hasher as _, RandomState};
    format!("{:016x}", RandomState::new().build_hasher().finish())
}

/// A master's state of the import.
#[derive(Clone, Default, Debug)]
pub(super) struct State(BTreeMap<String, String>);

impl State {
    /// The value of a field, or an empty string if the field is missing.
    pub fn get(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    /// The position that a stream has reached.
    pub fn at(&self, stream: &str) -> &str {
        self.get(&format!("at {stream}"))
    }

    /// Whether the master is an import target, and so closed to other writers.
    pub fn is_closed(&self) -> bool {
        matches!(self.get("phase"), "importing" | "broken")
    }

    /// Whether no stream has begun.
    pub fn is_new(&self) -> bool {
        self.get("phase") == "importing" && !self.0.keys().any(|field| field.starts_with("at "))
    }
}

/// The import target, as one process sees it.
pub(super) struct Target {
    pub servers: Servers,
    /// The layout at the start. Its slots stay the same; its addresses may change.
    pub layout: Layout,
    pub limits: Limits,
    /// Identifies this process to the masters.
    pub run: String,
    /// Why a request is being repeated.
    pub trouble: Mutex<Option<String>>,
}

impl Target {
    /// Finds the masters. If an earlier process decided on a switch or a cancellation but did not tell all
    /// masters, the rest are told now.
    pub fn new(servers: Servers) -> Result<Arc<Self>> {
        let target = Arc::new(Self {
            layout: servers.layout()?,
            limits: Limits::of(&servers),
            servers,
            run: unique(),
            trouble: Mutex::default(),
        });
        let mut masters = target.masters();
        let first = masters[0].change(&["STATE"])?;
        let decision = match first.get("phase") {
            "switched" => vec!["END", first.get("run"), first.get("summary")],
            "cancelled" => vec!["CANCEL"],
            _ => return Ok(target),
        };
        for master in &mut masters[1..] {
            let state = master.change(&["STATE"])?;
            if state.is_closed() && state.get("run") == first.get("run") {
                master.change(&decision)?;
            }
        }
        Ok(target)
    }

    /// The number of keys of all masters.
    pub fn key_count(&self) -> Result<u64> {
        through_failovers(|| self.servers.key_count(&self.servers.layout()?))
    }

    /// A new connection for each shard.
    pub fn masters(self: &Arc<Self>) -> Vec<Master> {
        let master = |index| Master { target: self.clone(), index, client: None, unanswered: None };
        (0..self.layout.masters.len()).map(master).collect()
    }

    /// Makes all masters reject other writers, or takes the import over from an earlier process. Returns the
    /// masters' states.
    pub fn begin(self: &Arc<Self>, source: &str) -> Result<Vec<State>> {
        let mut masters = self.masters();
        let mut states = Vec::<State>::new();
        for index in 0..masters.len() {
            match masters[index].change(&["BEGIN", &self.run, source]) {
                Ok(state) => states.push(state),
                Err(error) => {
                    let mut begun = masters.iter_mut().zip(&states).filter(|(_, state)| state.is_new());
                    begun.try_for_each(|(master, _)| master.change(&["CANCEL"]).map(drop))?;
                    bail!("{error}. Nothing was changed");
                }
            }
        }
        Ok(states)
    }

    /// The first shard's state, asked of its original master in a single attempt.
    pub fn glance(&self) -> Result<State> {
        self.servers.connect(&self.layout.masters[0])?.call(&["HF.IMPORT", "STATE"]).map(State)
    }

    /// Sends the same request to all masters in order. The first master decides a race between a switch and
    /// `--cancel`.
    pub fn change_all(self: &Arc<Self>, args: &[&str]) -> Result<Vec<State>> {
        self.masters().iter_mut().map(|master| master.change(args)).collect()
    }
}

/// The error for a reply with this code and text that a retry would not change.
fn refusal(code: &str, text: String) -> anyhow::Error {
    if code == "STALE" {
        StartOver(text).into()
    } else if text.contains(frozen_texts::NO_SUCH_DATABASE) || text.contains("SELECT") {
        anyhow!(
            "{text} (the number of databases is set by `databases` for a node, and by `cluster-databases` for a cluster)"
        )
    } else {
        anyhow!(text)
    }
}

/// The connection to one shard's master.
pub(super) struct Master {
    target: Arc<Target>,
    index: usize,
    client: Option<NodeClient>,
    unanswered: Option<Vec<u8>>,
}

impl Master {
    /// Waits for the answer to the previous request, and then sends this request.
    pub fn send(&mut self, request: Vec<u8>) -> Result<()> {
        self.answer()?;
        self.client.take_if(|client| client.send(&request).is_err());
        self.unanswered = Some(request);
        Ok(())
    }

    /// Waits for the answer to the last request, resending it if needed. Nil if no request is pending.
    pub fn answer(&mut self) -> Result<Value> {
        let Some(request) = self.unanswered.take() else { return Ok(Value::Nil) };
        let mut has_failed = false;
        let mut timeout = ANSWER_TIMEOUT;
        let attempt = || {
            self.receive(&request, &mut timeout).inspect_err(|why| {
                has_failed = true;
                *self.target.trouble.lock() = Some(format!("{why:#}"));
            })
        };
        let answer = until_accepted(|_| true, attempt)?;
        self.target.trouble.lock().take_if(|_| has_failed);
        answer
    }

    /// Receives the answer to `request`. If the connection was lost, the request is first resent to the
    /// shard's current master. An outer error calls for a retry, and an inner error is final.
    fn receive(&mut self, request: &[u8], timeout: &mut Duration) -> Result<Result<Value>> {
        let answer_timeout = *timeout;
        let resend = || {
            let layout = self.target.servers.layout()?;
            ensure!(
                layout.owners == self.target.layout.owners,
                "the target's masters own different slots than when the import began"
            );
            let mut client = self.target.servers.connect(&layout.masters[self.index])?;
            client.set_answer_timeout(answer_timeout)?;
            client.send(request).map(|()| client)
        };
        reconnecting(&mut self.client, resend, |client| match client.receive() {
            Ok(Value::ServerError(error)) => {
                let text = format!("{}: {}", client.address, text_of(&error));
                ensure!(!is_passing(&error), text);
                Ok(Err(refusal(error.code(), text)))
            }
            Err(error) if *Failure::of(&error) == Failure::NoAnswer => {
                *timeout = timeout.saturating_mul(2);
                Err(error)
            }
            received => received.map(Ok),
        })
    }

    fn call(&mut self, args: &[&str]) -> Result<Value> {
        let mut request = Vec::new();
        write_request(&mut request, &[&["HF.IMPORT"], args].concat());
        self.send(request)?;
        self.answer()
    }

    /// Sends a subcommand that answers with the state.
    pub fn change(&mut self, args: &[&str]) -> Result<State> {
        Ok(State(redis::from_redis_value(self.call(args)?)?))
    }

    /// Runs a command that may be repeated, outside of any stream.
    pub fn apply(&mut self, run: &str, command: &[&str]) -> Result<()> {
        self.call(&[&["APPLY", run, "repeatable", "", "", &command.len().to_string()], command].concat())
            .map(drop)
    }

    /// Changes the position of a stream that has no commands. Returns `false` if it was not at `from`.
    pub fn note(&mut self, run: &str, stream: &str, from: &str, to: &str) -> Result<bool> {
        match self.call(&["APPLY", run, stream, from, to]) {
            Err(error) if error.is::<StartOver>() => Ok(false),
            done => done.map(|_| true),
        }
    }
}
