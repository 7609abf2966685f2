//! `metrics-port` of real nodes, with its consumers: curl, Prometheus and a browser.

/// The alert rules and the Grafana dashboard.
mod alerts;
/// The built-in dashboard.
mod page;
/// Clusters whose nodes have a `metrics-port`.
mod watched;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use holdfast_harness::cluster::text_of;
use holdfast_harness::ports::free_port;
use holdfast_harness::process::Node;
use holdfast_harness::timers::MEDIUM_TIMERS;
use holdfast_harness::web::{self, get};
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use watched::{SUITE, Watched};

/// Waits until a node's metrics have these series with these values.
fn wait_for_metrics(port: u16, wanted: &[(&str, f64)]) {
    wait_for("the metrics", TIMEOUT, || {
        let text = get(port, "/metrics").1;
        let value = |series: &str| {
            text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
        };
        let differs = wanted.iter().find(|(series, wanted)| value(series) != Some(*wanted));
        differs.map(|(series, wanted)| format!("{series} is {:?}, not {wanted}", value(series)))
    });
}

fn wait_for_readiness(port: u16, status: u16, text: &str) {
    wait_for("/readyz", TIMEOUT, || {
        let answer = get(port, "/readyz");
        (answer.0 != status || !answer.1.contains(text)).then(|| format!("{answer:?}"))
    });
}

#[test]
fn metrics_and_health_checks_follow_the_loss_of_one_machine_and_of_two() {
    let Watched { mut cluster, ports } = Watched::formed("machines", &MEDIUM_TIMERS);
    let in_sync = format!(
        "holdfast_replica_in_sync{{id=\"{}\",address=\"{}\"}}",
        &cluster.id(4)[..8],
        cluster.nodes[4].address()
    );
    let (spare, waits) = ("holdfast_machines_that_may_fail", "holdfast_write_waits_for{what=\"replicas\"}");
    wait_for_metrics(
        ports[0],
        &[(spare, 1.0), ("holdfast_fewest_copies", 2.0), (&in_sync, 1.0), (waits, 1.0)],
    );
    ports.iter().for_each(|&port| wait_for_readiness(port, 200, "ok"));
    [1, 4].into_iter().for_each(|node| cluster.kill9(node));
    let leads =
        format!("holdfast_master{{shard=\"{}\"}}", &cluster.ask(5, &["CLUSTER", "MYSHARDID"]).text()[..8]);
    wait_for_metrics(ports[5], &[(&leads, 1.0)]);
    let on_disk = "holdfast_write_waits_for{what=\"own_disk\"}";
    wait_for_metrics(
        ports[0],
        &[(spare, 0.0), ("holdfast_fewest_copies", 1.0), (&in_sync, 0.0), (on_disk, 1.0)],
    );
    wait_for_readiness(ports[0], 200, "ok");
    [2, 5].into_iter().for_each(|node| cluster.kill9(node));
    wait_for_readiness(ports[0], 503, "waiting for a majority");
    assert_eq!(get(ports[0], "/healthz").0, 200, "a restart would not help");
    wait_for_metrics(ports[0], &[("holdfast_cluster_down{reason=\"no_majority_of_voters_heard\"}", 1.0)]);
}

#[test]
fn a_node_that_would_answer_clients_with_nothing_is_not_ready() {
    let empty = ["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"];
    let (mut node, port) = (Node::new(SUITE.binary, &SUITE.empty_directory("empty"), &empty), free_port());
    node.add_options(&["--metrics-port", &port.to_string()]);
    node.start();
    wait_for_readiness(port, 503, "in no cluster");
}

#[test]
fn the_page_asks_without_a_command_and_sees_what_holds_clients_up() {
    let Watched { cluster, ports } =
        Watched::formed("asking", &["--io-threads", "2", "--busy-reply-threshold", "15000"]);
    let wait_for_state = |wanted: &str| {
        wait_for(wanted, TIMEOUT, || {
            Some(get(ports[0], "/state.json").1).filter(|state| !state.contains(wanted))
        });
    };
    let mut client = cluster.client(1);
    assert!(client.call(&["CONFIG", "RESETSTAT"]).is_ok());
    wait_for_state("\"verdict\":\"OK\"");
    assert!(!client.call(&["INFO", "commandstats"]).text().contains("cmdstat_info"));
    client.set_timeout(TIMEOUT);
    client.send(&["EVAL", "while true do end", "0"]).expect("it is sent");
    wait_for_state("BUSY: a script has run");
    let mut killer = TcpStream::connect(cluster.nodes[1].address()).expect("the port is open");
    killer.write_all(b"SCRIPT KILL\r\n").expect("it is sent");
    client.read().expect("the script ends");
    assert!(client.call(&["CLIENT", "PAUSE", "600000", "ALL"]).is_ok());
    wait_for_state("PAUSED: all commands wait");
}

#[test]
fn commands_are_counted_and_nothing_of_a_client_is_shown() {
    let (node, port) = watched::lone_node("private", &["--requirepass", "PRIVATE-password"]);
    let mut client = node.client();
    assert!(client.call(&["AUTH", "PRIVATE-password"]).is_ok());
    assert!(client.call(&["CLIENT", "SETNAME", "PRIVATE-name"]).is_ok());
    assert!(client.call(&["SET", "PRIVATEKEY", "PRIVATEVALUE", "EX", "1000"]).is_ok());
    assert!(client.call(&["LPUSH", "PRIVATEKEY", "x"]).is_error_code("WRONGTYPE"));
    let script = "return redis.error_reply(redis.call('GET', KEYS[1]) .. ' is wrong')";
    assert!(client.call(&["EVAL", script, "1", "PRIVATEKEY"]).is_error_code("PRIVATEVALUE"));
    let counted = [
        "redis_commands_total{cmd=\"set\"}",
        "redis_commands_latencies_usec_bucket{cmd=\"set\",le=\"+Inf\"}",
        "redis_commands_failed_calls_total{cmd=\"lpush\"}",
        "redis_errors_total{err=\"WRONGTYPE\"}",
        "redis_errors_total{err=\"other\"}",
        "redis_db_keys_expiring{db=\"db0\"}",
    ];
    wait_for_metrics(port, &counted.map(|series| (series, 1.0)));
    for path in ["/metrics", "/state.json"] {
        let (status, text) = get(port, path);
        assert!(status == 200 && !text.contains("PRIVATE") && !text.contains("127.0.0.1"), "{path}: {text}");
    }
    let status =
        crate::tool::ok_status(&["--port", &node.port.to_string(), "--password", "PRIVATE-password"]);
    assert!(status.starts_with("OK "), "{status}");
    require_programs(&["promtool"]);
    let check = format!("curl -s --noproxy '*' 127.0.0.1:{port}/metrics | promtool check metrics");
    let said = text_of(&Command::new("sh").args(["-c", &check]).output().expect("sh starts"));
    // Ignore complaints about `redis_` metrics: they keep the names that redis_exporter uses.
    assert!(said.lines().all(|line| line.is_empty() || line.starts_with("redis_")), "{said}");
}

#[test]
fn idle_and_hostile_connections_keep_no_health_check_out() {
    let (node, port) = watched::lone_node("hostile", &[]);
    let files = || std::fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("the node runs").count();
    let before = files();
    let connect = || TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    let idle: Vec<TcpStream> = (0..300).map(|_| connect()).collect();
    assert_eq!(get(port, "/healthz"), (200, "ok\n".to_owned()));
    assert!(files() < before + 100, "{} files for {} idle connections", files() - before, idle.len());
    let mut endless = connect();
    endless.write_all(b"GET / HTTP/1.1\r\nX: ").expect("it is read");
    assert!((0..1000).any(|_| endless.write_all(&[b'x'; 1 << 20]).is_err()), "a head without an end is read");
    let (mut as_redis, mut answer) = (connect(), String::new());
    as_redis.write_all(b"*1\r\n$8\r\nFLUSHALL\r\n").expect("it is read");
    as_redis.read_to_string(&mut answer).expect("it is answered");
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    assert_eq!(web::curl(&["--request", "POST", &format!("127.0.0.1:{port}/")]).0, 405);
    assert_eq!(get(port, "/../etc/passwd").0, 404);
    assert!(TcpStream::connect(("127.0.0.2", port)).is_err(), "it listens on 127.0.0.1 only");
}
