//! Copies function libraries and users.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use redis::Value;

use super::servers::Servers;
use crate::nodes::NodeClient;
use crate::print::counted;

/// The code of a server's libraries, by name. A server before Redis 7 has none.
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

/// Loads libraries at a master. Without `replace`, existing libraries stay as they are.
pub(crate) fn load_libraries(
    master: &mut NodeClient,
    all: &BTreeMap<String, Vec<u8>>,
    replace: bool,
) -> Result<()> {
    let there = if replace || all.is_empty() { BTreeMap::new() } else { libraries(master)? };
    let mut new = all.iter().filter(|(name, _)| !there.contains_key(*name));
    new.try_for_each(|(_, code)| master.call_with(&["FUNCTION", "LOAD", "REPLACE"], &[code]))
}

/// Copies this server's users to the target, and reports what was done. The import's own user at the target
/// is not changed, or the import might lock itself out.
pub(super) fn copy_users(from: &mut NodeClient, target: &Servers) -> Result<String> {
    let mut to = target.connect(&target.layout()?.masters[0])?;
    // A change of users waits for unresponsive nodes.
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
