//! Decides which errors are transient, and how long a tool retries after them.

use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_ids::frozen_texts;
use redis::ServerError;

use super::errors::Failure;

/// How long a tool waits for a shard that accepts no writes.
const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(50);
const PASSING: [&str; 9] =
    ["MOVED", "ASK", "READONLY", "CLUSTERDOWN", "MASTERDOWN", "TRYAGAIN", "LOADING", "NOREPLICAS", "MISCONF"];

/// Whether the same request may succeed later, at whichever node is the master then.
pub(crate) fn is_passing(error: &ServerError) -> bool {
    passes(&error.into())
}

fn passes(failure: &Failure) -> bool {
    match failure {
        // A standby, a fenced node and the target of an import stay closed until an operator acts.
        Failure::Reply { code, details } if code == "READONLY" => {
            !details.starts_with(frozen_texts::CLOSED_BY_OPERATOR)
        }
        Failure::Reply { .. } => {
            failure.has_code(&PASSING) || failure.is_err_with(frozen_texts::OUTCOME_UNKNOWN)
        }
        Failure::NotListening | Failure::NoAnswer | Failure::ConnectionLost => true,
        Failure::NotTls | Failure::Other => false,
    }
}

/// Retries `work` while it fails because the target has no master. `work` must be safe to repeat.
pub(crate) fn through_failovers<T>(mut work: impl FnMut() -> Result<T>) -> Result<T> {
    let mut attempts = None;
    loop {
        match work() {
            Err(why) if passes(Failure::of(&why)) => {
                attempts.get_or_insert_with(Attempts::begin).pause(why)?
            }
            done => return done,
        }
    }
}

/// The attempts to send one request.
pub(crate) struct Attempts(Instant);

impl Attempts {
    pub(crate) fn begin() -> Self {
        Self(Instant::now())
    }

    /// Waits before the next attempt. After the timeout, fails with the error of the last attempt.
    pub(crate) fn pause(&self, why: anyhow::Error) -> Result<()> {
        if self.0.elapsed() > TIMEOUT {
            return Err(why.context(format!("the target has accepted no write for {} s", TIMEOUT.as_secs())));
        }
        std::thread::sleep(PAUSE);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_former_master_is_waited_for_and_a_standby_is_not() {
        for (reply, passes) in [
            ("-READONLY You can't write against a read only replica.\r\n", true),
            ("-READONLY this node is a standby of a:1\r\n", false),
            ("-OOM no memory\r\n", false),
        ] {
            let Ok(redis::Value::ServerError(error)) = redis::parse_redis_value(reply.as_bytes()) else {
                panic!()
            };
            assert_eq!(super::is_passing(&error), passes, "{reply}");
        }
    }
}
