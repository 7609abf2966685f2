//! CLIENT TRACKING, CACHING, TRACKINGINFO, GETREDIR.

use holdfast_commands::context::CommandResult;
use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::CommandError;

use super::context::NodeContext;
use crate::client::tracking::{Caching, Tracker, TrackingMode};

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub fn tracking(context: &mut NodeContext<'_, '_, '_>) -> CommandResult {
    let NodeContext { call, node, session, .. } = context;
    let arguments = call.arguments;
    let mut redirect = None;
    let mut prefixes = Vec::new();
    let mut broadcasts = false;
    let mut opts_in = false;
    let mut opts_out = false;
    let mut no_loop = false;
    let mut options = OptionReader::after(arguments, 3);
    while options.next_word().is_some() {
        if options.is("REDIRECT") && options.remaining() > 0 {
            if redirect.is_some() {
                return Err(CommandError::text("ERR A client can only redirect to a single other client"));
            }
            let other = u64::try_from(options.integer()?).ok().and_then(|id| node.clients.get(id));
            redirect = Some(
                other.ok_or(CommandError::text("ERR The client ID you want redirect to does not exist"))?,
            );
        } else if options.is("PREFIX") && options.remaining() > 0 {
            prefixes.push(Box::from(options.value()?));
        } else if options.is("BCAST") {
            broadcasts = true;
        } else if options.is("OPTIN") {
            opts_in = true;
        } else if options.is("OPTOUT") {
            opts_out = true;
        } else if options.is("NOLOOP") {
            no_loop = true;
        } else {
            return Err(options.refuse());
        }
    }
    let client = &session.info;
    if is(arguments[2], "OFF") {
        node.tracking.end(client.id);
        session.set_tracking_mode(None);
        session.send_mail_first();
        call.reply.ok();
        return Ok(());
    }
    if !is(arguments[2], "ON") {
        return Err(CommandError::Syntax);
    }
    if !broadcasts && !prefixes.is_empty() {
        return Err(CommandError::text("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    let before = node.tracking.of(client.id);
    if before.as_ref().is_some_and(|before| (before.mode == TrackingMode::Broadcast) != broadcasts) {
        return Err(CommandError::text(
            "ERR You can't switch BCAST mode on/off while tracking is on. Send CLIENT TRACKING OFF first.",
        ));
    }
    if broadcasts && (opts_in || opts_out) {
        return Err(CommandError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
    }
    if opts_in && opts_out {
        return Err(CommandError::text("ERR You can't specify both OPTIN mode and OPTOUT mode"));
    }
    let mode_before = before.as_ref().map(|before| before.mode);
    if opts_in && mode_before == Some(TrackingMode::OptOut)
        || opts_out && mode_before == Some(TrackingMode::OptIn)
    {
        return Err(CommandError::text(
            "ERR You can't switch OPTIN/OPTOUT mode while tracking is on. Send CLIENT TRACKING OFF first.",
        ));
    }
    let known = before.map(|before| before.prefixes).unwrap_or_default();
    check_overlaps(&known, &prefixes)?;
    let mode = match (broadcasts, opts_in, opts_out) {
        (true, ..) => TrackingMode::Broadcast,
        (_, true, _) => TrackingMode::OptIn,
        (_, _, true) => TrackingMode::OptOut,
        _ => TrackingMode::Read,
    };
    // New prefixes are added to those of earlier calls. In broadcast mode a client without any prefix is
    // notified about all keys.
    let mut prefixes: Vec<Box<[u8]>> = known.into_iter().chain(prefixes).collect();
    prefixes.sort_unstable();
    if let Some(target) = &redirect {
        target.tracking.is_redirect_target.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    node.tracking.start(Tracker {
        client: client.clone(),
        mode,
        no_loop,
        redirect,
        prefixes,
        users: node.users.clone(),
    });
    node.store.slots().observe();
    session.set_tracking_mode(Some(mode));
    call.reply.ok();
    Ok(())
}

/// Refuses prefixes that overlap, so that a client is told only once about a change. `known` holds the
/// prefixes from earlier calls.
fn check_overlaps(known: &[Box<[u8]>], new: &[Box<[u8]>]) -> CommandResult {
    // Pair each prefix with its index in `new`; `None` for a known prefix.
    let known = known.iter().map(|prefix| (&**prefix, None));
    let new = new.iter().zip(0..).map(|(prefix, number)| (&**prefix, Some(number)));
    let mut all: Vec<(&[u8], Option<usize>)> = known.chain(new).collect();
    // After sorting, all strings that begin with a given prefix come directly after that prefix, so only
    // neighbours need to be compared. Comparing every pair would be too slow, because a client may send very
    // many prefixes.
    all.sort_unstable();
    let Some(pair) = all.windows(2).find(|pair| pair[1].0.starts_with(pair[0].0)) else { return Ok(()) };
    let (first, second) = if pair[0].1 <= pair[1].1 { (pair[0], pair[1]) } else { (pair[1], pair[0]) };
    let (prefix, what, other) = match first.1 {
        None => (second.0, "an existing", first.0),
        Some(_) => (first.0, "another provided", second.0),
    };
    let prefix = String::from_utf8_lossy(prefix);
    let other = String::from_utf8_lossy(other);
    let text = format!(
        "ERR Prefix '{prefix}' overlaps with {what} prefix '{other}'. Prefixes for a single client must not overlap."
    );
    Err(CommandError::Text(text.into()))
}

/// CLIENT CACHING YES|NO: whether the keys that the next request reads are tracked
pub fn caching(context: &mut NodeContext<'_, '_, '_>, wanted: &[u8]) -> CommandResult {
    let session = &mut *context.session;
    let says_yes = is(wanted, "YES");
    let says_no = is(wanted, "NO");
    match session.tracking.mode {
        Some(TrackingMode::OptIn) if says_yes => {}
        Some(TrackingMode::OptOut) if says_no => {}
        Some(_) if says_yes => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
        Some(_) if says_no => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ));
        }
        Some(_) => return Err(CommandError::Syntax),
        None => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
            ));
        }
    }
    session.tracking.caching = Caching::NextRequest;
    context.call.reply.ok();
    Ok(())
}

/// CLIENT GETREDIR
pub fn redirection(context: &mut NodeContext<'_, '_, '_>) {
    let tracker = context.node.tracking.of(context.session.info.id);
    context.call.reply.integer(redirect_of(tracker.as_ref()));
}

fn redirect_of(tracker: Option<&Tracker>) -> i64 {
    tracker.map_or(-1, |tracker| tracker.redirect.as_ref().map_or(0, |other| other.id as i64))
}

/// CLIENT TRACKINGINFO
pub fn tracking_info(context: &mut NodeContext<'_, '_, '_>) {
    let NodeContext { call, node, session, .. } = context;
    let tracker = node.tracking.of(session.info.id);
    let mut flags = vec![if tracker.is_some() { "on" } else { "off" }];
    if let Some(tracker) = &tracker {
        let is_set = session.tracking.caching != Caching::Unset;
        match tracker.mode {
            TrackingMode::Read => {}
            TrackingMode::Broadcast => flags.push("bcast"),
            TrackingMode::OptIn => flags.extend(["optin"].into_iter().chain(is_set.then_some("caching-yes"))),
            TrackingMode::OptOut => {
                flags.extend(["optout"].into_iter().chain(is_set.then_some("caching-no")))
            }
        }
        flags.extend(tracker.no_loop.then_some("noloop"));
        flags.extend(tracker.is_broken().then_some("broken_redirect"));
    }
    let reply = &mut call.reply;
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect_of(tracker.as_ref()));
    reply.bulk(b"prefixes");
    let tracks_all_keys =
        |tracker: &Tracker| tracker.mode == TrackingMode::Broadcast && tracker.prefixes.is_empty();
    let prefixes = match tracker {
        Some(tracker) if tracks_all_keys(&tracker) => vec![Box::default()],
        tracker => tracker.map(|tracker| tracker.prefixes).unwrap_or_default(),
    };
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}

#[cfg(test)]
mod tests {
    use holdfast_storage::platform::clock::thread_cpu_us;

    use super::*;

    fn prefixes(args: &str) -> Vec<Box<[u8]>> {
        args.split_whitespace().map(|word| word.as_bytes().into()).collect()
    }

    #[test]
    fn overlapping_prefixes_are_named_as_redis_names_them() {
        for (known, new, expected) in [
            ("", "b a c", None),
            ("b", "a c", None),
            ("", "ab a", Some("'ab' overlaps with another provided prefix 'a'.")),
            ("", "a ab", Some("'a' overlaps with another provided prefix 'ab'.")),
            ("", "x a a", Some("'a' overlaps with another provided prefix 'a'.")),
            ("a z", "x ab", Some("'ab' overlaps with an existing prefix 'a'.")),
            ("ab", "a", Some("'a' overlaps with an existing prefix 'ab'.")),
        ] {
            let checked = check_overlaps(&prefixes(known), &prefixes(new));
            let text = checked.err().map(|error| error.to_string());
            let is_expected = match (&text, expected) {
                (Some(text), Some(expected)) => text.contains(expected),
                (text, expected) => text.is_none() && expected.is_none(),
            };
            assert!(is_expected, "{known:?} and {new:?}: {text:?}");
        }
    }

    #[test]
    fn very_many_prefixes_delay_the_other_clients_only_shortly() {
        let many: Vec<Box<[u8]>> =
            (0..300_000).map(|number| format!("{number}.").as_bytes().into()).collect();
        let began_us = thread_cpu_us();
        assert!(check_overlaps(&[], &many).is_ok());
        // To compare every pair would take minutes.
        let took_us = thread_cpu_us() - began_us;
        assert!(took_us < 10_000_000, "{took_us} µs");
    }
}
