//! ZSCAN: iterates over members and their scores.

use holdfast_protocol::command_table::arguments::cursor;
use holdfast_storage::number::format_f64;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::scan::{ScanOptions, Scanned, reply_elements, reply_page};

/// `ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]`
pub fn zscan(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let cursor = cursor(arguments[2])?;
    let Some(set) = data.sorted_set(arguments[1])? else {
        // As in Redis, the options are not checked when the key is missing.
        reply_page(reply, |_| 0);
        return Ok(());
    };
    let options = ScanOptions::parse(arguments, 3, Scanned::SortedSet)?;
    reply_elements(reply, cursor, |page, position| {
        set.scan(position, options.count, |member, score| {
            if options.wants(member) {
                page.push(member);
                if !options.only_names {
                    page.push(&format_f64(score));
                }
            }
        })
    });
    Ok(())
}
