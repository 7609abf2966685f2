//! What a server has besides keys: libraries of functions, and users.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use redis::Value;

use super::servers::Servers;
use crate::nodes::NodeClient;
use crate::print::counted;

/// The texts of a server's libraries, by their names. One before Redis 7 has none.
pub(super) fn libraries(node: &mut NodeClient) -> Result<BTreeMap<String, Vec<u8>>> {
    let listed: Vec<BTreeMap<String, Value>> = match node.call(&["FUNCTION", "LIST", "WITHCODE"]) {
        Err(error) if error.to_string().contains("unknown command") => Vec::new(),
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
        .context("FUNCTION LIST has another form than Redis's")
}

/// Loads libraries at a master. Without `replace` those that it has stay as they are.
pub(crate) fn load_libraries(
    master: &mut NodeClient,
    all: &BTreeMap<String, Vec<u8>>,
    replace: bool,
) -> Result<()> {
    let there = if replace || all.is_empty() { BTreeMap::new() } else { libraries(master)? };
    let mut new = all.iter().filter(|(name, _)| !there.contains_key(*name));
    new.try_for_each(|(_, code)| master.call_with(&["FUNCTION", "LOAD", "REPLACE"], &[code]))
}

/// Gives the target the users of this server, and says what was done. The user as whom the import is logged
/// in at the target stays as it is, or the import might lock itself out.
pub(super) fn copy_users(from: &mut NodeClient, target: &Servers) -> Result<String> {
    let mut to = target.connect(&target.layout()?.masters[0])?;
    // A change waits for nodes that have fallen silent.
    to.set_answer_timeout(std::time::Duration::from_secs(60))?;
    let (own, mut copied, mut left) = (target.login.user.as_deref().unwrap_or("default"), 0, String::new());
    for line in from.call::<Vec<String>>(&["ACL", "LIST"])? {
        let words: Vec<&str> = line.split(' ').collect();
        let ["user", name, rules @ ..] = &words[..] else { continue };
        if *name == own {
            left = format!("; not {own}, as whom this import is logged in at the target");
            if own == "default"
                && (rules.contains(&"off") || !rules.contains(&"nopass"))
                && target.login.password.is_none()
            {
                left += ". WARNING: so anybody may use the target without a password, unlike the source. Change that user after the switch";
            }
            continue;
        }
        let rules: Vec<&[u8]> = rules.iter().map(|rule| rule.as_bytes()).collect();
        to.call_with::<()>(&["ACL", "SETUSER", name, "reset"], &rules)?;
        copied += 1;
    }
    Ok(format!("{} copied{left}", counted(copied, "user")))
}
