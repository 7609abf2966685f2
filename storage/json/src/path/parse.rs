//! Parses the text of a path. No rule backtracks over more than one token, so parsing takes linear time.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use winnow::ascii::{dec_int, multispace0};
use winnow::combinator::{alt, delimited, opt, preceded, repeat, separated, terminated};
use winnow::error::ParserError;
use winnow::prelude::*;
use winnow::token::{any, none_of, one_of, take_while};

use super::syntax::{Filter, Operand, Path, PathError, Segment, Selector};
use crate::text::{DEPTH_MAX, Text};

/// Maximum nesting depth of filters and parentheses.
const NESTING_MAX: usize = 8;
/// Maximum length of a path, in bytes.
const BYTES_MAX: usize = 1 << 20;

/// The result of a parsing rule. During parsing, a syntax error holds the number of bytes that remain in the
/// input. [`Path::parse`] converts that number to an offset from the start.
type Parsed<T> = Result<T, PathError>;

impl ParserError<&str> for PathError {
    type Inner = Self;

    fn from_input(rest: &&str) -> Self {
        Self::Syntax(rest.len())
    }

    fn is_backtrack(&self) -> bool {
        matches!(self, Self::Syntax(_))
    }

    fn into_inner(self) -> Result<Self, Self> {
        Ok(self)
    }
}

impl Path {
    /// Reads a path in either form: `$.a[0]`, or `.a[0]` and `a[0]`.
    ///
    /// # Errors
    /// When the path is not valid, is too long, or uses a feature that is not supported.
    pub fn parse(bytes: &[u8]) -> Result<Self, PathError> {
        if bytes.len() > BYTES_MAX {
            return Err(PathError::TooDeep);
        }
        let text = str::from_utf8(bytes).map_err(|error| PathError::Syntax(error.valid_up_to()))?;
        let modern = text.strip_prefix('$').filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
        let with_dot;
        let mut rest = match modern {
            Some(rest) => rest,
            None if text == "." => "",
            None if text.starts_with(['.', '[']) => text,
            None => {
                with_dot = format!(".{text}");
                &with_dot
            }
        };
        match segments(&mut rest, 0).and_then(|all| if rest.is_empty() { Ok(all) } else { fail(rest) }) {
            Ok(segments) => Ok(Self { segments, is_legacy: modern.is_none() }),
            Err(PathError::Syntax(left)) => Err(PathError::Syntax(text.len().saturating_sub(left))),
            Err(error) => Err(error),
        }
    }
}

fn fail<T>(rest: &str) -> Parsed<T> {
    Err(PathError::Syntax(rest.len()))
}

/// A token, with any space around it.
fn token<'i>(text: &'static str) -> impl Parser<&'i str, &'i str, PathError> {
    delimited(multispace0, text, multispace0)
}

fn takes(input: &mut &str, text: &'static str) -> Parsed<bool> {
    Ok(opt(token(text)).parse_next(input)?.is_some())
}

fn segments(input: &mut &str, nesting: usize) -> Parsed<Vec<Segment>> {
    let mut all = Vec::new();
    while input.starts_with(['.', '[']) {
        let dots: Parsed<&str> = take_while(0..=2, '.').parse_next(input);
        let selectors = if input.starts_with('[') {
            let each = separated(1.., |input: &mut &str| selector(input, nesting), token(","));
            delimited(token("["), each, (multispace0, ']')).parse_next(input)?
        } else {
            // Within a filter, an operator ends a name.
            let ends = if nesting == 0 { ".[]" } else { ".[] \t\r\n()<>=!&|," };
            let name: Parsed<&str> = take_while(1.., |letter| !ends.contains(letter)).parse_next(input);
            vec![match name? {
                "*" => Selector::All,
                // Arithmetic and functions are not supported, and must not be mistaken for a name.
                name if name.ends_with("()") || nesting > 0 && name.contains(['+', '*', '%']) => {
                    return fail(input);
                }
                name => Selector::Name(Text::string(name)),
            }]
        };
        all.push(Segment { is_recursive: dots? == "..", selectors });
        if all.len() > DEPTH_MAX {
            return Err(PathError::TooDeep);
        }
    }
    Ok(all)
}

fn selector(input: &mut &str, nesting: usize) -> Parsed<Selector> {
    if takes(input, "?")? {
        return Ok(Selector::Filter(Box::new(disjunction(input, nesting + 1)?)));
    }
    let bound = || opt(dec_int::<_, i64, PathError>);
    let stride = opt(preceded(token(":"), bound())).verify_map(|stride| {
        usize::try_from(stride.flatten().unwrap_or(1)).ok().filter(|stride| *stride > 0)
    });
    alt((
        '*'.value(Selector::All),
        string.map(Selector::Name),
        (terminated(bound(), token(":")), bound(), stride).map(|(start, end, stride)| Selector::Slice {
            start,
            end,
            stride,
        }),
        dec_int.map(Selector::Index),
    ))
    .parse_next(input)
}

/// A string with JSON's escapes, in double or single quotes.
fn string(input: &mut &str) -> Parsed<Text> {
    let quote = one_of::<_, _, PathError>(['"', '\'']).parse_next(input)?;
    let letter =
        alt((preceded('\\', any).map(|it| (true, it)), none_of([quote, '\\']).map(|it| (false, it))));
    let as_json = repeat(0.., letter).fold(String::new, |mut json, (is_escaped, letter): (bool, char)| {
        json.extend((letter == '"' || is_escaped && letter != '\'').then_some('\\'));
        json.push(letter);
        json
    });
    terminated(as_json, quote)
        .verify_map(|json| Text::parse(format!("\"{json}\"").as_bytes()).ok())
        .parse_next(input)
}

fn disjunction(input: &mut &str, nesting: usize) -> Parsed<Filter> {
    if nesting > NESTING_MAX {
        return Err(PathError::TooDeep);
    }
    let conjunction = separated(1.., |input: &mut &str| condition(input, nesting), token("&&"));
    separated(1.., conjunction.map(Filter::All), token("||")).map(Filter::Any).parse_next(input)
}

fn condition(input: &mut &str, nesting: usize) -> Parsed<Filter> {
    const OPERATORS: [(&str, &[Option<Ordering>]); 6] = [
        ("==", &[Some(Equal)]),
        ("!=", &[Some(Less), Some(Greater), None]),
        ("<=", &[Some(Less), Some(Equal)]),
        (">=", &[Some(Greater), Some(Equal)]),
        ("<", &[Some(Less)]),
        (">", &[Some(Greater)]),
    ];
    let is_negated = takes(input, "!")?;
    let signed = |filter| if is_negated { Filter::Not(Box::new(filter)) } else { filter };
    if takes(input, "(")? {
        let inner = disjunction(input, nesting + 1)?;
        return token(")").parse_next(input).map(|_| signed(inner));
    }
    let left = operand(input, nesting)?;
    for (operator, orders) in OPERATORS {
        if takes(input, operator)? {
            return Ok(signed(Filter::Compare(left, orders, operand(input, nesting)?)));
        }
    }
    if takes(input, "=~")? { Err(PathError::Pattern) } else { Ok(signed(Filter::Exists(left))) }
}

fn operand(input: &mut &str, nesting: usize) -> Parsed<Operand> {
    if takes(input, "@")? {
        return segments(input, nesting).map(Operand::Current);
    }
    if takes(input, "$")? {
        return segments(input, nesting).map(Operand::Root);
    }
    let word = take_while(1.., |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter));
    let other = word.verify_map(|word: &str| Text::parse(word.as_bytes()).ok());
    alt((string, other)).map(Operand::Literal).parse_next(input)
}
