//! A command from a lone source may have keys on several masters of the target. This module splits such a
//! command into steps, one per master. The step for the destination key's master runs first, and the other
//! steps wait for it. So after a crash between two steps, the keys that the command reads still have the
//! values that they had at the source.

use anyhow::{Result, bail};
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::arguments::is;
use holdfast_storage::number::parse_i64;
use redis::Value;

use super::batches::Batches;
use crate::client::pieces::large_value;

/// Adds the steps for a command that has its keys at these indexes.
pub(super) fn spread(batches: &mut Batches, id: CommandId, args: &[&[u8]], keys: &[usize]) -> Result<()> {
    use CommandId as C;
    let target = batches.target.clone();
    let mut at_key = |args: &[&[u8]]| batches.step(target.layout.owner(args[1]), args);
    match id {
        C::Del | C::Unlink => keys.iter().for_each(|&key| at_key(&[b"UNLINK", args[key]])),
        // Drop NX and XX: the source replicates a command only if its condition was met.
        C::Mset | C::Msetnx | C::Msetex => {
            let options =
                args[keys[keys.len() - 1] + 2..].iter().filter(|word| !is(word, "NX") && !is(word, "XX"));
            for &key in keys {
                at_key(
                    &[b"SET", args[key], args[key + 1]]
                        .into_iter()
                        .chain(options.clone().copied())
                        .collect::<Vec<_>>(),
                );
            }
        }
        C::JsonMset => {
            keys.iter().for_each(|&key| at_key(&[b"JSON.SET", args[key], args[key + 1], args[key + 2]]))
        }
        C::Smove => {
            at_key(&[b"SADD", args[2], args[3]]);
            at_key(&[b"SREM", args[1], args[3]]);
        }
        C::Lmove | C::Rpoplpush => {
            let is_left = |index: usize, otherwise| args.get(index).map_or(otherwise, |end| is(end, "LEFT"));
            move_element(batches, args[1], args[2], is_left(3, false), is_left(4, true))?;
        }
        C::Rename | C::Renamenx | C::Copy => rename_or_copy(batches, id, args, false)?,
        C::Bitop => run_at(batches, args, keys, 2)?,
        C::Sort | C::Georadius | C::Georadiusbymember => run_at(batches, args, keys, keys[keys.len() - 1])?,
        C::Sunionstore
        | C::Sinterstore
        | C::Sdiffstore
        | C::Zunionstore
        | C::Zinterstore
        | C::Zdiffstore
        | C::Zrangestore
        | C::Geosearchstore
        | C::Pfmerge => run_at(batches, args, keys, 1)?,
        _ => bail!(
            "the import cannot replay a command: '{}' has keys at several masters of the target, such as \
             \"{}\"",
            id.spec().name,
            args[keys[0]].escape_ascii()
        ),
    }
    Ok(())
}

/// Adds the steps for RENAME, RENAMENX or COPY. With `may_be_missing`, the destination is deleted if the
/// target lacks the key.
pub(super) fn rename_or_copy(
    batches: &mut Batches,
    id: CommandId,
    args: &[&[u8]],
    may_be_missing: bool,
) -> Result<()> {
    let source = batches.target.layout.owner(args[1]);
    let home = batches.target.layout.owner(args[2]);
    if may_be_missing
        && batches.is_due(home)
        && batches.read(source, &[&[b"EXISTS", args[1]]])? == [Value::Int(0)]
    {
        let other_database =
            args[3..].windows(2).find(|pair| is(pair[0], "DB")).and_then(|pair| parse_i64(pair[1]));
        let selected = batches.database;
        batches.database = other_database.map_or(selected, |number| number as u64);
        batches.step(home, &[b"UNLINK", args[2]]);
        batches.database = selected;
        batches.settle(home)?;
    } else {
        run_at(batches, args, &[1, 2], 2)?;
    }
    if id != CommandId::Copy {
        batches.step(source, &[b"UNLINK", args[1]]);
    }
    Ok(())
}

fn move_element(
    batches: &mut Batches,
    from: &[u8],
    to: &[u8],
    takes_left: bool,
    puts_left: bool,
) -> Result<()> {
    let source = batches.target.layout.owner(from);
    let home = batches.target.layout.owner(to);
    if batches.is_due(home) {
        let found = batches.read(source, &[&[b"LINDEX", from, if takes_left { b"0" } else { b"-1" }]])?;
        let [Value::BulkString(element)] = &found[..] else {
            bail!(
                "the source has moved an element of \"{}\" to another list, but the target's copy of the \
                 first list is empty",
                from.escape_ascii()
            );
        };
        batches.add(home, &[if puts_left { b"LPUSH" } else { b"RPUSH" }, to, element]);
    }
    batches.next_step();
    batches.settle(home)?;
    batches.step(source, &[if takes_left { b"LPOP" } else { b"RPOP" }, from]);
    Ok(())
}

/// Runs the command at the master of the key that it writes. Input keys that are on other masters are first
/// copied to that master. The copies are made and deleted in the same batch, so no client sees them.
fn run_at(batches: &mut Batches, args: &[&[u8]], keys: &[usize], destination: usize) -> Result<()> {
    let target = batches.target.clone();
    let home = target.layout.owner(args[destination]);
    if batches.is_due(home) {
        let elsewhere: Vec<usize> =
            keys.iter().copied().filter(|&key| target.layout.owner(args[key]) != home).collect();
        let names = (0u64..).map(|number| format!("holdfast:{}:{number}", target.run).into_bytes());
        let names: Vec<Vec<u8>> =
            names.filter(|name| target.layout.owner(name) == home).take(elsewhere.len()).collect();
        let mut changed = args.to_vec();
        let mut large = Vec::new();
        let mut small = Vec::new();
        for (&index, name) in elsewhere.iter().zip(&names) {
            let key = std::mem::replace(&mut changed[index], name);
            let found = batches.read(target.layout.owner(key), &[&[b"DUMP", key], &[b"PEXPIRETIME", key]])?;
            if let [Value::BulkString(payload), Value::Int(at_ms)] = &found[..] {
                let at_ms = *at_ms.max(&0) as u64;
                match large_value(payload, target.limits) {
                    Some(value) => large.push((batches.send_pieces(home, name, value.as_ref())?, at_ms)),
                    None => small.push((name, at_ms.to_string(), payload.clone())),
                }
            }
        }
        large.into_iter().for_each(|(transfer, at_ms)| batches.add_end(home, transfer, at_ms));
        for (name, at_ms, payload) in small {
            batches.add(home, &[b"RESTORE", name, at_ms.as_bytes(), &payload, b"ABSTTL"]);
        }
        batches.add(home, &changed);
        names.iter().for_each(|name| batches.add(home, &[b"UNLINK", name]));
    }
    batches.next_step();
    batches.settle(home)
}
