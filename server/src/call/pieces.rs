//! HF.RESTORE, which the tools use to send a large value in pieces. `storage/src/slots/set/pieces.rs`
//! explains the steps.

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_commands::partitioned_set::tag_of;
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::arguments::{MUST_BE_POSITIVE, at_least, is};
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::slots::pieces::{Piece, PieceFault, Transfer};

use crate::config::MaxmemoryPolicy;
use crate::node::Node;

/// A single key that has filled a node is a little larger than `maxmemory`, and may have a different layout
/// in memory when it is restored. So a restored key may exceed `maxmemory` by a sixteenth plus this many
/// bytes.
const EXCESS_BYTES: u64 = 8 << 20;

/// `HF.RESTORE key transfer number BEGIN | TEXT offset bytes | TAIL offset bytes | PART bytes | END expiry
/// [REPLACE] | DROP`
///
/// # Errors
/// OOM, BUSYKEY, and STALE when the sender has to begin again.
pub fn restore(node: &Node, context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let number = |word| at_least(word, 0, MUST_BE_POSITIVE);
    let piece = match (&arguments[4].to_ascii_lowercase()[..], &arguments[5..]) {
        (b"begin", []) => Piece::Begin,
        (b"text", &[offset, bytes]) => Piece::Text(number(offset)? as usize, bytes),
        (b"tail", &[offset, bytes]) => Piece::Tail(number(offset)? as usize, bytes),
        (b"part", &[bytes]) => Piece::Part(bytes),
        (b"end", &[expiry, ref options @ ..]) if options.iter().all(|word| is(word, "REPLACE")) => {
            Piece::End { expiry_ms: number(expiry)?, replaces: !options.is_empty() }
        }
        (b"drop", []) => Piece::Drop,
        _ => return Err(CommandError::Syntax),
    };
    let key = arguments[1];
    let prefix = format!("{{{}}}\0progress ", tag_of(SlotId::from_key(key)));
    if key.starts_with(prefix.as_bytes()) {
        return Err(CommandError::Text(
            "ERR this key name is reserved for internal use by HF.RESTORE".into(),
        ));
    }
    let progress_key = format!("{prefix}{:032x}", xxhash_rust::xxh3::xxh3_128(key));
    let transfer = Transfer { key, progress_key: progress_key.as_bytes(), id: number(arguments[2])? };
    let config = node.config.snapshot();
    let used = node.fixed_memory_bytes();
    let evicts = config.maxmemory_policy != MaxmemoryPolicy::Noeviction && !data.is_import_target();
    let replaced = data.keyspace(key).memory_usage(key, 0).unwrap_or(0) as u64;
    let staying = if evicts { 0 } else { used.saturating_sub(replaced) };
    let room = limit(config.maxmemory, used, staying).saturating_sub(node.store.slots().unfinished_bytes());
    // The cold parts of unfinished values are in `all_data_bytes` already.
    let kept = node.all_data_bytes().saturating_sub(data.keyspace(key).data_size(key, 0).unwrap_or(0) as u64);
    let data_room = if evicts { u64::MAX } else { limit(config.maxdata, 0, kept) };
    data.take_piece(transfer, number(arguments[3])?, piece, room.min(data_room)).map_err(
        |fault| match fault {
            PieceFault::Refused(why) => why.into(),
            PieceFault::NoRoom if data_room < room => CommandError::OverMaxdata,
            PieceFault::NoRoom => CommandError::Oom,
            PieceFault::Stale => CommandError::Text(
                "STALE The earlier pieces of this value are no longer available: send the value \
             again from its beginning"
                    .into(),
            ),
            PieceFault::Invalid => CommandError::Text("ERR Bad data format".into()),
            PieceFault::Exists => CommandError::Text("BUSYKEY Target key name already exists.".into()),
        },
    )?;
    reply.ok();
    Ok(())
}

/// Returns the maximum total size, in bytes, of all values that HF.RESTORE is still receiving. These values
/// do not count towards `maxmemory`, so that clients can write while a key and its replacement are both in
/// memory. `staying` is the part of the `used` bytes that will not be replaced, and the values must fit in
/// addition to it. Until the old keys are replaced, the values must also fit into the spare memory above
/// `maxmemory`.
fn limit(maxmemory: u64, used: u64, staying: u64) -> u64 {
    if maxmemory == 0 {
        return u64::MAX;
    }
    let afterwards = maxmemory.saturating_add(maxmemory / 16 + EXCESS_BYTES).saturating_sub(staying);
    afterwards.min(maxmemory.saturating_add(EXCESS_BYTES).saturating_mul(2).saturating_sub(used))
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn a_value_may_replace_one_that_fills_the_memory_while_clients_write() {
        let test = TestNode::standalone();
        let mut client = test.client();
        let maxmemory = test.node.all_memory_bytes() + 21_000_000;
        for (command, expected) in [
            (&*format!("CONFIG SET maxmemory {maxmemory}"), "OK"),
            ("SETRANGE k 19999999 a", "20000000"),
            ("HF.RESTORE other 1 0 BEGIN", "OK"),
            ("HF.RESTORE other 1 1 TEXT 19999999 b", "OOM"),
            ("HF.RESTORE k 2 0 BEGIN", "OK"),
            ("HF.RESTORE k 2 1 TEXT 19999999 b", "OK"),
            ("SET small v", "OK"),
            ("GETRANGE k -1 -1", "a"),
            ("HF.RESTORE k 2 2 END 0", "BUSYKEY"),
            ("HF.RESTORE k 2 2 END 0 REPLACE", "OK"),
            ("GETRANGE k -1 -1", "b"),
            ("DBSIZE", "2"),
            ("FLUSHALL", "OK"),
            ("HF.RESTORE other 1 1 TEXT 0 b", "STALE"),
        ] {
            let reply = client.call(command);
            assert!(reply.starts_with(expected), "{command}: {reply}");
        }
    }
}
