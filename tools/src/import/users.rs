//! Copies users.

use anyhow::Result;

use crate::client::nodes::NodeClient;
use crate::client::retry::through_failovers;
use crate::client::servers::Servers;
use crate::print::counted;

/// Copies this server's users to the target, and reports what was done. The import's own user at the target
/// is not changed, or the import might lock itself out.
pub(super) fn copy_users(from: &mut NodeClient, target: &Servers) -> Result<String> {
    let lines: Vec<String> = from.call(&["ACL", "LIST"])?;
    through_failovers(|| set_users(&lines, target))
}

fn set_users(lines: &[String], target: &Servers) -> Result<String> {
    let mut to = target.connect(&target.layout()?.masters[0])?;
    // Use a long timeout, because a change of users waits for nodes that do not respond.
    to.set_answer_timeout(std::time::Duration::from_secs(60))?;
    let own = target.login.user.as_deref().unwrap_or("default");
    let mut copied = 0;
    let mut left = String::new();
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        let ["user", name, rules @ ..] = &words[..] else { continue };
        if *name == own {
            left = format!(
                "; the user {own} was not copied, because this import is logged in at the target as that user"
            );
            if own == "default"
                && (rules.contains(&"off") || !rules.contains(&"nopass"))
                && target.login.password.is_none()
            {
                left += ". WARNING: anybody may use the target without a password, unlike the source. Change the user default after the switch";
            }
            continue;
        }
        let rules: Vec<&[u8]> = rules.iter().map(|rule| rule.as_bytes()).collect();
        to.call_with::<()>(&["ACL", "SETUSER", name, "reset"], &rules)?;
        copied += 1;
    }
    Ok(format!("{} copied{left}", counted(copied, "user")))
}
