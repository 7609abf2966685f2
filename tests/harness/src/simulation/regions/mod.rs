//! Two clusters in two regions, of which one is the standby of the other. Each region runs `holdfast standby
//! follow`, and the operator uses the real commands. In each round something happens to either side; then the
//! operator repairs that cluster, and the pair. Modules in layer order, lowest first.

/// The two clusters, their services, and the operator's commands.
mod pair;
/// The writers, and what must hold for their data.
mod checks;
/// What the runbook says for a cluster that is not whole.
mod remedies;
/// What happens in a round.
mod acts;

pub use acts::{COUNTED, play};
