//! Begins newer rules of the metadata ([`Registry::rules`]) as soon as every member has said that it knows
//! them. In a rolling upgrade that is when the last member runs the new version. Until then all members use
//! the old rules.
//!
//! [`Registry::rules`]: holdfast_cluster::Registry::rules

use std::time::Duration;

use holdfast_cluster::Change;
use holdfast_cluster::registry::{NEWEST_RULES, Registry};
use holdfast_ids::NodeId;
use holdfast_net::platform;
use openraft::Raft;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::network::MemberClients;
use super::publisher::GroupState;
use super::settings::Settings;
use crate::messages::{Answer, LoggedChange, Question, RaftMember, TypeConfig};

/// Pause between two rounds of questions, while a member does not know the newest rules.
const ASK_AGAIN_MS: u64 = 2000;
/// At most this many members are asked at the same time.
const ASKED_AT_ONCE: usize = 32;

/// Begins newer rules when every member knows them, while this node leads the group.
pub async fn follow(
    raft: Raft<TypeConfig>,
    mut group_state: watch::Receiver<GroupState>,
    clients: MemberClients,
    settings: Settings,
) {
    let me = clients.identity.node;
    loop {
        let GroupState { registry, leader, .. } = group_state.borrow_and_update().clone();
        let is_due = registry.is_founded() && registry.rules < NEWEST_RULES && leader == Some(me);
        if is_due && all_know(&registry, me, &clients, settings).await {
            match raft.client_write(LoggedChange(Change::BeginRules { rules: NEWEST_RULES })).await {
                Ok(_) => {
                    tracing::info!(
                        rules = NEWEST_RULES,
                        "every member knows the newest rules of the metadata: the cluster uses them now"
                    );
                }
                Err(error) => tracing::debug!(%error, "newer rules of the metadata did not begin yet"),
            }
        }
        let waited = match is_due {
            true => platform::within_ms(ASK_AGAIN_MS, group_state.changed()).await,
            false => Some(group_state.changed().await),
        };
        if let Some(Err(_)) = waited {
            return;
        }
    }
}

/// Whether every other member says that it knows the newest rules. A member that does not answer counts as
/// not knowing them. Members are asked in batches, so that a large cluster in the middle of an upgrade costs
/// few questions.
async fn all_know(registry: &Registry, me: NodeId, clients: &MemberClients, settings: Settings) -> bool {
    let within = Duration::from_millis(settings.lease_ms());
    let others: Vec<NodeId> = registry.nodes.keys().copied().filter(|node| *node != me).collect();
    for some in others.chunks(ASKED_AT_ONCE) {
        let mut asking = JoinSet::new();
        for node in some {
            let mut client = clients.client_for(&RaftMember::new(*node));
            platform::spawn_in(&mut asking, async move {
                let answer = client.ask(Question::NewestRules, within).await;
                matches!(answer, Ok(Answer::NewestRules(rules)) if rules >= NEWEST_RULES)
            });
        }
        while let Some(knows) = asking.join_next().await {
            if !matches!(knows, Ok(true)) {
                return false;
            }
        }
    }
    true
}
