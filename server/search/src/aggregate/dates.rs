//! The functions for dates and times in expressions. Times are seconds since 1970, and dates are in UTC.

use std::borrow::Cow;
use std::fmt::Write as _;

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Datelike as _, Utc};
use holdfast_protocol::command_table::errors::CommandResult;

use super::budget::Budget;
use crate::cell::Cell;

pub(super) type Time = DateTime<Utc>;

/// The format that `timefmt` and `parsetime` use if they are given none.
const DEFAULT_FORMAT: &[u8] = b"%FT%TZ";
/// A bound on how many bytes of text one byte of a format stands for. `%+` has the longest text.
const GROWTH_MAX: usize = 20;

pub(super) fn time_of(cell: &Cell) -> Option<Time> {
    DateTime::from_timestamp(cell.number().filter(|seconds| seconds.is_finite())?.floor() as i64, 0)
}

/// Rounds down to the start of a minute, an hour or a day.
pub(super) fn start_of<const SECONDS: i64>(time: Time) -> i64 {
    time.timestamp().div_euclid(SECONDS) * SECONDS
}

pub(super) fn start_of_month(time: Time) -> i64 {
    start_of::<86_400>(time) - 86_400 * i64::from(time.day0())
}

/// Sunday is 0.
pub(super) fn day_of_week(time: Time) -> i64 {
    time.weekday().num_days_from_sunday().into()
}

/// The first day is 1.
pub(super) fn day_of_month(time: Time) -> i64 {
    time.day().into()
}

/// The first day is 0.
pub(super) fn day_of_year(time: Time) -> i64 {
    time.ordinal0().into()
}

/// January is 0.
pub(super) fn month_of_year(time: Time) -> i64 {
    time.month0().into()
}

pub(super) fn year(time: Time) -> i64 {
    time.year().into()
}

/// The format in a function's second argument. The budget is charged for applying the format.
fn format_in(cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Option<String>> {
    let format = cells.get(1).map_or(Some(Cow::Borrowed(DEFAULT_FORMAT)), Cell::as_text);
    let Some(format) = format else { return Ok(None) };
    budget.work.afford(format.len(), GROWTH_MAX / 2)?;
    budget.allocate(format.len() * GROWTH_MAX)?;
    Ok(String::from_utf8(format.into_owned()).ok())
}

/// `timefmt(time, format)`, with the formats of `strftime`.
pub(super) fn format(cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Option<Cell>> {
    let Some((time, format)) = time_of(&cells[0]).zip(format_in(cells, budget)?) else { return Ok(None) };
    let mut text = String::new();
    Ok(write!(text, "{}", time.format(&format)).ok().map(|()| Cell::text(text.as_bytes())))
}

/// `parsetime(text, format)`, the inverse of [`format()`].
pub(super) fn parse(cells: &[Cell], budget: &Budget<'_>) -> CommandResult<Option<Cell>> {
    let Some((text, format)) = cells[0].as_text().zip(format_in(cells, budget)?) else { return Ok(None) };
    Ok(seconds_of(&text, &format).map(|seconds| Cell::Number(seconds as f64)))
}

fn seconds_of(text: &[u8], format: &str) -> Option<i64> {
    let mut parsed = Parsed::new();
    // Like `strptime`, this ignores any text after the end of the format.
    parse_and_remainder(&mut parsed, str::from_utf8(text).ok()?, StrftimeItems::new(format)).ok()?;
    if let Some(seconds) = parsed.timestamp() {
        return Some(seconds);
    }
    // What the format leaves out gets its first value. A setter does not change a part that was parsed.
    if parsed.to_naive_date().is_err() {
        _ = parsed.set_month(1);
        _ = parsed.set_day(1);
    }
    _ = parsed.set_ampm(false);
    _ = parsed.set_hour12(12);
    _ = parsed.set_minute(0);
    let local = parsed.to_naive_date().ok()?.and_time(parsed.to_naive_time().ok()?);
    Some(local.and_utc().timestamp() - i64::from(parsed.offset().unwrap_or(0)))
}
