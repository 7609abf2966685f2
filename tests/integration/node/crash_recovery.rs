//! A node is killed at random moments while clients write. Every acknowledged write must be there, and the
//! data must match a model, apart from the one command that was in flight.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_harness::client::{Client, Reply};
use holdfast_harness::cluster::text_of;
use holdfast_harness::model::{Args, Model, random_command};
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_for_more;

use crate::BINARY;
use crate::tool::holdfast;

const WRITERS: usize = 3;

/// One writer: a model of its acknowledged writes, and the command that had no answer when the node was
/// killed.
#[derive(Default)]
struct Writer {
    model: Model,
    open: Option<Args>,
}

impl Writer {
    fn write_until(
        &mut self,
        port: u16,
        prefix: &str,
        seed: u64,
        stop: &AtomicBool,
        acknowledged: &AtomicU64,
    ) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let Ok(mut client) = Client::connect(port) else { return };
        while !stop.load(Ordering::Relaxed) {
            let args = random_command(&mut rng, prefix);
            match client.try_call(&args) {
                Ok(reply) => {
                    assert!(!matches!(reply, Reply::Error(_)), "{args:?}: {reply}");
                    self.model.apply(&args);
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Err(_) => {
                    self.open = Some(args);
                    break;
                }
            }
        }
    }

    /// Checks that the node holds what the model holds, with or without the unanswered command. Then updates
    /// the model to match the node.
    fn check(&mut self, client: &mut Client, prefix: &str, round: usize) {
        let found = Model::read(client, prefix);
        if let Some(args) = self.open.take()
            && found != self.model
        {
            self.model.apply(&args);
        }
        let difference = found.difference(&self.model);
        assert!(difference.is_empty(), "round {round}, after kill -9: {difference:#?}");
    }
}

fn kill_rounds(options: &[&str], rounds: usize) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(BINARY, directory.path(), options);
    let mut rng = fastrand::Rng::with_seed(7);
    let mut writers: Vec<Writer> = (0..WRITERS).map(|_| Writer::default()).collect();
    let acknowledged = &AtomicU64::new(0);
    for round in 0..rounds {
        node.start();
        let mut client = node.client();
        for (index, writer) in writers.iter_mut().enumerate() {
            writer.check(&mut client, &format!("w{index}:"), round);
        }
        let stop = AtomicBool::new(false);
        let (port, seed) = (node.port, rng.u64(..));
        std::thread::scope(|scope| {
            for (index, writer) in writers.iter_mut().enumerate() {
                let (stop, seed) = (&stop, seed.wrapping_add(index as u64));
                scope
                    .spawn(move || writer.write_until(port, &format!("w{index}:"), seed, stop, acknowledged));
            }
            wait_for_more(acknowledged, 10);
            // The fault comes at a random moment.
            std::thread::sleep(Duration::from_millis(rng.u64(5..200)));
            node.kill();
            stop.store(true, Ordering::Relaxed);
        });
    }
    node.start();
    let mut client = node.client();
    for (index, writer) in writers.iter_mut().enumerate() {
        writer.check(&mut client, &format!("w{index}:"), rounds);
    }
    println!("{} acknowledged writes survived {rounds} kills", acknowledged.load(Ordering::Relaxed));
}

#[test]
fn a_damaged_byte_near_the_logs_end_deletes_no_valid_record() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::started(BINARY, directory.path(), &["--appendfsync", "no"]);
    let mut client = node.client();
    // Nothing is synced, so that all of the log is above the durable watermark.
    (0..101).for_each(|number| assert!(client.call(&["SET", &format!("key:{number}"), "value"]).is_ok()));
    node.kill();
    let segment = directory.path().join("wal/00000000000000000000.wal");
    let mut bytes = std::fs::read(&segment).expect("the log's only segment");
    let at = bytes.windows(6).position(|bytes| bytes == b"key:37").expect("the log has the key");
    bytes[at] ^= 1;
    std::fs::write(&segment, &bytes).expect("it can be written");

    let tool = |arguments: &[&str]| {
        let output = holdfast(&[arguments, &[directory.path().to_str().expect("the path is text")]].concat());
        (output.status.success(), text_of(&output))
    };
    let (is_valid, text) = tool(&["wal", "verify"]);
    assert!(!is_valid && text.contains("damage at offset"), "{text}");
    node.spawn();
    assert!(!node.wait().success(), "the node starts without 63 valid records");
    assert!(node.log().contains("holdfast salvage"), "{}", node.log());
    assert!(std::fs::read(&segment).expect("it is there") == bytes, "nothing was changed");
    let (is_done, text) = tool(&["salvage", "--accept-loss"]);
    assert!(is_done, "{text}");
    node.start();
    assert_eq!(node.client().call(&["DBSIZE"]).integer(), 100);
}

#[test]
fn every_acknowledged_write_survives_50_kills_with_appendfsync_always() {
    kill_rounds(&["--appendfsync", "always"], 50);
}

#[test]
fn every_acknowledged_write_survives_kills_with_appendfsync_everysec_and_checkpoints() {
    // Small segments and a small checkpoint size: the kills also hit the sealing and the removal of segments,
    // and the writing of slot snapshots.
    kill_rounds(
        &["--appendfsync", "everysec", "--wal-segment-size", "1mb", "--checkpoint-log-size", "2mb"],
        15,
    );
}
