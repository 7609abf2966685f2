//! The files of configs/monitoring, with promtool and with a real Prometheus that scrapes real incidents.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_harness::book::pages;
use holdfast_harness::certificates::make_certificates;
use holdfast_harness::loop_device::{Frozen, MountedDisk};
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::prometheus::Prometheus;
use holdfast_harness::router::Router;
use holdfast_harness::web;
use holdfast_test_support::needs::{cannot_run, require_programs};
use holdfast_test_support::wait::{TIMEOUT, wait_for};
use serde_json::{Value, json};

use super::watched::{SUITE, Watched, lone_node, lone_node_in};
use crate::tool::succeeded;

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/monitoring").join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(shipped(name)).expect("the file is shipped")
}

#[test]
fn every_rule_fires_in_its_test_and_links_to_its_remedy() {
    let (rules, cases, remedies) = (
        read("alerts.yml"),
        read("alerts-test.yml"),
        ["alerts", "alerts-archive"].map(|name| (name, pages(&[&format!("operations/runbook/{name}")]))),
    );
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().expect("a rule has a name");
        assert!(cases.contains(&format!("alertname=\"{name}\"")), "no case fires {name}");
        let remedy = remedies.iter().find(|(_, text)| text.contains(&format!("\n### {name}\n")));
        let (page, _) = remedy.unwrap_or_else(|| panic!("{name} has no remedy"));
        assert!(
            rule.contains(&format!("/runbook/{page}.md#{}\n", name.to_lowercase())),
            "{name} has no link"
        );
    }
    require_programs(&["promtool"]);
    for (args, file) in [(["test", "rules"], "alerts-test.yml"), (["check", "config"], "prometheus.yml")] {
        succeeded(&Command::new("promtool").args(args).arg(shipped(file)).output().expect("it starts"));
    }
}

/// The names of metrics in a text.
fn metrics_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words
        .filter(|word| (word.starts_with("holdfast_") || word.starts_with("redis_")) && !word.ends_with('_'))
        .collect()
}

/// Rules, dashboard and documents name only metrics that nodes have, and each panel has something to draw.
fn assert_all_queries_find_something(prometheus: &Prometheus) {
    let texts = [read("alerts.yml"), read("grafana.json"), pages(&["reference/metrics"]).to_owned()].concat();
    let mut queries: Vec<String> =
        metrics_in(&texts).into_iter().filter(|name| *name != "redis_exporter").map(str::to_owned).collect();
    // A member that is alone would set off alerts, so Prometheus does not watch it.
    let (mut member, port) =
        (Node::new(SUITE.binary, &SUITE.empty_directory("member"), &["--replica-set", "main"]), free_port());
    member.add_options(&["--metrics-port", &port.to_string()]);
    member.start();
    for name in ["holdfast_replica_set_info", "holdfast_witness"] {
        queries.retain(|query| query != name);
        wait_for(name, TIMEOUT, || Some(web::get(port, "/metrics").1).filter(|text| !text.contains(name)));
    }
    let dashboard: Value = serde_json::from_str(&read("grafana.json")).expect("the dashboard is JSON");
    let targets =
        dashboard["panels"].as_array().into_iter().flatten().flat_map(|panel| panel["targets"].as_array());
    queries.extend(targets.flatten().map(|target| {
        let query = target["expr"].as_str().expect("a panel has a query");
        query.replace("job=\"$job\"", "job=~\"holdfast.*\"").replace("$__rate_interval", "5m")
    }));
    // No standby is watched here. The tests in `standby/` look for its metrics.
    queries.retain(|query| !query.contains("holdfast_standby_"));
    for query in queries {
        wait_for("a query to find something", TIMEOUT, || {
            prometheus.query(&query).is_empty().then(|| query.clone())
        });
    }
}

/// `JOB ALERT` for each alert that this query finds.
fn alerts(prometheus: &Prometheus, query: &str) -> BTreeSet<String> {
    let named = |labels: Value| {
        let label = |name: &str| labels[name].as_str().unwrap_or_default().to_owned();
        format!("{} {}", label("job").replace("holdfast-", ""), label("alertname").replace("Holdfast", ""))
    };
    prometheus.query(query).into_iter().map(named).collect()
}

/// Each incident has a cluster or a node of its own, so that all can happen at once.
#[test]
fn each_incident_gives_its_alert_and_no_other() {
    require_programs(&["prometheus", "losetup"]);
    let files = SUITE.empty_directory("incidents");
    // Not in target/tmp: the mounts of a killed test would keep that folder from being emptied.
    let mounts = tempfile::tempdir().expect("a folder");
    let disk = MountedDisk::create(&mounts.path().join("disk"), 300 << 20).unwrap_or_else(cannot_run);
    let frozen_disk = MountedDisk::create(&mounts.path().join("frozen"), 300 << 20).expect("a second disk");
    let path = |name: &str| files.join(name).display().to_string();
    make_certificates(&files);
    let ends_soon = "req -x509 -key node.key -subj /CN=node -days 2 -out node.crt".split(' ');
    succeeded(&Command::new("openssl").args(ends_soon).current_dir(&files).output().expect("it starts"));
    std::fs::create_dir(files.join("archive")).expect("a folder");
    let archive = format!("file://{}", path("archive"));
    let timers = holdfast_harness::timers::MEDIUM_TIMERS;
    let well = [&timers[..], &["--archive", &archive, "--min-replicas-to-write", "1"]].concat();
    let well = Watched::formed("well", &well);
    let [mut master, mut shard, mut majority, mut secret] =
        ["master", "shard", "majority", "secret"].map(|name| Watched::formed(name, &timers));
    let memory = lone_node("memory", &[]);
    let full = lone_node_in(&disk.path().join("node"), &["--wal-segment-size", "1mb"]);
    let frozen = lone_node_in(&frozen_disk.path().join("node"), &["--wal-segment-size", "1mb"]);
    let behind = lone_node("behind", &["--archive-delay", "1"]);
    let (tls_port, [certificate, key]) = (free_port().to_string(), ["node.crt", "node.key"].map(path));
    let tls = ["--tls-port", &tls_port, "--tls-cert-file", &certificate, "--tls-key-file", &key];
    let tls = lone_node("tls", &[&tls[..], &["--tls-auth-clients", "no"]].concat());

    let clusters = [
        ("well", &well),
        ("master", &master),
        ("shard", &shard),
        ("majority", &majority),
        ("secret", &secret),
    ];
    let nodes =
        [("memory", &memory), ("full", &full), ("frozen", &frozen), ("behind", &behind), ("tls", &tls)];
    let jobs = clusters.map(|(name, watched)| (name, watched.ports.clone())).into_iter();
    let jobs = jobs.chain(nodes.map(|(name, (_, port))| (name, vec![*port]))).map(|(name, ports)| {
        let targets: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        json!({"job_name": format!("holdfast-{name}"), "scrape_interval": "5s", "static_configs": [{"targets": targets}]})
    });
    let config = json!({"rule_files": [shipped("alerts.yml")], "scrape_configs": jobs.collect::<Vec<_>>()});
    std::fs::write(path("prometheus.yml"), config.to_string()).expect("the file can be written");
    let prometheus = Prometheus::start(&files.join("prometheus.yml"));
    wait_for("all nodes to be scraped", TIMEOUT, || {
        (prometheus.query("up == 1").len() != 35).then(String::new)
    });

    let began = Instant::now();
    let mut writer = Router::of(&[well.cluster.nodes[0].address()], None);
    master.cluster.kill9(0);
    [0, 4].into_iter().for_each(|node| shard.cluster.kill9(node));
    [1, 2, 4, 5].into_iter().for_each(|node| majority.cluster.kill9(node));
    secret.cluster.kill9(3);
    secret.cluster.nodes[3].add_options(&["--cluster-secret", "the secret of another cluster"]);
    secret.cluster.restart(3);
    assert!(memory.0.client().call(&["CONFIG", "SET", "maxmemory", "1mb"]).is_ok());
    // The archive's folder cannot be created, because its parent is a file.
    let nowhere = format!("file://{}/archive", path("ca.crt"));
    assert!(behind.0.client().call(&["CONFIG", "SET", "archive", &nowhere]).is_ok());
    assert!(behind.0.client().call(&["SET", "key", "value"]).is_ok());
    let filled =
        Command::new("dd").args(["if=/dev/zero", "bs=1M", "of=filler"]).current_dir(disk.path()).output();
    assert!(!filled.expect("dd starts").status.success(), "the disk has an end");
    let (mut client, value) = (full.0.client(), "x".repeat(100_000));
    wait_for("the disk to be full", TIMEOUT, || {
        client.call(&["SET", "key", &value]);
        (!client.call(&["INFO", "log"]).text().contains("disk_full")).then(String::new)
    });

    let mut waiting = frozen.0.client();
    let _frozen = Frozen::new(frozen_disk.path());
    waiting.send(&["SET", "key", "value"]).expect("it is sent");

    let wanted: BTreeSet<String> = [
        "master NodeDown",
        "shard NodeDown",
        "shard SlotsNotServed",
        "majority NodeDown",
        "majority MajorityLost",
        "secret SecretsDiffer",
        "memory MemoryNearlyFull",
        "full DiskFull",
        "frozen NodeHangs",
        "behind ArchiveBehind",
        "tls CertificateEnds",
    ]
    .map(str::to_owned)
    .into();
    let mut seen = BTreeSet::new();
    wait_for("the alerts", 2 * TIMEOUT, || {
        // The pace of the writes and queries: the alerts take minutes.
        std::thread::sleep(Duration::from_secs(1));
        writer.call(&["INCR", "counter"]).expect("the cluster without an incident serves");
        let firing = alerts(&prometheus, "ALERTS{alertstate=\"firing\"}");
        assert!(firing.is_subset(&wanted), "false alerts: {:?}", firing.difference(&wanted));
        for alert in firing.iter().filter(|alert| seen.insert((*alert).clone())) {
            println!("{alert} after {:.0?}", began.elapsed());
        }
        // No other alert may be pending either, except that this machine may really have a slow disk, or
        // a memory limit.
        let all = alerts(&prometheus, "ALERTS{alertname!~\"Holdfast(DiskSlow|MemoryLimitTooLow)\"}");
        (firing != wanted || all != wanted).then(|| format!("{firing:?} fire, of {all:?}"))
    });
    assert_all_queries_find_something(&prometheus);
}
