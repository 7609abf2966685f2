//! CLUSTER SLOT-STATS: how much each slot of this node's shard holds, and which resources the slot's commands
//! have used on this node.

use std::cmp::Reverse;

use holdfast_cluster::gossip::view::View;
use holdfast_commands::context::CommandResult;
use holdfast_ids::{SLOT_COUNT, SlotId};
use holdfast_protocol::command_table::arguments::{OptionReader, integer, is, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::Arguments;

use crate::admin::context::NodeContext;
use crate::cluster::route::is_of_own_shard;

/// The statistics of a slot. Without `cluster-slot-stats-enabled` only `key-count` is available.
const METRICS: [&str; 5] = ["key-count", "memory-bytes", "cpu-usec", "network-bytes-in", "network-bytes-out"];

/// The sort order of the slots, and how many are shown.
struct Order {
    /// A position in [`METRICS`].
    metric: usize,
    limit: usize,
    is_ascending: bool,
}

/// `CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY metric [LIMIT count] [ASC|DESC]`
pub fn slot_stats(context: &mut NodeContext<'_, '_, '_>, view: &View) -> CommandResult {
    let arguments = context.call.arguments;
    let costs = &context.node.diagnostics.slot_costs;
    let names = if costs.is_on() { &METRICS[..] } else { &METRICS[..1] };
    let (numbers, order) = match &arguments[2..] {
        [word, first, last] if is(word, "SLOTSRANGE") => {
            let first = slot_number(first)?.number();
            let last = slot_number(last)?.number();
            if first > last {
                let text = format!("ERR Start slot number {first} is greater than end slot number {last}");
                return Err(CommandError::Text(text.into()));
            }
            (first..last + 1, None)
        }
        [word, _, ..] if is(word, "ORDERBY") => (0..SLOT_COUNT, Some(order_of(arguments, names)?)),
        _ => return Err(CommandError::subcommand_syntax(arguments)),
    };
    let stats_of = |slot| {
        let size = context.call.data.size_of(slot);
        let [nanoseconds, input, output] = if names.len() > 1 {
            let cost = costs.of(slot);
            [cost.nanoseconds.get(), cost.input_bytes.get(), cost.output_bytes.get()]
        } else {
            [0; 3]
        };
        (slot, [size.keys, size.memory_bytes, nanoseconds / 1000, input, output])
    };
    let slots = numbers.filter_map(SlotId::new).filter(|&slot| is_of_own_shard(view, slot));
    let mut rows: Vec<_> = slots.map(stats_of).collect();
    if let Some(Order { metric, limit, is_ascending }) = order {
        // The sort is stable: on a tie the lowest slot comes first.
        if is_ascending {
            rows.sort_by_key(|(_, stats)| stats[metric])
        } else {
            rows.sort_by_key(|(_, stats)| Reverse(stats[metric]))
        }
        rows.truncate(limit);
    }
    let reply = &mut context.call.reply;
    reply.array(rows.len());
    for (slot, stats) in rows {
        reply.array(2);
        reply.count(slot.index());
        reply.map(names.len());
        for (name, stat) in names.iter().zip(stats) {
            reply.bulk(name.as_bytes());
            reply.integer(stat as i64);
        }
    }
    Ok(())
}

fn order_of(arguments: Arguments<'_>, metrics: &[&str]) -> CommandResult<Order> {
    let refused = |text: &'static str| CommandError::Text(text.into());
    let metric = metrics.iter().position(|name| arguments[3].eq_ignore_ascii_case(name.as_bytes()));
    let metric = metric.ok_or_else(|| refused("ERR Unrecognized sort metric for ORDERBY."))?;
    let mut limit = None;
    let mut is_ascending = None;
    let mut options = OptionReader::after(arguments, 4);
    while options.next_word().is_some() {
        let is_repeated = if options.is("LIMIT") {
            let count =
                integer(options.value()?).ok().filter(|count| (1..=SLOT_COUNT.into()).contains(count));
            let text = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
            limit.replace(count.ok_or_else(|| refused(text))? as usize).is_some()
        } else if options.is("ASC") || options.is("DESC") {
            is_ascending.replace(options.is("ASC")).is_some()
        } else {
            return Err(CommandError::Syntax);
        };
        if is_repeated {
            return Err(refused("ERR Multiple filters of the same type are disallowed."));
        }
    }
    Ok(Order { metric, limit: limit.unwrap_or(16), is_ascending: is_ascending.unwrap_or(false) })
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;
    use crate::request::Outcome;

    #[test]
    fn slots_of_this_shard_are_listed_by_range_or_ordered_by_their_keys() {
        let test = TestNode::cluster_with(&["--cluster-databases", "2"]);
        let mut client = test.client();
        for command in
            ["DEL served", "MSET {a}1 x {a}2 x", "SET b x", "SELECT 1", "SET a x", "CLUSTER DELSLOTS 1"]
        {
            assert!(!client.call(command).starts_with("ERR"), "{command}");
        }
        for (options, expected) in [
            ("SLOTSRANGE 0 2", "[[0 [key-count 0]] [2 [key-count 0]]]"),
            ("ORDERBY key-count LIMIT 3", "[[15495 [key-count 3]] [3300 [key-count 1]] [0 [key-count 0]]]"),
            ("ORDERBY KEY-COUNT ASC LIMIT 1", "[[0 [key-count 0]]]"),
            ("ORDERBY cpu-usec", "ERR Unrecognized sort metric for ORDERBY."),
            ("ORDERBY key-count ASC DESC", "ERR Multiple filters of the same type are disallowed."),
            ("ORDERBY key-count LIMIT", "ERR syntax error"),
            (
                "ORDERBY key-count LIMIT 0",
                "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ),
            ("SLOTSRANGE 5 4", "ERR Start slot number 5 is greater than end slot number 4"),
            ("SLOTSRANGE 5 16384", "ERR Invalid or out of range slot"),
        ] {
            assert_eq!(client.call(&format!("CLUSTER SLOT-STATS {options}")), expected, "{options}");
        }
        assert_eq!(client.call("CLUSTER SLOT-STATS ORDERBY key-count").matches("key-count").count(), 16);
    }

    #[test]
    fn time_and_bytes_of_a_slot_are_counted_once_while_the_directive_is_on() {
        const COSTLIEST: &str = "CLUSTER SLOT-STATS ORDERBY cpu-usec LIMIT 1";
        let test = TestNode::cluster();
        let (mut client, mut waits) = (test.client(), test.client());
        client.call("SET a 1");
        client.call("CONFIG SET cluster-slot-stats-enabled yes");
        for command in ["SET a 1", "MULTI", "GET a", "EXEC"] {
            client.call(command);
        }
        let reply = client.call(COSTLIEST);
        assert!(
            reply.starts_with("[[15495 [key-count 1 memory-bytes ") && !reply.contains("bytes 0"),
            "{reply}"
        );
        assert!(reply.ends_with("network-bytes-in 47 network-bytes-out 12]]]"), "{reply}");
        client.call("CONFIG RESETSTAT");
        let Outcome::Blocked(_blocked) = waits.request("BLPOP b 0") else { panic!("the list is empty") };
        client.call("RPUSH b x");
        assert!(client.call(COSTLIEST).ends_with("network-bytes-in 58 network-bytes-out 22]]]"));
        let reply = client.call("CLUSTER SLOT-STATS SLOTSRANGE 15495 15495");
        assert!(reply.ends_with("cpu-usec 0 network-bytes-in 0 network-bytes-out 0]]]"), "{reply}");
    }
}
