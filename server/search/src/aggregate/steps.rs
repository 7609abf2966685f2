//! The steps of an aggregation. Each turns rows into rows.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_protocol::command_table::errors::CommandResult;

use super::expression::Expression;
use crate::cell::Cell;
use crate::cursors::Row;
use crate::query::Work;

/// One step of an aggregation. Columns are identified by their numbers.
pub(super) enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    /// Groups the rows. Each new row has the cells of these columns, followed by the results of the reducers.
    Group(Vec<usize>, Vec<Reducer>),
    /// Sorts the rows by these columns. The flag of each column says whether the order is descending.
    Sort(Vec<(usize, bool)>),
    /// How many rows are skipped, and how many are kept.
    Limit(usize, usize),
}

#[derive(Clone, Copy)]
pub(super) enum Reducer {
    Count,
    Distinct(usize),
    Sum(usize),
    Average(usize),
    Least(usize),
    Greatest(usize),
}

impl Reducer {
    /// The column that the reducer reads. COUNT reads no column, so it returns a number that no column has.
    fn column(self) -> usize {
        match self {
            Self::Count => usize::MAX,
            Self::Distinct(column)
            | Self::Sum(column)
            | Self::Average(column)
            | Self::Least(column)
            | Self::Greatest(column) => column,
        }
    }

    /// Computes the reducer's result for a group of rows. Reducers that do arithmetic ignore values that are
    /// not numbers.
    fn reduce(self, rows: &[&Row]) -> Cell {
        let numbers = |column: usize| rows.iter().filter_map(move |row| row.cells[column].number());
        let number = match self {
            Self::Count => Some(rows.len() as f64),
            Self::Distinct(column) => {
                let cells = rows.iter().map(|row| &row.cells[column]).filter(|cell| !cell.is_missing());
                Some(BTreeSet::from_iter(cells).len() as f64)
            }
            Self::Sum(column) => Some(numbers(column).sum()),
            Self::Average(column) => numbers(column)
                .reduce(|sum, number| sum + number)
                .map(|sum| sum / numbers(column).count() as f64),
            Self::Least(column) => numbers(column).reduce(f64::min),
            Self::Greatest(column) => numbers(column).reduce(f64::max),
        };
        number.map_or(Cell::Missing, Cell::Number)
    }
}

impl Step {
    /// Runs this step on `rows`. Rows that the step creates get `width` cells.
    pub fn run(&self, mut rows: Vec<Row>, width: usize, work: &Work<'_>) -> CommandResult<Vec<Row>> {
        let compared: Vec<usize> = match self {
            Self::Group(columns, reducers) => {
                columns.iter().copied().chain(reducers.iter().map(|reducer| reducer.column())).collect()
            }
            Self::Sort(columns) => columns.iter().map(|(column, _)| *column).collect(),
            Self::Apply(..) | Self::Filter(_) | Self::Limit(..) => Vec::new(),
        };
        let comparisons = 1 + rows.len().max(1).ilog2() as usize;
        for row in &rows {
            let steps = compared.iter().map(|column| 1 + row.cells.get(*column).map_or(0, Cell::bytes) / 64);
            work.spend(1 + comparisons * steps.sum::<usize>());
            work.check()?;
        }
        match self {
            Self::Apply(expression, column) => {
                for row in &mut rows {
                    row.cells[*column] = expression.value(&row.cells, work)?;
                }
            }
            Self::Filter(expression) => {
                let kept =
                    rows.into_iter().map(|row| Ok(expression.is_true(&row.cells, work)?.then_some(row)));
                return kept.filter_map(Result::transpose).collect();
            }
            Self::Group(columns, reducers) => {
                let mut groups = BTreeMap::<Vec<Cell>, Vec<&Row>>::new();
                for row in &rows {
                    groups
                        .entry(columns.iter().map(|column| row.cells[*column].clone()).collect())
                        .or_default()
                        .push(row);
                }
                let row = |(mut cells, members): (Vec<Cell>, Vec<&Row>)| {
                    cells.extend(reducers.iter().map(|reducer| reducer.reduce(&members)));
                    cells.resize(width, Cell::Missing);
                    Row { cells, others: Vec::new() }
                };
                return Ok(groups.into_iter().map(row).collect());
            }
            Self::Sort(columns) => rows.sort_by(|one, other| {
                let mut orders = columns
                    .iter()
                    .map(|(at, is_descending)| one.cells[*at].order(&other.cells[*at], *is_descending));
                orders.find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
            }),
            Self::Limit(skipped, kept) => return Ok(rows.into_iter().skip(*skipped).take(*kept).collect()),
        }
        Ok(rows)
    }
}
