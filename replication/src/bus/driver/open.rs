//! Opens this node's cluster components, and connects them to each other.

use std::sync::Arc;

use holdfast_cluster::StartClaim;
use holdfast_cluster::interface::{Input, OwnRecord};
use holdfast_cluster::machine::Cluster;
use holdfast_ids::{ClusterId, Incarnation};
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::{Links, SharedIdentity};
use holdfast_net::platform;
use holdfast_net::platform::sabotage::{self, Switch};
use holdfast_net::wire::hello::Identity;
use holdfast_net::wire::secrets::Membership;
use holdfast_net::wire::start_book::own_start;
use holdfast_raft::MetadataGroup;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::Store;
use tokio::sync::{Notify, mpsc, watch};

use super::member_key::{kept_key, make_key};
use super::membership::{found_cluster, random};
use super::{Driver, as_the_core_sees, grow};
use crate::bus::config::{BusConfig, ServerCallbacks, StartError, check_own_part, check_secret};
use crate::bus::remembered_logs;
use crate::bus::services::Services;
use crate::handle::{ClusterPart, Handle};
use crate::migration::MigrationContext;
use crate::pubsub::{Dialer, PubSub};
use crate::requests::Requests;
use crate::status::Status;
use crate::stream::shard_stream::{ShardStream, StreamConfig};

/// Capacity of the driver's queue of connection events. When it is full, connections wait.
const CONNECTION_EVENTS_MAX: usize = 1024;

impl Driver {
    /// Opens the metadata group (and founds one in a fresh directory) and listens. Must be called on the
    /// bus's runtime.
    pub async fn open(
        mut config: BusConfig,
        store: Arc<Store>,
        callbacks: ServerCallbacks,
    ) -> Result<(Self, Handle), StartError> {
        let ServerCallbacks { hold_writes, deliver, accept_server, apply_registry } = callbacks;
        if store.log().epoch().is_detached() {
            return Err(StartError::DetachedDirectory);
        }
        if config.announced.address.is_witness() && store.slots().key_count() > 0 {
            return Err(StartError::WitnessWithData);
        }
        let start = if sabotage::is_on(Switch::IncarnationIgnored) {
            StartClaim { incarnation: Incarnation(1), follows: Vec::new() }
        } else {
            own_start(&store.directory().identity())
        };
        let myself = OwnRecord {
            address: config.announced.address.clone(),
            zone: config.zone.clone(),
            placement: config.announced.placement.clone(),
            incarnation: start.incarnation,
            no_failover: config.announced.no_failover,
            follows: start.follows.clone(),
        };
        let metadata = store.directory().metadata();
        let identity = Identity::new(store.node_id(), config.secrets.clone());
        let bus_port = config.announced.address.bus_port;
        let certificates = config.certificates.clone();
        let me = SharedIdentity::new(Identity { start, bus_port, certificates, ..identity });
        let book = AddressBook::default();
        let group = open_group(&config, &store, &me, &book, &myself).await?;
        let group_state = group.watch();
        let registry = group_state.borrow().registry.clone();
        check_own_part(&registry, store.node_id(), &config.announced.address)?;
        check_secret(&config.secrets, &registry)?;
        let Membership { cluster, key } = me.identity().secrets.membership();
        if config.secrets.current.is_none() && key.is_none() {
            // Without a member key, only a password would authenticate members, and revoking that password
            // would disconnect them from each other.
            if registry.nodes.len() > 1 {
                return Err(StartError::SecretRemoved);
            }
            make_key(&me, &store, cluster).await?;
        }
        let seed = u64::from_le_bytes(random::<8>()?);
        let cluster =
            Cluster::new(store.node_id(), myself, config.settings, as_the_core_sees(registry.clone()), seed);
        (config.on_view)(cluster.view());
        apply_registry(&registry);
        let status = Status::new(cluster.view().clone());

        let node_timeout_ms = config.settings.node_timeout_ms;
        let stream_thread = platform::OwnThread::start("stream")?;
        let stream_config = StreamConfig {
            me: me.clone(),
            book: book.clone(),
            status: status.clone(),
            timeout_ms: node_timeout_ms,
            disk_timeout_ms: node_timeout_ms,
            data_port: config.announced.address.port,
        };
        let (stream, done) =
            stream_thread.enter(|| ShardStream::start(store.clone(), stream_config, hold_writes));
        stream.replicas.set_write_ack(config.settings.write_ack);
        stream.replicas.set_replicas_min(config.settings.replicas_min);
        let dialer = Dialer { me: me.clone(), book: book.clone(), node_timeout_ms };
        let pubsub = stream_thread.enter(|| PubSub::start(dialer, status.clone(), deliver));

        let (request_sender, requests) = Requests::new();
        let migration_context = Arc::new(MigrationContext {
            me: me.clone(),
            member: stream.member.clone(),
            replicas: stream.replicas.clone(),
            status: status.clone(),
            book: book.clone(),
            mastership: stream.mastership.clone(),
            group_state: group_state.clone(),
            requests: request_sender.downgrade(),
            node_timeout_ms,
            leaving_slots: Mutex::default(),
            migration_ended: Notify::new(),
            cancellations: watch::Sender::new(0),
            last_decision: Mutex::default(),
        });
        let services = Services::start(stream_thread, pubsub.clone(), accept_server, migration_context);

        let (event_sender, connection_events) = mpsc::channel(CONNECTION_EVENTS_MAX);
        let listeners = std::mem::take(&mut config.listeners);
        let listeners = listeners.into_iter().map(platform::listen).collect::<Result<Vec<_>, _>>()?;
        let links = Links::open(me.clone(), book.clone(), listeners, event_sender);
        let (result_sender, task_results) = mpsc::unbounded_channel();
        let cluster_part = ClusterPart {
            replicas: stream.replicas.clone(),
            pubsub,
            me: me.clone(),
            book: book.clone(),
            metadata_log: group.log(),
        };
        let handle = Handle::new(status.clone(), request_sender, stream.byte_source.clone(), cluster_part);
        let mut driver = Self {
            config,
            secrets: me.identity().secrets,
            me,
            store,
            group,
            group_state,
            book,
            links,
            connection_events,
            cluster,
            status,
            requests,
            askers: Default::default(),
            stream,
            done,
            services,
            apply_registry,
            task_results,
            result_sender,
            remembered_logs: remembered_logs::open(metadata),
            is_start_noted: false,
            starts_of_data: Vec::new(),
            look_ups: Default::default(),
            disk_pauses: Default::default(),
            last_slow_tick_ms: 0,
            next_tick_ms: 0,
        };
        let remembered = driver.remembered_logs.borrow().clone();
        driver.feed(Input::Remembered(remembered)).await;
        driver.follow_registry(&registry);
        driver.look_for_original(&registry).await;
        driver.tick().await;
        Ok((driver, handle))
    }
}

/// Opens this node's part in the metadata group. Founds a cluster if the directory is fresh, or if the node
/// stopped while founding its own cluster after another cluster had removed it.
async fn open_group(
    config: &BusConfig,
    store: &Store,
    me: &SharedIdentity,
    book: &AddressBook,
    myself: &OwnRecord,
) -> Result<MetadataGroup, StartError> {
    let directory = store.directory();
    let path = directory.metadata();
    let timeout_ms = config.settings.node_timeout_ms;
    // Set the key first, because the group dials other members as soon as it opens.
    let secrets = me.identity().secrets;
    let key = kept_key(me, store)?;
    secrets.set_membership(Membership { key, ..Membership::default() });
    let group = MetadataGroup::open(&path, directory.boot(), me.identity(), book.clone(), timeout_ms).await?;
    match group.cluster() {
        Some(cluster) if directory.identity().in_group => secrets.set_membership(Membership { cluster, key }),
        // This also repeats a first start that was interrupted, because the node has served nothing since.
        // The check of the number of nodes prevents a restored older directory header from replacing a group
        // that has other members.
        _ if grow::is_of_lone_node(store, myself) && group.watch().borrow().registry.nodes.len() <= 1 => {
            grow::found_with_data(&group, me, store, myself).await?;
        }
        // The first start was interrupted just after the cluster was founded, before the member key was
        // created.
        Some(cluster) => make_key(me, store, cluster).await?,
        None if directory.identity().in_group && !group.is_half_founded().await => {
            return Err(StartError::MetadataLost { path });
        }
        None => found_cluster(&group, me, store, myself, ClusterId(random()?)).await?,
    }
    directory.set_in_group()?;
    Ok(group)
}
