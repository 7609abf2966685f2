//! Defragmentation of the indexes: a pass moves their documents and postings to newly allocated memory.

use holdfast_storage::types::relocation::{Progress, Relocation};

use crate::indexes::Indexes;

impl Indexes {
    /// Runs one short step of a pass through all indexes. The step holds the lock of the indexes.
    pub fn defragment(&self, relocation: &mut Relocation) -> Progress {
        let entries = &mut self.state.write().entries;
        relocation.step(|it| it.values(entries, |relocation, entry| entry.index.relocate(relocation)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_test_support::allocations::{Recording, record};
    use roaring::RoaringBitmap;

    use super::*;
    use crate::index::Index;
    use crate::schema::Schema;
    use crate::tests::document;

    #[global_allocator]
    static ALLOCATOR: Recording = Recording;

    const SCHEMA: &str = "ON JSON SCHEMA $.t AS t TAG SORTABLE $.m AS m TAG INDEXMISSING $.n AS n NUMERIC \
                          $.x AS x TEXT $.g AS g GEO $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

    fn schema() -> Schema {
        Schema::parse("index", &Vec::from_iter(SCHEMA.split(' ').map(str::as_bytes))).unwrap()
    }

    /// An index that has every kind of value, and terms that are in one, in several and in all documents.
    fn index_of(schema: &Schema, count: usize) -> Index {
        let mut index = Index::default();
        for number in 0..count {
            let text = format!(
                r#"{{"t":["{number:t>40}","all"],"n":[{number},1],"g":["0,1","1,0"],"v":[1,2],
                    "x":"running {} w{number:0>200}ing"}}"#,
                number / 3
            );
            let key = number.to_string();
            index.put(schema, key.as_bytes(), Some(document(schema, &key, &text)));
        }
        index
    }

    #[test]
    fn the_blocks_of_an_index_are_moved_in_short_steps() {
        let (schema, mut relocation) = (schema(), Relocation::default());
        // Whatever the first document leaves in global variables does not belong to an index.
        drop(index_of(&schema, 1));
        for count in [10, 3000] {
            let make = || index_of(&schema, count);
            let (mut index, moves) = record(make, |index| relocation.step(|it| index.relocate(it)).is_ok());
            // A B-tree that needs more than one step keeps a few of its nodes.
            assert!(moves.unmoved.len() <= if count > 10 { moves.blocks / 100 } else { 0 }, "{moves:?}");
            assert!(moves.step_bytes_max < 512 << 10, "{}", moves.step_bytes_max);
            let expected = make();
            assert_eq!(index.memory_bytes(), expected.memory_bytes());
            for key in (0..count).map(|number| number.to_string().into_bytes()) {
                let document = index.get(&key).unwrap();
                assert!(document.values == expected.get(&key).unwrap().values && *document.key == key);
                assert_eq!(Arc::strong_count(&document.key), 2, "the key is in memory only once");
                index.put(&schema, &key, None);
            }
            // Removing a document has found all its postings.
            assert_eq!((index.memory_bytes(), index.terms_and_entries()), (0, (0, 0)));
        }
    }

    #[test]
    fn a_running_search_still_learns_that_its_documents_are_replaced() {
        let (schema, mut relocation) = (schema(), Relocation::default());
        let mut index = index_of(&schema, 3);
        let shared = index.table.share(&RoaringBitmap::from([0, 1]), 2);
        for (number, document) in shared.documents(0..2) {
            while relocation.step(|it| index.relocate(it)).is_err() {}
            assert!(!document.is_replaced());
            index.put(&schema, number.to_string().as_bytes(), None);
            assert!(document.is_replaced());
        }
    }
}
