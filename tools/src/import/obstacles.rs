//! Finds out, before the first key is copied, what an import key by key cannot copy. The writers are stopped
//! during such an import, so an obstacle that is found at the end would cost a second outage.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use holdfast_ids::frozen_texts;

use super::replay::Tally;
use crate::client::errors::Failure;
use crate::client::indexes::Command;
use crate::client::nodes::NodeClient;
use crate::client::servers::{Masters, Servers, keyspace};
use crate::config::settings_of;
use crate::print::print_line;

/// What the operator wants to have copied.
pub(super) struct Selection<'a> {
    pub pattern: &'a str,
    /// `--without`.
    pub without: &'a [String],
    pub with_users: bool,
}

/// What the import has learned about its source.
#[derive(Default)]
pub(super) struct Survey {
    /// The commands that make the source's search indexes.
    pub indexes: BTreeSet<Command>,
    /// Why the copy will be incomplete. The keys are copied anyway, because the source may be all that is
    /// left of the data, but the import fails at its end.
    pub problems: Vec<String>,
}

/// Compares source and target, and prints a warning for everything that will stay behind.
///
/// # Errors
/// When the target cannot hold one of the source's databases or search indexes. The error lists all of them.
pub(super) fn check(
    selection: &Selection<'_>,
    sources: &Masters,
    from: &Servers,
    to: &Servers,
) -> Result<Survey> {
    let Selection { pattern, without, with_users } = *selection;
    let is_whole = pattern == "*";
    let mut survey = Survey::default();
    let mut obstacles = BTreeSet::new();
    for node in sources.connect(&from.login) {
        let mut node = node?;
        survey.problems.extend(broken_link(&mut node)?);
        match elements_in_flight(&mut node)? {
            Some(text) if !is_whole => print_line(format!("warning: {text}")),
            text => survey.problems.extend(text),
        }
        if is_whole {
            let tally = Tally { without: without.to_vec(), ..Tally::default() };
            match tally.indexes(&mut node) {
                Ok(found) => survey.indexes.extend(found),
                Err(error) => _ = obstacles.insert(format!("{error:#}")),
            }
        }
        obstacles.extend(missing_database(&mut node, to, pattern)?);
    }
    if !survey.indexes.is_empty() {
        obstacles.extend(missing_search(to)?);
    }
    let mut warnings = survey.problems.clone();
    if is_whole {
        let mut source = from.connect(&sources.asked)?;
        if !with_users {
            warnings.extend(missing_users(&mut source, to)?);
        }
        warnings.extend(missing_settings(&mut source, to)?);
    }
    warnings.iter().for_each(|warning| print_line(format!("warning: {warning}")));
    if !obstacles.is_empty() {
        bail!("nothing was copied, because:\n{}", Vec::from_iter(obstacles).join("\n"));
    }
    Ok(survey)
}

/// A node that is started alone on a member's data directory reports itself as a replica without a master.
fn broken_link(node: &mut NodeClient) -> Result<Option<String>> {
    let link = node.fields(&["INFO", "replication"])?;
    let is_down = link.get("master_link_status").is_some_and(|status| status == "down");
    Ok((link.contains_key("master_host") && is_down).then(|| {
        format!(
            "{} is a replica that does not reach its master, so it may lack writes. Import from the master; \
             if the master is lost, first send the replica REPLICAOF NO ONE",
            node.address
        )
    }))
}

fn elements_in_flight(node: &mut NodeClient) -> Result<Option<String>> {
    let count = node.fields(&["INFO", "stats"])?.remove("elements_in_flight").filter(|count| count != "0");
    Ok(count.map(|count| {
        format!(
            "{} has {count} popped elements in flight, which are not copied (clients have not yet confirmed \
             that they received these list elements). Stop its queue workers first, or import a file made by \
             redis-cli --rdb, which contains these elements",
            node.address
        )
    }))
}

/// Describes the highest database that has keys to copy, if the target lacks that database.
fn missing_database(source: &mut NodeClient, to: &Servers, pattern: &str) -> Result<Option<String>> {
    for database in keyspace(source)?.into_keys().rev().filter(|database| *database > 0) {
        let database = database.to_string();
        let is_missing = |failure: &Failure| {
            failure.is_err_with(frozen_texts::NO_SUCH_DATABASE)
                || failure.is_err_with(frozen_texts::NOT_IN_CLUSTER_MODE)
        };
        match to.call_first_master::<()>(&["SELECT", &database]) {
            Err(error) if is_missing(Failure::of(&error)) => {}
            selected => return selected.map(|()| None),
        }
        if has_match(source, &database, pattern)? {
            return Ok(Some(format!(
                "the source has keys in database {database}, which the target lacks. Raise \
                 `cluster-databases` at the target's nodes, or `databases` in a replica set and at a lone node"
            )));
        }
    }
    Ok(None)
}

/// Whether a key of this database matches the pattern. Leaves the database selected.
fn has_match(source: &mut NodeClient, database: &str, pattern: &str) -> Result<bool> {
    source.call::<()>(&["SELECT", database])?;
    let mut cursor = "0".to_owned();
    loop {
        let (next, names): (String, Vec<Vec<u8>>) =
            source.call(&["SCAN", &cursor, "MATCH", pattern, "COUNT", "1000"])?;
        if !names.is_empty() || next == "0" {
            return Ok(!names.is_empty());
        }
        cursor = next;
    }
}

fn missing_search(to: &Servers) -> Result<Option<String>> {
    match to.call_first_master::<redis::Value>(&["FT._LIST"]) {
        Err(error) if Failure::of(&error).has_code(&["ERR", "NOPERM"]) => Ok(Some(format!(
            "the source has search indexes, and the target cannot hold them (--without 'FT.*' leaves \
                 them out): {error:#}"
        ))),
        listed => listed.map(|_| None),
    }
}

/// The reply, or `None` if the server rejects the command. An import needs no administrator, and hosted
/// services disable such commands.
fn if_allowed<T>(reply: Result<T>) -> Result<Option<T>> {
    match reply {
        Err(error) if Failure::of(&error).has_code(&["NOPERM", "ERR"]) => Ok(None),
        reply => reply.map(Some),
    }
}

fn missing_users(source: &mut NodeClient, to: &Servers) -> Result<Option<String>> {
    let Some(mut users) = if_allowed(source.call::<BTreeSet<String>>(&["ACL", "USERS"]))? else {
        return Ok(Some("the source does not list its users to this login, and no users are copied".into()));
    };
    let there = if_allowed(to.call_first_master::<BTreeSet<String>>(&["ACL", "USERS"]))?.unwrap_or_default();
    users.retain(|user| user != "default" && !there.contains(user));
    Ok((!users.is_empty()).then(|| {
        format!("these users are not copied unless you add --with-users: {}", Vec::from_iter(users).join(" "))
    }))
}

/// Lists the source's stored settings that have another value at the target. They are not copied, because
/// many depend on the layout or on the machines, such as `maxmemory`.
fn missing_settings(source: &mut NodeClient, to: &Servers) -> Result<Option<String>> {
    if !source.fields(&["INFO", "server"])?.contains_key("holdfast_version") {
        return Ok(None);
    }
    let Some(settings) = if_allowed(settings_of(source))? else {
        return Ok(Some(
            "the source does not show its stored settings to this login, and none are copied".into(),
        ));
    };
    let there = if_allowed(to.call_first_master::<BTreeMap<String, String>>(&["CONFIG", "GET", "*"]))
        .context("cannot read the target's settings")?
        .unwrap_or_default();
    let differing =
        settings.iter().filter(|(name, it)| it.is_stored() && there.get(*name) != Some(&it.value));
    let commands: String = differing
        .map(|(name, it)| format!("\n  holdfast config set {name} '{}' --node {}", it.value, to.name))
        .collect();
    Ok((!commands.is_empty()).then(|| {
        format!("stored settings are not copied. To give the target the source's values:{commands}")
    }))
}
