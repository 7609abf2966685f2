//! SLOWLOG: the commands that took longest, with their arguments shortened as in Redis.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::clients::ClientInfo;
use crate::command_table::{CommandId, Flag};
use crate::resp::Arguments;
use crate::{platform, secrets};

/// Arguments kept of a command (Redis: SLOWLOG_ENTRY_MAX_ARGC).
const ARGUMENTS_MAX: usize = 32;
/// Bytes kept of an argument (Redis: SLOWLOG_ENTRY_MAX_STRING).
const ARGUMENT_BYTES_MAX: usize = 128;

/// One slow command.
#[derive(Clone, Debug)]
pub struct SlowCommand {
    /// Ascending, never reused.
    pub id: u64,
    /// When it ran, wall clock, seconds.
    pub at_seconds: u64,
    /// How long it took.
    pub microseconds: u64,
    /// Its arguments, shortened.
    pub arguments: Vec<Vec<u8>>,
    /// The client's address.
    pub client_address: String,
    /// The client's name (CLIENT SETNAME).
    pub client_name: Vec<u8>,
}

/// The newest slow commands of a node.
pub struct Slowlog {
    /// `slowlog-log-slower-than`, nanoseconds; the highest number: off.
    threshold_ns: AtomicU64,
    /// `slowlog-max-len`.
    length_max: AtomicU64,
    next_id: AtomicU64,
    entries: Mutex<VecDeque<SlowCommand>>,
}

impl Slowlog {
    /// An empty slow log. It takes commands that take at least `threshold_us` microseconds, or none if that
    /// is negative.
    pub fn new(threshold_us: i64, length_max: u64) -> Self {
        Self {
            threshold_ns: AtomicU64::new(in_nanoseconds(threshold_us)),
            length_max: AtomicU64::new(length_max),
            next_id: AtomicU64::new(0),
            entries: Mutex::default(),
        }
    }

    /// Applies the configuration.
    pub fn configure(&self, threshold_us: i64, length_max: u64) {
        self.threshold_ns.store(in_nanoseconds(threshold_us), Ordering::Relaxed);
        self.length_max.store(length_max, Ordering::Relaxed);
    }

    /// Enters a command that took this long, if it is slow enough.
    #[inline]
    pub fn add_if_slow(
        &self,
        nanoseconds: u64,
        id: CommandId,
        arguments: Arguments<'_>,
        client: &ClientInfo,
    ) {
        if nanoseconds >= self.threshold_ns.load(Ordering::Relaxed) {
            self.add(nanoseconds, id, arguments, client);
        }
    }

    #[cold]
    fn add(&self, nanoseconds: u64, id: CommandId, arguments: Arguments<'_>, client: &ClientInfo) {
        if id.spec().has(Flag::SkipSlowlog) {
            return;
        }
        let entry = SlowCommand {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            at_seconds: platform::wall_clock_ms() / 1000,
            microseconds: nanoseconds / 1000,
            arguments: shorten(arguments),
            client_address: client.address.to_string(),
            client_name: client.name.lock().iter().copied().take(ARGUMENT_BYTES_MAX).collect(),
        };
        let mut entries = self.entries.lock();
        entries.push_front(entry);
        entries.truncate(self.length_max.load(Ordering::Relaxed) as usize);
    }

    /// SLOWLOG GET: the newest commands, newest first.
    pub fn newest(&self, count: usize) -> Vec<SlowCommand> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// SLOWLOG LEN: how many commands there are.
    pub fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// Whether there are no slow commands.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// SLOWLOG RESET: removes all commands.
    pub fn reset(&self) {
        self.entries.lock().clear();
    }
}

/// The threshold in nanoseconds. No command takes as long as the highest number, which stands for a negative
/// threshold.
fn in_nanoseconds(threshold_us: i64) -> u64 {
    u64::try_from(threshold_us).map_or(u64::MAX, |threshold_us| threshold_us.saturating_mul(1000))
}

/// A request without its passwords, and shortened if it is long.
pub fn shorten(arguments: Arguments<'_>) -> Vec<Vec<u8>> {
    let hidden = secrets::password_positions(arguments);
    let kept = if arguments.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { arguments.len() };
    let mut short: Vec<Vec<u8>> = arguments[..kept]
        .iter()
        .enumerate()
        .map(|(index, word)| match word.len() {
            _ if hidden.contains(&index) => secrets::REDACTED.to_vec(),
            0..=ARGUMENT_BYTES_MAX => word.to_vec(),
            length => {
                let mut cut = word[..ARGUMENT_BYTES_MAX].to_vec();
                cut.extend_from_slice(format!("... ({} more bytes)", length - ARGUMENT_BYTES_MAX).as_bytes());
                cut
            }
        })
        .collect();
    if kept < arguments.len() {
        short.push(format!("... ({} more arguments)", arguments.len() - kept).into_bytes());
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::Clients;

    #[test]
    fn commands_are_entered_from_the_threshold_on_and_none_when_it_is_negative() {
        let client = Clients::default().unlisted();
        let entered = |threshold_us, nanoseconds| {
            let slowlog = Slowlog::new(threshold_us, 9);
            slowlog.add_if_slow(nanoseconds, CommandId::Get, &[b"get", b"key"], &client);
            slowlog.len()
        };
        assert_eq!((entered(10, 9_999), entered(10, 10_000), entered(0, 0)), (0, 1, 1));
        assert_eq!(entered(-1, 1 << 60), 0);
    }

    #[test]
    fn long_requests_are_shortened_as_in_redis() {
        let long = [b'x'; 200];
        let words: Vec<&[u8]> = (0..40).map(|_| &long[..]).collect();
        let short = shorten(&words);
        assert_eq!(short.len(), 32);
        assert!(short[0].ends_with(b"... (72 more bytes)"));
        assert_eq!(short[31], b"... (9 more arguments)");
    }

    #[test]
    fn passwords_are_not_kept() {
        for (request, kept) in [
            ("auth geheim", "auth (redacted)"),
            ("AUTH default geheim", "AUTH (redacted) (redacted)"),
            ("HELLO 3 SETNAME auth AUTH default geheim", "HELLO 3 SETNAME auth AUTH (redacted) (redacted)"),
            (
                "CONFIG set maxmemory 5 RequirePass geheim cluster-secret geheim",
                "CONFIG set maxmemory 5 RequirePass (redacted) cluster-secret (redacted)",
            ),
            ("CONFIG GET requirepass", "CONFIG GET requirepass"),
            ("SET auth geheim", "SET auth geheim"),
        ] {
            let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
            assert_eq!(String::from_utf8(shorten(&words).join(&b' ')).unwrap(), kept);
        }
    }
}
