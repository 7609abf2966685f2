//! A list that nearly always has one item, which is then stored without heap memory.

use std::fmt::{Debug, Formatter};
use std::ops::Deref;

/// A list of any length. It is used instead of `SmallVec` because mutations, which borrow from requests and
/// records, need a type that is covariant in its lifetime.
#[derive(Clone)]
pub struct SmallList<T>(Items<T>);

#[derive(Clone)]
enum Items<T> {
    One([T; 1]),
    Many(Vec<T>),
}

impl<T> SmallList<T> {
    /// A list of one item.
    pub fn one(item: T) -> Self {
        Self(Items::One([item]))
    }

    /// A list of these items.
    pub fn of(items: Vec<T>) -> Self {
        Self(Items::Many(items))
    }

    /// Appends an item.
    pub fn push(&mut self, item: T) {
        let kept = std::mem::replace(&mut self.0, Items::Many(Vec::new()));
        self.0 = match kept {
            Items::Many(items) if items.is_empty() => Items::One([item]),
            Items::Many(mut items) => {
                items.push(item);
                Items::Many(items)
            }
            Items::One([first]) => Items::Many(vec![first, item]),
        };
    }
}

impl<T> Default for SmallList<T> {
    fn default() -> Self {
        Self(Items::Many(Vec::new()))
    }
}

impl<T> Deref for SmallList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match &self.0 {
            Items::One(one) => one,
            Items::Many(items) => items,
        }
    }
}

impl<T> FromIterator<T> for SmallList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut items = items.into_iter();
        match (items.next(), items.next()) {
            (Some(only), None) => Self::one(only),
            (first, second) => Self::of(first.into_iter().chain(second).chain(items).collect()),
        }
    }
}

impl<T> IntoIterator for SmallList<T> {
    type Item = T;
    type IntoIter = std::iter::Chain<std::option::IntoIter<T>, std::vec::IntoIter<T>>;

    fn into_iter(self) -> Self::IntoIter {
        let (one, items) = match self.0 {
            Items::One([one]) => (Some(one), Vec::new()),
            Items::Many(items) => (None, items),
        };
        one.into_iter().chain(items)
    }
}

impl<'f, T> IntoIterator for &'f SmallList<T> {
    type Item = &'f T;
    type IntoIter = std::slice::Iter<'f, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T: PartialEq> PartialEq for SmallList<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: Debug> Debug for SmallList<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_list_behaves_like_a_vector() {
        for count in 0..5 {
            let model: Vec<usize> = (0..count).collect();
            let mut pushed = SmallList::default();
            model.iter().for_each(|&item| pushed.push(item));
            let collected: SmallList<usize> = (0..count).collect();
            assert_eq!((&*pushed, &*collected, &*SmallList::of(model.clone())), (&*model, &*model, &*model));
            assert!(pushed == collected && pushed == SmallList::of(model.clone()));
            assert!(pushed.into_iter().eq(model));
            assert_eq!(matches!(collected.0, Items::One(_)), count == 1, "only one item is stored inline");
        }
    }
}
