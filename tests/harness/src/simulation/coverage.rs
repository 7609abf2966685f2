//! Counts how often each fault occurred in simulated runs, and how often the nodes encountered the situations
//! that they are designed to handle. A fault that never happens, or that has no effect, proves nothing.

use std::collections::BTreeMap;
use std::fmt;

/// The names of all faults of clusters, as [`super::faults::Fault::name`] returns them.
pub const FAULTS: [&str; 35] = [
    "kill",
    "kill-shard",
    "kill-all",
    "power-cut",
    "pause",
    "isolate",
    "isolate-from-nodes",
    "one-way",
    "stall",
    "flicker",
    "slow-links",
    "slow-sync",
    "stutter",
    "slow-apply",
    "sync-error",
    "disk-full",
    "clock-jump",
    "hand-over",
    "take-over",
    "move-replica",
    "remove-replica",
    "restarts",
    "slow-work",
    "move-slots",
    "copy",
    "older-directory",
    "forget",
    "reset",
    "give-up-slots",
    "deaf",
    "mute",
    "apart",
    "lossy",
    "disk-hangs",
    "workers-hang",
];

/// The effects of faults: the name in a report, and the text in the nodes' logs by which it is recognised.
const EFFECTS: [(&str, &str); 26] = [
    ("suspicions", "does not answer (PFAIL)"),
    ("failures", "a majority of the voters suspects it (FAIL)"),
    ("elections", " begins at epoch "),
    ("masters-changed", "; the previous master was "),
    ("minorities", "Cluster state changed: fail (no_majority_of_voters_heard)"),
    ("leases-over", "This master's lease has run out"),
    ("writes-held", "Holding writes: handing shard "),
    ("left-disabled", "This node cannot write its log: handing"),
    ("replicas-dropped", "will be removed from the in-sync set"),
    ("replicas-readmitted", "will be added to the in-sync set"),
    ("partial-catch-ups", "a replica follows: partial catch-up"),
    ("full-copies", "a replica needs a full copy"),
    ("tails-quarantined", "its tail was quarantined"),
    ("doubtful-logs", "log may have lost its end"),
    ("logs-complete-again", "this node's log is complete again"),
    ("torn-tails", " torn=Some("),
    ("full-disks", "the disk is full; writes are refused"),
    ("failed-logs", "the log has failed for good"),
    ("checkpoints", "checkpoint complete"),
    ("slots-moved", "slots have moved"),
    ("slots-stayed", "slots stay where they are"),
    ("voters-changed", "The metadata group's voters are now"),
    ("copies-refused", "this directory is a copy: its node runs at"),
    ("older-directories", "this directory is older than its node's last start"),
    ("last-copies-kept", "is the last living member in sync of a shard with slots"),
    ("held-slots-kept", "would be out of reach"),
];

/// What the simulation itself counts, besides faults and effects.
pub const CHECKS: [&str; 19] = [
    "digests-compared",
    "full-replays",
    "moments-restored",
    "archive-deleted",
    "archive-intrusions",
    "archive-forks",
    "starts-from-images",
    "masters-periods",
    "sectors-lost",
    "sectors-torn",
    "jobs-handed-out",
    "entries-of-scripts",
    "events-delivered",
    "tokens-given",
    "messages-heard",
    "members-used",
    "served-in-gray-failure",
    "slow-failovers",
    "second-copies",
];

/// The counts that must be non-zero over all runs of replica sets. There are too few such runs to require
/// every fault.
const IN_REPLICA_SETS: [&str; 11] = [
    "keyless-reads",
    "searches",
    "kill",
    "power-cut",
    "isolate-from-nodes",
    "hand-over",
    "stop",
    "masters-changed",
    "writes-held",
    "transactions",
    "jobs-handed-out",
];

/// The counts that must be non-zero over all runs in which sessions survive elections.
const IN_ELECTIONS: [&str; 3] = ["known-replies", "resumed-sessions", "closed-two-masters"];

/// Counts by name.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    /// Adds to a count.
    pub fn add(&mut self, name: &str, times: u64) {
        *self.0.entry(name.to_owned()).or_default() += times;
    }

    /// The count of this name.
    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(name, times)| self.add(name, *times));
    }

    /// Counts the effects in a trace.
    pub fn count_effects(&mut self, trace: &str) {
        for line in trace.lines() {
            for (name, text) in EFFECTS {
                self.add(name, u64::from(line.contains(text)));
            }
            let is_start = line.contains(" image_keys=") && !line.contains(" image_keys=0 ");
            self.add("starts-from-images", u64::from(is_start));
        }
    }

    /// Every fault, effect and check that has not occurred. Over enough runs, the list should be empty.
    pub fn missing(&self) -> Vec<&'static str> {
        let effects = EFFECTS.into_iter().map(|(name, _)| name);
        let all = FAULTS.into_iter().chain(effects).chain(CHECKS);
        all.filter(|name| self.count(name) == 0).collect()
    }

    /// As [`Self::missing`], for runs of replica sets.
    pub fn missing_in_replica_sets(&self) -> Vec<&'static str> {
        self.missing_of(&IN_REPLICA_SETS)
    }

    /// As [`Self::missing`], for runs in which sessions survive elections.
    pub fn missing_in_elections(&self) -> Vec<&'static str> {
        self.missing_of(&IN_ELECTIONS)
    }

    /// Those of these counts that are zero.
    pub fn missing_of(&self, names: &[&'static str]) -> Vec<&'static str> {
        names.iter().copied().filter(|name| self.count(name) == 0).collect()
    }

    /// Parses the line that `Display` writes.
    pub fn parse(line: &str) -> Self {
        let pair = |word: &str| {
            let (name, times) = word.split_once('=')?;
            Some((name.to_owned(), times.parse().ok()?))
        };
        Self(line.split(' ').filter_map(pair).collect())
    }

    /// A readable table, several counts to a line.
    pub fn table(&self) -> String {
        let effects: Vec<&str> = EFFECTS.iter().map(|(name, _)| *name).collect();
        let mut text = String::new();
        for (title, names) in [("faults", &FAULTS[..]), ("effects", &effects), ("checks", &CHECKS)] {
            text.push_str(&format!("{title}:\n"));
            for names in names.chunks(4) {
                let cells = names.iter().map(|name| format!("  {name:<20} {:>7}", self.count(name)));
                text.push_str(&cells.collect::<String>());
                text.push('\n');
            }
        }
        text
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let args: Vec<String> = self.0.iter().map(|(name, times)| format!("{name}={times}")).collect();
        f.write_str(&args.join(" "))
    }
}
