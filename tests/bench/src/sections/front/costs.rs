//! Rows about speed and memory. The servers are measured one after the other, by the code of the other
//! sections.

use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::load_generator::Template;
use crate::machine::{CoreChoice, disk_bytes, status_kib};
use crate::moves::{Pair, SLOTS};
use crate::programs::Kind;
use crate::sections::applications::hand_over_us;
use crate::sections::context::{CLIENTS, KEY_SIZE, SectionContext, VALUE_SIZE, set_request};
use crate::sections::lines::{Table, cell};
use crate::sections::memory::{growth_bytes, settled_kib, small_types};
use crate::sections::replication::{shard_on_both_cores, single_writes};
use crate::sections::restart::restart;
use crate::servers::Launch;

/// Measures each server once.
fn of_each<T>(mut measure: impl FnMut(Kind) -> Result<T>) -> Result<Vec<T>> {
    Kind::all().into_iter().map(|kind| measure(kind).context(kind.name())).collect()
}

/// The rate of SETs to a master with a replica, with and without waiting for the replica.
pub fn replicated_writes(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let on_two_nodes = format!(
        "SETs of {VALUE_SIZE} bytes a second, {CLIENTS} clients, one at a time, each on the replica before its answer (holdfast's default; \
         others: `WAIT 1` in the same packet)"
    );
    let on_one_node =
        "… answered before the replica has it (holdfast: `write-ack local`; the others' default)";
    for (ack, work) in [("in-sync", on_two_nodes.as_str()), ("local", on_one_node)] {
        let rates = context.on_cores(CoreChoice::BothCores, || {
            let shards = of_each(|kind| shard_on_both_cores(context, kind, ack))?;
            context.in_turn(&shards, |shard| {
                let waits = ack == "in-sync" && !shard.master.kind.is_holdfast();
                Ok(single_writes(context, shard, waits)?.rate_of_all())
            })
        })?;
        table.add(work, rates.into_iter().map(|own| cell(own, "")));
    }
    Ok(())
}

/// The memory of a key and of small collections.
pub fn memory_of_data(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let mut measure = |what: &str, template: &Template, count: u64| -> Result<()> {
        let measured = of_each(|kind| {
            let server = context.start(&Launch::of(kind))?;
            let each = growth_bytes(context, &server, template, count)? / count as f64;
            Ok((each, megabytes(status_kib(server.pid(), "VmRSS")? * 1024)))
        })?;
        let work = format!("resident memory for {what}, growth by {count} of them");
        table.add(&work, measured.iter().map(|(each, all)| format!("{each:.0} bytes ({all} in all)")));
        table.judge(&work, "memory", &measured.iter().map(|(each, _)| *each).collect::<Vec<_>>(), 0.85);
        Ok(())
    };
    let key = format!("a key of {KEY_SIZE} and a value of {VALUE_SIZE} bytes");
    measure(&key, &set_request(), context.keys())?;
    for (name, template) in small_types() {
        measure(&format!("a {name} of 10 × 10 bytes"), &template, context.count(200_000))?;
    }
    Ok(())
}

fn megabytes(bytes: u64) -> String {
    cell([bytes as f64 / 1e6], " MB")
}

/// The memory and the disk space of a node without keys.
pub fn empty_node(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let sizes = of_each(|kind| {
        let server = context.start(&Launch::of(kind))?;
        Ok([settled_kib(context, &server)? * 1024, disk_bytes(server.directory())?])
    })?;
    let work = "resident memory of an empty cluster node that owns all slots";
    table.add(work, sizes.iter().map(|[memory, _]| megabytes(*memory)));
    table.add("… its disk space", sizes.iter().map(|[_, disk]| megabytes(*disk)));
    Ok(())
}

/// A start after `kill -9`. Valkey and Redis wait two seconds before they serve their slots again, so the
/// time of loading has a line of its own.
pub fn start_after_kill(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let keys = context.keys();
    let starts = context.in_turn(&Kind::all(), |&kind| restart(context, kind, keys, 0))?;
    let work = format!("start after `kill -9`, {keys} SETs of different keys: until the data are loaded");
    table.add(&work, starts.iter().map(|own| cell(own.iter().map(|start| start.loaded_s), " s")));
    let work = "… until the cluster node answers a GET";
    table.add(work, starts.iter().map(|own| cell(own.iter().map(|start| start.serves_s), " s")));
    Ok(())
}

/// Slots with keys move to another master.
pub fn slots_with_keys(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let keys = context.count(5_000_000);
    let (work, seconds) =
        move_slots(context, table, keys, &format!("that has {keys} keys of {VALUE_SIZE} bytes"))?;
    table.judge(&work, "time", &seconds, 0.5);
    Ok(())
}

/// Empty slots move to another master.
pub fn empty_slots(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let (work, seconds) = move_slots(context, table, 0, "without keys")?;
    table.judge(&work, "time", &seconds, 1.0);
    Ok(())
}

/// Moves a third of the slots by redis-cli, and the next third by the server's own command. Returns the
/// description of the redis-cli workload, and its duration on each server.
fn move_slots(
    context: &SectionContext<'_>,
    table: &mut Table,
    keys: u64,
    master: &str,
) -> Result<(String, Vec<f64>)> {
    let slots = context.count(SLOTS.into()).min(SLOTS.into()) as u16;
    let measure = |kind: Kind| {
        let pair = Pair::start(kind, &context.below, context.cores)?;
        pair.fill(keys, VALUE_SIZE as u64, 0)?;
        let timed = |work: &dyn Fn() -> Result<()>, arrived: u16| -> Result<f64> {
            let began = Instant::now();
            work()?;
            let seconds = began.elapsed().as_secs_f64();
            context.announce(&format!("{}: {slots} slots in {seconds:.2} s", kind.name()));
            pair.check_arrived(keys, arrived)?;
            Ok(seconds)
        };
        let by_tool = timed(&|| pair.reshard(slots), slots)?;
        if !kind.program().is_recent() {
            return Ok((by_tool, None));
        }
        Ok((by_tool, Some(timed(&|| pair.migrate(slots..2 * slots), 2 * slots)?)))
    };
    let times = context.on_cores(CoreChoice::BothCores, || of_each(measure))?;
    let work = format!(
        "`redis-cli --cluster reshard --cluster-pipeline 100`: {slots} of the 16384 slots of a master {master}, no clients, until the new \
         master serves the last"
    );
    table.add(&work, times.iter().map(|(by_tool, _)| cell([*by_tool], " s")));
    let own = "… the next as many by the server's own command (`CLUSTER MIGRATESLOTS`; Redis: `CLUSTER MIGRATION IMPORT`)";
    table.add(own, times.iter().map(|(_, by_command)| cell(*by_command, " s")));
    Ok((work, times.iter().map(|(by_tool, _)| *by_tool).collect()))
}

/// The time until a blocked client has its element.
pub fn blocked_client(context: &SectionContext<'_>, table: &mut Table) -> Result<()> {
    let servers = context.start_all(Launch::of)?;
    let times = context.in_turn(&servers, |server| hand_over_us(context, server))?;
    let work = "from RPUSH until the one client that waits in BLPOP has the element, median; no replica";
    table.add(work, times.into_iter().map(|own| cell(own, " µs")));
    Ok(())
}
