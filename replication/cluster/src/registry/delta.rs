//! The difference between two versions of the registry. Nodes outside the metadata group receive the registry
//! in this form: first the whole registry, and then only what has changed since the version that they hold.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use holdfast_ids::{NodeId, ShardId, SlotRange};

use super::durations::ClusterDurations;
use super::stored_users::StoredUsers;
use crate::registry::Registry;

/// At most this many changes are remembered. A node that lacks more of them gets the whole registry.
const STEPS_MAX: usize = 1000;

/// The changes that bring a registry of version `since` up to date.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegistryDelta {
    /// The base version of this delta; 0: `changed` is the whole registry.
    pub since: u64,
    /// The newest registry, reduced to the nodes (with their durations and placements), shards and slots that
    /// have changed since the version `since`. It includes the users' rules only if one of them has changed.
    pub changed: Registry,
    /// Nodes that have left the cluster.
    pub removed_nodes: BTreeSet<NodeId>,
    /// Shards that do not exist any more.
    pub removed_shards: BTreeSet<ShardId>,
    /// Slots that have no owner any more.
    pub freed_slots: Vec<SlotRange>,
}

impl RegistryDelta {
    /// The whole registry, for a node that has none.
    pub fn whole(registry: &Registry) -> Self {
        Self {
            since: 0,
            changed: registry.clone(),
            removed_nodes: BTreeSet::new(),
            removed_shards: BTreeSet::new(),
            freed_slots: Vec::new(),
        }
    }

    /// The difference between two registries, or all of `after` if it is not a newer version of the same
    /// cluster.
    pub fn between(before: &Arc<Registry>, after: &Arc<Registry>) -> Self {
        let mut history = RegistryHistory::default();
        history.follow(before);
        history.follow(after);
        history.since(before.version)
    }

    /// Applies this delta to `known`, and returns the newest registry. Returns `None` if the delta does not
    /// fit, because `known` belongs to another cluster or does not have version `since`.
    pub fn apply_to(self, known: &Registry) -> Option<Registry> {
        let Self { since, changed, removed_nodes, removed_shards, freed_slots } = self;
        if since == 0 {
            return Some(changed);
        }
        if known.cluster != changed.cluster || known.version != since {
            return None;
        }
        let mut nodes = known.nodes.clone();
        let mut shards = known.shards.clone();
        let mut reported = known.durations.reported.clone();
        reported.retain(|node, _| !removed_nodes.contains(node) && !changed.nodes.contains_key(node));
        reported.extend(changed.durations.reported);
        let mut placements = known.placements.clone();
        placements.retain(|node, _| !removed_nodes.contains(node) && !changed.nodes.contains_key(node));
        placements.extend(changed.placements);
        nodes.retain(|node, _| !removed_nodes.contains(node));
        nodes.extend(changed.nodes);
        shards.retain(|shard, _| !removed_shards.contains(shard));
        shards.extend(changed.shards);
        let slots = known.slots.overlaid(&changed.slots, &freed_slots);
        let durations = ClusterDurations { reported, ..changed.durations };
        let users = if changed.users.versions() == known.users.versions() {
            known.users.clone()
        } else {
            changed.users
        };
        Some(Registry { nodes, shards, slots, durations, users, placements, ..changed })
    }
}

/// What changed between two consecutive registries of the history. A record that was both added and removed
/// between the two registries is not listed.
#[derive(Clone, Debug)]
struct Step {
    from: u64,
    to: u64,
    nodes: BTreeSet<NodeId>,
    shards: BTreeSet<ShardId>,
    slots: Vec<SlotRange>,
    changes_users: bool,
}

/// The newest registry, and which of its records changed when. The records' former contents are not kept.
#[derive(Clone, Default, Debug)]
pub struct RegistryHistory {
    newest: Arc<Registry>,
    /// The remembered steps. They have no gaps: each step begins with the version at which the previous step
    /// ended.
    steps: VecDeque<Step>,
}

impl RegistryHistory {
    /// The newest registry.
    pub fn newest(&self) -> &Arc<Registry> {
        &self.newest
    }

    /// Records a newer registry; versions may be skipped. Anything but a newer registry of the same cluster
    /// begins a new history.
    pub fn follow(&mut self, registry: &Arc<Registry>) {
        let before = core::mem::replace(&mut self.newest, registry.clone());
        if Arc::ptr_eq(&before, registry) || (before.version == registry.version && before == *registry) {
            return;
        }
        if before.cluster != registry.cluster || before.version >= registry.version {
            self.steps.clear();
            return;
        }
        let mut nodes = changed_keys(&before.nodes, &registry.nodes);
        nodes.append(&mut changed_keys(&before.durations.reported, &registry.durations.reported));
        nodes.append(&mut changed_keys(&before.placements, &registry.placements));
        self.steps.push_back(Step {
            from: before.version,
            to: registry.version,
            nodes,
            shards: changed_keys(&before.shards, &registry.shards),
            slots: before.slots.differences(&registry.slots),
            changes_users: before.users.versions() != registry.users.versions(),
        });
        if self.steps.len() > STEPS_MAX {
            self.steps.pop_front();
        }
    }

    /// The delta for a node at `version`, or the whole registry if no remembered step begins at that version.
    pub fn since(&self, version: u64) -> RegistryDelta {
        let first = self.steps.partition_point(|step| step.to <= version);
        if self.steps.get(first).is_none_or(|step| step.from != version) || version == 0 {
            return RegistryDelta::whole(&self.newest);
        }
        let steps = || self.steps.range(first..);
        let nodes: BTreeSet<NodeId> = steps().flat_map(|step| step.nodes.iter().copied()).collect();
        let shards: BTreeSet<ShardId> = steps().flat_map(|step| step.shards.iter().copied()).collect();
        let slots = steps().flat_map(|step| step.slots.iter().copied());
        // Every field is named, so that a new one cannot be forgotten here.
        let Registry {
            cluster,
            version: newest_version,
            nodes: all_nodes,
            shards: all_shards,
            slots: all_slots,
            voters,
            current_epoch,
            forgotten,
            former_voters,
            voters_confirmed,
            voters_version,
            format_level,
            durations,
            learners,
            users,
            lineage,
            token_base,
            settings,
            replacements,
            ancestors,
            successor,
            pair_role,
            placements,
        } = &*self.newest;
        let (owned, freed_slots) = all_slots.part(slots);
        let changed = Registry {
            cluster: *cluster,
            version: *newest_version,
            nodes: records_of(&nodes, all_nodes),
            shards: records_of(&shards, all_shards),
            slots: owned,
            voters: voters.clone(),
            current_epoch: *current_epoch,
            forgotten: forgotten.clone(),
            former_voters: former_voters.clone(),
            voters_confirmed: *voters_confirmed,
            voters_version: *voters_version,
            format_level: *format_level,
            durations: ClusterDurations {
                reported: records_of(&nodes, &durations.reported),
                in_force: durations.in_force,
                former_lease_ms: durations.former_lease_ms,
            },
            learners: learners.clone(),
            lineage: lineage.clone(),
            token_base: *token_base,
            settings: settings.clone(),
            replacements: replacements.clone(),
            ancestors: ancestors.clone(),
            successor: successor.clone(),
            pair_role: pair_role.clone(),
            placements: records_of(&nodes, placements),
            users: if steps().any(|step| step.changes_users) {
                users.clone()
            } else {
                StoredUsers {
                    version: users.version,
                    passwords_version: users.passwords_version,
                    ..StoredUsers::default()
                }
            },
        };
        RegistryDelta {
            since: version,
            removed_nodes: nodes.into_iter().filter(|node| !all_nodes.contains_key(node)).collect(),
            removed_shards: shards.into_iter().filter(|shard| !all_shards.contains_key(shard)).collect(),
            freed_slots,
            changed,
        }
    }
}

/// The keys whose values differ, or that only one of the maps has.
fn changed_keys<K: Ord + Copy, V: PartialEq>(before: &BTreeMap<K, V>, after: &BTreeMap<K, V>) -> BTreeSet<K> {
    let mut old = before.iter().peekable();
    let mut new = after.iter().peekable();
    let mut changed = BTreeSet::new();
    loop {
        let key = match (old.peek(), new.peek()) {
            (Some((one, before)), Some((other, after))) if one == other => {
                let key = (before != after).then_some(**one);
                old.next();
                new.next();
                key
            }
            (Some((one, _)), other) if other.is_none_or(|(other, _)| one < other) => {
                old.next().map(|(key, _)| *key)
            }
            (_, Some(_)) => new.next().map(|(key, _)| *key),
            (_, None) => return changed,
        };
        changed.extend(key);
    }
}

fn records_of<K: Ord + Copy, V: Clone>(keys: &BTreeSet<K>, all: &BTreeMap<K, V>) -> BTreeMap<K, V> {
    keys.iter().filter_map(|key| Some((*key, all.get(key)?.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use holdfast_ids::Epoch;

    use super::*;
    use crate::registry::change::Change;
    use crate::registry::tests::random_changes;
    use crate::testing::{apply_ok, cluster, node_id, record, slots};

    #[test]
    fn a_delta_leads_from_every_remembered_version_to_the_newest_registry() {
        for seed in 1..=8 {
            let mut history = RegistryHistory::default();
            let mut past: Vec<Arc<Registry>> = Vec::new();
            let (mut small, mut whole) = (0, 0);
            random_changes(seed, 200, |step, registry| {
                if step % 3 != 0 {
                    return; // Versions in between are missing.
                }
                let newest = Arc::new(registry.clone());
                history.follow(&newest);
                for known in past.iter().filter(|known| known.version < newest.version) {
                    let delta = history.since(known.version);
                    *(if delta.since == 0 { &mut whole } else { &mut small }) += 1;
                    assert_eq!(delta.apply_to(known).as_ref(), Some(&*newest), "seed {seed}, step {step}");
                }
                past.push(newest);
            });
            assert!(small > 50 * whole, "{small} differences, {whole} whole registries");
        }
    }

    #[test]
    fn a_node_that_was_added_and_removed_between_two_deltas_is_removed_everywhere() {
        let mut registry = cluster(3, 0);
        let mut history = RegistryHistory::default();
        history.follow(&Arc::new(registry.clone()));
        apply_ok(
            &mut registry,
            Change::AddNode { node: record(9, "a"), epoch: Epoch::ZERO, claims: Vec::new() },
        );
        let between = registry.clone();
        apply_ok(&mut registry, Change::ResetNode { node: node_id(9) });
        history.follow(&Arc::new(registry.clone()));
        assert_eq!(history.since(between.version).apply_to(&between).as_ref(), Some(&registry));
        let before = between.version - 1;
        assert_eq!(history.since(before).apply_to(&between), None, "it is for a node without node 9");
    }

    #[test]
    fn a_delta_has_only_what_changed_and_fits_only_where_nothing_is_missing() {
        let mut registry = cluster(3, 1);
        let mut history = RegistryHistory::default();
        let first = Arc::new(registry.clone());
        history.follow(&first);
        apply_ok(&mut registry, Change::UnassignSlots { slots: [slots(100, 200)].into() });
        let second = Arc::new(registry.clone());
        history.follow(&second);
        apply_ok(&mut registry, Change::BumpEpoch { node: node_id(1) });
        let third = Arc::new(registry.clone());
        history.follow(&third);
        let delta = history.since(second.version);
        assert_eq!((delta.changed.nodes.len(), delta.changed.shards.len()), (0, 1));
        assert_eq!(delta.clone().apply_to(&first), None, "the freed slots would be missing");
        assert_eq!(delta.clone().apply_to(&third), None, "nothing is new");
        assert_eq!(delta.apply_to(&second).as_ref(), Some(&*third));
        assert_eq!(history.since(first.version).freed_slots, [slots(100, 200)]);
        assert_eq!(history.since(first.version - 1), RegistryDelta::whole(&third), "not known that far back");
        // Another registry of the same version, as after a fault: nothing is known about the difference.
        let other = Registry { current_epoch: third.current_epoch.next(), ..Registry::clone(&third) };
        history.follow(&Arc::new(other.clone()));
        assert_eq!(history.since(second.version).apply_to(&second), Some(other));
    }

    #[test]
    fn a_node_that_has_missed_more_changes_than_are_remembered_gets_the_whole_registry() {
        let (first, mut history) = (cluster(1, 1), RegistryHistory::default());
        let mut registry = first.clone();
        history.follow(&Arc::new(first.clone()));
        // This also goes beyond the bound of the forgotten nodes.
        for number in (10..200).cycle().take(STEPS_MAX) {
            let add = Change::AddNode {
                node: crate::testing::record(number, "a"),
                epoch: Default::default(),
                claims: Vec::new(),
            };
            for change in [add, Change::ForgetNode { node: node_id(number), by: node_id(1) }] {
                apply_ok(&mut registry, change);
                history.follow(&Arc::new(registry.clone()));
            }
        }
        assert_eq!(
            (history.steps.len(), registry.forgotten.len(), registry.shards.len()),
            (STEPS_MAX, 64, 1)
        );
        assert_eq!(history.since(first.version).apply_to(&first), Some(registry));
    }
}
