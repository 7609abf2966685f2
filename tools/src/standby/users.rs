//! Copies the source's users to the standby. They are in the registry, not in the log, so they are compared
//! whenever a node of the source reports a change.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::side::{Side, connect};
use crate::client::errors::Failure;
use crate::client::nodes::NodeClient;
use crate::print::print_line;

const DEFAULT: &str = "default";

/// The timeout is long because a change of users waits for nodes that do not respond.
const TIMEOUT: Duration = Duration::from_secs(60);

fn users_of(side: &Side, timeout: Duration) -> Result<(NodeClient, BTreeMap<String, String>)> {
    let master = side.masters.first().with_context(|| format!("{} does not answer", side.name))?;
    let mut client = connect(&master.address, &side.login, timeout)?;
    let user = |line: &String| {
        let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
        Some((name.to_owned(), rules.to_owned()))
    };
    let users = client.call::<Vec<String>>(&["ACL", "LIST"])?.iter().filter_map(user).collect();
    Ok((client, users))
}

/// Gives the standby the source's users, and deletes the users that the source has deleted. The standby's
/// other users stay. The user with which the service is logged in is not changed, or the service might lock
/// itself out. A password of the `default` user also stays if the source has none. Returns a warning if one
/// of these two users differs from the source's.
pub fn copy(source: &Side, standby: &mut Side) -> Result<Option<String>> {
    let (_, mut wanted) = users_of(source, Duration::from_secs(5))?;
    let (mut client, present) = users_of(standby, TIMEOUT)?;
    let own = standby.login.user.clone().unwrap_or_else(|| DEFAULT.to_owned());
    let differs = wanted.remove(&own).is_some_and(|rules| present.get(&own) != Some(&rules));
    let is_open = |users: &BTreeMap<String, String>| {
        users
            .get(DEFAULT)
            .is_some_and(|rules| ["on", "nopass"].iter().all(|it| rules.split(' ').any(|rule| rule == *it)))
    };
    let stays_closed = is_open(&wanted) && !is_open(&present) && wanted.remove(DEFAULT).is_some();
    let copied =
        standby.first().context("the standby's first master does not answer")?.state.role.users.clone();
    for name in copied.iter().filter(|it| {
        ![&*own, DEFAULT].contains(&it.as_str()) && !wanted.contains_key(*it) && present.contains_key(*it)
    }) {
        client.call::<()>(&["ACL", "DELUSER", name])?;
    }
    // Record the users before they are created, so that none is left behind if the service ends in between.
    if !copied.iter().eq(wanted.keys()) {
        standby.change_first(|role| role.users = wanted.keys().cloned().collect())?;
    }
    // Continue after a refusal, so that one refused user does not keep another user's old password valid.
    let mut refusal = None;
    for (name, rules) in wanted.iter().filter(|(name, rules)| present.get(*name) != Some(rules)) {
        let rules = Vec::from_iter(rules.split(' ').map(str::as_bytes));
        if let Err(error) = client.call_with::<()>(&["ACL", "SETUSER", name, "reset"], &rules) {
            if Failure::of(&error).has_code(&["ERR"]) {
                refusal = Some(error)
            } else {
                return Err(error);
            }
        } else if present.contains_key(name) && !copied.contains(name) {
            print_line(format!(
                "the user {name} of {} has the source's password and permissions now",
                standby.name
            ));
        }
    }
    refusal.map_or(Ok(()), Err)?;
    if stays_closed && !differs {
        return Ok(Some(format!(
            "warning: {} needs no password. {} keeps its user default, which does not allow a login without a password",
            source.name, standby.name
        )));
    }
    Ok(differs.then(|| {
        format!(
            "warning: the user {own} differs between the clusters. It is not copied, because this service logs in at {} as {own}",
            standby.name
        )
    }))
}
