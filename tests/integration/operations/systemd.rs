//! A node under a supervisor: what it reports to systemd through NOTIFY_SOCKET, and how well the systemd unit
//! confines it. The system tests in `three_machines` have real machines under systemd.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_harness::process::Node;
use holdfast_harness::supervisor::Supervisor;
use holdfast_test_support::needs::cannot_run;
use holdfast_test_support::wait::wait_for;
use tempfile::TempDir;

use crate::BINARY;

const WATCHDOG: Duration = Duration::from_secs(1);
/// How long to wait for something that can take a while on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a worker hangs, in seconds: several times what the test needs to notice it.
const HANG: &str = "12";

fn supervised(options: &[&str]) -> (TempDir, Supervisor, Node) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(BINARY, &directory.path().join("data"), options);
    let supervisor = Supervisor::of(&mut node);
    node.set_environment("WATCHDOG_USEC", &WATCHDOG.as_micros().to_string());
    node.start();
    (directory, supervisor, node)
}

#[test]
fn the_watchdog_is_not_notified_while_a_worker_hangs() {
    let (_directory, supervisor, node) = supervised(&["--io-threads", "2", "--enable-debug-command", "yes"]);
    assert!(supervisor.is_notified("READY=1", TIMEOUT), "{}", node.log());
    assert!(supervisor.is_notified("WATCHDOG=1", TIMEOUT), "{}", node.log());
    let mut client = node.client();
    client.send(&["DEBUG", "SLEEP", HANG]).expect("sent");
    // The node notices the hang after half of the watchdog's time.
    let is_silent = |_| {
        std::thread::sleep(WATCHDOG);
        supervisor.discard_notifications();
        !supervisor.is_notified("WATCHDOG=1", WATCHDOG * 2)
    };
    // Try three times: when the whole machine stalls for a moment, the node restarts its timer for hangs.
    assert!((0..3).any(is_silent), "alive although a worker hangs\n{}", node.log());
    assert!(node.log().contains("who=\"worker-"), "the log must name the worker\n{}", node.log());
    assert!(client.read().expect("it wakes up").is_ok());
    assert!(supervisor.is_notified("WATCHDOG=1", TIMEOUT), "the worker is back\n{}", node.log());
}

#[test]
fn the_watchdog_is_notified_while_a_worker_runs_a_long_command() {
    let (_directory, supervisor, node) = supervised(&["--io-threads", "2", "--busy-reply-threshold", "6000"]);
    assert!(supervisor.is_notified("READY=1", TIMEOUT), "{}", node.log());
    let mut client = node.client();
    client.send(&["EVAL", "while true do end", "0"]).expect("sent");
    // A thread that reports no progress would count as hung after half of the watchdog's time.
    std::thread::sleep(WATCHDOG * 2);
    // The node counts that time anew whenever its watchdog wakes late.
    wait_for("the warning", TIMEOUT, || {
        Some(node.log()).filter(|log| !log.contains("busy with a long-running"))
    });
    supervisor.discard_notifications();
    assert!(supervisor.is_notified("WATCHDOG=1", WATCHDOG * 2), "{}", node.log());
    let log = node.log();
    assert!(log.contains("busy with a long-running command") && !log.contains("hangs"), "{log}");
    assert!(client.read().is_ok(), "the script ends\n{}", node.log());
}

#[test]
fn a_lone_cluster_node_notifies_systemd_when_it_is_ready_and_when_it_stops() {
    let (_directory, supervisor, mut node) = supervised(&["--cluster-enabled", "yes"]);
    assert!(supervisor.is_notified("READY=1", TIMEOUT), "{}", node.log());
    assert!(supervisor.is_notified("WATCHDOG=1", TIMEOUT), "the bus answers\n{}", node.log());
    assert!(node.terminate().success());
    assert!(supervisor.is_notified("STOPPING=1", TIMEOUT), "{}", node.log());
}

#[test]
fn systemd_analyze_rates_the_units_exposure_as_ok() {
    ["holdfast@.service", "holdfast-standby.service", "holdfast-proxy.service"]
        .into_iter()
        .for_each(assert_little_exposed);
}

/// When the installed package's script fails, dpkg asks that of the incoming package instead.
#[test]
fn the_package_does_not_override_a_later_versions_refusal_to_be_replaced() {
    let goes_on =
        |step| Command::new("sh").args(["../configs/debian/prerm", step, "1.1.0"]).status().unwrap();
    assert!(goes_on("upgrade").success() && !goes_on("failed-upgrade").success());
}

fn assert_little_exposed(name: &str) {
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/systemd").join(name);
    // An instance of the template needs a file of its own name.
    let directory = tempfile::tempdir().expect("a temporary directory");
    let instance = directory.path().join(name.replace('@', "@7000"));
    std::fs::copy(unit, &instance).expect("the unit can be copied");
    let output = Command::new("systemd-analyze")
        .args(["security", "--no-pager", "--offline=true", "--threshold=30"])
        .arg(&instance)
        .output();
    let Ok(output) = output else {
        return cannot_run("systemd-analyze is not installed (package systemd)");
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    if error.contains("Unknown") || error.contains("unrecognized option") {
        return cannot_run(format!("this systemd-analyze is too old to look at a file: {error}"));
    }
    println!("{}", text.lines().last().unwrap_or_default());
    assert!(output.status.success(), "the exposure is above 3.0\n{text}\n{error}");
}
