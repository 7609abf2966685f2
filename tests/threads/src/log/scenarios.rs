//! Statements about the log's positions and its `ThreadWaker` that must hold in every order of steps.

use std::sync::Arc;

use holdfast_ids::{CommitLimit, Lsn};
use loom::sync::atomic::{AtomicU64, Ordering};
use loom::thread;

use super::positions::{AckLevel, Positions};
use super::thread_waker::{ThreadWaker, Work};

/// Two threads append something and then wake the log's thread. Each may find that the other one has just
/// woken it. A later turn of the log's thread must see what each has appended. If it missed one, the loop
/// here would never end.
pub fn no_wake_up_is_lost() {
    loom::model(|| {
        let (waker, appended) =
            (Arc::new(ThreadWaker::default()), Arc::new([AtomicU64::new(0), AtomicU64::new(0)]));
        let writers: Vec<_> = (0..2)
            .map(|writer| {
                let (waker, appended) = (waker.clone(), appended.clone());
                thread::spawn(move || {
                    // Relaxed, because only the `ThreadWaker` may make this visible to the log's thread.
                    appended[writer].store(1, Ordering::Relaxed);
                    waker.request_sync();
                })
            })
            .collect();
        let is_synced = || appended.iter().all(|it| it.load(Ordering::Relaxed) == 1);
        while !is_synced() {
            assert_eq!(waker.wait(None), Work::Sync);
        }
        writers.into_iter().for_each(|writer| writer.join().expect("it ends"));
    });
}

/// Work that is asked for while the thread does something else is done afterwards, and a request to stop the
/// log is not missed either.
pub fn a_write_out_and_the_stop_of_the_log_are_both_noticed() {
    loom::model(|| {
        let waker = Arc::new(ThreadWaker::default());
        let writer = {
            let waker = waker.clone();
            thread::spawn(move || {
                waker.request_write_out();
                waker.stop();
            })
        };
        let mut begun = 0;
        while waker.wait(None) != Work::Stop {
            begun += 1;
        }
        assert!(begun <= 1);
        writer.join().expect("it ends");
    });
}

/// A master is deposed. It reports up to which position clients may have got replies, and then takes back the
/// rest. A thread that released replies in the meantime must not have gone beyond that position.
pub fn no_reply_is_released_beyond_the_position_that_a_deposed_master_reports() {
    loom::model(|| {
        let positions = Arc::new(Positions::default());
        positions.set_commit_limit(CommitLimit::Written { others: Lsn(2) });
        let writer = {
            let positions = positions.clone();
            thread::spawn(move || {
                positions.set_written(Lsn(1));
                positions.set_written(Lsn(3));
            })
        };
        let gate = {
            let positions = positions.clone();
            thread::spawn(move || positions.reached(AckLevel::Committed))
        };
        let reported = positions.set_commit_limit(CommitLimit::Nothing);
        let released = gate.join().expect("it ends");
        assert!(released <= reported, "released up to {released}, reported {reported}");
        assert_eq!(positions.reached(AckLevel::Committed), Lsn::ZERO);
        writer.join().expect("it ends");
    });
}

/// The log is replaced by another one that begins at a higher position. A reply that was held for the old log
/// must not be taken for a reply of the new one. So a thread that sees a position of the new log must see the
/// truncation, too. The reply gate looks in this order (server/src/request/reply_gate/mod.rs).
pub fn a_thread_that_sees_a_position_of_a_new_log_sees_the_truncation() {
    loom::model(|| {
        let positions = Arc::new(Positions::default());
        positions.set_written(Lsn(1));
        let reply_period = positions.reply_period();
        let cutter = {
            let positions = positions.clone();
            thread::spawn(move || positions.restart(Lsn(9), Lsn(9)))
        };
        for level in [AckLevel::Written, AckLevel::Durable] {
            let reached = positions.reached(level);
            assert!(
                reached <= Lsn(1) || positions.reply_period() != reply_period,
                "{reached} of the new log, no truncation"
            );
        }
        cutter.join().expect("it ends");
    });
}

/// A thread that waits for a position looks at it, then sleeps until it is woken. It must be woken after
/// every move that it did not see.
pub fn a_waiting_thread_wakes_when_a_position_moves() {
    let mut model = loom::model::Builder::new();
    // With three threads, loom tries every order in which at most this many steps interrupt another thread.
    model.preemption_bound = Some(3);
    model.check(|| {
        let (positions, waker) = (Arc::new(Positions::default()), Arc::new(ThreadWaker::default()));
        let waiter = positions.subscribe_waiter({
            let waker = waker.clone();
            move || waker.request_sync()
        });
        let syncer = {
            let positions = positions.clone();
            thread::spawn(move || positions.set_durable(Lsn(5)))
        };
        let committer = {
            let positions = positions.clone();
            thread::spawn(move || {
                positions.set_commit_limit(CommitLimit::Durable { others: Lsn(7) });
            })
        };
        positions.set_written(Lsn(5));
        loop {
            waiter.begin_waiting();
            if positions.durable_lsn() >= Lsn(5) && positions.committed_lsn() >= Lsn(5) {
                break;
            }
            waker.wait(None);
        }
        syncer.join().expect("it ends");
        committer.join().expect("it ends");
    });
}
