//! The functions in the expressions of APPLY and FILTER. A function has no value if an argument is missing or
//! has the wrong type. Lengths and offsets count bytes, as in Redis's search module.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use holdfast_commands::geo::{GeoPosition, distance_m, position};
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use memchr::memmem::Finder;

use super::budget::Budget;
use super::dates;
use crate::cell::{ALLOCATION_BYTES, Cell};

/// How a function computes its value from its arguments.
#[derive(Clone, Copy)]
pub(super) enum Function {
    OfNumber(fn(f64) -> f64),
    /// A function of a Unix time.
    OfTime(fn(dates::Time) -> i64),
    /// A function whose cost is at most proportional to the size of its arguments.
    Simple(fn(&[Cell]) -> Option<Cell>),
    /// A function that may need much more time or memory, and therefore charges the budget itself.
    Costly(fn(&[Cell], &Budget<'_>) -> CommandResult<Option<Cell>>),
}

use Function::{Costly, OfNumber, OfTime, Simple};

/// The name of each function, and how many arguments it takes.
const FUNCTIONS: [(&str, RangeInclusive<usize>, Function); 30] = [
    ("abs", 1..=1, OfNumber(f64::abs)),
    ("ceil", 1..=1, OfNumber(f64::ceil)),
    ("exp", 1..=1, OfNumber(f64::exp)),
    ("floor", 1..=1, OfNumber(f64::floor)),
    ("log", 1..=1, OfNumber(f64::ln)),
    ("log2", 1..=1, OfNumber(f64::log2)),
    ("sqrt", 1..=1, OfNumber(f64::sqrt)),
    ("exists", 1..=1, Simple(|cells| Some(Cell::of_truth(!cells[0].is_missing())))),
    ("to_number", 1..=1, Simple(|cells| cells[0].number().map(Cell::Number))),
    ("to_str", 1..=1, Simple(|cells| Some(Cell::text(&cells[0].as_text()?)))),
    ("lower", 1..=1, Simple(|cells| in_case(&cells[0], str::to_lowercase, <[u8]>::to_ascii_lowercase))),
    ("upper", 1..=1, Simple(|cells| in_case(&cells[0], str::to_uppercase, <[u8]>::to_ascii_uppercase))),
    ("strlen", 1..=1, Simple(|cells| Some(Cell::Number(cells[0].as_text()?.len() as f64)))),
    ("startswith", 2..=2, Simple(starts_with)),
    ("substr", 3..=3, Simple(substring)),
    ("contains", 2..=2, Costly(contains)),
    ("format", 1..=usize::MAX, Costly(format)),
    ("split", 1..=3, Costly(split)),
    ("geodistance", 2..=4, Simple(geodistance)),
    ("timefmt", 1..=2, Costly(dates::format)),
    ("parsetime", 1..=2, Costly(dates::parse)),
    ("minute", 1..=1, OfTime(dates::start_of::<60>)),
    ("hour", 1..=1, OfTime(dates::start_of::<3600>)),
    ("day", 1..=1, OfTime(dates::start_of::<86_400>)),
    ("month", 1..=1, OfTime(dates::start_of_month)),
    ("dayofweek", 1..=1, OfTime(dates::day_of_week)),
    ("dayofmonth", 1..=1, OfTime(dates::day_of_month)),
    ("dayofyear", 1..=1, OfTime(dates::day_of_year)),
    ("monthofyear", 1..=1, OfTime(dates::month_of_year)),
    ("year", 1..=1, OfTime(dates::year)),
];

impl Function {
    /// Takes a list and a number, and returns that many items from the start of the list.
    pub const FIRST_ITEMS: Self = Simple(|cells| {
        Some(Cell::List(cells[0].items().iter().take(cells[1].number()? as usize).cloned().collect()))
    });

    /// The function with this name, and how many arguments it takes.
    pub fn named(name: &[u8]) -> Option<(Self, RangeInclusive<usize>)> {
        FUNCTIONS
            .iter()
            .find(|(own, ..)| is(name, own))
            .map(|(_, arity, function)| (*function, arity.clone()))
    }

    pub fn call(self, arguments: &[Cell], budget: &Budget<'_>) -> CommandResult<Cell> {
        /// The steps of work that a call takes, apart from reading its arguments.
        const CALL_STEPS: usize = 10;
        budget.work.afford(1, CALL_STEPS + arguments.iter().map(Cell::bytes).sum::<usize>() / 8)?;
        let value = match self {
            OfNumber(compute) => arguments[0].number().map(compute).map(Cell::Number),
            OfTime(compute) => dates::time_of(&arguments[0]).map(|time| Cell::Number(compute(time) as f64)),
            Simple(compute) => compute(arguments),
            Costly(compute) => compute(arguments, budget)?,
        };
        let value = value.unwrap_or_default();
        budget.allocate(value.bytes()).map(|()| value)
    }
}

/// Converts a text to upper or lower case. If the text is not UTF-8, only its ASCII letters are converted.
fn in_case(cell: &Cell, of_text: fn(&str) -> String, of_bytes: fn(&[u8]) -> Vec<u8>) -> Option<Cell> {
    let bytes = cell.as_text()?;
    Some(Cell::text(&str::from_utf8(&bytes).map_or_else(|_| of_bytes(&bytes), |text| of_text(text).into())))
}

fn starts_with(cells: &[Cell]) -> Option<Cell> {
    Some(Cell::of_truth(cells[0].as_text()?.starts_with(&cells[1].as_text()?)))
}

/// `substr(text, offset, count)`. A negative offset counts from the end. A count of -1 reaches to the end,
/// and -2 to the byte before it.
fn substring(cells: &[Cell]) -> Option<Cell> {
    let (text, offset, count) = (cells[0].as_text()?, cells[1].number()?, cells[2].number()?);
    let length = text.len() as f64;
    // The conversion turns a negative number into 0.
    let start = ((if offset < 0.0 { length + offset } else { offset }) as usize).min(text.len());
    let end = (if count < 0.0 { length + count + 1.0 } else { start as f64 + count }) as usize;
    Some(Cell::text(&text[start..end.clamp(start, text.len())]))
}

/// `contains(text, part)` counts the occurrences of `part`, including those that overlap.
fn contains(cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Option<Cell>> {
    let Some((text, part)) = cells[0].as_text().zip(cells[1].as_text()) else { return Ok(None) };
    let finder = Finder::new(&part);
    let (mut start, mut count) = (0, 0);
    while let Some(found) = text.get(start..).and_then(|rest| finder.find(rest)) {
        budget.work.afford(1, 1 + part.len() / 8)?;
        start += found + 1;
        count += 1_u64;
    }
    Ok(Some(Cell::Number(count as f64)))
}

/// `format(pattern, values…)` replaces each `%s` with the next value, and `%%` with a percent sign.
fn format(cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Option<Cell>> {
    let Some(pattern) = cells[0].as_text() else { return Ok(None) };
    budget.allocate(cells.iter().map(Cell::bytes).sum())?;
    let (mut pattern, mut values) = (pattern.iter(), cells[1..].iter());
    let mut text = Vec::new();
    while let Some(&byte) = pattern.next() {
        match (byte == b'%').then(|| pattern.next()) {
            None | Some(Some(b'%')) => text.push(byte),
            Some(Some(b's')) => {
                let value = values.next();
                let value = value.ok_or_else(|| CommandError::err("format() needs a value for each %s"))?;
                text.extend_from_slice(&value.as_text().unwrap_or(Cow::Borrowed(b"(null)")));
            }
            Some(_) => return Err(CommandError::err("format() supports only %s and %%")),
        }
    }
    Ok(Some(Cell::text(&text)))
}

/// `split(text, separators, stripped)` returns a list of the parts that are not empty.
fn split(cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Option<Cell>> {
    /// A part's cell is first in a list that grows by doubling, and is then copied into the result.
    const PART_BYTES: usize = 3 * size_of::<Cell>() + ALLOCATION_BYTES;
    let set_of = |position: usize, default: &[u8]| {
        let mut set = [false; 256];
        let bytes = cells.get(position).map_or(Some(Cow::Borrowed(default)), Cell::as_text)?;
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let (Some(text), Some(separates), Some(is_stripped)) =
        (cells[0].as_text(), set_of(1, b","), set_of(2, b" "))
    else {
        return Ok(None);
    };
    let mut parts = Vec::new();
    for part in text.split(separates) {
        let is_kept = |byte: &u8| !is_stripped(byte);
        if let Some((first, last)) = part.iter().position(is_kept).zip(part.iter().rposition(is_kept)) {
            budget.allocate(PART_BYTES)?;
            parts.push(Cell::text(&part[first..=last]));
        }
    }
    Ok(Some(Cell::List(parts.into())))
}

/// Takes one position from the arguments: either a text `longitude,latitude`, or two numbers.
fn take_position(cells: &mut std::slice::Iter<'_, Cell>) -> Option<GeoPosition> {
    let first = cells.next()?.as_text()?;
    match first.iter().position(|byte| b", ".contains(byte)) {
        Some(at) => position(&first[..at], first[at + 1..].trim_ascii()).ok(),
        None => position(&first, &cells.next()?.as_text()?).ok(),
    }
}

/// The distance between two positions in metres, rounded to centimetres.
fn geodistance(cells: &[Cell]) -> Option<Cell> {
    let mut cells = cells.iter();
    let distance_m = distance_m(take_position(&mut cells)?, take_position(&mut cells)?);
    cells.next().is_none().then(|| Cell::Number((distance_m * 100.0).round() / 100.0))
}
