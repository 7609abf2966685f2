//! Decides which errors are transient, retries after them, and replaces connections that have failed.

use std::time::Duration;

use anyhow::Result;
use holdfast_ids::frozen_texts;
use redis::ServerError;

use super::errors::Failure;
use super::nodes::NodeClient;
use crate::runtime::sleep;
use crate::wait::retry;

/// How long a tool waits for a shard that accepts no writes.
const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(50);
const PASSING: [&str; 9] =
    ["MOVED", "ASK", "READONLY", "CLUSTERDOWN", "MASTERDOWN", "TRYAGAIN", "LOADING", "NOREPLICAS", "MISCONF"];

/// Whether the same request may succeed later, at whichever node is the master then.
pub(crate) fn is_passing(error: &ServerError) -> bool {
    passes(&error.into())
}

/// As [`is_passing`], for any failure of a request.
pub(crate) fn passes(failure: &Failure) -> bool {
    match failure {
        // A standby, a superseded node and the target of an import keep rejecting writes until an operator
        // acts, so retrying does not help.
        Failure::Reply { code, details } if code == "READONLY" => {
            !details.starts_with(frozen_texts::CLOSED_BY_OPERATOR)
                && !details.starts_with(frozen_texts::SUPERSEDED)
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
    let may_retry = |error: &anyhow::Error| passes(Failure::of(error));
    match work() {
        // The timeout starts at the first failure, because the first attempt may have worked for a long time.
        Err(error) if may_retry(&error) => sleep(PAUSE),
        result => return result,
    }
    until_accepted(may_retry, work)
}

/// Repeats a request to the target while it fails with an error that `may_retry` accepts. After the timeout,
/// fails with the error of the last attempt.
pub(crate) fn until_accepted<T>(
    may_retry: impl Fn(&anyhow::Error) -> bool,
    attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    retry(TIMEOUT, PAUSE, &may_retry, attempt).map_err(|error| {
        if may_retry(&error) {
            error.context(format!("the target has accepted no write for {} s", TIMEOUT.as_secs()))
        } else {
            error
        }
    })
}

/// Runs `work` on the `kept` connection, or on a new one if none is kept. After an error the connection is
/// closed, because a late answer would be mistaken for the answer to the next request.
pub(crate) fn reconnecting<T>(
    kept: &mut Option<NodeClient>,
    connect: impl FnOnce() -> Result<NodeClient>,
    work: impl FnOnce(&mut NodeClient) -> Result<T>,
) -> Result<T> {
    let mut client = kept.take().map_or_else(connect, Ok)?;
    work(&mut client).inspect(|_| *kept = Some(client))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_former_master_is_waited_for_and_a_standby_is_not() {
        for (reply, passes) in [
            ("-READONLY You can't write against a read only replica.\r\n", true),
            ("-READONLY this node is a standby of a:1\r\n", false),
            ("-READONLY this cluster is fenced, because it was recovered at a:1\r\n", false),
            ("-OOM no memory\r\n", false),
        ] {
            let Ok(redis::Value::ServerError(error)) = redis::parse_redis_value(reply.as_bytes()) else {
                panic!()
            };
            assert_eq!(super::is_passing(&error), passes, "{reply}");
        }
    }
}
