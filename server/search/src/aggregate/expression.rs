//! The expressions of APPLY and FILTER: numbers, strings, fields, arithmetic, comparisons, logic and calls of
//! functions. An expression with a missing value has no value, and is not true.

use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::number::parse_f64;
use winnow::ascii::multispace0;
use winnow::combinator::{alt, delimited, opt, preceded, repeat, terminated};
use winnow::error::EmptyError;
use winnow::prelude::*;
use winnow::token::{any, none_of, one_of, take_while};

use super::budget::Budget;
use super::functions::Function;
use crate::cell::Cell;
use crate::options::shown;
use crate::query::Settings;
use crate::words::is_in_word;

/// The maximum number of values, signs and parentheses in one expression. This also limits the depth of the
/// expression.
const PARTS_MAX: usize = 128;
/// A limit on the size of parameters in an expression, because each use of a parameter copies it.
const PARAMETER_BYTES_MAX: usize = 64 << 10;
/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];
/// The position of the comparisons in [`OPERATORS`].
const COMPARISONS: usize = 2;

/// `matched_terms()` returns at most this many terms, unless it is given another limit.
const MATCHED_TERMS: f64 = 100.0;

/// What an expression reads from a row.
pub(super) enum Input<'i> {
    Field(&'i [u8]),
    /// The list of the query's terms that the row's document contains.
    MatchedTerms,
}

pub(super) enum Expression {
    Constant(Cell),
    Column(usize),
    Call(Function, Vec<Expression>),
    /// `case(condition, if_true, if_false)`. Unlike a function, it evaluates only the argument that it
    /// returns.
    Case(Box<[Expression; 3]>),
    Not(Box<Expression>),
    Binary(&'static str, Box<[Expression; 2]>),
}

struct Reader<'r, 'a> {
    text: &'a [u8],
    rest: &'a [u8],
    parts: usize,
    parameter_bytes: usize,
    settings: &'r Settings<'r>,
    /// A function that returns the number of the column that holds an input.
    column: &'r mut dyn FnMut(Input<'_>) -> CommandResult<usize>,
}

impl Expression {
    pub fn parse(
        text: &[u8],
        settings: &Settings<'_>,
        column: &mut dyn FnMut(Input<'_>) -> CommandResult<usize>,
    ) -> CommandResult<Self> {
        let mut reader = Reader { text, rest: text, parts: 0, parameter_bytes: 0, settings, column };
        let expression = reader.binary(0)?;
        if reader.rest.trim_ascii().is_empty() { Ok(expression) } else { Err(reader.syntax()) }
    }

    pub fn value(&self, cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Cell> {
        budget.work.spend(1);
        let value = |inner: &Self| inner.value(cells, budget);
        let is_true = |inner: &Self| value(inner).map(|cell| cell.is_true());
        let (sign, [left, right]) = match self {
            Self::Constant(cell) => return Ok(cell.clone()),
            Self::Column(number) => return Ok(cells[*number].clone()),
            Self::Call(function, arguments) => {
                return function.call(&arguments.iter().map(value).collect::<Result<Vec<_>, _>>()?, budget);
            }
            Self::Case(parts) => return value(&parts[if is_true(&parts[0])? { 1 } else { 2 }]),
            Self::Not(inner) => return Ok(Cell::of_truth(!is_true(inner)?)),
            Self::Binary(sign, sides) => (*sign, &**sides),
        };
        let (left, right) = match sign {
            "||" => return Ok(Cell::of_truth(is_true(left)? || is_true(right)?)),
            "&&" => return Ok(Cell::of_truth(is_true(left)? && is_true(right)?)),
            _ => (value(left)?, value(right)?),
        };
        budget.work.afford(1, 2 + (left.bytes() + right.bytes()) / 8)?;
        let numbers = left.number().zip(right.number());
        let order = match (&left, &right, numbers) {
            (Cell::Missing, ..) | (_, Cell::Missing, _) => return Ok(Cell::Missing),
            (Cell::Text(_), Cell::Text(_), _) | (Cell::List(_), Cell::List(_), _) => Some(left.cmp(&right)),
            (.., numbers) => numbers.and_then(|(one, other)| one.partial_cmp(&other)),
        };
        let compute = |compute: fn(f64, f64) -> f64| {
            let (one, other) = numbers.ok_or_else(|| {
                CommandError::err(format_args!("'{sign}' was applied to a value that is not a number"))
            })?;
            Ok(Cell::Number(compute(one, other)))
        };
        let compare = |holds: fn(std::cmp::Ordering) -> bool| Ok(Cell::of_truth(order.is_some_and(holds)));
        match sign {
            "+" => compute(|one, other| one + other),
            "-" => compute(|one, other| one - other),
            "*" => compute(|one, other| one * other),
            "/" => compute(|one, other| one / other),
            "%" => compute(|one, other| one % other),
            "^" => compute(f64::powf),
            "==" => compare(|order| order.is_eq()),
            "<" => compare(|order| order.is_lt()),
            "<=" => compare(|order| order.is_le()),
            ">" => compare(|order| order.is_gt()),
            ">=" => compare(|order| order.is_ge()),
            _ => Ok(Cell::of_truth(!order.is_some_and(|order| order.is_eq()))),
        }
    }
}

impl<'a> Reader<'_, 'a> {
    fn syntax(&self) -> CommandError {
        let offset = self.text.len() - self.rest.len();
        let near = shown(self.rest);
        CommandError::err(format_args!("Syntax error at offset {offset} near '{near}'"))
    }

    fn read<T>(&mut self, parser: impl Parser<&'a [u8], T, EmptyError>) -> Option<T> {
        opt(preceded(multispace0, parser)).parse_next(&mut self.rest).ok().flatten()
    }

    fn binary(&mut self, level: usize) -> CommandResult<Expression> {
        let Some(signs) = OPERATORS.get(level) else { return self.operand() };
        let mut left = self.binary(level + 1)?;
        while let Some(sign) = signs.iter().find(|sign| self.read(sign.as_bytes()).is_some()) {
            // The power operator is right-associative.
            left =
                Expression::Binary(sign, Box::new([left, self.binary(level + usize::from(*sign != "^"))?]));
        }
        Ok(left)
    }

    /// Parses the arguments of the function `name`, starting after the opening parenthesis.
    fn call(&mut self, name: &[u8]) -> CommandResult<Expression> {
        let mut arguments = Vec::new();
        while self.read(b')').is_none() {
            if !arguments.is_empty() && self.read(b',').is_none() {
                return Err(self.syntax());
            }
            arguments.push(self.binary(0)?);
        }
        let wrong_count = || {
            CommandError::err(format_args!("the function '{}' has a wrong number of arguments", shown(name)))
        };
        if is(name, "case") {
            return arguments.try_into().map(Expression::Case).map_err(|_| wrong_count());
        }
        if is(name, "matched_terms") {
            let most = arguments.pop().unwrap_or(Expression::Constant(Cell::Number(MATCHED_TERMS)));
            let terms = Expression::Column((self.column)(Input::MatchedTerms)?);
            let call = Expression::Call(Function::FIRST_ITEMS, vec![terms, most]);
            return if arguments.is_empty() { Ok(call) } else { Err(wrong_count()) };
        }
        match Function::named(name) {
            Some((function, arity)) if arity.contains(&arguments.len()) => {
                Ok(Expression::Call(function, arguments))
            }
            Some(_) => Err(wrong_count()),
            None => Err(CommandError::err(format_args!("Unknown function name '{}'", shown(name)))),
        }
    }

    fn operand(&mut self) -> CommandResult<Expression> {
        self.parts += 1;
        if self.parts > PARTS_MAX {
            return Err(CommandError::err(format_args!(
                "an expression may have at most {PARTS_MAX} parts (values, signs and parentheses)"
            )));
        }
        let name = |mark: u8| preceded(mark, take_while(1.., is_in_word));
        let string =
            |quote: u8| delimited(quote, repeat(0.., alt((preceded(b'\\', any), none_of(quote)))), quote);
        let exponent = (one_of(b"eE"), opt(one_of(b"+-")), take_while(1.., b'0'..=b'9'));
        let digits = alt(((take_while(1.., (b'0'..=b'9', b'.')), opt(exponent)).take(), &b"inf"[..]));
        if let Some(name) = self.read(name(b'@')) {
            (self.column)(Input::Field(name)).map(Expression::Column)
        } else if let Some(name) = self.read(terminated(take_while(1.., is_in_word), (multispace0, b'('))) {
            self.call(name)
        } else if let Some(name) = self.read(name(b'$')) {
            let value = self.settings.parameter(name)?;
            self.parameter_bytes += value.len();
            if self.parameter_bytes > PARAMETER_BYTES_MAX {
                return Err(CommandError::err(format_args!(
                    "the parameters in an expression may take at most {PARAMETER_BYTES_MAX} bytes"
                )));
            }
            Ok(Expression::Constant(parse_f64(value).map_or_else(|| Cell::text(value), Cell::Number)))
        } else if let Some(text) = self.read::<Vec<u8>>(alt((string(b'"'), string(b'\'')))) {
            Ok(Expression::Constant(Cell::text(&text)))
        } else if let Some(number) = self.read(digits.verify_map(parse_f64)) {
            Ok(Expression::Constant(Cell::Number(number)))
        } else {
            match self.read(one_of(b"(!-+")) {
                Some(b'(') => self
                    .binary(0)
                    .and_then(|inner| self.read(b')').map(|_| inner).ok_or_else(|| self.syntax())),
                // As in the search module, `!@n == 5` negates the whole comparison.
                Some(b'!') => Ok(Expression::Not(self.binary(COMPARISONS)?.into())),
                Some(b'-') => Ok(Expression::Binary(
                    "-",
                    Box::new([Expression::Constant(Cell::Number(0.0)), self.operand()?]),
                )),
                Some(_) => self.operand(),
                None => Err(self.syntax()),
            }
        }
    }
}
