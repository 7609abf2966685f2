//! Background work of the node: deletes expired keys, measures memory and rates, closes idle clients, looks
//! for damage on disk, and takes checkpoints when the log has grown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_ids::{Lsn, SlotId};
use holdfast_storage::checkpoint::pass::PassError;
use holdfast_storage::repair::scrub::ScrubStats;
use holdfast_storage::repair::sources::no_source;
use holdfast_storage::slots::Scratch;
use holdfast_storage::store::MissingFile;
use tokio::sync::mpsc::UnboundedReceiver;

use super::defrag::Defrag;
use crate::client::key_events::Recorder;
use crate::client::shard_channels;
use crate::cluster::route;
use crate::config::MaxmemoryPolicy;
use crate::node::Node;
use crate::node::service_state::ServiceTarget;
use crate::node::turns::TurnState;
use crate::node::user_changes::FollowedUsers;
use crate::platform;
use crate::request::eviction::{self, Room};
use crate::request::expired::{self, Batch};

/// Time between two searches for expired keys (Redis: 10 Hz).
const EXPIRY_PERIOD_MS: u64 = 100;
/// How much of a period the search may take (Redis: 25 %).
const EXPIRY_BUDGET_US: u64 = 25_000;
/// The pause after a search that has left expired keys behind. The pause can be short, because the expiry
/// thread serves no clients.
const EXPIRY_BEHIND_REST_MS: u64 = 25;
/// The pause while an index is being built. It is short, because searches wait for the index.
const BUILDING_REST_MS: u64 = 2;
/// How often `scrub-rate` is checked while there is nothing to do.
const SCRUB_PERIOD_MS: u64 = 1000;
/// The minimum pause after the scrub, which verifies the files on disk, has read the whole log and all slot
/// snapshots.
const SCRUB_PAUSE_MS: u64 = 10_000;
/// The time between the starts of two scrub passes is at least the time needed to read this many bytes, which
/// is 17 minutes at the default rate. Otherwise a node with little data would read the same files all day.
const SCRUB_PASS_BYTES: u64 = 10 << 30;

/// Deletes expired keys slot by slot, for a limited share of the time. Runs on a thread of its own,
/// which also defragments memory, tends cold data, builds indexes, and polls for changes that other nodes
/// have made to the ACL users.
pub async fn expire_keys(node: Arc<Node>) {
    let mut scratch = Scratch::default();
    let mut last = SlotId::default();
    let mut rest_ms = EXPIRY_PERIOD_MS;
    let turn = node.turns.register();
    let mut followed = FollowedUsers::default();
    let mut defrag = Defrag::default();
    let mut cold_work = super::cooling::ColdWork::default();
    loop {
        platform::sleep_ms(std::mem::replace(&mut rest_ms, EXPIRY_PERIOD_MS)).await;
        followed.follow(&node).await;
        defrag.take_turn(&node, EXPIRY_BUDGET_US);
        if cold_work.take_turn(&node, EXPIRY_BUDGET_US) {
            rest_ms = EXPIRY_BEHIND_REST_MS;
        }
        if turn.during(|| keep_to_maxmemory(&node)) {
            rest_ms = EXPIRY_BEHIND_REST_MS;
        }
        if node.tend_indexes(&mut scratch, EXPIRY_PERIOD_MS * 1000) {
            rest_ms = BUILDING_REST_MS;
        }
        if !node.active_expiry() {
            continue;
        }
        let began_us = platform::monotonic_us();
        let mut slots = node.store.slots().due_slots(platform::wall_clock_ms());
        if !slots.is_empty() {
            let served = slots.partition_point(|id| *id <= last);
            slots.rotate_left(served);
            last = expire_for_a_while(&node, &turn, &mut scratch, &slots);
            let took_us = platform::monotonic_us().saturating_sub(began_us);
            node.stats.expiry_us.add(took_us);
            if took_us > EXPIRY_BUDGET_US {
                node.stats.expiry_time_outs.add(1);
                rest_ms = EXPIRY_BEHIND_REST_MS;
            }
            node.diagnostics.latency.add_if_slow("expire-cycle", took_us / 1000);
        }
    }
}

/// Deletes expired keys in `slots`, until all slots have been visited or the time budget is used up. Returns
/// the last slot that was visited.
fn expire_for_a_while(node: &Node, turn: &TurnState, scratch: &mut Scratch, slots: &[SlotId]) -> SlotId {
    let deadline_us = platform::monotonic_us() + EXPIRY_BUDGET_US;
    turn.begin();
    let slots = if node.active_expiry() { slots } else { &[] };
    let has_time = || platform::monotonic_us() <= deadline_us && !turn.is_outdated();
    let events = Recorder::new(&node.config.snapshot());
    let mut last = SlotId::default();
    for &id in slots {
        last = id;
        while expired::delete_batch(node, id, scratch, events.as_ref()) == Batch::More && has_time() {}
        if !has_time() {
            break;
        }
    }
    let log = node.store.log();
    if let Err(error) = log.write_up_to(log.end().lsn) {
        tracing::warn!(%error, "could not write the log: expired keys were deleted in memory, but the deletions are not in the log file yet");
    }
    turn.end();
    last
}

/// Ends subscriptions to shard channels whenever their slots leave this node's shard. A replica set has only
/// one shard, so its subscriptions never end this way.
pub async fn follow_shard_channels(node: Arc<Node>) {
    let Some(cluster) = node.cluster.as_ref().filter(|_| node.replica_set().is_none()) else { return };
    let mut changes = cluster.role_changes();
    while changes.changed().await.is_ok() {
        shard_channels::request_checks(&node.channels, &cluster.view());
    }
}

/// Once a second: measures memory and rates, closes idle clients, and starts a checkpoint when one is due.
pub async fn once_a_second(node: Arc<Node>) {
    let mut sampled_ms = platform::monotonic_ms();
    let mut was_busy = false;
    let mut log_ends = RecentLogEnds::new(node.store.log().first_lsn());
    keep_log_for_sessions(&node, &mut log_ends);
    loop {
        platform::sleep_ms(1000).await;
        assert!(
            !node.lua.scripts.is_stuck(platform::ThreadId::processor_ms),
            "a script still runs half a minute after it had to end, and cannot be interrupted: this node ends its process, so that a replica can take over"
        );
        let now_ms = platform::monotonic_ms();
        sample(&node, now_ms - std::mem::replace(&mut sampled_ms, now_ms));
        node.diagnostics.hot_keys.end_if_due(now_ms);
        if let Some(cluster) = &node.cluster {
            let view = cluster.view();
            node.migration.states.remove_outdated(&view, platform::monotonic_ms());
            node.diagnostics.slot_costs.reset(|slot| !route::is_of_own_shard(&view, slot));
        }
        node.psync_replicas.keep_log(&node.store, node.config.snapshot().wal_retain_size);
        node.keep_log_for_standbys();
        keep_log_for_sessions(&node, &mut log_ends);
        node.save_standby_role();
        crate::follow::standby::follow_registry(&node);
        // While a worker is busy, its clients may seem idle or slow only because the worker has not read
        // their requests yet. They must not be disconnected for that.
        let is_busy = node.lua.scripts.longest_running_ms(now_ms) > 500
            || node.service.worker_beats.is_any_busy(now_ms);
        if !std::mem::replace(&mut was_busy, is_busy) && !is_busy {
            close_idle_clients(&node);
            for client in node.clients.close_late_logins(node.config.snapshot().login_timeout * 1000, now_ms)
            {
                node.refusals.logins.add(
                    client.address,
                    "",
                    "the client did not log in within login-timeout",
                    now_ms,
                );
            }
        }
        node.refusals.logins.sum_up(now_ms);
        node.refusals.commands.sum_up(now_ms);
        close_slow_readers(&node, platform::wall_clock_ms());
        if node.store.checkpoint_is_due() {
            node.checkpoint_in_background("checkpoint-log-size");
        }
    }
}

/// Keeps the newest part of the log, even if a checkpoint covers it. If this member is elected, it searches
/// that part for session notes.
fn keep_log_for_sessions(node: &Node, log_ends: &mut RecentLogEnds) {
    // The forwarders get no new positions while there is no master, however long that takes.
    if matches!(node.service.service_route.borrow().target, ServiceTarget::To(..)) {
        log_ends.add(node.store.log().positions().written_lsn());
    }
    if node.resumes_sessions() {
        node.store.set_needed_by_sessions(log_ends.oldest());
    }
}

/// The end of the log in each of the last seconds.
struct RecentLogEnds(VecDeque<Lsn>);

impl RecentLogEnds {
    /// The forwarders' positions are about a second old, and a silent master is replaced after five seconds.
    const KEPT_SECONDS: usize = 8;

    /// After a start, the earlier ends are not known, so the whole log from `first_lsn` on is kept at first.
    fn new(first_lsn: Lsn) -> Self {
        Self([first_lsn].into())
    }

    fn add(&mut self, end: Lsn) {
        self.0.truncate(Self::KEPT_SECONDS);
        self.0.push_front(end);
    }

    /// This is the lowest end, because an election can cut the log.
    fn oldest(&self) -> Lsn {
        *self.0.iter().min().expect("there is always an end")
    }
}

/// Detects deleted files. A checkpoint replaces missing slot snapshots and older parts of the log. If any
/// other file is missing, the node stops accepting writes.
pub async fn watch_files(node: Arc<Node>) {
    const THOROUGH_EVERY: u64 = 10;
    let mut before = None;
    let mut repeats = 0;
    for second in 1_u64.. {
        platform::sleep_ms(1000).await;
        let store = node.store.clone();
        let metadata = node.cluster.as_ref().map(|cluster| cluster.metadata_log());
        let is_thorough = before.is_some() || second.is_multiple_of(THOROUGH_EVERY);
        let looked = platform::spawn_blocking(move || {
            let found = store.missing_file(metadata.as_deref(), is_thorough)?;
            if let Some(MissingFile::Replaceable(_)) = found {
                store.forget_missing_snapshots()?;
            }
            Ok(found)
        });
        let found = match looked.await.map_err(std::io::Error::other).flatten() {
            Ok(found) => found,
            Err(error) => {
                *node.missing_file.lock() = format!("the node's directory cannot be read: {error}");
                continue;
            }
        };
        repeats = if found == before { repeats + 1 } else { 0 };
        // A master waits for more repeated findings than a replica. If a cleanup job deletes the files on all
        // machines, the replicas therefore fail first, and the master stays master, so that a backup can be
        // taken from it.
        let is_certain = repeats >= if node.is_replica() || node.cluster.is_none() { 1 } else { 3 };
        match &found {
            Some(MissingFile::Vital(path)) if is_certain => return node.store.log().note_deleted(path),
            Some(MissingFile::Replaceable(path)) if repeats % THOROUGH_EVERY == 1 => {
                tracing::warn!(path = %path.display(), "a file of this node was deleted or cut short; starting a checkpoint to replace the file");
                *node.missing_file.lock() = format!("{} was deleted or cut short", path.display());
                node.checkpoint_in_background("a deleted file");
            }
            Some(_) => {}
            None => node.missing_file.lock().clear(),
        }
        before = found;
    }
}

/// Measures memory and rates, `elapsed_ms` after the last time.
fn sample(node: &Node, elapsed_ms: u64) {
    let stats = &node.stats;
    let rates = &node.stats.rates;
    node.sample_memory();
    stats.sample_over_memory(node.is_over_memory(&node.config.snapshot()), elapsed_ms);
    rates.commands.sample(stats.commands.get(), elapsed_ms);
    stats.sample_durations(elapsed_ms);
    rates.input.sample(stats.input_bytes.get(), elapsed_ms);
    rates.output.sample(stats.output_bytes.get(), elapsed_ms);
    if let Some(peers) = node.replication() {
        rates.stream_input.sample(peers.stream_received_bytes(), elapsed_ms);
        rates.stream_output.sample(peers.stream_sent_bytes(), elapsed_ms);
    }
    if let Some(cluster) = &node.cluster {
        rates.remote_output.sample(stats.remote_output_bytes.get(), elapsed_ms);
        let of_clients = rates.remote_output.per_second() + crowding_input(node, rates.input.per_second());
        cluster.note_traffic(of_clients, rates.stream_output.per_second());
    }
}

/// How much of the clients' input counts as load on this machine's link. TCP shares a link equally among its
/// connections, so many uploads at once crowd out the log and the tests of the link. The input of a few
/// clients does not count: a pipeline stays fast on a link that delays packets, so its volume would make such
/// a faulty link look healthy.
fn crowding_input(node: &Node, bytes_per_second: u64) -> u64 {
    const UPLOADS_MIN: usize = 8;
    const UPLOAD_BYTES_MIN: usize = 8 << 10;
    // A node with little input need not look at each of its clients.
    if bytes_per_second < (UPLOADS_MIN * UPLOAD_BYTES_MIN) as u64 {
        return 0;
    }
    let uploads = node.clients.all().into_iter().filter(|client| {
        client.memory.query_buffer_bytes.load(Relaxed) > UPLOAD_BYTES_MIN && !client.is_on_this_machine()
    });
    if uploads.count() >= UPLOADS_MIN { bytes_per_second } else { 0 }
}

/// Evicts keys as `maxmemory-policy` says even while no client writes, because `maxmemory` may have been
/// lowered. Nothing is evicted while writes are paused, because the log must not grow during a handover.
/// After a handover, eviction waits for the clients' sessions, whose subscribers would miss its events.
/// Returns whether the time for this turn has run out before the work was done.
fn keep_to_maxmemory(node: &Node) -> bool {
    const BUDGET_MS: u64 = 10;
    let config = node.config.snapshot();
    // Eviction need not make up at once for growth that has fitted below `maxmemory`, or that another master
    // has allowed. Otherwise one write would have to evict all of the excess after `maxmemory` is lowered.
    if !node.is_over_memory(&config) || node.is_replica() {
        node.take_data_growth_bytes();
    }
    if config.maxmemory_policy == MaxmemoryPolicy::Noeviction || !node.is_over_memory(&config) {
        return false;
    }
    let began_ms = platform::monotonic_ms();
    let mut scratch = Scratch::default();
    let mut rng = platform::rng();
    while node.is_over_memory(&config)
        && !node.is_replica()
        && !node.store.log().positions().lacks_replicas()
        && node.pause.wait_if_held(true, platform::wall_clock_ms()).is_none()
        && !node.service.arrivals.are_awaited()
        && eviction::make_room(node, &config, 0, &mut scratch, &mut rng) == Room::Enough
    {
        if platform::monotonic_ms().saturating_sub(began_ms) >= BUDGET_MS {
            return true;
        }
    }
    false
}

/// Reads log and slot snapshots at `scrub-rate` to find damage, again and again.
pub async fn scrub(node: Arc<Node>) {
    let mut rest_ms = SCRUB_PERIOD_MS;
    // The rate of the last pass, and when the next one begins unless the rate is changed.
    let mut next_pass = (0, 0);
    loop {
        platform::sleep_ms(rest_ms).await;
        let rate = node.config.snapshot().scrub_rate;
        rest_ms = SCRUB_PERIOD_MS;
        if rate != next_pass.0 {
            next_pass = (rate, 0);
        }
        if rate == 0 || platform::monotonic_ms() < next_pass.1 {
            continue;
        }
        let scrubbed = node.clone();
        // One step reads only 100 ms worth of bytes, so that a change of the rate takes effect soon.
        let step = move || {
            let store = &scrubbed.store;
            let max_bytes = (rate / 10).max(1);
            match scrubbed.replication() {
                Some(peers) => peers.with_byte_source(|from| store.scrub(max_bytes, from)),
                None => store.scrub(max_bytes, &mut no_source),
            }
        };
        match platform::spawn_blocking(step).await {
            Ok((bytes, pass_is_done)) => {
                let cost_ms = bytes.saturating_mul(1000) / rate;
                rest_ms = if pass_is_done { cost_ms + SCRUB_PAUSE_MS } else { cost_ms.max(1) };
                if pass_is_done {
                    next_pass.1 = platform::monotonic_ms() + scrub_rest_ms(&node.store.scrub_stats(), rate);
                }
            }
            Err(error) => tracing::error!(%error, "a step of the scrub failed; the scrub continues to \
                verify the files on disk"),
        }
    }
}

/// How long the scrub rests after a pass. Damage that it could not repair is tried again soon.
fn scrub_rest_ms(stats: &ScrubStats, rate: u64) -> u64 {
    if stats.unrepaired > 0 { 0 } else { SCRUB_PASS_BYTES.saturating_sub(stats.pass_bytes) * 1000 / rate }
}

/// Disconnects clients whose unread output was above the soft `client-output-buffer-limit` for too long.
fn close_slow_readers(node: &Node, now_ms: u64) {
    let limits = node.config.snapshot().client_output_buffer_limit;
    if limits.normal.soft_bytes == 0 && limits.pubsub.soft_bytes == 0 {
        return;
    }
    for client in node.clients.all() {
        let limit = if client.is_subscriber() { limits.pubsub } else { limits.normal };
        let bytes = client.memory.output_buffer_bytes.load(Relaxed) + client.mail.bytes();
        if limit.soft_bytes == 0 || bytes <= limit.soft_bytes {
            client.output_limit.over_soft_limit_since_ms.store(0, Relaxed);
            continue;
        }
        let since_ms = client.output_limit.over_soft_limit_since_ms.load(Relaxed);
        if since_ms == 0 {
            client.output_limit.over_soft_limit_since_ms.store(now_ms, Relaxed);
        } else if now_ms.saturating_sub(since_ms) >= limit.soft_ms {
            tracing::warn!(
                client = %client.address,
                bytes,
                limit = limit.soft_bytes,
                "closing a client whose unread replies stay above the soft client-output-buffer-limit"
            );
            client.kill_for_output();
        }
    }
}

fn close_idle_clients(node: &Node) {
    let timeout_ms = node.config.snapshot().timeout * 1000;
    if timeout_ms == 0 {
        return;
    }
    let now_ms = platform::wall_clock_ms();
    for client in node.clients.all() {
        // A client that waits for an answer or for a master, or is subscribed, is not idle. Only the master
        // can tell whether a forwarded client is idle.
        let is_spared = client.wait.is_waiting.load(Relaxed)
            || client.service.is_forwarded.load(Relaxed)
            || client.is_subscriber()
            || client.is_between_masters();
        if !is_spared && now_ms.saturating_sub(client.last_command_at_ms.load(Relaxed)) > timeout_ms {
            client.kill();
        }
    }
}

/// Takes the requested checkpoints, one at a time. All requests that arrive during a checkpoint together
/// cause one further checkpoint.
pub async fn take_checkpoints(node: Arc<Node>, mut wanted: UnboundedReceiver<&'static str>) {
    while let Some(reason) = wanted.recv().await {
        while wanted.try_recv().is_ok() {}
        let error = match node.checkpoint().await {
            Ok(Ok(())) => continue,
            Ok(Err(why)) if matches!(why, PassError::MasterChanges) || !node.store.is_complete() => {
                tracing::info!(reason, %why, "no checkpoint now");
                continue;
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::error!(reason, %error, "the checkpoint failed; the log keeps everything, so nothing is lost");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_for_sessions_begins_eight_seconds_ago_or_where_it_began_at_the_start() {
        let mut log_ends = RecentLogEnds::new(Lsn(5));
        let oldest = (10..21).map(|end| {
            log_ends.add(Lsn(end));
            log_ends.oldest().0
        });
        assert_eq!(Vec::from_iter(oldest), [5, 5, 5, 5, 5, 5, 5, 5, 10, 11, 12]);
    }

    #[test]
    fn the_scrub_rests_only_after_a_short_pass_that_left_no_damage() {
        let rest_s = |(pass_bytes, unrepaired)| {
            scrub_rest_ms(&ScrubStats { pass_bytes, unrepaired, ..ScrubStats::default() }, 10 << 20) / 1000
        };
        assert_eq!([(100 << 20, 0), (100 << 20, 1), (20 << 30, 0)].map(rest_s), [1014, 0, 0]);
    }

    #[cfg(not(feature = "simulation"))]
    #[test]
    fn background_eviction_asks_for_an_early_turn_until_it_has_reached_the_limit() {
        let test = crate::node::testing::TestNode::standalone();
        let mut client = test.client();
        (0..50_000).for_each(|key| drop(client.call(&format!("SET {key} 1"))));
        assert!(!keep_to_maxmemory(&test.node));
        assert_eq!(client.call("CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru"), "OK");
        while keep_to_maxmemory(&test.node) {}
        assert_eq!(test.node.store.slots().key_count(), 0);
    }

    #[cfg(not(feature = "simulation"))]
    #[test]
    fn no_key_is_evicted_while_writes_are_paused() {
        let test = crate::node::testing::TestNode::standalone();
        let mut client = test.client();
        assert_eq!(client.call("SET key 1"), "OK");
        assert_eq!(client.call("CLIENT PAUSE 600000 WRITE"), "OK");
        assert_eq!(client.call("CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru"), "OK");
        let is_evicted = || {
            keep_to_maxmemory(&test.node);
            test.node.store.slots().key_count() == 0
        };
        assert!(!is_evicted());
        assert_eq!(client.call("CLIENT UNPAUSE"), "OK");
        assert!(is_evicted());
    }

    #[cfg(not(feature = "simulation"))]
    #[test]
    fn no_key_is_evicted_until_the_sessions_of_the_previous_master_have_arrived() {
        let test = crate::node::testing::TestNode::standalone();
        let mut client = test.client();
        assert_eq!(client.call("SET key 1"), "OK");
        test.node.service.arrivals.follow(holdfast_ids::Epoch(1));
        assert_eq!(client.call("CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru"), "OK");
        keep_to_maxmemory(&test.node);
        assert_eq!(test.node.store.slots().key_count(), 1);
        test.node.service.arrivals.open(holdfast_ids::Epoch(2));
        keep_to_maxmemory(&test.node);
        assert_eq!(test.node.store.slots().key_count(), 0);
    }

    #[cfg(not(feature = "simulation"))]
    #[test]
    fn only_the_uploads_of_many_clients_on_other_machines_count_as_load_on_the_link() {
        let test = crate::node::testing::TestNode::standalone();
        let connect = |ip: [u8; 4], unread_bytes| {
            let client = test.node.clients.connect((ip, 1).into(), ([192, 0, 2, 1], 7000).into(), 0);
            client.memory.query_buffer_bytes.store(unread_bytes, Relaxed);
            crowding_input(&test.node, 1 << 20)
        };
        for _ in 0..7 {
            let counted = [([192, 0, 2, 9], 100_000), ([192, 0, 2, 9], 100), ([127, 0, 0, 1], 100_000)];
            assert_eq!(counted.map(|(ip, bytes)| connect(ip, bytes)), [0; 3]);
        }
        assert_eq!(connect([192, 0, 2, 9], 100_000), 1 << 20);
    }
}
