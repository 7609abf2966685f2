//! FT.EXPLAIN and FT.EXPLAINCLI show how a query is understood. FT.PROFILE also runs the query, and shows
//! where its time went.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::CommandError;

use crate::aggregate::run_aggregation;
use crate::context::{SearchContext, no_such_index};
use crate::options::unsupported;
use crate::outline::{Detail, Outline};
use crate::profiler::Profiler;
use crate::search::{parse_search, run_search};

/// FT.EXPLAIN index query [options of FT.SEARCH]
pub fn explain(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let plan = plan_of(context)?;
    context.call.reply.bulk(plan.as_bytes());
    Ok(())
}

/// FT.EXPLAINCLI index query [options of FT.SEARCH]
pub fn explaincli(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let plan = plan_of(context)?;
    let reply = &mut context.call.reply;
    reply.array(plan.split('\n').count());
    plan.split('\n').for_each(|line| reply.bulk(line.as_bytes()));
    Ok(())
}

fn plan_of(context: &mut SearchContext<'_, '_, '_>) -> CommandResult<String> {
    let arguments = context.call.arguments;
    let schema = context.schema(arguments[1])?.ok_or_else(|| no_such_index(arguments[1]))?;
    let options = OptionReader::new(&arguments[3..]);
    let query = parse_search(arguments[2], options, context.query_settings()?, &schema)?;
    let mut plan = String::new();
    Outline::of(&query, &schema)?.write_lines(0, &mut plan);
    Ok(plan)
}

/// FT.PROFILE index SEARCH|AGGREGATE \[LIMITED\] QUERY query \[options\]
pub fn profile(context: &mut SearchContext<'_, '_, '_>) -> CommandResult {
    let arguments = context.call.arguments;
    let run = match arguments[2] {
        word if is(word, "SEARCH") => run_search,
        word if is(word, "AGGREGATE") => run_aggregation,
        word => return Err(unsupported(word, "in FT.PROFILE, which needs SEARCH or AGGREGATE")),
    };
    let mut options = OptionReader::new(&arguments[3..]);
    let detail = if options.takes("LIMITED") { Detail::Limited } else { Detail::Full };
    let query = options.takes("QUERY").then(|| options.next_word()).flatten();
    let query = query.ok_or_else(|| CommandError::err("FT.PROFILE needs QUERY, followed by the query"))?;
    let is_resp3 = context.call.reply.is_resp3();
    if is_resp3 {
        context.call.reply.map(2);
        context.call.reply.simple("Results");
    } else {
        context.call.reply.array(2);
    }
    let mut profiler = Profiler::start(detail);
    run(context, query, options, &mut profiler)?;
    if is_resp3 {
        context.call.reply.simple("Profile");
    }
    profiler.finish().write(&mut context.call.reply);
    Ok(())
}
