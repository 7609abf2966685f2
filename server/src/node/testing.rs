//! A node inside a test, without workers, and clients whose requests it runs at once.

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use holdfast_cluster::registry::change::Change;
use holdfast_ids::{SlotId, SlotRange};
use holdfast_replication::{Handle, Standalone};
use holdfast_storage::store::Store;
use holdfast_test_support::reply::Reply;
use holdfast_test_support::wait::wait_until;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::acl::Users;
use crate::client::clients::ClientInfo;
use crate::client::session::Session;
use crate::config::{Invocation, SharedConfig};
use crate::lifecycle::start;
use crate::net::workers::Workers;
use crate::node::{BusParts, Node};
use crate::platform;
use crate::request::reply_gate::Output;
use crate::request::{Outcome, RunScratch, run_request};

/// A port that was free a moment ago.
pub fn free_port() -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    listener.local_addr().expect("a bound socket").port()
}

/// Runs a future to its end.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}

/// A node and its data.
pub struct TestNode {
    /// The node.
    pub node: Arc<Node>,
    _directory: TempDir,
}

impl TestNode {
    /// A node with these options of the command line.
    pub fn open(options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory for the data");
        let mut args: Vec<OsString> = vec!["--dir".into(), directory.path().into()];
        args.extend(["--bind", "127.0.0.1"].iter().chain(options).map(OsString::from));
        let Ok(Invocation::Run { options, .. }) = Invocation::parse(args) else { panic!("{options:?}") };
        let config = SharedConfig::load(None, &options).expect("valid options");
        let snapshot = config.snapshot().clone();
        let (store, _) =
            Store::open(Path::new(&snapshot.dir), start::store_config(&snapshot)).expect("empty data");
        let parts = BusParts::new(Users::from_files(&config).expect("valid users"), &store);
        let (mut cluster, mut standalone) = (None, None);
        if snapshot.cluster_enabled {
            let bus =
                start::bus_config(&config, &parts.users, Default::default()).expect("a port for the bus");
            // There is no worker, so connections of other nodes' servers are closed.
            let (workers, _) = Workers::new(1);
            let callbacks = start::server_callbacks(&parts, &config, workers, Arc::default());
            let started = holdfast_replication::start(bus, store.clone(), callbacks);
            cluster = Some(started.expect("the bus starts"));
        } else {
            store.use_format_level(holdfast_ids::FormatLevel::newest()).expect("the header is written");
            standalone = Some(Standalone::start(store.clone()).expect("the node becomes master"));
        }
        let (checkpoint_wanted, _) = mpsc::unbounded_channel();
        let node = Node::new(store, config, cluster, standalone, parts, 1, checkpoint_wanted);
        Self { node, _directory: directory }
    }

    /// A node without a cluster.
    pub fn standalone() -> Self {
        Self::open(&["--port", "0"])
    }

    /// A cluster of this node alone. It serves all slots.
    pub fn cluster() -> Self {
        Self::cluster_with(&[])
    }

    /// A single-node cluster with more options.
    pub fn cluster_with(options: &[&str]) -> Self {
        let (port, bus_port) = (free_port().to_string(), free_port().to_string());
        let this = Self::open(
            &[&["--port", &port, "--cluster-port", &bus_port, "--cluster-enabled", "yes"], options].concat(),
        );
        let slots =
            vec![SlotRange { first: SlotId::all().next().unwrap(), last: SlotId::all().last().unwrap() }];
        let me = this.replication().view().routes.me;
        wait_until("the node gets the slots", || {
            block_on(this.replication().propose(Change::AssignSlots { node: me, slots: slots.clone() }))
                .is_ok()
        });
        let mut client = this.client();
        wait_until("the node serves", || {
            matches!(client.request("SET served yes"), Outcome::Done)
                && client.reply().to_short_text() == "OK"
        });
        this
    }

    /// A new replica of this cluster's only node.
    pub fn add_replica(&self) -> Self {
        let (port, bus_port) = (free_port().to_string(), free_port().to_string());
        let name = self.node.config.snapshot().replica_set.clone();
        let kind = if name.is_empty() { ["--cluster-enabled", "yes"] } else { ["--replica-set", &name] };
        let replica = Self::open(&[&["--port", &port, "--cluster-port", &bus_port][..], &kind].concat());
        let master_bus = self.node.config.snapshot().cluster_port;
        block_on(replica.replication().meet(Ipv4Addr::LOCALHOST.into(), master_bus)).expect("the nodes meet");
        let follow = format!("CLUSTER REPLICATE {}", self.node.store.node_id());
        wait_until("the replica follows", || replica.client().call(&follow) == "OK");
        replica
    }

    /// Has a lone node refuse writes from now on, as a replica does.
    pub fn become_replica(&self) {
        self.node.standalone.as_ref().expect("a lone node").only_read();
    }

    fn replication(&self) -> &Handle {
        self.node.replication().expect("replication")
    }

    /// Ends the node's lease. The node does not notice it: its routes and its slots are as before.
    pub fn end_lease(&self) {
        block_on(self.replication().stop());
        self.node.store.slots().open_to_commands();
        wait_until("the lease ends", || !self.replication().has_lease());
    }

    /// A client.
    pub fn client(&self) -> TestClient {
        let address = (Ipv4Addr::LOCALHOST, 1).into();
        self.client_with(self.node.clients.connect(address, address, platform::wall_clock_ms()))
    }

    /// A client that has connected to `service-port`.
    pub fn client_of_service_port(&self) -> TestClient {
        let address = (Ipv4Addr::LOCALHOST, 1).into();
        self.client_with(self.node.clients.connect_to_service(
            None,
            address,
            address,
            platform::wall_clock_ms(),
        ))
    }

    fn client_with(&self, info: Arc<ClientInfo>) -> TestClient {
        TestClient {
            session: Session::new(info, self.node.new_login()),
            scratch: RunScratch::new(&self.node),
            output: Output::default(),
            node: self.node.clone(),
        }
    }
}

/// A client without a connection.
pub struct TestClient {
    /// Its state.
    pub session: Session,
    /// The scratch state that a worker would provide.
    pub scratch: RunScratch,
    /// What the last request has written.
    pub output: Output,
    node: Arc<Node>,
}

impl TestClient {
    /// Runs a request, given as space-separated arguments, until it would have to wait.
    pub fn request(&mut self, command: &str) -> Outcome {
        self.scratch.begin_turn();
        if !self.scratch.follow_users(&self.node, &mut self.session) {
            self.output = Output::default();
            self.output.bytes.extend_from_slice(b"+(disconnected)\r\n");
            return Outcome::Close;
        }
        self.request_in_same_turn(command)
    }

    /// As [`Self::request`], in the turn in which the last request ran.
    pub fn request_in_same_turn(&mut self, command: &str) -> Outcome {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        self.output = Output::default();
        run_request(&self.node, &mut self.session, &args, &mut self.output, &mut self.scratch)
    }

    /// The reply to the last request.
    pub fn reply(&self) -> Reply {
        Reply::decode(&self.output.bytes).expect("a whole reply").0
    }

    /// Runs a request to its end and returns its reply, in the form of [`Reply::to_short_text`].
    pub fn call(&mut self, command: &str) -> String {
        match self.request(command) {
            Outcome::Done | Outcome::Close => self.reply().to_short_text(),
            Outcome::Later(later) => {
                let answer = block_on(later.reply);
                Reply::decode(&answer.bytes).expect("a whole reply").0.to_short_text()
            }
            Outcome::Blocked(_) => panic!("{command}: the client is blocked"),
            Outcome::RetryAfter(delay) => {
                block_on(delay);
                self.call(command)
            }
        }
    }
}
