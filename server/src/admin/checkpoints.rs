//! Commands that write checkpoints or report on them: SAVE BGSAVE BGREWRITEAOF LASTSAVE SHUTDOWN.

use std::fmt::Display;

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;

use super::context::{Next, NodeContext};
use crate::node::shutdown::ShutdownRequest;

/// LASTSAVE: the time at which the newest checkpoint was complete.
pub fn lastsave(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let at_ms = context.node.store.checkpoint_stats().last_at_ms;
    context.call.reply.integer((at_ms / 1000) as i64);
    Ok(Next::Reply)
}

/// SAVE: writes a checkpoint and replies when it is durable. Other clients are served meanwhile.
pub fn save(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let node = context.node.clone();
    Ok(Next::ok_later(context.session.protocol, async move {
        let failed =
            |why: &dyn Display| CommandError::Text(format!("ERR the checkpoint failed: {why}").into());
        node.checkpoint().await.map_err(|why| failed(&why))?.map_err(|why| failed(&why))
    }))
}

/// `BGSAVE [SCHEDULE]`: writes a checkpoint in the background. Valkey's `BGSAVE CANCEL` is refused.
pub fn bgsave(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let options = &context.call.arguments[1..];
    let is_running = context.node.store.checkpoint_stats().running;
    match options {
        [option] if is(option, "CANCEL") => {
            return Err(CommandError::err(if is_running {
                "A checkpoint cannot be cancelled, because the log can only be shortened after a checkpoint"
            } else {
                "Background saving is currently not in progress or scheduled"
            }));
        }
        [option] if is(option, "SCHEDULE") => {}
        [] => {}
        _ => return Err(CommandError::Syntax),
    }
    if is_running {
        return Err(CommandError::Text("ERR Background save already in progress".into()));
    }
    context.node.checkpoint_in_background("BGSAVE");
    context.call.reply.simple("Background saving started");
    Ok(Next::Reply)
}

/// BGREWRITEAOF: writes a checkpoint in the background, because checkpoints keep the log short.
pub fn bgrewriteaof(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    context.node.checkpoint_in_background("BGREWRITEAOF");
    context.call.reply.simple("Background append only file rewriting started");
    Ok(Next::Reply)
}

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT] [SAFE] [FAILOVER]`: the log is always made durable. NOSAVE
/// skips the checkpoint. NOW and FORCE skip the handover to a replica, unless FAILOVER asks for it. As in
/// Valkey, SAFE refuses to stop a master that has slots, unless FORCE is given too.
pub fn shutdown(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    const OPTIONS: [&str; 7] = ["NOSAVE", "SAVE", "NOW", "FORCE", "ABORT", "SAFE", "FAILOVER"];
    let args = &context.call.arguments[1..];
    let has = |option: &str| args.iter().any(|word| is(word, option));
    let are_known = args.iter().all(|word| OPTIONS.iter().any(|option| is(word, option)));
    let aborts_only = args.iter().all(|word| is(word, "ABORT"));
    if !are_known || has("SAVE") && has("NOSAVE") || has("ABORT") && !aborts_only {
        return Err(CommandError::Syntax);
    }
    if has("ABORT") {
        return Err(CommandError::Text("ERR No shutdown in progress.".into()));
    }
    let serves_slots = context.node.cluster.as_ref().is_some_and(|cluster| {
        let view = cluster.view();
        view.registry.serves_slots(view.routes.me)
    });
    if has("SAFE") && !has("FORCE") && serves_slots {
        let text = "ERR Errors trying to SHUTDOWN. This node is a master, and SAFE stops only other nodes. Move its role \
                    with a failover first, or leave SAFE out, so that the node hands over by itself";
        return Err(CommandError::Text(text.into()));
    }
    let hand_over = has("FAILOVER") || !has("NOW") && !has("FORCE");
    let request = ShutdownRequest { checkpoint: !has("NOSAVE"), hand_over };
    context.node.shutdown.request(request);
    // Close this connection now. The shutdown waits for the clients of `service-port` to leave, so it would
    // otherwise wait for this client.
    if context.session.info.via_service_port {
        return Ok(Next::Close);
    }
    // As in Redis, there is no reply: the connection is closed when the node stops.
    Ok(Next::reply_later(std::future::pending()))
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;
    use crate::request::Outcome;

    #[test]
    fn options_of_shutdown_that_contradict_each_other_stop_no_node() {
        let test = TestNode::standalone();
        let mut client = test.client();
        for (options, expected) in [
            ("SAVE NOSAVE", "ERR syntax error"),
            ("NOW ABORT", "ERR syntax error"),
            ("NOW LATER", "ERR syntax error"),
            ("ABORT", "ERR No shutdown in progress."),
        ] {
            let outcome = client.request(&format!("SHUTDOWN {options}"));
            assert!(matches!(outcome, Outcome::Done), "{options} stops the node");
            assert_eq!(client.reply().to_short_text(), expected, "{options}");
        }
    }

    #[test]
    fn bgsave_cancel_says_that_there_is_nothing_to_cancel() {
        let test = TestNode::standalone();
        let mut client = test.client();
        assert!(
            client.call("BGSAVE CANCEL").starts_with("ERR Background saving is currently not in progress")
        );
        assert_eq!(client.call("BGSAVE SCHEDULE CANCEL"), "ERR syntax error");
    }
}
