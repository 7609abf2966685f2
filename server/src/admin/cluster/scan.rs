//! CLUSTERSCAN: iterates over the keys of the whole cluster. Its cursor is `order-{tag}-position`. The hash
//! tag selects a slot, so a client routes the cursor like a key, to the node that owns this slot.

use holdfast_cluster::gossip::view::Owner;
use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::partitioned_set::tag_of;
use holdfast_commands::scan::{Page, ScanOptions, Scanned, reply_page_with_text};
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::arguments::{OptionReader, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::glob;
use holdfast_protocol::resp::Arguments;
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::key_hash::hash_of;

use crate::admin::context::{Next, NodeContext};

/// The cursor at the beginning of a scan and at its end. Every node answers it.
pub const FIRST_CURSOR: &str = "0";

/// A slot, and the cursor within the slot's key table.
#[derive(Clone, Copy)]
struct Position {
    slot: SlotId,
    inner: u64,
}

/// Identifies the order in which this process scans a slot's keys. The order differs between processes.
fn own_order() -> String {
    format!("{:08x}", hash_of(b"order of scans") as u32)
}

impl Position {
    fn start_of(slot: SlotId) -> Self {
        Self { slot, inner: 0 }
    }

    /// Parses a cursor. Returns `None` for the cursor that begins a scan. If the slot has moved, or its node
    /// was replaced or restarted, the cursor's position within the slot is invalid on this node, so the slot
    /// is scanned again from its start.
    fn from_cursor(cursor: &[u8]) -> CommandResult<Option<Self>> {
        if cursor == FIRST_CURSOR.as_bytes() {
            return Ok(None);
        }
        let fields = || {
            let (order, rest) = std::str::from_utf8(cursor).ok()?.split_once('-')?;
            Some((order, rest.split_once('-')?.1.parse::<u64>().ok()?))
        };
        let (order, inner) = fields().ok_or(CommandError::Text("ERR Invalid cursor".into()))?;
        Ok(Some(Self { slot: SlotId::from_key(cursor), inner: if order == own_order() { inner } else { 0 } }))
    }

    fn cursor(self) -> String {
        let order = if self.inner == 0 { "0".to_owned() } else { own_order() };
        format!("{order}-{{{}}}-{}", tag_of(self.slot), self.inner)
    }
}

/// The parsed arguments.
struct Query<'a> {
    from: Option<Position>,
    options: ScanOptions<'a>,
    /// The slot that SLOT names.
    named: Option<SlotId>,
    /// The only slot whose keys can match the pattern, if there is one.
    matching: Option<SlotId>,
}

impl<'a> Query<'a> {
    fn parse(arguments: Arguments<'a>) -> CommandResult<Self> {
        let mut options = ScanOptions::new(Scanned::Keys);
        let mut named = None;
        let mut args = OptionReader::after(arguments, 2);
        while args.next_word().is_some() {
            if args.is("SLOT") {
                if named.replace(slot_number(args.value()?)?).is_some() {
                    return Err(CommandError::Text("ERR SLOT option can only be specified once".into()));
                }
            } else if !options.take(&mut args)? {
                return Err(args.refuse());
            }
        }
        let from = Position::from_cursor(arguments[1])?;
        if from.zip(named).is_some_and(|(from, named)| from.slot != named) {
            return Err(CommandError::Text("ERR Cursor slot mismatch with SLOT argument".into()));
        }
        Ok(Self { from, named, matching: options.pattern.and_then(glob::only_slot), options })
    }

    /// Adds the next keys to the reply's page. Returns the position at which the scan continues, or `None` if
    /// the scan is complete.
    fn next_page(
        &self,
        data: &LockedSlots<'_>,
        is_here: impl Fn(SlotId) -> bool,
        page: &mut Page<'_>,
    ) -> Option<Position> {
        if self.named.zip(self.matching).is_some_and(|(named, matching)| named != matching) {
            return None;
        }
        let only = self.named.or(self.matching);
        let mut position = match (self.from, only) {
            (None, _) => return Some(Position::start_of(only.unwrap_or_default())),
            (Some(from), Some(only)) if from.slot != only => {
                return (from.slot < only).then_some(Position::start_of(only));
            }
            (Some(from), _) => from,
        };
        let count = self.options.count;
        let now_ms = data.now_ms();
        let mut seen = 0;
        while seen < count {
            // Check the owner under the slot's lock. A slot that has just migrated away would look empty.
            let scanned = data.visit_if_shown(position.slot, |keys| {
                is_here(position.slot).then(|| {
                    keys.scan(position.inner, count - seen, |found| {
                        seen += 1;
                        if found.is_live(now_ms) && self.options.wants_key(found) {
                            page.push(found.key());
                        }
                    })
                })
            });
            match scanned.flatten() {
                None => break,
                Some(0) if only.is_some() => return None,
                Some(0) => position = Position::start_of(SlotId::new(position.slot.number() + 1)?),
                Some(inner) => position.inner = inner,
            }
        }
        Some(position)
    }
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
pub fn clusterscan(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let cluster = context.node.cluster_of(context.session).ok_or(CommandError::ClusterDisabled)?;
    let DataContext { arguments, data, reply, .. } = &mut *context.call;
    let query = Query::parse(arguments)?;
    let is_here = |slot| matches!(cluster.view().owner(slot), Owner::Me(_) | Owner::MyMaster(_));
    reply_page_with_text(reply, |page| {
        query.next_page(data, is_here, page).map_or(FIRST_CURSOR.to_owned(), Position::cursor)
    });
    Ok(Next::Reply)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::node::testing::{TestClient, TestNode};

    /// The next cursor, and the keys.
    fn page(client: &mut TestClient, args: &str) -> (String, Vec<String>) {
        let reply = client.call(&format!("CLUSTERSCAN {args}")).replace(['[', ']'], "");
        let mut args = reply.split_whitespace().map(str::to_owned);
        (args.next().expect("a cursor"), args.collect())
    }

    fn all_keys(client: &mut TestClient, options: &str) -> Vec<String> {
        let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
        for _ in 0..1000 {
            let (next, keys) = page(client, &format!("{cursor} {options}"));
            seen.extend(keys);
            if next == "0" {
                return seen;
            }
            cursor = next;
        }
        panic!("the scan does not end: {cursor}");
    }

    #[test]
    fn a_scan_shows_each_wanted_key_once() {
        let cluster = TestNode::cluster();
        let mut client = cluster.client();
        client.call("FLUSHALL");
        for number in 0..120 {
            client.call(&format!("SET {{t{}}}{number} v", number % 4));
        }
        client.call("SADD set a");
        let all = all_keys(&mut client, "COUNT 7");
        assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (121, 121));
        assert_eq!(all_keys(&mut client, "TYPE set"), ["set"]);
        assert_eq!(all_keys(&mut client, "MATCH *}119"), ["{t3}119"]);
        let slot = SlotId::from_key(b"t1");
        assert_eq!(all_keys(&mut client, &format!("SLOT {slot}")).len(), 30);
        assert_eq!(all_keys(&mut client, "MATCH {t1}*").len(), 30);
        assert_eq!(SlotId::from_key(page(&mut client, "0 MATCH {t1}*").0.as_bytes()), slot);
        for (args, reply) in [
            ("0 MATCH {t1}* SLOT 1", "[0 []]"),
            ("1", "ERR Invalid cursor"),
            ("0-{a}-0 SLOT 1", "ERR Cursor slot mismatch with SLOT argument"),
            ("0 SLOT 1 SLOT 1", "ERR SLOT option can only be specified once"),
        ] {
            assert_eq!(client.call(&format!("CLUSTERSCAN {args}")), reply);
        }
    }

    #[test]
    fn the_cursor_of_another_process_begins_its_slot_again() {
        let cluster = TestNode::cluster();
        let mut client = cluster.client();
        client.call("MSET {a}1 v {a}2 v {a}3 v");
        let (cursor, _) = page(&mut client, "0-{a}-0 COUNT 1");
        assert_eq!(page(&mut client, &cursor).1.len(), 2);
        assert_eq!(page(&mut client, &format!("other{cursor}")).1.len(), 3);
    }

    #[test]
    fn a_page_ends_at_the_first_slot_that_the_node_does_not_have() {
        let cluster = TestNode::cluster_with(&["--cluster-require-full-coverage", "no"]);
        let mut client = cluster.client();
        // The slots are 3300 and 15495.
        client.call("SET b v");
        client.call("SET a v");
        assert_eq!(client.call(&format!("CLUSTER DELSLOTS 5000 {}", SlotId::from_key(b"0"))), "OK");
        let (cursor, _) = page(&mut client, "0");
        let (cursor, keys) = page(&mut client, &cursor);
        assert_eq!((SlotId::from_key(cursor.as_bytes()).number(), keys), (5000, vec!["b".to_owned()]));
        assert_eq!(client.call(&format!("CLUSTERSCAN {cursor}")), "CLUSTERDOWN Hash slot not served");
    }
}
