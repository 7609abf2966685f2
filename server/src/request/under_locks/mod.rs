//! The path of every admitted request, from locking its slots to passing its reply to the reply gate. A
//! single command, EXEC and WATCH differ only in their `work`. A script is the `work` of EVAL. Modules in
//! layer order, lowest first.

/// What the steps share.
mod run;
/// Step 1: locks the request's slots.
mod lock;
/// A part of step 2: lets a reader thread fetch cold values.
mod cold_reads;
/// Step 2: checks that the request may still run.
mod validate;
/// Step 3: calls the handler.
mod execute;
/// Step 4: appends the changes to the log, and unlocks the slots.
mod commit;
/// Step 5: holds the reply back until the log is safe.
mod gate;

use std::sync::Arc;

use holdfast_commands::context::DataContext;
use holdfast_protocol::command_table::errors::CommandResult;

use super::outcome::{Outcome, Stop};
use super::reply_gate::Output;
use super::scratch::{RunScratch, Turn};
use crate::admin::context::Next;
use crate::client::session::Session;
use crate::node::Node;
pub(super) use run::Request;
use run::Run;

/// Locks the slots, does the work, commits what the work has changed, and marks the reply with the LSN that
/// it waits for.
///
/// # Errors
/// [`Stop::TryAgain`] only while nothing is changed, or after a rollback. An error of `work` is returned only
/// after the commit, because an error reveals data, too.
#[inline(always)]
pub(super) fn run_under_locks(
    node: &Arc<Node>,
    session: &mut Session,
    request: Request<'_>,
    output: &mut Output,
    scratch: &mut RunScratch,
    work: impl for<'c> FnOnce(
        &mut Session,
        &Request<'c>,
        &mut DataContext<'c, '_>,
        &mut Turn,
    ) -> CommandResult<Next>,
) -> Result<Outcome, Stop> {
    let RunScratch { slots, rng, ids, config, routes, events, turn, turn_state, .. } = scratch;
    let config = config.load();
    let events = events.for_next_request(config);
    let mut run = Run { node, config, session, request: &request, output, turn, events };

    let mut data = run.lock(ids, slots)?;
    run.validate(&data, turn_state, routes)?;
    let executed = run.execute(&mut data, rng, work)?;
    let committed = run.commit(data, executed)?;
    run.gate(committed)
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;
    use crate::cluster::route::served_epoch;
    use crate::node::testing::TestNode;

    #[test]
    fn a_message_waits_for_all_that_its_client_was_shown_and_the_client_for_its_own_message() {
        let node = TestNode::standalone();
        let mut client = node.client();
        ["HELLO 3", "SUBSCRIBE own", "SET k 1"].iter().for_each(|command| drop(client.request(command)));
        let mut other = node.client();
        other.request("SUBSCRIBE other");
        let written = client.output.first_held_lsn().unwrap();
        for (command, is_own) in [("PUBLISH other m", false), ("PUBLISH own m", true)] {
            client.request(command);
            assert_eq!(client.output.messages_lsn, Some(written), "{command}");
            assert_eq!(client.output.awaits_own_message, is_own);
        }
        let point = other.session.info.mail.take(usize::MAX, other.session.protocol, &mut Vec::new());
        assert_eq!(point.unwrap().lsn, written);
    }

    #[test]
    fn a_request_that_has_read_the_clock_before_a_key_was_set_sees_no_longer_ttl() {
        let node = TestNode::standalone();
        let (mut late, mut other) = (node.client(), node.client());
        late.call("PING");
        crate::platform::block_thread_us(3000);
        other.call("SET k 1 PX 600000");
        late.request_in_same_turn("PTTL k");
        let left_ms: u64 = late.reply().to_short_text().parse().unwrap();
        assert!(left_ms <= 600_000, "{left_ms}");
    }

    #[test]
    fn a_lock_is_answered_only_from_the_disk_and_a_reply_above_the_limit_not_at_all() {
        let node = TestNode::open(&["--port", "0", "--client-output-buffer-limit", "normal 100 0 0"]);
        let mut client = node.client();
        assert!(matches!(client.request("HF.LOCK lock me PX 1000"), Outcome::Later(_)));
        client.call("SETRANGE k 200 x");
        client.request("GET k");
        assert!(client.output.is_broken);
    }

    #[test]
    fn a_master_without_a_lease_answers_a_write_but_no_message_of_service_port() {
        let cluster = TestNode::cluster_with(&["--replica-set", "main"]);
        let (mut direct, mut served) = (cluster.client(), cluster.client_of_service_port());
        let epoch = served_epoch(&cluster.node.replication().unwrap().view().routes).unwrap();
        cluster.node.service.arrivals.open(epoch);
        cluster.end_lease();
        assert!(matches!(direct.request("SET k 1"), Outcome::Done), "its reply waits for the replicas");
        assert!(matches!(direct.request("PUBLISH channel m"), Outcome::Done));
        assert!(matches!(served.request("ECHO text"), Outcome::Done));
        assert!(matches!(served.request("PUBLISH channel m"), Outcome::RetryAfter(_)));
        assert!(
            matches!(cluster.client().request("SSUBSCRIBE channel"), Outcome::Done),
            "it cannot be undone"
        );
        cluster.node.store.slots().close_to_commands();
        assert!(matches!(direct.request("ECHO text"), Outcome::Done));
        assert!(
            matches!(served.request("ECHO text"), Outcome::RetryAfter(_)),
            "a replica serves nothing there"
        );
    }

    #[test]
    fn while_its_role_changes_a_master_serves_no_key_even_to_a_readonly_client() {
        let cluster = TestNode::cluster();
        let mut client = cluster.client();
        client.call("READONLY");
        cluster.node.store.slots().close_to_commands();
        assert!(matches!(client.request("GET k"), Outcome::RetryAfter(_)));
    }
}
