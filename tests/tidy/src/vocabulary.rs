//! Every command of the table is sent by the random conversations, or is excused here. The commands of
//! extension types are not checked, because the servers that the conversations compare with lack them.

use crate::findings::Finding;
use crate::source::Files;

/// The files with the templates of `tests/harness/src/differential/conversation.rs`.
const TEMPLATES: [&str; 5] = [
    "tests/support/src/templates.rs",
    "tests/harness/src/differential/newer_forms.rs",
    "tests/harness/src/differential/generator.rs",
    "tests/harness/src/differential/step.rs",
    "tests/harness/src/differential/conversation.rs",
];

/// Commands that no conversation has, and why.
const EXCUSED: [(&str, &str); 10] = [
    (
        "FT.CURSOR FT.HYBRID FT.INFO FT.PROFILE",
        "cursors, times and the numbers of documents differ from node to node",
    ),
    ("QUIT SHUTDOWN MONITOR PSYNC SYNC REPLCONF", "the connection ends, or answers no more requests"),
    ("FAILOVER REPLICAOF SLAVEOF ROLE", "they change or show the layout, in which the servers differ"),
    ("ASKING CLUSTER CLUSTERSCAN READONLY READWRITE RESTORE-ASKING", "only a sharded cluster has them"),
    (
        "HF.PART HF.ZPARTITION HF.ZPARTS HF.ZRESTORE",
        "partitioned sorted sets have a simulated client of their own",
    ),
    ("HF.INFLIGHT", "its answer depends on when a client reads its replies"),
    ("HF.CONFIG HF.FINISHUPGRADE HF.SHARD HF.UNFENCE", "they change the registry, and no key"),
    ("MIGRATE HF.ARCHIVE HF.IMPORT HF.RESTORE HF.STANDBY", "they need another server or an archive"),
    (
        "SAVE BGSAVE BGREWRITEAOF CONFIG DEBUG MODULE",
        "they act on one node, and the simulation's operator sends some",
    ),
    (
        "COMMANDLOG HOTKEYS INFO LASTSAVE LATENCY MEMORY PUBSUB SLOWLOG",
        "they describe one node and its other clients",
    ),
];

/// Commands that are neither sent nor excused, or both.
pub fn unsent_commands(files: &Files) -> Vec<Finding> {
    let is_sent = |name: &str| {
        let begins_request = |text: &str, at: usize| {
            ["\"", "; ", "; \\\n     ", "{"].iter().any(|before| text[..at].ends_with(before))
                && text[at + name.len()..].starts_with([' ', '"', ';'])
        };
        TEMPLATES
            .map(|file| files[file])
            .iter()
            .any(|text| text.match_indices(name).any(|it| begins_request(text, it.0)))
    };
    let tables = files.iter().filter(|(path, _)| path.starts_with("server/protocol/src/command_table/rows/"));
    let (mut findings, mut count) = (Vec::new(), 0);
    for (path, text) in tables {
        for (index, line) in text.lines().enumerate() {
            let Some(name) = line.strip_prefix("    \"").and_then(|it| it.strip_suffix("\": {")) else {
                continue;
            };
            let is_excused = EXCUSED.iter().any(|(names, _)| names.split(' ').any(|it| it == name));
            count += 1;
            if is_sent(name) == is_excused {
                let text = format!(
                    "{name} needs either a template in {TEMPLATES:?} or an excuse in tidy/src/vocabulary.rs"
                );
                findings.push(Finding::new(path, index + 1, text));
            }
        }
    }
    assert!(count > 200, "the command table has moved: tell tidy/src/vocabulary.rs");
    findings
}
