//! `cjson.decode`. As in lua-cjson, strings are bytes and need not be UTF-8.

use mlua::{Lua, Table, Value};

use super::settings::Settings;
use crate::end_check::Steps;
use crate::errors::OWN_LIMIT;
use crate::libraries::errors::raised;

/// Deepest nesting of lists and objects, whatever limit a script sets. Each open level holds a Lua reference,
/// and the number of references is limited.
const DEPTH_MAX: i64 = 1000;

/// Decodes a JSON text.
///
/// # Errors
/// When the text is not valid JSON, or lists and objects are nested too deeply.
pub fn value(lua: &Lua, text: &[u8], settings: &Settings) -> mlua::Result<Value> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(raised(lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut reader = Reader { lua, text, position: 0, settings };
    let (token, position) = reader.next();
    let value = reader.value(token, position)?;
    match reader.next() {
        (Token::End, _) => Ok(value),
        (token, position) => Err(reader.unexpected("the end", &token, position)),
    }
}

enum Token {
    ObjectBegin,
    ObjectEnd,
    ListBegin,
    ListEnd,
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

impl Token {
    /// The token's name in lua-cjson's error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ListBegin => "T_ARR_BEGIN",
            Self::ListEnd => "T_ARR_END",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Error(what) => what,
        }
    }
}

struct Reader<'t> {
    lua: &'t Lua,
    text: &'t [u8],
    position: usize,
    settings: &'t Settings,
}

impl Reader<'_> {
    /// The byte at `position`, or 0 beyond the end. A byte 0 ends the text.
    fn byte(&self, position: usize) -> u8 {
        self.text.get(position).copied().unwrap_or(0)
    }

    fn rest(&self) -> &[u8] {
        &self.text[self.position.min(self.text.len())..]
    }

    fn unexpected(&self, wanted: &str, found: &Token, position: usize) -> mlua::Error {
        let text = format!("Expected {wanted} but found {} at character {}", found.name(), position + 1);
        raised(self.lua, &text)
    }

    /// Returns the next token and its position. For an error in a string it is the position of the error.
    fn next(&mut self) -> (Token, usize) {
        while matches!(self.byte(self.position), b' ' | b'\t' | b'\n' | b'\r') {
            self.position += 1;
        }
        let position = self.position;
        let sign = match self.byte(position) {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ListBegin,
            b']' => Token::ListEnd,
            b',' => Token::Comma,
            b':' => Token::Colon,
            0 => return (Token::End, position),
            b'"' => {
                let token = self.quoted();
                let is_error = matches!(token, Token::Error(_));
                return (token, if is_error { self.position } else { position });
            }
            _ => return (self.word(), position),
        };
        self.position += 1;
        (sign, position)
    }

    fn word(&mut self) -> Token {
        let words: [(&[u8], Token); 3] =
            [(b"true", Token::Boolean(true)), (b"false", Token::Boolean(false)), (b"null", Token::Null)];
        for (word, token) in words {
            if self.rest().starts_with(word) {
                self.position += word.len();
                return token;
            }
        }
        let is_invalid = is_invalid_number(self.rest());
        let is_number = matches!(self.byte(self.position), b'-' | b'0'..=b'9');
        if is_number && is_invalid && !self.settings.decodes_invalid {
            return Token::Error("invalid number");
        }
        if !(is_number || is_invalid && self.settings.decodes_invalid) {
            return Token::Error("invalid token");
        }
        let Some((number, length)) = leading_number(self.rest()) else {
            return Token::Error("invalid number");
        };
        self.position += length;
        Token::Number(number)
    }

    fn quoted(&mut self) -> Token {
        self.position += 1;
        let mut text = Vec::new();
        loop {
            match self.byte(self.position) {
                b'"' => break,
                0 => return Token::Error("unexpected end of string"),
                b'\\' => {
                    let escaped = match self.byte(self.position + 1) {
                        sign @ (b'"' | b'\\' | b'/') => sign,
                        b'b' => 0x08,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 0x0c,
                        b'r' => b'\r',
                        b'u' => {
                            let Some((letter, length)) = self.unicode() else {
                                return Token::Error("invalid unicode escape code");
                            };
                            text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                            self.position += length;
                            continue;
                        }
                        _ => return Token::Error("invalid escape code"),
                    };
                    text.push(escaped);
                    self.position += 2;
                }
                byte => {
                    text.push(byte);
                    self.position += 1;
                }
            }
        }
        self.position += 1;
        Token::Text(text)
    }

    /// Reads a `\uXXXX` escape, or a surrogate pair of them. Returns the character and the number of input
    /// bytes it takes.
    fn unicode(&self) -> Option<(char, usize)> {
        let unit = |position: usize| {
            let digits = self.text.get(position + 2..position + 6)?;
            let is_escape = self.text.get(position..position + 2) == Some(b"\\u");
            let is_hex = digits.iter().all(u8::is_ascii_hexdigit);
            let digits = std::str::from_utf8(digits).ok()?;
            u16::from_str_radix(digits, 16).ok().filter(|_| is_escape && is_hex)
        };
        let first = unit(self.position)?;
        if let Some(letter) = char::from_u32(u32::from(first)) {
            return Some((letter, 6));
        }
        let both = [first, unit(self.position + 6)?];
        char::decode_utf16(both).next()?.ok().map(|letter| (letter, 12))
    }

    /// Reads the value that begins with this token. Keeps the open lists and objects in a vector and not on
    /// the worker's stack, so their nesting cannot exhaust the stack.
    fn value(&mut self, mut token: Token, mut position: usize) -> mlua::Result<Value> {
        let mut open: Vec<Open> = Vec::new();
        let mut steps = Steps::default();
        'values: loop {
            steps.count()?;
            let mut value = match token {
                Token::Text(text) => Value::String(self.lua.create_string(text)?),
                Token::Number(number) => Value::Number(number),
                Token::Boolean(truth) => Value::Boolean(truth),
                Token::Null => Value::NULL,
                Token::ObjectBegin | Token::ListBegin => {
                    self.check_depth(open.len() as i64 + 1)?;
                    let (is_list, table) = (matches!(token, Token::ListBegin), self.lua.create_table()?);
                    let (first, first_position) = self.next();
                    match first {
                        Token::ListEnd if is_list => Value::Table(table),
                        Token::ObjectEnd if !is_list => Value::Table(table),
                        first if is_list => {
                            open.push(Open { table, next: Next::Index(1) });
                            (token, position) = (first, first_position);
                            continue 'values;
                        }
                        first => {
                            let name = self.name(first, first_position)?;
                            open.push(Open { table, next: Next::Field(name) });
                            (token, position) = self.next();
                            continue 'values;
                        }
                    }
                }
                other => return Err(self.unexpected("value", &other, position)),
            };
            // The value belongs to the innermost open list or object. If that container ends here, it becomes
            // the next value for its own parent.
            loop {
                let Some(Open { table, next }) = open.last_mut() else { return Ok(value) };
                match next {
                    Next::Index(index) => {
                        table.raw_set(*index, value)?;
                        *index += 1;
                    }
                    Next::Field(name) => table.raw_set(self.lua.create_string(name)?, value)?,
                }
                let is_list = matches!(next, Next::Index(_));
                match self.next() {
                    (Token::Comma, _) => {
                        if let Next::Field(name) = next {
                            let (token, position) = self.next();
                            *name = self.name(token, position)?;
                        }
                        (token, position) = self.next();
                        continue 'values;
                    }
                    (Token::ListEnd, _) if is_list => {}
                    (Token::ObjectEnd, _) if !is_list => {}
                    (other, position) => {
                        let wanted = if is_list { "comma or array end" } else { "comma or object end" };
                        return Err(self.unexpected(wanted, &other, position));
                    }
                }
                value = Value::Table(open.pop().expect("it was the last one").table);
            }
        }
    }

    /// Reads a field's name, which is `token`, and the colon after it.
    fn name(&mut self, token: Token, position: usize) -> mlua::Result<Vec<u8>> {
        let Token::Text(name) = token else {
            return Err(self.unexpected("object key string", &token, position));
        };
        match self.next() {
            (Token::Colon, _) => Ok(name),
            (other, position) => Err(self.unexpected("colon", &other, position)),
        }
    }

    fn check_depth(&self, depth: i64) -> mlua::Result<()> {
        if depth <= self.settings.decode_depth_max.min(DEPTH_MAX) {
            return Ok(());
        }
        let mut text =
            format!("Found too many nested data structures ({depth}) at character {}", self.position);
        if depth <= self.settings.decode_depth_max {
            text = format!("{text}, {OWN_LIMIT}");
        }
        Err(raised(self.lua, &text))
    }
}

/// A list or an object that is not complete yet.
struct Open {
    table: Table,
    next: Next,
}

/// Where the next value of an open list or object goes.
enum Next {
    Index(i64),
    Field(Vec<u8>),
}

/// Whether the text begins with a number that C's `strtod` reads, but that is not valid JSON.
fn is_invalid_number(text: &[u8]) -> bool {
    let rest = text.strip_prefix(b"-").unwrap_or(text);
    let named = |name: &[u8]| rest.get(..3).is_some_and(|word| word.eq_ignore_ascii_case(name));
    let is_led_by_zero = matches!(rest, [b'0', b'x' | b'X' | b'0'..=b'9', ..]);
    text.starts_with(b"+") || is_led_by_zero || named(b"inf") || named(b"nan")
}

/// Reads the number at the front of the text as C's `strtod` does. Returns it with its length.
fn leading_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign_length = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let (sign, rest) = text.split_at(sign_length);
    let signed = |number: f64| if sign == b"-" { -number } else { number };
    for (name, number) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if rest.get(..name.len()).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes())) {
            return Some((signed(number), sign_length + name.len()));
        }
    }
    let digits_at = |position: usize, is_digit: fn(&u8) -> bool| {
        rest.get(position..).unwrap_or_default().iter().take_while(|digit| is_digit(digit)).count()
    };
    if matches!(rest, [b'0', b'x' | b'X', digit, ..] if digit.is_ascii_hexdigit()) {
        let length = digits_at(2, u8::is_ascii_hexdigit);
        let digits = rest[2..2 + length].iter().filter_map(|&digit| char::from(digit).to_digit(16));
        let number = digits.fold(0.0, |number, digit| number * 16.0 + f64::from(digit));
        return Some((signed(number), sign_length + 2 + length));
    }
    let mut length = digits_at(0, u8::is_ascii_digit);
    if rest.get(length) == Some(&b'.') {
        length += 1 + digits_at(length + 1, u8::is_ascii_digit);
    }
    if matches!(rest.get(length), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(rest.get(length + 1), Some(b'+' | b'-')));
        let digits = digits_at(length + 1 + sign, u8::is_ascii_digit);
        length += if digits > 0 { 1 + sign + digits } else { 0 };
    }
    let number = std::str::from_utf8(&rest[..length]).ok()?.parse().ok()?;
    Some((signed(number), sign_length + length))
}
