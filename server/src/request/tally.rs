//! Counts a worker's calls, and adds them to the node's statistics in batches. Also shows the calls in
//! SLOWLOG, LATENCY and MONITOR.

use std::sync::atomic::Ordering;

use holdfast_protocol::command_table::{CommandId, CommandSpec, Flag, RowNumber};
use holdfast_storage::slots::Lookups;

use crate::call::Call;
use crate::client::session::Session;
use crate::node::Node;
use crate::stats::cost::Cost;
use crate::stats::counters::DurationBucket;

/// Counts consecutive calls of one command locally, and adds them to the node's statistics in one batch.
#[derive(Default)]
pub(super) struct Tally {
    command: Option<(CommandId, &'static CommandSpec)>,
    calls: u64,
    nanoseconds: u64,
    /// The duration bucket of the latest calls, and how many consecutive calls fell into it.
    same_bucket: (DurationBucket, u64),
    /// Keys that reading commands found or missed.
    pub lookups: Lookups,
}

impl Tally {
    /// Prepares for a call of this command. The counts of another command are added to the statistics first.
    #[inline]
    pub fn switch_to(&mut self, call: &Call<'_>, node: &Node, session: &Session, now_ms: u64) {
        if !self.command.is_some_and(|(_, known)| std::ptr::eq(known, call.spec)) {
            self.add_to_stats(node, session, now_ms);
            self.command = Some((call.id, call.spec));
        }
    }

    /// Counts a call.
    #[inline]
    pub fn count(&mut self, nanoseconds: u64, node: &Node) {
        self.calls += 1;
        self.nanoseconds += nanoseconds;
        let bucket = DurationBucket::of(nanoseconds);
        if bucket != self.same_bucket.0 {
            self.add_bucket_to_stats(node);
            self.same_bucket.0 = bucket;
        }
        self.same_bucket.1 += 1;
    }

    fn add_bucket_to_stats(&mut self, node: &Node) {
        if let (Some((id, spec)), (bucket, calls @ 1..)) = (self.command, self.same_bucket) {
            node.stats.command(RowNumber::of(id, spec)).add_timed(bucket, calls);
        }
        self.same_bucket.1 = 0;
    }

    /// Adds the counts to the node's statistics, and resets them.
    pub fn add_to_stats(&mut self, node: &Node, session: &Session, now_ms: u64) {
        self.add_bucket_to_stats(node);
        let Self { command: Some((id, spec)), calls: calls @ 1.., nanoseconds, lookups, .. } = *self else {
            return;
        };
        node.stats.commands.add(calls);
        if lookups != Lookups::default() {
            node.stats.keyspace_hits.add(lookups.found);
            node.stats.keyspace_misses.add(lookups.missed);
        }
        let row = RowNumber::of(id, spec);
        node.stats.command(row).nanoseconds.add(nanoseconds);
        session.info.last_command_at_ms.store(now_ms, Ordering::Relaxed);
        session.info.set_last_command(row);
        session.info.traffic.commands.add(calls);
        *self = Self::default();
    }
}

/// Shows the command to clients that run MONITOR.
#[inline]
pub(super) fn show_to_monitors(node: &Node, session: &Session, call: &Call<'_>) {
    if node.monitors.has_any() && !call.spec.has(Flag::SkipMonitor) && !call.spec.has(Flag::Admin) {
        node.show_to_monitors(call.args, session, false);
    }
}

/// Records a command's cost for SLOWLOG, LATENCY and related commands.
#[inline]
pub(super) fn note_cost(
    node: &Node,
    session: &Session,
    call: &Call<'_>,
    nanoseconds: u64,
    reply_bytes: usize,
) {
    const MILLISECOND: u64 = 1_000_000;
    node.note_cost(
        call.id,
        &Cost { args: call.args, nanoseconds, reply_bytes: reply_bytes as u64 },
        &session.info,
    );
    if nanoseconds >= MILLISECOND {
        let event = if call.spec.has(Flag::Fast) { "fast-command" } else { "command" };
        node.diagnostics.latency.add_if_slow(event, nanoseconds / MILLISECOND);
    }
}
