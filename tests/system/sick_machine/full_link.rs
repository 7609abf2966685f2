//! A link that is full is not sick: the same clients would fill the next master's link, too.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use holdfast_harness::client::{Client, field};

use super::SUITE;
use super::combinations::{Combination, Layout, Load, Place};
use super::holdfast::Holdfast;
use super::machines::Machines;
use super::sickness::Sickness;
use super::store::Store;

const READERS: usize = 100;
/// A master with a faulty link hands over well within this time.
const OBSERVED: Duration = Duration::from_secs(35);

#[test]
#[ignore = "it takes 40 s: .ci/stress real-sick-machines-1"]
fn timed_a_master_stays_while_readers_fill_its_link_and_says_why_writes_are_slow() {
    let sickness = Sickness::LowBandwidth;
    let combination =
        Combination { sickness, place: Place::Master, load: Load::Light, layout: Layout::ReplicaSet };
    let machines = Machines::create(&SUITE.empty_directory("full-link"), sickness).unwrap();
    let store = Holdfast::start(&machines, combination).unwrap();
    let machine = store.leading_machine().unwrap();
    let connect = || Client::connect_to(store.address_on(machine), OBSERVED).unwrap();
    let (mut writer, readers) = (connect(), Vec::from_iter((0..READERS).map(|_| connect())));
    assert!(writer.call(&["SET", "large", &"x".repeat(200_000)]).is_ok());
    machines.network.limit_bandwidth(machine, 15, Duration::from_secs(1)).unwrap();

    let (has_ended, began) = (AtomicBool::new(false), Instant::now());
    let mut last_write = Ok(true);
    std::thread::scope(|scope| {
        for mut reader in readers {
            let has_ended = &has_ended;
            scope.spawn(move || {
                while !has_ended.load(Ordering::Relaxed) && reader.try_call(&["GET", "large"]).is_ok() {}
            });
        }
        while began.elapsed() < OBSERVED && matches!(last_write, Ok(true)) {
            last_write = writer.try_call(&["SET", "small", "1"]).map(|reply| reply.is_ok());
        }
        has_ended.store(true, Ordering::Relaxed);
    });
    assert!(matches!(last_write, Ok(true)), "the master has stopped serving: {last_write:?}");
    let replication = writer.say("INFO replication");
    assert_eq!(field(&replication, "slow_writes_cause"), Some("full_link"), "{replication}");
}
