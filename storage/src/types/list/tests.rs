//! Tests of lists.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use super::nodes::NODES_PASSED;
use super::*;
use crate::platform::files::faults;
use crate::types::cold::testing::{ON, cool};
use crate::types::cold::{self, Cooling};

/// Checks the invariants of the nodes.
fn check(list: &List) {
    let Kind::Large(nodes) = list.0.view() else { return };
    let Nodes { nodes, length, bytes, cold_bytes, tail, .. } = nodes.header();
    assert!(nodes.len() > 1, "a single node is a small list");
    assert!(nodes[0].place().is_none());
    tail.check(nodes.back().unwrap().packed());
    let sum = |of: fn(&Node) -> usize| nodes.iter().map(of).sum::<usize>();
    assert_eq!([*length, *bytes, *cold_bytes], [sum(Node::count), sum(Node::bytes), sum(Node::cold_bytes)]);
    assert!(nodes.iter().all(|node| node.count() > 0));
    assert!(nodes.iter().all(|node| node.place().is_some() || node.count() == node.packed().count()));
    assert!(nodes.iter().all(|node| node.count() == 1 || node.bytes() <= NODE_BYTES_MAX + 8));
}

fn tend(list: &mut List) {
    std::iter::successors(Some(i64::MIN), |from| list.tend(*from)).count();
}

fn job(number: u32) -> Vec<u8> {
    [&number.to_le_bytes()[..], &[b'j'; 996]].concat()
}

/// A list of 8 MB.
fn backlog(end: ListEnd) -> List {
    let mut list = List::default();
    (0..8000).for_each(|number| list.push(end, &job(number)));
    list
}

#[test]
fn a_list_behaves_like_a_deque() {
    compare_with_a_deque(12_000);
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_list_whose_middle_is_always_cold_behaves_like_a_deque() {
    let _directory = cool(Cooling::Always);
    compare_with_a_deque(6000);
    let counters = &cold::store().counters;
    assert!(counters.reads.load(Relaxed) > 1000);
    assert_eq!([counters.files.load(Relaxed), counters.live_bytes.load(Relaxed)], [0, 0]);
}

fn compare_with_a_deque(steps: u32) {
    for (seed, longest) in [(4, 300), (5, 12), (6, 6_000)] {
        let (mut list, mut model) = (List::default(), VecDeque::<Vec<u8>>::new());
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut most_nodes = 0;
        for step in 0..if cfg!(miri) { 200 } else { steps } {
            // Grows, then shrinks, then grows.
            let growing = (step / (steps / 3)).is_multiple_of(2);
            let length = if rng.u8(..40) == 0 { rng.usize(..longest * 3) } else { rng.usize(..longest) };
            let item = vec![b'a' + (step % 26) as u8; length];
            let index = rng.usize(..=model.len());
            match rng.u8(..12) {
                0 | 1 if growing => {
                    list.push(ListEnd::Left, &item);
                    model.push_front(item);
                }
                2 | 3 if growing => {
                    list.push(ListEnd::Right, &item);
                    model.push_back(item);
                }
                4 | 5 if growing => {
                    list.insert(index, &item);
                    model.insert(index, item);
                }
                6 | 7 if index < model.len() => {
                    list.set(index, &item);
                    model[index] = item;
                }
                8 if index + 3 < model.len() && (!growing || step % 4 == 0) => {
                    list.remove(&[index as u64, index as u64 + 1, index as u64 + 3]);
                    model.remove(index + 3);
                    model.drain(index..index + 2);
                }
                9 => {
                    let count = rng.usize(..if growing { 2 } else { 8 });
                    list.pop(ListEnd::Right, count);
                    model.truncate(model.len().saturating_sub(count));
                }
                10 if index < model.len() && step % 3 == 0 => {
                    let value = model[index].clone();
                    let equal = Vec::from_iter((0..model.len()).filter(|at| model[*at] == value));
                    let count = equal.len().min(2);
                    let (end, gone) = if rng.bool() {
                        (ListEnd::Left, &equal[..count])
                    } else {
                        (ListEnd::Right, &equal[equal.len() - count..])
                    };
                    assert_eq!(list.remove_equal(end, 2, &value), count);
                    gone.iter().rev().for_each(|at| drop(model.remove(*at)));
                }
                10 if index < model.len() => {
                    list.remove(&[index as u64]);
                    model.remove(index);
                }
                _ => {
                    let count = rng.usize(..if growing { 2 } else { 8 }).min(model.len());
                    list.pop(ListEnd::Left, count);
                    model.drain(..count);
                }
            }
            check(&list);
            most_nodes = most_nodes.max(list.node_count());
            assert_eq!(list.len(), model.len());
            assert_eq!(list.get(index).as_deref(), model.get(index).map(Vec::as_slice));
            if step % 100 == 0 {
                assert!(
                    list.copy_end(ListEnd::Left, model.len() / 2).iter().eq(list.range(0, model.len() / 2))
                );
                assert!(
                    list.copy_end(ListEnd::Right, model.len() / 2)
                        .iter_rev()
                        .eq(list.iter_rev().take(model.len() / 2))
                );
                list = list.copy();
                if cold::store().take_pass() {
                    tend(&mut list);
                }
                check(&list);
                assert!(list.iter().eq(model.iter().map(Vec::as_slice)));
                assert!(list.iter_rev().eq(model.iter().rev().map(Vec::as_slice)));
                let expected = model.iter().skip(index).take(400).map(Vec::as_slice);
                assert!(list.range(index, 400).eq(expected));
            }
        }
        assert!(cfg!(miri) || most_nodes > 2, "{most_nodes} nodes with items up to {longest}");
    }
}

#[test]
fn elements_at_many_indexes_are_removed_at_once() {
    let mut list = List::default();
    (0..5_000u32).for_each(|number| list.push(ListEnd::Right, &number.to_le_bytes()));
    let gone: Vec<u64> = (0..5_000).filter(|index| index % 3 != 0).collect();
    list.remove(&gone);
    check(&list);
    assert!(
        list.iter().eq((0..5_000u32)
            .step_by(3)
            .map(u32::to_le_bytes)
            .collect::<Vec<_>>()
            .iter()
            .map(|item| &item[..]))
    );
    list.remove(&(0..list.len() as u64).collect::<Vec<_>>());
    assert!(list.is_empty() && matches!(list.0.view(), Kind::Small(_)));
}

#[test]
fn a_removal_near_an_end_passes_only_the_nodes_at_that_end() {
    let mut list = List::default();
    (0..20_000u32).for_each(|number| list.push(ListEnd::Right, &number.to_le_bytes()));
    NODES_PASSED.set(0);
    for indexes in [&[19_999][..], &[19_990, 19_998], &[3]] {
        list.remove(indexes);
    }
    assert!(NODES_PASSED.get() <= 4, "{} nodes", NODES_PASSED.get());
    check(&list);
}

#[test]
fn the_encoding_follows_the_bytes() {
    let mut list = List::default();
    (0..70).for_each(|_| list.push(ListEnd::Right, &[b'x'; 100]));
    assert_eq!(list.encoding(), "listpack");
    (0..20).for_each(|_| list.push(ListEnd::Left, &[b'x'; 100]));
    assert_eq!(list.encoding(), "quicklist");
    list.pop(ListEnd::Right, 60);
    assert_eq!(list.encoding(), "listpack");
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_backlog_stays_small_in_memory_and_each_of_its_bytes_is_written_and_read_once() {
    let _directory = cool(ON);
    let counters = &cold::store().counters;
    for (pushed, popped) in [(ListEnd::Left, ListEnd::Right), (ListEnd::Right, ListEnd::Left)] {
        [&counters.reads, &counters.written_bytes].into_iter().for_each(|it| it.store(0, Relaxed));
        let mut list = backlog(pushed);
        assert_eq!(counters.reads.load(Relaxed), 0, "pushes read nothing");
        assert_eq!(counters.written_bytes.load(Relaxed), list.cold_bytes() as u64);
        for number in 0..8000 {
            assert!(list.memory_bytes() < 400_000);
            assert_eq!(list.at_end(popped), Some(&job(number)[..]));
            list.pop(popped, 1);
        }
        assert!(counters.reads.load(Relaxed) < 8_000_000 / 50_000);
        assert_eq!(counters.files.load(Relaxed), 0);
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn walks_leave_nothing_in_memory_and_a_trim_reads_only_the_new_ends() {
    let _directory = cool(ON);
    let reads = || cold::store().counters.reads.swap(0, Relaxed);
    let mut list = List::default();
    (0..16_000).for_each(|number| list.push(ListEnd::Right, &job(number % 2)));
    assert_eq!(list.iter_rev().filter(|element| *element == job(1)).count(), 8000);
    assert_eq!(list.remove_equal(ListEnd::Right, usize::MAX, &job(1)), 8000);
    assert!(list.memory_bytes() < 600_000 && list.iter().all(|element| element == job(0)));
    reads();
    list.pop(ListEnd::Left, 3000);
    list.pop(ListEnd::Right, 3000);
    assert_eq!(reads(), 2);
    assert_eq!(list.get(1000).as_deref(), Some(&job(0)[..]));
    assert_eq!(reads(), 1);
    assert!((998..1200).contains(&(list.cold_bytes_in(500..1500) / 1000)));
    check(&list);
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_list_stays_in_memory_while_the_disk_is_full_and_follows_the_switch_in_a_pass() {
    let directory = cool(ON);
    faults::fail(directory.path(), faults::Operation::Write, rustix::io::Errno::NOSPC.raw_os_error());
    let mut list = backlog(ListEnd::Left);
    assert_eq!(list.cold_bytes(), 0);
    faults::clear(directory.path());
    while !cold::store().take_pass() {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    tend(&mut list);
    assert!(list.memory_bytes() < 400_000);
    cold::store().set_cooling(Cooling::Off);
    assert!(cold::store().take_pass() && !cold::store().take_pass());
    tend(&mut list);
    assert_eq!((list.cold_bytes(), cold::store().counters.files.load(Relaxed)), (0, 0));
    assert!(list.iter_rev().eq((0..8000).map(job)));
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_slow_list_does_not_keep_the_files_of_a_drained_one() {
    let _directory = cool(ON);
    let file_bytes = || cold::store().counters.file_bytes.load(Relaxed);
    let (mut slow, mut fast) = (backlog(ListEnd::Right), List::default());
    for number in 8000..48_000 {
        if number % 10 == 0 { &mut slow } else { &mut fast }.push(ListEnd::Right, &job(number));
    }
    assert!(cold::store().take_pass());
    drop(fast);
    assert!(file_bytes() > 40_000_000 && cold::store().take_pass());
    tend(&mut slow);
    assert!(file_bytes() < 16_000_000, "{}", file_bytes());
    assert!(!cold::store().take_pass(), "the cleaning ends");
    assert!(slow.iter().eq((0..8000).chain((8000..48_000).step_by(10)).map(job)));
}
