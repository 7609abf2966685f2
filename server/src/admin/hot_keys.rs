//! HOTKEYS: starts and stops a search for the most expensive keys, and shows the result.

use std::collections::BTreeSet;

use holdfast_commands::context::CommandResult;
use holdfast_ids::{SLOT_COUNT, SlotId, SlotRange};
use holdfast_protocol::command_table::arguments::{OptionReader, integer, is, slot_number};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::{Arguments, ReplyWriter};

use super::context::{Next, NodeContext};
use crate::cluster::route::is_of_own_shard;
use crate::node::Node;
use crate::platform;
use crate::stats::hot_keys::{Clocks, Options, Search};

/// HOTKEYS START|STOP|GET|RESET|HELP
pub fn hotkeys(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    let node = context.node;
    let now_ms = platform::monotonic_ms();
    let reply = &mut context.call.reply;
    node.diagnostics.hot_keys.with(now_ms, |search| {
        match (arguments[1].to_ascii_lowercase().as_slice(), search) {
            (b"start", Some(Search { ended: None, .. })) => {
                return Err(CommandError::text("ERR hotkey tracking session already in progress"));
            }
            (b"start", search) => {
                *search = Some(Search::new(options_of(node, arguments)?, now_ms));
                reply.ok();
            }
            (b"stop", Some(Search { ended: ended @ None, .. })) => {
                *ended = Some(Clocks::at(now_ms));
                reply.ok();
            }
            (b"get", Some(search)) => write_result(reply, node, search, now_ms),
            (b"stop" | b"get", _) => reply.null(),
            (b"reset", Some(Search { ended: None, .. })) => {
                return Err(CommandError::text(
                    "ERR hotkey tracking session in progress, stop tracking first",
                ));
            }
            (b"reset", search) => {
                *search = None;
                reply.ok();
            }
            (b"help", _) => help::reply(reply, arguments),
            _ => return Err(CommandError::unknown_subcommand(arguments)),
        }
        Ok(Next::Reply)
    })
}

/// Parses a number from 1 to `most`.
fn up_to(word: &[u8], most: i64, error: &'static str) -> CommandResult<usize> {
    let number = integer(word).ok().filter(|number| (1..=most).contains(number));
    number.map(|number| number as usize).ok_or_else(|| CommandError::text(error))
}

fn options_of(node: &Node, arguments: Arguments<'_>) -> CommandResult<Options> {
    let (count, rest) = match &arguments[2..] {
        [word, count, rest @ ..] if is(word, "METRICS") => (count, rest),
        _ => return Err(CommandError::text("ERR METRICS parameter is required")),
    };
    let count = up_to(count, 2, "ERR METRICS count must be > 0 and <= 2")?;
    let too_few = || CommandError::text("ERR METRICS count does not match number of metric types provided");
    let metrics = rest.get(..count).ok_or_else(too_few)?;
    let has = |metric: &str| match metrics.iter().filter(|word| is(word, metric)).count() {
        2 => Err(CommandError::Text(format!("ERR METRICS {metric} defined more than once!").into())),
        count => Ok(count == 1),
    };
    let by_time = has("CPU")?;
    let by_bytes = has("NET")?;
    if !by_time && !by_bytes {
        return Err(CommandError::text("ERR METRICS no valid metrics passed. Supported: CPU|NET"));
    }
    let mut args = OptionReader::after(arguments, 4 + count);
    let mut options =
        Options { by_time, by_bytes, count: 10, duration_ms: None, sample_ratio: 1, slots: Vec::new() };
    while args.next_word().is_some() {
        if args.is("COUNT") {
            options.count = up_to(args.value()?, 64, "ERR COUNT must be between 1 and 64")?;
        } else if args.is("DURATION") {
            let seconds = up_to(args.value()?, 1_000_000, "ERR DURATION must be between 1 and 1000000")?;
            options.duration_ms = Some(seconds as u64 * 1000);
        } else if args.is("SAMPLE") {
            let ratio = up_to(args.value()?, i32::MAX.into(), "ERR SAMPLE ratio must be positive")?;
            options.sample_ratio = ratio as u32;
        } else if !args.is("SLOTS") {
            return Err(CommandError::Syntax);
        } else if options.slots.is_empty() {
            options.slots = slots_of(node, &mut args)?;
        } else {
            return Err(CommandError::text("ERR SLOTS parameter already specified"));
        }
    }
    Ok(options)
}

/// Reads what follows SLOTS. Returns the slots in ascending order.
fn slots_of(node: &Node, args: &mut OptionReader<'_>) -> CommandResult<Vec<SlotId>> {
    let Some(cluster) = &node.cluster else {
        return Err(CommandError::text("ERR SLOTS parameter cannot be used in non-cluster mode"));
    };
    let count = up_to(args.value()?, SLOT_COUNT.into(), "ERR SLOTS count must be between 1 and 16384")?;
    if args.remaining() < count {
        return Err(CommandError::text("ERR not enough slot numbers provided"));
    }
    let view = cluster.view();
    let mut slots = BTreeSet::new();
    for _ in 0..count {
        let slot = slot_number(args.value()?)?;
        if !is_of_own_shard(&view, slot) {
            return Err(CommandError::Text(format!("ERR slot {slot} not handled by this node").into()));
        }
        if !slots.insert(slot) {
            return Err(CommandError::text("ERR duplicate slot number"));
        }
    }
    Ok(slots.into_iter().collect())
}

fn write_result(reply: &mut ReplyWriter<'_>, node: &Node, search: &Search, now_ms: u64) {
    let Search { options, began, all, selected, sampled, .. } = search;
    let ended = search.ended.unwrap_or_else(|| Clocks::at(now_ms));
    let has_slots = !options.slots.is_empty();
    let has_samples = has_slots && options.sample_ratio > 1;
    let stats = [
        (has_samples, "sampled-commands-selected-slots-us", sampled.nanoseconds / 1000),
        (has_slots, "all-commands-selected-slots-us", selected.nanoseconds / 1000),
        (true, "all-commands-all-slots-us", all.nanoseconds / 1000),
        (has_samples, "net-bytes-sampled-commands-selected-slots", sampled.bytes),
        (has_slots, "net-bytes-all-commands-selected-slots", selected.bytes),
        (true, "net-bytes-all-commands-all-slots", all.bytes),
        (true, "collection-start-time-unix-ms", search.began_at_ms),
        (true, "collection-duration-ms", ended.now_ms.saturating_sub(began.now_ms)),
        (options.by_time, "total-cpu-time-user-ms", ended.user_ms.saturating_sub(began.user_ms)),
        (options.by_time, "total-cpu-time-sys-ms", ended.system_ms.saturating_sub(began.system_ms)),
        (options.by_bytes, "total-net-bytes", all.bytes),
    ];
    let stats: Vec<_> = stats.into_iter().filter(|(is_shown, ..)| *is_shown).collect();
    let rankings = [
        (options.by_time, "by-cpu-time-us", &search.by_time, 1000),
        (options.by_bytes, "by-net-bytes", &search.by_bytes, 1),
    ];
    let rankings: Vec<_> = rankings.into_iter().filter(|(is_shown, ..)| *is_shown).collect();
    reply.array(1);
    reply.map(3 + stats.len() + rankings.len());
    reply.bulk(b"tracking-active");
    reply.integer(search.ended.is_none().into());
    reply.bulk(b"sample-ratio");
    reply.integer(options.sample_ratio.into());
    reply.bulk(b"selected-slots");
    write_slots(reply, node, &options.slots);
    for (_, name, stat) in stats {
        reply.bulk(name.as_bytes());
        reply.integer(stat as i64);
    }
    for (_, name, ranking, unit) in rankings {
        let top = ranking.top(options.count);
        reply.bulk(name.as_bytes());
        reply.array(2 * top.len());
        for (key, weight) in top {
            reply.bulk(key);
            reply.integer((weight / unit) as i64);
        }
    }
}

/// Writes the selected slots as ranges; without a selection, all slots of this node.
fn write_slots(reply: &mut ReplyWriter<'_>, node: &Node, selected: &[SlotId]) {
    let view = node.cluster.as_ref().map(|cluster| cluster.view());
    let is_own = |slot: &SlotId| view.as_ref().is_none_or(|view| is_of_own_shard(view, *slot));
    let ranges = match selected {
        [] => SlotRange::fold(SlotId::all().filter(is_own)),
        _ => SlotRange::fold(selected.iter().copied()),
    };
    reply.array(ranges.len());
    for SlotRange { first, last } in ranges {
        let ends = if first == last { &[first][..] } else { &[first, last] };
        reply.array(ends.len());
        ends.iter().for_each(|slot| reply.count(slot.index()));
    }
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn keys_are_ranked_between_start_and_stop_and_share_the_cost_of_their_command() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for (command, expected) in [
            ("SET k v", "OK"),
            ("HOTKEYS GET", "nil"),
            ("HOTKEYS STOP", "nil"),
            ("HOTKEYS START METRICS 2 NET CPU COUNT 3", "OK"),
            ("HOTKEYS START METRICS 1 NET", "ERR hotkey tracking session already in progress"),
            ("HOTKEYS RESET", "ERR hotkey tracking session in progress, stop tracking first"),
            ("GET k", "v"),
            ("MGET a b c", "[nil nil nil]"),
            ("SPUBLISH channel message", "0"),
            ("MULTI", "OK"),
            ("SET m 1", "QUEUED"),
            ("EXEC", "[OK]"),
            ("HOTKEYS STOP", "OK"),
            ("GET k", "v"),
        ] {
            assert_eq!(client.call(command), expected, "{command}");
        }
        let result = client.call("HOTKEYS GET");
        assert!(
            result.starts_with("[[tracking-active 0 sample-ratio 1 selected-slots [[0 16383]] all-"),
            "{result}"
        );
        assert!(result.contains("total-net-bytes 113 by-cpu-time-us ["), "{result}");
        assert!(result.ends_with("by-net-bytes [m 32 k 27 a 18]]]"), "{result}");
        assert_eq!([client.call("HOTKEYS RESET"), client.call("HOTKEYS GET")], ["OK", "nil"]);
    }

    #[test]
    fn only_keys_of_the_selected_slots_are_ranked() {
        let test = TestNode::cluster();
        let mut client = test.client();
        for (options, expected) in [
            ("COUNT 1", "ERR METRICS parameter is required"),
            ("METRICS 2 CPU", "ERR METRICS count does not match number of metric types provided"),
            ("METRICS 2 CPU CPU", "ERR METRICS CPU defined more than once!"),
            ("METRICS 1 CPU COUNT 65", "ERR COUNT must be between 1 and 64"),
            ("METRICS 1 CPU SAMPLE 0", "ERR SAMPLE ratio must be positive"),
            ("METRICS 1 CPU SLOTS 2 1", "ERR not enough slot numbers provided"),
            ("METRICS 1 CPU SLOTS 2 1 1", "ERR duplicate slot number"),
            ("METRICS 1 NET SLOTS 4 3 15495 1 2", "OK"),
        ] {
            assert_eq!(client.call(&format!("HOTKEYS START {options}")), expected, "{options}");
        }
        assert_eq!([client.call("GET a"), client.call("GET b")], ["nil", "nil"]);
        let result = client.call("HOTKEYS GET");
        assert!(result.contains("selected-slots [[1 3] [15495]] "), "{result}");
        assert!(result.contains("selected-slots 25 net-bytes-all-commands-all-slots 50 "), "{result}");
        assert!(result.ends_with("by-net-bytes [a 25]]]"), "{result}");
    }

    #[test]
    fn the_cursor_of_a_scan_of_the_cluster_is_no_key() {
        let test = TestNode::cluster();
        let mut client = test.client();
        for command in ["HOTKEYS START METRICS 1 NET", "CLUSTERSCAN 0", "CLUSTERSCAN 0-{a}-0", "GET a"] {
            client.call(command);
        }
        let result = client.call("HOTKEYS GET");
        assert!(result.ends_with("by-net-bytes [a 25]]]"), "{result}");
    }
}
