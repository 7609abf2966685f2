//! The steps of an aggregation. Each turns rows into rows.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use fastrand::Rng;
use holdfast_protocol::command_table::errors::CommandResult;

use super::budget::Budget;
use super::expression::Expression;
use super::reducers::Reducer;
use crate::cell::Cell;
use crate::rows::{Row, SortColumn};

/// The memory that a group needs for each of its rows: a reference in a list that grows, and another in a
/// reducer's list or set.
const MEMBER_BYTES: usize = 4 * size_of::<&Row>();

/// One step of an aggregation. Columns are identified by their numbers.
pub(super) enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    /// Groups the rows. Each new row has the cells of these columns, followed by the results of the reducers.
    Group(Vec<usize>, Vec<Reducer>),
    Sort(Vec<SortColumn>),
    /// How many rows are skipped, and how many are kept.
    Limit(usize, usize),
}

/// Evaluates an expression. The memory of its intermediate values is free again afterwards.
fn evaluate(expression: &Expression, row: &Row, budget: &Budget<'_>) -> CommandResult<Cell> {
    let before = budget.memory.used_bytes();
    let value = expression.value(&row.cells, budget)?;
    budget.work.check()?;
    budget.memory.set(before).map(|()| value)
}

impl Step {
    /// The name by which FT.PROFILE calls the step.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Apply(..) => "Projector",
            Self::Filter(_) => "Filter",
            Self::Group(..) => "Grouper",
            Self::Sort(_) => "Sorter",
            Self::Limit(..) => "Pager/Limiter",
        }
    }

    /// Runs this step on `rows`. Rows that the step creates get `width` cells.
    pub fn run(
        &self,
        mut rows: Vec<Row>,
        width: usize,
        budget: &Budget<'_>,
        rng: &mut Rng,
    ) -> CommandResult<Vec<Row>> {
        budget.work.afford(rows.len(), 1)?;
        match self {
            Self::Apply(expression, column) => {
                for row in &mut rows {
                    row.cells[*column] = evaluate(expression, row, budget)?;
                    budget.allocate(row.cells[*column].bytes())?;
                }
            }
            Self::Filter(expression) => {
                let kept = rows
                    .into_iter()
                    .map(|row| Ok(evaluate(expression, &row, budget)?.is_true().then_some(row)));
                return kept.filter_map(Result::transpose).collect();
            }
            Self::Group(columns, reducers) => {
                let row = |(mut cells, members): (Vec<Cell>, Vec<&Row>)| {
                    for reducer in reducers {
                        for member in &members {
                            budget.compare(reducer.columns().map(|at| &member.cells[at]), members.len())?;
                        }
                        let cell = reducer.reduce(&members, rng);
                        budget.allocate(cell.bytes())?;
                        cells.push(cell);
                    }
                    budget.allocate(width * size_of::<Cell>())?;
                    cells.resize(width, Cell::Missing);
                    cells.shrink_to_fit();
                    Ok(Row { cells, others: Vec::new() })
                };
                return groups(&rows, columns, budget)?.into_iter().map(row).collect();
            }
            Self::Sort(columns) => {
                for row in &rows {
                    budget.compare(columns.iter().map(|by| &row.cells[by.column]), rows.len())?;
                }
                rows.sort_by(|one, other| {
                    let mut orders = columns.iter().map(|by| by.order(one, other));
                    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
                });
            }
            Self::Limit(skipped, kept) => return Ok(rows.into_iter().skip(*skipped).take(*kept).collect()),
        }
        Ok(rows)
    }
}

/// Groups rows by their values in `columns`. A row that has a list there belongs to one group for each item
/// of the list, and a row with several lists to one group for each combination of their items.
fn groups<'r>(
    rows: &'r [Row],
    columns: &[usize],
    budget: &Budget<'_>,
) -> CommandResult<BTreeMap<Vec<Cell>, Vec<&'r Row>>> {
    let mut groups = BTreeMap::<Vec<Cell>, Vec<&Row>>::new();
    for row in rows {
        let lists = || columns.iter().map(|column| row.cells[*column].items());
        let combinations = lists().map(|items| items.len().max(1)).fold(1, usize::saturating_mul);
        budget.work.afford(combinations, 1)?;
        for mut combination in 0..combinations {
            let key = Vec::from_iter(lists().map(|items| {
                let position = combination % items.len().max(1);
                combination /= items.len().max(1);
                items.get(position).cloned().unwrap_or_default()
            }));
            budget.compare(key.iter(), groups.len())?;
            let key = Row { cells: key, others: Vec::new() };
            let group_bytes = key.memory_bytes();
            let members = groups.entry(key.cells).or_default();
            // A list may contain an item twice.
            if members.last().is_none_or(|last| !std::ptr::eq(*last, row)) {
                budget.allocate(MEMBER_BYTES + if members.is_empty() { 2 * group_bytes } else { 0 })?;
                members.push(row);
            }
        }
    }
    Ok(groups)
}
