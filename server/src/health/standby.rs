//! Reports the problems of a standby cluster and of its source, and a summary line for `holdfast status`.
//! Only masters with slots are checked, because their replicas hold the same standby state.

use super::report::{Node, Standby, human_bytes};

/// A standby that is more than this far behind needs attention, ms.
pub const BEHIND_MS_MAX: u64 = 10_000;
/// A standby that has not been seen reading for this many seconds counts as silent. A source records every
/// ten seconds that its standby is reading.
const SILENT_S_MAX: u64 = 60;
/// The backlog is reported as a problem from this percentage of `standby-backlog` on.
const BACKLOG_PERCENT_MAX: u64 = 80;

const LOOK: &str =
    "start holdfast standby follow, or check its output if it is running (docs/operations/standby.md)";

fn of(node: &Node) -> Option<&Standby> {
    Some(&node.stats.as_ref().filter(|_| !node.slots.is_empty())?.standby)
}

/// What is wrong with a standby's master, and what to do.
pub fn lag(node: &Node) -> Option<(String, String)> {
    let own = of(node).filter(|own| own.role == "standby")?;
    let why = if own.trouble.is_empty() { String::new() } else { format!(" ({})", own.trouble) };
    let what = match own.behind_ms {
        None => format!("its copy of {} is not complete{why}", own.peer),
        Some(ms) if ms > BEHIND_MS_MAX || !why.is_empty() => {
            format!("it is {} s behind {}{why}", ms / 1000, own.peer)
        }
        Some(_) => return None,
    };
    Some((what, LOOK.to_owned()))
}

/// What is wrong with the standby of this master, and what to do.
pub fn backlog(node: &Node) -> Option<(String, String)> {
    let own = of(node).filter(|own| !own.slowest.is_empty())?;
    let is_full =
        own.backlog_bytes.saturating_mul(100) > own.backlog_max_bytes.saturating_mul(BACKLOG_PERCENT_MAX);
    let used = human_bytes(own.backlog_bytes);
    let max = human_bytes(own.backlog_max_bytes);
    let what = match own.backlog_max_bytes {
        _ if !is_full && own.silent_s <= SILENT_S_MAX => return None,
        0 => "its standby needs a new copy: the log records that the standby lacks are no longer kept"
            .to_owned(),
        _ => {
            format!(
                "its standby was last heard from {} s ago, and needs {used} of {max} standby-backlog",
                own.silent_s
            )
        }
    };
    Some((
        what,
        format!(
            "{LOOK}. If the standby is permanently gone, send this node HF.STANDBY FORGET {}",
            own.slowest
        ),
    ))
}

/// Reports that the old source of a promoted standby may still accept writes, and what to do.
pub fn writable_source(node: &Node) -> Option<(String, String)> {
    let source = of(node).map(|own| &own.unfenced_source).filter(|source| !source.is_empty())?;
    let remedy = format!(
        "keep clients away from the old source, and let holdfast standby follow reach it. If the old source is permanently gone, run holdfast standby end --to {}",
        node.address
    );
    Some((
        format!("TWO CLUSTERS MAY TAKE WRITES: the old source {source} is not known to reject writes"),
        remedy,
    ))
}

/// Why a source's master takes no writes, and what to do.
pub fn closed(node: &Node) -> Option<(String, String)> {
    let own = &node.stats.as_ref()?.standby;
    let state = &node.state;
    let peer = &own.peer;
    let address = &node.address;
    if own.role == "switching" {
        let remedy = format!(
            "wait a few seconds for the switch to finish. If it does not, {LOOK}. If {peer} is lost, run holdfast standby promote --to {address}"
        );
        return Some((format!("{state} over to {peer}"), remedy));
    }
    let kept = match own.unsent_writes.as_deref() {
        None | Some("") => String::new(),
        Some(paths) => format!(
            ". The writes that only this node has are in {paths}: holdfast restore --quarantine brings them back"
        ),
    };
    let remedy =
        format!("make this cluster the standby: holdfast standby copy-again --from {peer} --to {address}");
    Some((format!("{state}, because {peer} was promoted{kept}"), remedy))
}

/// How far this cluster is behind its source, or what its standby needs.
pub fn summary(nodes: &[Node]) -> Option<String> {
    let masters = || nodes.iter().filter(|node| !node.slots.is_empty()).map(of);
    if let Some(first) = masters().flatten().find(|own| own.role == "standby") {
        let behind: Option<Vec<u64>> = masters().map(|own| own?.behind_ms).collect();
        let bytes = human_bytes(masters().flatten().map(|own| own.behind_bytes).max()?);
        return Some(match behind.and_then(|all| all.into_iter().max()) {
            Some(ms) => {
                format!("of {}, {:.1} s and {bytes} behind; takes no writes", first.peer, ms as f64 / 1000.0)
            }
            None => format!("of {}; not every slot is known to be copied", first.peer),
        });
    }
    let slowest =
        masters().flatten().filter(|own| !own.slowest.is_empty()).max_by_key(|own| own.backlog_bytes)?;
    Some(format!(
        "another cluster follows this one; it was last heard from {} s ago, and needs up to {} of log",
        slowest.silent_s,
        human_bytes(slowest.backlog_bytes)
    ))
}
