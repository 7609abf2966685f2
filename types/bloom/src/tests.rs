//! Tests of the filter's error rate, limits and formats.

use std::num::NonZeroU16;

use holdfast_extension::{ExtensionType, Invalid};

use crate::format::{Additions, Header, Operation};
use crate::sizing::LAYERS_MAX;
use crate::{Answer, BYTES_MAX, ERROR_RATE_MIN, Filter, Plan, Settings, Shape, TooLarge};

fn settings(error_rate: f64, expansion: u16) -> Settings {
    Settings { error_rate, expansion: NonZeroU16::new(expansion) }
}

/// Applies a plan, and checks that the memory grows as planned.
fn apply(filter: &mut Filter, plan: Plan) -> Vec<Answer> {
    let before = if filter.item_count() == 0 { 0 } else { filter.memory_bytes() };
    plan.operation.inspect(|operation| filter.apply(operation).unwrap());
    assert_eq!(filter.memory_bytes(), before + plan.growth_bytes);
    plan.answers
}

fn created(settings: Settings, capacity: u64) -> Filter {
    let mut filter = Filter::default();
    apply(&mut filter, Plan::create(settings, capacity, &[]).unwrap());
    filter
}

fn add(filter: &mut Filter, element: &[u8]) -> Answer {
    let plan = Plan::add(filter, &[element]);
    apply(filter, plan)[0]
}

/// Fills a filter until it has this many layers and the last is full, which is when its error rate is
/// highest. Returns the measured rate of false positives.
fn measured_rate(settings: Settings, capacity: u64, layers: usize, lookups: u64) -> f64 {
    let mut filter = created(settings, capacity);
    let mut added = 0u64;
    while filter.layers().len() < layers || filter.elements() < filter.capacity() {
        add(&mut filter, format!("job:{added}").as_bytes());
        added += 1;
    }
    assert!((0..added).all(|number| filter.contains(format!("job:{number}").as_bytes())));
    (0..lookups).filter(|number| filter.contains(&number.to_le_bytes())).count() as f64 / lookups as f64
}

#[test]
fn a_full_filter_forgets_nothing_and_stays_within_its_error_rate() {
    // The error rate, the expansion, the capacity and the number of layers.
    let cases = [
        (0.99, 0, 1000, 1),
        (0.25, 0, 10_000, 1),
        (0.25, 2, 100, 8),
        (0.1, 0, 10_000, 1),
        (0.1, 1, 100, 100),
        (0.01, 0, 20_000, 1),
        (0.01, 2, 100, 9),
        (0.01, 2, 1, 12),
        (0.001, 0, 20_000, 1),
        (0.001, 4, 1000, 3),
        (0.0001, 2, 100, 3),
    ];
    for (error_rate, expansion, capacity, layers) in cases {
        let lookups = ((100.0 / error_rate) as u64).max(20_000);
        let rate = measured_rate(settings(error_rate, expansion), capacity, layers, lookups);
        println!("requested {error_rate}, measured {rate}: capacity {capacity}, {layers} layers");
        // A far lower rate would mean that memory is wasted.
        assert!(rate <= error_rate && (capacity < 100 || rate > error_rate / 8.0), "{rate} for {error_rate}");
    }
}

#[test]
fn the_error_rates_of_all_possible_layers_add_up_to_less_than_the_requested_rate() {
    let settings = settings(ERROR_RATE_MIN, 1);
    let rate_when_full = |index| {
        let Shape { capacity, slices, slice_bytes } = settings.shape_of_layer(index, 1000).unwrap();
        let fill = 1.0 - (1.0 - 1.0 / (8.0 * f64::from(slice_bytes))).powf(capacity.into());
        fill.powi(slices.into())
    };
    assert!((0..LAYERS_MAX).map(rate_when_full).sum::<f64>() < ERROR_RATE_MIN);
}

#[test]
fn a_filter_stops_growing_at_its_limits_and_keeps_its_elements() {
    assert_eq!(Plan::create(settings(0.01, 2), 1 << 30, &[]).err(), Some(TooLarge));
    // Each of the two layers is within the limit of bytes, but not both together.
    let mut filter = Filter::default();
    let shapes = vec![Shape { capacity: 1, slices: 1, slice_bytes: BYTES_MAX as u32 - 1 }];
    filter
        .apply(&Operation::Create(settings(0.01, 2), Additions { shapes, hashes: &[] }).to_bytes())
        .unwrap();
    assert_eq!(
        [b"a", b"b", b"a"].map(|it| add(&mut filter, it)),
        [Answer::Added, Answer::AtLimit, Answer::Present]
    );

    let mut filter = created(settings(1e-9, 1), 1);
    let elements = Vec::from_iter((0..=LAYERS_MAX).map(usize::to_le_bytes));
    let plan = Plan::add(&filter, &Vec::from_iter(elements.iter().map(|element| &element[..])));
    assert_eq!(apply(&mut filter, plan)[LAYERS_MAX - 1..], [Answer::Added, Answer::AtLimit]);
    assert!(elements[..LAYERS_MAX].iter().all(|element| filter.contains(element)));
}

#[test]
fn an_operation_or_a_header_that_breaks_a_rule_is_refused() {
    let shape = Shape { capacity: 1, slices: 1, slice_bytes: 1 };
    let header = |settings, elements, shapes: &[Shape]| {
        Header { settings, elements, shapes: shapes.into() }.to_bytes()
    };
    let scaling = settings(0.1, 2);
    for invalid in [
        header(scaling, 0, &[]),
        header(scaling, 2, &[shape]),
        header(scaling, 0, &[shape; LAYERS_MAX + 1]),
        header(scaling, 0, &[Shape { slices: 0, ..shape }]),
        header(scaling, 0, &[Shape { capacity: 0, ..shape }]),
        header(scaling, 0, &[shape, Shape { slice_bytes: BYTES_MAX as u32, ..shape }]),
        header(settings(0.1, 0), 0, &[shape; 2]),
        header(settings(f64::NAN, 2), 0, &[shape]),
        header(settings(0.1, u16::MAX), 0, &[shape]),
    ] {
        assert_eq!(Filter::default().push_item(&invalid), Err(Invalid), "{invalid:?}");
    }

    let adding = |hashes| Operation::Add(Additions { shapes: Vec::new(), hashes }).to_bytes();
    let huge = header(scaling, 0, &[Shape { slice_bytes: BYTES_MAX as u32, ..shape }]);
    let mut loading = Filter::default();
    loading.push_item(&huge).unwrap();
    assert!(loading.memory_bytes() < 1000, "a header alone must not take the memory that it announces");
    assert_eq!(loading.apply(&adding(&[[0; 16]])), Err(Invalid));
    assert_eq!(loading.push_item(&[0; 100]), Err(Invalid));
    assert_eq!(loading.push_item(&[0; 2 * 4080]), Err(Invalid));
    let mut complete = created(scaling, 1);
    assert_eq!(complete.apply(&adding(&[[0; 16], [1; 16]])), Err(Invalid));
    assert_eq!(complete.apply(&Operation::LoadHeader(&huge).to_bytes()), Err(Invalid));
    assert_eq!(complete.apply(&Plan::create(scaling, 1, &[]).unwrap().operation.unwrap()), Err(Invalid));
    assert_eq!(complete.push_item(&[0]), Err(Invalid));
}

fn bytes(digits: &str) -> Vec<u8> {
    let digits = digits.replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn operations_and_items_have_the_bytes_of_version_1_1() {
    // The elements are "a" and "b". The second one gets a new layer.
    let create = bytes("00 000000000000d03f 0200 0100 01000000 02 01000000 1f4e961eb632c6e63468f15a70af6fa9");
    let add = bytes("01 0100 02000000 03 02000000 3f84d8441c0b5a57d47fc91ae312224b");
    let mut header = b"holdfast-bloom-1".to_vec();
    header.extend(bytes(
        "000000000000d03f 0200 0200000000000000 0200 01000000 02 01000000 02000000 03 02000000",
    ));
    let block = bytes("2040000800020800");
    let loads = [[&[2], &header[..]].concat(), [&[3], &block[..]].concat()];
    for operations in [[create, add], loads] {
        let mut filter = Filter::default();
        for operation in operations {
            assert_eq!(Operation::read(&operation).unwrap().to_bytes(), operation);
            filter.apply(&operation).unwrap();
        }
        assert_eq!(
            Vec::from_iter((0..filter.item_count()).map(|index| filter.item(index))),
            [&header[..], &block]
        );
        assert!(filter.contains(b"a") && filter.contains(b"b"));
    }
    assert_eq!(created(settings(0.01, 2), 10_000).item(1).len(), 4080);
}
