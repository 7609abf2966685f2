//! Restores keys into a running cluster or lone node: checks the target, sends the keys, and reports.

mod plan;
mod report;
mod send;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, bail, ensure};
use holdfast_ids::{ClusterId, DatabaseId, frozen_texts};
use holdfast_search::definitions::Definitions;

use super::reading::Source;
use crate::archives::Position;
use crate::client::connections::Target;
use crate::client::errors::Failure;
use crate::client::indexes;
use crate::client::login::Login;
use crate::client::servers::{Servers, connect_for_writes};
use crate::print::{counted, print_line};
pub(super) use plan::RestoreOptions;
use report::Report;
pub(super) use report::print_locks;
use send::Sender;

fn position_at(address: &str, login: &Login) -> Option<Position> {
    Position::ask(&mut connect_for_writes(address, login).ok()?, "POSITION").ok()
}

/// The cluster of this node, if the node reports it.
pub(super) fn cluster_at(address: &str, login: &Login) -> Option<ClusterId> {
    position_at(address, login)?.text("cluster").parse().ok()
}

/// Whether this node's cluster was recovered from `cluster`.
pub(super) fn descends_from(address: &str, login: &Login, cluster: ClusterId) -> bool {
    position_at(address, login).is_some_and(|it| it.text("ancestors").contains(&cluster.to_string()))
}

/// Whether this node says that it has no archive.
pub(super) fn has_no_archive(address: &str, login: &Login) -> bool {
    position_at(address, login).is_some_and(|position| position.text("url").is_empty())
}

/// Checks, before anything is written, that the masters have all databases that the keys need.
fn check_databases(source: &dyn Source, servers: &Servers) -> Result<()> {
    let mut numbers: Vec<u8> = (0..=u8::MAX).filter(|number| DatabaseId(*number).is_selectable()).collect();
    let all = numbers.len();
    // Skip a master that does not answer: the restore waits for it later.
    for mut master in servers.masters()?.connect(&servers.login).flatten() {
        numbers.truncate(numbers.partition_point(|number| {
            !master.call::<()>(&["SELECT", &number.to_string()]).is_err_and(|error| {
                [frozen_texts::OUT_OF_RANGE, frozen_texts::NOT_IN_CLUSTER_MODE]
                    .iter()
                    .any(|it| Failure::of(&error).is_err_with(it))
            })
        }));
    }
    let lacking =
        if numbers.len() < all { source.databases_from(numbers.len() as u8)? } else { BTreeSet::new() };
    let Some(last) = lacking.last() else { return Ok(()) };
    bail!(
        "nothing was restored: there are keys in database {}, and the target has only {}. Set \
         `databases`, or in a cluster `cluster-databases`, to {} on its nodes; or choose keys with \
         `restore --database`",
        Vec::from_iter(lacking.iter().map(u8::to_string)).join(", "),
        counted(numbers.len() as u64, "database"),
        last + 1
    )
}

pub(super) fn restore(
    reading: &dyn Source,
    servers: &Servers,
    options: RestoreOptions,
    list: Option<&Path>,
) -> Result<()> {
    let mut report = Report::new(options, list)?;
    check_databases(reading, servers)?;
    let mut sender = Sender::new(Target::new(servers), options, &mut report);
    let evicted_before = evicted(servers);
    // The search indexes are created last, once the keys are there.
    let mut definitions = Vec::new();
    let read = reading.for_each_key(&mut |key| {
        if key.database == DatabaseId::INDEXES {
            definitions = Definitions::of_value(Some(key.value)).commands();
        }
        if key.database.is_selectable() { sender.add(&key) } else { Ok(()) }
    });
    let extras = match read.and_then(|extras| sender.finish(reading, &extras).map(|()| extras)) {
        Err(error) if report.missing > 0 && !options.is_dry => {
            bail!(
                "{error:#}. {} had been restored before this error, and remain in the target. Correct the error, then run the same command again to restore the rest",
                counted(report.missing, "key")
            )
        }
        done => done?,
    };
    report.print()?;
    match &definitions[..] {
        [] => {}
        all if options.is_dry => {
            all.iter().for_each(|it| print_line(format!("unless it exists: {}", it.join(" "))))
        }
        all => print_line(indexes::create(servers, all)?),
    }
    let has_any = !report.is_empty() || !definitions.is_empty() || !extras.libraries.is_empty();
    ensure!(
        has_any || reading.is_all(),
        "no such key existed at that point in time. --only takes an exact key name, and --pattern takes a pattern with *; `holdfast wal history KEY` shows when a key existed"
    );
    let since =
        |(process, count): (String, u64)| count.saturating_sub(*evicted_before.get(&process).unwrap_or(&0));
    match evicted(servers).into_iter().map(since).sum() {
        evicted @ 1.. if !options.is_dry => bail!(
            "the target has evicted {} meanwhile (maxmemory-policy), so not all keys are there after the \
             restore. Raise maxmemory, and run this again",
            counted(evicted, "key")
        ),
        _ => Ok(()),
    }
}

/// Returns how many keys each member's process has evicted. Replicas are included, because a failover may
/// make any member a master.
fn evicted(servers: &Servers) -> BTreeMap<String, u64> {
    let of = |address: &String| {
        let mut info = servers.connect(address).ok()?.fields(&["INFO"]).ok()?;
        Some((info.remove("run_id")?, info.remove("evicted_keys")?.parse().ok()?))
    };
    servers.addresses().iter().filter_map(of).collect()
}
