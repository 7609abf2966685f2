//! Positions in a shard's log, and the only ways to compare them.

use core::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        number! { $(#[$doc])* $name, shown as core::convert::identity }
    };
    ($(#[$doc:meta])* $name:ident, shown as $shown:path) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl $name {
            /// The lowest value.
            pub const ZERO: Self = Self(0);

            /// The value that follows this one.
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $shown(*self).0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    };
}
pub(crate) use number;

number! {
    /// Byte position in a shard's log. Every member of the shard holds the same bytes, so LSNs can be
    /// compared directly as long as the epoch histories agree. Where they may differ, compare [`LogPoint`]s.
    Lsn
}

impl Lsn {
    /// The position that is `bytes` further on.
    pub const fn advance(self, bytes: u64) -> Self {
        Self(self.0 + bytes)
    }

    /// Number of bytes from `earlier` to this position; zero when `earlier` is not earlier.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

number! {
    /// Number of a record within its slot: 1 for the first, without gaps. 0 means that the slot has no record
    /// yet.
    SlotSequence
}

number! {
    /// A shard's configuration epoch. It grows with every change of master.
    ///
    /// The metadata group assigns plain epoch numbers. The epochs in a log also have a random *identity*: the
    /// number is in bits 32 to 61, and the identity is in the lower 32 bits. A number can be used twice after
    /// a disk has gone back in time, so only the identity guarantees that the same epoch means the same
    /// records. To compare a log's epoch with the metadata group's, use [`Epoch::number`].
    Epoch, shown as Epoch::number
}

impl Epoch {
    /// A flag in the epoch. It marks the epochs that a node begins after an operator has detached its data
    /// directory from the cluster.
    const DETACHED: u64 = 1 << 62;

    /// Returns only the epoch's number, without its random identity.
    pub const fn number(self) -> Self {
        if self.0 >> 32 == 0 { self } else { Self((self.0 & !Self::DETACHED) >> 32) }
    }

    /// The random identity that distinguishes log epochs with the same number. `None` if this epoch is a
    /// plain number.
    pub const fn identity(self) -> Option<u32> {
        if self.0 >> 32 == 0 { None } else { Some(self.0 as u32) }
    }

    /// Returns the log epoch whose number is `steps` higher, with this identity. Epoch number zero has no
    /// identity, because it begins without a record.
    pub const fn begin(self, steps: u64, identity: u32) -> Self {
        match self.number().0 + steps {
            0 => Self::ZERO,
            number => Self(self.0 & Self::DETACHED | number << 32 | identity as u64),
        }
    }

    /// Returns a later log epoch that has a new random identity, but almost always the same number. A lone
    /// node uses this when it restarts with a trusted log. It avoids raising the number, because each new
    /// number uses up 2^32 fencing tokens.
    pub const fn branch(self, random: u32) -> Self {
        match self.identity() {
            Some(_) => Self(self.0 + 1 + (random >> 10) as u64),
            None => self.begin(1, random),
        }
    }

    /// This log epoch, marked as an epoch that no cluster has assigned.
    pub const fn detached(self) -> Self {
        Self(self.0 | Self::DETACHED)
    }

    /// See [`Self::detached`].
    pub const fn is_detached(self) -> bool {
        self.0 & Self::DETACHED != 0
    }
}

/// The end of a log, together with the epoch of its last record. Ordered by epoch first: a longer log of an
/// older epoch is not newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct LogPoint {
    /// Epoch of the newest record below `lsn`.
    pub epoch: Epoch,
    /// End of the log: the position of the next record.
    pub lsn: Lsn,
}

impl LogPoint {
    /// Returns this position with the plain epoch number, as the metadata group uses it. The epoch's random
    /// identity is removed.
    pub const fn numbered(self) -> Self {
        Self { epoch: self.epoch.number(), lsn: self.lsn }
    }
}

impl fmt::Display for LogPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {} lsn {}", self.epoch, self.lsn)
    }
}

/// The rule that decides which records are committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitLimit {
    /// No record is committed, because another node may be the master.
    Nothing,
    /// A record is committed when this node has written it, and all other members of the in-sync set hold it.
    Written {
        /// The LSN up to which all other members have the log. It is the highest possible LSN when there are
        /// no other members.
        others: Lsn,
    },
    /// A record is committed when this node has synced it to disk, and all other members of the in-sync set
    /// hold it.
    Durable {
        /// The LSN up to which all other members have the log. It is the highest possible LSN when there are
        /// no other members.
        others: Lsn,
    },
}

impl Default for CommitLimit {
    fn default() -> Self {
        Self::Written { others: Lsn(u64::MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_points_are_ordered_by_epoch_first() {
        let long_and_old = LogPoint { epoch: Epoch(3), lsn: Lsn(900) };
        let short_and_new = LogPoint { epoch: Epoch(4), lsn: Lsn(100) };
        assert!(short_and_new > long_and_old);
        assert!(LogPoint { epoch: Epoch(4), lsn: Lsn(101) } > short_and_new);
    }

    #[test]
    fn distance_never_wraps() {
        assert_eq!(Lsn(5).since(Lsn(9)), 0);
        assert_eq!(Lsn(9).since(Lsn(5)), 4);
    }

    #[test]
    fn epochs_grow_when_the_starts_of_a_lone_node_use_up_the_identities() {
        let first = Epoch::ZERO.begin(1, u32::MAX).detached();
        let last = (0..100_000).fold(first, |epoch, _| {
            assert!(epoch.branch(u32::MAX) > epoch);
            epoch.branch(u32::MAX)
        });
        assert!(last.is_detached() && last.number() == Epoch(99));
    }
}
