//! Runs a plan: turns the documents that a search has found into rows, and passes them through the steps.

use std::mem::take;
use std::ops::Range;

use fastrand::Rng;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use super::budget::Budget;
use super::plan::{LateLoad, Plan, Scores, Source};
use super::steps::Step;
use crate::cell::Cell;
use crate::context::SearchContext;
use crate::document::{Document, Value};
use crate::moment::{KEY_STEPS, Moment, Stop};
use crate::profiler::Profiler;
use crate::query::{Condition, Evaluator, Pattern, Words};
use crate::row_memory::RowMemory;
use crate::rows::{Row, Rows};

/// The rows of a plan after all its values were loaded.
pub(super) struct Loaded {
    rows: Vec<Row>,
    /// The number of matches that the rows come from, or the number of rows after the last FILTER or GROUPBY.
    total: usize,
    /// The number of rows before the first step.
    pub first_count: usize,
    /// The number of rows after each step that has run. Only the steps before a late load have run.
    counts: Vec<usize>,
}

impl Loaded {
    fn run(&mut self, step: &Step, plan: &Plan<'_>, budget: &Budget<'_>, rng: &mut Rng) -> CommandResult {
        self.rows = step.run(take(&mut self.rows), plan.width, budget, rng)?;
        if matches!(step, Step::Filter(_) | Step::Group(..)) {
            self.total = self.rows.len();
        }
        // The rows that the step has dropped are free again.
        let bytes: usize = self.rows.iter().map(Row::memory_bytes).sum();
        budget.work.afford(1, bytes / 256)?;
        budget.memory.set(bytes)
    }
}

/// A document that a search has found.
#[derive(Clone, Copy)]
struct Match<'d> {
    position: usize,
    document: &'d Document,
    scores: Scores,
}

/// Loads some of a plan's values into rows.
struct Loader<'l> {
    plan: &'l Plan<'l>,
    moment: &'l Moment<'l>,
    budget: &'l Budget<'l>,
    loads: Vec<&'l (usize, Source)>,
    /// Whether the other fields of a hash are loaded too, for `LOAD *`.
    loads_others: bool,
    needs_key: bool,
}

impl<'l> Loader<'l> {
    /// A loader for the columns with these numbers. The last loader also serves `LOAD *`.
    fn new(
        plan: &'l Plan<'l>,
        moment: &'l Moment<'l>,
        budget: &'l Budget<'l>,
        columns: Range<usize>,
    ) -> Self {
        let loads = Vec::from_iter(plan.loads.iter().filter(|(column, _)| columns.contains(column)));
        let loads_others = plan.loads_all && !plan.is_grouped && columns.end == usize::MAX;
        let needs_key = loads_others
            || loads.iter().any(|(_, source)| matches!(source, Source::Property(it) if it.needs_key()));
        Self { plan, moment, budget, loads, loads_others, needs_key }
    }

    fn load(&self, data: &LockedSlots<'_>, found: Match<'_>, row: &mut Row) -> Result<(), Stop> {
        if self.needs_key {
            self.moment.read(data, found.document, |value| self.fill(found, Some(value), row))??;
        } else {
            self.budget.work.proceed(KEY_STEPS)?;
            self.fill(found, None, row)?;
        }
        Ok(self.budget.memory.check_machine(data)?)
    }

    fn fill(&self, found: Match<'_>, stored: Option<ValueRef<'_>>, row: &mut Row) -> CommandResult {
        let Self { plan, moment, budget, .. } = *self;
        let Match { position, document, scores } = found;
        for (column, source) in &self.loads {
            row.cells[*column] = match source {
                Source::Property(property) => property.cell(moment, document, stored)?,
                Source::Score(of) => of(&scores).map(Cell::Number).unwrap_or_default(),
                Source::MatchedTerms => matched_terms(&plan.query.condition, document, moment.evaluator),
                Source::Position => Cell::Number(position as f64),
            };
            budget.allocate(row.cells[*column].bytes())?;
        }
        if let Some(ValueRef::Hash(hash)) = stored.filter(|_| self.loads_others) {
            let fields = hash.at(moment.evaluator.now_ms).into_iter().flat_map(|hash| hash.iter());
            for (name, value) in fields.filter(|(name, _)| !plan.columns.iter().any(|it| it.is_named(name))) {
                budget.work.afford(1, plan.columns.len() / 4)?;
                let pair = [name, value].map(Cell::text);
                budget.allocate(pair.iter().map(Cell::total_bytes).sum())?;
                row.others.push(pair);
            }
            row.others.shrink_to_fit();
        }
        Ok(())
    }
}

/// Makes a row for each of the `count` documents in `found`, which are among `total` matches. If the plan has
/// a late load, the steps before it run here too, so that all values come from the same point in time.
pub(super) fn load<'d>(
    plan: &Plan<'_>,
    moment: &Moment<'_>,
    call: &mut DataContext<'_, '_>,
    memory: &RowMemory<'_>,
    (count, total): (usize, usize),
    found: impl Iterator<Item = (&'d Document, Scores)>,
) -> Result<Loaded, Stop> {
    let budget = Budget { work: moment.evaluator.work, memory };
    budget.work.afford(count, KEY_STEPS)?;
    // An earlier attempt of this search has dropped its rows.
    memory.set(0)?;
    let late_columns = plan.late_load.map_or(usize::MAX, |late| late.position_column + 1);
    let early = Loader::new(plan, moment, &budget, 0..late_columns);
    let (mut rows, mut matches) = (Vec::new(), Vec::new());
    for (position, (document, scores)) in found.enumerate() {
        let found = Match { position, document, scores };
        let mut row = Row { cells: vec![Cell::Missing; plan.width], others: Vec::new() };
        budget.allocate(row.memory_bytes())?;
        early.load(call.data, found, &mut row)?;
        rows.push(row);
        matches.extend(plan.late_load.map(|_| found));
    }
    let mut loaded = Loaded { first_count: rows.len(), rows, total, counts: Vec::new() };
    let Some(LateLoad { steps, position_column }) = plan.late_load else { return Ok(loaded) };
    for step in &plan.steps[..steps] {
        loaded.run(step, plan, &budget, call.rng)?;
        loaded.counts.push(loaded.rows.len());
    }
    let late = Loader::new(plan, moment, &budget, late_columns..usize::MAX);
    for row in &mut loaded.rows {
        let Cell::Number(position) = row.cells[position_column] else {
            unreachable!("no step changes a column without a name");
        };
        late.load(call.data, matches[position as usize], row)?;
    }
    Ok(loaded)
}

/// Passes the rows through the remaining steps of the plan.
pub(super) fn run_steps(
    context: &mut SearchContext<'_, '_, '_>,
    plan: Plan<'_>,
    mut loaded: Loaded,
    memory: &RowMemory<'_>,
    profiler: &mut Profiler,
) -> CommandResult<Rows> {
    let budget = Budget { work: &context.budget(memory.used_bytes()), memory };
    let (done, remaining) = plan.steps.split_at(loaded.counts.len());
    done.iter().zip(&loaded.counts).for_each(|(step, count)| profiler.end_stage(step.name(), *count));
    for step in remaining {
        loaded.run(step, &plan, &budget, context.call.rng)?;
        profiler.end_stage(step.name(), loaded.rows.len());
    }
    let Loaded { mut rows, total, .. } = loaded;
    // A step that drops rows may leave a long list that is nearly empty, and a cursor would keep that list.
    rows.shrink_to_fit();
    let rows = Rows { columns: plan.columns, rows: rows.into_iter(), total, shows_missing: plan.is_grouped };
    if plan.cursor.is_none() {
        budget.allocate(rows.reply_bytes().sum())?;
    }
    Ok(rows)
}

/// The distinct words and tags by which the document meets the condition, in the order of the query.
fn matched_terms(condition: &Condition, document: &Document, evaluator: Evaluator<'_>) -> Cell {
    let mut terms = Vec::new();
    visit_matched_terms(condition, document, evaluator, &mut |term| {
        let term = Cell::text(term);
        if evaluator.work.spend(terms.len() + term.bytes() / 8) && !terms.contains(&term) {
            terms.push(term);
        }
    });
    Cell::List(terms.into())
}

fn visit_matched_terms(
    condition: &Condition,
    document: &Document,
    evaluator: Evaluator<'_>,
    visit: &mut dyn FnMut(&[u8]),
) {
    if !evaluator.matches(condition, document) {
        return;
    }
    let mut visit_if = |pattern: &Pattern, term: &[u8]| {
        if pattern.matches(term, evaluator.work) {
            visit(term);
        }
    };
    match condition {
        Condition::All(parts) | Condition::Any(parts) => {
            parts.iter().for_each(|part| visit_matched_terms(part, document, evaluator, visit));
        }
        Condition::Optional(inner) | Condition::Weighted(_, inner) => {
            visit_matched_terms(inner, document, evaluator, visit);
        }
        Condition::Text { words: Words::Stemmed { word, .. }, .. } => visit(word.as_bytes()),
        Condition::Text { words: Words::Phrase(words), .. } => {
            words.iter().for_each(|word| visit(word.as_bytes()));
        }
        Condition::Text { words: Words::One(pattern), fields, .. } => {
            for field in fields.iter() {
                if let Value::Text(text) = document.value(*field, evaluator.now_ms) {
                    text.words().for_each(|(word, _)| visit_if(pattern, word.as_bytes()));
                }
            }
        }
        Condition::Tag(field, pattern) => {
            if let Value::Tags(tags) = document.value(*field, evaluator.now_ms) {
                tags.iter().for_each(|tag| visit_if(pattern, tag));
            }
        }
        Condition::Not(_)
        | Condition::Range(..)
        | Condition::Circle(..)
        | Condition::Near(..)
        | Condition::Missing(_) => {}
    }
}
