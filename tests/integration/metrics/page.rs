//! The built-in dashboard in a real browser. The pictures that it takes are those of
//! docs/operations/monitoring.md.

use std::time::Instant;

use holdfast_harness::background_writers::BackgroundWriters;
use holdfast_harness::browser::{self, Browser};
use holdfast_test_support::needs::require_programs;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use super::watched::{SUITE, Watched};

fn wait_for_text(browser: &Browser, wanted: &[&str]) {
    wait_for("the page", TIMEOUT, || {
        let text = browser.text();
        wanted.iter().find(|wanted| !text.contains(**wanted)).map(|wanted| format!("no {wanted:?} in {text}"))
    });
}

#[test]
fn the_page_follows_a_failover_and_says_when_it_knows_nothing() {
    require_programs(&browser::PROGRAMS);
    let (Watched { mut cluster, ports }, pictures) =
        (Watched::formed("page", &[]), SUITE.empty_directory("pictures"));
    let [master, replica] = [0, 4].map(|node| cluster.nodes[node].address());
    let writers = BackgroundWriters::start(&cluster.ports(), 1, "page");
    let browser = Browser::open(&format!("http://127.0.0.1:{}/", ports[2]));
    browser.evaluate("window.wasNotReloaded = true");
    browser.set_screen(1200, "light");
    let shard = format!("Shard 0-5460 master {master} ✓ ok replica {replica} ✓ in sync");
    wait_for_text(
        &browser,
        &["✓ OK", "6 of 6 nodes answer", "survives the loss of any one machine", &shard, "of 200.0 MiB"],
    );
    wait_for("a rate", TIMEOUT, || {
        let text = browser.text();
        let rate = text.split(" commands a second").next().and_then(|before| before.rsplit(' ').next());
        rate.is_none_or(|rate| rate == "0").then_some(text.clone())
    });
    browser.save_picture(&pictures.join("page.png"), 1100);
    writers.stop();

    cluster.wait_replicas_caught_up();
    cluster.kill9(0);
    cluster.wait_until_promoted(4);
    let promoted = Instant::now();
    let shard = format!("Shard 0-5460 master {replica} ✓ ok replica {master} ✗");
    let event = format!("{replica} has taken over shard 0-5460 from {master}");
    wait_for_text(
        &browser,
        &["▲ PROBLEM", "5 of 6 nodes answer", "Shard 0-5460 has only 1 copy", &shard, &event],
    );
    println!("the page showed the new master {:?} after all nodes knew it", promoted.elapsed());
    assert_eq!(browser.text().matches("Machine ").count(), 3, "the dead node stays on its machine");
    browser.set_screen(360, "dark");
    assert_eq!(
        browser.evaluate("document.documentElement.scrollWidth <= innerWidth"),
        true,
        "it fits a phone"
    );
    browser.save_picture(&pictures.join("page-phone.png"), 1100);

    cluster.restart(0);
    wait_for_text(&browser, &["✓ OK", &format!("replica {master} ✓ in sync")]);
    // A zone may be any text, so the page must escape it.
    cluster.stop(0);
    cluster.nodes[0].add_options(&["--cluster-zone", "<b>x"]);
    cluster.restart(0);
    wait_for_text(&browser, &["Machine <b>x"]);

    cluster.pause(2);
    wait_for_text(&browser, &["✗ NOT KNOWN", "does not answer"]);
    cluster.resume(2);
    wait_for("the page to know again", TIMEOUT, || {
        Some(browser.text()).filter(|text| text.contains("NOT KNOWN"))
    });
    assert_eq!(browser.evaluate("window.wasNotReloaded"), true);
    let elsewhere =
        "performance.getEntriesByType('resource').filter(one => !one.name.endsWith('/state.json')).length";
    assert_eq!(browser.evaluate(elsewhere), 0, "it loads nothing else");
}
