//! The phases of a slot's migration.

/// A slot's migration phase. Only the masters know it, in memory. State that replicas need, or that must
/// survive a master, is kept as a note among the slot's data ([`crate::slots::notes`]).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MigrationPhase {
    /// The slot is not migrating.
    #[default]
    None,
    /// The slot's data are coming in from another shard. Clients do not see them, and they are neither
    /// expired nor evicted.
    Arriving,
    /// All of the slot's data has arrived on this node. The change of owner is not decided yet, so commands
    /// for the slot wait.
    ArrivedUndecided,
    /// All of the slot's data are at another shard, or on their way there. The slot's owner is being decided;
    /// commands for it wait.
    Leaving,
}

impl MigrationPhase {
    /// Whether the keys are hidden from clients, because they still belong to another shard.
    pub(super) fn is_hidden(self) -> bool {
        matches!(self, Self::Arriving | Self::ArrivedUndecided)
    }

    /// Whether a command on the slot has to wait; `is_alone` means that it holds no other slot. A multi-slot
    /// command does not wait for an `Arriving` slot, but treats it as empty.
    pub(super) fn makes_commands_wait(self, is_alone: bool) -> bool {
        match self {
            Self::None => false,
            Self::Arriving => is_alone,
            Self::ArrivedUndecided | Self::Leaving => true,
        }
    }
}
