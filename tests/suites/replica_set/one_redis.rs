//! To its clients a replica set is one plain Redis.

use holdfast_tests::replica_set::ReplicaSet;

use crate::SUITE;

#[test]
fn commands_may_name_keys_of_any_slots() {
    let set = ReplicaSet::formed(SUITE, "any_slots", &[]);
    assert!(set.ask(0, &["MSET", "a", "1", "b", "2"]).is_ok());
}
