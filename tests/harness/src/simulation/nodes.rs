//! Nodes on simulated hosts. They can be started, killed, paused, and lose their power.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use holdfast_storage::store::Store;
use tokio::task::LocalSet;

use super::running_node::{CurrentNode, set_store, store_of};
use super::trace::note;

/// The clients' port of every node.
pub const PORT: u16 = 7000;
/// The service port of every member of a replica set. It forwards to the master.
pub const SERVICE_PORT: u16 = 6379;
/// `cluster-node-timeout`, ms.
pub const NODE_TIMEOUT_MS: u64 = 1000;

/// A node with its host, its options and its state.
pub struct NodeHost {
    /// Its number.
    pub index: usize,
    /// Its host's name.
    pub name: String,
    /// Its machine, whose disk and power it shares.
    pub machine: String,
    /// Its host's address.
    pub ip: Cell<Option<IpAddr>>,
    /// Options besides those that all nodes have.
    options: RefCell<Vec<String>>,
    paused: Cell<bool>,
    /// The node gets no CPU until this time.
    pub starved_until: Cell<Option<Duration>>,
    /// If it stutters: for how long it stands still, and for how long it then runs, in ms.
    pub stutter: Cell<Option<(u64, u64)>>,
    waker: RefCell<Option<Waker>>,
    /// Whether it was started, and has neither ended nor been killed.
    up: Cell<bool>,
    /// How often it was started again.
    pub restarts: Cell<u64>,
    /// Why it last ended by itself, or did not start.
    ended: RefCell<Option<String>>,
}

impl NodeHost {
    /// A node of a machine, with its options.
    pub fn new(index: usize, machine: usize, options: &[String]) -> Rc<Self> {
        Rc::new(Self {
            index,
            name: format!("n{index}"),
            machine: format!("m{machine}"),
            ip: Cell::new(None),
            options: RefCell::new(options.to_vec()),
            paused: Cell::new(false),
            restarts: Cell::new(0),
            starved_until: Cell::new(None),
            stutter: Cell::new(None),
            waker: RefCell::new(None),
            up: Cell::new(false),
            ended: RefCell::default(),
        })
    }

    /// Adds an option, from its next start on.
    pub fn add_option(&self, name: &str, value: &str) {
        self.options.borrow_mut().extend([format!("--{name}"), value.to_owned()]);
    }

    /// This node's own options, besides those that all nodes have.
    pub fn options(&self) -> Vec<String> {
        self.options.borrow().clone()
    }

    /// The directory of its data.
    pub fn directory(&self) -> PathBuf {
        format!("/simulated/{}/{}", self.machine, self.name).into()
    }

    /// Its address for clients.
    ///
    /// # Panics
    /// When its host has not been created yet.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip.get().expect("the node has a host"), PORT)
    }

    /// Whether it runs, paused or not.
    pub fn is_up(&self) -> bool {
        self.up.get()
    }

    /// Its data; `None` before they are loaded, and after the node has ended.
    pub fn store(&self) -> Option<Arc<Store>> {
        store_of(self.index)
    }

    /// Why it ended by itself, or did not start; `None` while it runs.
    pub fn ended(&self) -> Option<String> {
        if self.is_up() { None } else { self.ended.borrow().clone() }
    }

    /// Whether it is paused.
    pub fn is_paused(&self) -> bool {
        self.paused.get()
    }

    /// Pauses the node (SIGSTOP), or lets it go on (SIGCONT).
    pub fn set_paused(&self, paused: bool) {
        self.paused.set(paused);
        if !paused && let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Gives the node a processor again, if it is time for that.
    pub fn end_starving(&self, now: Duration) {
        if self.starved_until.get().is_some_and(|until| until <= now) {
            self.starved_until.set(None);
            self.set_paused(self.is_paused());
        }
    }

    /// Notes that the node was killed.
    pub fn set_down(&self) {
        self.up.set(false);
        self.paused.set(false);
        set_store(self.index, Weak::new());
    }

    fn arguments(&self) -> Vec<String> {
        let mut arguments: Vec<String> = Vec::new();
        let mut option = |name: &str, value: &str| {
            arguments.push(format!("--{name}"));
            arguments.push(value.to_owned());
        };
        option("port", &PORT.to_string());
        option("bind", "0.0.0.0");
        option("protected-mode", "no");
        option("dir", &self.directory().to_string_lossy());
        option("cluster-enabled", "yes");
        option("cluster-secret", "a secret of this world");
        option("cluster-node-timeout", &NODE_TIMEOUT_MS.to_string());
        option("cluster-zone", &self.machine);
        // After each round of faults, every node must be in the shard in which it began. So nodes must not
        // change shards by themselves.
        option("cluster-allow-replica-migration", "no");
        option("io-threads", "1");
        option("enable-debug-command", "yes");
        option("notify-keyspace-events", "E$");
        option("at-least-once-keys", "guarded");
        // The simulated network cannot tell whether a reply has arrived, so only a request confirms it.
        option("at-least-once-confirm-time", "0");
        arguments.extend(self.options.borrow().iter().cloned());
        arguments
    }

    /// Runs the node on its host, from start to end.
    pub async fn run(self: Rc<Self>) -> turmoil::Result {
        self.up.set(true);
        self.ended.take();
        let local = Rc::new(LocalSet::new());
        let tasks = local.clone();
        let node = self.clone();
        let run = async move {
            let arguments = node.arguments();
            let opened = |store: &Arc<Store>| set_store(node.index, Arc::downgrade(store));
            tasks.run_until(holdfast_server::lifecycle::simulation::run_node(&arguments, opened)).await
        };
        let index = self.index;
        let ended = RunningNode { node: self.clone(), run: Some(Box::pin(run)), local: Some(local) }.await;
        self.up.set(false);
        let _running = CurrentNode::enter(index);
        match ended {
            Ok(()) => note(format_args!("the node has stopped")),
            Err(error) => {
                note(format_args!("the node has ended: {error}"));
                *self.ended.borrow_mut() = Some(error);
            }
        }
        Ok(())
    }
}

/// The run of a node, from start to end.
type Run = dyn Future<Output = Result<(), String>>;

/// Polls a node's tasks while the node is not paused, and registers which node is running.
struct RunningNode {
    node: Rc<NodeHost>,
    run: Option<Pin<Box<Run>>>,
    local: Option<Rc<LocalSet>>,
}

impl Future for RunningNode {
    type Output = Result<(), String>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        *self.node.waker.borrow_mut() = Some(context.waker().clone());
        if self.node.paused.get() || self.node.starved_until.get().is_some() {
            return Poll::Pending;
        }
        let _running = CurrentNode::enter(self.node.index);
        match &mut self.run {
            Some(run) => run.as_mut().poll(context),
            None => Poll::Pending,
        }
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        let _running = CurrentNode::enter(self.node.index);
        self.run = None;
        self.local = None;
    }
}
