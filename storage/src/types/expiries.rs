//! Expiry indexes, whose entries are `(expiry, hash of the name)`, soonest first. Such indexes exist for
//! keys, and for the fields of a large hash.

use super::rank_tree::RankTree;

/// Updates the expiry index when the expiry time of a key or field changes from `before` to `after`. `None`
/// means that the key or field does not expire.
pub(crate) fn move_expiry(
    index: &mut RankTree<(u64, u64)>,
    hash: u64,
    before: Option<u64>,
    after: Option<u64>,
) {
    if let Some(at_ms) = before {
        let gone = index.remove_last_where(|known| *known <= (at_ms, hash));
        assert_eq!(gone, (at_ms, hash), "every expiry is in the index");
    }
    if let Some(at_ms) = after {
        index.insert((at_ms, hash), |known| *known < (at_ms, hash));
    }
}
