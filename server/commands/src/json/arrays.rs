//! Reads and changes arrays.

use std::borrow::Cow;
use std::ops::Range;

use holdfast_json::{Edit, JsonRef, Kind, Step, Text};
use holdfast_protocol::command_table::arguments::integer;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;

use super::access::{ROOT, Reading, last_path, text};
use super::changes::change_each;
use crate::context::{CommandResult, DataContext};
use crate::indexes::range_from_head;

const WANTED: &str = "not an array";

fn is_array(value: JsonRef<'_>) -> bool {
    value.kind() == Kind::Array
}

fn length_of(value: JsonRef<'_>) -> Option<usize> {
    is_array(value).then(|| value.count())
}

/// Converts `index`, which counts from the end if it is negative, to an index from the start. The result may
/// be outside the array.
fn from_head(index: i64, length: usize) -> i64 {
    if index < 0 { index.saturating_add_unsigned(length as u64) } else { index }
}

fn removal(range: Range<usize>) -> Option<Edit<'static>> {
    let values = Cow::Owned(Text::array(&[]));
    (!range.is_empty()).then_some(Edit::Splice { start: range.start, removed: range.len(), values })
}

/// JSON.ARRLEN key \[path\]
pub fn arrlen(context: &mut DataContext<'_, '_>) -> CommandResult {
    let reading = Reading { path: last_path(context.arguments)?, wanted: WANTED, may_be_missing: false };
    reading.reply(context, is_array, |reply, array| reply.count(array.count()))
}

/// JSON.ARRINDEX key path value [start \[stop\]]
pub fn arrindex(context: &mut DataContext<'_, '_>) -> CommandResult {
    let arguments = context.arguments;
    if arguments.len() > 6 {
        return Err(CommandError::wrong_arity(arguments));
    }
    let bound = |at: usize| arguments.get(at).map_or(Ok(0), |word| integer(word));
    let wanted = text(arguments[3])?;
    let start = bound(4)?;
    let stop = bound(5)?;
    let write = |reply: &mut ReplyWriter<'_>, array: JsonRef<'_>| {
        let length = array.count();
        let start = from_head(start, length).clamp(0, length.saturating_sub(1) as i64) as usize;
        let stop = if stop == 0 { length } else { from_head(stop, length).max(0) as usize };
        let mut elements = array.items_from(start).take(stop.saturating_sub(start));
        let found = elements.position(|(_, element)| wanted.root().is_same(element));
        reply.integer(found.map_or(-1, |number| (start + number) as i64));
    };
    Reading { path: arguments[2], wanted: WANTED, may_be_missing: false }.reply(context, is_array, write)
}

/// JSON.ARRAPPEND key path value [value …]
pub fn arrappend(context: &mut DataContext<'_, '_>) -> CommandResult {
    insert(context, &context.arguments[3..], None)
}

/// JSON.ARRINSERT key path index value [value …]
pub fn arrinsert(context: &mut DataContext<'_, '_>) -> CommandResult {
    insert(context, &context.arguments[4..], Some(integer(context.arguments[3])?))
}

fn insert(context: &mut DataContext<'_, '_>, texts: &[&[u8]], index: Option<i64>) -> CommandResult {
    let values = Text::array(&texts.iter().map(|bytes| text(bytes)).collect::<Result<Vec<_>, _>>()?);
    let answers = change_each(context, context.arguments[2], |array| {
        let Some(length) = length_of(array) else { return Ok(None) };
        let start = index.map_or(Ok(length), |index| usize::try_from(from_head(index, length)));
        let start = start
            .ok()
            .filter(|start| *start <= length)
            .ok_or_else(|| CommandError::err("index out of bounds"))?;
        Ok(Some((
            length + texts.len(),
            vec![Edit::Splice { start, removed: 0, values: Cow::Borrowed(&values) }],
        )))
    })?;
    answers.write(&mut context.reply, WANTED, |reply, length| reply.count(length))
}

/// JSON.ARRPOP key [path \[index\]]
pub fn arrpop(context: &mut DataContext<'_, '_>) -> CommandResult {
    let (path, index) = match context.arguments[2..] {
        [] => (ROOT, -1),
        [path] => (path, -1),
        [path, index] => (path, integer(index)?),
        _ => return Err(CommandError::wrong_arity(context.arguments)),
    };
    let answers = change_each(context, path, |array| {
        Ok(length_of(array).map(|length| {
            let index = from_head(index, length).clamp(0, length.saturating_sub(1) as i64) as usize;
            let popped = array.get(Step::Index(index)).map(|element| element.to_string());
            (popped, removal(index..length.min(index + 1)).into_iter().collect())
        }))
    })?;
    answers.write(&mut context.reply, WANTED, |reply, popped| {
        reply.bulk_or_null(popped.as_deref().map(str::as_bytes))
    })
}

/// JSON.ARRTRIM key path start stop
pub fn arrtrim(context: &mut DataContext<'_, '_>) -> CommandResult {
    let start = integer(context.arguments[3])?;
    let stop = integer(context.arguments[4])?;
    let answers = change_each(context, context.arguments[2], |array| {
        Ok(length_of(array).map(|length| {
            // Unlike in LTRIM, a `stop` index that lies before the start of the array keeps the first
            // element.
            let kept = range_from_head(start, from_head(stop, length).max(0), length);
            (kept.len(), [removal(kept.end..length), removal(0..kept.start)].into_iter().flatten().collect())
        }))
    })?;
    answers.write(&mut context.reply, WANTED, |reply, length| reply.count(length))
}
