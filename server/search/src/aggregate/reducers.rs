//! The reducers of GROUPBY. Each computes one value from the rows of a group.

use std::collections::BTreeSet;

use fastrand::Rng;
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};

use crate::cell::{Cell, Digits};
use crate::options::{SearchOptions, shown, unsupported};
use crate::rows::{Row, SortColumn};

#[derive(Clone, Copy)]
pub(super) enum Reducer {
    Count,
    /// A reducer that reads the values of the column with this number.
    Of(usize, Summary),
}

/// What a reducer computes from the values of a column.
#[derive(Clone, Copy)]
pub(super) enum Summary {
    CountDistinct,
    Sum,
    Average,
    Least,
    Greatest,
    /// The standard deviation of a sample.
    Deviation,
    /// The least value such that at least this fraction of the values is not greater.
    Quantile(f64),
    /// A list of the distinct values.
    List,
    /// The value of the first row, or of the row that comes first in this order.
    First(Option<SortColumn>),
    /// A list of up to this many values, chosen at random.
    Sample(usize),
}

impl Reducer {
    /// Reads the arguments of the reducer `name`. `column` returns the number of the column with a name.
    pub fn parse(
        name: &[u8],
        mut arguments: OptionReader<'_>,
        column: &mut dyn FnMut(&[u8]) -> CommandResult<usize>,
    ) -> CommandResult<Self> {
        let upper_case = shown(name).to_ascii_uppercase();
        let field = arguments.next_word();
        let summary = match &upper_case[..] {
            "COUNT" if field.is_none() => return Ok(Self::Count),
            "COUNT" => return Err(CommandError::err("the reducer COUNT takes no arguments")),
            // The exact number is a valid estimate.
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Summary::CountDistinct,
            "SUM" => Summary::Sum,
            "AVG" => Summary::Average,
            "MIN" => Summary::Least,
            "MAX" => Summary::Greatest,
            "STDDEV" => Summary::Deviation,
            "QUANTILE" => match arguments.weight("QUANTILE")? {
                fraction @ ..=1.0 => Summary::Quantile(fraction),
                _ => return Err(CommandError::err("QUANTILE needs a number between 0 and 1")),
            },
            "TOLIST" => Summary::List,
            "FIRST_VALUE" if arguments.takes("BY") => {
                let by = column(arguments.value_of("BY")?)?;
                Summary::First(Some(SortColumn::read(by, &mut arguments)))
            }
            "FIRST_VALUE" => Summary::First(None),
            "RANDOM_SAMPLE" => Summary::Sample(arguments.count("RANDOM_SAMPLE")?),
            _ => return Err(unsupported(name, "as a reducer")),
        };
        match (field, arguments.next_word()) {
            (Some(field), None) => Ok(Self::Of(column(field)?, summary)),
            (None, _) => Err(CommandError::err(format_args!("the reducer {upper_case} needs a field"))),
            (_, Some(word)) => Err(unsupported(word, &format!("in the reducer {upper_case}"))),
        }
    }

    /// The columns that the reducer reads.
    pub fn columns(self) -> impl Iterator<Item = usize> + Clone {
        let columns = match self {
            Self::Count => [None, None],
            Self::Of(column, Summary::First(by)) => [Some(column), by.map(|by| by.column)],
            Self::Of(column, _) => [Some(column), None],
        };
        columns.into_iter().flatten()
    }

    /// How the result is written. `digits_of` tells that for a column that the reducer reads.
    pub fn digits(self, digits_of: impl Fn(usize) -> Digits) -> Digits {
        match self {
            Self::Count | Self::Of(_, Summary::Sum | Summary::Average | Summary::Deviation) => {
                Digits::Rounded
            }
            Self::Of(column, _) => digits_of(column),
        }
    }

    /// Computes the result for a group of rows. Arithmetic ignores values that are not numbers.
    pub fn reduce(self, rows: &[&Row], rng: &mut Rng) -> Cell {
        let Self::Of(column, summary) = self else { return Cell::Number(rows.len() as f64) };
        let cells = || rows.iter().map(|row| &row.cells[column]).filter(|cell| !cell.is_missing());
        let numbers = || cells().filter_map(Cell::number);
        let average = || numbers().reduce(|sum, it| sum + it).map(|sum| sum / numbers().count() as f64);
        let number = match summary {
            Summary::CountDistinct => Some(BTreeSet::from_iter(cells()).len() as f64),
            Summary::Sum => Some(numbers().sum()),
            Summary::Average => average(),
            Summary::Least => numbers().reduce(f64::min),
            Summary::Greatest => numbers().reduce(f64::max),
            Summary::Deviation => average().map(|average| {
                let squares: f64 = numbers().map(|number| (number - average).powi(2)).sum();
                (squares / (numbers().count() - 1).max(1) as f64).sqrt()
            }),
            Summary::Quantile(fraction) => {
                let mut numbers = Vec::from_iter(numbers());
                let position = ((fraction * numbers.len() as f64).ceil() as usize).saturating_sub(1);
                (!numbers.is_empty()).then(|| *numbers.select_nth_unstable_by(position, f64::total_cmp).1)
            }
            Summary::List => {
                let mut seen = BTreeSet::new();
                let items = cells().flat_map(Cell::items).filter(|item| seen.insert(*item));
                return Cell::List(items.cloned().collect());
            }
            Summary::First(by) => {
                let first =
                    by.map_or(rows.first(), |by| rows.iter().min_by(|one, other| by.order(one, other)));
                return first.map(|row| row.cells[column].clone()).unwrap_or_default();
            }
            Summary::Sample(size) => {
                let sample = rng.choose_multiple(cells(), size.min(rows.len()));
                return Cell::List(sample.into_iter().cloned().collect());
            }
        };
        number.map_or(Cell::Missing, Cell::Number)
    }
}
