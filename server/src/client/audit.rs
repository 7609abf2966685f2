//! The audit lines of the node's log: administrative commands with their sender and outcome, and the logins
//! and commands that ACL rules have refused. They show who did what after an incident.

use std::net::SocketAddr;

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::{CommandSpec, Flag};
use holdfast_protocol::resp::{Arguments, quoting};
use holdfast_storage::platform::locks::Mutex;

use super::clients::ClientInfo;
use super::command_log;
use crate::acl::{Audit, Reach, User};
use crate::config::secrets;
use crate::logging::AUDIT;

/// Subcommands of DEBUG that change nothing. The command table has no rows for them.
const DEBUG_VIEWS: [&str; 5] = ["DIGEST", "DIGEST-VALUE", "SLOT-DIGEST", "OBJECT", "HELP"];
/// Maximum bytes of an ACL SETUSER that are logged. This exceeds the limit on a user's rules, so padding
/// cannot push a granted permission out of the log line.
const RULES_BYTES_MAX: usize = 160 << 10;
/// The limits for logging CONFIG SET: the number of arguments, which is more than all directives with their
/// values need, and the bytes logged of each argument.
const CONFIG_ARGS_MAX: usize = 1024;
const CONFIG_ARG_BYTES_MAX: usize = 1024;
/// Maximum number of characters that are logged of a failed command, and of its error.
const FAILED_CHARS_MAX: usize = 1024;
/// Unauthenticated clients must not flood the log, so only a few refusals of each kind are logged per period.
const REFUSALS_PERIOD_MS: u64 = 60_000;
const REFUSAL_LINES_MAX: u64 = 10;

/// An administrative command and its sender, without passwords.
pub struct AuditedCommand {
    client: SocketAddr,
    user: String,
    name: String,
    command: String,
    /// An argument was redacted. The command's error text might quote that argument.
    has_password: bool,
    /// Whether tools send this command over and over, so that it is logged only once per connection.
    pub is_stream: bool,
}

impl AuditedCommand {
    /// Returns `None` unless the command is to be logged. `streams` names the continuously sent commands that
    /// have already been logged once.
    #[inline]
    pub fn of(
        spec: &CommandSpec,
        arguments: Arguments<'_>,
        client: &ClientInfo,
        streams: &[&str],
    ) -> Option<Box<Self>> {
        is_logged(spec, arguments, streams).then(|| Self::new(spec, arguments, client))
    }

    /// Creates the audit entry for a command whose handler decides when the entry is logged.
    #[cold]
    pub fn new(spec: &CommandSpec, arguments: Arguments<'_>, client: &ClientInfo) -> Box<Self> {
        let is_plain = |word: &[u8]| {
            !word.is_empty() && word.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'"')
        };
        let shown = |word: &Vec<u8>| {
            if is_plain(word) { String::from_utf8_lossy(word).into_owned() } else { quoting::quoted(word) }
        };
        let args = logged_args(spec, arguments);
        let this = Box::new(Self {
            client: client.address,
            user: client.user.get().escape_debug().to_string(),
            name: String::from_utf8_lossy(&client.name.get()).chars().take(128).collect(),
            command: args.iter().map(shown).collect::<Vec<_>>().join(" "),
            has_password: args.iter().any(|word| word == secrets::REDACTED),
            is_stream: matches!(Reach::of(spec, arguments), Some(Reach { audit: Audit::Stream(_), .. })),
        });
        // Log DEBUG before it runs, because it may end the process or block its worker.
        if spec.name == "debug" {
            this.log_begun();
        }
        this
    }

    /// Logs that the command has begun. Used when its outcome is known only later, or never.
    pub fn log_begun(&self) {
        self.log("an administrative command has begun", None);
    }

    /// Logs that the command has succeeded.
    pub fn log_done(&self) {
        self.log("an administrative command has run", None);
    }

    /// Logs that the command was answered with this error.
    pub fn log_error(&self, error: &str) {
        let shown = if self.has_password { error.split(' ').next().unwrap_or_default() } else { error };
        self.log("an administrative command was refused, or has failed", Some(shown));
    }

    /// Logs that the command was answered with this encoded reply.
    pub fn log_reply(&self, reply: &[u8]) {
        match reply.strip_prefix(b"-") {
            Some(error) => self.log_error(&String::from_utf8_lossy(error.trim_ascii_end())),
            None => self.log_done(),
        }
    }

    fn log(&self, message: &str, error: Option<&str>) {
        let cut = |text: &str| text.chars().take(FAILED_CHARS_MAX).collect::<String>();
        let Self { client, user, name, command, .. } = self;
        let command = if error.is_some() { cut(command) } else { command.clone() };
        let error = error.map(cut);
        tracing::info!(target: AUDIT, %client, %user, name, command, error, "{message}");
    }
}

fn is_logged(spec: &CommandSpec, arguments: Arguments<'_>, streams: &[&str]) -> bool {
    if let Some(reach) = Reach::of(spec, arguments) {
        return match reach.audit {
            Audit::No => false,
            Audit::Each(_) => true,
            Audit::Stream(_) => !streams.contains(&spec.name),
        };
    }
    let has = |index: usize, word: &str| arguments.get(index).is_some_and(|found| is(found, word));
    spec.has(Flag::Audited)
        && match spec.name {
            "debug" => !DEBUG_VIEWS.iter().any(|view| has(1, view)),
            "acl|log" => has(2, "RESET"),
            _ => true,
        }
}

fn logged_args(spec: &CommandSpec, arguments: Arguments<'_>) -> Vec<Vec<u8>> {
    if let Some(Reach { audit: Audit::Each(shown) | Audit::Stream(shown), .. }) = Reach::of(spec, arguments)
        && shown < arguments.len()
    {
        return command_log::shorten(&[&arguments[..shown], &[secrets::REDACTED]].concat());
    }
    if spec.name == "debug" {
        // Log only the command and subcommand, because further arguments may be keys.
        return command_log::shorten(&arguments[..arguments.len().min(2)]);
    }
    let (args_max, arg_bytes_max) = match spec.name {
        "config|set" | "hf.config|set" => (CONFIG_ARGS_MAX, CONFIG_ARG_BYTES_MAX),
        "acl|setuser" => {
            let mut bytes = 0;
            let fits = |word: &&&[u8]| {
                bytes += word.len() + 1;
                bytes <= RULES_BYTES_MAX
            };
            (arguments.iter().take_while(fits).count(), RULES_BYTES_MAX)
        }
        _ => return command_log::shorten(arguments),
    };
    let kept = &arguments[..arguments.len().min(args_max)];
    let hidden = secrets::password_positions(kept);
    let shown = |(index, word): (usize, &&[u8])| {
        let is_hidden = match (spec.name, index) {
            ("acl|setuser", 2) => word.contains(&b'>'),
            ("acl|setuser", 3..) => !User::is_rule_without_password(word),
            _ => hidden.binary_search(&index).is_ok(),
        };
        if is_hidden { secrets::REDACTED.to_vec() } else { word[..word.len().min(arg_bytes_max)].to_vec() }
    };
    let rest = (kept.len() < arguments.len())
        .then(|| format!("... ({} more arguments)", arguments.len() - kept.len()));
    kept.iter().enumerate().map(shown).chain(rest.map(String::into_bytes)).collect()
}

/// Logs refusals of one kind: a line for each of the first few in a minute, then one line with the count of
/// the rest.
pub struct RefusalLog {
    kind: &'static str,
    period: Mutex<Option<Period>>,
}

struct Period {
    began_ms: u64,
    count: u64,
    last_client: SocketAddr,
}

impl RefusalLog {
    /// `kind` is what is refused, such as `login`.
    pub const fn new(kind: &'static str) -> Self {
        Self { kind, period: Mutex::new(None) }
    }

    /// Records a refusal. `user` and `why` must not be text from an unauthenticated client, which could be a
    /// password. `now_ms` is monotonic time.
    pub fn add(&self, client: SocketAddr, user: &str, why: &str, now_ms: u64) {
        let mut period = self.period.lock();
        let present = period.get_or_insert(Period { began_ms: now_ms, count: 0, last_client: client });
        present.count += 1;
        present.last_client = client;
        let has_line = present.count <= REFUSAL_LINES_MAX;
        drop(period);
        if has_line {
            tracing::warn!(target: AUDIT, %client, user, why, "a {} was refused", self.kind);
        }
    }

    /// Starts a new minute if the current one is over. Returns how many refusals of the past minute were not
    /// logged individually.
    pub fn sum_up(&self, now_ms: u64) -> u64 {
        let ended =
            self.period.lock().take_if(|period| now_ms.saturating_sub(period.began_ms) >= REFUSALS_PERIOD_MS);
        let Some(Period { count, last_client, .. }) = ended.filter(|period| period.count > REFUSAL_LINES_MAX)
        else {
            return 0;
        };
        let count = count - REFUSAL_LINES_MAX;
        tracing::warn!(target: AUDIT, count, %last_client, "more {}s were refused within a minute; see ACL LOG", self.kind);
        count
    }
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::command_table::resolve;

    #[test]
    fn refusals_without_a_line_are_counted_when_their_minute_is_over() {
        let (log, client) = (super::RefusalLog::new("login"), ([10, 0, 0, 1], 1).into());
        for began_ms in [0, 70_000] {
            (0..25).for_each(|_| log.add(client, "app", "wrong password", began_ms));
            assert_eq!([59_999, 60_000, 60_001].map(|ms| log.sum_up(began_ms + ms)), [0, 15, 0]);
        }
    }

    #[test]
    fn commands_that_change_the_node_are_logged() {
        let is_logged = |request: &str| {
            let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
            let (_, spec) = resolve(&words).expect("a command");
            super::is_logged(spec, &words, &[])
        };
        for request in ["flushall", "config SET maxmemory 1", "cluster failover", "DEBUG panic"] {
            assert!(is_logged(request), "{request}");
        }
        for request in ["config get *", "cluster SLOTS", "cluster getslotmigrations", "get k", "debug digest"]
        {
            assert!(!is_logged(request), "{request}");
        }
    }
}
