//! Notices slots that move at the source. An import key by key copies one master after the other, so it
//! misses the keys that move to a master that it has already copied.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};

use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::client::servers::Masters;

/// Whether this master of a cluster is migrating or importing a slot, key by key.
pub(super) fn moves_slots(master: &mut NodeClient) -> Result<bool> {
    let nodes: String = master.call(&["CLUSTER", "NODES"])?;
    Ok(nodes.contains("->-") || nodes.contains("-<-"))
}

/// The state of the source's slots before the copy.
pub(super) struct SlotWatch<'a> {
    sources: &'a Masters,
    login: &'a Login,
    /// The names of the migrations that had succeeded before the copy.
    earlier_migrations: BTreeSet<String>,
}

impl<'a> SlotWatch<'a> {
    /// Returns `None` if the source is a lone node.
    pub fn begin(sources: &'a Masters, login: &'a Login) -> Result<Option<Self>> {
        if sources.members.is_none() {
            return Ok(None);
        }
        let mut earlier_migrations = BTreeSet::new();
        for master in sources.connect(login) {
            earlier_migrations.extend(successful_migrations(&mut master?)?);
        }
        Ok(Some(Self { sources, login, earlier_migrations }))
    }

    /// Fails if the copy may miss keys, because a slot is moving or has moved since [`Self::begin`]. Every
    /// master is asked, because a single node may not have heard of the change yet.
    pub fn check(&self) -> Result<()> {
        const UNKNOWN: &str = "cannot check whether slots have moved during the copy. Run the import again";
        for master in self.sources.connect(self.login) {
            let mut master = master.context(UNKNOWN)?;
            let members = master.members().context(UNKNOWN)?;
            let migrations = successful_migrations(&mut master).context(UNKNOWN)?;
            if have_owners_changed(self.sources.members.as_deref(), members.as_deref())
                || !migrations.is_subset(&self.earlier_migrations)
            {
                bail!(
                    "slots of {} have changed owners during the copy, so keys may be missing. Run the \
                     import again",
                    self.sources.asked
                );
            }
            ensure!(
                !moves_slots(&mut master).context(UNKNOWN)?,
                "a slot is being moved to or from {0}, so some of its keys may not be copied. Finish the \
                 move (redis-cli --cluster fix {0}), and run the import again",
                master.address
            );
        }
        Ok(())
    }
}

/// The names of the migrations of whole slots (CLUSTER MIGRATESLOTS) that this master has completed. They
/// reveal a slot that has left and come back, because holdfast changes no epoch when a slot moves.
fn successful_migrations(master: &mut NodeClient) -> Result<BTreeSet<String>> {
    let migrations = match master.call::<Vec<BTreeMap<String, String>>>(&["CLUSTER", "GETSLOTMIGRATIONS"]) {
        // Redis, and Valkey before version 9, do not have this command.
        Err(error) if Failure::of(&error).has_code(&["ERR", "NOPERM"]) => Vec::new(),
        reply => reply?,
    };
    let successful =
        migrations.into_iter().filter(|one| one.get("state").is_some_and(|state| state == "success"));
    Ok(successful.filter_map(|mut one| one.remove("name")).collect())
}

/// A failover counts as a change, because the new master does not know about the migrations of the old one.
fn have_owners_changed(before: Option<&[NodeLine]>, now: Option<&[NodeLine]>) -> bool {
    let [before, now] = [before, now].map(|lines| {
        let owners = lines.unwrap_or_default().iter().filter(|line| !line.slots.is_empty());
        // A master of Redis or Valkey gets a new epoch when it receives a slot, also one that has come back.
        BTreeSet::from_iter(owners.map(|line| (&line.id, &line.epoch, line.slot_numbers())))
    });
    before != now
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_of_a_slots_owner_during_the_copy_is_noticed() {
        let master = |id: &str, slots: &str| NodeLine {
            id: id.into(),
            slots: vec![slots.into()],
            ..NodeLine::default()
        };
        let replica = NodeLine { id: "replica".into(), master: Some("a".into()), ..NodeLine::default() };
        let before = [master("a", "0-99"), master("b", "100-16383"), replica];
        let has_moved = |now: [NodeLine; 2]| have_owners_changed(Some(&before), Some(&now));
        assert!(!has_moved([master("b", "100-16383"), master("a", "0-99")]));
        assert!(has_moved([master("replica", "0-99"), master("b", "100-16383")]));
        assert!(has_moved([master("a", "0-100"), master("b", "101-16383")]));
        assert!(has_moved([master("new", "0-99"), master("b", "100-16383")]));
        assert!(has_moved([NodeLine { epoch: "9".into(), ..master("a", "0-99") }, master("b", "100-16383")]));
        assert!(
            have_owners_changed(Some(&before), Some(&[NodeLine::default()])),
            "the asked node was removed"
        );
    }
}
