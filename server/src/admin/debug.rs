//! DEBUG: the subcommands that redis-cli, client libraries and tests use.

use holdfast_commands::context::CommandResult;
use holdfast_ids::{FormatLevel, SlotId};
use holdfast_protocol::command_table::arguments::slot_number;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::help;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::value_format;

use super::context::{Next, NodeContext};
use crate::platform;

/// The command table has no rows for the subcommands of DEBUG, because ACL rules and COMMAND treat DEBUG as
/// one command.
const HELP: [(&str, &str); 10] = [
    ("DIGEST", "Computes one checksum over all data of this node."),
    ("DIGEST-VALUE [<key> ...]", "Computes a checksum of each key's value."),
    ("HELP", "Lists the subcommands of DEBUG."),
    ("OBJECT <key>", "Shows a key's encoding, size and idle time, even after it has expired."),
    ("PANIC", "Ends this node at once, as a bug would."),
    ("PROTOCOL <type>", "Sends a sample of one RESP type, for testing a client's parser."),
    ("SET-ACTIVE-EXPIRE (0|1)", "With the argument 0, expired keys stay until a command touches them."),
    (
        "SET-DISABLE-DENY-SCRIPTS (0|1)",
        "With the argument 1, scripts may call the commands that have the flag noscript.",
    ),
    ("SLEEP <seconds>", "Blocks this connection's worker thread, and with it all clients of that thread."),
    ("SLOT-DIGEST <slot>", "Computes a checksum of one slot's data."),
];

/// DEBUG
pub fn debug(context: &mut NodeContext<'_, '_, '_>) -> CommandResult<Next> {
    let arguments = context.call.arguments;
    if !context.node.config.snapshot().enable_debug_command.allows(context.session.info.own_ip()) {
        return Err(CommandError::Text(
            "ERR DEBUG command not allowed. Start the node with enable-debug-command yes, or with local for clients \
             on its own machine."
                .into(),
        ));
    }
    match (arguments[1].to_ascii_lowercase().as_slice(), &arguments[2..]) {
        (b"sleep", [seconds]) => {
            let seconds = holdfast_storage::number::parse_f64(seconds)
                .filter(|seconds| (0.0..=86_400.0).contains(seconds))
                .ok_or_else(|| CommandError::Text("ERR value is not a valid float".into()))?;
            // Blocks the worker's thread on purpose, as Redis blocks its only thread.
            platform::block_thread_us((seconds * 1e6) as u64);
            context.call.reply.ok();
        }
        (b"digest", []) => {
            let digest = SlotId::all().fold(0, |sum: u64, slot| {
                let digest = context.call.data.digest(slot);
                sum.wrapping_add(digest.rotate_left(u32::from(slot.number()) % 64))
            });
            context.call.reply.simple(&format!("{digest:040x}"));
        }
        (b"slot-digest", [slot]) => {
            let digest = context.call.data.digest(slot_number(slot)?);
            context.call.reply.simple(&format!("{digest:040x}"));
        }
        (b"digest-value", keys) => {
            context.call.reply.array(keys.len());
            let now_ms = context.call.data.now_ms();
            for key in keys {
                let digest = context.call.data.visit(SlotId::from_key(key), |slot| {
                    slot.peek(key, now_ms).map_or(0, holdfast_storage::types::digest::of_value)
                });
                context.call.reply.simple(&format!("{digest:040x}"));
            }
        }
        (b"object", [key]) => {
            // Look the key up as of time 0, when no key has expired. So an expired key is shown until it is
            // deleted.
            const BEGINNING_MS: u64 = 0;
            let shown = context.call.data.visit(SlotId::from_key(key), |slot| {
                let length = value_format::encoded_len(slot.peek(key, BEGINNING_MS)?);
                let encoding = slot.encoding(key, BEGINNING_MS)?;
                let idle = slot.idle_seconds(key, BEGINNING_MS)?;
                let lru = super::info::lru_clock(idle);
                Some(format!(
                    "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{length} lru:{lru} lru_seconds_idle:{idle}"
                ))
            });
            context.call.reply.simple(&shown.ok_or(CommandError::NoSuchKey)?);
        }
        (b"protocol", [kind]) => protocol(&mut context.call.reply, kind)?,
        (b"later-change", []) if FormatLevel::is_later_played() => {
            let cluster = context.node.cluster.clone().ok_or(CommandError::ClusterDisabled)?;
            return Ok(Next::ok_later(context.session.protocol, async move {
                let change = holdfast_cluster::Change::Played { level: FormatLevel::PLAYED };
                cluster.propose(change).await.map(drop).map_err(|why| CommandError::Text(why.into()))
            }));
        }
        (b"panic", []) => panic!("a client has sent DEBUG PANIC"),
        (b"set-active-expire", [switch]) => {
            context.node.set_active_expiry(**switch != *b"0");
            context.call.reply.ok();
        }
        (b"set-disable-deny-scripts", [switch]) => {
            context.node.set_scripts_may_call_all(**switch != *b"0");
            context.call.reply.ok();
        }
        (b"jmap" | b"reload" | b"loadaof" | b"flushall", _) => {
            return Err(CommandError::Text("ERR this DEBUG subcommand is not supported".into()));
        }
        (b"quicklist-packed-threshold" | b"listpack" | b"replybuffer" | b"change-repl-id", _) => {
            context.call.reply.ok()
        }
        (b"help", []) => help::write(&mut context.call.reply, "DEBUG", HELP.into_iter()),
        _ => return Err(CommandError::unknown_subcommand(arguments)),
    }
    Ok(Next::Reply)
}

/// Writes a reply of the given type, with the same values as Redis. Authors of clients test their parsers
/// with it.
fn protocol(reply: &mut ReplyWriter<'_>, kind: &[u8]) -> CommandResult {
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double_text(b"3.141"),
        b"bignum" => reply.big_number("1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if reply.is_resp3() {
                reply.attributes(1);
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if !reply.is_resp3() => {
            return Err(CommandError::Text("ERR RESP2 is not supported by this command".into()));
        }
        b"push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"verbatim" => reply.verbatim(b"txt", b"This is a verbatim\nstring"),
        _ => {
            return Err(CommandError::Text(
                "ERR Wrong protocol type name. The types are array, attrib, bignum, double, false, integer, map, null, \
                 push, set, string, true and verbatim."
                    .into(),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::resp::Protocol;

    use super::*;

    fn encoded(version: Protocol, kind: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        protocol(&mut ReplyWriter::new(&mut bytes, version), kind).expect("a kind of reply");
        bytes
    }

    #[test]
    fn attributes_come_before_the_reply_and_only_in_resp3() {
        let reply = b"$39\r\nSome real reply following the attribute\r\n";
        assert_eq!(encoded(Protocol::Resp2, b"attrib"), reply);
        let attributes = b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n";
        assert_eq!(encoded(Protocol::Resp3, b"ATTRIB"), [&attributes[..], reply].concat());
    }
}
