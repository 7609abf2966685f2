//! Commands that work on whole databases: KEYS SCAN RANDOMKEY DBSIZE FLUSHALL FLUSHDB SWAPDB. They visit only
//! the slots that contain keys. They block all other commands whenever their result could otherwise mix the
//! states from different points in time. The exception is SCAN, which gives weaker guarantees.

use std::ops::Range;

use holdfast_ids::{SLOT_COUNT, SlotId};
use holdfast_protocol::command_table::arguments::{cursor, is, within};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::glob;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::keyspace::KeyRef;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::key_hash::{cursor_of, position_of};

use crate::context::{CommandResult, DataContext};
use crate::scan::{self, ScanOptions, Scanned, reply_page};

/// DBSIZE
pub fn dbsize(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { data, reply, .. } = context;
    reply.integer(data.key_count() as i64);
    Ok(())
}

/// `FLUSHALL [ASYNC|SYNC]`: all databases
pub fn flushall(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    check_how(arguments)?;
    data.flush_all()?;
    reply.ok();
    Ok(())
}

/// `FLUSHDB [ASYNC|SYNC]`: the client's database
pub fn flushdb(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    check_how(arguments)?;
    data.flush()?;
    reply.ok();
    Ok(())
}

fn check_how(arguments: Arguments<'_>) -> CommandResult {
    match &arguments[1..] {
        [] => Ok(()),
        [word] if is(word, "ASYNC") || is(word, "SYNC") => Ok(()),
        _ => Err(CommandError::Syntax),
    }
}

/// SWAPDB index index: clients that use one of the databases then see the keys of the other
pub fn swapdb(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, databases, .. } = context;
    let text = |text: &'static str| CommandError::Text(text.into());
    if databases.in_cluster {
        return Err(text("ERR SWAPDB is not allowed in cluster mode"));
    }
    within_int(arguments[1]).ok_or(text("ERR invalid first DB index"))?;
    within_int(arguments[2]).ok_or(text("ERR invalid second DB index"))?;
    let one = databases.parse_id(arguments[1])?;
    let other = databases.parse_id(arguments[2])?;
    data.swap(one, other)?;
    reply.ok();
    Ok(())
}

fn within_int(text: &[u8]) -> Option<i64> {
    within(text, i32::MIN.into()..=i32::MAX.into()).ok()
}

/// The numbers of the slots in which keys can match `pattern`.
fn slots_of(pattern: Option<&[u8]>) -> Range<u16> {
    pattern.and_then(glob::only_slot).map_or(0..SLOT_COUNT, |slot| slot.number()..slot.number() + 1)
}

/// The slots among `slots` that may have keys in the command's database. The caller reads up to `count` keys.
fn slots_with_keys<'d>(
    data: &'d LockedSlots<'_>,
    mut slots: Range<u16>,
    count: usize,
) -> impl Iterator<Item = SlotId> + 'd {
    /// If the caller reads fewer keys than this, most of the prefetched data would not be used.
    const PREFETCHED_COUNT_MIN: usize = 100;
    let mut prefetch_at =
        if count >= PREFETCHED_COUNT_MIN && slots.len() > 1 { slots.start } else { SLOT_COUNT };
    std::iter::from_fn(move || {
        if (prefetch_at..slots.end).contains(&slots.start) {
            prefetch_at = data.prefetch_slots(slots.start);
        }
        let next = if slots.is_empty() { None } else { data.next_slot_with_keys(slots.start) };
        next.filter(|slot| slots.contains(&slot.number())).inspect(|slot| slots.start = slot.number() + 1)
    })
}

/// KEYS pattern
pub fn keys(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let pattern = arguments[1];
    let now_ms = data.now_ms();
    let everything = pattern == b"*";
    let start = reply.begin_aggregate();
    let mut found = 0;
    let slots = slots_of(Some(pattern));
    if slots.len() > 1 {
        data.exclude_others();
    }
    for slot in slots_with_keys(data, slots, usize::MAX) {
        data.visit(slot, |keyspace| {
            keyspace.for_each_key(|stored| {
                if stored.is_live(now_ms) && (everything || glob::matches(pattern, stored.key())) {
                    reply.bulk(stored.key());
                    found += 1;
                }
            });
        });
    }
    reply.end_array(start, found);
    Ok(())
}

/// The number of random keys that RANDOMKEY tries. If all of them have expired, the command returns the first
/// live key that it finds.
const RANDOM_KEY_TRIES: usize = 10;

/// RANDOMKEY
pub fn randomkey(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { data, reply, rng, .. } = context;
    let now_ms = data.now_ms();
    let key_in = |data: &LockedSlots<'_>, slot, rng: &mut fastrand::Rng| {
        data.visit(slot, |keyspace| keyspace.random_key(rng, now_ms).map(Box::<[u8]>::from))
    };
    let drawn = (0..RANDOM_KEY_TRIES).find_map(|_| key_in(data, data.slot_of_random_key(rng)?, rng));
    let found = drawn.or_else(|| {
        // Block all other commands during the search. Otherwise the search could miss the database's only key
        // while that key is renamed from one slot to another.
        data.exclude_others();
        slots_with_keys(data, 0..SLOT_COUNT, 1).find_map(|slot| key_in(data, slot, rng))
    });
    reply.bulk_or_null(found.as_deref());
    Ok(())
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub fn scan(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let position = ScanPosition::from_cursor(cursor(arguments[1])?);
    let scan = ScanOptions::parse(arguments, 2, Scanned::Keys)?;
    let now_ms = data.now_ms();
    reply_page(reply, |page| {
        walk(data, position, slots_of(scan.pattern), scan.count, |found| {
            if found.is_live(now_ms) && scan.wants_key(found) {
                page.push(found.key());
            }
        })
        .cursor()
    });
    Ok(())
}

/// The position of a SCAN: a slot, and the cursor within the slot's key table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ScanPosition {
    /// The slot that is being scanned. The value is [`SLOT_COUNT`] when the scan has finished.
    slot: u16,
    inner: u64,
}

impl ScanPosition {
    const SLOT_BITS: u32 = SLOT_COUNT.trailing_zeros();
    const INNER_BITS: u32 = scan::BITS - Self::SLOT_BITS;

    /// Decodes a client's cursor. The slot number is in the lowest bits, so that cursors are short numbers
    /// when there are few keys. As in Redis, any number is accepted, even if no scan has returned it.
    fn from_cursor(cursor: u64) -> Self {
        Self {
            slot: (cursor % u64::from(SLOT_COUNT)) as u16,
            inner: position_of(cursor >> Self::SLOT_BITS, Self::INNER_BITS),
        }
    }

    /// The cursor for clients. It is 0 at the beginning of a scan and at its end.
    fn cursor(self) -> u64 {
        let inner = cursor_of(self.inner, Self::INNER_BITS);
        if self.slot == SLOT_COUNT { 0 } else { inner << Self::SLOT_BITS | u64::from(self.slot) }
    }
}

/// Visits the keys of `slots` from `position` on, until it has seen `count` of them. Returns where to
/// continue.
fn walk(
    data: &LockedSlots<'_>,
    position: ScanPosition,
    slots: Range<u16>,
    count: usize,
    mut visit: impl FnMut(KeyRef<'_>),
) -> ScanPosition {
    let mut seen = 0;
    for id in slots_with_keys(data, position.slot.max(slots.start)..slots.end, count) {
        let slot = id.number();
        if seen >= count {
            return ScanPosition { slot, inner: 0 };
        }
        let from = if slot == position.slot { position.inner } else { 0 };
        let inner = data.visit(id, |keyspace| {
            keyspace.scan(from, count - seen, |found| {
                seen += 1;
                visit(found);
            })
        });
        if inner != 0 {
            return ScanPosition { slot, inner };
        }
    }
    ScanPosition { slot: SLOT_COUNT, inner: 0 }
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::Protocol;
    use holdfast_storage::types::key_hash::CURSOR_BITS;

    use super::*;
    use crate::testing::CommandTester;

    #[test]
    fn a_pattern_with_a_hash_tag_looks_only_at_the_keys_of_its_slot() {
        let mut tester = CommandTester::new(Protocol::Resp2);
        let own_lsn = (tester.run("SET {q}:1 1"), tester.gate_lsn).1;
        (0..500).for_each(|number| drop(tester.run(&format!("SET key:{number} 1"))));
        // A visit to any other slot would make the reply wait for that slot's record.
        for dialogue in ["KEYS {q}:* => [{q}:1]", "SCAN 0 MATCH {q}:* COUNT 2 => [0 [{q}:1]]"] {
            tester.run_dialogue(dialogue);
            assert_eq!(tester.gate_lsn, own_lsn);
        }
        tester.run_dialogue("KEYS *q}:1 => [{q}:1]\nKEYS {[q]}:1 => [{q}:1]\nKEYS key:77 => [key:77]");
    }

    #[test]
    fn a_cursor_gives_back_its_position_and_only_the_end_is_zero() {
        for position in [
            ScanPosition { slot: 0, inner: 1 },
            ScanPosition { slot: 1, inner: 0 },
            ScanPosition { slot: SLOT_COUNT - 1, inner: 0 },
            ScanPosition { slot: SLOT_COUNT - 1, inner: (1 << CURSOR_BITS) - 1 },
        ] {
            let cursor = position.cursor();
            assert!(cursor > 0 && cursor < 1 << 53);
            assert_eq!(ScanPosition::from_cursor(cursor), position);
            let of_other_seed = ScanPosition::from_cursor(cursor ^ 1 << 52);
            assert_eq!(of_other_seed, ScanPosition { inner: 0, ..position });
        }
        assert_eq!(ScanPosition::from_cursor(0), ScanPosition { slot: 0, inner: 0 });
        assert_eq!(ScanPosition { slot: SLOT_COUNT, inner: 0 }.cursor(), 0);
    }
}
