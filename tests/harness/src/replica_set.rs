//! Replica sets of real processes. Each member has a service port and a Sentinel port.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};

use holdfast_test_support::wait::TIMEOUT;

use crate::client::{Client, Reply};
use crate::cluster::{ClusterUnderTest, Suite};
use crate::cluster_view;
use crate::ports::free_port;

/// The name of every replica set in tests.
pub const NAME: &str = "main";

/// The members of a replica set. What is the same as in a cluster is in [`ClusterUnderTest`].
pub struct ReplicaSet {
    cluster: ClusterUnderTest,
    /// Each member's service port and Sentinel port.
    ports: Vec<(u16, u16)>,
}

impl Deref for ReplicaSet {
    type Target = ClusterUnderTest;

    fn deref(&self) -> &ClusterUnderTest {
        &self.cluster
    }
}

impl DerefMut for ReplicaSet {
    fn deref_mut(&mut self) -> &mut ClusterUnderTest {
        &mut self.cluster
    }
}

impl ReplicaSet {
    /// Members that do not run yet, so that a test can still choose their options and machines.
    pub fn stopped(suite: Suite, name: &str, count: usize, options: &[&str]) -> Self {
        let options = [&["--cluster-enabled", "no", "--replica-set", NAME], options].concat();
        let mut cluster = ClusterUnderTest::stopped_nodes(suite, name, count, &options);
        let ports: Vec<_> = (0..count).map(|_| (free_port(), free_port())).collect();
        for (node, (service, sentinel)) in cluster.nodes.iter_mut().zip(&ports) {
            node.add_options(&["--service-port", &service.to_string()]);
            node.add_options(&["--sentinel-port", &sentinel.to_string()]);
        }
        Self { cluster, ports }
    }

    /// Three members with data. The first one is the master.
    pub fn formed(suite: Suite, name: &str, options: &[&str]) -> Self {
        let mut set = Self::stopped(suite, name, 3, options);
        set.restart_all();
        set.form();
        set
    }

    /// Two members with data, of which the first one is the master, and a witness as the third.
    pub fn formed_with_witness(suite: Suite, name: &str, options: &[&str]) -> Self {
        let mut set = Self::stopped(suite, name, 3, options);
        set.nodes[2].add_options(&["--witness", "yes"]);
        set.restart_all();
        set.form();
        set
    }

    /// Whether a running member is a witness.
    pub fn is_witness(&self, index: usize) -> bool {
        self.ask(index, &["CONFIG", "GET", "witness"]).flat() == "witness yes"
    }

    /// A master, and a second member that runs and can [`Self::join`]. For tests that need a replica and no
    /// failover.
    pub fn master_and_spare(suite: Suite, name: &str, options: &[&str]) -> Self {
        let mut set = Self::stopped(suite, name, 2, options);
        set.restart_all();
        assert!(set.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
        set.wait_until("the master to serve", TIMEOUT, || {
            Some(set.ask(0, &["EXISTS", "key"]))
                .filter(|reply| *reply != Reply::Integer(0))
                .map(|it| it.flat())
        });
        set
    }

    /// Forms the replica set of its running members. The first one becomes the master.
    pub fn form(&self) {
        assert!(self.ask(0, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).is_ok());
        (1..self.nodes.len()).for_each(|index| self.join(index));
        self.wait_until_settled();
        self.wait_for_three_voters();
    }

    /// Makes a running member a replica of the first one, or its witness.
    pub fn join(&self, index: usize) {
        let (first, id) = (self.nodes[0].address(), self.id(0));
        let (ip, port) = (first.ip().to_string(), first.port().to_string());
        let met = self.ask(index, &["CLUSTER", "MEET", &ip, &port]);
        assert!(met.is_ok(), "{met}\n{}", self.logs());
        if self.is_witness(index) {
            return;
        }
        self.wait_until("a member to join", TIMEOUT, || {
            let reply = self.ask(index, &["CLUSTER", "REPLICATE", &id]);
            (!reply.is_ok()).then(|| reply.to_string())
        });
    }

    /// The address of a member's service port, which forwards to the master.
    pub fn service_address(&self, index: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[index].address().ip(), self.ports[index].0)
    }

    /// The address at which a member answers as a Sentinel.
    pub fn sentinel_address(&self, index: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[index].address().ip(), self.ports[index].1)
    }

    /// A new client of a member's service port. Waits until the member listens there.
    pub fn service_client(&self, index: usize) -> Client {
        let mut client = None;
        self.wait_until("the service port to open", TIMEOUT, || {
            Client::connect(self.service_address(index))
                .map(|it| client = Some(it))
                .err()
                .map(|e| e.to_string())
        });
        client.expect("it was waited for")
    }

    /// The running member that serves as master. Waits until there is one.
    pub fn master(&self) -> usize {
        let mut master = None;
        self.wait_until("a master", TIMEOUT, || {
            let role =
                |index: &usize| cluster_view::info(self.nodes[*index].address(), "role").ok().flatten();
            master = self.running().into_iter().find(|index| role(index).as_deref() == Some("master"));
            master.is_none().then(|| "no member says that it is".into())
        });
        master.expect("it was waited for")
    }

    /// Waits until all running members with data are in sync and vote. Returns the master.
    pub fn wait_until_settled(&self) -> usize {
        let master = self.master();
        let has_data = |index: &usize| !self.is_witness(*index);
        for replica in self.running().into_iter().filter(|index| *index != master).filter(has_data) {
            self.wait_caught_up(master, replica);
        }
        self.wait_until("three voters", TIMEOUT, || {
            let voters = cluster_view::cluster_info(self.nodes[master].address(), "cluster_metadata_voters");
            let voters = voters.ok().flatten().map(|ids| ids.split(',').count());
            (voters < Some(self.nodes.len().min(3))).then(|| format!("{voters:?}"))
        });
        master
    }

    /// Hands over to member `index`, and waits until that member is the master.
    pub fn hand_over_to(&self, index: usize) {
        self.wait_until("the handover", TIMEOUT, || {
            if self.is_master(index) {
                return None;
            }
            Some(self.ask(index, &["CLUSTER", "FAILOVER"]).to_string())
        });
    }
}
