//! Members that stand still or lose power. The other timers are so long that only the rule under test can end
//! a wait.

use holdfast_harness::cluster_view::info_number;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::zeroed_log::zero_log_range;
use holdfast_ids::Lsn;
use holdfast_storage::data_dir::DataDir;
use holdfast_test_support::wait::TIMEOUT;

use super::SUITE;
use super::one_redis::{dialogue, say, send, wait_for_blocked};
use super::pops::await_reply;
use crate::tool::tool;

const NEVER: [&str; 2] = ["--replica-lag-max", "3600000"];

/// Waits until `master` leads the metadata group, and gives it the shipped `slow-replica-wait`.
fn make_impatient(set: &ReplicaSet, master: usize) {
    set.wait_until("the master to lead the metadata group", TIMEOUT, || {
        let leader = set.metadata_leader(master);
        (leader != Some(master)).then(|| format!("{leader:?} leads"))
    });
    assert!(set.ask(master, &["CONFIG", "SET", "slow-replica-wait", "50"]).is_ok());
}

#[test]
fn each_replica_in_turn_stands_still_and_costs_neither_a_write_nor_a_connection() {
    let set = ReplicaSet::formed(SUITE, "in-turn", &NEVER);
    set.hand_over_to(1);
    set.wait_until_settled();
    make_impatient(&set, 1);
    let mut clients = [0, 1, 2].map(|member| set.service_client(member));
    clients.iter_mut().for_each(|client| dialogue(client, &[("PING", "PONG")]));
    for (count, sick) in (1..).zip([0, 2, 0, 2, 0, 2]) {
        set.pause(sick);
        assert_eq!(say(&mut clients[1], "INCR count"), format!("{count}"));
        set.resume(sick);
        assert_eq!(say(&mut clients[sick], "GET count"), format!("{count}"));
    }
    assert!(!set.nodes[1].log().contains("continues alone"));
}

#[test]
fn operators_neither_promote_a_frozen_replica_nor_remove_the_healthy_one() {
    let set = ReplicaSet::formed(SUITE, "operators", &NEVER);
    make_impatient(&set, 0);
    let (frozen, healthy) = (1, 2);
    set.pause(frozen);
    dialogue(&mut set.client(0), &[("SET key value", "OK")]);
    let remove = format!("cluster remove {} --port {}", set.nodes[healthy].address(), set.nodes[0].port);
    assert!(tool(&remove).unwrap_err().contains("is the last replica in sync"));
    set.wait_until("the handover to be refused", TIMEOUT, || {
        let failover = format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 1", set.nodes[frozen].port);
        Some(say(&mut set.client(0), &failover)).filter(|reply| !reply.contains("can take over now"))
    });
    set.resume(frozen);
}

#[test]
fn a_job_for_a_worker_of_a_frozen_member_goes_back_at_once_and_outlasts_a_handover() {
    let set = ReplicaSet::formed(SUITE, "taken-back", &NEVER);
    make_impatient(&set, 0);
    let (mut producer, mut worker) = (set.service_client(0), set.service_client(1));
    for hands_over in [false, true] {
        send(&mut worker, "BRPOP jobs 0");
        wait_for_blocked(&set, 0, 1);
        set.pause(1);
        dialogue(&mut producer, &[("LPUSH jobs one", "1")]);
        await_reply(&mut producer, "LLEN jobs", "1");
        if hands_over {
            dialogue(&mut producer, &[("FAILOVER", "OK"), ("RPOP jobs", "one")]);
        }
        set.resume(1);
        assert!(hands_over || worker.read().unwrap().flat() == "jobs one");
    }
}

#[test]
fn a_job_goes_to_a_member_outside_the_set_only_when_it_shows_that_it_lives() {
    let set = ReplicaSet::formed(SUITE, "probe", &NEVER);
    make_impatient(&set, 0);
    let (mut producer, mut worker) = (set.service_client(0), set.service_client(1));
    for fate in ["wakes", "gives up", "stays silent"] {
        // This pop runs after the member has stopped, and is not itself blocked.
        worker.send_raw(b"BLMOVE jobs jobs LEFT LEFT 0\r\nRPOP jobs\r\n").unwrap();
        wait_for_blocked(&set, 0, 1);
        set.pause(1);
        dialogue(&mut producer, &[("SET before 1", "OK"), ("LPUSH jobs one", "1")]);
        await_reply(&mut producer, "LLEN jobs", "0");
        match fate {
            "wakes" => {
                set.resume(1);
                assert_eq!([(); 2].map(|()| worker.read().unwrap().flat()), ["one", "one"]);
                continue;
            }
            "gives up" => {
                // The worker's patience. One that closes within 50 ms of its pop counts as still reading.
                std::thread::sleep(std::time::Duration::from_millis(200));
                worker.disconnect();
                set.resume(1);
                worker = set.service_client(1);
            }
            _ => assert!(set.ask(0, &["CONFIG", "SET", "replica-lag-max", "3000"]).is_ok()),
        }
        await_reply(&mut producer, "LLEN jobs", "1");
        dialogue(&mut producer, &[("DEL jobs", "1")]);
    }
    assert_eq!(info_number(set.nodes[0].address(), "elements_undone").unwrap(), 2);
    assert!(
        !set.nodes[0].log().contains("has forwarded are gone"),
        "the job has waited for the node timeout"
    );
    set.resume(1);
}

#[test]
fn timed_requests_that_have_waited_for_an_election_wait_for_the_replica_too() {
    let mut set = ReplicaSet::formed(SUITE, "no-replicas", &["--min-replicas-to-write", "1"]);
    set.kill9(0);
    set.wait_until("both to notice", TIMEOUT, || {
        let views = [1, 2].map(|member| set.nodes[member].log());
        (!views.iter().all(|log| log.contains("(FAIL)"))).then(|| "the master counts as alive".into())
    });
    let mut waiting = [1, 2].map(|member| set.service_client(member));
    waiting.iter_mut().for_each(|client| send(client, "SET key value"));
    assert_eq!(waiting.map(|mut client| client.read().unwrap().flat()), ["OK", "OK"]);
}

#[test]
fn after_a_power_cut_two_members_are_enough_if_one_has_synced_each_write() {
    let mut set = ReplicaSet::formed(SUITE.with_medium_timers(), "power-cut", &[]);
    for (member, policy) in [(0, "always"), (1, "always"), (2, "always"), (2, "everysec")] {
        assert!(set.ask(member, &["CONFIG", "SET", "appendfsync", policy]).is_ok());
        set.wait_until("the directory to say so", TIMEOUT, || {
            let identity = DataDir::open_read_only(set.nodes[member].directory()).unwrap().identity();
            (identity.synced != (policy == "always")).then(|| format!("{identity:?}"))
        });
    }
    dialogue(&mut set.service_client(0), &[("SET key value", "OK")]);
    (0..3).for_each(|member| set.pause(member));
    set.kill9_all();
    for member in [1, 2] {
        // This only changes the boot id.
        zero_log_range(set.nodes[member].directory(), Lsn::ZERO, Lsn::ZERO);
        set.nodes[member].start();
    }
    set.wait_until("a master", TIMEOUT, || (!set.is_master(1) && !set.is_master(2)).then(|| "none".into()));
    let master = set.wait_until_settled();
    dialogue(&mut set.client(master), &[("GET key", "value"), ("SET next 1", "OK")]);
}
