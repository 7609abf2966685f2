//! A worker reads its ready connections, runs their requests, writes the log once for all of them and
//! releases their replies. Each worker has a single-threaded runtime. A connection never moves to another
//! worker.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use holdfast_net::wire::frame::FrameKind;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::LocalSet;

use crate::net::connection;
use crate::net::worker::{Accepted, Worker};
use crate::net::workers::Offer;
use crate::node::Node;
use crate::platform::{self, BatchSender};
use crate::replica_set::service::{self, Links};
use crate::request::RunScratch;
use crate::request::reply_gate::ReplyGate;

/// Runs a worker until the node shuts down, which closes `offers`. A spare worker (`is_spare`) starts only
/// when it is offered its first connection. So it costs nothing until then, and is never given a task that
/// just one of the workers runs.
pub async fn run(node: Arc<Node>, mut offers: UnboundedReceiver<Offer>, is_spare: bool) {
    let mut first = if is_spare { offers.recv().await } else { None };
    node.stats.first_worker.get_or_init(platform::ThreadId::current);
    let scratch = RefCell::new(RunScratch::new(&node));
    let gate = ReplyGate::new(batch_sender(&node));
    let worker = Rc::new(Worker {
        node,
        gate,
        scratch,
        input: RefCell::default(),
        late_replies: Cell::new(0),
        bulk_queue: tokio::sync::Mutex::default(),
        rounds: RefCell::default(),
    });
    let local = LocalSet::new();
    local
        .run_until(async {
            let gate = tokio::task::spawn_local(release_replies(worker.clone()));
            crate::partitioned::hook_into(&worker.node, &mut worker.scratch.borrow_mut());
            let links = Links::of_worker(&worker);
            while let Some(offer) = if first.is_some() { first.take() } else { offers.recv().await } {
                let Some(accepted) = offer.take() else { continue };
                let (stream, client) = match accepted {
                    Accepted::Client { stream, client } => (stream, client),
                    Accepted::Node(connection) if connection.kind() == FrameKind::Clients => {
                        tokio::task::spawn_local(service::host(worker.clone(), *connection));
                        continue;
                    }
                    Accepted::Proxy(proxy) => {
                        tokio::task::spawn_local(service::host_proxy(worker.clone(), *proxy));
                        continue;
                    }
                    Accepted::Node(connection) => {
                        worker.scratch.borrow().serve_node(*connection);
                        continue;
                    }
                };
                match platform::adopt(stream) {
                    Ok(stream) if client.info.via_service_port => {
                        tokio::task::spawn_local(service::serve(links.clone(), stream, client));
                    }
                    Ok(stream) => {
                        tokio::task::spawn_local(connection::serve(worker.clone(), stream, client));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "an accepted connection could not be registered");
                    }
                }
            }
            gate.abort();
        })
        .await;
}

/// Sends replies by io_uring where it is enabled and available.
fn batch_sender(node: &Node) -> BatchSender {
    if !node.config.snapshot().io_uring {
        return BatchSender::unavailable();
    }
    match BatchSender::new() {
        Ok(sender) => {
            node.stats.io_uring_workers.add(1);
            sender
        }
        Err(error) => {
            tracing::debug!(%error, "io_uring is not available: replies are sent one by one");
            BatchSender::unavailable()
        }
    }
}

async fn release_replies(worker: Rc<Worker>) {
    let wake = worker.gate.waker();
    let store = worker.node.store.clone();
    worker.gate.follow(store.log());
    let waiter = store.log().positions().subscribe_waiter({
        let wake = wake.clone();
        move || wake.notify_one()
    });
    let sockets = worker.node.cluster.as_ref().map(|cluster| cluster.replica_sockets());
    let mut acknowledgements = sockets.unwrap_or_default().watcher();
    loop {
        let mut woken = pin!(wake.notified());
        poll_fn(|context| {
            if worker.gate.holds_something() || worker.late_replies.get() > 0 {
                acknowledgements.expect_input();
            }
            acknowledgements.take_input(context);
            woken.as_mut().poll(context)
        })
        .await;
        waiter.begin_waiting();
        let sent = worker.gate.flush(store.log(), worker.node.ack_level(), |reached| {
            let oldest_kept_period = store.log().positions().oldest_period_kept_in(reached.reply_period);
            worker.node.channels.deliver_and_forward(reached, oldest_kept_period, |published| {
                worker.node.cluster.as_ref().inspect(|cluster| cluster.publish(published));
            })
        });
        if !worker.gate.holds_something() {
            waiter.end_waiting();
        }
        worker.node.stats.output_bytes.add(sent as u64);
        worker.node.stats.remote_output_bytes.add(worker.gate.take_remote_bytes());
        worker.node.stats.writes.add(worker.gate.take_writes());
        if let Some(nanoseconds) = worker.gate.take_longest_wait_ns() {
            worker.node.stats.count_commit_wait(nanoseconds);
            worker.node.diagnostics.latency.add_if_slow("commit-wait", nanoseconds / 1_000_000);
        }
        if store.log().is_poisoned() {
            worker.gate.break_off_held();
        }
    }
}
