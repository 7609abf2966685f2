//! BITFIELD and BITFIELD_RO: integers of any width within a string.

use std::ops::Range;

use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::types::StringRef;

use super::bitfield_integer::{Field, IntegerType, Overflow};
use super::{offset, offset_in_units};
use crate::context::{CommandResult, DataContext, TypedValues};
use crate::results::check_growth;

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

/// One subcommand of BITFIELD.
struct Step {
    field: Field,
    action: Action,
    overflow: Overflow,
}

impl Step {
    fn writes(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    /// Runs the subcommand on the field's bytes. Returns the reply, which is `None` if the new number does
    /// not fit and was refused, and whether the number has changed.
    fn run(&self, bytes: &mut [u8]) -> (Option<i64>, bool) {
        let Self { field, action, overflow } = *self;
        let before = field.read(bytes);
        let after = match action {
            Action::Get => return (Some(before), false),
            Action::Set(number) => field.kind.fit(field.kind.given(number), overflow),
            Action::Add(increment) => field.kind.fit(i128::from(before) + i128::from(increment), overflow),
        };
        let Some(after) = after else { return (None, false) };
        field.write(bytes, after);
        let answer = if let Action::Set(_) = action { before } else { after };
        (Some(answer), before != after)
    }
}

/// `BITFIELD key [GET type offset] [OVERFLOW WRAP|SAT|FAIL] [SET type offset value] [INCRBY type offset
/// increment] …`
pub fn bitfield(context: &mut DataContext<'_, '_>) -> CommandResult {
    let steps = parse(&context.arguments[2..])?;
    run(context, &steps)
}

/// `BITFIELD_RO key [GET type offset …]`
pub fn bitfield_ro(context: &mut DataContext<'_, '_>) -> CommandResult {
    let steps = parse(&context.arguments[2..])?;
    if steps.iter().any(Step::writes) {
        return Err(CommandError::Text("ERR BITFIELD_RO only supports the GET subcommand".into()));
    }
    run(context, &steps)
}

fn parse(mut args: &[&[u8]]) -> CommandResult<Vec<Step>> {
    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    while !args.is_empty() {
        let (field, action);
        (field, action, args) = match *args {
            [name, kind, offset, ref rest @ ..] if is(name, "GET") => {
                (parse_field(kind, offset)?, Action::Get, rest)
            }
            [name, kind, offset, number, ref rest @ ..] if is(name, "SET") => {
                (parse_field(kind, offset)?, Action::Set(integer(number)?), rest)
            }
            [name, kind, offset, number, ref rest @ ..] if is(name, "INCRBY") => {
                (parse_field(kind, offset)?, Action::Add(integer(number)?), rest)
            }
            [name, kind, ref rest @ ..] if is(name, "OVERFLOW") => {
                (overflow, args) = (Overflow::parse(kind)?, rest);
                continue;
            }
            _ => return Err(CommandError::Syntax),
        };
        steps.push(Step { field, action, overflow });
    }
    Ok(steps)
}

/// Reads a field's type and offset. An offset with a `#` counts fields of this type instead of bits.
fn parse_field(kind: &[u8], position: &[u8]) -> CommandResult<Field> {
    let kind = IntegerType::parse(kind)?;
    let offset = match position {
        [b'#', number @ ..] => offset_in_units(number, kind.bits)?,
        position => offset(position)?,
    };
    Ok(Field { offset, kind })
}

/// A copy of a part of the string. Beyond the string's end it contains zeros.
struct Window {
    start: u64,
    bytes: Vec<u8>,
    is_changed: bool,
}

impl Window {
    fn of(string: &[u8], range: Range<u64>) -> Self {
        let length = string.len() as u64;
        let known = &string[range.start.min(length) as usize..range.end.min(length) as usize];
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        bytes.extend_from_slice(known);
        bytes.resize((range.end - range.start) as usize, 0);
        Self { start: range.start, bytes, is_changed: false }
    }
}

/// The ranges of bytes that contain fields, in order. Ranges with at most `gap` bytes between them are
/// joined.
fn ranges(steps: &[Step], gap: u64) -> Vec<Range<u64>> {
    let mut fields: Vec<Range<u64>> = steps.iter().map(|step| step.field.bytes()).collect();
    fields.sort_unstable_by_key(|range| range.start);
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for field in fields {
        match ranges.last_mut() {
            Some(last) if field.start <= last.end + gap => last.end = last.end.max(field.end),
            _ => ranges.push(field),
        }
    }
    ranges
}

/// Copies the parts of the string that contain fields, runs the subcommands on the copies, and writes back
/// the copies that have changed.
fn run(context: &mut DataContext<'_, '_>, steps: &[Step]) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let end_of_writes = steps.iter().filter(|step| step.writes()).map(|step| step.field.bytes().end).max();
    let mut buffer = itoa::Buffer::new();
    let string = data.string(key)?.unwrap_or(StringRef::Bytes(b"")).bytes(&mut buffer);
    check_growth(data, string.len(), end_of_writes.unwrap_or(0))?;
    let length = string.len() as u64;
    // Each logged mutation repeats the key. So when the gap between two fields is no longer than the key, it
    // is cheaper to log both fields and the gap in one mutation.
    let gap = if end_of_writes.is_some() { key.len() as u64 } else { 0 };
    let mut windows: Vec<Window> =
        ranges(steps, gap).into_iter().map(|range| Window::of(string, range)).collect();
    reply.array(steps.len());
    for step in steps {
        let range = step.field.bytes();
        let index = windows.partition_point(|window| window.start <= range.start) - 1;
        let window = &mut windows[index];
        let bytes = (range.start - window.start) as usize..(range.end - window.start) as usize;
        let (answer, is_changed) = step.run(&mut window.bytes[bytes]);
        window.is_changed |= is_changed;
        match answer {
            Some(number) => reply.integer(number),
            None => reply.null(),
        }
    }
    // As in Redis, the string grows up to the last field that was to be written, even if that write was
    // refused.
    let length_after = length.max(end_of_writes.unwrap_or(0));
    for Window { start, bytes, is_changed } in windows {
        let end = length_after.min(start + bytes.len() as u64);
        let makes_longer = length_after > length && start < length_after && end == length_after;
        if is_changed || makes_longer {
            let bytes = bytes[..(end - start) as usize].into();
            data.mutate(&Mutation::SpliceString { key: key.into(), offset: start, bytes })?;
        }
    }
    Ok(())
}
