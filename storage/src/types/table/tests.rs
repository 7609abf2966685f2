//! Tests of the hash table.

use super::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
struct Element(Box<(Vec<u8>, u32)>);

impl Element {
    fn new(key: Vec<u8>, value: u32) -> Self {
        Self(Box::new((key, value)))
    }

    fn value(&self) -> u32 {
        self.0.1
    }
}

impl Keyed for Element {
    fn key(&self) -> &[u8] {
        &self.0.0
    }

    fn prefetch(&self) {}
}

fn key(number: u32) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

fn put(table: &mut Table<Element>, number: u32, value: u32) -> Option<u32> {
    let key = key(number);
    if let Some(known) = table.find_mut(hash_of(&key), |element| KeyInElement.key(element) == key) {
        return Some(std::mem::replace(&mut known.0.1, value));
    }
    table.insert(&KeyInElement, hash_of(&key), Element::new(key, value));
    None
}

fn take(table: &mut Table<Element>, number: u32) -> Option<u32> {
    let key = key(number);
    table.remove(&KeyInElement, hash_of(&key), |element| element.key() == key).map(|element| element.value())
}

/// Checks directory and segments against each other.
fn check(table: &Table<Element>) {
    let Form::Many(many) = &table.0 else { return };
    assert_eq!(many.directory.len(), 1 << many.depth);
    assert_eq!(many.length, many.segments.iter().map(|segment| segment.elements.len()).sum::<usize>());
    let deepest = many.segments.iter().filter(|segment| segment.depth == many.depth).count();
    assert_eq!(many.deepest, deepest);
    let mut named = 0;
    for (index, segment) in many.segments.iter().enumerate() {
        let entries = many.entries(segment.depth, segment.start);
        named += entries.len();
        assert!(many.directory[entries].iter().all(|&named| named as usize == index));
        let own = |element: &Element| many.segment_index(scan_position(hash_of(element.key()))) == index;
        assert!(segment.elements.iter().all(own));
        assert!(segment.elements.len() <= SEGMENT_MAX);
    }
    assert_eq!(named, many.directory.len());
    let bytes: usize = many.segments.iter().map(|segment| segment.elements.memory_bytes()).sum();
    assert_eq!(many.bytes, bytes);
}

#[test]
fn a_table_behaves_like_a_map_while_it_grows_and_shrinks() {
    let (mut table, mut model) = (Table::default(), BTreeMap::new());
    let mut rng = fastrand::Rng::with_seed(3);
    let mut most_segments = 0;
    for round in 0..8u32 {
        // Even rounds mostly add, odd rounds mostly remove.
        for step in 0..if cfg!(miri) { 400 } else { 20_000 } {
            let number = rng.u32(..12_000);
            if rng.u32(..10) < if round % 2 == 0 { 2 } else { 9 } {
                assert_eq!(take(&mut table, number), model.remove(&number));
            } else {
                assert_eq!(put(&mut table, number, step), model.insert(number, step));
            }
        }
        check(&table);
        most_segments = most_segments.max(table.segments().count());
        assert_eq!((table.len(), table.iter().count()), (model.len(), model.len()));
        assert!(model.iter().all(|(&number, value)| {
            table.get(&KeyInElement, &key(number)).is_some_and(|element| element.value() == *value)
        }));
    }
    assert!(cfg!(miri) || most_segments > 30);
    for number in 0..12_000 {
        take(&mut table, number);
    }
    assert!(table.is_empty() && matches!(table.0, Form::One(_)), "what grew has shrunk again");
    assert!(table.memory_bytes() < 400, "{}", table.memory_bytes());
}

#[test]
fn a_scan_shows_everything_that_stays_while_the_table_grows_and_shrinks() {
    for shrinking in [false, true] {
        let mut table = Table::default();
        let start = if shrinking { 30_000 } else { 3_000 };
        for number in 0..start {
            put(&mut table, number, 0);
        }
        let (mut cursor, mut seen, mut step) = (0, BTreeSet::new(), start);
        let mut shown = 0;
        loop {
            cursor = table.scan(&KeyInElement, cursor, 10, |element| {
                seen.insert(element.key().to_vec());
                shown += 1;
            });
            if cursor == 0 {
                break;
            }
            for _ in 0..40 {
                if shrinking {
                    step = step.max(3_001) - 1;
                    take(&mut table, step);
                } else {
                    put(&mut table, step, 0);
                    step += 1;
                }
            }
        }
        check(&table);
        assert!(step > 10_000 || shrinking && step == 3_000, "the table grew or shrank during the scan");
        assert!((0..3_000).all(|number| seen.contains(&key(number))));
        assert_eq!(shown, seen.len(), "an element stays where a scan passes once");
    }
}

/// Counts how often keys are read.
struct Counting(std::cell::Cell<usize>);

impl KeySource<Element> for Counting {
    fn key<'k>(&'k self, element: &'k Element) -> &'k [u8] {
        self.0.set(self.0.get() + 1);
        element.key()
    }

    fn prefetch(&self, _: &Element) {}
}

#[test]
fn a_page_of_a_scan_examines_few_elements_whatever_the_tables_size() {
    for (size, left) in [(200, 200), (60_000, 60_000), (60_000, 600), (60_000, 200)] {
        let mut table = Table::default();
        for number in 0..size {
            put(&mut table, number, 0);
        }
        for number in left..size {
            take(&mut table, number);
        }
        // Elements with the same position are shown together, which may make a page longer.
        let positions: BTreeSet<u64> =
            table.iter().map(|element| scan_position(hash_of(element.key()))).collect();
        let ties = left as usize - positions.len();
        for count in [1, 10, 100] {
            let (mut cursor, mut shown, mut pages) = (0, 0, 0);
            loop {
                let (keys, mut of_page) = (Counting(0.into()), 0);
                cursor = table.scan(&keys, cursor, count, |_| of_page += 1);
                assert!(keys.0.get() <= 4 * SEGMENT_MAX, "{} for {count} of {left}", keys.0.get());
                assert!(of_page <= count + ties && (of_page >= count || cursor == 0), "{of_page}");
                (shown, pages) = (shown + of_page, pages + 1);
                if cursor == 0 {
                    break;
                }
            }
            assert_eq!((shown, pages <= left as usize / count + 1), (left as usize, true));
        }
    }
}

#[test]
fn elements_with_the_same_scan_position_are_shown_on_one_page() {
    /// Maps all elements to only three keys.
    struct Three;
    impl KeySource<Element> for Three {
        fn key<'k>(&'k self, element: &'k Element) -> &'k [u8] {
            [b"a", b"b", b"c"][element.value() as usize % 3]
        }

        fn prefetch(&self, _: &Element) {}
    }
    let mut table = Table::default();
    for number in 0..90 {
        let element = Element::new(key(number), number);
        table.insert(&Three, hash_of(Three.key(&element)), element);
    }
    for count in [1, 29, 31, 61, 100] {
        let (mut cursor, mut seen) = (0, Vec::new());
        loop {
            let mut page = Vec::new();
            cursor = table.scan(&Three, cursor, count, |element| page.push(element.value()));
            assert_eq!(page.len() % 30, 0);
            seen.extend(page);
            if cursor == 0 {
                break;
            }
        }
        seen.sort_unstable();
        assert!(seen.iter().copied().eq(0..90), "{count}");
    }
}

#[test]
fn random_elements_are_spread_over_all() {
    for removed in [0, 4_000] {
        let mut table = Table::default();
        for number in 0..5_000 {
            put(&mut table, number, number);
        }
        for number in 0..removed {
            take(&mut table, number);
        }
        let mut rng = fastrand::Rng::with_seed(5);
        let mut hits = vec![0u32; 5_000];
        let draws = 20 * table.len();
        for _ in 0..draws {
            hits[table.random(&mut rng).unwrap().value() as usize] += 1;
        }
        let hits = &hits[removed as usize..];
        // Chi squared over as many degrees of freedom as there are elements: the mean is 1, its deviation
        // sqrt(2/n).
        let surprise = hits.iter().map(|&hits| (f64::from(hits) - 20.0).powi(2) / 20.0).sum::<f64>();
        let surprise = surprise / hits.len() as f64;
        assert!((surprise - 1.0).abs() < 5.0 * (2.0 / hits.len() as f64).sqrt(), "{surprise}");
    }
}

#[test]
fn removing_and_adding_in_turn_does_not_make_the_table_larger() {
    let mut table = Table::default();
    for number in 0..200 {
        put(&mut table, number, 0);
    }
    for number in 200..20_000 {
        take(&mut table, number - 200);
        put(&mut table, number, 0);
    }
    assert!(matches!(table.0, Form::One(_)), "200 elements are one segment");
    assert_eq!(SegmentTable::<u64>::with_capacity(SEGMENT_MAX).memory_bytes(), 2048);
    assert!(
        SegmentTable::<u64>::with_capacity(SEGMENT_MAX + 1).memory_bytes() > 2048,
        "a full segment is full"
    );
    assert!(table.memory_bytes() <= 2048, "{}", table.memory_bytes());
}
