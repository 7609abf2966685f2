//! FT.AGGREGATE turns the documents that match at one point in time into rows, and processes those rows.
//! FT.CURSOR reads the rows in batches.

/// The expressions of APPLY and FILTER.
mod expression;
/// The steps of an aggregation, which process the rows.
mod steps;
/// Reads the arguments.
mod plan;

use std::sync::Arc;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{OptionReader, integer};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;

use crate::cell::Cell;
use crate::context::{SearchContext, no_such_index};
use crate::cursors::{Cursor, Row, Rows};
use crate::document::Document;
use crate::moment::{KEY_STEPS, Moment, Stop};
use crate::options::{SearchOptions, refused_in_known_words, unsupported};
use crate::schema::Schema;
use crate::search::check_growth;
use plan::{Plan, WithCursor};
use steps::Step;

/// A cursor with at most this many bytes of rows is kept even if `maxmemory` is used up.
const SMALL_CURSOR_BYTES: u64 = 64 << 10;

/// FT.AGGREGATE index query [steps and options]
pub fn aggregate(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let arguments = context.call.arguments;
    let schema = context.schema(arguments[1])?.ok_or_else(|| no_such_index(arguments[1]))?;
    let plan = Plan::parse(arguments[2], OptionReader::new(&arguments[3..]), &schema)?;
    let wanted = match plan.steps.first() {
        Some(Step::Limit(skipped, kept)) => skipped.saturating_add(*kept),
        _ => usize::MAX,
    };
    let (mut total, mut rows) = context
        .at_one_moment(&schema, &plan.query, wanted, |moment, call| load(&plan, wanted, moment, call.data))?;
    let work = context.budget(rows.iter().map(Row::memory_bytes).sum());
    for step in &plan.steps {
        rows = step.run(rows, plan.width, &work)?;
        work.check()?;
        if matches!(step, Step::Filter(_) | Step::Group(..)) {
            total = rows.len();
        }
    }
    let bytes = rows.iter().map(Row::memory_bytes).sum();
    let mut rows =
        Rows { columns: plan.columns, rows: rows.into_iter(), total, shows_missing: plan.is_grouped };
    let reply = &mut context.call.reply;
    let Some(WithCursor { count, idle_ms }) = plan.cursor else {
        rows.write(reply, usize::MAX);
        return Ok(());
    };
    reply.array(2);
    if !rows.write(reply, count) {
        reply.integer(0);
        return Ok(());
    }
    // Reject a large cursor that does not fit into the free memory. Cursors count towards `maxmemory`, so a
    // client that only reads could otherwise cause keys to be evicted.
    if bytes as u64 > context.free_bytes.max(SMALL_CURSOR_BYTES) {
        return Err(CommandError::Oom);
    }
    // Cursor ids stay below 2^53, so that JavaScript represents them exactly. They are random, so that a new
    // master does not mistake an old cursor for one of its own.
    let number = context.call.rng.i64(1..1 << 53);
    let now_ms = context.call.data.now_ms();
    let cursor = Cursor {
        schema: schema.clone(),
        origin: context.origin,
        rows,
        count,
        idle_ms: idle_ms as u64,
        bytes,
    };
    context.indexes.with_cursors(|cursors| cursors.open(number, cursor, now_ms))?;
    reply.integer(number);
    Ok(())
}

/// Parses the arguments of an FT.CREATE after the name, and those of an FT.AGGREGATE from the query on. This
/// lets a fuzzer reach all parsers without any stored data.
///
/// # Errors
/// The error that a node would reply with.
pub fn check_aggregation(definition: &[&[u8]], arguments: &[&[u8]]) -> CommandResult {
    let mut options = OptionReader::new(arguments);
    Plan::parse(options.value_of("FT.AGGREGATE")?, options, &Schema::parse("", definition)?).map(drop)
}

/// Returns the number of matches, and the rows for the first `wanted` matches.
fn load(
    plan: &Plan<'_>,
    wanted: usize,
    moment: &Moment<'_>,
    data: &LockedSlots<'_>,
) -> Result<(usize, Vec<Row>), Stop> {
    let needs_key = plan.loads_all || plan.loads.iter().any(|(_, property)| property.needs_key());
    let (total, matches) = moment.matches();
    let mut rows = Vec::new();
    moment.evaluator.work.afford(total.min(wanted), KEY_STEPS)?;
    let mut bytes = 0;
    let mut checked_bytes = 0;
    let mut grow = |more: usize| {
        bytes += more;
        check_growth(data, bytes, &mut checked_bytes)
    };
    let mut row_of = |document: &Document, stored: Option<ValueRef<'_>>| {
        let mut row = Row { cells: vec![Cell::Missing; plan.width], others: Vec::new() };
        grow(row.memory_bytes())?;
        for (column, property) in &plan.loads {
            row.cells[*column] = property.cell(moment, document, stored)?;
            grow(row.cells[*column].bytes())?;
        }
        if let Some(ValueRef::Hash(hash)) = stored.filter(|_| plan.loads_all && !plan.is_grouped) {
            let fields = hash.at(moment.evaluator.now_ms).into_iter().flat_map(|hash| hash.iter());
            for (name, value) in fields.filter(|(name, _)| plan.columns.iter().all(|own| own != name)) {
                grow(name.len() + value.len() + 4 * size_of::<Cell>())?;
                row.others.push([name, value].map(Cell::text));
            }
        }
        CommandResult::Ok(row)
    };
    for document in matches.take(wanted) {
        rows.push(if needs_key {
            moment.read(data, document, |value| row_of(document, Some(value)))??
        } else {
            moment.evaluator.work.proceed(KEY_STEPS)?;
            row_of(document, None)?
        });
    }
    Ok((total, rows))
}

/// FT.CURSOR READ index cursor [COUNT count], and FT.CURSOR DEL index cursor
///
/// This command reads no slot. It must not be run twice, because it removes from the cursor the rows that it
/// replies with.
pub fn cursor(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let arguments = context.call.arguments;
    let now_ms = context.call.data.now_ms();
    let mut action = OptionReader::new(&arguments[1..2]);
    let mut options = OptionReader::new(&arguments[4..]);
    let number = integer(arguments[3])?;
    let reads = action.takes("READ");
    let count = (reads && options.takes("COUNT")).then(|| options.count("COUNT")).transpose()?;
    if let Some(word) = options.next_word().or((!reads && !action.takes("DEL")).then_some(arguments[1])) {
        return Err(unsupported(word, "in FT.CURSOR"));
    }
    let not_found = || refused_in_known_words(format_args!("Cursor not found, id: {number}"));
    context.check_database()?;
    let schema =
        context.indexes.with_cursors(|cursors| cursors.schema(number, now_ms)).ok_or_else(not_found)?;
    context.check_access(&schema, false)?;
    if !context
        .indexes
        .state
        .read()
        .entries
        .get(&schema.name)
        .is_some_and(|entry| Arc::ptr_eq(&entry.schema, &schema))
    {
        return Err(not_found());
    }
    let mut cursor = context.indexes.with_cursors(|cursors| cursors.take(number)).ok_or_else(not_found)?;
    let reply = &mut context.call.reply;
    if !reads {
        reply.ok();
        return Ok(());
    }
    cursor.count = count.filter(|count| *count > 0).unwrap_or(cursor.count);
    reply.array(2);
    let has_more = cursor.rows.write(reply, cursor.count);
    reply.integer(if has_more { number } else { 0 });
    if has_more {
        context.indexes.with_cursors(|cursors| cursors.put(number, cursor, now_ms));
    }
    Ok(())
}
