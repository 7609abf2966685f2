//! Copies what applications need at the standby besides their keys: users, settings and loaded scripts.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};

use super::side::{CHANGE_TIMEOUT, Master, Side, connect};
use super::users;
use crate::client::nodes::NodeClient;
use crate::runtime::in_parallel;

/// Copies users, settings and loaded scripts. Returns the warning of [`users::copy`].
pub fn copy(source: &Side, standby: &mut Side) -> Result<Option<String>> {
    let warning = users::copy(source, standby).context("users are not copied")?;
    let connect_to = |side: &Side| {
        let to_master = |it: &Master| connect(&it.address, &side.login, CHANGE_TIMEOUT);
        in_parallel(&side.masters, to_master).into_iter().collect::<Result<Vec<_>>>()
    };
    let mut from = connect_to(source)?;
    let mut to = connect_to(standby)?;
    copy_settings(&mut from[0], &mut to[0]).context("settings are not copied")?;
    // Copy the scripts of all masters, because each master has only the scripts that were loaded on it.
    source.check_whole().and_then(|()| copy_scripts(&mut from, &mut to)).context("scripts are not copied")?;
    Ok(warning)
}

fn copy_settings(from: &mut NodeClient, to: &mut NodeClient) -> Result<()> {
    let pairs: Vec<Vec<u8>> = from.call(&["HF.STANDBY", "SETTINGS"])?;
    to.call_with(&["HF.STANDBY", "SETTINGS", "REPLACE"], &Vec::from_iter(pairs.iter().map(Vec::as_slice)))
}

fn copy_scripts(from: &mut [NodeClient], to: &mut [NodeClient]) -> Result<()> {
    let ask = |masters: &mut [NodeClient], what: &[&[u8]]| -> Result<Vec<BTreeSet<Vec<u8>>>> {
        in_parallel(masters, |it| it.call_with(&["HF.STANDBY", "SCRIPTS"], what)).into_iter().collect()
    };
    let names = BTreeSet::from_iter(ask(from, &[])?.into_iter().flatten());
    if ask(to, &[])?.iter().all(|own| *own == names) {
        return Ok(());
    }
    let texts = BTreeSet::from_iter(ask(from, &[b"TEXTS"])?.into_iter().flatten());
    let texts = Vec::from_iter(texts.iter().map(Vec::as_slice));
    to.iter_mut().try_for_each(|it| it.call_with(&["HF.STANDBY", "SCRIPTS", "REPLACE"], &texts))
}
