//! Shows the users and the configuration at a point in time, and restores the users.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_archive::catalog::Catalog;
use holdfast_archive::objects::Objects;
use holdfast_archive::plan::Cut;
use holdfast_archive::setup::{self, Setup};
use holdfast_archive::timeline::Timeline;
use holdfast_ids::ShardId;
use holdfast_server::acl::lines::rules_of;
use holdfast_server::platform::time::utc;

use super::reading::Wanted;
use crate::archives::short;
use crate::client::retry::through_failovers;
use crate::client::servers::Servers;
use crate::print::{counted, print_line};

/// The timeout is long because a change of users waits for nodes that do not respond.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The archived setup (users and configuration) of each shard with the time at which it was written, or the
/// reason why it cannot be read.
pub(super) struct Setups(Vec<(ShardId, holdfast_archive::Result<(u64, Setup)>)>);

impl Setups {
    /// Reads each shard's users and configuration as of its cut, the position at which the restore stops.
    /// With `are_newest`, reads the newest ones of the cut's timeline instead.
    pub(super) fn read(objects: &dyn Objects, cuts: &[Cut], are_newest: bool) -> Self {
        let read = |cut: &Cut| setup::at(objects, cut.timeline, (!are_newest).then_some(cut.at_ms));
        Self(cuts.iter().filter(|cut| !cut.is_gone).map(|cut| (cut.timeline.shard, read(cut))).collect())
    }

    /// Reads the last archived setup (users and configuration) of each of the cluster's timelines. If the
    /// setup of the timeline that reaches furthest cannot be read, the other setups are left out too, because
    /// they may contain a retired password.
    pub(super) fn newest(catalog: &Catalog) -> Self {
        let read = |it: &Timeline| (it.id.shard, setup::at(&*catalog.objects, it.id, None));
        let mut all = Vec::from_iter(catalog.timelines.iter().map(|it| (it.last_ms(), read(it))));
        all.sort_by_key(|(last_ms, (_, setup))| (*last_ms, setup.is_ok()));
        let furthest = all.pop_if(|(_, (_, setup))| setup.is_err());
        Self(furthest.map_or(all, |it| vec![it]).into_iter().map(|(_, read)| read).collect())
    }

    /// The setup (users and configuration) that was written last. All shards have the same users, but a shard
    /// that failed early may have archived an outdated list.
    pub(super) fn latest(&self) -> Result<&Setup> {
        let valid = self.0.iter().filter_map(|(_, read)| read.as_ref().ok());
        match valid.max_by_key(|(at_ms, _)| *at_ms) {
            Some((_, setup)) => Ok(setup),
            None => self.check().and_then(|()| anyhow::bail!("no shard is left to restore")),
        }
    }

    /// Fails unless all setups can be read.
    pub(super) fn check(&self) -> Result<()> {
        self.0
            .iter()
            .find_map(|(_, read)| read.as_ref().err())
            .map_or(Ok(()), |error| Err(error.clone().into()))
    }

    /// Prints each master's configuration, and the names of the users.
    pub(super) fn show(&self) -> Result<()> {
        for (shard, read) in &self.0 {
            let Ok((at_ms, setup)) = read else { continue };
            print_line(format!("\n# The master of the shard {}, {}", short(*shard), utc(*at_ms)));
            setup.config.iter().for_each(print_line);
        }
        let names = Vec::from_iter(rules_of(self.latest()?.users.as_bytes()).into_keys());
        print_line(format!("\n# {}: {}", counted(names.len() as u64, "user"), names.join(" ")));
        self.check()
    }
}

/// Which users are restored.
#[derive(Clone, Copy)]
pub(super) struct Users<'u> {
    pub wanted: &'u Wanted,
    /// Whether users that exist in the target also get their old rules back.
    pub replaces: bool,
    /// Whether the operator has explicitly asked for users with `--users`.
    pub is_asked: bool,
    pub is_dry: bool,
}

impl Users<'_> {
    /// Gives the target the users of `setup`.
    pub(super) fn restore(self, setup: &Setup, target: &Servers) -> Result<()> {
        // Contact the target first, so that a wrong address is reported at once.
        target.masters()?;
        through_failovers(|| self.restore_once(setup, target))
    }

    fn restore_once(self, setup: &Setup, target: &Servers) -> Result<()> {
        let mut old = Vec::from_iter(rules_of(setup.users.as_bytes()));
        old.retain(|(name, _)| self.wanted.has(name.as_bytes()));
        if old.is_empty() {
            ensure!(matches!(self.wanted, Wanted::All), "no such user existed at that point in time");
            return Ok(());
        }
        // The logged-in user comes last, because its old rules may forbid the other changes.
        old.sort_by_key(|(name, _)| name == target.login.user.as_deref().unwrap_or("default"));
        let mut node = target.connect(&target.masters()?.asked)?;
        node.set_answer_timeout(TIMEOUT)?;
        let present = rules_of(node.call::<Vec<String>>(&["ACL", "LIST"])?.join("\n").as_bytes());
        // The archived users may include users that the target has deleted, for example because their
        // passwords have leaked.
        if !self.is_asked
            && node.fields(&["INFO", "safety"])?.get("users_were_deleted").is_some_and(|it| it == "1")
        {
            let absent = Vec::from_iter(old.iter().map(|it| &*it.0).filter(|it| !present.contains_key(*it)));
            ensure!(
                absent.is_empty(),
                "the target has deleted users, so these users are left out: {}. They may have been \
                 deleted on purpose. To restore one of them, use --users --only NAME",
                absent.join(" ")
            );
        }
        let mut restored = Vec::new();
        let mut kept = Vec::new();
        for (name, rules) in old.iter().filter(|(name, rules)| present.get(name) != Some(rules)) {
            if present.contains_key(name) && !self.replaces {
                kept.push(name.as_str());
                continue;
            }
            if !self.is_dry {
                let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
                node.call_with::<()>(&["ACL", "SETUSER", name, "reset"], &rules)
                    .with_context(|| format!("the target rejects the user {name}"))?;
            }
            restored.push(name.as_str());
        }
        let done = if self.is_dry { "would come back" } else { "came back" };
        print_line(format!("{} {done}: {}", counted(restored.len() as u64, "user"), restored.join(" ")));
        if !kept.is_empty() {
            print_line(format!(
                "warning: these users exist with other rules or passwords than they had, and are not changed: {}. --users --replace restores the old rules and passwords",
                kept.join(" ")
            ));
        }
        Ok(())
    }
}
