//! One operation of a client on a register: its key, command, times and outcome.

use std::fmt;
use std::sync::Arc;

/// A point in time. An operation that begins at the tick at which another one ends counts as concurrent with
/// it.
pub type Tick = u64;

/// The content of a register.
pub type Value = Arc<str>;

/// Makes a [`Value`] of a text.
pub fn value(text: impl AsRef<str>) -> Value {
    Arc::from(text.as_ref())
}

/// The command that a client sent.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Call {
    /// GET
    Get,
    /// SET
    Set(Value),
    /// INCRBY; the register holds an integer or nothing.
    Incr(i64),
    /// APPEND
    Append(Value),
    /// DEL
    Del,
    /// WATCH, GET (recorded as an operation of its own), MULTI, SET, EXEC. If EXEC is aborted, the operation
    /// has [`Outcome::Failed`].
    CompareAndSet {
        /// What the GET under WATCH saw.
        expected: Option<Value>,
        /// What EXEC set.
        new: Value,
    },
}

impl Call {
    /// Whether the call never changes the register.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get)
    }
}

/// The server's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// OK, to a SET or a compare-and-set.
    Done,
    /// The value, to a GET.
    Value(Option<Value>),
    /// The new value for INCR, the new length for APPEND, the number of deleted keys for DEL.
    Integer(i64),
}

/// How an operation ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// With this answer.
    Answered(Answer),
    /// It certainly had no effect and never will: the server's error says so, or EXEC was aborted.
    Failed,
    /// It may have had its effect, may have it at any later time, or never.
    Unknown,
}

/// One operation on one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The client's number.
    pub client: u32,
    /// The key.
    pub key: Arc<str>,
    /// The command.
    pub call: Call,
    /// When it was sent.
    pub invoked: Tick,
    /// When the client knew the outcome. If that is unknown: when the client gave up.
    pub returned: Tick,
    /// How it ended.
    pub outcome: Outcome,
}

impl Operation {
    /// The answer; `None` when the operation failed or its outcome is unknown.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Answered(answer) => Some(answer),
            Outcome::Failed | Outcome::Unknown => None,
        }
    }
}

/// All operations of a run.
#[derive(Clone, Default, Debug)]
pub struct History {
    /// In any order.
    pub operations: Vec<Operation>,
}

/// A register's content in readable form. Long values are shortened in the middle.
pub(super) struct Shown<'a>(pub Option<&'a Value>);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("nothing"),
            Some(text) if text.chars().count() > 60 => {
                let head: String = text.chars().take(12).collect();
                let tail: String = text.chars().skip(text.chars().count() - 40).collect();
                write!(f, "\"{head}…{tail}\" ({} bytes)", text.len())
            }
            Some(text) => write!(f, "{text:?}"),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get => f.write_str("GET"),
            Self::Set(new) => write!(f, "SET {}", Shown(Some(new))),
            Self::Incr(by) => write!(f, "INCRBY {by}"),
            Self::Append(tail) => write!(f, "APPEND {}", Shown(Some(tail))),
            Self::Del => f.write_str("DEL"),
            Self::CompareAndSet { expected, new } => {
                write!(f, "CAS {} to {}", Shown(expected.as_ref()), Shown(Some(new)))
            }
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered(Answer::Done) => f.write_str("OK"),
            Self::Answered(Answer::Value(seen)) => write!(f, "{}", Shown(seen.as_ref())),
            Self::Answered(Answer::Integer(number)) => write!(f, "{number}"),
            Self::Failed => f.write_str("failed"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}
