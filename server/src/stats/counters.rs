//! Counters for INFO: relaxed atomics, one set per node, and one per command.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_protocol::command_table::RowNumber;
use holdfast_storage::platform::locks::Mutex;

use crate::platform::ThreadId;

/// A counter.
#[derive(Default, Debug)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Counts `n` more.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Counts `n` fewer.
    pub fn subtract(&self, n: u64) {
        self.0.fetch_sub(n, Ordering::Relaxed);
    }

    /// Sets the count.
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// The count.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Resets the counter to 0 (CONFIG RESETSTAT).
    pub fn reset(&self) {
        self.set(0);
    }
}

/// How fast a total grows.
#[derive(Default, Debug)]
pub struct Rate {
    sampled_total: Counter,
    per_second: Counter,
}

impl Rate {
    /// Records a sample of `total`, taken `elapsed_ms` after the previous sample.
    pub fn sample(&self, total: u64, elapsed_ms: u64) {
        // A total that has shrunk was reset meanwhile.
        let growth = total.checked_sub(self.sampled_total.get()).unwrap_or(total);
        self.per_second.set((growth * 1000 + elapsed_ms / 2) / elapsed_ms.max(1));
        self.sampled_total.set(total);
    }

    /// The growth per second between the last two samples.
    pub fn per_second(&self) -> u64 {
        self.per_second.get()
    }
}

/// The per-second rates that INFO shows.
#[derive(Default, Debug)]
pub struct Rates {
    /// Commands.
    pub commands: Rate,
    /// Bytes from clients.
    pub input: Rate,
    /// Bytes to clients.
    pub output: Rate,
    /// Bytes to clients on other machines.
    pub remote_output: Rate,
    /// Bytes from the master.
    pub stream_input: Rate,
    /// Bytes to replicas.
    pub stream_output: Rate,
    /// Commands, by how long they took.
    timed: [Rate; DurationBucket::COUNT],
}

impl Rates {
    /// The duration that 99 % of the commands between the last two samples did not exceed. `None` if there
    /// were no commands.
    pub fn p99(&self) -> Option<DurationBucket> {
        let all: u64 = self.timed.iter().map(Rate::per_second).sum();
        let mut left = all - all / 100;
        let is_reached = |rate: &Rate| {
            left = left.saturating_sub(rate.per_second());
            all > 0 && left == 0
        };
        self.timed.iter().position(is_reached).map(|level| DurationBucket(level as u8))
    }
}

/// A bucket of LATENCY HISTOGRAM: durations up to 1, 2, 4 … microseconds. The last bucket is for all longer
/// ones.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DurationBucket(u8);

impl DurationBucket {
    /// The number of buckets.
    const COUNT: usize = 21;

    /// The bucket for this duration.
    pub fn of(nanoseconds: u64) -> Self {
        // Redis's histogram keeps two significant digits, so its bounds for 2^5 and 2^6 are 33 and 66
        // microseconds.
        let level = (0..Self::COUNT as u8 - 1).find(|&level| nanoseconds <= Self(level).nanoseconds());
        Self(level.unwrap_or(Self::COUNT as u8 - 1))
    }

    /// The bucket's upper bound, nanoseconds.
    pub fn nanoseconds(self) -> u64 {
        (1 << (10 + self.0)) + (1 << (3 + self.0)) - 1
    }

    /// The bucket's upper bound, in whole microseconds.
    pub fn microseconds(self) -> u64 {
        self.nanoseconds() / 1000
    }
}

/// The counters of one command (INFO commandstats). Every call adds to two counters: the total time, and the
/// bucket for the call's duration. For a quick command these two are in the same cache line.
#[derive(Default, Debug)]
#[repr(align(64))]
pub struct CommandStats {
    /// Time of all executions, nanoseconds.
    pub nanoseconds: Counter,
    /// Executions, by how long they took.
    timed: [Counter; DurationBucket::COUNT],
    /// Executions by scripts, whose time counts as the script's.
    pub by_scripts: Counter,
    /// Refused before execution (arity, OOM, …).
    pub rejected: Counter,
    /// Answered with an error.
    pub failed: Counter,
}

impl CommandStats {
    /// Adds `calls` executions to the bucket `duration`.
    pub fn add_timed(&self, duration: DurationBucket, calls: u64) {
        self.timed[usize::from(duration.0)].add(calls);
    }

    /// How often the command was executed.
    pub fn calls(&self) -> u64 {
        self.by_scripts.get() + self.timed.iter().map(Counter::get).sum::<u64>()
    }

    /// All buckets, shortest time first, each with its own count.
    pub fn steps(&self) -> impl Iterator<Item = (DurationBucket, u64)> {
        self.timed.iter().zip(0..).map(|(count, level)| (DurationBucket(level), count.get()))
    }

    /// A cumulative histogram, shortest time first: how many executions took at most each time. Empty buckets
    /// are left out.
    pub fn histogram(&self) -> Vec<(DurationBucket, u64)> {
        let mut sum = 0;
        let mut cumulated = |(duration, count)| {
            sum += count;
            (duration, sum)
        };
        self.steps().filter(|(_, count)| *count > 0).map(&mut cumulated).collect()
    }

    /// The time that this percentage of the executions did not exceed.
    pub fn percentile(&self, percent: f64) -> DurationBucket {
        let histogram = self.histogram();
        let all = histogram.last().map_or(0, |(_, count)| *count);
        let wanted = (all as f64 * percent / 100.0).ceil();
        let found = histogram.iter().find(|(_, count)| *count as f64 >= wanted);
        found.map_or(DurationBucket::default(), |(took, _)| *took)
    }

    fn reset(&self) {
        let rest = [&self.nanoseconds, &self.by_scripts, &self.rejected, &self.failed];
        rest.into_iter().chain(&self.timed).for_each(Counter::reset);
    }
}

/// How many error codes are counted separately. Scripts can make up any number of them.
const ERROR_CODES_MAX: usize = 128;

/// The counters of each command, by [`RowNumber`].
#[derive(Debug)]
struct PerCommand(Box<[CommandStats]>);

impl Default for PerCommand {
    fn default() -> Self {
        Self(RowNumber::all().map(|_| CommandStats::default()).collect())
    }
}

/// The node's counters.
#[derive(Default, Debug)]
pub struct Stats {
    /// Connections accepted.
    pub connections: Counter,
    /// Connections refused because of `maxclients`.
    pub rejected_connections: Counter,
    /// Workers that send the replies of many clients with one system call (io_uring).
    pub io_uring_workers: Counter,
    /// When the certificate for TLS expires, seconds since 1970; 0 without one.
    pub certificate_ends_at_s: Counter,
    /// Commands executed.
    pub commands: Counter,
    /// Bytes read from clients.
    pub input_bytes: Counter,
    /// Bytes sent to clients.
    pub output_bytes: Counter,
    /// The part of `output_bytes` that went to other machines.
    pub remote_output_bytes: Counter,
    /// Reads from clients' sockets.
    pub reads: Counter,
    /// How often replies were sent to a client.
    pub writes: Counter,
    /// How long replies were held for replicas or the disk. Replies that are released together count once.
    pub commit_waits: CommandStats,
    /// How fast some of the totals grow.
    pub rates: Rates,
    /// The thread of the worker that began first.
    pub first_worker: OnceLock<ThreadId>,
    /// Clients that are blocked now, and have a timeout.
    pub blocked_with_timeout: Counter,
    /// Clients that were disconnected because of `client-query-buffer-limit`.
    pub input_limit_disconnections: Counter,
    /// Clients that were disconnected because of `client-output-buffer-limit`.
    pub output_limit_disconnections: Counter,
    /// Slots that were copied whole to a standby.
    pub standby_slots_sent: Counter,
    /// Wrong passwords.
    pub wrong_passwords: Counter,
    /// Certificates that name no enabled user.
    pub denied_certificates: Counter,
    /// Commands that their user may not run.
    pub denied_commands: Counter,
    /// Commands with a key that their user may not use.
    pub denied_keys: Counter,
    /// Commands with a channel that their user may not use.
    pub denied_channels: Counter,
    /// Commands for a database that their user may not use.
    pub denied_databases: Counter,
    /// Time of all searches for expired keys, microseconds.
    pub expiry_us: Counter,
    /// Searches for expired keys that used up their time.
    pub expiry_time_outs: Counter,
    /// Keys that defragmentation has moved.
    pub defrag_moves: Counter,
    /// Blocks of memory that defragmentation has moved.
    pub defrag_blocks: Counter,
    /// The processor time of the longest step of defragmentation, in microseconds.
    pub defrag_step_max_us: Counter,
    /// Whether a pass of defragmentation runs.
    pub is_defragmenting: AtomicBool,
    /// For how long memory was above `maxmemory` in all, ms.
    pub over_memory_total_ms: Counter,
    /// Duration of the current period above `maxmemory`, ms.
    pub over_memory_now_ms: Counter,
    /// Expired keys that were deleted.
    pub expired_keys: Counter,
    /// The part of `expired_keys` that the background task has found, and not a command.
    pub actively_expired_keys: Counter,
    /// Popped elements that were put back because their reply was never sent.
    pub undone_elements: Counter,
    /// Sessions that this node has resumed after an election.
    pub resumed_sessions: Counter,
    /// Interrupted sessions that this node has closed, because they could not be resumed safely.
    pub unresumed_sessions: Counter,
    /// Scripts and transactions that a limit or SCRIPT KILL has rolled back.
    pub rollbacks: Counter,
    /// `rollbacks_in_series` is the count for [`Self::recent_rollbacks`]. `last_rollback_ms` is the time of
    /// the last rollback (monotonic clock, ms).
    rollbacks_in_series: Counter,
    last_rollback_ms: Counter,
    /// Elements in flight that have returned to their lists.
    pub redelivered_elements: Counter,
    /// Popped elements that are no longer redelivered, because each of the last clients that popped them has
    /// reset its connection. These elements count as received.
    pub reset_elements: Counter,
    /// Keys that were evicted because memory was needed.
    pub evicted_keys: Counter,
    /// Reads that found their key.
    pub keyspace_hits: Counter,
    /// Reads that did not find their key.
    pub keyspace_misses: Counter,
    /// Commands that were redirected to another node (MOVED).
    pub redirections: Counter,
    /// Errors that were sent to clients or scripts.
    pub error_replies: Counter,
    /// Errors that were sent, by error code.
    errors: Mutex<BTreeMap<Box<str>, u64>>,
    per_command: PerCommand,
}

impl Stats {
    /// Counts a script or transaction that was rolled back.
    pub fn count_rollback(&self, now_ms: u64) {
        self.rollbacks.add(1);
        self.rollbacks_in_series.set(self.recent_rollbacks(now_ms) + 1);
        self.last_rollback_ms.set(now_ms);
    }

    /// The number of rollbacks since the last period of ten minutes without any rollback.
    pub fn recent_rollbacks(&self, now_ms: u64) -> u64 {
        if now_ms < self.last_rollback_ms.get() + 600_000 { self.rollbacks_in_series.get() } else { 0 }
    }

    /// One command's counters.
    pub fn command(&self, row: RowNumber) -> &CommandStats {
        &self.per_command.0[row.number()]
    }

    /// Counts a read from a client's socket.
    pub fn count_read(&self, bytes: usize) {
        if bytes > 0 {
            self.reads.add(1);
            self.input_bytes.add(bytes as u64);
        }
    }

    /// Counts a reply that has waited for replicas or the disk.
    pub fn count_commit_wait(&self, nanoseconds: u64) {
        self.commit_waits.nanoseconds.add(nanoseconds);
        self.commit_waits.add_timed(DurationBucket::of(nanoseconds), 1);
    }

    /// Samples the command count of each duration bucket, `elapsed_ms` after the previous sample.
    pub fn sample_durations(&self, elapsed_ms: u64) {
        let mut totals = [0; DurationBucket::COUNT];
        for command in &self.per_command.0 {
            totals.iter_mut().zip(&command.timed).for_each(|(total, count)| *total += count.get());
        }
        self.rates.timed.iter().zip(totals).for_each(|(rate, total)| rate.sample(total, elapsed_ms));
    }

    /// Counts the time since the last sample as above `maxmemory`, or as below it.
    pub fn sample_over_memory(&self, is_over: bool, elapsed_ms: u64) {
        if is_over {
            self.over_memory_total_ms.add(elapsed_ms);
            self.over_memory_now_ms.add(elapsed_ms);
        } else {
            self.over_memory_now_ms.reset();
        }
    }

    /// Counts an error that was sent.
    pub fn count_error(&self, text: &str) {
        self.error_replies.add(1);
        let mut errors = self.errors.lock();
        let code = code_of(text);
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < ERROR_CODES_MAX {
            errors.insert(code.into(), 1);
        }
    }

    /// Counts the late reply of a command that has waited, if it is an error.
    pub fn count_late_reply(&self, row: RowNumber, reply: &[u8]) {
        if let Some((b'-', text)) = reply.split_first() {
            self.count_error(&String::from_utf8_lossy(text));
            self.command(row).failed.add(1);
        }
    }

    /// How many errors of each code were sent.
    pub fn errors(&self) -> Vec<(Box<str>, u64)> {
        self.errors.lock().iter().map(|(code, count)| (code.clone(), *count)).collect()
    }

    /// CONFIG RESETSTAT: sets the counters to 0.
    pub fn reset(&self) {
        let counters = [
            &self.connections,
            &self.rejected_connections,
            &self.commands,
            &self.input_bytes,
            &self.output_bytes,
            &self.reads,
            &self.writes,
            &self.input_limit_disconnections,
            &self.output_limit_disconnections,
            &self.standby_slots_sent,
            &self.wrong_passwords,
            &self.denied_certificates,
            &self.denied_commands,
            &self.denied_keys,
            &self.denied_channels,
            &self.denied_databases,
            &self.expiry_us,
            &self.expiry_time_outs,
            &self.defrag_moves,
            &self.defrag_blocks,
            &self.defrag_step_max_us,
            &self.over_memory_total_ms,
            &self.over_memory_now_ms,
            &self.expired_keys,
            &self.actively_expired_keys,
            &self.undone_elements,
            &self.resumed_sessions,
            &self.unresumed_sessions,
            &self.rollbacks,
            &self.rollbacks_in_series,
            &self.redelivered_elements,
            &self.reset_elements,
            &self.evicted_keys,
            &self.keyspace_hits,
            &self.keyspace_misses,
            &self.redirections,
            &self.error_replies,
        ];
        counters.into_iter().for_each(Counter::reset);
        self.errors.lock().clear();
        self.commit_waits.reset();
        self.per_command.0.iter().for_each(CommandStats::reset);
    }
}

/// The first word of an error's text, if it can be an error code; otherwise `ERR`.
fn code_of(text: &str) -> &str {
    const LENGTH_MAX: usize = 31;
    // A script chooses the text, and the code becomes part of the name of a field in INFO.
    let is_code = |word: &&str| word.len() <= LENGTH_MAX && !word.contains(':');
    text.split_once(char::is_whitespace).map(|(word, _)| word).filter(is_code).unwrap_or("ERR")
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::command_table::CommandId;

    use super::*;

    #[test]
    fn the_present_percentile_forgets_earlier_commands() {
        let (stats, [quick, slow]) = (Stats::default(), [2_000, 2_000_000].map(DurationBucket::of));
        let after = |quick_calls, slow_calls| {
            let mut rows = RowNumber::all();
            stats.command(rows.next().unwrap()).add_timed(quick, quick_calls);
            stats.command(rows.next().unwrap()).add_timed(slow, slow_calls);
            stats.sample_durations(1000);
            stats.rates.p99()
        };
        assert_eq!([after(980, 20), after(99, 1), after(0, 0)], [Some(slow), Some(quick), None]);
    }

    #[test]
    fn durations_are_in_the_same_buckets_as_in_redis() {
        let microseconds: Vec<u64> = [0, 1031, 1032, 30_000, 33_023, 33_024, 1_000_000, 1 << 40]
            .map(|ns| DurationBucket::of(ns).microseconds())
            .into();
        assert_eq!(microseconds, [1, 1, 2, 33, 33, 66, 1056, 1_082_130]);
        let stats = CommandStats::default();
        stats.add_timed(DurationBucket::of(500), 3);
        stats.add_timed(DurationBucket::of(3000), 2);
        stats.by_scripts.add(1);
        let histogram: Vec<_> =
            stats.histogram().iter().map(|(duration, count)| (duration.microseconds(), *count)).collect();
        assert_eq!((histogram, stats.calls()), (vec![(1, 3), (4, 5)], 6));
        let percentiles =
            [0.0, 50.0, 60.0, 61.0, 100.0].map(|percent| stats.percentile(percent).microseconds());
        assert_eq!(percentiles, [1, 1, 1, 4, 4]);
    }

    #[test]
    fn a_rate_is_the_growth_in_a_second_also_after_a_reset() {
        let rate = Rate::default();
        let rates = [(100, 1000), (400, 2000), (30, 1000)].map(|(total, elapsed_ms)| {
            rate.sample(total, elapsed_ms);
            rate.per_second()
        });
        assert_eq!(rates, [100, 150, 30]);
    }

    #[test]
    fn errors_are_counted_by_code_up_to_a_number_of_codes() {
        let stats = Stats::default();
        for text in
            ["ERR syntax", "ERR no", "OOM command", "a-word-that-is-too-long-to-be-any-code x", "word"]
        {
            stats.count_error(text);
        }
        assert_eq!(stats.errors(), [("ERR".into(), 4), ("OOM".into(), 1)]);
        for number in 0..1000 {
            stats.count_error(&format!("E{number} x"));
        }
        assert_eq!((stats.errors().len(), stats.error_replies.get()), (ERROR_CODES_MAX, 1005));
        stats.command(RowNumber::of(CommandId::Get, CommandId::Get.spec())).failed.add(1);
        stats.reset();
        assert!(stats.errors().is_empty());
        assert_eq!(stats.command(RowNumber::of(CommandId::Get, CommandId::Get.spec())).failed.get(), 0);
    }

    #[test]
    fn an_error_of_a_script_cannot_add_lines_or_fields_to_info() {
        let codes = ["MY\r\nrole:slave x", "MY\nx y", "count:1 x"].map(code_of);
        assert_eq!(codes, ["MY", "MY", "ERR"]);
    }
}
