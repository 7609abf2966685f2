//! Runs a plan: turns the documents that a search has found into rows, and passes them through the steps.

use holdfast_commands::context::CommandResult;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use super::budget::Budget;
use super::plan::{Plan, Scores, Source};
use super::steps::Step;
use crate::cell::Cell;
use crate::context::SearchContext;
use crate::document::{Document, Value};
use crate::moment::{KEY_STEPS, Moment, Stop};
use crate::profiler::Profiler;
use crate::query::{Condition, Evaluator, Pattern, Words};
use crate::row_memory::RowMemory;
use crate::rows::{Row, Rows};

/// Returns a row for each of the `count` documents in `found`.
pub(super) fn load<'d>(
    plan: &Plan<'_>,
    moment: &Moment<'_>,
    data: &LockedSlots<'_>,
    memory: &RowMemory<'_>,
    count: usize,
    found: impl Iterator<Item = (&'d Document, Scores)>,
) -> Result<Vec<Row>, Stop> {
    let needs_key = plan.loads_all
        || plan.loads.iter().any(|(_, source)| matches!(source, Source::Property(it) if it.needs_key()));
    let budget = Budget { work: moment.evaluator.work, memory };
    budget.work.afford(count, KEY_STEPS)?;
    // An earlier attempt of this search has dropped its rows.
    memory.set(0)?;
    let row_of = |document: &Document, scores: Scores, stored: Option<ValueRef<'_>>| {
        let mut row = Row { cells: vec![Cell::Missing; plan.width], others: Vec::new() };
        budget.allocate(row.memory_bytes())?;
        for (column, source) in &plan.loads {
            row.cells[*column] = match source {
                Source::Property(property) => property.cell(moment, document, stored)?,
                Source::Score(of) => of(&scores).map(Cell::Number).unwrap_or_default(),
                Source::MatchedTerms => matched_terms(&plan.query.condition, document, moment.evaluator),
            };
            budget.allocate(row.cells[*column].bytes())?;
        }
        if let Some(ValueRef::Hash(hash)) = stored.filter(|_| plan.loads_all && !plan.is_grouped) {
            let fields = hash.at(moment.evaluator.now_ms).into_iter().flat_map(|hash| hash.iter());
            for (name, value) in fields.filter(|(name, _)| !plan.columns.iter().any(|it| it.is_named(name))) {
                budget.work.afford(1, plan.columns.len() / 4)?;
                let pair = [name, value].map(Cell::text);
                budget.allocate(pair.iter().map(Cell::total_bytes).sum())?;
                row.others.push(pair);
            }
            row.others.shrink_to_fit();
        }
        CommandResult::Ok(row)
    };
    let mut rows = Vec::new();
    for (document, scores) in found {
        rows.push(if needs_key {
            moment.read(data, document, |value| row_of(document, scores, Some(value)))??
        } else {
            budget.work.proceed(KEY_STEPS)?;
            row_of(document, scores, None)?
        });
        memory.check_machine(data)?;
    }
    Ok(rows)
}

/// Passes `rows` through the steps of the plan. `total` is the number of matches that the rows come from.
pub(super) fn run_steps(
    context: &mut SearchContext<'_, '_, '_>,
    plan: Plan<'_>,
    mut rows: Vec<Row>,
    mut total: usize,
    memory: &RowMemory<'_>,
    profiler: &mut Profiler,
) -> CommandResult<Rows> {
    let budget = Budget { work: &context.budget(memory.used_bytes()), memory };
    for step in &plan.steps {
        rows = step.run(rows, plan.width, &budget, context.call.rng)?;
        profiler.end_stage(step.name(), rows.len());
        if matches!(step, Step::Filter(_) | Step::Group(..)) {
            total = rows.len();
        }
        // The rows that the step has dropped are free again.
        let bytes: usize = rows.iter().map(Row::memory_bytes).sum();
        budget.work.afford(1, bytes / 256)?;
        memory.set(bytes)?;
    }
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
