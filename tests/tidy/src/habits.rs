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
/// clippy has this rule too, but does not see the code for other processors.
pub fn unsafe_without_a_proof(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        // The last line of the last comment, and whether it is a safety comment.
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

/// `match () { () if … }`, which is an `if` in disguise. clippy finds a `match` on a `bool`, but not this.
pub fn matches_on_unit(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        for tokens in source.tokens.windows(4) {
            if tokens.iter().map(|token| token.text).eq(["match", "(", ")", "{"]) {
                findings.push(Finding::new(&source.path, tokens[0].line, "write `if` and `else if` instead"));
            }
        }
    }
    findings
}

/// Rust files that have more lines than [`LINES_MAX`].
pub fn long_files(files: &Files) -> Vec<Finding> {
    let text = "the file is too long to be understood: divide it by what its parts are for";
    let sources = files.iter().filter(|(path, _)| path.ends_with(".rs"));
    let lengths = sources.map(|(path, source)| (path, source.lines().count()));
    let long = lengths.filter(|(_, lines)| *lines > LINES_MAX);
    long.map(|(path, lines)| Finding::new(path, lines, text)).collect()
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
    assert_eq!(lines(matches_on_unit, "match (a) {}\nmatch () {}"), [2]);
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
fn only_long_rust_files_are_found() {
    let file = |name: &str, lines: usize| (name.to_owned(), &*"\n".repeat(lines).leak());
    let files = Files::from([file("a.rs", 701), file("b.rs", 800), file("c.rs", 700), file("d.md", 900)]);
    let found: Vec<_> = long_files(&files).into_iter().map(|found| found.key.0).collect();
    assert_eq!(found, ["a.rs", "b.rs"]);
}
