//! Replication between nodes without a cluster (REPLICAOF). The operator decides which node follows which,
//! and no replica takes over by itself. The log stream, full copies and the search for the common starting
//! point are the same as in a cluster.
//!
//! A node that becomes master again begins a new epoch in its log, so that its new records cannot be mistaken
//! for records of its old master. So does each start of a master that may have replicas: nothing tells it
//! whether its directory is an older copy, and they have more. For the same reason the directory of a
//! cluster's node is only read, until an operator says REPLICAOF NO ONE: if the node started in its cluster
//! again, its log would have records that no other node has.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_cluster::orders::Role;
use holdfast_cluster::registry::Registry;
use holdfast_cluster::view::View;
use holdfast_ids::{Epoch, Lsn, NodeId, ShardId};
use holdfast_storage::store::Store;
use tokio::sync::{mpsc, oneshot, watch};

use crate::hand_over::{self, Asked, HandOverError, Wish};
use crate::handle::Handle;
use crate::links::address_book::{AddressBook, NodeAddresses};
use crate::links::connect::{BusConnection, connect};
use crate::links::{ConnectionEvent, Links, SharedIdentity};
use crate::platform;
use crate::requests::{Request, RequestFailure, RequestReceiver, Requests};
use crate::status::Status;
use crate::status::replication::{LinkState, MasterLink, ReplicaInfo};
use crate::stream::role::RoleOrder;
use crate::stream::shard_stream::{ShardStream, StreamConfig};
use crate::wire::certificates::Certificates;
use crate::wire::frame::FrameKind;
use crate::wire::hello::Identity;
use crate::wire::log_stream::Message;
use crate::wire::secrets::Secrets;

/// Nodes without a cluster use epochs from this one on. Clusters use lower ones.
pub(crate) const FIRST_STANDALONE_EPOCH: Epoch = Epoch(1 << 32);
/// Pause between two checks whether the master is followed.
const TICK_MS: u64 = 500;
/// If the master has not answered within this time which shard it leads, it is asked again.
const PROBE_MS: u64 = 3000;
/// At most this many events of connections wait for the driver.
const CONNECTION_EVENTS_MAX: usize = 256;
/// Unless configured otherwise, the port for the log stream is this much above the clients' port.
pub const STREAM_PORT_OFFSET: u16 = 10_000;

/// How a node replicates without a cluster.
#[derive(Debug)]
pub struct StandaloneConfig {
    /// Sockets on which replicas connect. If there are none, no replica can follow this node.
    pub listeners: Vec<platform::Bound>,
    /// The clients' port, which a replica tells its master.
    pub data_port: u16,
    /// The secrets that master and replica must both know.
    pub secrets: Secrets,
    /// The certificate that this node shows, and those that it accepts.
    pub certificates: Certificates,
    /// `repl-timeout`, ms.
    pub timeout_ms: u64,
    /// The master from the `replicaof` directive.
    pub master: Option<SocketAddr>,
}

/// Why a node without a secret follows no master.
const NO_SECRET: &str = "this node has no cluster-secret. Set it to the same value on the master and on its replicas, and restart them";

/// Replication of a node without a cluster.
#[derive(Clone)]
pub struct Standalone {
    /// The server's interface to it.
    pub handle: Handle,
    /// The master that the configuration named at the start.
    pub first_master: Option<SocketAddr>,
    /// The master that the operator wants this node to follow.
    wanted_master: watch::Sender<Option<SocketAddr>>,
    status: Arc<Status>,
    me: SharedIdentity,
}

impl Standalone {
    /// REPLICAOF host port; `master` has the port of the master's clients. No write begins after this: it
    /// would be acknowledged and then thrown away.
    pub fn follow(&self, master: SocketAddr) {
        self.wanted_master.send_modify(|wanted_master| {
            *wanted_master = Some(master);
            self.status.set_is_replica(true);
        });
    }

    /// REPLICAOF NO ONE: the node becomes a master. [`Self::role_taken`] waits for that.
    pub fn lead(&self) {
        self.wanted_master.send_replace(None);
    }

    /// FAILOVER: asks a replica of this node to lead, if its log reaches `needed_lsn`. It may be asked again.
    ///
    /// # Errors
    /// Why it has not agreed, and whether it may lead all the same.
    pub async fn ask_to_lead(&self, replica: &ReplicaInfo, needed_lsn: Lsn) -> Result<(), HandOverError> {
        self.ask(replica, Wish::Lead(needed_lsn)).await
    }

    /// After FAILOVER: asks a replica of this node to follow the new master.
    ///
    /// # Errors
    /// Why it has not agreed.
    pub async fn ask_to_follow(
        &self,
        replica: &ReplicaInfo,
        master: SocketAddr,
    ) -> Result<(), HandOverError> {
        if master.ip().is_loopback() && !replica.address.ip().is_loopback() {
            return Err(HandOverError::NotAsked("the new master is known only by a loopback address".into()));
        }
        self.ask(replica, Wish::Follow(master)).await
    }

    async fn ask(&self, replica: &ReplicaInfo, wish: Wish) -> Result<(), HandOverError> {
        hand_over::ask(&self.me.identity(), replica.node, stream_address(replica.address), wish).await
    }

    /// Returns once clients may write, or once the node is to follow a master again.
    pub async fn role_taken(&self) {
        let (mut role, mut wanted_master) = (self.status.role_changes(), self.wanted_master.subscribe());
        while self.status.is_replica() && wanted_master.borrow_and_update().is_none() {
            tokio::select! {
                _ = role.changed() => {}
                _ = wanted_master.changed() => {}
            }
        }
    }

    /// The master that this node is to follow; `None` if it is to be a master.
    pub fn master(&self) -> Option<SocketAddr> {
        *self.wanted_master.borrow()
    }
}

/// Starts replication on its own thread. The node is a master, or follows the one in the configuration.
///
/// # Errors
/// When the thread or its runtime cannot start, or a port cannot be used.
pub fn start_standalone(config: StandaloneConfig, store: Arc<Store>) -> io::Result<Standalone> {
    let runtime = platform::runtime()?;
    let (started, start) = std::sync::mpsc::sync_channel(1);
    platform::threads::spawn("replication", move || {
        runtime.block_on(async move {
            match Driver::open(config, store) {
                Ok((driver, standalone)) => {
                    if started.send(Ok(standalone)).is_ok() {
                        driver.run().await;
                    }
                }
                Err(error) => {
                    started.send(Err(error)).ok();
                }
            }
        });
    })?;
    start.recv().unwrap_or_else(|_| Err(io::Error::other("the replication thread ended at once")))
}

/// What a master answered: which node it is, and which shard it leads in which epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MasterInfo {
    master: NodeId,
    shard: ShardId,
    epoch: Epoch,
}

struct Driver {
    me: SharedIdentity,
    store: Arc<Store>,
    book: AddressBook,
    status: Arc<Status>,
    /// What copies the log. For damaged log bytes only the master is asked: a replica does not tell its
    /// master the address of its own bus.
    stream: ShardStream,
    _links: Links,
    connection_events: mpsc::Receiver<ConnectionEvent>,
    requests: RequestReceiver,
    /// What the master asks for during FAILOVER. It is carried out like the operator's REPLICAOF.
    wishes: mpsc::UnboundedReceiver<Asked>,
    wish_sender: mpsc::UnboundedSender<Asked>,
    wanted_sender: watch::Sender<Option<SocketAddr>>,
    /// What the operator wants. The next two fields hold what of it is done.
    wanted_master: watch::Receiver<Option<SocketAddr>>,
    master: Option<SocketAddr>,
    following: Option<MasterInfo>,
    /// This node is a master.
    leads: bool,
    /// This node is being reset, because its log differs from its new master's. Nothing else is ordered
    /// before that is done: a second reset would throw away what has been copied since the first one.
    resetting: Option<oneshot::Receiver<Result<(), String>>>,
    probe_results: mpsc::UnboundedReceiver<(SocketAddr, Result<MasterInfo, String>)>,
    probe_sender: mpsc::UnboundedSender<(SocketAddr, Result<MasterInfo, String>)>,
    is_probing: bool,
    last_logged: Option<String>,
}

impl Driver {
    fn open(config: StandaloneConfig, store: Arc<Store>) -> io::Result<(Self, Standalone)> {
        let node = store.node_id();
        let certificates = config.certificates;
        let me = SharedIdentity::new(Identity { certificates, ..Identity::new(node, config.secrets) });
        let book = AddressBook::default();
        let status = Status::new(Arc::new(View::initial(node, &Arc::new(Registry::default()))));
        let stream_config = StreamConfig {
            me: me.clone(),
            book: book.clone(),
            status: status.clone(),
            timeout_ms: config.timeout_ms,
            disk_patience_ms: u64::MAX,
            data_port: config.data_port,
        };
        let (stream, _) = ShardStream::start(store.clone(), stream_config, Arc::new(|_| ()));
        let (event_sender, connection_events) = mpsc::channel(CONNECTION_EVENTS_MAX);
        // An empty directory begins no epoch, so that it can still join a cluster.
        let may_have_replicas = !config.listeners.is_empty() && store.log().end().lsn > Lsn::ZERO;
        let listeners: io::Result<Vec<_>> = config.listeners.into_iter().map(platform::listen).collect();
        let links = Links::open(me.clone(), book.clone(), listeners?, event_sender);
        let (request_sender, requests) = Requests::new();
        let (wanted_sender, wanted_master) = watch::channel(config.master);
        let (probe_sender, probe_results) = mpsc::unbounded_channel();
        let (wish_sender, wishes) = mpsc::unbounded_channel();
        let standalone = Standalone {
            handle: Handle::new(status.clone(), request_sender, stream.byte_source.clone(), None),
            first_master: config.master,
            wanted_master: wanted_sender.clone(),
            status: status.clone(),
            me: me.clone(),
        };
        let mut driver = Self {
            me,
            store,
            book,
            status,
            stream,
            _links: links,
            connection_events,
            requests,
            wishes,
            wish_sender,
            wanted_sender,
            wanted_master,
            master: None,
            following: None,
            leads: false,
            resetting: None,
            probe_results,
            probe_sender,
            is_probing: false,
            last_logged: None,
        };
        match config.master {
            Some(master) => driver.follow(master),
            None if driver.is_of_a_cluster() => {
                tracing::warn!(
                    "this directory belongs to a node of a cluster, so without the cluster it is only read, and the node can go back. REPLICAOF NO \
                     ONE lets clients write; after that the cluster does not take the directory any more"
                );
                driver.refuse_writes();
            }
            None if !may_have_replicas && driver.may_continue_epoch() => {
                driver.lead(driver.store.log().epoch())
            }
            None => driver.lead(new_standalone_epoch(driver.store.log().epoch())?),
        }
        Ok((driver, standalone))
    }

    async fn run(mut self) {
        loop {
            tokio::select! {
                () = platform::sleep_ms(TICK_MS) => self.tick(),
                Ok(()) = self.wanted_master.changed() => self.apply_wanted_master(),
                Some((master, answer)) = self.probe_results.recv() => self.on_probe(master, answer),
                result = done_resetting(&mut self.resetting) => self.on_reset(result),
                Some(event) = self.connection_events.recv() => {
                    if let ConnectionEvent::Connected { kind: FrameKind::LogStream, connection, from } = event {
                        let (sender, wishes) = (self.stream.sender.clone(), self.wish_sender.clone());
                        platform::spawn(hand_over::serve(*connection, from, sender, wishes));
                    }
                }
                Some(Asked { from, wish, answer }) = self.wishes.recv() => {
                    // The connection may have ended. The master asks again then.
                    answer.send(self.on_wish(from, wish)).ok();
                }
                request = self.requests.recv() => match request {
                    Some((Request::Stop, answer)) => {
                        let (done, is_done) = oneshot::channel();
                        if self.stream.orders.send(RoleOrder::Stop { done }).is_ok() {
                            is_done.await.ok();
                        }
                        answer.send(Ok(holdfast_cluster::Outcome::Done)).ok();
                        return;
                    }
                    Some((_, answer)) => {
                        let why = "ERR This instance has cluster support disabled";
                        answer.send(Err(RequestFailure::Refused(why.into()))).ok();
                    }
                    None => return,
                },
            }
        }
    }

    /// Does what the node `from` asks for, if it is this node's master.
    fn on_wish(&mut self, from: NodeId, wish: Wish) -> Result<(), &'static str> {
        self.apply_wanted_master();
        let follows_it = self.following.is_some_and(|following| following.master == from);
        match wish {
            Wish::Lead(needed_lsn)
                if !self.store.is_complete() || self.stream.member.written().lsn < needed_lsn =>
            {
                return Err("the replica does not have all data");
            }
            // The first answer was lost.
            Wish::Lead(_) if self.leads => return Ok(()),
            _ if !follows_it => return Err("the replica does not follow this node"),
            Wish::Lead(_) => self.wanted_sender.send_replace(None),
            Wish::Follow(master) => self.wanted_sender.send_replace(Some(master)),
        };
        tracing::info!(master = %from, ?wish, "this node's master hands over (FAILOVER)");
        self.apply_wanted_master();
        Ok(())
    }

    /// The reset is done. The operator may have named another master meanwhile.
    fn on_reset(&mut self, result: Result<(), String>) {
        self.resetting = None;
        self.apply_wanted_master();
        match result {
            Ok(()) => self.tick(),
            // Tried again with the next tick.
            Err(error) if self.last_logged.as_ref() != Some(&error) => {
                tracing::error!(error, "this node cannot be reset to follow its master; tried again");
                self.last_logged = Some(error);
            }
            Err(_) => {}
        }
    }

    fn apply_wanted_master(&mut self) {
        if self.resetting.is_some() {
            return;
        }
        let wanted_master = *self.wanted_master.borrow_and_update();
        match wanted_master {
            Some(master) if self.master != wanted_master => self.follow(master),
            Some(_) => {}
            None if self.leads => self.allow_writes(),
            None => match new_standalone_epoch(self.store.log().epoch()) {
                Ok(epoch) => self.lead(epoch),
                Err(error) => tracing::error!(%error, "no new epoch could be made: the node stays a replica"),
            },
        }
    }

    /// Lets clients write, unless the operator has just named a master. The borrow keeps `wanted_master` from
    /// changing meanwhile.
    fn allow_writes(&self) {
        let wanted_master = self.wanted_master.borrow();
        self.status.set_is_replica(wanted_master.is_some());
    }

    fn is_of_a_cluster(&self) -> bool {
        self.store.directory().identity().in_group && self.store.log().epoch() < FIRST_STANDALONE_EPOCH
    }

    /// Whether no other node can have records of the log's epoch that this node lacks. Otherwise new records
    /// need a new epoch, or they would be mistaken for those. Replicas may have what this log has lost, and a
    /// former master may have written more. So may a Redis server that follows, if this directory is a
    /// backup.
    fn may_continue_epoch(&self) -> bool {
        self.stream.member.is_trusted()
            && !self.store.directory().identity().has_followed
            && !self.store.slots().has_follower_notes()
    }

    fn refuse_writes(&self) {
        self.status.set_is_replica(true);
        self.store.slots().close_to_commands();
    }

    fn lead(&mut self, epoch: Epoch) {
        self.stream.byte_source.set_others(Vec::new());
        (self.master, self.following, self.last_logged, self.leads) = (None, None, None, true);
        self.allow_writes();
        self.stream
            .orders
            .send(RoleOrder::Role { shard: self.store.shard_id(), epoch, role: Role::Master })
            .ok();
    }

    fn follow(&mut self, master: SocketAddr) {
        (self.master, self.following, self.last_logged, self.leads) = (Some(master), None, None, false);
        // Clients cannot write from now on, even while the master cannot be reached.
        self.refuse_writes();
        let (state, applied_lsn) = (LinkState::Connecting, self.stream.member.written().lsn);
        let link = MasterLink { address: master, state, applied_lsn, last_io_ms: 0 };
        self.status.set_master_link(Some(link));
        self.tick();
    }

    /// Asks the master what it leads, unless the log is streaming: it may lead in another epoch now.
    fn tick(&mut self) {
        self.stream.replicas.refresh();
        let Some(master) = self.master else { return };
        let state = self.status.master_link().map(|link| link.state);
        let is_following =
            self.following.is_some() && state.is_some_and(|state| state != LinkState::Connecting);
        if is_following || self.is_probing || self.resetting.is_some() {
            return;
        }
        self.is_probing = true;
        let (identity, probe_sender) = (self.me.identity(), self.probe_sender.clone());
        let fence = self.stream.member.fence();
        platform::spawn(async move {
            let answer = platform::within_ms(PROBE_MS, ask_master(&identity, master, fence)).await;
            let answer = answer.unwrap_or_else(|| Err("it does not answer in time".to_owned()));
            probe_sender.send((master, answer)).ok();
        });
    }

    fn on_probe(&mut self, asked: SocketAddr, answer: Result<MasterInfo, String>) {
        self.is_probing = false;
        if self.master != Some(asked) {
            return self.tick();
        }
        match answer {
            Ok(lead) if self.has_newer_epoch(lead) => {
                if let Err(error) = self.reset_to_empty() {
                    tracing::error!(%error, "the master cannot be followed yet; tried again");
                }
            }
            Ok(lead) if self.following != Some(lead) => {
                // It waits for the disk, but only once in the directory's life.
                if let Err(error) = self.store.directory().set_has_followed() {
                    tracing::error!(%error, "the master cannot be followed yet; tried again");
                    return;
                }
                let bus = stream_address(asked);
                self.book.learn_at(lead.master, NodeAddresses { bus, data: asked });
                self.following = Some(lead);
                let MasterInfo { master, shard, epoch } = lead;
                self.stream.byte_source.set_others(vec![master]);
                tracing::info!(%asked, %master, %shard, %epoch, "following a master");
                self.stream
                    .orders
                    .send(RoleOrder::Role { shard, epoch, role: Role::Replica { master } })
                    .ok();
            }
            Ok(_) => {}
            Err(error) if self.last_logged.as_ref() != Some(&error) => {
                tracing::warn!(master = %asked, error, "the master cannot be reached; tried again");
                self.last_logged = Some(error);
            }
            Err(_) => {}
        }
    }
}

impl Driver {
    /// Whether this node has seen a newer epoch of the shard than the master's. That happens if it was a
    /// master itself meanwhile, or followed one. As a replica it would accept nothing of an older epoch.
    fn has_newer_epoch(&self, lead: MasterInfo) -> bool {
        lead.shard == self.store.shard_id() && lead.epoch < self.stream.member.fence()
    }

    /// Resets this node, since the operator's decision counts and not the epochs: it copies all data from the
    /// master. Its own log is kept in `wal/set-aside/`. The master is asked again when that is done.
    fn reset_to_empty(&mut self) -> io::Result<()> {
        let mut shard = [0; 20];
        platform::random::fill(&mut shard)?;
        tracing::warn!(
            "this node's log differs from its new master's: its data are set aside, and copied from the master"
        );
        let (done, is_done) = oneshot::channel();
        (self.following, self.resetting) = (None, Some(is_done));
        let node = self.me.identity().node;
        self.stream.orders.send(RoleOrder::Reset { node, shard: ShardId(shard), done }).ok();
        Ok(())
    }
}

/// The address of the log stream of the node with this clients' port.
fn stream_address(data: SocketAddr) -> SocketAddr {
    SocketAddr::new(data.ip(), data.port().saturating_add(STREAM_PORT_OFFSET))
}

/// Returns when the reset that is under way is done; never if there is none.
async fn done_resetting(resetting: &mut Option<oneshot::Receiver<Result<(), String>>>) -> Result<(), String> {
    match resetting {
        Some(is_done) => is_done.await.unwrap_or_else(|_| Err("the task that resets it has ended".into())),
        None => std::future::pending().await,
    }
}

/// A new epoch above `last` that no other node begins. No node hands out epochs here, and two replicas of one
/// master may become masters at the same LSN, so the lower half is random.
fn new_standalone_epoch(last: Epoch) -> io::Result<Epoch> {
    let mut chance = [0; 4];
    platform::random::fill(&mut chance)?;
    // The data directory may come from a cluster, whose epochs use only the lower half.
    let counted = if last >= FIRST_STANDALONE_EPOCH { last.0 >> 32 } else { last.0 };
    Ok(Epoch(((counted + 1) << 32) | u64::from(u32::from_le_bytes(chance))))
}

/// Asks the node with this clients' port which shard it leads.
async fn ask_master(me: &Identity, master: SocketAddr, fence: Epoch) -> Result<MasterInfo, String> {
    let port = master
        .port()
        .checked_add(STREAM_PORT_OFFSET)
        .ok_or("its port leaves no room for the log stream's")?;
    let address = SocketAddr::new(master.ip(), port);
    if !me.secrets.has_cluster_secret() {
        return Err(NO_SECRET.to_owned());
    }
    let connected = connect(me, address, FrameKind::LogStream, None).await;
    let (connection, _) =
        connected.map_err(|error| format!("{error}. The master needs this node's cluster-secret"))?;
    let BusConnection { peer, mut reader, mut writer, .. } = connection;
    let question = Message::AskLead { fence: fence.0 }.encode().map_err(|error| error.to_string())?;
    writer.send(&question).await.map_err(|error| error.to_string())?;
    let body = reader.next().await.map_err(|error| error.to_string())?.ok_or("it hung up")?;
    match Message::decode(&body).map_err(|error| error.to_string())? {
        Message::Leads { shard, epoch } => {
            let shard = shard.try_into().map_err(|_| "its shard's id is none")?;
            Ok(MasterInfo { master: peer, shard: ShardId(shard), epoch: Epoch(epoch) })
        }
        Message::Refused { reason } => Err(reason),
        _ => Err("it answers something else".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_storage::store::StoreConfig;

    use super::*;

    /// A node that leads `shard` at this epoch, as far as it says, and does nothing else. Returns the address
    /// of its clients' port.
    async fn fake_master(shard: ShardId, epoch: u64) -> (SocketAddr, Links) {
        let listener = platform::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bus = listener.local_addr().unwrap();
        let (to_events, mut events) = mpsc::channel(10);
        let me = SharedIdentity::new(Identity::new(NodeId([1; 20]), "s"));
        let links = Links::open(me, AddressBook::default(), vec![listener], to_events);
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let ConnectionEvent::Connected { mut connection, .. } = event {
                    connection.reader.next().await.ok();
                    let leads = Message::Leads { shard: shard.0.to_vec(), epoch }.encode().unwrap();
                    connection.writer.send(&leads).await.unwrap();
                }
            }
        });
        (SocketAddr::new(bus.ip(), bus.port() - STREAM_PORT_OFFSET), links)
    }

    #[tokio::test(flavor = "current_thread")]
    async fn nothing_is_ordered_while_a_slow_reset_is_under_way() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
        store.log().start_epoch(Epoch(7), store.node_id(), 1).unwrap();
        let (master, _links) = fake_master(store.shard_id(), 5).await;
        let secrets = Secrets::from("s");
        let config = StandaloneConfig {
            listeners: vec![],
            data_port: 1,
            secrets,
            certificates: Certificates::default(),
            timeout_ms: 1000,
            master: None,
        };
        let (mut driver, standalone) = Driver::open(config, store).unwrap();
        // The test carries out the orders.
        let (orders, mut ordered) = mpsc::unbounded_channel();
        driver.stream.orders = orders;
        let test = async {
            standalone.follow(master);
            let Some(RoleOrder::Reset { done, .. }) = ordered.recv().await else { panic!("no reset") };
            let next = platform::within_ms(3 * TICK_MS, ordered.recv()).await;
            assert!(next.is_none(), "the copy would be thrown away: {next:?}");
            // It cannot be done, and is ordered again.
            done.send(Err("the disk is full".to_owned())).unwrap();
            assert!(matches!(ordered.recv().await, Some(RoleOrder::Reset { .. })));
        };
        tokio::select! {
            () = driver.run() => panic!("the driver has ended"),
            done = platform::within_ms(10_000, test) => done.expect("in time"),
        }
    }

    #[test]
    fn two_masters_after_the_same_epoch_begin_different_newer_epochs() {
        let last = new_standalone_epoch(Epoch(7)).unwrap();
        let (one, other) = (new_standalone_epoch(last).unwrap(), new_standalone_epoch(last).unwrap());
        assert!(last >= Epoch(8 << 32) && one > last && other > last);
        assert_ne!(one, other);
    }
}
