//! Classifies a position at which no valid record begins: either the log's end after a crash, or damage.
//!
//! | row | the first place in a segment at which no valid record begins | decision |
//! |---|---|---|
//! | A | The next segment begins at this LSN. | Continue in the next segment. |
//! | B | Zeros or old bytes are in the newest segment, at or above the durable watermark. | The log ends here, and the rest is removed. |
//! | C | The place is in an earlier segment, at or above the durable watermark. | A power cut lost the records. The log ends here, and later segments are quarantined. |
//! | D | The place is below the durable watermark, and rows A, E and I do not apply. | This is damage. Reject the log, and report file, offset and slot. |
//! | E | The place is at the end of a sealed segment and below the durable watermark, and the next segment begins later. | A segment is missing. Reject the log. |
//! | F | As B, C or G, but a group of records lacks its last record. | The log ends before the group. If the group began below the durable watermark, row D applies. |
//! | G | As B, and a newer segment was never finished, because of a crash while it was being created. | The log ends here, and the unfinished segment is quarantined. |
//! | H | The record is valid, but of a kind that this version does not know. | A newer version wrote the record. The scan itself rejects the log. |
//! | I | The place is at the end of a sealed segment and there is no next segment, although a segment is sealed only when the next one exists. | A segment is missing. Reject the log. |
//! | J | The place is anywhere except as in row A, but slot snapshots contain everything up to a later place at which the log can continue. | Nothing is lost. The log begins at the later place, and everything before it is quarantined. |
//!
//! The durable watermark is the highest of the watermarks in all segments. If the machine has not rebooted
//! since the watermark was written, all later writes can be read too, whether or not they were synced. The
//! end of the last valid record then serves as the watermark, so a bad record that is followed by valid ones
//! is damage. After a reboot, the disk can contain a later page but lack an earlier one. In that case, the
//! valid records after the log's end are quarantined before they are removed (rows B, C and F). Row J takes
//! precedence over all other rows except A and H. It applies only at startup, and only if all slot snapshots
//! can be read.

/// What follows a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Next {
    /// The next segment begins exactly where the records of the current segment end.
    Here,
    /// The next segment does not begin where the records of the current segment end.
    Elsewhere,
    /// The next segment's creation was interrupted by a crash ([`super::is_half_made`]).
    HalfMade,
    /// No other segment.
    Nothing,
}

/// Whether a group of records is unfinished at the examined position because its last record was not found,
/// and where that group began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OpenGroup {
    /// No group is unfinished.
    None,
    /// The unfinished group began at or above the durable watermark.
    AboveWatermark,
    /// The unfinished group began below the durable watermark.
    BelowWatermark,
}

/// What is known about the first place in a segment at which no valid record begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The segment's seal says that its records end here.
    pub(super) is_sealed_end: bool,
    pub(super) next: Next,
    /// The place is below the durable watermark.
    pub(super) is_below_watermark: bool,
    pub(super) group: OpenGroup,
    /// Slot snapshots contain all data from this position up to a later position at which the log can resume.
    pub(super) is_covered: bool,
}

/// A row of the table above.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Row {
    A,
    B,
    C,
    D,
    E,
    F,
    G,
    I,
    J,
}

impl Row {
    const ALL: [Self; 9] = [Self::A, Self::B, Self::C, Self::D, Self::E, Self::F, Self::G, Self::I, Self::J];

    /// Whether the row describes this place. Exactly one row does.
    fn describes(self, place: &Place) -> bool {
        let Place { is_sealed_end, next, is_below_watermark, group, is_covered } = *place;
        let is_needed = next != Next::Here && !is_covered;
        let is_segment_missing =
            is_sealed_end && (next == Next::Nothing || next == Next::Elsewhere && is_below_watermark);
        let ends_log = is_needed && !is_below_watermark && !is_segment_missing;
        let ends_whole = ends_log && group == OpenGroup::None;
        match self {
            Self::A => next == Next::Here,
            Self::B => ends_whole && next == Next::Nothing,
            Self::C => ends_whole && next == Next::Elsewhere,
            Self::D => {
                is_needed && is_below_watermark && !is_segment_missing
                    || ends_log && group == OpenGroup::BelowWatermark
            }
            Self::E => is_needed && is_segment_missing && next == Next::Elsewhere,
            Self::F => ends_log && group == OpenGroup::AboveWatermark,
            Self::G => ends_whole && next == Next::HalfMade,
            Self::I => is_needed && is_segment_missing && next == Next::Nothing,
            Self::J => next != Next::Here && is_covered,
        }
    }
}

impl Place {
    /// The row that describes this place.
    pub(super) fn row(&self) -> Row {
        let row = Row::ALL.into_iter().find(|row| row.describes(self));
        row.expect("the table has a row for every place")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_places() -> Vec<Place> {
        let mut places = Vec::new();
        for next in [Next::Here, Next::Elsewhere, Next::HalfMade, Next::Nothing] {
            for group in [OpenGroup::None, OpenGroup::AboveWatermark, OpenGroup::BelowWatermark] {
                for bits in 0..8 {
                    let [is_sealed_end, is_below_watermark, is_covered] =
                        [1, 2, 4].map(|bit| bits & bit != 0);
                    places.push(Place { is_sealed_end, next, is_below_watermark, group, is_covered });
                }
            }
        }
        places
    }

    #[test]
    fn exactly_one_row_describes_each_place() {
        let places = all_places();
        assert_eq!(places.len(), 96);
        for place in &places {
            let rows: Vec<Row> = Row::ALL.into_iter().filter(|row| row.describes(place)).collect();
            assert_eq!(rows.len(), 1, "{place:?}: {rows:?}");
        }
        for row in Row::ALL {
            assert!(places.iter().any(|place| place.row() == row), "no place is in row {row:?}");
        }
    }

    #[test]
    fn nothing_below_the_durable_watermark_is_taken_for_a_torn_tail() {
        for place in all_places().iter().filter(|place| place.is_below_watermark) {
            assert!(matches!(place.row(), Row::A | Row::D | Row::E | Row::I | Row::J), "{place:?}");
        }
    }
}
