//! Changes numbers, strings and booleans.

use std::borrow::Cow;

use holdfast_json::{Edit, Number, Text};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;

use super::access::{ROOT, text, write_each};
use super::changes::change_each;
use crate::context::{CommandResult, DataContext};

/// JSON.TOGGLE key path
pub fn toggle(context: &mut DataContext<'_, '_>) -> CommandResult {
    let put = |truth| vec![Edit::Put(Cow::Owned(Text::boolean(truth)))];
    let answers =
        change_each(context, context.arguments[2], |old| Ok(old.as_bool().map(|old| (!old, put(!old)))))?;
    let is_legacy = answers.is_legacy;
    answers.write(&mut context.reply, "not a bool", |reply, truth| {
        if is_legacy {
            reply.bulk(Text::boolean(truth).as_str().as_bytes())
        } else {
            reply.count(truth.into())
        }
    })
}

/// JSON.STRAPPEND key \[path\] string
pub fn strappend(context: &mut DataContext<'_, '_>) -> CommandResult {
    let (path, more) = match context.arguments[2..] {
        [more] => (ROOT, text(more)?),
        [path, more] => (path, text(more)?),
        _ => return Err(CommandError::wrong_arity(context.arguments)),
    };
    let added = more.root().string_bytes().ok_or_else(|| {
        CommandError::err(format_args!(
            "wrong type of path value - expected string but found {}",
            more.root().type_name()
        ))
    })?;
    let answers = change_each(context, path, |old| {
        Ok(old.string_bytes().map(|bytes| (bytes + added, vec![Edit::Append(Cow::Borrowed(&more))])))
    })?;
    answers.write(&mut context.reply, "not a string", |reply, bytes| reply.count(bytes))
}

/// JSON.NUMINCRBY key path number
pub fn numincrby(context: &mut DataContext<'_, '_>) -> CommandResult {
    compute(context, i128::checked_add, |one, other| one + other)
}

/// JSON.NUMMULTBY key path number
pub fn nummultby(context: &mut DataContext<'_, '_>) -> CommandResult {
    compute(context, i128::checked_mul, |one, other| one * other)
}

/// JSON.NUMPOWBY key path number
pub fn numpowby(context: &mut DataContext<'_, '_>) -> CommandResult {
    let power = |base: i128, exponent: i128| base.checked_pow(u32::try_from(exponent).ok()?);
    compute(context, power, f64::powf)
}

/// Applies an arithmetic operation to the selected numbers. The result is an integer if both operands are
/// integers, and a float otherwise.
fn compute(
    context: &mut DataContext<'_, '_>,
    of_integers: fn(i128, i128) -> Option<i128>,
    of_floats: fn(f64, f64) -> f64,
) -> CommandResult {
    let operand = text(context.arguments[3])?.root().as_number();
    let answers = change_each(context, context.arguments[2], |old| {
        let Some(old) = old.as_number() else { return Ok(None) };
        let new = match (old, operand.ok_or_else(|| CommandError::err("bad input number"))?) {
            (Number::Integer(one), Number::Integer(other)) => of_integers(one, other)
                .and_then(|new| Text::number(Number::Integer(new)))
                .ok_or("numeric overflow"),
            (one, other) => Text::number(Number::Float(of_floats(one.to_f64(), other.to_f64())))
                .ok_or("result is not a number"),
        };
        let new = new.map_err(CommandError::err)?;
        Ok(Some((new.clone(), vec![Edit::Put(Cow::Owned(new))])))
    })?;
    let reply = &mut context.reply;
    if reply.is_resp3() {
        write_each(reply, answers.each.into_iter(), write_number);
    } else if answers.is_legacy {
        reply.bulk(answers.last("does not contains a number")?.as_str().as_bytes());
    } else {
        let texts = Vec::from_iter(answers.each.iter().map(|new| new.as_ref().map_or("null", Text::as_str)));
        reply.bulk(format!("[{}]", texts.join(",")).as_bytes());
    }
    Ok(())
}

fn write_number(reply: &mut ReplyWriter<'_>, text: Text) {
    match text.root().as_number() {
        Some(Number::Float(float)) => reply.double(float),
        _ => match text.as_str().parse() {
            Ok(integer) => reply.integer(integer),
            Err(_) => reply.big_number(text.as_str()),
        },
    }
}
