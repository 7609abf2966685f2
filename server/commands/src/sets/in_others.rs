//! Finds the members of a set that are also in other sets, for SDIFF and ZDIFF.

use foldhash::{HashSet, HashSetExt};
use holdfast_storage::mutation::Bin;
use holdfast_storage::types::Set;

use crate::results::Share;

/// The members of a set or a sorted set.
pub trait Members<'s> {
    /// Number of members.
    fn count(&self) -> usize;
    /// Whether `member` is in the set.
    fn has(&self, member: &[u8]) -> bool;
    /// Iterates over all members.
    fn all(&self) -> Box<dyn Iterator<Item = Bin<'s>> + 's>;
}

impl<'s> Members<'s> for &'s Set {
    fn count(&self) -> usize {
        self.len()
    }

    fn has(&self, member: &[u8]) -> bool {
        self.contains(member)
    }

    fn all(&self) -> Box<dyn Iterator<Item = Bin<'s>> + 's> {
        let &set = self;
        set.iter()
    }
}

/// The members of `first` that at least one of the `others` has, too. Each other set is compared with `first`
/// by looking up the members of the smaller one in the larger one. So the time depends on the size of the
/// other sets, not on their number: clients subtract hundreds of small sets from a large one.
/// Only the members of `share` are found.
pub(crate) fn in_others<'s, M: Members<'s>>(first: &M, others: &[M], share: Share) -> HashSet<Bin<'s>> {
    let mut found = HashSet::new();
    for other in others {
        let (smaller, larger) = if other.count() < first.count() { (other, first) } else { (first, other) };
        found.extend(smaller.all().filter(|member| share.has(member) && larger.has(member)));
    }
    found
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A test set that counts its lookups.
    struct Counted(Vec<Vec<u8>>, Cell<usize>);

    impl Counted {
        fn of(numbers: impl Iterator<Item = u32>) -> Self {
            Self(numbers.map(|number| number.to_string().into_bytes()).collect(), Cell::new(0))
        }
    }

    impl Members<'static> for Counted {
        fn count(&self) -> usize {
            self.0.len()
        }

        fn has(&self, member: &[u8]) -> bool {
            self.1.set(self.1.get() + 1);
            self.0.iter().any(|known| known == member)
        }

        fn all(&self) -> Box<dyn Iterator<Item = Bin<'static>> + 'static> {
            Box::new(self.0.clone().into_iter().map(Bin::from))
        }
    }

    #[test]
    fn very_many_small_sets_need_as_many_lookups_as_they_have_members() {
        let first = Counted::of(0..1000);
        let others: Vec<Counted> = (0..500).map(|number| Counted::of(number * 4..number * 4 + 1)).collect();
        let found =
            |others: &[Counted]| Share::each_of(4).flat_map(|share| in_others(&first, others, share)).count();
        assert_eq!(found(&others), 250);
        let lookups = first.1.get() + others.iter().map(|other| other.1.get()).sum::<usize>();
        assert_eq!(lookups, 500);

        let large = [Counted::of(990..5000)];
        assert_eq!(found(&large), 10);
        assert_eq!((first.1.get(), large[0].1.get()), (500, 1000));
    }
}
