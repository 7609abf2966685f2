//! Names the replica or the disk that a master's writes wait for, from the master's INFO. A wait does not
//! count as a problem, because healthy members on a busy machine cause waits, too. A master whose writes wait
//! most of the time reports that as a problem itself.

use holdfast_protocol::node_line::{Fields, address_text, parse_parts};

/// Shorter waits are not shown.
const SHOWN_MS_MIN: u64 = 1000;
/// The values of `slow_writes_cause` that blame the master itself, each with the name of the faulty part.
const OWN_CAUSES: [(&str, &str); 4] =
    [("own_process", "process"), ("own_disk", "disk"), ("own_link", "network"), ("full_link", "network")];

fn replicas(own: &Fields) -> impl Iterator<Item = Fields> {
    own.iter().filter(|(name, _)| name.starts_with("sync_replica")).map(|(_, parts)| parse_parts(parts))
}

fn address(replica: &Fields) -> Option<String> {
    Some(address_text(replica.get("ip")?, replica.get("port")?.parse().ok()?))
}

fn shown_seconds(fields: &Fields, name: &str) -> Option<u64> {
    let ms: u64 = fields.get(name)?.parse().ok()?;
    (ms >= SHOWN_MS_MIN).then_some(ms / 1000)
}

fn is(fields: &Fields, name: &str, value: &str) -> bool {
    fields.get(name).is_some_and(|actual| actual == value)
}

/// Whether the master reports that its own process, disk or link makes its writes slow.
pub fn are_own_fault(own: &Fields) -> bool {
    OWN_CAUSES.iter().any(|(cause, _)| is(own, "slow_writes_cause", cause))
}

/// Returns the id of the only replica that is still in sync, if the master has several replicas.
pub fn last_of_several(own: &Fields) -> Option<String> {
    let mut in_sync = replicas(own).filter(|replica| is(replica, "in_sync", "yes"));
    let id = in_sync.next()?.remove("id")?;
    (in_sync.next().is_none() && replicas(own).count() > 1 && !is(own, "write_ack", "local")).then_some(id)
}

/// Describes the disk or the replica for which writes are waiting now. If several replicas are late, the
/// description names the one that has been late for the longest time.
pub fn present(own: &Fields) -> Option<String> {
    if own.get("write_waits_for").is_some_and(|parts| parts.starts_with("own_disk"))
        && let Some(seconds) = shown_seconds(own, "log_running_fsync_ms")
    {
        return Some(format!("writes have waited {seconds} s for its disk"));
    }
    if is(own, "write_ack", "local") || is(own, "write_waits_for", "who_leads") {
        return None;
    }
    let (seconds, late) = replicas(own)
        .filter(|replica| !is(replica, "in_sync", "no"))
        .filter_map(|replica| Some((shown_seconds(&replica, "owes_ms")?, replica)))
        .max_by_key(|(seconds, _)| *seconds)?;
    for (cause, part) in OWN_CAUSES {
        if is(own, "slow_writes_cause", cause) {
            return Some(format!("writes have waited {seconds} s for its own {part}"));
        }
    }
    let in_sync = replicas(own).filter(|replica| is(replica, "in_sync", "yes")).count();
    let last = if in_sync == 1 && is(&late, "in_sync", "yes") { ", the last replica in sync" } else { "" };
    Some(format!("writes have waited {seconds} s for {}{last}", address(&late)?))
}

/// Describes for how long in total each replica, and the master's disk, has delayed writes.
pub fn past(own: &Fields) -> Option<String> {
    let of = |wait: Fields| Some(format!("{} s for {}", shown_seconds(&wait, "waited_ms")?, address(&wait)?));
    let disk = shown_seconds(own, "waited_for_disk_ms").map(|seconds| format!("{seconds} s for its disk"));
    let all: Vec<String> = replicas(own).filter_map(of).chain(disk).collect();
    (!all.is_empty()).then(|| all.join(", "))
}

#[cfg(test)]
mod tests {
    use holdfast_protocol::node_line::parse_fields;

    use super::*;

    fn master(first: &str, second: &str) -> Fields {
        parse_fields(&format!(
            "sync_replica0:ip=a,port=1,{first}\r\nsync_replica1:ip=b,port=1,{second}\r\n\
             waited_for_disk_ms:3000\r\n"
        ))
    }

    #[test]
    fn a_replica_is_named_when_writes_have_waited_a_second_for_it() {
        let (late, out) = ("in_sync=yes,owes_ms=2500", "in_sync=no,owes_ms=9000");
        assert_eq!(present(&master("in_sync=yes,owes_ms=999", out)), None);
        assert_eq!(present(&master("in_sync=yes", late)).unwrap(), "writes have waited 2 s for b:1");
        assert!(present(&master(late, out)).unwrap().ends_with("a:1, the last replica in sync"));
    }

    #[test]
    fn no_replica_is_named_when_the_masters_own_link_is_the_cause() {
        let mut own = master("in_sync=yes,owes_ms=2500", "in_sync=yes,owes_ms=2500");
        own.insert("slow_writes_cause".into(), "own_link".into());
        assert_eq!(present(&own).unwrap(), "writes have waited 2 s for its own network");
    }

    #[test]
    fn a_long_fsync_is_named_only_if_writes_wait_for_it() {
        let of = |part| {
            present(&parse_fields(&format!("write_waits_for:{part}\r\nlog_running_fsync_ms:3000\r\n")))
        };
        assert_eq!(
            ["own_log", "own_disk"].map(of),
            [None, Some("writes have waited 3 s for its disk".into())]
        );
    }

    #[test]
    fn past_waits_name_replicas_and_the_disk() {
        assert_eq!(past(&master("waited_ms=20", "waited_ms=7000")).unwrap(), "7 s for b:1, 3 s for its disk");
        assert_eq!(past(&Fields::new()), None);
    }
}
