//! `cjson.encode`

use std::io::Write;
use std::ops::ControlFlow;

use super::settings::{ARRAY_MARK, Invalid, Settings};
use crate::libraries::call::{Call, Outcome, Table, Value, check_length, fail, fail_at_own_limit};
use crate::numbers::write_general;

/// Deepest nesting of tables, whatever limit a script sets, because each level takes some of the worker's
/// stack.
const DEPTH_MAX: i64 = 250;

fn cannot(value: Value<'_>, why: &str) -> Outcome {
    fail(format!("Cannot serialise {}: {why}", value.type_name()))
}

/// Appends a value as JSON.
///
/// # Errors
/// When JSON cannot represent the value, the settings refuse it, tables are nested too deeply, or the text is
/// too long.
pub fn write(call: &Call<'_>, value: Value<'_>, settings: &Settings, out: &mut Vec<u8>) -> Outcome {
    Writer { call, settings, out }.value(value, 0)
}

struct Writer<'s, 'c> {
    call: &'s Call<'c>,
    settings: &'s Settings,
    out: &'s mut Vec<u8>,
}

impl Writer<'_, '_> {
    /// Checks that the output is not too long. This is called for each value, and for each piece of a string.
    fn check_length(&self) -> Outcome {
        check_length(self.out)
    }

    fn value(&mut self, value: Value<'_>, depth: i64) -> Outcome {
        self.check_length()?;
        match value {
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            Value::Boolean(truth) => self.out.extend_from_slice(if truth { b"true" } else { b"false" }),
            Value::Number(number) => self.number(number)?,
            Value::Text(text) => self.text(text)?,
            Value::Table(table) => self.table(table, depth + 1)?,
            Value::Other(_) => return cannot(value, "type not supported"),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Outcome {
        match self.settings.encode_invalid {
            _ if number.is_finite() => write_general(number, self.settings.digits as usize, self.out),
            Invalid::Refuse => return cannot(Value::Number(number), "must not be NaN or Inf"),
            Invalid::Write if number.is_nan() => self.out.extend_from_slice(b"nan"),
            Invalid::Write => self.out.extend_from_slice(if number < 0.0 { b"-inf" } else { b"inf" }),
            Invalid::WriteNull => self.out.extend_from_slice(b"null"),
        }
        Ok(())
    }

    fn text(&mut self, text: &[u8]) -> Outcome {
        self.out.push(b'"');
        for piece in text.chunks(256) {
            self.check_length()?;
            self.call.step();
            self.escaped(piece);
        }
        self.out.push(b'"');
        Ok(())
    }

    fn escaped(&mut self, text: &[u8]) {
        for &byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                0x08 => self.out.extend_from_slice(b"\\b"),
                b'\t' => self.out.extend_from_slice(b"\\t"),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                0x0c => self.out.extend_from_slice(b"\\f"),
                b'\r' => self.out.extend_from_slice(b"\\r"),
                0..0x20 | 0x7f => write!(self.out, "\\u{byte:04x}").expect("a vector takes everything"),
                _ => self.out.push(byte),
            }
        }
    }

    fn table(&mut self, table: Table<'_>, depth: i64) -> Outcome {
        if depth > self.settings.encode_depth_max {
            return fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        if depth > DEPTH_MAX {
            return fail_at_own_limit(&format!("Cannot serialise, excessive nesting ({depth})"));
        }
        // Each element is followed by a comma, and the closing bracket replaces the last one.
        let call = self.call;
        let length =
            if call.is_marked(table, ARRAY_MARK) { Some(call.length_of(table)) } else { self.length(table)? };
        self.out.push(if length.is_some() { b'[' } else { b'{' });
        match length {
            Some(length) => call.elements(table, length, |element| self.element(element, depth))?,
            None => call.pairs(table, |key, value| {
                self.key(key)?;
                self.out.push(b':');
                self.element(value, depth).map(ControlFlow::Continue)
            })?,
        }
        self.out.pop_if(|last| *last == b',');
        self.out.push(if length.is_some() { b']' } else { b'}' });
        Ok(())
    }

    fn element(&mut self, value: Value<'_>, depth: i64) -> Outcome {
        self.value(value, depth)?;
        self.out.push(b',');
        Ok(())
    }

    fn key(&mut self, key: Value<'_>) -> Outcome {
        let number = match key {
            Value::Text(text) => return self.text(text),
            Value::Number(number) => number,
            other => return cannot(other, "table key must be a number or string"),
        };
        self.out.push(b'"');
        self.number(number)?;
        self.out.push(b'"');
        Ok(())
    }

    /// The length of a table that is a list. Some of its elements may be missing. `None` for other tables,
    /// and for an empty one.
    fn length(&self, table: Table<'_>) -> Outcome<Option<i32>> {
        let mut count = 0;
        let mut highest = None;
        self.call.pairs(table, |key, _| {
            // As in Redis, a key that does not fit in an `int`, such as a time in milliseconds, makes the
            // table a JSON object.
            let index = key.list_index().and_then(|index| i32::try_from(index).ok());
            (count, highest) = (count + 1, index.and(highest.max(index)));
            Ok(if index.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        let &Settings { sparse_ratio, sparse_safe, converts_sparse, .. } = self.settings;
        let length = i64::from(highest.unwrap_or(0));
        match sparse_ratio > 0 && length > sparse_ratio.saturating_mul(count) && length > sparse_safe {
            false => Ok(highest),
            true if converts_sparse => Ok(None),
            true => fail("Cannot serialise table: excessively sparse array"),
        }
    }
}
