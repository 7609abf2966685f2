//! Text for terminals: colours where they are wanted, columns that line up, values as redis-cli prints them.

use std::fmt::Write as _;
use std::io::{BufRead, IsTerminal as _, Write};

use anyhow::{Context as _, Result, ensure};
pub use holdfast_server::health::report::human_bytes;

pub use crate::runtime::print_line;

/// Asks the operator to type yes, unless `--yes` was given.
pub fn confirm(yes: bool, input: &mut dyn BufRead, out: &mut dyn Write) -> Result<()> {
    confirm_by("yes", yes, input, out)
}

/// As [`confirm`], but the operator has to type `answer`. This is for a question that must not be answered
/// out of habit.
pub fn confirm_by(answer: &str, yes: bool, input: &mut dyn BufRead, out: &mut dyn Write) -> Result<()> {
    if yes {
        return Ok(());
    }
    write!(out, "\nType {answer} to continue: ")?;
    out.flush()?;
    let mut line = String::new();
    input.read_line(&mut line).context("cannot read the answer")?;
    ensure!(line.trim() == answer, "nothing was changed");
    Ok(())
}

/// Quotes a text, if necessary, so that a shell reads it as one word.
pub fn shell_word(text: &str) -> String {
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.,:/=@%+*".contains(letter)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Formats a number with separators: `18,204,113`.
pub fn grouped(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

/// Formats a count with its noun: `1 segment`, `2 segments`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Colours of text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Colour {
    /// No colour.
    Plain,
    /// For states that are healthy.
    Green,
    /// For warnings.
    Yellow,
    /// Something is broken.
    Red,
    /// Less important.
    Dim,
}

/// Colours text, on a terminal and when NO_COLOR is not set.
#[derive(Clone, Copy, Debug)]
pub struct Painter {
    on: bool,
}

impl Painter {
    /// Creates a painter that uses colours if standard output supports them.
    pub fn for_stdout() -> Self {
        Self { on: std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none() }
    }

    /// No colours.
    #[cfg(test)]
    pub fn plain() -> Self {
        Self { on: false }
    }

    /// `text`, coloured.
    pub fn paint(self, text: &str, colour: Colour) -> String {
        let code = match colour {
            Colour::Green => "32",
            Colour::Yellow => "33",
            Colour::Red => "31",
            Colour::Dim => "2",
            Colour::Plain => return text.to_owned(),
        };
        if self.on { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// A table with aligned columns; numbers are aligned to the right.
pub fn table(painter: Painter, head: &[&str], rows: &[Vec<(String, Colour)>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|(text, _)| text.chars().count());
        cells.chain([head[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let mut text = String::new();
    let head: Vec<(String, Colour)> = head.iter().map(|name| ((*name).to_owned(), Colour::Dim)).collect();
    for row in std::iter::once(&head).chain(rows) {
        let mut line = String::new();
        for ((cell, colour), width) in row.iter().zip(&widths) {
            let padding = " ".repeat(width - cell.chars().count());
            let is_number = cell.chars().next().is_some_and(|first| first.is_ascii_digit())
                && cell.parse::<f64>().is_ok();
            let painted = painter.paint(cell, *colour);
            if is_number {
                write!(line, "{padding}{painted}  ")
            } else {
                write!(line, "{painted}{padding}  ")
            }
            .expect("writing to a String cannot fail");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Bytes as redis-cli prints them: in quotes, with escapes for what is not printable.
pub fn quoted(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() + 2);
    text.push('"');
    for &byte in bytes {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b'"' => text.push_str("\\\""),
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            b'\t' => text.push_str("\\t"),
            0x07 => text.push_str("\\a"),
            0x08 => text.push_str("\\b"),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => write!(text, "\\x{byte:02x}").expect("writing to a String cannot fail"),
        }
    }
    text.push('"');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_printed_as_redis_cli_prints_them() {
        assert_eq!(quoted(b"a\"b\\\n\x00\xff"), r#""a\"b\\\n\x00\xff""#);
    }

    #[test]
    fn columns_are_aligned_and_numbers_are_aligned_right() {
        let rows = vec![
            vec![("a".to_owned(), Colour::Plain), ("1".to_owned(), Colour::Plain)],
            vec![("long".to_owned(), Colour::Plain), ("1000".to_owned(), Colour::Plain)],
        ];
        assert_eq!(table(Painter { on: false }, &["n", "x"], &rows), "n     x\na        1\nlong  1000\n");
    }
}
