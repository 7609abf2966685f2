//! Planned switches back and forth, while processes and links fail.

use std::time::Duration;

use holdfast_harness::cluster::{ClusterUnderTest, slot_of};
use holdfast_harness::process::Node;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_test_support::long_run::is_long_run;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::support::*;
use crate::tool::{assert_has, tool};

/// Switches to this cluster, whatever has become of an earlier request. A slow machine needs a long pause.
fn switch(to: &str, service: &Service) {
    wait_for("the switch", 2 * TIMEOUT, || {
        match tool(&format!("standby switch --max-pause 20s --to {to}")) {
            Err(error) if !error.contains("takes writes since") => Some(error + &service.screen()),
            _ => None,
        }
    });
}

/// Kills the master of a slot, and starts it again.
fn restart_master(cluster: &mut ClusterUnderTest, slot: u16) {
    let master = cluster.master_of_slot(0, slot);
    cluster.kill9(master);
    cluster.restart(master);
}

#[test]
fn a_replica_set_is_switched_with_a_fault_at_every_step() {
    let mut sets = ["steps-a", "steps-b"].map(|name| ReplicaSet::formed(SUITE, name, &SMALL[..2]));
    let link = Link::default();
    let [from, to] = sets.each_ref().map(|set| link.to(set.service_address(0)));
    let names = sets.each_ref().map(|set| set.addresses().join(","));
    let ports =
        sets.each_ref().map(|set| Vec::from_iter((0..3).map(|member| set.service_address(member).port())));
    let (writers, mut service) = (Writers::start(&ports), Service::follow(&from, &to, &[]));
    service.wait_until_caught_up(&names[1]);
    take_copies(&sets[0].nodes);
    // A switch changes five roles. The last change is its answer to the operator.
    for round in 0..if is_long_run() { 40 } else { 10 } {
        let (standby, (step, is_delivered)) = (1 - round % 2, (1 + round % 10 / 2, round % 2 == 0));
        service.wait_until_caught_up(&names[standby]);
        let sprung = link.stop_change(step, is_delivered);
        std::thread::scope(|scope| {
            scope.spawn(|| tool(&format!("standby switch --max-pause 20s --to {}", names[standby])));
            sprung.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("round {round}: {}", service.screen()));
            match (round + round / 4 + round / 10) % 4 {
                0 => service = Service::follow(&from, &to, &[]),
                1 => {}
                side => {
                    assert_eq!(take_copies(&sets[side - 2].nodes), 0, "round {round}");
                    restart_master(&mut sets[side - 2], 0);
                }
            }
            link.cut();
        });
        switch(&names[standby], &service);
        writers.wait_for_more();
    }
    let acknowledged = writers.stop();
    service.wait_until_caught_up(&names[1]);
    assert_has_all(&lists(&ports[0]), &acknowledged, u64::MAX);
    assert_eq!(lists(&ports[0]), lists(&ports[1]));
    assert_eq!(sets.each_ref().map(|set| take_copies(&set.nodes)), [0, 0]);
}

#[test]
fn three_shards_and_two_are_switched_ten_times_while_slots_move_and_processes_die() {
    let mut clusters = [cluster("ten-a", 3, 1), cluster("ten-b", 2, 1)];
    let (names, ports) =
        (clusters.each_ref().map(|it| it.addresses().join(",")), clusters.each_ref().map(|it| it.ports()));
    let follow = || Service::follow(&names[0], &names[1], &[]);
    let move_slot = |cluster: &ClusterUnderTest, writer: usize| {
        let slot = slot_of(&format!("writer:{}", writer % Writers::COUNT));
        let owner = cluster.master_of_slot(0, slot);
        let other = cluster.shards(0).into_iter().map(|(master, _)| master).find(|it| *it != owner).unwrap();
        let slot = slot.to_string();
        cluster
            .ask(owner, &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &slot, &slot, "NODE", &cluster.id(other)]);
    };
    clusters[0].nodes.iter().for_each(|node| drop(node.say("DEBUG POPULATE 20000")));
    let writers = Writers::start(&ports);
    // The first copy is interrupted at ever later moments.
    for round in 0..6 {
        let service = follow();
        service.wait_for(&names[1]);
        std::thread::sleep(Duration::from_millis(20 << round));
        match round {
            1 | 3 => restart_master(&mut clusters[round / 2], 9000),
            0 => move_slot(&clusters[0], 0),
            _ => {}
        }
    }
    let mut service = follow();
    service.wait_until_caught_up(&names[1]);
    take_copies(&clusters[0].nodes);
    for round in 0..10 {
        let (source, standby) = (round % 2, 1 - round % 2);
        clusters[source].wait_until_whole();
        move_slot(&clusters[source], round);
        std::thread::scope(|scope| {
            scope.spawn(|| tool(&format!("standby switch --max-pause 20s --to {}", names[standby])));
            std::thread::sleep(Duration::from_millis(200 + 50 * round as u64));
            match round % 5 {
                0 | 2 => service = follow(),
                1 => clusters[source].nodes.iter().for_each(|node| drop(node.say("CLIENT KILL TYPE normal"))),
                side => {
                    assert_eq!(
                        take_copies(&clusters[side - 3].nodes),
                        0,
                        "round {round}: {}",
                        service.screen()
                    );
                    restart_master(&mut clusters[side - 3], 1700 * round as u16);
                }
            }
        });
        switch(&names[standby], &service);
        writers.wait_for_more();
        service.wait_until_caught_up(&names[source]);
    }
    let acknowledged = writers.stop();
    service.wait_until_caught_up(&names[1]);
    assert_has_all(&lists(&ports[0]), &acknowledged, u64::MAX);
    assert_eq!(lists(&ports[0]), lists(&ports[1]));
    assert_eq!(clusters.each_ref().map(|it| take_copies(&it.nodes)), [0, 0]);
}

#[test]
fn a_switch_without_a_service_is_withdrawn_and_a_frozen_source_can_be_opened_by_hand() {
    let ((source, from), (mut standby, to)) = (lone_node("frozen-a", &[]), lone_node("frozen-b", &[]));
    let link = Link::default();
    let far = link.to(standby.address());
    Service::follow(&from, &far, &[]).wait_until_caught_up(&to);
    assert_has(
        &tool(&format!("standby switch --to {to}")).unwrap_err(),
        &["no holdfast standby follow answers"],
    );
    let service = Service::follow(&from, &far, &[]);
    service.wait_until_caught_up(&to);
    assert_eq!(source.say("SET k 1"), "OK");

    // The standby opens, and its region is lost before anybody hears of it.
    let sprung = link.stop_change(2, true);
    let asking = Service::start({
        let mut command = std::process::Command::new(crate::BINARY);
        command.args(["standby", "switch", "--max-pause", "20s", "--to", &to]);
        command
    });
    sprung.recv_timeout(TIMEOUT).unwrap();
    drop((service, asking));
    wait_for("the standby to open", TIMEOUT, || Some(standby.say("SET only there")).filter(|it| it != "OK"));
    let token = standby.client().run_all(&["HF.LOCK l me PX 1"]).integer();
    standby.kill();
    assert_has(&source.say("SET k 2"), &["READONLY this node is switching over"]);
    assert_has(
        &tool(&format!("status --port {}", source.port)).unwrap_err(),
        &[&format!("promote --to {from}")],
    );
    tool(&format!("standby promote --yes --to {from}")).unwrap();
    assert_eq!(source.say("SET k 3"), "OK");
    // More than a promotion of the standby would have added at that time.
    assert!(source.client().run_all(&["HF.LOCK l me PX 1"]).integer() > token + (1 << 45) + (1 << 20));

    standby.start();
    let service = Service::follow(&from, &to, &[]);
    service.wait_for("may have data that");
    assert_eq!(standby.say("GET only"), "there");
    tool(&format!("standby copy-again --from {from} --to {to}")).unwrap();
    service.wait_until_caught_up(&to);
    assert_eq!([standby.say("GET k"), standby.say("EXISTS only")], ["3", "0"]);
    assert_has(&service.screen(), &["superseded", "holdfast wal diff"]);
}

#[test]
fn a_switch_reports_the_whole_pause_when_the_source_stays_frozen_after_an_attempt() {
    let ((source, from), (_standby, to)) = (lone_node("pause-a", &[]), lone_node("pause-b", &[]));
    let link = Link::default();
    let service = Service::follow(&link.to(source.address()), &to, &[]);
    service.wait_until_caught_up(&to);
    // The source freezes, and the service waits for its answer for three quarters of the pause.
    let _sprung = link.stop_change(1, true);
    let said = tool(&format!("standby switch --max-pause 4s --to {to}")).unwrap_or_else(|text| text);
    let seconds = said.split_once(" s without writes").and_then(|(before, _)| before.rsplit(' ').next());
    assert!(seconds.is_some_and(|it| it.parse::<f64>().unwrap() >= 3.0), "{from}: {said}");
}

#[test]
fn while_a_password_is_changed_no_switch_is_made_and_other_users_are_still_copied() {
    let admin = ["--user", "admin on >pw ~* &* +@all", "--requirepass", "old"];
    let ((mut source, from), (mut standby, to)) =
        (lone_node("rotated", &admin), lone_node("rotating", &admin));
    let login = ["--user", "admin", "-a", "pw", "--from-user", "admin", "--from-password", "pw"];
    let take_first_step = |node: &mut Node| {
        node.terminate();
        node.add_options(&["--requirepass", "new", "--requirepass-previous", "old"]);
        node.start();
    };
    take_first_step(&mut standby);
    source.client().run_all(&["AUTH old", "ACL SETUSER shop on >fresh"]);
    let service = Service::follow(&from, &to, &login);
    wait_for("the user after default", TIMEOUT, || {
        Some(standby.say("AUTH shop fresh")).filter(|it| it != "OK")
    });
    take_first_step(&mut source);
    wait_for("the refusal", TIMEOUT, || {
        let refusal = tool(&format!("standby switch --to {to} --user admin -a pw")).unwrap_err();
        (!refusal.contains("first finish the change of the password")).then(|| refusal + &service.screen())
    });
}

#[test]
fn a_database_or_an_index_that_appears_just_before_the_source_freezes_stops_the_switch() {
    for (name, option, lines, why) in [
        ("late-database", ["--databases", "1"], vec!["SELECT 1", "SET k 1"], "uses database 1"),
        ("late-index", ["--search-indexes", "no"], vec!["FT.CREATE i SCHEMA t TAG"], "has search indexes"),
    ] {
        let (source, _) = lone_node(&format!("{name}-a"), &[]);
        let (standby, to) = lone_node(&format!("{name}-b"), &option);
        let link = Link::default();
        let service = Service::follow(&link.to(source.address()), &to, &[]);
        service.wait_until_caught_up(&to);
        let mut client = source.client();
        link.before_next_change(move || drop(client.run_all(&lines)));
        // This command would wait for 20 s until the obstacle is gone, so it runs in the background.
        let mut command = std::process::Command::new(crate::BINARY);
        command.args(["standby", "switch", "--max-pause", "20s", "--to", &to]);
        let _asking = Service::start(command);
        service.wait_for(&format!("not switched: the source {why}"));
        wait_for("the source to open", TIMEOUT, || Some(source.say("SET k 2")).filter(|it| it != "OK"));
        assert_has(&standby.say("SET k 3"), &["READONLY"]);
    }
}
