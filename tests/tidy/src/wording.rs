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

/// Frozen texts that no message of the server contains any more.
pub fn frozen_texts_without_a_message(sources: &[Source]) -> Vec<Finding> {
    let frozen = sources.iter().find(|source| source.path == FROZEN_TEXTS).expect("the frozen texts exist");
    let of_server = sources.iter().filter(|source| is_product(source) && source.path.starts_with("server/"));
    let messages: Vec<_> =
        of_server.flat_map(Source::code).filter(|token| token.kind == Kind::Text).collect();
    let own = frozen.code().into_iter().take_while(|token| !token.is("foreign"));
    own.filter(|token| token.kind == Kind::Text)
        .filter(|token| !messages.iter().any(|message| message.text.contains(token.text.trim_matches('"'))))
        .map(|token| {
            let text = format!(
                "no error contains {} any more, but tools rely on these words: restore them",
                token.text
            );
            Finding::new(FROZEN_TEXTS, token.line, text)
        })
        .collect()
}

#[test]
fn matched_prose_and_a_reworded_frozen_text_are_found() {
    let code = "fn f() { a.contains(\"is empty\"); a.starts_with(\"ERR \"); b(\"is empty\") }";
    assert_eq!(matches_of_prose(&[Source::new("server/a.rs", code)]).len(), 1);
    assert_eq!(matches_of_prose(&[Source::new("server/tests.rs", code)]).len(), 0);
    let frozen =
        "const A: &str = \"is empty\"; const B: &str = \"is full\"; mod foreign { const C: &str = \"c d\"; }";
    let sources = [Source::new("server/a.rs", code), Source::new(FROZEN_TEXTS, frozen)];
    assert_eq!(frozen_texts_without_a_message(&sources).len(), 1);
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
