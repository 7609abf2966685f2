//! Keeps the best matches of a search for its next attempt.
//!
//! Ranking all matches can take a second, and some results change more often than that. For example, a
//! semantic cache renews the expiry time of each hit. A document that has not changed keeps its place among
//! the other unchanged documents. So the next attempt ranks only the earlier best and the changed documents.

use roaring::RoaringBitmap;

use crate::document::Document;

/// The most runners-up that are kept to replace results which change.
const SPARE_MAX: usize = 64;
/// The first attempt keeps one runner-up for this many matches. Most searches need no second attempt, and
/// they must not become slower.
const MATCHES_PER_SPARE: u64 = if cfg!(test) { 16 } else { 1024 };

/// Every match that is in neither of the two sets ranks behind all of `leaders`.
pub(crate) struct Shortlist {
    /// The best documents of the previous ranking that have not changed since.
    leaders: RoaringBitmap,
    /// The documents that may have changed since the previous ranking.
    changed: RoaringBitmap,
}

impl Shortlist {
    /// Forgets the ranks of documents that may have changed.
    pub fn without(self, changed: &RoaringBitmap) -> Self {
        Self { leaders: self.leaders - changed, changed: self.changed | changed }
    }

    /// Returns the `count` best of `matches`, the best first, and updates the shortlist in `kept`. `rank`
    /// returns the given number of best documents of a set.
    pub fn best<'d, E>(
        kept: &mut Option<Self>,
        matches: &RoaringBitmap,
        count: usize,
        mut rank: impl FnMut(&RoaringBitmap, usize) -> Result<Vec<&'d Document>, E>,
    ) -> Result<Vec<&'d Document>, E> {
        let mut best = Vec::new();
        let mut spare = SPARE_MAX.min((matches.len() / MATCHES_PER_SPARE) as usize);
        if let Some(Self { leaders, changed }) = kept {
            spare = SPARE_MAX;
            let leaders = &*leaders & matches;
            best = rank(&((&*changed & matches) | &leaders), count.saturating_add(spare))?;
            let is_leader = |document: &&Document| leaders.contains(document.number);
            // Behind the last leader, documents that were not ranked now could come in between.
            if best.iter().copied().filter(is_leader).count() as u64 == leaders.len() {
                best.truncate(best.iter().rposition(is_leader).map_or(0, |last| last + 1));
            }
        }
        if best.len() < count {
            best = rank(matches, count.saturating_add(spare))?;
        }
        let leaders = best.iter().map(|document| document.number).collect();
        *kept = Some(Self { leaders, changed: RoaringBitmap::new() });
        best.truncate(count);
        Ok(best)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_json::{Json, Text};
    use holdfast_storage::types::ValueRef;

    use super::*;
    use crate::schema::Schema;

    #[test]
    fn a_later_attempt_finds_the_same_best_documents_and_seldom_ranks_all() {
        const MATCHES: u32 = 200;
        let schema =
            Schema::parse("index", &["ON", "JSON", "SCHEMA", "$.n", "TAG"].map(str::as_bytes)).unwrap();
        let json = Json::of(&Text::parse(b"{}").unwrap());
        let documents = Vec::from_iter((0..MATCHES).map(|number| {
            let mut document = Document::read(&schema, b"key", ValueRef::Json(&json), None).unwrap().unwrap();
            document.number = number;
            document
        }));
        let mut rng = fastrand::Rng::with_seed(1);
        for round in 0..300 {
            let mut distances = Vec::from_iter((0..MATCHES).map(|_| rng.u8(..)));
            let (mut matches, mut kept) = (RoaringBitmap::from_iter(0..MATCHES), None);
            let (count, is_only_touched) = (rng.usize(1..20), round % 2 == 0);
            for attempt in 0..3 {
                let sorted = |numbers: &RoaringBitmap, count| {
                    let mut all = Vec::from_iter(numbers);
                    all.sort_by_key(|number| distances[*number as usize]);
                    Vec::from_iter(all.into_iter().take(count))
                };
                let best = Shortlist::best(&mut kept, &matches, count, |numbers, count| {
                    assert!(attempt == 0 || !is_only_touched || numbers.len() < 100, "{round}");
                    Ok::<_, ()>(sorted(numbers, count).iter().map(|it| &documents[*it as usize]).collect())
                });
                let best = Vec::from_iter(best.unwrap().iter().map(|document| document.number));
                assert_eq!(best, sorted(&matches, count), "{round}");
                let mut changed = RoaringBitmap::from_iter(best);
                if !is_only_touched {
                    changed.extend((0..rng.u8(..)).map(|_| rng.u32(..MATCHES)));
                    for number in &changed {
                        distances[number as usize] = rng.u8(..);
                        _ = if rng.bool() { matches.insert(number) } else { matches.remove(number) };
                    }
                }
                // The index does not report the documents that were deleted.
                kept = kept.map(|shortlist| shortlist.without(&(changed & &matches)));
            }
        }
    }
}
