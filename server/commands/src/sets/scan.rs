//! SSCAN: iterates over the members of a set.

use holdfast_protocol::command_table::arguments::cursor;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::scan::{ScanOptions, Scanned, reply_elements, reply_page};

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
pub fn sscan(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let cursor = cursor(arguments[2])?;
    let Some(set) = data.set(arguments[1])? else {
        // As in Redis, the options are not checked when the key is missing.
        reply_page(reply, |_| 0);
        return Ok(());
    };
    let options = ScanOptions::parse(arguments, 3, Scanned::Set)?;
    reply_elements(reply, cursor, |page, position| {
        set.scan(position, options.count, |member| {
            if options.wants(member) {
                page.push(member);
            }
        })
    });
    Ok(())
}
