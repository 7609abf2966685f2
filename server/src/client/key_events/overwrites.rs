//! Notices when a command replaces the whole value of a key, for the events `overwritten` and `type_changed`.

use holdfast_protocol::command_table::CommandId;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::mutation::{DeleteReason, Mutation};

/// A key whose whole value a mutation has replaced.
pub(super) struct Overwrite {
    pub key: Box<[u8]>,
    pub changes_type: bool,
}

/// Follows the mutations of one command.
#[derive(Default)]
pub(super) struct Overwrites {
    /// The name of the type that the present mutation's target had before.
    before: Option<&'static str>,
    /// The keys that the command has deleted, with the names of their types. A command such as SUNIONSTORE
    /// deletes its destination, and then builds the new value.
    deleted: Vec<(Box<[u8]>, &'static str)>,
    /// What the present mutation has overwritten.
    pub latest: Option<Overwrite>,
}

/// Whether the command writes its result over its destination, whatever that key held.
pub(super) fn stores(command: Option<CommandId>) -> bool {
    use CommandId as Id;
    command.is_some_and(|id| {
        id.spec().name.ends_with("store") || matches!(id, Id::Sort | Id::Georadius | Id::Georadiusbymember)
    })
}

/// Whether the command replaces whole values, in contrast to INCR or HSET, which change them.
fn replaces(command: Option<CommandId>) -> bool {
    use CommandId as Id;
    let sets = matches!(command, Some(Id::Set | Id::Setex | Id::Psetex | Id::Getset | Id::Mset | Id::Msetex));
    sets || stores(command) || matches!(command, Some(Id::Bitop | Id::Rename | Id::Copy | Id::Restore))
}

fn target<'m>(mutation: &'m Mutation<'_>) -> Option<&'m [u8]> {
    match mutation {
        Mutation::Rename { to, .. } | Mutation::Copy { to, .. } => Some(to),
        _ => mutation.key(),
    }
}

fn type_at(keys: &Keyspace, key: &[u8]) -> Option<&'static str> {
    keys.find(key, 0).map(|found| found.value_type().name())
}

impl Overwrites {
    pub fn will_change(&mut self, keys: &Keyspace, mutation: &Mutation<'_>) {
        self.before = target(mutation).and_then(|key| type_at(keys, key));
    }

    pub fn has_changed(&mut self, command: Option<CommandId>, keys: &Keyspace, mutation: &Mutation<'_>) {
        let Some(key) = target(mutation).filter(|_| replaces(command)) else { return };
        let old_type = match mutation {
            Mutation::Delete { reason: DeleteReason::Command, .. } => {
                return self.deleted.extend(self.before.map(|name| (key.into(), name)));
            }
            Mutation::SetString { .. }
            | Mutation::SetInteger { .. }
            | Mutation::Rename { .. }
            | Mutation::Copy { .. }
            | Mutation::Restore { .. } => self.before,
            _ => None,
        };
        let deleted_type = self.deleted.extract_if(.., |(own, _)| **own == *key).last().map(|(_, name)| name);
        self.latest = old_type.or(deleted_type).map(|old_type| Overwrite {
            key: key.into(),
            changes_type: type_at(keys, key) != Some(old_type),
        });
    }
}
