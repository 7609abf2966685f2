//! HF.ARCHIVE: the node's side of `holdfast restore`, `restore-point`, `backup` and `wal`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_archive::contents::epoch_before;
use holdfast_commands::context::CommandResult;
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::arguments::{integer, is};
use holdfast_protocol::command_table::errors::CommandError;

use super::context::{Next, NodeContext, encoded};
use crate::archive::upload::{self, PERIOD_MS};
use crate::node::Node;
use crate::node::standby::PARTIAL_COPY;
use crate::platform;

/// HF.ARCHIVE POSITION | UPLOAD | REPAIR | BACKUP | TOKENS given
pub fn archive(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    match context.call.arguments[1..] {
        [word] if is(word, "POSITION") => position(context),
        [word] if is(word, "UPLOAD") => {
            position(context);
            context.node.archive.is_asked.store(true, Relaxed);
        }
        [word] if is(word, "REPAIR") => {
            context.node.archive.repairs.fetch_add(1, Relaxed);
            position(context);
        }
        [word] if is(word, "BACKUP") && context.node.standby_notes().is_partial_copy() => {
            return Err(CommandError::err(PARTIAL_COPY));
        }
        [word] if is(word, "BACKUP") => return backup(context),
        [word, given] if is(word, "TOKENS") => raise_tokens(context, integer(given)?)?,
        _ => return Err(CommandError::Syntax),
    }
    Ok(Next::Reply)
}

/// HF.ARCHIVE POSITION: replies with the position at which the log ends, and with the archive's progress.
fn position(context: &mut NodeContext<'_, '_, '_>) {
    let node = context.node;
    let log = context.node.store.log();
    // Read the log's end before the role: if the node is master afterwards, that position belongs to its
    // shard's log.
    let end = log.end().lsn;
    let now_ms = platform::wall_clock_ms();
    let role = upload::role(&**node);
    let config = node.config.snapshot();
    let report = node.archive.report(&config);
    let health = report.health(&node.store, &config);
    let is_repairing = report.verdict.is_repairing || report.repair < node.archive.repairs.load(Relaxed);
    let fields = [
        ("url", config.archive.clone()),
        ("key_file", config.archive_key_file.clone()),
        ("cluster", role.cluster.to_string()),
        ("ancestors", Vec::from_iter(node.ancestors().iter().map(ToString::to_string)).join(" ")),
        ("shard", node.store.shard_id().to_string()),
        ("shards", role.shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")),
        ("leads", u8::from(role.is_master).to_string()),
        ("paused", u8::from(node.pause.wait_if_held(true, now_ms).is_some()).to_string()),
        ("now_ms", now_ms.to_string()),
        ("end_lsn", end.0.to_string()),
        ("end_epoch", epoch_before(&log.epoch_history(), end).0.to_string()),
        ("archived_lsn", report.progress.archived.unwrap_or_default().0.to_string()),
        ("published_ms", report.progress.published_ms.to_string()),
        ("state", health.name().to_owned()),
        ("trouble", report.trouble(health)),
        ("reuploading", u8::from(report.verdict.is_reuploading).to_string()),
        ("repairing", u8::from(is_repairing).to_string()),
        ("repaired", report.verdict.repaired.join("\n")),
        ("restorable_from_ms", report.progress.restorable_from_ms.unwrap_or_default().to_string()),
        ("error", report.error),
    ];
    context.call.reply.map(fields.len());
    for (name, value) in fields {
        context.call.reply.bulk(name.as_bytes());
        context.call.reply.bulk(value.as_bytes());
    }
}

/// The name and the bytes of the next object of this connection's backup; nil when no object is ready yet.
fn backup(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let objects = match &mut context.session.transfers.backup {
        Some(objects) => objects.clone(),
        none => {
            let begun = upload::begin_backup(context.node.clone()).map_err(CommandError::err)?;
            none.insert(Arc::new(begun.into())).clone()
        }
    };
    let protocol = context.session.protocol;
    Ok(Next::reply_after_wait(async move {
        let mut objects = objects.lock().await;
        let next = tokio::select! {
            next = objects.recv() => Some(next),
            () = platform::sleep_ms(4 * PERIOD_MS) => None,
        };
        encoded(protocol, |reply| match next {
            Some(Some(Ok((name, bytes)))) if !name.is_empty() => {
                reply.array(2);
                reply.bulk(name.as_bytes());
                reply.bulk(&bytes);
            }
            Some(Some(Err(error))) => reply.error(&format!("ERR The backup has ended: {error}")),
            Some(None) => reply.error("ERR The backup has ended"),
            _ => reply.null(),
        })
    }))
}

/// Makes the next fencing tokens of this master's slots greater than `given`, which is the highest token of
/// the cluster that this cluster replaces.
fn raise_tokens(context: &mut NodeContext<'_, '_, '_>, given: i64) -> CommandResult {
    /// Upper bound for `given`, which leaves tokens room to grow without overflow.
    const GIVEN_MAX: i64 = 1 << 62;
    let node = context.node;
    let mut scratch = Node::scratch();
    if !(0..=GIVEN_MAX).contains(&given) {
        return Err(CommandError::Text("ERR the fencing token is out of range".into()));
    }
    node.may_append(&node.config.snapshot())?;
    let slots: Vec<SlotId> = upload::role(&**node).slots.iter().flat_map(|range| range.slots()).collect();
    let busy = || {
        CommandError::Text("TRYAGAIN This node is not a master, or does not accept writes at present".into())
    };
    let is_paused = node.pause.wait_if_held(true, platform::wall_clock_ms()).is_some();
    if is_paused || node.lua.scripts.has_long_running() && !node.store.slots().are_unlocked(&slots, false) {
        return Err(busy());
    }
    let mut data = node.store.lock(&slots, platform::wall_clock_ms(), &mut scratch);
    if !data.may_change() {
        return Err(busy());
    }
    let raised = slots.iter().try_for_each(|&slot| data.raise_tokens(slot, given));
    context.call.data.note_shown_lsn(data.commit().map_err(|error| CommandError::misconf(&error))?);
    raised?;
    context.call.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn backups_and_tokens_need_permission_for_all_keys_and_tokens_are_writes() {
        let test = TestNode::standalone();
        let (mut admin, mut app) = (test.client(), test.client());
        assert_eq!(admin.call("ACL SETUSER app on nopass ~app:* +hf.archive"), "OK");
        assert_eq!(app.call("AUTH app x"), "OK");
        assert!(app.call("HF.ARCHIVE POSITION").contains("end_lsn"));
        for refused in ["HF.ARCHIVE BACKUP", "HF.ARCHIVE tokens 5"] {
            assert!(app.call(refused).starts_with("NOPERM"), "{refused}");
        }
        assert_eq!(admin.call("CLIENT PAUSE 100000 WRITE"), "OK");
        assert!(admin.call("HF.ARCHIVE TOKENS 5").starts_with("TRYAGAIN"));
    }
}
