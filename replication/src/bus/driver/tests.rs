//! A whole driver on free ports of 127.0.0.1, alone in its cluster.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use holdfast_cluster::interface::Settings;
use holdfast_cluster::registry::change::NodeAddress;
use holdfast_cluster::{AdminRequest, SlotContents};
use holdfast_ids::{ClusterId, ShardId, SlotId, Zone};
use holdfast_net::wire::secrets::Secrets;
use holdfast_raft::log_store::{Group, LogStore};
use holdfast_storage::migration::IncomingSlots;
use holdfast_storage::mutation::Mutation;
use holdfast_storage::slots::{MigrationPhase, Scratch};
use holdfast_storage::store::StoreConfig;

use super::*;
use crate::bus::config::ServerCallbacks;
use crate::handle::Handle;
use crate::requests::Announced;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

struct Opened {
    driver: Driver,
    handle: Handle,
    _directory: tempfile::TempDir,
}

async fn open(node_timeout_ms: u64) -> Opened {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
    open_with(store, directory, node_timeout_ms).await
}

async fn open_with(store: Arc<Store>, directory: tempfile::TempDir, node_timeout_ms: u64) -> Opened {
    let listener = TcpListener::bind((HOST, 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let bus_port = listener.local_addr().unwrap().port();
    let config = BusConfig {
        listeners: vec![listener],
        announced: Announced {
            address: NodeAddress {
                ip: HOST.to_string(),
                hostname: String::new(),
                port: 1,
                bus_port,
                replica_set: None,
            },
            ..Announced::default()
        },
        zone: Zone::default(),
        secrets: Secrets { join_password: Some(Arc::new(|| Some(String::new()))), ..Secrets::default() },
        certificates: Default::default(),
        settings: Settings { node_timeout_ms, ..Settings::default() },
        on_view: |_| (),
    };
    let callbacks = ServerCallbacks {
        hold_writes: Arc::new(|_| ()),
        deliver: Arc::new(|_| ()),
        accept_server: Arc::new(|_| ()),
        apply_registry: Arc::new(|_| ()),
    };
    let (driver, handle) = Driver::open(config, store, callbacks).await.unwrap();
    Opened { driver, handle, _directory: directory }
}

/// Runs the driver until `work` is done, for at most `within_ms`.
async fn run<T>(driver: Driver, within_ms: u64, work: impl Future<Output = T>) -> T {
    tokio::select! {
        () = driver.run() => panic!("the driver has ended"),
        done = platform::within_ms(within_ms, work) => done.expect("in time"),
    }
}

#[tokio::test(flavor = "current_thread")]
async fn a_meet_with_a_closed_port_is_answered_at_once() {
    let Opened { driver, handle, _directory } = open(15_000).await;
    let closed = TcpListener::bind((HOST, 0)).unwrap().local_addr().unwrap();
    let why = run(driver, 2000, handle.meet(HOST, closed.port())).await.unwrap_err();
    assert!(why.starts_with("ERR") && why.contains(&closed.to_string()), "{why}");
}

#[tokio::test(flavor = "current_thread")]
async fn a_second_reset_is_refused_while_one_is_under_way() {
    let Opened { driver, handle, _directory } = open(15_000).await;
    let before = handle.view().routes.me;
    let (first, second) =
        run(driver, 10_000, async { tokio::join!(handle.reset(false), handle.reset(true)) }).await;
    assert_eq!(first, Ok(()));
    assert!(
        second.is_err(),
        "a reset that is not waited for would throw away what comes after the first one"
    );
    assert_eq!(handle.view().routes.me, before);
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_that_is_being_reset_answers_no_reads_as_master() {
    let Opened { mut driver, handle: _handle, _directory } = open(15_000).await;
    driver.tick().await;
    assert!(driver.status.lease_until_ms() > platform::now_ms());
    let (answer, _answered) = oneshot::channel();
    driver.on_request(Request::Core(AdminRequest::Reset { hard: false }), answer).await;
    assert_eq!(driver.status.lease_until_ms(), 0);
    driver.tick().await;
    assert_eq!(driver.status.lease_until_ms(), 0);
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_whose_founding_failed_founds_its_cluster_later() {
    let Opened { driver, handle, _directory } = open(500).await;
    let before = handle.view().registry.cluster;
    // As after a disk that hung while the node was reset.
    driver.group.stop().await;
    let founded = async {
        while handle.view().registry.cluster == before {
            platform::sleep_ms(20).await;
        }
    };
    run(driver, 10_000, founded).await;
    assert!(handle.view().myself().is_some());
}

#[tokio::test(flavor = "current_thread")]
async fn a_member_that_was_killed_while_it_founded_a_cluster_of_its_own_starts_again() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path(), StoreConfig::default()).unwrap().0;
    store.directory().set_in_group().unwrap();
    let mut log = LogStore::open(&store.directory().metadata(), store.directory().boot()).unwrap();
    log.begin(Group { cluster: ClusterId([5; 20]), founder: true }).await.unwrap();
    drop(log);
    let opened = open_with(store, directory, 15_000).await;
    assert!(opened.handle.view().myself().is_some());
}

#[tokio::test(flavor = "current_thread")]
async fn a_node_goes_on_alone_when_the_only_voter_has_left_their_cluster() {
    for is_forgotten in [false, true] {
        let Opened { driver: first, handle: voter, _directory: _of_first } = open(3000).await;
        let Opened { driver: second, handle: other, _directory: _of_second } = open(3000).await;
        let left = async {
            let bus_port = voter.view().myself().unwrap().record.address.bus_port;
            other.meet(HOST, bus_port).await.unwrap();
            while [&voter, &other].iter().any(|handle| handle.view().nodes.len() < 2) {
                platform::sleep_ms(20).await;
            }
            let (leaving, me) = (voter.view().routes.me, other.view().routes.me);
            assert!(other.view().registry.voters.iter().eq([&leaving]));
            if is_forgotten {
                other.propose(Change::ForgetNode { node: leaving, by: me }).await.map(drop)
            } else {
                voter.reset(false).await
            }
            .unwrap();
            while other.propose(Change::BumpEpoch { node: me }).await.is_err() {}
        };
        tokio::select! {
            () = first.run() => panic!("the driver has ended"),
            () = second.run() => panic!("the driver has ended"),
            done = platform::within_ms(30_000, left) => done.expect("it has a leader"),
        }
    }
}

/// A slot's incoming migration state is cleared a moment after it arrives, and never while the slots are
/// closed. Until then the total key count lacks its keys.
#[test]
fn closed_slots_show_a_migration_and_the_keys_of_a_slot_that_has_just_arrived() {
    const KEY: &[u8] = b"key";
    let directory = tempfile::tempdir().unwrap();
    let (store, slot) =
        (Store::open(directory.path(), StoreConfig::default()).unwrap().0, SlotId::from_key(KEY));
    assert_eq!(actions::contents(&store), SlotContents::default());
    IncomingSlots::begin(&store, ShardId([2; 20]), &[slot], &|_| true).unwrap().open(&store);
    let mut scratch = Scratch::default();
    let mut data = store.lock(&[slot], 1, &mut scratch);
    data.mutate(&Mutation::SetInteger { key: KEY.into(), value: 1 }).unwrap();
    data.commit().unwrap();
    store.slots().close_to_commands();
    assert_eq!(actions::contents(&store), SlotContents { hold_keys: true, are_moving: false });
    store.slots().set_migration_phase(slot, MigrationPhase::ArrivedUndecided);
    assert!(actions::contents(&store).are_moving);
}
