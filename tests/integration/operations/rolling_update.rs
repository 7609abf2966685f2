//! What guards a rolling update, and what lets it reach nodes that crash.

use holdfast_harness::ports::free_port;
use holdfast_harness::replica_set::ReplicaSet;
use holdfast_harness::web;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::tool::{assert_has, tool};

#[test]
fn a_configuration_is_checked_without_a_start() {
    let folder = tempfile::tempdir().unwrap();
    let (file, data) = (folder.path().join("holdfast.conf"), folder.path().join("data"));
    let check = |lines: &str| {
        std::fs::write(&file, format!("dir {}\n{lines}\n", data.display())).unwrap();
        tool(&format!("server --check {}", file.display()))
    };
    assert_has(&check("maxmemory 1gb").unwrap(), &["the settings are valid"]);
    assert_has(&check("maxmemroy 1gb").unwrap_err(), &["holdfast.conf:2", "maxmemroy"]);
    assert_has(&check("cluster-enabled yes\nbind 192.0.2.1").unwrap_err(), &["cluster-secret"]);
    assert_has(&check("tls-port 7001\ntls-cert-file missing.crt").unwrap_err(), &["tls-"]);
    assert!(!data.exists());
}

#[test]
fn an_update_goes_on_only_to_nodes_that_the_cluster_can_spare() {
    let suite = crate::suite("rolling_update").with_medium_timers();
    let (mut set, metrics) = (ReplicaSet::stopped(suite, "order", 3, &[]), free_port());
    let addresses = set.addresses();
    set.nodes[0].add_options(&[
        "--metrics-port",
        &metrics.to_string(),
        "--cluster-seeds",
        &addresses.join(" "),
    ]);
    set.restart_all();
    set.form();
    let check = |order: &[usize]| {
        tool(&format!(
            "cluster check-restart {}",
            Vec::from_iter(order.iter().map(|&at| &*addresses[at])).join(" ")
        ))
    };
    let allows = |order| wait_for("the restart to be allowed", TIMEOUT, || check(order).err());
    let answers = |path, status| {
        wait_for(path, TIMEOUT, || Some(web::get(metrics, path)).filter(|it| it.0 != status).map(|it| it.1));
    };
    allows(&[2, 1, 0]);
    answers("/rollout", 200);
    assert_has(&check(&[1, 0]).unwrap_err(), &[&format!("holdfast cluster remove {}", addresses[2])]);

    set.kill9(1);
    allows(&[1, 2, 0]);
    wait_for("the refusal", TIMEOUT, || check(&[2, 1, 0]).ok());

    // A silent node may be serving beyond a cut, so the first member stays unready.
    set.restart(1);
    (1..3).for_each(|member| set.pause(member));
    answers("/rollout", 503);
    answers("/readyz", 503);
    (1..3).for_each(|member| set.kill9(member));
    wait_for("the update to go on", TIMEOUT, || {
        Some(web::get(metrics, "/rollout"))
            .filter(|it| it.0 != 200 || !it.1.contains("do not run"))
            .map(|it| it.1)
    });
    assert_eq!(web::get(metrics, "/readyz").0, 503);
    // Now its memory has the only copy.
    std::fs::remove_dir_all(set.directory_of(0).join("wal")).unwrap();
    answers("/rollout", 503);
    set.kill9(0);
    assert_has(&check(&[2, 1, 0]).unwrap(), &["none of these nodes runs"]);
}
