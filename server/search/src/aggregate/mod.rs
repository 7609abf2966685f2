//! FT.AGGREGATE turns the documents that match at one point in time into rows, and processes those rows.
//! FT.HYBRID does the same with the matches of two searches. FT.CURSOR reads the rows in batches.

/// The time and the memory that an aggregation may use.
mod budget;
/// The functions for dates and times.
mod dates;
/// The functions in expressions.
mod functions;
/// The expressions of APPLY and FILTER.
mod expression;
/// The reducers of GROUPBY.
mod reducers;
/// The steps of an aggregation, which process the rows.
mod steps;
/// Reads the arguments.
mod plan;
/// Runs a plan.
mod run;
/// FT.HYBRID.
mod hybrid;

use std::sync::Arc;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{OptionReader, integer};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::types::deferred_free::free_later;

use crate::context::{SearchContext, no_such_index};
use crate::cursors::Cursor;
use crate::options::{SearchOptions, refused_in_known_words, unsupported};
use crate::profiler::Profiler;
use crate::query::Settings;
use crate::row_memory::{RowMemory, share_of_maxmemory};
use crate::schema::Schema;
pub use hybrid::hybrid;
use plan::{Plan, Scores, WithCursor};
use run::{load, run_steps};
use steps::Step;

/// A cursor with at most this many bytes of rows is kept even if `maxmemory` is used up.
const SMALL_CURSOR_BYTES: u64 = 64 << 10;

/// FT.AGGREGATE index query [steps and options]
pub fn aggregate(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let arguments = context.call.arguments;
    run_aggregation(context, arguments[2], OptionReader::new(&arguments[3..]), &mut Profiler::default())
}

/// Aggregates over the index that the command names in its first argument, and writes the reply.
pub(crate) fn run_aggregation(
    context: &mut SearchContext<'_, '_, '_>,
    text: &[u8],
    options: OptionReader<'_>,
    profiler: &mut Profiler,
) -> CommandResult {
    let index = context.call.arguments[1];
    let schema = context.schema(index)?.ok_or_else(|| no_such_index(index))?;
    let plan = Plan::parse(text, options, context.query_settings()?, &schema)?;
    profiler.end_parsing();
    let wanted = match plan.steps.first() {
        Some(Step::Limit(skipped, kept)) => skipped.saturating_add(*kept),
        _ => usize::MAX,
    };
    let memory = RowMemory::new(context.indexes, context.free_bytes);
    let loaded = context.at_one_moment(&schema, &plan.query, wanted, |moment, call| {
        let (total, matches) = moment.matches();
        let found = matches.take(wanted).map(|document| (document, Scores::default()));
        load(&plan, moment, call, &memory, (total.min(wanted), total), found)
    })?;
    profiler.note_query(&plan.query, &schema)?;
    profiler.end_stage("Index", loaded.first_count);
    let with_cursor = plan.cursor;
    let mut rows = run_steps(context, plan, loaded, &memory, profiler)?;
    let reply = &mut context.call.reply;
    let Some(WithCursor { count, idle_ms }) = with_cursor else {
        rows.write(reply, rows.rows.len());
        return Ok(());
    };
    reply.array(2);
    let bytes = rows.memory_bytes();
    if !rows.write_page(reply, count) {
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
    let (client, origin) = (context.client, context.origin);
    let mut cursor = Some(Cursor { schema, client, origin, rows, count, idle_ms: idle_ms as u64, bytes });
    // Cursors may take only half of the memory that keys and indexes leave, so that the writes of other
    // clients do not fail. A cache is always full, so cursors get a small share in any case.
    let left_bytes = context.free_bytes.saturating_add(context.indexes.cursor_bytes());
    let room_bytes = ((left_bytes / 2) as usize).max(share_of_maxmemory(16)).min(share_of_maxmemory(4));
    let displaced =
        context.indexes.with_cursors(|cursors| cursors.open(number, &mut cursor, room_bytes, now_ms));
    displaced?.into_iter().for_each(free);
    reply.integer(number);
    Ok(())
}

/// Frees a cursor. A large one is freed on another thread.
fn free(cursor: Cursor) {
    let bytes = cursor.bytes;
    free_later(cursor, bytes);
}

/// Parses the arguments of an FT.CREATE after the name, and those of an FT.AGGREGATE or FT.HYBRID after the
/// index. This lets a fuzzer reach all parsers without any stored data.
///
/// # Errors
/// The error that a node would reply with.
pub fn check_aggregation(definition: &[&[u8]], arguments: &[&[u8]]) -> CommandResult {
    let mut options = OptionReader::new(arguments);
    let schema = Schema::parse("", definition)?;
    if arguments.first() == Some(&&b"SEARCH"[..]) {
        return hybrid::check(options, &schema);
    }
    Plan::parse(options.value_of("FT.AGGREGATE")?, options, Settings::default(), &schema).map(drop)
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
        free(cursor);
        return Ok(());
    }
    // As in Redis's search module, the empty page at the end of a cursor reports no results.
    if cursor.rows.rows.len() == 0 {
        cursor.rows.total = 0;
    }
    cursor.count = count.filter(|count| *count > 0).unwrap_or(cursor.count);
    reply.array(2);
    let has_more = cursor.rows.write_page(reply, cursor.count);
    reply.integer(if has_more { number } else { 0 });
    if has_more {
        context.indexes.with_cursors(|cursors| cursors.put(number, cursor, now_ms));
    } else {
        free(cursor);
    }
    Ok(())
}
