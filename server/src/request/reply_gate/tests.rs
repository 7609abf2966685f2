//! The gate between a real log and real sockets. The tests say how far the log is committed.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::task::{Context, Waker};

use holdfast_ids::{CommitLimit, SlotId};
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::Scratch;
use holdfast_storage::store::{Store, StoreConfig};

use super::*;
use crate::client::clients::Clients;
use crate::client::stream::ToClient;
use crate::node::testing::block_on;
use crate::platform::{self, ClientStream};

struct Rig {
    gate: ReplyGate,
    store: Arc<Store>,
    outlets: Vec<Rc<Outlet>>,
    /// The clients' ends of the connections.
    sockets: Vec<TcpStream>,
}

/// Runs a test with three connections, with and without batches.
fn with_rig(test: impl Fn(&Rig)) {
    for sender in [Some(BatchSender::unavailable()), BatchSender::new().ok()].into_iter().flatten() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = StoreConfig::default();
        config.log.segment_size = 1 << 20;
        let store = Store::open(directory.path(), config).unwrap().0;
        block_on(async {
            let (listener, clients) = (TcpListener::bind("127.0.0.1:0").unwrap(), Clients::default());
            let (mut outlets, mut sockets) = (Vec::new(), Vec::new());
            for _ in 0..3 {
                let stream = platform::connect("127.0.0.1", listener.local_addr().unwrap().port()).await;
                let (_, stream) = platform::split(ClientStream::Plain(stream.unwrap()));
                stream.writable().await.unwrap();
                outlets.push(Outlet::new(ToClient::Socket(stream), clients.unlisted()));
                sockets.push(listener.accept().unwrap().0);
            }
            let gate = ReplyGate::new(sender);
            gate.follow(store.log());
            test(&Rig { gate, store, outlets, sockets });
        });
    }
}

impl Rig {
    /// Appends a record, and returns its end.
    fn write(&self) -> Lsn {
        let mut scratch = Scratch::default();
        let mut data = self.store.lock(&[SlotId::from_key(b"k")], 1, &mut scratch);
        data.mutate(&Mutation::SetInteger { key: b"k".as_slice().into(), value: 1 }).unwrap();
        data.commit().unwrap()
    }

    fn reply(&self, client: usize, bytes: &[u8], lsn: Lsn) {
        let mut output = self.outlets[client].output.borrow_mut();
        output.begin_turn(self.store.log().positions().written_lsn());
        output.bytes.extend(bytes);
        output.gate(lsn);
        self.gate.submit(&self.outlets[client]);
    }

    fn mail(&self, client: usize, bytes: &[u8], point: ReplyPoint) {
        let mut output = self.outlets[client].output.borrow_mut();
        output.bytes.extend(bytes);
        output.gate_mail(Some(point), self.store.log(), AckLevel::Committed);
        self.gate.submit(&self.outlets[client]);
    }

    /// One turn, with the log committed up to `others`. Returns the number of bytes sent, and up to where
    /// messages were released. Some wait until the whole log is committed.
    fn turn(&self, others: Lsn) -> (usize, Option<Lsn>) {
        let (log, mut released) = (self.store.log(), None);
        log.positions().set_commit_limit(CommitLimit::Written { others });
        let sent = self
            .gate
            .flush(log, AckLevel::Committed, |reached| *released.insert(reached.lsn) < log.end().lsn);
        (sent, released)
    }

    fn assert_received(&self, client: usize, text: &str) {
        let mut bytes = vec![0; text.len()];
        (&self.sockets[client]).read_exact(&mut bytes).unwrap();
        assert_eq!(bytes, text.as_bytes());
    }

    fn was_woken(&self, client: usize) -> bool {
        self.outlets[client].info.wake.poll_received(&mut Context::from_waker(Waker::noop())).is_ready()
    }
}

#[test]
fn each_reply_leaves_when_its_own_lsn_is_committed() {
    with_rig(|rig| {
        let first = rig.write();
        rig.reply(0, b"a", first);
        rig.reply(1, b"bb", first);
        assert_eq!(rig.turn(Lsn::ZERO).0, 0);
        assert_eq!(rig.store.log().positions().written_lsn(), first, "the gate writes the log");
        let second = rig.write();
        rig.reply(0, b"cccc", second);
        rig.reply(2, b"dddddddd", second);
        assert_eq!((rig.turn(Lsn::ZERO).0, rig.gate.take_writes()), (0, 0));
        assert!(rig.gate.holds_something());
        assert_eq!((rig.turn(first).0, rig.gate.take_writes()), (3, 2));
        assert!(!rig.was_woken(0));
        rig.outlets[0].output.borrow_mut().wake_when_sent = true;
        assert_eq!(rig.turn(second).0, 12);
        assert!(rig.was_woken(0) && !rig.gate.holds_something());
        ["acccc", "bb", "dddddddd"].iter().enumerate().for_each(|(at, text)| rig.assert_received(at, text));
    });
}

#[test]
fn the_gate_does_not_keep_the_socket_of_a_client_that_has_left_while_its_reply_was_held() {
    with_rig(|rig| {
        let lsn = rig.write();
        rig.reply(0, b"a", lsn);
        rig.reply(1, b"b", lsn);
        rig.turn(Lsn::ZERO);
        rig.outlets[0].close(&Default::default());
        rig.gate.on_connection_end(&rig.outlets[0]);
        assert_eq!(Rc::strong_count(&rig.outlets[0]), 1);
        assert_eq!(rig.turn(lsn).0, 1);
        rig.assert_received(1, "b");
    });
}

#[test]
fn only_a_held_reply_and_a_blocked_write_are_measured() {
    with_rig(|rig| {
        let lsn = rig.write();
        rig.reply(0, b"a", Lsn::ZERO);
        rig.reply(1, b"b", lsn);
        assert_eq!(rig.turn(Lsn::ZERO).0, 1);
        rig.gate.timed(|| std::thread::sleep(std::time::Duration::from_millis(20)));
        assert!(rig.gate.take_longest_wait_ns() >= Some(20_000_000));
        rig.reply(0, b"a", Lsn::ZERO);
        assert_eq!((rig.turn(Lsn::ZERO).0, rig.gate.take_longest_wait_ns()), (1, None));
        let held_ns = monotonic_ns();
        rig.turn(Lsn::ZERO);
        let at_least_ns = monotonic_ns() - held_ns;
        rig.turn(lsn);
        assert!(rig.gate.take_longest_wait_ns() >= Some(at_least_ns));
        assert_eq!(rig.gate.take_longest_wait_ns(), None);
    });
}

#[test]
fn the_gate_writes_the_log_for_published_messages_and_follows_it_until_none_waits() {
    with_rig(|rig| {
        let (first, second) = (rig.write(), rig.write());
        rig.gate.note_messages(second);
        assert_eq!(rig.turn(first).1, Some(first));
        assert!(rig.gate.holds_something());
        assert_eq!([rig.turn(second).1, rig.turn(second).1], [Some(second), None]);
    });
}

#[test]
fn each_message_waits_for_its_own_lsn_and_none_of_an_earlier_reply_period_is_sent() {
    with_rig(|rig| {
        let (lsns, reply_period) = ([rig.write(), rig.write()], rig.store.log().positions().reply_period());
        rig.turn(Lsn::ZERO);
        for lsn in lsns {
            rig.mail(0, b"m", ReplyPoint { lsn, reply_period });
            assert_eq!(rig.turn(Lsn::ZERO).0, 0);
        }
        assert_eq!(lsns.map(|lsn| rig.turn(lsn).0), [1, 1]);
        rig.store.log().positions().drop_waiting_replies();
        rig.turn(lsns[1]);
        rig.mail(0, b"m", ReplyPoint { lsn: lsns[0], reply_period });
        assert!(rig.turn(lsns[1]).0 == 0 && rig.was_woken(0));
    });
}

#[test]
fn nothing_that_shows_data_leaves_once_the_node_has_lost_its_role() {
    with_rig(|rig| {
        let lsn = rig.write();
        rig.reply(0, b"held", lsn);
        rig.turn(Lsn::ZERO);
        rig.reply(1, b"submitted", lsn);
        rig.reply(2, b"PONG", Lsn::ZERO);
        rig.store.log().positions().drop_waiting_replies();
        assert_eq!(rig.turn(lsn), (4, None));
        let is_closed =
            |client: usize| rig.outlets[client].output.borrow().is_broken && rig.was_woken(client);
        assert_eq!([0, 1, 2].map(is_closed), [true, true, false]);
    });
}

#[test]
fn a_connection_that_ends_drops_its_held_replies_and_closes_its_socket() {
    with_rig(|rig| {
        let lsn = rig.write();
        rig.reply(0, b"held", lsn);
        rig.turn(Lsn::ZERO);
        rig.outlets[0].hang_up();
        rig.outlets[0].close(&Default::default());
        assert_eq!(rig.outlets[0].output.borrow().pending(), 0);
        assert_eq!((&rig.sockets[0]).read(&mut [0]).unwrap(), 0);
    });
}

#[test]
fn a_full_socket_wakes_its_task_which_sends_the_rest() {
    with_rig(|rig| {
        const BYTES: usize = 32 << 20;
        rig.reply(0, &vec![7; BYTES], Lsn::ZERO);
        let sent = rig.turn(Lsn::ZERO).0;
        assert!(sent < BYTES && rig.was_woken(0));
        let resumed = rig.outlets[0].resume();
        let output = rig.outlets[0].output.borrow();
        assert!(output.is_blocked && sent + resumed + output.pending() == BYTES);
    });
}

#[test]
fn the_reply_to_a_client_that_was_blocked_is_sent_first() {
    with_rig(|Rig { gate, outlets, .. }| {
        gate.submit(&outlets[0]);
        gate.submit(&outlets[1]);
        gate.submit_first(&outlets[2]);
        let submitted = gate.submitted.borrow();
        assert!(Rc::ptr_eq(&submitted[0], &outlets[2]));
        assert_eq!(submitted.len(), 3);
    });
}

#[test]
fn an_idle_connection_has_no_buffer_and_few_small_ones_are_kept_for_the_next() {
    let gate = ReplyGate::new(BatchSender::unavailable());
    let mut output = Output::default();
    for capacity in [0, SPARE_BYTES_MAX + 1].into_iter().chain([SPARE_BYTES_MAX; SPARES_KEPT + 1]) {
        output.bytes = Vec::with_capacity(capacity);
        gate.return_buffer(&mut output);
        assert_eq!(output.bytes.capacity(), 0);
    }
    assert!(gate.spares.borrow().iter().map(Vec::capacity).eq([SPARE_BYTES_MAX; SPARES_KEPT]));
    gate.lend_buffer(&mut output);
    assert_eq!(output.bytes.capacity(), SPARE_BYTES_MAX);
}
