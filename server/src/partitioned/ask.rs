//! Requests (`Ask`) to the masters of a set's parts: ordinary commands and HF.PART, in the parts database. A
//! request is about one part, or about all parts that a master has.

use std::future::Future;

use holdfast_commands::context::CommandResult;
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::CommandError;
use holdfast_protocol::resp::Answer;

/// A command for the master of a slot.
#[derive(Clone, Debug)]
pub struct Ask {
    /// The slot of its key.
    pub slot: SlotId,
    /// The command's arguments, including its name.
    pub args: Vec<Vec<u8>>,
    /// Whether the command may be resent when its outcome is unknown: it only reads, or is idempotent.
    pub may_repeat: bool,
    /// Whether the command is harmless if it runs after later commands. If it is not, the command is never
    /// resent to a master that may still receive the first copy on an abandoned connection.
    pub may_run_late: bool,
}

impl Ask {
    /// A command that may be sent again.
    pub fn repeatable<W: AsRef<[u8]>>(slot: SlotId, args: &[W]) -> Self {
        let args = args.iter().map(|word| word.as_ref().to_vec()).collect();
        Self { slot, args, may_repeat: true, may_run_late: true }
    }

    /// A command that may be sent again, but must not run late: it could recreate something that was deleted
    /// since.
    pub fn creating<W: AsRef<[u8]>>(slot: SlotId, args: &[W]) -> Self {
        Self { may_run_late: false, ..Self::repeatable(slot, args) }
    }
}

/// A request about all parts of a set. Each master answers once, for the parts that it has. The request only
/// reads, so it may be resent.
#[derive(Clone, Debug)]
pub struct JointAsk {
    /// The command's arguments before the keys.
    pub args: Vec<Vec<u8>>,
    /// The slots and the keys of the parts.
    pub parts: Vec<(SlotId, Vec<u8>)>,
}

/// The masters of a cluster, or a test double for them.
pub trait Masters {
    /// Sends all requests concurrently, and returns the answers in the same order. A master's error reply
    /// becomes an `Err`.
    fn ask(&self, asks: Vec<Ask>) -> impl Future<Output = Vec<CommandResult<Answer>>>;

    /// Asks each master once; together the answers cover all parts. Returns `None` if a master answers with
    /// an error. The caller then asks about the parts one by one, which either reveals the error or waits for
    /// a migrating slot.
    fn ask_jointly(&self, _: JointAsk) -> impl Future<Output = Option<Vec<Answer>>> {
        async { None }
    }

    /// Call this before requests whose answers may take much memory. Takes the worker's lock for such reads,
    /// and holds it until the calling command has ended.
    ///
    /// # Errors
    /// When the wait for the lock times out.
    fn begin_long_read(&self) -> impl Future<Output = CommandResult> {
        async { Ok(()) }
    }

    /// As [`Self::ask`], but every request must succeed.
    ///
    /// # Errors
    /// The first error. If other parts have already made a change that cannot be repeated, the error's text
    /// says so.
    fn ask_all(&self, asks: Vec<Ask>) -> impl Future<Output = CommandResult<Vec<Answer>>> {
        let may_repeat = asks.iter().all(|ask| ask.may_repeat);
        async move {
            let answers = self.ask(asks).await;
            let is_half_done = !may_repeat && answers.iter().any(Result::is_ok);
            let answers: CommandResult<Vec<Answer>> = answers.into_iter().collect();
            answers.map_err(|error| {
                if is_half_done {
                    CommandError::Text(
                        format!(
                            "ERR the command was applied in some parts of the set, but not in others: {error}"
                        )
                        .into(),
                    )
                } else {
                    error
                }
            })
        }
    }

    /// Sends a single request.
    ///
    /// # Errors
    /// The master's error.
    fn ask_one(&self, ask: Ask) -> impl Future<Output = CommandResult<Answer>> {
        async move { self.ask(vec![ask]).await.pop().unwrap_or_else(|| Err(unexpected())) }
    }
}

/// The error for an answer of an unexpected type.
pub fn unexpected() -> CommandError {
    CommandError::Text("ERR a node of the cluster gave an answer that this version does not know".into())
}

/// The number in an answer.
///
/// # Errors
/// When the answer is not a number, or is negative.
pub fn number(answer: &Answer) -> CommandResult<u64> {
    match answer {
        Answer::Integer(number) => u64::try_from(*number).map_err(|_| unexpected()),
        _ => Err(unexpected()),
    }
}
