//! Finds a command's document and the values that the command's path selects, and writes the replies about
//! those values.

use holdfast_json::{Budget, JsonRef, Path, Text};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use crate::context::{CommandResult, DataContext};

/// The message contains both the WRONGTYPE code and the wording of Redis's JSON module, because some clients
/// look for the wording and others for the code.
const WRONG_TYPE: &str = "WRONGTYPE Existing key has wrong Redis type";
/// The path that is used if a command omits the path.
pub(super) const ROOT: &[u8] = b".";

pub(super) fn no_key() -> CommandError {
    CommandError::err("could not perform this operation on a key that doesn't exist")
}

/// The error for a path in the legacy syntax (without `$`) that selects no value, or no value of the `wanted`
/// type.
pub(super) fn no_value(path: &[u8], wanted: &str) -> CommandError {
    let path = String::from_utf8_lossy(&path[..path.len().min(128)]);
    let or = if wanted.is_empty() { "" } else { " or " };
    CommandError::err(format_args!("Path '{path}' does not exist{or}{wanted}"))
}

pub(super) fn path(text: &[u8]) -> CommandResult<Path> {
    Path::parse(text).map_err(CommandError::err)
}

/// Returns the path of a command whose optional last argument is a path.
pub(super) fn last_path<'a>(arguments: &[&'a [u8]]) -> CommandResult<&'a [u8]> {
    match arguments {
        [_, _] => Ok(ROOT),
        [_, _, path] => Ok(path),
        _ => Err(CommandError::wrong_arity(arguments)),
    }
}

pub(super) fn text(bytes: &[u8]) -> CommandResult<Text> {
    Text::parse(bytes).map_err(CommandError::err)
}

/// The document at `key`, if any.
pub(super) fn document<'d>(data: &'d LockedSlots<'_>, key: &[u8]) -> CommandResult<Option<JsonRef<'d>>> {
    match data.get(key) {
        None => Ok(None),
        Some(ValueRef::Json(json)) => Ok(Some(json.root())),
        Some(_) => Err(CommandError::Text(WRONG_TYPE.into())),
    }
}

/// The budget of work that a command may spend on evaluating paths in this document.
pub(super) fn budget_for(root: JsonRef<'_>) -> Budget {
    let mut budget = Budget::default();
    budget.grant(root);
    budget
}

pub(super) fn values<'d>(path: &'d Path, root: JsonRef<'d>) -> CommandResult<Vec<JsonRef<'d>>> {
    path.values(root, &mut budget_for(root)).map_err(CommandError::err)
}

/// Writes an answer for each selected value, and a null for each value that has no answer.
pub(super) fn write_each<R>(
    reply: &mut ReplyWriter<'_>,
    answers: impl ExactSizeIterator<Item = Option<R>>,
    write: impl Fn(&mut ReplyWriter<'_>, R),
) {
    reply.array(answers.len());
    for answer in answers {
        match answer {
            Some(answer) => write(reply, answer),
            None => reply.null(),
        }
    }
}

/// Describes how a read command handles a path that selects a value of the wrong type, or no value.
pub(super) struct Reading<'a> {
    pub path: &'a [u8],
    /// The description of the expected type, which ends the error message for a value of another type.
    pub wanted: &'static str,
    /// If set, a path in the legacy syntax (without `$`) that selects nothing gives a null instead of an
    /// error.
    pub may_be_missing: bool,
}

impl Reading<'_> {
    /// Replies with information about the document at the command's key. `write` receives only values of the
    /// `wanted` type.
    pub fn reply(
        self,
        context: &mut DataContext<'_, '_>,
        is_wanted: impl Fn(JsonRef<'_>) -> bool,
        write: impl Fn(&mut ReplyWriter<'_>, JsonRef<'_>),
    ) -> CommandResult {
        let DataContext { arguments, data, reply, .. } = context;
        let path = path(self.path)?;
        let Some(root) = document(data, arguments[1])? else {
            return path.is_legacy.then(|| reply.null()).ok_or_else(no_key);
        };
        let values = values(&path, root)?;
        if !path.is_legacy {
            // Deduct the cost of reading the values from the command's work budget, because a path can select
            // one large value many times.
            budget_for(root).spend_on(&values).map_err(CommandError::err)?;
            write_each(reply, values.into_iter().map(|value| is_wanted(value).then_some(value)), write);
            return Ok(());
        }
        match values.first() {
            Some(value) if is_wanted(*value) => write(reply, *value),
            None if self.may_be_missing => reply.null(),
            _ => return Err(no_value(self.path, self.wanted)),
        }
        Ok(())
    }
}
