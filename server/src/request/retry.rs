//! The time limit for retries. A request is retried while this node changes its role, a slot migrates, the
//! lease is missing, or a long script holds a slot. All of these conditions should be temporary. If one lasts
//! too long, the client gets an error.
//!
//! Pauses ([`Stop::Wait`]) have their own limits: the time that CLIENT PAUSE names, the end of a handover or
//! of FAILOVER, the end of the checkpoint that frees disk space.

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use super::outcome::{Delay, Stop};
use crate::client::session::{DiskWait, Session};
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
    let awaited_index = session.retry.awaited_index.take();
    if session.retry.disk_wait == DiskWait::Waiting {
        session.retry.disk_wait = DiskWait::Over;
    }
    match stop {
        Stop::Refused(error) => Err(error),
        Stop::Close => unreachable!("a request that closes its connection is not retried"),
        Stop::Wait(released) => {
            forget(node, session);
            Ok(released)
        }
        Stop::Read(done) => {
            session.retry.disk_wait = DiskWait::Waiting;
            Ok(done)
        }
        Stop::TryAgain | Stop::GiveWay => {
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
                if let Some(name) = awaited_index {
                    return Ok(until_built(node, name, deadline_ms));
                }
                let waited_ms = timeout_ms.saturating_sub(deadline_ms - now_ms);
                let delay_ms = (waited_ms / 20).clamp(TRY_AGAIN_MS.0, TRY_AGAIN_MS.1);
                let gives_way = matches!(stop, Stop::GiveWay);
                if !gives_way && !is_script_running {
                    return Ok(Box::pin(platform::sleep_ms(delay_ms)));
                }
                let waiters = &node.lua.waiters;
                let wait = *session.retry.script_wait.get_or_insert_with(|| waiters.begin_wait());
                return Ok(if gives_way {
                    Box::pin(waiters.give_way(wait))
                } else {
                    Box::pin(waiters.wait(wait, delay_ms))
                });
            }
            let text = "TRYAGAIN The request has waited too long for a slot, an index or this node's role, and has not run";
            Err(CommandError::Text(text.into()))
        }
    }
}

/// Returns a future that completes when the search index `name` is built, or at `deadline_ms` (monotonic
/// clock).
fn until_built(node: &Node, name: String, deadline_ms: u64) -> Delay {
    const POLL_MS: u64 = 20;
    let indexes = node.search.indexes.clone();
    Box::pin(async move {
        loop {
            platform::sleep_ms(POLL_MS).await;
            if !indexes.awaits_builder(&name) || platform::monotonic_ms() >= deadline_ms {
                break;
            }
        }
    })
}

/// Forgets the earlier attempts of a request. Returns how long another thread has worked on the request's
/// reply, in ns.
#[cold]
pub(super) fn forget(node: &Node, session: &mut Session) -> u64 {
    session.retry.deadline_ms = None;
    session.retry.search_deadline = None;
    if let Some(wait) = session.retry.script_wait.take() {
        let now_ms = platform::monotonic_ms();
        node.diagnostics.long_waits.note(now_ms, now_ms - wait.began_ms);
    }
    session.retry.long_search.take().map_or(0, |search| search.took_ns)
}

#[cfg(test)]
mod tests {
    use crate::node::testing::{TestClient, TestNode};
    use crate::request::Outcome;
    use crate::request::outcome::{Delay, Stop};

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

    /// Makes the client's next request wait for a long script.
    fn wait_for_script(test: &TestNode, client: &mut TestClient) -> Delay {
        let _script = test.node.lua.scripts.begin_long_work();
        super::delay(&test.node, Stop::TryAgain, &mut client.session, &test.node.config.snapshot()).unwrap()
    }

    #[test]
    fn a_script_gives_way_to_the_requests_that_have_waited_for_longer() {
        // After its first run in a cluster, the script is known to use one slot only.
        const SCRIPT: &str = "EVAL return(1) 1 key";
        for test in [TestNode::standalone(), TestNode::cluster()] {
            let [mut older, mut younger, mut new] = [test.client(), test.client(), test.client()];
            assert_eq!(new.call(SCRIPT), "1");
            let delay_of_older = wait_for_script(&test, &mut older);
            drop(wait_for_script(&test, &mut younger));
            let woken_ms = crate::platform::monotonic_ms();
            test.node.lua.waiters.wake();
            let outcomes = [&mut new, &mut younger].map(|client| client.request(SCRIPT));
            // On a busy machine, the priority may have run out.
            if crate::platform::monotonic_ms() < woken_ms + 50 {
                assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::RetryAfter(_))));
            }
            drop(delay_of_older);
            assert_eq!(older.call(SCRIPT), "1", "the scripts that gave way are younger");
        }
    }

    #[test]
    fn a_node_reports_a_problem_when_requests_wait_for_scripts_most_of_the_time() {
        let test = TestNode::standalone();
        let mut client = test.client();
        let waits = &test.node.diagnostics.long_waits;
        drop(wait_for_script(&test, &mut client));
        crate::platform::block_thread_us(300_000);
        assert_eq!(client.call("SET key 1"), "OK");
        assert!(!client.call("INFO safety").contains("problem_long_waits:"));
        // The test does not wait for the other 9.8 s, so they lie in the future.
        waits.note(crate::platform::monotonic_ms() + 10_000, 9800);
        assert!(client.call("INFO safety").contains("problem_long_waits:"));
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
