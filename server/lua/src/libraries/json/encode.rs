//! `cjson.encode`

use mlua::{Lua, Table, Value};

use super::settings::{Invalid, Settings};
use crate::end_check::{self, Steps};
use crate::errors::OWN_LIMIT;
use crate::libraries::errors::{raised, type_name};
use crate::libraries::tables::{BYTES_MAX, list_index};
use crate::numbers::general;

/// Deepest nesting of tables, whatever limit a script sets, because each level takes some of the worker's
/// stack.
const DEPTH_MAX: i64 = 250;

enum Failure {
    Text(String),
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

fn cannot(value: &Value, why: &str) -> Failure {
    Failure::Text(format!("Cannot serialise {}: {why}", type_name(value)))
}

/// Encodes a value as JSON.
///
/// # Errors
/// When JSON cannot represent the value, the settings refuse it, tables are nested too deeply, or the text is
/// too long.
pub fn text(lua: &Lua, value: &Value, settings: &Settings) -> mlua::Result<Vec<u8>> {
    let mut writer = Writer { settings, out: Vec::new(), steps: Steps::default() };
    writer.value(value, 0).map_err(|error| match error {
        Failure::Text(text) => raised(lua, &text),
        Failure::Lua(error) => error,
    })?;
    Ok(writer.out)
}

struct Writer<'s> {
    settings: &'s Settings,
    out: Vec<u8>,
    steps: Steps,
}

impl Writer<'_> {
    /// Called for each value, and for each piece of a string.
    fn check_limits(&mut self) -> Result<(), Failure> {
        if self.out.len() > BYTES_MAX {
            return Err(Failure::Text("Cannot serialise: more than 512 MB".into()));
        }
        Ok(self.steps.count()?)
    }

    fn value(&mut self, value: &Value, depth: i64) -> Result<(), Failure> {
        self.check_limits()?;
        match value {
            Value::Nil => self.out.extend_from_slice(b"null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => self.out.extend_from_slice(b"null"),
            Value::Boolean(truth) => {
                self.out.extend_from_slice(if *truth { b"true" } else { b"false" });
            }
            Value::Integer(number) => self.number(*number as f64)?,
            Value::Number(number) => self.number(*number)?,
            Value::String(text) => self.text(&text.as_bytes())?,
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(cannot(other, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<(), Failure> {
        let text = match self.settings.encode_invalid {
            _ if number.is_finite() => general(number, self.settings.digits as usize),
            Invalid::Refuse => return Err(cannot(&Value::Number(number), "must not be NaN or Inf")),
            Invalid::Write if number.is_nan() => "nan".to_owned(),
            Invalid::Write => general(number, 1),
            Invalid::WriteNull => "null".to_owned(),
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn text(&mut self, text: &[u8]) -> Result<(), Failure> {
        self.out.push(b'"');
        for piece in text.chunks(256) {
            self.check_limits()?;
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
                0..0x20 | 0x7f => self.out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
                _ => self.out.push(byte),
            }
        }
    }

    fn table(&mut self, table: &Table, depth: i64) -> Result<(), Failure> {
        end_check::check()?;
        if depth > self.settings.encode_depth_max.min(DEPTH_MAX) {
            let whose = if depth <= self.settings.encode_depth_max {
                format!(", {OWN_LIMIT}")
            } else {
                String::new()
            };
            return Err(Failure::Text(format!("Cannot serialise, excessive nesting ({depth}){whose}")));
        }
        if let Some(length) = self.length(table)? {
            self.out.push(b'[');
            for index in 1..=length {
                if index > 1 {
                    self.out.push(b',');
                }
                self.value(&table.raw_get::<Value>(index)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut is_first = true;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            if !std::mem::take(&mut is_first) {
                self.out.push(b',');
            }
            self.key(&key)?;
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn key(&mut self, key: &Value) -> Result<(), Failure> {
        let number = match key {
            Value::String(text) => return self.text(&text.as_bytes()),
            Value::Integer(number) => *number as f64,
            Value::Number(number) => *number,
            other => return Err(cannot(other, "table key must be a number or string")),
        };
        self.out.push(b'"');
        self.number(number)?;
        self.out.push(b'"');
        Ok(())
    }

    /// The length of a table that is a list. Some of its elements may be missing. `None` for other tables,
    /// and for an empty one.
    fn length(&self, table: &Table) -> Result<Option<usize>, Failure> {
        let (mut count, mut highest) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            // As in Redis, a key that does not fit in an `int`, such as a time in milliseconds, makes the
            // table a JSON object.
            let index = list_index(&pair?.0).filter(|&index| i32::try_from(index).is_ok());
            let Some(index) = index else { return Ok(None) };
            count += 1;
            highest = highest.max(index);
        }
        let &Settings { sparse_ratio, sparse_safe, converts_sparse, .. } = self.settings;
        if sparse_ratio > 0
            && highest as i64 > sparse_ratio.saturating_mul(count)
            && highest as i64 > sparse_safe
        {
            if converts_sparse {
                return Ok(None);
            }
            return Err(Failure::Text("Cannot serialise table: excessively sparse array".into()));
        }
        Ok((count > 0).then_some(highest))
    }
}
