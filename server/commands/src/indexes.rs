//! Converts positions in a list or sorted set, which Redis's commands count from either end.

use std::ops::Range;

/// Converts `index`, which counts from the tail when it is negative, to an index from the head of a list of
/// `length` elements. `None` when it is outside the list.
pub fn index_from_head(index: i64, length: usize) -> Option<usize> {
    let index = if index < 0 { index.checked_add_unsigned(length as u64)? } else { index };
    usize::try_from(index).ok().filter(|&index| index < length)
}

/// The range of indexes from `start` to `stop`, both included as in Redis, in a sequence of `length`
/// elements.
pub fn range_from_head(start: i64, stop: i64, length: usize) -> Range<usize> {
    let from_head = |index: i64| {
        if index < 0 { index.saturating_add_unsigned(length as u64) } else { index }
    };
    let start = from_head(start).max(0);
    let stop = from_head(stop);
    if start > stop || start >= length as i64 {
        return 0..0;
    }
    start as usize..(stop as usize).min(length - 1) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_count_from_either_end_and_stay_inside() {
        assert_eq!(range_from_head(0, -1, 5), 0..5);
        assert_eq!(range_from_head(-100, 100, 5), 0..5);
        assert_eq!(range_from_head(1, 1, 5), 1..2);
        assert_eq!(range_from_head(-2, -1, 5), 3..5);
        assert_eq!(range_from_head(3, 2, 5), 0..0);
        assert_eq!(range_from_head(5, 9, 5), 0..0);
        assert_eq!(range_from_head(0, -9, 5), 0..0);
        assert_eq!(range_from_head(i64::MIN, i64::MAX, 5), 0..5);
        assert_eq!(range_from_head(0, -1, 0), 0..0);
        assert_eq!(index_from_head(-5, 5), Some(0));
        assert_eq!(index_from_head(-6, 5), None);
        assert_eq!(index_from_head(5, 5), None);
        assert_eq!(index_from_head(i64::MIN, 5), None);
    }
}
