//! An unchanged LangGraph agent loses no checkpoint while masters are killed.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::wait::wait_until;

use super::{SUITE, wait_for_search};

fn run_agent(kills: usize) {
    let python = super::libraries::python();
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), &format!("agent-{kills}"), &[]);
    wait_for_search(&set);
    let mut agent = Command::new(python);
    agent.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/replica_set/agent.py"));
    agent.args((0..3).map(|member| set.service_address(member).port().to_string()));
    let mut agent = agent.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (output, turns) = (BufReader::new(agent.stdout.take().unwrap()), AtomicU64::new(0));
    std::thread::scope(|scope| {
        // The agent ends when this is dropped, also by a panic.
        let _input = agent.stdin.take();
        scope.spawn(|| output.lines().for_each(|_| _ = turns.fetch_add(1, Relaxed)));
        for _ in 0..kills {
            let (master, before) = (set.wait_until_settled(), turns.load(Relaxed));
            wait_until("the agent's turns", || {
                turns.load(Relaxed) > before + 2 || agent.try_wait().unwrap().is_some()
            });
            set.kill9(master);
            wait_until("a new master", || (1..3).any(|other| set.is_master((master + other) % 3)));
            set.restart(master);
        }
    });
    assert!(agent.wait().unwrap().success());
    println!("{turns:?} turns through {kills} kills");
}

#[test]
fn an_agent_loses_no_checkpoint_in_two_kills() {
    run_agent(2);
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn timed_an_agent_loses_no_checkpoint_in_fifty_kills() {
    run_agent(50);
}
