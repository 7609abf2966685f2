//! TIME.

use holdfast_commands::context::CommandResult;

use super::context::{Next, NodeContext};
use crate::platform;

/// TIME. A script or a transaction runs at a single point in time, so all its calls of TIME get the same
/// answer.
pub fn time(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let now_us = if context.in_transaction {
        *context.session.group.frozen_time_us.get_or_insert_with(platform::wall_clock_us)
    } else {
        platform::wall_clock_us()
    };
    let reply = &mut context.call.reply;
    reply.array(2);
    reply.bulk((now_us / 1_000_000).to_string().as_bytes());
    reply.bulk((now_us % 1_000_000).to_string().as_bytes());
    Ok(Next::Reply)
}
