//! Converts what a script returns to its reply (redis.io, "Redis Lua API reference", type conversion). The
//! other direction is in `lua_calls.rs`.

use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use mlua::{Table, Value};

use crate::end_check::STEPS_PER_CHECK;
use crate::errors::note_own_limit;
use crate::scripts::RunningScript;

/// Deepest nesting of tables in a reply.
const DEPTH_MAX: usize = 128;
/// The maximum size of a reply in bytes. Without a limit, the reply for a table that contains several
/// references to itself would practically never end.
const BYTES_MAX: usize = 512 << 20;

/// The limits that stop a reply which would not end by itself.
#[derive(Clone, Copy)]
struct Limits<'r> {
    protocol: Protocol,
    /// The position in the output beyond which the reply is too long: [`BYTES_MAX`] after its start.
    end: usize,
    running: &'r RunningScript,
}

impl Limits<'_> {
    /// Checks now and then whether the script must end. `written` counts a table's entries from 0.
    fn check_end(self, written: usize) -> Result<(), Failure> {
        let why = written.is_multiple_of(STEPS_PER_CHECK).then(|| self.running.must_end());
        why.flatten().map_or(Ok(()), |why| Err(Failure::MustEnd(why)))
    }
}

/// Writes the value that a script returned. `protocol` is what the script chose with `redis.setresp`.
///
/// # Errors
/// The error that the script returned. Also when tables are nested too deeply, the reply is too long, the
/// script has to end, or Lua has no memory left. A part of the reply may be written then.
pub fn reply(
    value: &Value,
    protocol: Protocol,
    running: &RunningScript,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    if let Value::Table(table) = value
        && let Ok(Value::String(text)) = table.raw_get("err")
    {
        // Return it as an `Err`, so that the statistics record an error and a failed command.
        return Err(CommandError::Text(one_line(&text.as_bytes()).into()));
    }
    let end = reply.position() + BYTES_MAX;
    write(value, Limits { protocol, end, running }, reply, 0).map_err(|error| match error {
        Failure::MustEnd(why) => CommandError::Text(why.into()),
        Failure::TooLong => {
            note_own_limit();
            CommandError::Text("ERR the script's reply takes more than 512 MB".into())
        }
        Failure::TooDeep => CommandError::Text("ERR reached lua stack limit".into()),
        Failure::Lua(error) => CommandError::err(error),
    })
}

enum Failure {
    TooDeep,
    TooLong,
    MustEnd(String),
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

fn write(
    value: &Value,
    limits: Limits<'_>,
    reply: &mut ReplyWriter<'_>,
    depth: usize,
) -> Result<(), Failure> {
    if depth > DEPTH_MAX {
        return Err(Failure::TooDeep);
    }
    if reply.position() > limits.end {
        return Err(Failure::TooLong);
    }
    let protocol = limits.protocol;
    match value {
        Value::String(text) => reply.bulk(&text.as_bytes()),
        Value::Integer(number) => reply.integer(*number),
        Value::Number(number) => reply.integer(truncated(*number)),
        Value::Boolean(truth) if protocol == Protocol::Resp3 => reply.boolean(*truth),
        Value::Boolean(true) => reply.integer(1),
        Value::Table(table) => return write_table(table, limits, reply, depth),
        _ => reply.null(),
    }
    Ok(())
}

fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

fn write_table(
    table: &Table,
    limits: Limits<'_>,
    reply: &mut ReplyWriter<'_>,
    depth: usize,
) -> Result<(), Failure> {
    limits.check_end(0)?;
    if let Value::String(text) = table.raw_get("err")? {
        reply.error(&one_line(&text.as_bytes()));
        return Ok(());
    }
    if let Value::String(text) = table.raw_get("ok")? {
        reply.simple(&one_line(&text.as_bytes()));
        return Ok(());
    }
    match table.raw_get("double")? {
        Value::Number(number) => {
            reply.double(number);
            return Ok(());
        }
        Value::Integer(number) => {
            reply.double(number as f64);
            return Ok(());
        }
        _ => {}
    }
    if let Value::String(digits) = table.raw_get("big_number")? {
        reply.big_number(&one_line(&digits.as_bytes()));
        return Ok(());
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let (Value::String(text), Value::String(format)) =
            (verbatim.raw_get("string")?, verbatim.raw_get("format")?)
        && let Ok(format) = <&[u8; 3]>::try_from(&*format.as_bytes())
    {
        reply.verbatim(format, &text.as_bytes());
        return Ok(());
    }
    if let Value::Table(map) = table.raw_get("map")? {
        let start = reply.begin_aggregate();
        let mut pairs = 0;
        for pair in map.pairs::<Value, Value>() {
            let (key, value) = pair?;
            write(&key, limits, reply, depth + 1)?;
            write(&value, limits, reply, depth + 1)?;
            pairs += 1;
            limits.check_end(pairs)?;
        }
        reply.end_map(start, pairs);
        return Ok(());
    }
    if let Value::Table(set) = table.raw_get("set")? {
        let start = reply.begin_aggregate();
        let mut length = 0;
        for pair in set.pairs::<Value, Value>() {
            write(&pair?.0, limits, reply, depth + 1)?;
            length += 1;
            limits.check_end(length)?;
        }
        reply.end_set(start, length);
        return Ok(());
    }
    let start = reply.begin_aggregate();
    let mut length = 0;
    loop {
        let element: Value = table.raw_get(length + 1)?;
        if element.is_nil() {
            break;
        }
        write(&element, limits, reply, depth + 1)?;
        length += 1;
        limits.check_end(length)?;
    }
    reply.end_array(start, length);
    Ok(())
}
/// Removes a number's fraction. NaN, and numbers that do not fit in 64 bits, become the lowest 64-bit
/// integer, as on the processors that Redis runs on.
pub fn truncated(number: f64) -> i64 {
    const BEYOND: f64 = 9_223_372_036_854_775_808.0;
    if (-BEYOND..BEYOND).contains(&number) { number as i64 } else { i64::MIN }
}
