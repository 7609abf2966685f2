//! HSCAN: iterates over the fields of a hash.

use holdfast_protocol::command_table::arguments;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::scan::{ScanOptions, Scanned, reply_elements, reply_page};

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub fn hscan(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let cursor = arguments::cursor(arguments[2])?;
    let Some(hash) = data.hash(arguments[1])? else {
        reply_page(reply, |_| 0);
        return Ok(());
    };
    let options = ScanOptions::parse(arguments, 3, Scanned::Hash)?;
    reply_elements(reply, cursor, |page, position| {
        hash.scan(position, options.count, |field, value| {
            if options.wants(field) {
                page.push(field);
                if !options.only_names {
                    page.push(value);
                }
            }
        })
    });
    Ok(())
}
