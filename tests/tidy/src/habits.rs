//! Rules for every file: it has a head, gives a reason for each exception, and is short enough to read.

use crate::findings::Finding;
use crate::source::{Files, Source, attribute};
use crate::tokens::Kind;

/// Lines that a file may have.
const LINES_MAX: usize = 700;
/// The width of code (`rustfmt.toml`). rustfmt does not wrap comments.
const COLUMNS_MAX: usize = 110;

/// Files that do not begin by saying what they are for.
pub fn files_without_a_head(sources: &[Source]) -> Vec<Finding> {
    let text = "the file does not say what it is for: begin it with a `//!` comment";
    let without = sources.iter().filter(|source| source.head().is_empty());
    without.map(|source| Finding::new(&source.path, 1, text)).collect()
}

/// `#[allow(…)]` and `#[expect(…)]` without a reason.
pub fn lints_without_a_reason(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let code: Vec<_> =
            source.tokens.iter().filter(|token| token.kind != Kind::Comment).copied().collect();
        for at in 0..code.len() {
            let Some(length) = attribute(&code[at..]) else { continue };
            let attribute = &code[at..at + length];
            let has = |name: &str| attribute.iter().any(|token| token.is(name));
            if (has("allow") || has("expect")) && !has("reason") {
                let text = "a lint is switched off without a reason: add `reason = \"…\"`, or repair what it complains about";
                findings.push(Finding::new(&source.path, code[at].line, text));
            }
        }
    }
    findings
}

/// `unsafe` blocks and implementations without a `SAFETY:` comment that ends at most three lines above them.
pub fn unsafe_without_a_proof(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        // The last line of the last comment, and whether it is a proof.
        let (mut comment, mut is_proof) = (0, false);
        for pair in source.tokens.windows(2) {
            let [token, next] = pair else { continue };
            if token.kind == Kind::Comment {
                is_proof = token.text.contains("SAFETY:") || is_proof && token.line == comment + 1;
                comment = token.line;
            }
            let needs_proof = token.is("unsafe") && (next.is("{") || next.is("impl"));
            if needs_proof && !(is_proof && token.line <= comment + 3) {
                let text = "nothing says why this is sound: add a `// SAFETY:` comment that names what must hold, and why it does";
                findings.push(Finding::new(&source.path, token.line, text));
            }
        }
    }
    findings
}

/// Lines of comments that are wider than the code. Tables, drawings and commands cannot be wrapped.
pub fn wide_comments(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let mut is_verbatim = false;
        for (at, line) in source.text.lines().enumerate() {
            let Some(comment) = line.trim_start().strip_prefix("//") else { continue };
            let comment = comment.trim_start_matches(['/', '!']).trim_start();
            is_verbatim ^= comment.starts_with("```");
            if line.chars().count() > COLUMNS_MAX && !is_verbatim && !comment.starts_with('|') {
                let text = format!("this comment is wider than {COLUMNS_MAX} columns: wrap it");
                findings.push(Finding::new(&source.path, at + 1, text));
            }
        }
    }
    findings
}

/// Files that have more lines than [`LINES_MAX`] and than `limits` allows them, and limits that are no longer
/// needed.
pub fn long_files(files: &Files, limits: &[(&str, usize)]) -> Vec<Finding> {
    let limit = |path: &str| limits.iter().find(|(file, _)| *file == path).map(|(_, limit)| *limit);
    let mut findings = Vec::new();
    for (path, lines) in lengths(files) {
        let text = match limit(path) {
            Some(_) if lines <= LINES_MAX => {
                "is short enough now: remove it from LONG in tests/tidy/src/exceptions.rs"
            }
            Some(limit) if lines > limit => {
                "must not grow: move something that stands for itself to a file of its own"
            }
            None if lines > LINES_MAX => "is too long to be understood: divide it by what its parts are for",
            _ => continue,
        };
        findings.push(Finding::new(path, lines, format!("a file of {lines} lines {text}")));
    }
    let gone = limits.iter().filter(|(file, _)| !files.contains_key(*file));
    findings.extend(gone.map(|(file, _)| {
        Finding::new(file, 1, "is gone: remove it from LONG in tests/tidy/src/exceptions.rs")
    }));
    findings
}

/// The table of long files as it has to be.
pub fn printed(files: &Files) -> String {
    let long = lengths(files).filter(|(_, lines)| *lines > LINES_MAX);
    let rows: String = long.map(|(path, lines)| format!("    ({path:?}, {lines}),\n")).collect();
    format!("pub const LONG: &[(&str, usize)] = &[\n{rows}];\n")
}

fn lengths(files: &Files) -> impl Iterator<Item = (&str, usize)> {
    let sources = files.iter().filter(|(path, _)| path.ends_with(".rs"));
    sources.map(|(path, text)| (&**path, text.lines().count()))
}

#[test]
fn heads_reasons_and_proofs_are_missed() {
    let lines = |check: fn(&[Source]) -> Vec<Finding>, text: &'static str| {
        let findings = check(&[Source::new("a.rs", text)]);
        findings
            .iter()
            .map(|found| found.text.split(':').nth(1).unwrap().parse().unwrap())
            .collect::<Vec<usize>>()
    };
    assert_eq!(lines(files_without_a_head, "#![no_std]\n\n//! A.\nfn f() {}"), []);
    assert_eq!(lines(files_without_a_head, "/// A.\nfn f() {}"), [1]);
    let lints = "#[allow(dead_code, reason = \"a\")]\n#[expect(dead_code)] // reason\nfn f() { a.expect(\"b\") }\n#![allow(a)]";
    assert_eq!(lines(lints_without_a_reason, lints), [2, 4]);
    let wide = "// a".to_owned() + &" a".repeat(54);
    let comments = format!("{wide}\n//! | {wide}\n//! ```\n{wide}\n//! ```\n{wide}\n// a");
    assert_eq!(lines(wide_comments, comments.leak()), [1, 6]);
    let proven =
        "// SAFETY: a\n// b\n// c\n// d\nlet a =\n    unsafe { b };\nunsafe { c };\n\nunsafe { d };\n";
    assert_eq!(lines(unsafe_without_a_proof, proven), [9]);
    let other = "// a\nunsafe { b };\n// SAFETY: a\nunsafe impl A for B {}\n\n// c\nunsafe impl C for D {}\nunsafe fn f() {}";
    assert_eq!(lines(unsafe_without_a_proof, other), [2, 7]);
}

#[test]
fn long_files_only_shrink() {
    let file = |name: &str, lines: usize| (name.to_owned(), &*"\n".repeat(lines).leak());
    let files = Files::from([file("a.rs", 701), file("b.rs", 800), file("c.rs", 700), file("d.md", 900)]);
    let found = |limits| long_files(&files, limits).into_iter().map(|found| found.key.0).collect::<Vec<_>>();
    assert_eq!(found(&[]), ["a.rs", "b.rs"]);
    assert_eq!(found(&[("a.rs", 702), ("b.rs", 800)]), [""; 0]);
    assert_eq!(
        found(&[("a.rs", 701), ("b.rs", 799), ("c.rs", 800), ("e.rs", 900)]),
        ["b.rs", "c.rs", "e.rs"]
    );
}
