//! FAILOVER

use crate::command_table::errors::CommandError;
use crate::commands::context::{CommandResult, Next, NodeContext};

/// FAILOVER
pub fn failover(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    Err(CommandError::Text(match context.node.cluster {
        Some(_) => "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.".into(),
        None => "ERR FAILOVER needs a replica set, and this node is alone. docs/replica-set.md says how it becomes one"
            .into(),
    }))
}

#[cfg(test)]
mod tests {
    use crate::test_node::TestNode;

    #[test]
    fn outside_a_replica_set_failover_says_what_to_use_instead() {
        for (test, advice) in
            [(TestNode::standalone(), "replica set"), (TestNode::cluster(), "CLUSTER FAILOVER")]
        {
            let refusal = test.client().call("FAILOVER");
            assert!(refusal.starts_with("ERR") && refusal.contains(advice), "{refusal}");
        }
    }
}
