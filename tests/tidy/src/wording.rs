//! No decision depends on the wording of a message, so that any message can be rewritten safely.

use crate::findings::Finding;
use crate::source::Source;
use crate::tokens::Kind;

const FROZEN_TEXTS: &str = "storage/ids/src/frozen_texts.rs";
/// Methods that look for a text within another one.
const MATCHERS: [&str; 12] = [
    "contains",
    "starts_with",
    "ends_with",
    "strip_prefix",
    "strip_suffix",
    "find",
    "rfind",
    "split",
    "split_once",
    "rsplit_once",
    "eq_ignore_ascii_case",
    "is_err_with",
];

fn is_product(source: &Source) -> bool {
    let is_for_tests =
        |part: &str| ["tests", "tests.rs", "testing", "testing.rs", "scenarios"].contains(&part);
    !source.path.split('/').any(is_for_tests) && source.path != FROZEN_TEXTS
}

/// Whether a literal contains two words in a row. A single word is a name in a protocol or a format, and
/// words in capitals, such as `CONFIG SET`, name a command.
fn is_prose(literal: &str) -> bool {
    let is_gap =
        |three: &[u8]| three[0].is_ascii_alphabetic() && three[1] == b' ' && three[2].is_ascii_alphabetic();
    let text = literal.trim_start_matches(['b', 'r', '#']);
    text.as_bytes().windows(3).any(is_gap) && text.bytes().any(|byte| byte.is_ascii_lowercase())
}

/// Code of the product such as `error.contains("is not empty")` or `error == "is not empty"`.
pub fn matches_of_prose(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources.iter().filter(|source| is_product(source)) {
        for call in source.code().windows(3) {
            let [first, second, argument] = call else { continue };
            let is_search = MATCHERS.contains(&first.text) && second.is("(");
            let is_comparison = (first.is("=") || first.is("!")) && second.is("=");
            if (is_search || is_comparison) && argument.kind == Kind::Text && is_prose(argument.text) {
                let text = format!(
                    "this decides by the words {}: give the error a type, or if it comes from another program, add the words to {FROZEN_TEXTS}",
                    argument.text
                );
                findings.push(Finding::new(&source.path, argument.line, text));
            }
        }
    }
    findings
}

/// The name of each frozen text, with a file that sends it. Words such as "out of range" occur in many
/// messages, so finding them anywhere in the server would prove nothing.
const SENDERS: &[(&str, &str)] = &[
    ("CLOSED_BY_OPERATOR", "server/src/node/replicas.rs"),
    ("CLOSED_BY_OPERATOR", "server/src/node/superseded.rs"),
    ("CLOSED_BY_OPERATOR", "storage/src/standby/steps.rs"),
    ("SUPERSEDED", "server/src/node/superseded.rs"),
    ("READ_ONLY_REPLICA", "server/protocol/src/command_table/errors.rs"),
    ("OUTCOME_UNKNOWN", "server/src/partitioned/coordinator.rs"),
    ("NO_SEARCH", "server/src/node/search.rs"),
    ("INDEX_EXISTS", "server/search/src/administration.rs"),
    ("NO_SUCH_INDEX", "server/search/src/administration.rs"),
    ("KEY_EXISTS", "server/commands/src/keys/serialized.rs"),
    ("KEY_EXISTS", "server/src/call/pieces.rs"),
    ("KEY_EXISTS", "server/src/partitioned/lifetime.rs"),
    ("KEY_EXISTS", "server/src/partitioned/part.rs"),
    ("NOT_EMPTY", "server/src/follow/target.rs"),
    ("IMPORT_TARGET", "server/src/follow/standby/target.rs"),
    ("ELECTION_UNDER_WAY", "replication/cluster/src/registry/change.rs"),
    ("UNKNOWN_COMMAND", "server/protocol/src/command_table/errors.rs"),
    ("CLUSTER_DISABLED", "server/protocol/src/command_table/errors.rs"),
    ("NO_PASSWORD", "server/src/node/permission.rs"),
    ("NO_SUCH_DATABASE", "server/commands/src/databases.rs"),
    ("OUT_OF_RANGE", "server/commands/src/databases.rs"),
    ("NOT_IN_CLUSTER_MODE", "server/src/admin/connection.rs"),
    ("STOPPING", "server/src/metrics/endpoints.rs"),
    ("REPLICA_CATCHES_UP", "server/src/node/readiness.rs"),
    ("REPLICA_WAITS", "server/src/node/readiness.rs"),
];

/// Frozen texts that are missing from a file that must send them, or for which no such file is listed.
pub fn frozen_texts_without_a_message(sources: &[Source]) -> Vec<Finding> {
    unsent_texts(sources, SENDERS)
}

fn unsent_texts(sources: &[Source], senders: &[(&str, &str)]) -> Vec<Finding> {
    let code_of =
        |path| sources.iter().find(|source| source.path == path).map(Source::code).unwrap_or_default();
    let frozen = code_of(FROZEN_TEXTS);
    assert!(!frozen.is_empty(), "the frozen texts exist");
    let mut findings = Vec::new();
    let mut name = "";
    for pair in frozen.windows(2).take_while(|pair| !pair[1].is("foreign")) {
        let [before, token] = pair else { continue };
        if before.is("const") {
            name = token.text;
        }
        if token.kind != Kind::Text {
            continue;
        }
        let paths = Vec::from_iter(senders.iter().filter(|(of, _)| *of == name).map(|(_, path)| *path));
        if paths.is_empty() {
            let text = format!("list the files that send {name} in SENDERS of {}", file!());
            findings.push(Finding::new(FROZEN_TEXTS, token.line, text));
        }
        let words = token.text.trim_matches('"');
        for path in paths {
            if !code_of(path).iter().any(|it| it.kind == Kind::Text && it.text.contains(words)) {
                let text = format!(
                    "no message of {path} contains {words:?}, but other programs match these words: restore them"
                );
                findings.push(Finding::new(FROZEN_TEXTS, token.line, text));
            }
        }
    }
    findings
}

#[test]
fn matched_prose_and_a_reworded_frozen_text_are_found() {
    let code = "fn f() { a.contains(\"is empty\"); a.starts_with(\"ERR \"); b(\"is empty\") }";
    assert_eq!(matches_of_prose(&[Source::new("server/a.rs", code)]).len(), 1);
    assert_eq!(matches_of_prose(&[Source::new("server/tests.rs", code)]).len(), 0);
    let frozen = "const A: &str = \"is empty\"; mod foreign { const C: &str = \"c d\"; }";
    let reworded = Source::new("server/b.rs", "fn g() { b(\"has no keys\") }");
    let sources = [Source::new("server/a.rs", code), reworded, Source::new(FROZEN_TEXTS, frozen)];
    assert_eq!(unsent_texts(&sources, &[("A", "server/a.rs")]).len(), 0);
    assert_eq!(unsent_texts(&sources, &[("A", "server/a.rs"), ("A", "server/b.rs")]).len(), 1);
    assert_eq!(unsent_texts(&sources, &[]).len(), 1);
}

#[test]
fn matched_prose_is_found_in_every_part_of_the_product() {
    let functions = [
        "fn f() { error.contains(\"is empty\") }",
        "fn f() { error.split_once(\"is empty\") }",
        "fn f() { error == \"is empty\" }",
        "fn f() { error != b\"is empty\" }",
    ];
    for folder in ["server", "server/search", "tools", "storage", "replication", "replication/cluster"] {
        for code in functions {
            let source = Source::new(&format!("{folder}/src/lib.rs"), code);
            assert_eq!(matches_of_prose(&[source]).len(), 1, "{folder}: {code}");
        }
    }
}
