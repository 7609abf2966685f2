//! Gray (partial) failures of nodes: a node does not receive, does not send, reaches only some other nodes,
//! or loses many packets, or its disk or its workers hang. Clients can still reach the node.

use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_storage::platform::simulation::disk::Faults;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::caller::{Caller, Sent};
use super::findings::Finding;
use super::layout::Layout;
use super::run::Simulation;
use super::trace::note;

/// The slots are divided into this many equal ranges, and a write is tried in each.
const PARTS: u32 = 6;
/// Those writes must be answered within this time.
const ANSWERED_WITHIN: Duration = Duration::from_secs(6);
/// After this time a client asks another node. If the master has `appendfsync always` and its replicas have
/// not, a write takes up to a second.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Time between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// The way in which a node fails.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GrayFailure {
    /// The node receives nothing from other nodes.
    Deaf,
    /// Other nodes receive nothing from it.
    Mute,
    /// The node and the listed nodes do not reach each other.
    Apart(Vec<usize>),
    /// It loses half of all packets.
    Lossy,
    /// The syncs of its log do not end.
    DiskHangs,
    /// It serves no client.
    WorkersHang,
}

impl GrayFailure {
    /// A random gray failure for `node`, in a cluster of `nodes` nodes.
    pub fn pick(rng: &mut fastrand::Rng, node: usize, nodes: usize) -> Self {
        match rng.u32(..6) {
            0 => Self::Deaf,
            1 => Self::Mute,
            2 => {
                let mut others: Vec<usize> = (0..nodes).filter(|other| *other != node).collect();
                rng.shuffle(&mut others);
                others.truncate(rng.usize(1..nodes - 1));
                Self::Apart(others)
            }
            3 => Self::Lossy,
            4 => Self::DiskHangs,
            _ => Self::WorkersHang,
        }
    }

    /// Its name in a report.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Deaf => "deaf",
            Self::Mute => "mute",
            Self::Apart(_) => "apart",
            Self::Lossy => "lossy",
            Self::DiskHangs => "disk-hangs",
            Self::WorkersHang => "workers-hang",
        }
    }

    /// How soon the node's slots must be served again, by itself or by another node, if nothing else goes
    /// wrong. The node timeout is a second here, a lagging replica is dropped after two, and a thread counts
    /// as hanging after five. A master that reaches none of its replicas waits for ten, whether it has one
    /// replica or several.
    pub fn served_after(&self, node: usize, layout: Layout) -> Duration {
        let is_peer = |other: &usize| {
            *other != node && !layout.is_witness(*other) && layout.home(*other) == layout.home(node)
        };
        let peers: Vec<usize> = (0..layout.nodes()).filter(is_peer).collect();
        Duration::from_secs(match self {
            Self::Apart(from) if peers.iter().all(|peer| from.contains(peer)) => 14,
            Self::WorkersHang => 9,
            _ => 5,
        })
    }
}

impl Simulation {
    /// Begins or ends a gray failure of a node.
    pub fn set_gray_failure(&mut self, node: usize, how: &GrayFailure, is_on: bool) {
        let others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != node).collect();
        match how {
            GrayFailure::Deaf => self.set_cut_between(&others, &[node], is_on),
            GrayFailure::Mute => self.set_cut_between(&[node], &others, is_on),
            GrayFailure::Apart(from) => {
                self.set_cut_between(&[node], from, is_on);
                self.set_cut_between(from, &[node], is_on);
            }
            GrayFailure::Lossy => {
                for other in others {
                    let (a, b) = (self.nodes[node].name.clone(), self.nodes[other].name.clone());
                    self.set_lossy(&a, &b, is_on);
                }
            }
            GrayFailure::DiskHangs => {
                let faults = Faults { hangs: true, ..Faults::default() };
                self.set_disk_faults(node, is_on.then_some(faults));
            }
            GrayFailure::WorkersHang => self.world.set_workers_hang(node, is_on),
        }
    }

    /// Checks that clients can write everywhere although a node has a gray failure.
    ///
    /// # Errors
    /// When they cannot.
    pub fn check_served(&mut self) -> Result<(), String> {
        let part_of = |key: &str| u32::from(SlotId::from_key(key.as_bytes()).number()) * PARTS / 16_384;
        let key_in = |part| (0..).map(|number| format!("half{number}")).find(|key| part_of(key) == part);
        if self.write_all((0..PARTS).filter_map(key_in), ANSWERED_WITHIN) {
            Ok(())
        } else {
            Err(format!("{}: not all slots are served during a gray failure", Finding::WritesHang))
        }
    }

    /// Whether a write to each of these keys is acknowledged within this time.
    pub fn write_all(&mut self, keys: impl Iterator<Item = String>, within: Duration) -> bool {
        // A write may wait for four syncs: one in progress and its own, both at the master and at a replica.
        let timeout = TIMEOUT + 4 * (self.conditions.sync + self.conditions.round_trip);
        // A client that picks nodes at random could spend all its time at one that never answers. If that
        // node is still a master, the others redirect or forward to it.
        let is_asked = |node: &usize| !self.world.has_hung_workers(*node);
        let addresses =
            Vec::from_iter((0..self.nodes.len()).filter(is_asked).map(|node| self.nodes[node].address()));
        let mut clients = Vec::new();
        for key in keys {
            let rng = fastrand::Rng::with_seed(self.rng.u64(..));
            clients.push((Caller::new(addresses.clone(), timeout, rng), Arc::from(key)));
        }
        let written = self.run_as_operator(within, async move {
            let mut writes = JoinSet::new();
            clients.into_iter().for_each(|(caller, key)| drop(writes.spawn_local(write(caller, key))));
            while writes.join_next().await.is_some() {}
        });
        written.is_some()
    }
}

/// Tries to write until that succeeds.
async fn write(mut caller: Caller, key: Arc<str>) {
    loop {
        match caller.send(&key, &["SET", &key, "x"]).await {
            Sent::Reply(reply) if reply.is_ok() => return,
            other => note(format_args!("{key} cannot be written: {other:?}")),
        }
        sleep(PAUSE).await;
    }
}
