//! Reads and loads function libraries.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use redis::Value;

use super::errors::Failure;
use super::nodes::NodeClient;

/// The code of a server's libraries, by name. A server before Redis 7 has none.
pub(crate) fn libraries(node: &mut NodeClient) -> Result<BTreeMap<String, Vec<u8>>> {
    let listed: Vec<BTreeMap<String, Value>> = match node.call(&["FUNCTION", "LIST", "WITHCODE"]) {
        Err(error) if Failure::of(&error).is_unknown_command() => Vec::new(),
        listed => listed?,
    };
    let library = |mut fields: BTreeMap<String, Value>| {
        let name = redis::from_redis_value(fields.remove("library_name")?).ok()?;
        Some((name, redis::from_redis_value(fields.remove("library_code")?).ok()?))
    };
    listed
        .into_iter()
        .map(library)
        .collect::<Option<_>>()
        .context("the reply to FUNCTION LIST is not in the format that Redis uses")
}

/// Loads libraries at a master. Without `replace`, existing libraries stay as they are.
pub(crate) fn load_libraries(
    master: &mut NodeClient,
    all: &BTreeMap<String, Vec<u8>>,
    replace: bool,
) -> Result<()> {
    let there = if replace || all.is_empty() { BTreeMap::new() } else { libraries(master)? };
    let new = all.iter().filter(|(name, _)| !there.contains_key(*name));
    // A rejected library must not prevent the others from being loaded.
    let loaded = new.map(|(_, code)| master.call_with::<()>(&["FUNCTION", "LOAD", "REPLACE"], &[code]));
    Vec::from_iter(loaded).into_iter().collect()
}
