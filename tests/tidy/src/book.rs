//! Rules of the book in `docs`: short pages, incidents with the same parts, and a row for each ERROR line.

use crate::documents::{links, prose};
use crate::findings::Finding;
use crate::source::{Files, Source};
use crate::tokens::Kind;

const CONTENTS: &str = "docs/SUMMARY.md";
const RUNBOOK: &str = "docs/operations/runbook/";
/// Pages from this heading of the contents on may be long.
const FIRST_LONG_PART: &str = "# Reference";
/// Commands and outputs count, too.
const PAGE_WORDS_MAX: usize = 1500;
const CELL_WORDS_MAX: usize = 50;
const PARTS_OF_INCIDENT: [&str; 4] = ["## Symptom", "## Check", "## Remedy", "## Proof of recovery"];

fn count_words(text: &str) -> usize {
    text.split_whitespace().filter(|word| word.contains(char::is_alphanumeric)).count()
}

/// Pages that the contents lack, guides that are too long, and incidents that lack a part.
pub fn pages_against_the_rules(files: &Files) -> Vec<Finding> {
    let (guides, rest) = files[CONTENTS].split_once(FIRST_LONG_PART).expect("the book has a reference");
    let mut findings = Vec::new();
    for (path, text) in files.iter().filter(|(path, _)| path.ends_with(".md") && *path != CONTENTS) {
        let Some(name) = path.strip_prefix("docs/") else { continue };
        let mut find = |line, text: String| findings.push(Finding::new(path, line, text));
        let [is_guide, is_other] = [guides, rest].map(|part| links(part).any(|link| link == name));
        if !is_guide {
            if !is_other {
                find(1, format!("add this page to {CONTENTS}"));
            }
            continue;
        }
        if count_words(text) > PAGE_WORDS_MAX {
            find(
                1,
                format!("{} words: divide the page, or move exceptions to the reference", count_words(text)),
            );
        }
        for (line, row) in prose(text).filter(|(_, row)| row.starts_with('|')) {
            if row.split(" | ").any(|cell| count_words(cell) > CELL_WORDS_MAX) {
                find(line, format!("a cell has more than {CELL_WORDS_MAX} words: make a paragraph of it"));
            }
        }
        let is_list =
            |page: &str| ["README", "messages-", "alerts"].iter().any(|list| page.starts_with(list));
        let parts = prose(text).map(|(_, line)| line).filter(|line| line.starts_with("## "));
        if path.strip_prefix(RUNBOOK).is_some_and(|page| !is_list(page)) && !parts.eq(PARTS_OF_INCIDENT) {
            find(1, format!("an incident has exactly these parts: {PARTS_OF_INCIDENT:?}"));
        }
    }
    findings
}

/// ERROR lines of a node that the runbook does not quote. A quotation is the line's first clause, up to a
/// colon, a semicolon or a full stop, so that an operator can search for it.
pub fn errors_without_a_row(files: &Files, sources: &[Source]) -> Vec<Finding> {
    let runbook: String =
        files.iter().filter(|(path, _)| path.starts_with(RUNBOOK)).map(|(_, text)| *text).collect();
    let is_of_node = |source: &&Source| {
        ["server/", "storage/", "replication/", "types/"].iter().any(|it| source.path.starts_with(it))
    };
    let mut findings = Vec::new();
    for source in sources.iter().filter(is_of_node) {
        for (line, message) in errors(source) {
            let clauses = message.split(['{', '}']).step_by(2).flat_map(|text| text.split([':', ';', '.']));
            let first = clauses.map(str::trim).find(|clause| count_words(clause) > 1).unwrap_or(&message);
            if !runbook.contains(first) {
                findings.push(Finding::new(&source.path, line, format!("give {first:?} a row in {RUNBOOK}")));
            }
        }
    }
    findings
}

/// The message of each `error!` in a file: the last text among the macro's own arguments.
fn errors(source: &Source) -> Vec<(usize, String)> {
    let calls = source
        .tokens
        .windows(3)
        .enumerate()
        .filter(|(_, it)| [it[0].text, it[1].text, it[2].text] == ["error", "!", "("]);
    let message = |(at, _): (usize, _)| {
        let (mut depth, mut message) = (0, "");
        for token in &source.tokens[at + 2..] {
            match token.text {
                "(" => depth += 1,
                ")" if depth == 1 => break,
                ")" => depth -= 1,
                text if token.kind == Kind::Text && depth == 1 => message = text.trim_matches('"'),
                _ => {}
            }
        }
        (source.tokens[at].line, message.split("\\\n").map(str::trim_start).collect())
    };
    calls.map(message).collect()
}

#[test]
fn an_error_line_needs_its_first_clause_in_the_runbook() {
    let code = "fn f() { error!(why = g(\"x y\"), \"{what}: the disk \\\n   is full; wait\"); error!(\"it is gone\") }";
    let files = Files::from([(format!("{RUNBOOK}a"), "`the disk is full`")]);
    let findings = errors_without_a_row(&files, &[Source::new("server/a", code)]);
    assert!(findings.len() == 1 && findings[0].text.contains("\"it is gone\""), "{findings:?}");
}

#[test]
fn only_the_reference_may_be_long() {
    let long = &*format!("| {} | b |\n", "word ".repeat(PAGE_WORDS_MAX)).leak();
    let page = |name: &str| (format!("{}/{name}.md", "docs"), long);
    let contents = (CONTENTS.to_owned(), "[A](a.md)\n# Reference\n[B](b.md)");
    let findings = pages_against_the_rules(&Files::from([contents, page("a"), page("b"), page("c")]));
    let found = |part| findings.iter().filter(|finding| finding.text.contains(part)).count();
    assert_eq!((findings.len(), ["divide the page", "a cell", "add this page"].map(found)), (3, [1; 3]));
}
