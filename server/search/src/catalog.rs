//! The schemas of all indexes, and which of them cover a key.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::schema::Schema;

/// The schemas of all indexes, in the order in which the indexes were defined. The position of a schema is
/// the *rank* of its index.
#[derive(Default)]
pub(crate) struct Catalog {
    pub schemas: Vec<Arc<Schema>>,
    /// The distinct prefixes of all schemas, sorted.
    prefixes: Vec<Prefix>,
}

struct Prefix {
    text: Box<[u8]>,
    /// The ranks of the indexes that have this prefix.
    ranks: Vec<usize>,
    /// The position of the longest other prefix with which this prefix begins.
    parent: Option<usize>,
}

impl Catalog {
    pub fn new(schemas: Vec<Arc<Schema>>) -> Self {
        let mut ranks_of = BTreeMap::<&[u8], Vec<usize>>::new();
        for (rank, schema) in schemas.iter().enumerate() {
            schema.prefixes.iter().for_each(|text| ranks_of.entry(text.as_bytes()).or_default().push(rank));
        }
        let mut prefixes = Vec::new();
        for (text, ranks) in ranks_of {
            let parent = longest_prefix(&prefixes, text);
            prefixes.push(Prefix { text: text.into(), ranks, parent });
        }
        Self { schemas, prefixes }
    }

    /// The ranks of the indexes that cover a key, in ascending order. Other indexes add almost nothing to the
    /// time that this takes.
    pub fn covering(&self, key: &[u8]) -> SmallVec<usize, 4> {
        let mut ranks = SmallVec::new();
        let mut next = longest_prefix(&self.prefixes, key);
        while let Some(position) = next {
            ranks.extend(&self.prefixes[position].ranks);
            next = self.prefixes[position].parent;
        }
        ranks.sort_unstable();
        ranks.dedup();
        ranks
    }
}

/// The position of the longest of these sorted prefixes with which `key` begins.
fn longest_prefix(prefixes: &[Prefix], key: &[u8]) -> Option<usize> {
    // Everything that sorts between a prefix of the key and the key itself begins with that prefix, too.
    let mut position = prefixes.partition_point(|prefix| *prefix.text <= *key).checked_sub(1)?;
    while !key.starts_with(&prefixes[position].text) {
        position = prefixes[position].parent?;
    }
    Some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalog_finds_exactly_the_indexes_that_cover_a_key() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut text = || String::from_iter((0..rng.usize(..5)).map(|_| rng.char('a'..='c')));
        for _ in 0..200 {
            let schemas = (0..5).map(|_| {
                let words = ["PREFIX", "2", &text(), &text(), "SCHEMA", "field", "TAG"];
                Arc::new(Schema::parse("index", &words.map(str::as_bytes)).unwrap())
            });
            let catalog = Catalog::new(schemas.collect());
            for key in (0..20).map(|_| text()) {
                let expected = (0..5).filter(|rank| catalog.schemas[*rank].covers(key.as_bytes()));
                assert_eq!(catalog.covering(key.as_bytes()).to_vec(), Vec::from_iter(expected), "{key}");
            }
        }
    }
}
