//! Redis's error texts. A text that only one command uses is defined with that command, as
//! [`CommandError::Text`].

use std::borrow::Cow;
use std::fmt;

use holdfast_ids::SlotId;
use holdfast_storage::log::LogHealth;
use holdfast_storage::slots::Refusal;

use super::table::CommandId;
use crate::resp::{Arguments, ProtocolError};

/// The result of every command's handler, and of what it calls.
pub type CommandResult<T = ()> = Result<T, CommandError>;

/// Why a command was refused. Its text begins with the code that clients evaluate (`ERR`, `WRONGTYPE`,
/// `MOVED` …).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandError {
    /// The key holds a value of another type.
    WrongType,
    /// The arguments do not follow the command's grammar.
    Syntax,
    /// An argument, or a stored value, is not a 64-bit integer.
    NotAnInteger,
    /// An argument, or a stored value, is not a number.
    NotAFloat,
    /// The key does not exist, but the command needs it.
    NoSuchKey,
    /// The list has no element at this index.
    IndexOutOfRange,
    /// A number is outside its range, or negative where it must not be.
    OutOfRange,
    /// The result would not fit in 64 bits.
    Overflow,
    /// The result would be infinite or not a number.
    NanOrInfinity,
    /// A string would grow beyond `proto-max-bulk-len`.
    StringTooLong,
    /// An expire time is too large, or not positive.
    InvalidExpire {
        /// The command, in lower case.
        command: &'static str,
    },
    /// A SCAN cursor is not a valid number.
    InvalidCursor,
    /// Two different keys are needed, and both are the same.
    SameObject,
    /// The bytes are not a valid request. The connection is closed.
    Protocol(ProtocolError),
    /// The client speaks HTTP. The connection is closed.
    Http,
    /// The client must authenticate first.
    NoAuth,
    /// The user name or the password is wrong.
    WrongPass,
    /// The command is not allowed in a transaction.
    NotInTransaction,
    /// MULTI inside MULTI.
    NestedMulti,
    /// EXEC outside MULTI.
    ExecWithoutMulti,
    /// DISCARD outside MULTI.
    DiscardWithoutMulti,
    /// WATCH inside MULTI.
    WatchInsideMulti,
    /// EXEC, after a command was refused when it was queued.
    ExecAbort,
    /// The queued commands would take more memory than a client may send.
    TransactionTooLarge {
        /// `client-query-buffer-limit`, bytes.
        limit: usize,
    },
    /// Another node serves the slot, and the client should send its requests for the slot there.
    Moved {
        /// The slot.
        slot: SlotId,
        /// `host:port`.
        address: String,
    },
    /// In cluster mode: the command's keys belong to several slots.
    CrossSlot,
    /// A part of a partitioned sorted set cannot answer at the moment. The requesting node retries.
    TryAgain,
    /// The request cannot run yet. Its changes are rolled back and it is run again, so no client sees this
    /// error.
    RunAgain(RunAgain),
    /// The command exceeds a limit that holdfast has and Redis does not. Holds the complete error text.
    OwnLimit(Cow<'static, str>),
    /// A transaction or script hit a limit midway and must be rolled back. Holds the complete error text.
    Aborted(Box<str>),
    /// The cluster cannot serve requests.
    ClusterDown,
    /// The cluster is down, and this node only answers reads (`cluster-allow-reads-when-down`).
    ClusterDownReadOnly,
    /// No node owns the slot.
    ClusterDownUnbound,
    /// This server does not run in cluster mode.
    ClusterDisabled,
    /// The storage layer has refused a change. The server replaces this error with the result of
    /// [`Self::refused`] when the handler has returned.
    Refused(Refusal),
    /// A write was sent to a replica.
    ReadOnly,
    /// The data is still being loaded.
    Loading,
    /// The link to the master is down and `replica-serve-stale-data` is no.
    MasterDown,
    /// The log accepts no writes. The text says why.
    Misconf(Box<str>),
    /// More memory is used than `maxmemory` allows.
    Oom,
    /// The data are larger than `maxdata` allows.
    OverMaxdata,
    /// Fewer good replicas than `min-replicas-to-write`.
    NoReplicas,
    /// The key holds a partitioned sorted set, whose members are in other slots. Commands that support such
    /// sets then query those slots.
    Partitioned,
    /// Any other error: the whole text, which begins with the code.
    Text(Cow<'static, str>),
}

/// Why a request has to be run again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunAgain {
    /// This node's role is changing, or the slot is migrating to another shard.
    OwnerUnsettled,
    /// Another request, such as a long script, holds a slot that this request needs.
    SlotBusy,
    /// One of a script's commands had to be run again, so the whole script starts over.
    ScriptRestarts,
    /// The function libraries have changed since the request read them.
    LibrariesChanged,
    /// A search index is still being built, or contains changes that are not committed yet.
    IndexNotReady,
    /// The data changed during every attempt of a search to read it as of a single point in time.
    DataChanged,
    /// A search needs more steps than a worker may spend on it. It has to run on another thread.
    SearchTooLong,
    /// A long search is running on another thread.
    SearchRunning,
}

impl RunAgain {
    const fn text(self) -> &'static str {
        match self {
            Self::OwnerUnsettled => "TRYAGAIN The slot is being handed over to another master",
            Self::SlotBusy => "TRYAGAIN Another request is using the slot",
            Self::ScriptRestarts => "TRYAGAIN The script has to start again",
            Self::LibrariesChanged => "TRYAGAIN The function libraries have just changed",
            Self::IndexNotReady => "TRYAGAIN The search index is not ready yet",
            Self::DataChanged => "TRYAGAIN The data changed during the search",
            Self::SearchTooLong => "TRYAGAIN The search takes long and must run again on a separate thread",
            Self::SearchRunning => "TRYAGAIN The search is still running",
        }
    }
}

impl From<RunAgain> for CommandError {
    fn from(reason: RunAgain) -> Self {
        Self::RunAgain(reason)
    }
}

impl From<Refusal> for CommandError {
    #[cold]
    fn from(why: Refusal) -> Self {
        Self::Refused(why)
    }
}

// Every command returns a `Result` with this error, so it must stay small.
const _: () = assert!(size_of::<CommandError>() <= 32);

impl CommandError {
    /// An error with the general code `ERR`, followed by `why`.
    pub fn err(why: impl fmt::Display) -> Self {
        Self::Text(format!("ERR {why}").into())
    }

    /// An error with exactly this text, which normally begins with a code.
    pub fn text(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Text(text.into())
    }

    /// Whether this error rolls back a transaction or script ([`Self::Aborted`]). Redis would not fail midway
    /// for such a reason, so holdfast must not leave the work half done.
    pub fn aborts_group(&self) -> bool {
        matches!(
            self,
            Self::OwnLimit(_)
                | Self::Aborted(_)
                | Self::Refused(Refusal::NoMemory | Refusal::NoSpace)
                | Self::Oom
                | Self::OverMaxdata
                | Self::Misconf(_)
                | Self::NoReplicas
                | Self::NotInTransaction
        )
    }

    /// Error for `arguments` that begin with an unknown command name. [`Self::Http`] if that name shows that
    /// the client speaks HTTP.
    pub fn unknown_command(arguments: Arguments<'_>) -> Self {
        const SHOWN: usize = 128;
        // Any web page can make a browser on this machine send an HTTP request to this port, and the lines of
        // the request's body would run as inline commands. So the connection is closed at the first line that
        // can only come from HTTP.
        let is_http =
            |name: &&[u8]| name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:");
        if arguments.first().is_some_and(is_http) {
            return Self::Http;
        }
        let mut shown = String::new();
        for argument in arguments.iter().skip(1) {
            if shown.len() >= SHOWN {
                break;
            }
            shown.push_str(&format!("'{}' ", cut(argument, SHOWN - shown.len())));
        }
        let name = cut(arguments.first().copied().unwrap_or_default(), SHOWN);
        Self::Text(format!("ERR unknown command '{name}', with args beginning with: {shown}").into())
    }

    /// Error for a container command without a subcommand of that name.
    pub fn unknown_subcommand(arguments: Arguments<'_>) -> Self {
        let container =
            String::from_utf8_lossy(arguments.first().copied().unwrap_or_default()).to_uppercase();
        let name = cut(arguments.get(1).copied().unwrap_or_default(), 128);
        Self::Text(format!("ERR unknown subcommand '{name}'. Try {container} HELP.").into())
    }

    /// Error for a subcommand whose arguments do not follow its grammar.
    pub fn subcommand_syntax(arguments: Arguments<'_>) -> Self {
        let container =
            String::from_utf8_lossy(arguments.first().copied().unwrap_or_default()).to_uppercase();
        let name = cut(arguments.get(1).copied().unwrap_or_default(), 128);
        Self::Text(
            format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
            )
            .into(),
        )
    }

    /// Error for a command, or a subcommand, with a wrong number of arguments.
    pub fn wrong_arity(arguments: Arguments<'_>) -> Self {
        let id = arguments.first().and_then(|name| CommandId::lookup(name));
        let name = match id {
            Some(id) => Cow::Borrowed(id.spec_for(arguments).name),
            None => Cow::Owned(cut(arguments.first().copied().unwrap_or_default(), 128)),
        };
        Self::Text(format!("ERR wrong number of arguments for '{name}' command").into())
    }

    /// Error for `what`, which is longer than the `bytes_max` that fit in a log record.
    pub fn too_long(what: &str, bytes_max: usize) -> Self {
        Self::OwnLimit(format!("ERR {what} of more than {bytes_max} bytes cannot be written").into())
    }

    /// Error for a write that the log does not accept, because of `reason`.
    #[cold]
    pub fn misconf(reason: &(impl fmt::Display + ?Sized)) -> Self {
        Self::Misconf(reason.to_string().into())
    }

    /// The error that a client gets for a command whose change was refused.
    pub fn refused(why: Refusal) -> Self {
        match why {
            Refusal::Closed | Refusal::ImportTarget => Self::ReadOnly,
            Refusal::UpgradeUnfinished => {
                Self::Text(format!("ERR {}", holdfast_ids::UPGRADE_UNFINISHED).into())
            }
            Refusal::NoMemory => Self::Oom,
            Refusal::NoSpace => Self::misconf(&LogHealth::NoSpace),
        }
    }

    /// Whether the connection is closed after this error.
    pub fn closes_connection(&self) -> bool {
        matches!(self, Self::Protocol(_) | Self::Http)
    }

    /// Whether EXEC fails if this error occurs while a transaction is being queued. False for errors of
    /// commands that run at once instead of being queued.
    pub fn fails_transaction(&self) -> bool {
        !matches!(self, Self::NestedMulti | Self::WatchInsideMulti | Self::ExecAbort)
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Self::Syntax => "ERR syntax error",
            Self::NotAnInteger => "ERR value is not an integer or out of range",
            Self::NotAFloat => "ERR value is not a valid float",
            Self::NoSuchKey => "ERR no such key",
            Self::IndexOutOfRange => "ERR index out of range",
            Self::OutOfRange => "ERR value is out of range",
            Self::Overflow => "ERR increment or decrement would overflow",
            Self::NanOrInfinity => "ERR increment would produce NaN or Infinity",
            Self::StringTooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            Self::InvalidExpire { command } => {
                return write!(f, "ERR invalid expire time in '{command}' command");
            }
            Self::InvalidCursor => "ERR invalid cursor",
            Self::SameObject => "ERR source and destination objects are the same",
            Self::Protocol(error) => return write!(f, "ERR {error}"),
            Self::Http => "ERR this port does not accept HTTP requests",
            Self::NoAuth => "NOAUTH Authentication required.",
            Self::WrongPass => "WRONGPASS invalid username-password pair or user is disabled.",
            Self::NotInTransaction => "ERR Command not allowed inside a transaction",
            Self::NestedMulti => "ERR MULTI calls can not be nested",
            Self::ExecWithoutMulti => "ERR EXEC without MULTI",
            Self::DiscardWithoutMulti => "ERR DISCARD without MULTI",
            Self::WatchInsideMulti => "ERR WATCH inside MULTI is not allowed",
            Self::ExecAbort => "EXECABORT Transaction discarded because of previous errors.",
            Self::TransactionTooLarge { limit } => {
                return write!(
                    f,
                    "ERR the transaction is discarded: its commands take more than client-query-buffer-limit ({limit} bytes)"
                );
            }
            Self::Moved { slot, address } => return write!(f, "MOVED {slot} {address}"),
            Self::CrossSlot => "CROSSSLOT Keys in request don't hash to the same slot",
            Self::TryAgain => "TRYAGAIN A part of the partitioned sorted set is temporarily unavailable",
            Self::OwnLimit(text) => text,
            Self::Aborted(text) => text,
            Self::RunAgain(reason) => reason.text(),
            Self::ClusterDown => "CLUSTERDOWN The cluster is down",
            Self::ClusterDownReadOnly => "CLUSTERDOWN The cluster is down and only accepts read commands",
            Self::ClusterDownUnbound => "CLUSTERDOWN Hash slot not served",
            Self::ClusterDisabled => "ERR This instance has cluster support disabled",
            Self::Refused(why) => return Self::refused(*why).fmt(f),
            Self::ReadOnly => "READONLY You can't write against a read only replica.",
            Self::Loading => "LOADING holdfast is loading the dataset in memory",
            Self::MasterDown => {
                "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
            }
            Self::Misconf(reason) => return write!(f, "MISCONF holdfast cannot log writes: {reason}"),
            Self::Oom => "OOM command not allowed when used memory > 'maxmemory'.",
            Self::OverMaxdata => "OOM command not allowed when data size > 'maxdata'.",
            Self::NoReplicas => "NOREPLICAS Not enough good replicas to write.",
            Self::Partitioned => {
                "ERR the key holds a partitioned sorted set. It cannot be used by this command, in MULTI, with WATCH or in a script: send ZADD, \
                 ZRANGE and similar commands by themselves, or copy what you need to an ordinary key"
            }
            Self::Text(text) => text,
        })
    }
}

impl std::error::Error for CommandError {}

impl From<ProtocolError> for CommandError {
    fn from(error: ProtocolError) -> Self {
        Self::Protocol(error)
    }
}

fn cut(bytes: &[u8], length: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(length)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_command_shows_some_of_its_arguments() {
        let long = vec![b'a'; 200];
        let error = CommandError::unknown_command(&[b"xx", &long, b"b"]);
        let shown = "a".repeat(128);
        assert_eq!(
            error.to_string(),
            format!("ERR unknown command 'xx', with args beginning with: '{shown}' ")
        );
    }

    #[test]
    fn redirections_name_slot_and_address() {
        let slot = SlotId::from_key(b"foo");
        let moved = CommandError::Moved { slot, address: "127.0.0.1:7001".to_owned() };
        assert_eq!(moved.to_string(), "MOVED 12182 127.0.0.1:7001");
    }

    #[test]
    fn only_another_protocol_ends_the_connection() {
        assert!(CommandError::from(ProtocolError::InvalidBulkLength).closes_connection());
        for line in [&[b"POST".as_slice(), b"/", b"HTTP/1.1"][..], &[b"Host:", b"localhost"]] {
            assert!(CommandError::unknown_command(line).closes_connection());
        }
        assert!(!CommandError::unknown_command(&[b"posts"]).closes_connection());
        assert!(!CommandError::Syntax.closes_connection());
        assert_eq!(
            CommandError::Protocol(ProtocolError::ExpectedDollar(b'f')).to_string(),
            "ERR Protocol error: expected '$', got 'f'"
        );
    }
}
