//! Keeps fencing tokens increasing when keys are copied from one holdfast to another. The source's tokens can
//! be ahead of the clock, for example after a lone node has become a replica set. A store that remembers the
//! highest token would then refuse every holder of a lock at the target, and accept an old holder.

use anyhow::{Context as _, Result};
use holdfast_storage::standby::format::{State, decode};

use crate::client::connections::Target;
use crate::client::nodes::NodeClient;

fn is_holdfast(node: &mut NodeClient) -> Result<bool> {
    Ok(node.fields(&["INFO", "server"])?.contains_key("holdfast_version"))
}

/// A number that no token of this master exceeds. `None` if the server is not holdfast, and so has no tokens.
///
/// # Errors
/// When the node is not a master, or the user may not run HF.STANDBY.
pub(super) fn highest(source: &mut NodeClient) -> Result<Option<i64>> {
    if !is_holdfast(source)? {
        return Ok(None);
    }
    let state: State = decode(&source.call::<Vec<u8>>(&["HF.STANDBY", "STATE", "FULL"])?)?;
    let own = state.survey.context("the node is not a master")?.tokens;
    // A standby issues no tokens, but remembers the highest ones of its source.
    Ok(Some(own.max(state.progress.tokens).max(state.role.tokens)))
}

/// Makes all future tokens of the target greater than `highest`.
///
/// # Errors
/// When a master accepts no writes, or the user may not run HF.ARCHIVE.
pub(super) fn raise(target: &Target<'_>, highest: i64) -> Result<()> {
    target.with_masters(|masters| {
        for mut master in masters {
            if is_holdfast(&mut master)? {
                master.call::<()>(&["HF.ARCHIVE", "TOKENS", &highest.to_string()])?;
            }
        }
        Ok(())
    })
}
