//! The commands that look up items or describe a filter.

use holdfast_bloom::{Filter, Shape};
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::types::extension_types::ExtensionType;

use super::access::{filter, filter_for_items, not_found};
use crate::context::DataContext;

/// BF.EXISTS key item
pub fn exists(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.boolean(filter(data, arguments[1])?.is_some_and(|filter| filter.contains(arguments[2])));
    Ok(())
}

/// BF.MEXISTS key item …
pub fn mexists(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let filter = filter_for_items(data, arguments[1], arguments.len() - 2)?;
    reply.array(arguments.len() - 2);
    for item in &arguments[2..] {
        reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

/// BF.CARD key
pub fn card(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    reply.integer(filter(data, arguments[1])?.map_or(0, Filter::elements) as i64);
    Ok(())
}

/// A field of BF.INFO.
struct Field {
    /// The argument that selects only this field.
    option: &'static str,
    name: &'static str,
    value: Option<u64>,
}

fn fields_of(filter: &Filter) -> [Field; 5] {
    let expansion = filter.settings().expansion.map(|factor| factor.get().into());
    [
        Field { option: "CAPACITY", name: "Capacity", value: Some(filter.capacity()) },
        Field { option: "SIZE", name: "Size", value: Some(filter.memory_bytes() as u64) },
        Field { option: "FILTERS", name: "Number of filters", value: Some(filter.layers().len() as u64) },
        Field { option: "ITEMS", name: "Number of items inserted", value: Some(filter.elements()) },
        Field { option: "EXPANSION", name: "Expansion rate", value: expansion },
    ]
}

/// BF.INFO key \[CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION\]
pub fn info(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    if arguments.len() > 3 {
        return Err(CommandError::wrong_arity(arguments));
    }
    let all = fields_of(filter(data, arguments[1])?.ok_or_else(not_found)?);
    let fields = match arguments.get(2) {
        None => &all[..],
        Some(option) => {
            let field = all.iter().find(|field| is(option, field.option));
            std::slice::from_ref(field.ok_or_else(|| CommandError::text("Invalid information value"))?)
        }
    };
    // In RESP2, a single field comes without its name.
    let has_names = fields.len() > 1 || reply.is_resp3();
    if has_names {
        reply.map(fields.len())
    } else {
        reply.array(1)
    }
    for field in fields {
        if has_names {
            reply.simple(field.name);
        }
        match field.value {
            Some(value) => reply.integer(value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

/// BF.DEBUG key
pub fn debug(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let filter = filter(data, arguments[1])?.ok_or_else(not_found)?;
    reply.array(1 + filter.layers().len());
    reply.bulk(format!("size:{}", filter.elements()).as_bytes());
    for (index, layer) in filter.layers().iter().enumerate() {
        let Shape { capacity, slices, .. } = layer.shape;
        let bytes = layer.shape.bytes();
        let line = format!(
            "bytes:{bytes} bits:{} hashes:{slices} hashwidth:128 capacity:{capacity} size:{} ratio:{:.3e}",
            8 * bytes,
            filter.elements_in(*layer),
            filter.settings().rate_of_layer(index)
        );
        reply.bulk(line.as_bytes());
    }
    Ok(())
}
