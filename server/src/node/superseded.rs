//! What a node knows about related clusters, and whether its own cluster is superseded (rejects writes)
//! because of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_cluster::Registry;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::store::Store;

use crate::platform;

#[derive(Default)]
pub(super) struct State {
    /// The relation of each node that was met, keyed by the node's address, with the time until which the
    /// entry is valid.
    pub met: BTreeMap<String, (&'static str, u64)>,
    /// The address of the cluster that has replaced this one. The first element comes from the registry. The
    /// second is an address that this node has discovered, and that is not in the registry yet.
    pub successors: [Option<String>; 2],
    /// The other cluster of the source/standby pair, if that cluster is the one that accepts writes.
    source: Option<String>,
}

/// What this node knows of related clusters.
pub struct Relatives {
    store: Arc<Store>,
    pub(super) state: Mutex<State>,
}

impl Relatives {
    /// Creates the state for the node with this store.
    pub fn new(store: Arc<Store>) -> Self {
        Self { store, state: Mutex::default() }
    }

    /// Blocks or allows writes on this node. Writes are blocked if the registry says that another cluster has
    /// replaced this one, or that this cluster is a standby.
    pub fn follow(&self, registry: &Registry) {
        self.change(|state| {
            state.successors[0] = registry.superseded_by().map(|successor| successor.address.clone());
            state.source = registry.pair_role.is_closed.then(|| registry.pair_role.peer_name.clone());
        });
    }

    pub(super) fn change(&self, edit: impl FnOnce(&mut State)) {
        let state = &mut *self.state.lock();
        edit(state);
        self.store.slots().set_write_block(match (state.successors.iter().flatten().next(), &state.source) {
            (Some(at), _) => Some(format!("this cluster is fenced, because it was recovered at {at}")),
            (None, Some(at)) => {
                Some(format!("this node is a standby of {}, or fenced by it", at.escape_debug()))
            }
            (None, None) => None,
        });
    }

    /// The address of the cluster that has replaced this one.
    pub fn superseded_by(&self) -> Option<String> {
        self.state.lock().successors.iter().flatten().next().cloned()
    }

    /// The nodes of related clusters that were met lately, each as `RELATION@ADDRESS`.
    pub fn met(&self) -> Vec<String> {
        let met = &mut self.state.lock().met;
        met.retain(|_, (_, until_ms)| platform::monotonic_ms() < *until_ms);
        met.iter().map(|(address, (relation, _))| format!("{relation}@{address}")).collect()
    }
}
