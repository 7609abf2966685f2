//! Tests of lists.

use super::*;

/// Checks the invariants of the nodes.
fn check(list: &List) {
    if let Kind::Large(nodes) = list.0.view() {
        let nodes = nodes.header();
        assert!(nodes.nodes.len() > 1, "a single node is a small list");
        nodes.tail.check(&nodes.nodes.back().unwrap().packed);
        assert_eq!(nodes.length, nodes.nodes.iter().map(|node| node.count as usize).sum::<usize>());
        assert_eq!(nodes.bytes, nodes.nodes.iter().map(|node| node.packed.len()).sum::<usize>());
        assert!(nodes.nodes.iter().all(|node| node.count as usize == node.packed.count() && node.count > 0));
        assert!(nodes.nodes.iter().all(|node| node.count == 1 || node.packed.len() <= NODE_BYTES_MAX + 8));
    }
}

#[test]
fn a_list_behaves_like_a_deque() {
    for (seed, longest) in [(4, 300), (5, 12), (6, 6_000)] {
        let (mut list, mut model) = (List::default(), VecDeque::<Vec<u8>>::new());
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut most_nodes = 0;
        for step in 0..if cfg!(miri) { 200 } else { 12_000u32 } {
            // Grows, then shrinks, then grows.
            let growing = step / 4_000 % 2 == 0;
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
            most_nodes = most_nodes.max(list.runs().count());
            assert_eq!(list.len(), model.len());
            assert_eq!(list.get(index), model.get(index).map(Vec::as_slice));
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
