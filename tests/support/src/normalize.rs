//! Makes replies comparable: sorts elements that have no order, and removes differences between versions of
//! Redis.

use super::reply::Reply;

/// The ends of the first clauses of long errors. Clients match the clause; the advice after it is in
/// holdfast's own words.
const FIRST_CLAUSES: [&str; 7] = [
    "LFU maxmemory policy is not selected",
    "RANK can't be zero",
    "requires the key to exist",
    "meaningless in the context of XREADGROUP",
    "switch BCAST mode on/off",
    "switch OPTIN/OPTOUT mode",
    "pattern after the * pattern",
];

/// An error's text without the advice that each server words in its own way.
pub fn without_advice(error: &str) -> &str {
    let end = FIRST_CLAUSES.iter().find_map(|clause| Some(error.find(clause)? + clause.len()));
    &error[..end.unwrap_or(error.len())]
}

fn forget_advice(reply: &mut Reply) {
    match reply {
        Reply::Error(text) => text.truncate(without_advice(text).len()),
        other => other.elements().into_iter().flatten().for_each(forget_advice),
    }
}

/// Makes the reply to the command `args` comparable.
pub fn normalized(args: &[Vec<u8>], mut reply: Reply) -> Reply {
    let name = args[0].to_ascii_lowercase();
    forget_advice(&mut reply);
    if name.starts_with(b"z") || name.starts_with(b"bz") {
        unify_scores(&mut reply);
    }
    match name.as_slice() {
        b"smembers" | b"sinter" | b"sunion" | b"sdiff" | b"spop" | b"srandmember" | b"keys" | b"hkeys"
        | b"hvals" => {
            if let Some(elements) = reply.elements() {
                elements.sort();
            }
        }
        b"hrandfield" if is_flat_pairs(args, &reply) => sort_pairs(&mut reply),
        b"hrandfield" => {
            if let Some(elements) = reply.elements() {
                elements.sort();
            }
        }
        b"hgetall" => sort_pairs(&mut reply),
        b"xinfo" => forget_newer_fields(&mut reply),
        // Redis 7.0 has other words for this error.
        b"xread" | b"xreadgroup" if matches!(&reply, Reply::Error(text) if text.starts_with("ERR Unbalanced")) =>
        {
            reply = Reply::Error("ERR Unbalanced".into());
        }
        b"xpending" => {
            for entry in reply.elements().into_iter().flatten().filter_map(Reply::elements) {
                if let [_, _, idle_ms @ Reply::Integer(_), _] = &mut **entry {
                    *idle_ms = Reply::Integer(0);
                }
            }
        }
        b"sscan" | b"scan" => sort_page(&mut reply),
        b"zscan" | b"hscan" if wants_only_names(args) => sort_page(&mut reply),
        b"zscan" | b"hscan" => {
            if let Some([_, page]) = reply.elements().map(Vec::as_mut_slice) {
                sort_pairs(page);
            }
        }
        b"xreadgroup" => forget_idle_times(&mut reply),
        _ => {}
    }
    reply
}

/// The unit of the time in this command's reply, in ms. `None` if the reply is not a time. Such replies are
/// compared with a tolerance, because the two servers use clocks of their own.
pub fn unit_of_time_ms(args: &[Vec<u8>]) -> Option<i64> {
    match args.first()?.to_ascii_lowercase().as_slice() {
        b"ttl" | b"expiretime" => Some(1000),
        b"pttl" | b"pexpiretime" => Some(1),
        _ => None,
    }
}

/// Makes scores comparable. Redis 7.0 prints more digits than 7.2, and more than needed. Whether Redis keeps
/// the sign of a zero depends on the sorted set's encoding.
fn unify_scores(reply: &mut Reply) {
    match reply {
        Reply::Bulk(text) | Reply::Double(text) => {
            if let Ok(score) = text.parse::<f64>() {
                *text = format!("{:e}", score + 0.0);
            }
        }
        other => other.elements().into_iter().flatten().for_each(unify_scores),
    }
}

/// Removes the fields of XINFO that Redis 7.0 lacks or counts differently, because the installed redis-server
/// may be 7.0. Since 7.2 a group also has consumers that have never received an entry.
fn forget_newer_fields(reply: &mut Reply) {
    const NEWER: [&str; 7] = ["consumers", "entries-read", "lag", "nacked-count", "idmp-", "pids-", "iids-"];
    let Some(elements) = reply.elements() else { return };
    let is_newer =
        |name: &Reply| matches!(name, Reply::Bulk(name) if NEWER.iter().any(|new| name.starts_with(new)));
    while let Some(index) = elements.iter().step_by(2).position(is_newer) {
        elements.drain(2 * index..elements.len().min(2 * index + 2));
    }
    elements.iter_mut().for_each(forget_newer_fields);
}

/// Whether HRANDFIELD's fields and values are in one flat array, as in RESP2.
fn is_flat_pairs(args: &[Vec<u8>], reply: &Reply) -> bool {
    matches!(reply, Reply::Array(elements) if args.len() == 4 && matches!(elements.first(), Some(Reply::Bulk(_))))
}

/// Removes the idle times of the entries that `XREADGROUP … CLAIM` returns.
fn forget_idle_times(reply: &mut Reply) {
    match reply.elements().map(Vec::as_mut_slice) {
        Some([_id, _fields, Reply::Integer(idle_ms), _deliveries]) => *idle_ms = 0,
        Some(elements) => elements.iter_mut().for_each(forget_idle_times),
        None => {}
    }
}

/// Whether a scan ends with NOVALUES or NOSCORES.
fn wants_only_names(args: &[Vec<u8>]) -> bool {
    matches!(args[args.len() - 1].to_ascii_lowercase().as_slice(), b"novalues" | b"noscores")
}

/// Sorts the elements that a scan has returned.
fn sort_page(reply: &mut Reply) {
    if let Some([_, page]) = reply.elements().map(Vec::as_mut_slice) {
        page.elements().expect("a page is an array").sort();
    }
}

/// Sorts a flat sequence of pairs.
fn sort_pairs(reply: &mut Reply) {
    if let Some(elements) = reply.elements() {
        let mut pairs: Vec<_> = elements.chunks(2).map(<[Reply]>::to_vec).collect();
        pairs.sort();
        *elements = pairs.concat();
    }
}
