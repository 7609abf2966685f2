//! The result of applying a mutation.

use holdfast_ids::{NEEDS_NEWER, UPGRADE_UNFINISHED};

use crate::types::value_format::ValueFault;

/// How much a mutation changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// Number of keys, fields, elements or members that changed; 0 when the mutation had no effect.
    pub changed: usize,
    /// How many of the changed items did not exist before.
    pub added: usize,
}

impl Applied {
    pub(crate) const NOTHING: Self = Self { changed: 0, added: 0 };
    pub(crate) const ONE: Self = Self { changed: 1, added: 0 };

    pub(crate) fn one_if(changed: bool) -> Self {
        if changed { Self::ONE } else { Self::NOTHING }
    }
}

/// A mutation contradicts the state. For a command this is a bug; for a record from a log it is damage.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApplyError {
    /// The key holds another type.
    #[error("the mutation {0} was applied to a key that holds another type of value")]
    WrongType(&'static str),
    /// The key is missing.
    #[error("the mutation {0} was applied to a missing key")]
    Missing(&'static str),
    /// An index is beyond the end of the list.
    #[error("the mutation {0} refers to an element that does not exist")]
    Index(&'static str),
    /// The string would be longer than the maximum.
    #[error("the mutation {0} makes a string longer than the maximum")]
    TooLong(&'static str),
    /// A score is NaN.
    #[error("the mutation {0} contains a score that is not a number")]
    Score(&'static str),
    /// A text is not valid JSON, or the path does not exist in the document.
    #[error("the mutation {0} cannot be applied to the key's JSON document")]
    Document(&'static str),
    /// An operation of the extension type with this name is malformed, or contradicts the key's value.
    #[error("an operation of the type {0} is malformed, or cannot be applied to the key's value")]
    Operation(&'static str),
    /// The extension type with this number is unknown, or does not know the operation.
    #[error("an operation of the extension type {0} is not known to this version: {NEEDS_NEWER}")]
    UnknownOperation(u64),
    /// The value cannot be read.
    #[error("the mutation Restore contains a value that cannot be read: {0}")]
    Value(#[from] ValueFault),
    /// The mutation comes from another cluster, which has a higher format level than this node.
    #[error("{0}: {UPGRADE_UNFINISHED}")]
    UpgradeUnfinished(&'static str),
}

impl ApplyError {
    /// Whether the mutation is valid, and was refused only because it needs newer formats than this node
    /// supports or has enabled.
    pub fn is_newer(&self) -> bool {
        matches!(
            self,
            Self::Value(ValueFault::Unknown { .. }) | Self::UnknownOperation(_) | Self::UpgradeUnfinished(_)
        )
    }
}
