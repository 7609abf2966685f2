//! SLOWLOG and COMMANDLOG: the newest commands that took long, had a large request, or had a large reply.
//! Their arguments are shortened as in Redis.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_protocol::command_table::{CommandId, Flag};
use holdfast_protocol::resp::Arguments;
use holdfast_storage::platform::locks::Mutex;

use super::clients::ClientInfo;
use crate::config::{Config, secrets};
use crate::platform;
use crate::stats::cost::Cost;

/// Arguments kept of a command (Redis: SLOWLOG_ENTRY_MAX_ARGC).
const ARGUMENTS_MAX: usize = 32;
/// Bytes kept of an argument (Redis: SLOWLOG_ENTRY_MAX_STRING).
const ARGUMENT_BYTES_MAX: usize = 128;

/// One command in a log.
#[derive(Clone, Debug)]
pub struct LoggedCommand {
    /// Ascending within its log, never reused.
    pub id: u64,
    /// When the command ran (wall clock, seconds).
    pub at_seconds: u64,
    /// The amount for which the command was logged: microseconds for a slow command, otherwise bytes.
    pub amount: u64,
    /// Its arguments, shortened.
    pub arguments: Vec<Vec<u8>>,
    /// The client's address.
    pub client_address: String,
    /// The client's name (CLIENT SETNAME).
    pub client_name: Vec<u8>,
}

/// The three logs of a node.
#[derive(Default)]
pub struct CommandLogs {
    /// Commands that took long. Its threshold is in nanoseconds.
    pub slow: CommandLog,
    /// Commands with a large request.
    pub large_request: CommandLog,
    /// Commands with a large reply.
    pub large_reply: CommandLog,
}

impl CommandLogs {
    /// Applies the configuration.
    pub fn configure(&self, config: &Config) {
        self.slow.configure(config.slowlog_log_slower_than.saturating_mul(1000), config.slowlog_max_len);
        self.large_request
            .configure(config.commandlog_request_larger_than, config.commandlog_large_request_max_len);
        self.large_reply
            .configure(config.commandlog_reply_larger_than, config.commandlog_large_reply_max_len);
    }

    /// Enters a command in each log whose threshold it reaches.
    #[inline]
    pub fn note(&self, id: CommandId, cost: &Cost<'_>, client: &ClientInfo) {
        if self.slow.takes(cost.nanoseconds)
            || self.large_reply.takes(cost.reply_bytes)
            || self.large_request.takes(cost.request_bytes_max())
        {
            self.add(id, cost, client);
        }
    }

    #[cold]
    fn add(&self, id: CommandId, cost: &Cost<'_>, client: &ClientInfo) {
        if id.spec().has(Flag::SkipSlowlog) {
            return;
        }
        if self.slow.takes(cost.nanoseconds) {
            self.slow.add(cost.nanoseconds / 1000, cost.args, client);
        }
        for (log, bytes) in
            [(&self.large_request, cost.request_bytes()), (&self.large_reply, cost.reply_bytes)]
        {
            if log.takes(bytes) {
                log.add(bytes, cost.args, client);
            }
        }
    }
}

/// The newest commands that have reached one threshold.
#[derive(Default)]
pub struct CommandLog {
    /// `u64::MAX`, which no command reaches, stands for a negative setting or a length of 0 (logging off).
    threshold: AtomicU64,
    length_max: AtomicU64,
    next_id: AtomicU64,
    entries: Mutex<VecDeque<LoggedCommand>>,
}

impl CommandLog {
    fn configure(&self, threshold: i64, length_max: u64) {
        let threshold = u64::try_from(threshold).ok().filter(|_| length_max > 0);
        self.threshold.store(threshold.unwrap_or(u64::MAX), Ordering::Relaxed);
        self.length_max.store(length_max, Ordering::Relaxed);
    }

    #[inline]
    fn takes(&self, amount: u64) -> bool {
        amount >= self.threshold.load(Ordering::Relaxed)
    }

    fn add(&self, amount: u64, arguments: Arguments<'_>, client: &ClientInfo) {
        let entry = LoggedCommand {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            at_seconds: platform::wall_clock_ms() / 1000,
            amount,
            arguments: shorten(arguments),
            client_address: client.address.to_string(),
            client_name: client.name.get().iter().copied().take(ARGUMENT_BYTES_MAX).collect(),
        };
        let mut entries = self.entries.lock();
        entries.push_front(entry);
        entries.truncate(self.length_max.load(Ordering::Relaxed) as usize);
    }

    /// The newest commands, newest first.
    pub fn newest(&self, count: usize) -> Vec<LoggedCommand> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// How many commands there are.
    pub fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes all commands.
    pub fn reset(&self) {
        self.entries.lock().clear();
    }
}

/// A request without its passwords, and shortened if it is long.
pub fn shorten(arguments: Arguments<'_>) -> Vec<Vec<u8>> {
    let hidden = secrets::password_positions(arguments);
    let kept = if arguments.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { arguments.len() };
    let mut short: Vec<Vec<u8>> = arguments[..kept]
        .iter()
        .enumerate()
        .map(|(index, word)| match word.len() {
            _ if hidden.binary_search(&index).is_ok() => secrets::REDACTED.to_vec(),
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
    use crate::client::clients::Clients;

    #[test]
    fn commands_are_entered_from_the_threshold_on_and_none_when_it_is_negative() {
        let client = Clients::default().unlisted();
        let entered = |threshold_us, nanoseconds| {
            let logs = CommandLogs::default();
            logs.configure(&Config { slowlog_log_slower_than: threshold_us, ..Config::default() });
            logs.note(
                CommandId::Get,
                &Cost { args: &[b"get", b"key"], nanoseconds, reply_bytes: 0 },
                &client,
            );
            logs.slow.len()
        };
        assert_eq!((entered(10, 9_999), entered(10, 10_000), entered(0, 0)), (0, 1, 1));
        assert_eq!(entered(-1, 1 << 60), 0);
    }

    #[test]
    fn a_log_without_room_takes_no_commands() {
        let log = CommandLog::default();
        log.configure(0, 0);
        assert!(!log.takes(1 << 60));
    }

    #[test]
    fn long_requests_are_shortened_as_in_redis() {
        let long = [b'x'; 200];
        let args: Vec<&[u8]> = (0..40).map(|_| &long[..]).collect();
        let short = shorten(&args);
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
