//! Helpers that the libraries share: detecting whether a Lua table is a list, and limits on output size.

use mlua::{Table, Value};

/// Largest output that a library produces from one value, in bytes. The text for a table that contains itself
/// several times would never end.
pub const BYTES_MAX: usize = 512 << 20;

/// Maximum number of values that a library function returns. Lua's stack has no room for more.
pub const RESULTS_MAX: usize = 8000;

/// The length of a table that is a list, with the keys 1 to n and no others. `None` for other tables.
pub fn list_length(table: &Table) -> mlua::Result<Option<usize>> {
    let (mut count, mut highest) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        let Some(index) = list_index(&pair?.0) else { return Ok(None) };
        count += 1;
        highest = highest.max(index);
    }
    Ok((count == highest).then_some(count))
}

/// The key as an index of a list. `None` when it is not a positive integer.
pub fn list_index(key: &Value) -> Option<usize> {
    match key {
        Value::Integer(index) => usize::try_from(*index).ok().filter(|&index| index > 0),
        _ => None,
    }
}
