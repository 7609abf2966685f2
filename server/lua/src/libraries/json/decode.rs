//! `cjson.decode`. As in lua-cjson, strings are bytes and need not be UTF-8.

use super::settings::{ARRAY_MARK, Settings};
use crate::libraries::call::{Call, Outcome, Value, fail, fail_at_own_limit};

/// Deepest nesting of lists and objects, whatever limit a script sets. Each open level takes up to two places
/// on Lua's stack, which is limited.
const DEPTH_MAX: usize = 1000;

/// Pushes the value of a JSON text. `unescaped` is scratch memory.
///
/// # Errors
/// When the text is not valid JSON, or lists and objects are nested too deeply.
pub fn push(call: &mut Call<'_>, text: &[u8], settings: &Settings, unescaped: &mut Vec<u8>) -> Outcome {
    if text.len() >= 2 && text[..2].contains(&0) {
        return fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut reader = Reader { text, position: 0, settings, unescaped };
    reader.push_value(call)?;
    match reader.next() {
        (Token::End, _) => Ok(()),
        (token, position) => unexpected("the end", token, position),
    }
}

fn unexpected<T>(wanted: &str, found: Token, position: usize) -> Outcome<T> {
    fail(format!("Expected {wanted} but found {} at character {}", found.name(), position + 1))
}

#[derive(Clone, Copy)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ListBegin,
    ListEnd,
    /// A string, whose bytes are in [`Reader::unescaped`].
    Text,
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
    fn name(self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ListBegin => "T_ARR_BEGIN",
            Self::ListEnd => "T_ARR_END",
            Self::Text => "T_STRING",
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
    text: &'t [u8],
    position: usize,
    settings: &'t Settings,
    /// The bytes of the last string.
    unescaped: &'t mut Vec<u8>,
}

impl Reader<'_> {
    /// The byte at `position`, or 0 beyond the end. A byte 0 ends the text.
    fn byte(&self, position: usize) -> u8 {
        self.text.get(position).copied().unwrap_or(0)
    }

    fn rest(&self) -> &[u8] {
        &self.text[self.position.min(self.text.len())..]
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
        self.unescaped.clear();
        loop {
            let rest = &self.text[self.position..];
            let plain = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).unwrap_or(rest.len());
            self.unescaped.extend_from_slice(&rest[..plain]);
            self.position += plain;
            match self.byte(self.position) {
                b'"' => break,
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
                            self.unescaped.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                            self.position += length;
                            continue;
                        }
                        _ => return Token::Error("invalid escape code"),
                    };
                    self.unescaped.push(escaped);
                    self.position += 2;
                }
                _ => return Token::Error("unexpected end of string"),
            }
        }
        self.position += 1;
        Token::Text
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

    /// Reads a value and pushes it. Unfinished lists and objects are kept on Lua's stack and not on the
    /// thread's stack, so deep nesting cannot overflow the thread's stack.
    fn push_value(&mut self, call: &mut Call<'_>) -> Outcome {
        /// The value in `next_indexes` that marks an object instead of a list. The name of the object's next
        /// field is on Lua's stack.
        const OBJECT: i32 = 0;
        // For each open list, the index of its next element.
        let mut next_indexes = [OBJECT; DEPTH_MAX];
        let mut depth = 0;
        let (mut token, mut position) = self.next();
        'values: loop {
            match token {
                Token::Text => call.push(Value::Text(self.unescaped)),
                Token::Number(number) => call.push(Value::Number(number)),
                Token::Boolean(truth) => call.push(Value::Boolean(truth)),
                Token::Null => call.push(Value::Null),
                Token::ObjectBegin | Token::ListBegin => {
                    self.check_depth(depth + 1)?;
                    let is_list = matches!(token, Token::ListBegin);
                    if is_list && self.settings.marks_arrays {
                        call.push_marked_table(ARRAY_MARK);
                    } else {
                        call.push_table();
                    }
                    (token, position) = self.next();
                    if !matches!((is_list, token), (true, Token::ListEnd) | (false, Token::ObjectEnd)) {
                        next_indexes[depth] = if is_list { 1 } else { OBJECT };
                        depth += 1;
                        if !is_list {
                            (token, position) = self.push_name(call, token, position)?;
                        }
                        continue 'values;
                    }
                }
                other => return unexpected("value", other, position),
            }
            // The value belongs to the innermost open list or object. If that container ends here, it becomes
            // the next value for its own parent.
            while let Some(next_index) = next_indexes[..depth].last_mut() {
                let is_list = *next_index != OBJECT;
                if is_list {
                    call.set_element(*next_index);
                    *next_index += 1;
                } else {
                    call.set_field();
                }
                match self.next() {
                    (Token::Comma, _) => {
                        (token, position) = self.next();
                        if !is_list {
                            (token, position) = self.push_name(call, token, position)?;
                        }
                        continue 'values;
                    }
                    (Token::ListEnd, _) if is_list => depth -= 1,
                    (Token::ObjectEnd, _) if !is_list => depth -= 1,
                    (other, position) => {
                        let wanted = if is_list { "comma or array end" } else { "comma or object end" };
                        return unexpected(wanted, other, position);
                    }
                }
            }
            return Ok(());
        }
    }

    /// Pushes a field's name, which is `token`, and reads the colon after it. Returns the first token of the
    /// field's value.
    fn push_name(&mut self, call: &mut Call<'_>, token: Token, position: usize) -> Outcome<(Token, usize)> {
        if !matches!(token, Token::Text) {
            return unexpected("object key string", token, position);
        }
        call.push(Value::Text(self.unescaped));
        match self.next() {
            (Token::Colon, _) => Ok(self.next()),
            (other, position) => unexpected("colon", other, position),
        }
    }

    fn check_depth(&self, depth: usize) -> Outcome {
        let is_allowed = depth as i64 <= self.settings.decode_depth_max;
        if is_allowed && depth <= DEPTH_MAX {
            return Ok(());
        }
        let text = format!("Found too many nested data structures ({depth}) at character {}", self.position);
        if is_allowed { fail_at_own_limit(&text) } else { fail(text) }
    }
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
