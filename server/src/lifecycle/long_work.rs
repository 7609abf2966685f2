//! Keeps the node reachable during a long-running script, or while a replica takes a long time to apply one
//! group of records. No code in this file waits for a slot.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::net::workers::Workers;
use crate::node::Node;
use crate::platform;
use crate::replica_set::service::announce_long_script;
use crate::scripting::kill;

/// The time between two checks.
const PERIOD_MS: u64 = 100;
/// A handover or a shutdown ends a script instead of waiting for it if two conditions hold: the script has
/// run for this long, and its time limit has been extended by at least as much because of the data that it
/// touches.
const AWAITED_MS_MAX: u64 = 1000;

/// Runs as long as the node does.
pub async fn watch(node: Arc<Node>, workers: Arc<Workers>) {
    let mut unapplied = None;
    let mut applying = None;
    // The start time of the long script that this node is reporting to the other members, and the tasks that
    // send these reports.
    let mut announced = None;
    loop {
        platform::sleep_ms(PERIOD_MS).await;
        let written = node.store.log().positions().written_lsn();
        let before =
            std::mem::replace(&mut unapplied, Some(node.store.applied_lsn()).filter(|lsn| *lsn < written));
        // A client that reads the slots which the replica is still updating must not block its worker thread,
        // because that thread also forwards the clients of `service-port`.
        applying = (before.is_some() && before == unapplied)
            .then(|| applying.take().unwrap_or_else(|| node.lua.scripts.begin_long_work()));

        node.lua.scripts.interrupt_late();
        let now_ms = platform::monotonic_ms();
        let ran_ms = node.lua.scripts.longest_running_ms(now_ms);
        workers.offer_again(ran_ms >= PERIOD_MS);
        announced.take_if(|(began_ms, _)| *began_ms != now_ms - ran_ms);
        if ran_ms >= PERIOD_MS && applying.is_none() {
            announced.get_or_insert_with(|| (now_ms - ran_ms, announce(&node)));
            kill::look_at_sockets(&node);
            make_way(&node);
        }
    }
}

fn announce(node: &Arc<Node>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let number = platform::rng().u64(..);
    if let Some(set) = node.replica_set().filter(|_| !node.is_replica()) {
        for member in set.view().nodes.iter().filter(|member| !member.myself) {
            platform::spawn_in(&mut tasks, announce_long_script(node.clone(), member.record.id, number));
        }
    }
    tasks
}

/// Ends the scripts that could delay a stop or a change of master for minutes.
fn make_way(node: &Node) {
    for script in node
        .lua
        .scripts
        .running()
        .iter()
        .filter(|script| script.ran_ms().min(script.earned_ms()) >= AWAITED_MS_MAX)
    {
        if !node.store.slots().are_open_to_commands() {
            // The script is run again on the next master.
            script.begin_again();
        } else if node.shutdown.is_closing() {
            script.abort("ERR the script was ended, because the node is shutting down".to_owned());
        }
    }
}
