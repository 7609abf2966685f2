//! Implements `--switch` and `--cancel`, which the operator runs in another terminal than the import itself.
//! The two processes communicate through the target: the request for a switch and its answer are stored at
//! the target's first master, as the position of a special import stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_server::platform::time::utc;

use super::batches::Position;
use super::live::shards_in;
use super::switch::FINISHED;
use super::target::{Master, State, Target};
use super::write_block;
use crate::client::servers::Servers;
use crate::print::print_line;
use crate::wait::wait_until;

/// The name of the special import stream that carries the request for a switch. The following constants are
/// the values that its position can have. `REFUSED` is followed by the reason.
pub(super) const STREAM: &str = "switch";
pub(super) const ASKED: &str = "asked";
pub(super) const TAKEN: &str = "taken";
pub(super) const REFUSED: &str = "refused ";

/// How long a request waits to be accepted, and then for its answer.
const TAKE_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for the `--on-switch` hook.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

fn no_import(target: &Target, state: &State) -> String {
    let name = &target.servers.name;
    let source = state.get("source");
    match state.get("phase") {
        "switched" => format!(
            "{name} has been switched from {source} already, so the import is finished: {}",
            state.get("summary")
        ),
        "cancelled" => format!("the import from {source} to {name} was cancelled"),
        _ => format!("no import into {name} is running"),
    }
}

/// Asks the running import to switch, and waits for its answer.
pub(super) fn ask_for_switch(target: &Arc<Target>) -> Result<()> {
    let mut first = target.masters().remove(0);
    let state = first.change(&["STATE"])?;
    ensure!(state.is_closed(), no_import(target, &state));
    let run = state.get("run").to_owned();
    ensure!(
        first.note(&run, STREAM, state.at(STREAM), ASKED)?,
        "another command has asked for the switch already"
    );
    let began = Instant::now();
    let if_lost = format!(
        "If the source is permanently lost, run holdfast standby promote --to {}",
        target.servers.name
    );
    loop {
        std::thread::sleep(Duration::from_millis(50));
        let state = first.change(&["STATE"])?;
        if state.get("phase") == "switched" {
            return report_switch(target, &mut first);
        }
        ensure!(state.is_closed(), no_import(target, &state));
        match state.at(STREAM) {
            ASKED if began.elapsed() > TAKE_TIMEOUT && first.note(&run, STREAM, ASKED, "")? => {
                bail!(
                    "not switched: no running import answers. Start the import again with --follow; it \
                     continues where it stopped.\n\
                     {if_lost}"
                );
            }
            ASKED | TAKEN => ensure!(
                began.elapsed() < ANSWER_TIMEOUT,
                "the import has not answered: check the output of the import, or start the import again"
            ),
            other => {
                let why = other.strip_prefix(REFUSED).unwrap_or("the import was restarted");
                bail!("not switched: {why}\n{if_lost}")
            }
        }
    }
}

/// Waits until the running import has finished the switch, and prints that import's final lines in this
/// terminal too.
fn report_switch(target: &Arc<Target>, first: &mut Master) -> Result<()> {
    let mut state = State::default();
    wait_until(FINISH_TIMEOUT, Duration::from_millis(20), || {
        state = first.change(&["STATE"])?;
        Ok(!state.at(FINISHED).is_empty() || state.at(STREAM).starts_with(REFUSED))
    })?;
    if !state.at(FINISHED).is_empty() {
        print_line(state.at(FINISHED));
        return Ok(());
    }
    // The import may have been killed before it opened all masters to writes.
    target.change_all(&["END", state.get("run"), state.get("summary")])?;
    print_line(format!("switched: {}", state.get("summary")));
    let unfinished = "the import has not finished --on-switch (the command that runs after the switch): \
         check the output of the import, or start the import again";
    bail!("{}", state.at(STREAM).strip_prefix(REFUSED).unwrap_or(unfinished))
}

/// Opens the target of an import to writes when the import's source is lost. Returns `false` if the servers
/// are not the target of an import. `ask` is told whether the copy is complete, and fails unless the operator
/// wants to continue.
pub(crate) fn open_without_source(servers: Servers, ask: impl FnOnce(bool) -> Result<()>) -> Result<bool> {
    let target = Target::new(servers)?;
    let states = target.change_all(&["STATE"])?;
    let name = &target.servers.name;
    let source = states[0].get("source");
    let run = states[0].get("run");
    if !states[0].is_closed() {
        return Ok(false);
    }
    ensure!(
        states.iter().all(|state| state.get("phase") == "importing"),
        "a batch was applied to {name} only in part, so its data does not match {source} at any point in time. To empty the target, run holdfast import --cancel"
    );
    let shards = shards_in(&states[0]);
    let mut is_complete = true;
    print_line(format!("{name} is the target of an import from {source}."));
    for shard in 0..shards.max(1) {
        let offsets = states.iter().map(|state| Some(Position::parse(state.at(&shard.to_string()))?.offset));
        let offset = offsets.min().flatten();
        is_complete &= offset.is_some();
        print_line(match offset {
            Some(offset) => {
                format!(
                    "The target contains the data of master {} of the source up to replication offset {offset}.",
                    shard + 1
                )
            }
            None => format!("The target's copy of master {} of the source is NOT COMPLETE.", shard + 1),
        });
    }
    let applied_ms = states.iter().filter_map(|state| state.get("applied-ms").parse().ok()).max();
    let last = applied_ms
        .map_or("Nothing has arrived".to_owned(), |ms| format!("The last change arrived at {}", utc(ms)));
    print_line(format!(
        "{last}. Later writes are lost. Nothing blocks writes at {source}: if the source comes back, keep \
         clients away from it."
    ));
    ask(is_complete)?;
    let summary = format!("the target was opened for writes without a switch from its source. {last}");
    target.change_all(&["END", run, &summary])?;
    // Mark the import as finished. Otherwise a restarted import would run its `--on-switch` hook.
    target.masters()[0].note(run, FINISHED, "", &summary)?;
    print_line(format!("promoted: {name} takes writes"));
    Ok(true)
}

/// Empties and opens the target, and lifts a write block left by an interrupted switch. `source` maps the
/// source's name, as stored at the target, to its servers and their login.
pub(super) fn cancel(target: &Arc<Target>, source: impl FnOnce(&str) -> Result<Servers>) -> Result<()> {
    let state = target.masters()[0].change(&["CANCEL"])?;
    if state.get("phase") != "cancelled" {
        bail!("{}. Nothing was changed", no_import(target, &state));
    }
    target.change_all(&["CANCEL"])?;
    if !state.at(write_block::STREAM).is_empty() {
        write_block::lift(&source(state.get("source"))?, state.at(write_block::STREAM)).context(
"the target is empty and open, but the source is still write-blocked. Run --cancel again, with the --from options of the import")?;
    }
    print_line(format!(
        "cancelled: {} takes writes, and no longer holds any keys or functions from {}",
        target.servers.name,
        state.get("source")
    ));
    Ok(())
}
