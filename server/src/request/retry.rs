//! The time limit for retries. A request is retried while this node changes its role, a slot migrates, the
//! lease is missing, or a long script holds a slot. All of these conditions should be temporary. If one lasts
//! too long, the client gets an error.
//!
//! Pauses ([`Stop::Wait`]) have their own limits: the time that CLIENT PAUSE names, the end of a handover or
//! of FAILOVER, the end of the checkpoint that frees disk space.

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use super::outcome::{Delay, Stop};
use crate::client::session::Session;
use crate::config::Config;
use crate::node::Node;
use crate::platform;

/// The minimum and maximum delay between two attempts. Between these limits, the delay is a twentieth of the
/// time waited so far, so that many waiting requests do not take processor time from the work that they are
/// waiting for.
const TRY_AGAIN_MS: (u64, u64) = (2, 100);
/// How long a request is retried, in addition to the time that a script may take. This is much longer than a
/// handover or an election. If twice the node timeout is longer, that value is used instead, because it
/// outlasts a pause of the voters.
const TIMEOUT_MS: u64 = 30_000;

/// Returns the future that a stopped request awaits before its next attempt.
///
/// # Errors
/// The error for the client: the request's own error, or TRYAGAIN if the request was retried for too long.
#[cold]
pub(super) fn delay(node: &Node, stop: Stop, session: &mut Session, config: &Config) -> CommandResult<Delay> {
    match stop {
        Stop::Refused(error) => Err(error),
        Stop::Wait(released) => {
            forget(session);
            Ok(released)
        }
        Stop::TryAgain => {
            let now_ms = platform::monotonic_ms();
            let timeout_ms = TIMEOUT_MS
                .max(2 * config.cluster_node_timeout)
                .saturating_add(config.busy_reply_threshold.max(config.script_rollback_threshold));
            let deadline_ms = *session.retry.deadline_ms.get_or_insert(now_ms.saturating_add(timeout_ms));
            let is_script_running = node.lua.scripts.has_long_running();
            let deadline_ms = if is_script_running {
                // Extend the deadline while a long script runs, because the script has its own time limit.
                *session.retry.deadline_ms.insert(deadline_ms.max(now_ms + TIMEOUT_MS))
            } else {
                deadline_ms
            };
            // A search also has its own time limit.
            if let Some(end) = session.retry.long_search.as_ref().and_then(|search| search.end()) {
                return Ok(Box::pin(end));
            }
            if now_ms < deadline_ms {
                let waited_ms = timeout_ms.saturating_sub(deadline_ms - now_ms);
                let delay_ms = (waited_ms / 20).clamp(TRY_AGAIN_MS.0, TRY_AGAIN_MS.1);
                if is_script_running {
                    session.retry.has_waited_for_script = true;
                    return Ok(Box::pin(node.lua.waiters.wait(delay_ms)));
                }
                return Ok(Box::pin(platform::sleep_ms(delay_ms)));
            }
            let text = "TRYAGAIN The request has waited too long for a slot, an index or this node's role, and has not run";
            Err(CommandError::Text(text.into()))
        }
    }
}

/// Forgets the earlier attempts of a request. Returns how long another thread has worked on the request's
/// reply, in ns.
#[cold]
pub(super) fn forget(session: &mut Session) -> u64 {
    session.retry.deadline_ms = None;
    session.retry.has_waited_for_script = false;
    session.retry.long_search.take().map_or(0, |search| search.took_ns)
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;
    use crate::request::Outcome;
    use crate::request::outcome::Stop;

    #[test]
    fn a_request_is_tried_for_longer_than_the_voters_may_stand_still() {
        let test = TestNode::open(&["--port", "0", "--cluster-node-timeout", "600000"]);
        let (mut client, began_ms) = (test.client(), crate::platform::monotonic_ms());
        test.node.store.slots().close_to_commands();
        assert!(matches!(client.request("SET k v"), Outcome::RetryAfter(_)));
        assert!(client.session.retry.deadline_ms > Some(began_ms + 600_000 * 5 / 4));
    }

    #[test]
    fn a_request_waits_for_as_long_as_a_script_runs() {
        let test = TestNode::standalone();
        let (mut client, _script) = (test.client(), test.node.lua.scripts.begin_long_work());
        test.node.store.slots().close_to_commands();
        client.session.retry.deadline_ms = Some(0);
        assert!(matches!(client.request("SET k v"), Outcome::RetryAfter(_)));
    }

    #[test]
    fn a_new_script_gives_way_to_a_request_that_has_waited_for_a_long_one() {
        let test = TestNode::standalone();
        let (mut waiter, mut scripter) = (test.client(), test.client());
        let script = test.node.lua.scripts.begin_long_work();
        let Ok(delay) =
            super::delay(&test.node, Stop::TryAgain, &mut waiter.session, &test.node.config.snapshot())
        else {
            panic!("the request is retried");
        };
        drop(script);
        test.node.lua.waiters.wake();
        let woken_ms = crate::platform::monotonic_ms();
        let gives_way = matches!(scripter.request("EVAL return(1) 0"), Outcome::RetryAfter(_));
        assert!(gives_way || crate::platform::monotonic_ms() > woken_ms + 50, "the priority is still valid");
        assert_eq!(waiter.call("EVAL return(2) 0"), "2");
        drop(delay);
        assert_eq!(scripter.call("EVAL return(1) 0"), "1");
    }

    #[test]
    fn a_request_that_can_never_run_is_refused_in_the_end() {
        let test = TestNode::standalone();
        let (mut alone, mut queues) = (test.client(), test.client());
        assert_eq!(["MULTI", "SET k v"].map(|command| queues.call(command)), ["OK", "QUEUED"]);
        test.node.store.slots().close_to_commands();
        for (client, command, refusal) in [
            (&mut alone, "SET k v", "TRYAGAIN"),
            (&mut queues, "EXEC", "EXECABORT Transaction discarded because of: TRYAGAIN"),
        ] {
            assert!(matches!(client.request(command), Outcome::RetryAfter(_)), "{command}");
            *client.session.retry.deadline_ms.as_mut().expect("the retries have an end") = 0;
            assert!(matches!(client.request(command), Outcome::Done), "{command}");
            let reply = client.reply().to_short_text();
            assert!(reply.starts_with(refusal), "{reply}");
            assert!(matches!(client.request("SET k v"), Outcome::RetryAfter(_)), "the next one waits anew");
        }
    }
}
