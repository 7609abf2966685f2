//! FAILOVER: the master of a replica set and one of its replicas swap roles. HF.UNFENCE: a cluster that was
//! superseded by a recovery accepts writes again. HF.FINISHUPGRADE: the cluster begins to write the newest
//! formats.

use holdfast_cluster::Change;
use holdfast_cluster::registry::relatives::Successor;
use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;

use super::context::{Next, NodeContext};
use crate::cluster::handover::{self, HandoverError};

fn failed(error: HandoverError) -> CommandError {
    CommandError::Text(error.to_string().into())
}

/// HF.FINISHUPGRADE
pub fn finish_upgrade(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let finished = crate::node::upgrade::finish(context.node.clone());
    Ok(Next::ok_later(context.session.protocol, async {
        finished.await.map_err(|why| CommandError::Text(why.into()))
    }))
}

/// HF.UNFENCE
pub fn unfence(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let cluster = context.node.cluster.clone().ok_or(CommandError::ClusterDisabled)?;
    let from = cluster.view().registry.superseded_by().cloned();
    let successor = from.clone().ok_or_else(|| {
        CommandError::err(
            "This cluster is not superseded: its voters have not recorded that a recovered cluster replaces it",
        )
    })?;
    let to = Some(Successor { is_overruled: true, ..successor });
    Ok(Next::ok_later(context.session.protocol, async move {
        cluster
            .propose(Change::SetSuccessor { from, to })
            .await
            .map_err(|why| CommandError::Text(why.into()))?;
        cluster.view().registry.superseded_by().map_or(Ok(()), |_| Err(CommandError::TryAgain))
    }))
}

/// `FAILOVER [TO host port] [TIMEOUT ms]`, `FAILOVER ABORT`. Any member accepts them. Unlike in Redis, the
/// reply comes when the outcome is known.
pub fn failover(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let Some(cluster) = context.node.replica_set().cloned() else {
        return Err(CommandError::err(match context.node.cluster {
            Some(_) => "FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
            None => {
                "FAILOVER needs a replica set, and this node is alone. docs/operations/grow.md explains how to turn the node into a replica set"
            }
        }));
    };
    let protocol = context.session.protocol;
    let mut args = &context.call.arguments[1..];
    if matches!(args, [word] if is(word, "ABORT")) {
        return Ok(Next::ok_later(
            protocol,
            async move { handover::abort(&cluster, None).await.map_err(failed) },
        ));
    }
    let mut target = None;
    let mut timeout_ms = None;
    while !args.is_empty() {
        args = match args {
            [word, ms, rest @ ..] if is(word, "TIMEOUT") && timeout_ms.is_none() => {
                let ms = u64::try_from(integer(ms)?).ok().filter(|ms| *ms > 0);
                timeout_ms =
                    Some(ms.ok_or_else(|| CommandError::err("FAILOVER timeout must be greater than 0"))?);
                rest
            }
            [word, host, port, rest @ ..] if is(word, "TO") && target.is_none() => {
                let port = u16::try_from(integer(port)?).ok().filter(|port| *port > 0);
                let port = port.ok_or_else(|| failed(HandoverError::NotAReplica))?;
                target = Some((String::from_utf8_lossy(host).into_owned(), port));
                rest
            }
            [word, ..] if is(word, "FORCE") => {
                return Err(CommandError::err(
                    "FAILOVER always waits for the replica. To replace a master that does not answer, send CLUSTER FAILOVER FORCE to the replica",
                ));
            }
            _ => return Err(CommandError::Syntax),
        };
    }
    let successor =
        target.map_or(handover::Successor::Best(context.node.own_indexes()), handover::Successor::At);
    Ok(Next::ok_later(protocol, async move {
        handover::hand_over(&cluster, successor, timeout_ms).await.map_err(failed)
    }))
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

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
