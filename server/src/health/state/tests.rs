//! Tests of the judgement of nodes and clusters.

use super::*;
use holdfast_ids::Cause;
use holdfast_protocol::node_line::parse_nodes;

const NODES: &str = "aa 10.0.0.1:7000@17000 master - 0 0 1 connected 0-16383\n\
                     bb 10.0.0.2:7000@17000 slave aa 0 0 1 connected";

fn fields(text: &str) -> Fields {
    text.split(' ')
        .filter_map(|pair| pair.split_once(':'))
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .collect()
}

/// The states of a master and its replica that give these answers (`None`: no answer), and whether the
/// cluster is well. A master without an answer is marked as failed.
fn states(master: Option<&str>, replica: Option<&str>) -> (String, String, bool) {
    let answer = |text: Option<&str>| text.map(fields).ok_or(NoAnswer::Silent);
    let cluster = ClusterState::of(
        &fields("cluster_state:ok"),
        parse_nodes(&NODES.replace("master", if master.is_some() { "master" } else { "master,fail" })),
        vec![answer(master), answer(replica)],
    );
    (cluster.nodes[0].state.to_string(), cluster.nodes[1].state.to_string(), cluster.is_well)
}

#[test]
fn a_node_that_refuses_writes_or_cannot_vote_or_lead_is_never_well() {
    let (master, replica) = (
        "sync_replica0:id=bb,in_sync=yes",
        "master_link_status:up in_sync:1 setting_maxmemory-policy:allkeys-lru",
    );
    let is_well = |more: &str| states(Some(&format!("{master} {more}")), Some(replica)).2;
    let full = "used_memory:200 maxmemory:100 maxmemory_policy:volatile-lru db0:keys=5,expires=";
    assert!(is_well("cluster_can_vote:1 min_replicas_missing:0") && is_well(&format!("{full}1")));
    assert!(is_well("standby_role:standby standby_behind_ms:900"));
    assert!(is_well("standby_slowest:aa standby_backlog_bytes:1 standby_backlog_max_bytes:10"));
    assert!(is_well("paused_actions:none longest_running_script_ms:30 recent_rollbacks:1"));
    assert!(is_well("maxdata:100 used_data_fixed:10 used_data_cold:60 cold_failed_writes:3"));
    for trouble in [
        "paused_actions:write",
        "longest_running_script_ms:2500",
        "recent_rollbacks:2",
        "maxdata:100 used_data_fixed:10 used_data_cold:70",
        "cold_writes_failing:1",
        "info_hangs:1",
        "log_health:files_deleted",
        "missing_file:images/1.img",
        "scrub_damage_unrepaired:1 scrub_last_damage:crc",
        "setting_maxmemory-policy:noeviction",
        "settings_edited_in_vain:maxmemory",
        "passwords_differ:1",
        "problem_of_a_later_version:text",
        "users_from_file:1",
        "related:fenced@a:1",
        "recovered_at:a:1",
        "cluster_can_vote:0",
        "min_replicas_missing:1",
        "import_source:a:1",
        "standby_role:fenced",
        "standby_unfenced_source:a",
        "standby_role:switching",
        "standby_role:standby",
        "standby_role:standby standby_behind_ms:11000",
        "standby_role:standby standby_behind_ms:10 standby_trouble:cut",
        "standby_slowest:aa standby_silent_s:90 standby_backlog_max_bytes:10",
        "standby_slowest:aa standby_backlog_bytes:9 standby_backlog_max_bytes:10",
        &format!("{full}0"),
    ] {
        assert!(!is_well(trouble), "{trouble}");
    }
    let barred = parse_nodes(&NODES.replace("slave", "slave,nofailover"));
    let answers = vec![Err(NoAnswer::NotListening), Ok(fields(replica))];
    assert_eq!(
        ClusterState::of(&Fields::new(), barred, answers).nodes[1].state.to_string(),
        "master gone: MAY NOT TAKE OVER"
    );
}

#[test]
fn a_master_that_only_the_asking_node_misses_is_not_called_dead() {
    let answers = vec![Err(NoAnswer::CutOff), Ok(fields("master_link_status:up in_sync:1"))];
    let cluster = ClusterState::of(&Fields::new(), parse_nodes(NODES), answers);
    assert_eq!((cluster.down_reason, cluster.problems.len()), (None, 1));
    assert_eq!(
        [0, 1].map(|index| cluster.nodes[index].state.to_string()),
        ["CUT OFF from this node; its replica hears it", "in sync"]
    );
}

#[test]
fn after_a_power_cut_a_loss_is_proposed_only_without_a_synced_member() {
    let log = |kind: &str| format!("log_may_lack_writes:1 log_after_power_cut:{kind}");
    assert_eq!(states(None, Some(&log("synced in_sync:1"))).1, "master gone: WILL TAKE OVER");
    assert_eq!(states(None, Some(&log("synced in_sync:0"))).1, "master gone: OUT OF SYNC");
    assert_eq!(states(None, Some(&log("unsynced in_sync:1"))).1, "master gone: OUT OF SYNC");
    let remedy = |kind: &str| {
        let master = fields(&format!("{} cluster_down_reason:{}", log(kind), Cause::NoLease.name()));
        let answers = vec![Ok(master), Err(NoAnswer::Silent)];
        ClusterState::of(&Fields::new(), parse_nodes(NODES), answers).problems[1].remedy.concat()
    };
    assert!(remedy("synced").starts_with("no action is needed"));
    assert!(remedy("unsynced").ends_with("power cut: holdfast cluster accept-loss 10.0.0.1:7000"));
}

#[test]
fn a_lone_node_has_a_state_too() {
    let of = |text| {
        let state = ClusterState::for_lone_node("h", 1, fields(text));
        (state.nodes[0].role, state.nodes[0].state.to_string(), state.is_well)
    };
    assert_eq!(of("role:master"), ("master", "ok".into(), true));
    assert_eq!(of("role:slave master_link_status:up"), ("replica", "follows".into(), true));
    assert_eq!(of("role:slave master_link_status:down"), ("replica", "link down".into(), false));
}

#[test]
fn a_replica_set_is_well_with_a_witness_but_not_with_an_idle_member_or_only_two() {
    let info = "cluster_replica_set:main cluster_service_addresses:a:1,b:1 cluster_metadata_voters:aa,bb,cc";
    let with = |third: &str| {
        let answers = [
            "sync_replica0:id=bb,in_sync=yes archive_url:s3://a archive_state:ok",
            "master_link_status:up in_sync:1 archive_url:s3://a archive_state:ok",
            "log_health:good",
        ];
        let lines = parse_nodes(&format!("{NODES}\ncc 10.0.0.0:7000@17000 {third}"));
        let answers = answers[..lines.len()].iter().map(|text| Ok(fields(text))).collect();
        ClusterState::of(&fields(info), lines, answers)
    };
    let set = with("master,witness - 0 0 0 connected");
    assert!(set.is_well && set.machines_that_may_fail == 1, "{set:?}");
    assert_eq!((set.nodes[2].role, set.nodes[2].is_copy, set.shards[0].copies), ("witness", false, 2));
    assert_eq!(set.replica_set.unwrap().service_addresses, ["a:1", "b:1"]);
    let idle = with("master - 0 0 0 connected");
    assert!(idle.problems.iter().any(|problem| problem.what.contains("holds no copy")), "{idle:?}");
    assert!(with("").problems[0].what.contains("only 2 members"));
}

#[test]
fn the_keys_of_all_databases_count() {
    let of = |text: &str| {
        let answers = vec![Ok(fields(text)), Err(NoAnswer::Silent)];
        ClusterState::of(&Fields::new(), parse_nodes(NODES), answers).nodes[0].keys
    };
    assert_eq!(of("db0:keys=2,expires=1 db13:keys=5,expires=0 dbsize:keys=9"), Some(7));
    assert_eq!(of("log_health:good"), Some(0));
}

#[test]
fn a_node_that_refuses_the_password_is_neither_well_nor_a_copy() {
    let cluster = |line: &str, answers: [Option<&str>; 2]| {
        let answer = |answer: Option<&str>| answer.map(fields).ok_or(NoAnswer::OtherPassword);
        ClusterState::of(
            &fields("cluster_state:ok cluster_metadata_voters:aa"),
            parse_nodes(line),
            answers.into_iter().map(answer).collect(),
        )
    };
    let replica = "log_health:good master_link_status:up in_sync:1";
    let hidden_master = cluster(NODES, [None, Some(replica)]);
    assert!(!hidden_master.is_well && hidden_master.shards[0].copies == 1, "{hidden_master:?}");
    assert_eq!(hidden_master.nodes[0].state.to_string(), "NOT CHECKED: it refuses this password");
    let master = "log_health:good sync_replica0:id=bb,in_sync=yes";
    assert!(!cluster(NODES, [Some(master), None]).is_well);
}

#[test]
fn nodes_that_could_not_be_checked_never_count_towards_serving() {
    // The members `refusing` refuse the password, and have `flag` in the asked node's CLUSTER NODES.
    let state = |refusing: &[&str], flag: &str| {
        let info = fields("cluster_replica_set:main cluster_metadata_voters:aa,bb,cc");
        let mut lines = parse_nodes(&format!("{NODES}\ncc 10.0.0.3:7000@17000 slave aa 0 0 1 connected"));
        let answer = |line: &mut NodeLine| {
            if !refusing.contains(&line.id.as_str()) {
                return Ok(fields("master_link_status:up in_sync:1"));
            }
            line.flags.push(flag.to_owned());
            Err(NoAnswer::OtherPassword)
        };
        let answers = lines.iter_mut().map(answer).collect();
        ClusterState::of(&info, lines, answers)
    };
    let headline = |refusing, flag| crate::health::summary::headline(&state(refusing, flag));
    assert!(headline(&["cc"], "").1.ends_with("replica set main serves"));
    assert_eq!(state(&["cc"], "").machines_that_may_fail, 0);
    for refusing in [&["aa"][..], &["aa", "bb"], &["bb", "cc"]] {
        let (verdict, text) = headline(refusing, "");
        assert!(verdict == "PROBLEM" && text.contains("not known"), "{refusing:?}: {verdict} {text}");
        assert_eq!(headline(refusing, "fail?").0, "DOWN", "{refusing:?}");
    }
    let two_disks_lost = state(&["aa", "bb"], "fail?");
    assert_eq!(
        two_disks_lost.nodes[0].state.to_string(),
        "NOT HEARD, and a node at its address refuses this password"
    );
    assert_eq!(two_disks_lost.nodes[2].state.to_string(), "master gone: NO MAJORITY");
}

#[test]
fn a_nodes_fault_is_shown_and_a_dead_node_is_never_in_sync() {
    let master =
        "log_health:good log_written_lsn:90 server_time_usec:102000000 sync_replica0:id=bb,in_sync=yes";
    let replica = "log_health:good log_written_lsn:80 master_link_status:up in_sync:1";
    let report = |master, replica| {
        let (first, second, is_well) = states(master, replica);
        (first + " / " + &second, is_well)
    };
    assert_eq!(report(Some(master), Some(replica)), ("ok / in sync".into(), true));
    assert_eq!(report(Some(master), None), ("ok / NO ANSWER".into(), false));
    assert_eq!(report(None, Some(replica)), ("FAILED / master gone: WILL TAKE OVER".into(), false));
    let behind = replica.replace("in_sync:1", "in_sync:0");
    assert_eq!(report(None, Some(&behind)).0, "FAILED / master gone: OUT OF SYNC");
    let out = master.replace("in_sync=yes", "in_sync=no,why=link_down,since=90");
    assert_eq!(report(Some(&out), Some(replica)).0, "ok / OUT OF SYNC: link_down for 12 s");
    let local = format!("{out} write_ack:local");
    assert_eq!(report(Some(&local), Some(replica)), ("ok / follows".into(), true));
    let full = master.replace("log_health:good", "log_health:full");
    assert_eq!(report(Some(&full), Some(replica)).0, "TAKES NO WRITES: full / in sync");
    let down = format!("{master} cluster_down_reason:no_lease_from_the_voters");
    assert_eq!(report(Some(&down), Some(replica)).0, "DOWN: no_lease_from_the_voters / in sync");
    let refused = format!("{down} cluster_refused_nodes:5");
    assert_eq!(report(Some(&refused), Some(replica)).0, "DOWN: its cluster-secret differs / in sync");
}

#[test]
fn a_takeover_is_announced_only_if_the_master_has_failed_and_the_voters_can_decide() {
    use NoAnswer::{NotListening, Silent};
    // The state of the replica bb. `flag` and `answer` are the master's; `third` is the third voter's answer.
    let state = |flag: &str, answer, in_sync: u8, third: Option<&str>| {
        let mut lines = parse_nodes(&format!("{NODES}\ncc 10.0.0.3:7000@17000 master - 0 0 1 connected"));
        lines[0].flags.push(flag.to_owned());
        let replica = fields(&format!("master_link_status:down in_sync:{in_sync}"));
        let answers = vec![Err(answer), Ok(replica), third.map(fields).ok_or(Silent)];
        let cluster = ClusterState::of(&fields("cluster_metadata_voters:aa,bb,cc"), lines, answers);
        cluster.nodes.into_iter().find(|node| node.id == "bb").unwrap().state.to_string()
    };
    let leads = Some("cluster_metadata_leader:cc");
    assert_eq!(state("fail", Silent, 1, leads), "master gone: WILL TAKE OVER");
    for (flag, answer) in [("", Silent), ("fail?", Silent), ("", NotListening)] {
        assert_eq!(state(flag, answer, 1, leads), "in sync", "{flag} {answer:?}");
    }
    assert_eq!(
        state("fail", Silent, 1, Some("cluster_metadata_leader:aa")),
        "master gone: THE VOTERS HAVE NO LEADER"
    );
    assert_eq!(state("fail", Silent, 1, Some("")), "master gone: THE VOTERS HAVE NO LEADER");
    assert_eq!(state("fail", Silent, 1, None), "master gone: NO MAJORITY");
    assert_eq!(
        state("", Silent, 0, leads),
        "OUT OF SYNC",
        "no loss is proposed for a master that may be slow"
    );
    assert_eq!(state("", NotListening, 0, leads), "master gone: OUT OF SYNC");
}

#[test]
fn no_replica_is_blamed_for_a_master_that_is_slow_itself() {
    let state = |cause: &str, report: &str| {
        let master = format!("slow_writes_cause:{cause} sync_replica0:id=bb,{report}");
        states(Some(&master), Some("master_link_status:down")).1
    };
    for cause in ["own_process", "own_disk", "own_link"] {
        assert_eq!(state(cause, "in_sync=yes"), "in sync");
        assert_eq!(state(cause, "in_sync=no,why=silent"), "OUT OF SYNC: its master is slow");
        assert_eq!(state(cause, "in_sync=no,why=disk"), "OUT OF SYNC: disk");
    }
    assert_eq!(state("replica", "in_sync=yes"), "link down");
    assert_eq!(state("replica", "in_sync=no,why=silent"), "OUT OF SYNC: silent");
    assert_eq!(states(Some("info_hangs:1"), Some("master_link_status:down in_sync:1")).1, "in sync");
}

#[test]
fn a_former_master_that_is_cut_off_is_not_believed_about_replicas_and_waits() {
    let lines = format!("{NODES}\ncc 10.0.0.3:7000@17000 slave aa 0 0 1 connected");
    let former = format!(
        "role:slave sync_replica0:id=bb,in_sync=no {}slow_writes:waits",
        super::super::report::PROBLEM_PREFIX
    );
    let answers = ["sync_replica0:id=bb,in_sync=yes", "master_link_status:up in_sync:1", &former];
    let answers = answers.map(|text| Ok(fields(text))).into();
    let cluster = ClusterState::of(&fields("cluster_state:ok"), parse_nodes(&lines), answers);
    assert_eq!(cluster.nodes[1].state, NodeState::InSync);
    assert!(cluster.problems.iter().all(|problem| !problem.what.contains("waits")), "{:?}", cluster.problems);
}

#[test]
fn no_takeover_is_announced_for_a_replica_without_new_connections() {
    let state = states(None, Some("in_sync:1 slow_writes_cause:new_connections")).1;
    assert_eq!(state, "master gone: MAY NOT TAKE OVER");
}

#[test]
fn cold_files_count_as_used_disk_space() {
    let own = fields("log_bytes:1 aof_base_size:20 cold_file_bytes:300");
    assert_eq!(stats(&own).disk_used_bytes, 321);
}
