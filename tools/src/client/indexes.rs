//! Creates search indexes and their aliases.

use anyhow::{Context as _, Result};
use holdfast_ids::frozen_texts;

use super::servers::Servers;
use crate::print::counted;

/// The words of one FT.CREATE or FT.ALIASADD.
pub(crate) type Command = Vec<String>;

/// Runs the commands, and returns a description of what was done. An existing index or alias is left
/// unchanged.
///
/// # Errors
/// When the target rejects a command. The error contains that command.
pub(crate) fn create(target: &Servers, commands: &[Command]) -> Result<String> {
    let mut kept = Vec::new();
    for command in commands {
        let words = Vec::from_iter(command.iter().map(String::as_str));
        match target.call_first_master::<()>(&words) {
            Err(error) if format!("{error:#}").contains(frozen_texts::INDEX_EXISTS) => kept.push(words[1]),
            done => {
                let taken = format!("; these names were taken already: {}", kept.join(" "));
                let taken = if kept.is_empty() { "" } else { &taken };
                done.with_context(|| {
                    format!(
                        "the keys are in the target, but this command has failed: {}{taken}",
                        words.join(" ")
                    )
                })?
            }
        }
    }
    let made = counted((commands.len() - kept.len()) as u64, "definition");
    let kept = if kept.is_empty() {
        String::new()
    } else {
        format!("; these already existed and were not changed: {}", kept.join(" "))
    };
    Ok(format!("{made} of search indexes created{kept}"))
}
