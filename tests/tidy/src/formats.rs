//! Formats and their document: each file whose head says `FORMAT:` has a row in docs/internals/formats.md,
//! with a test and a hash. So a format does not change without its document.
//!
//! The hash covers the drawing in the file's head, and the types and constants in the code. Functions are not
//! hashed: nearly every commit to these files has changed one, and few have changed the bytes. When a
//! function writes other bytes, the row's test fails. White space and other comments are not hashed either.

use std::collections::BTreeSet;

use crate::findings::Finding;
use crate::modules::{folder_of, joined};
use crate::source::{Source, declarations};
use crate::tokens::{Kind, Token};

/// The document.
pub const DOCUMENT: &str = "docs/internals/formats.md";

/// The columns of the document's tables that are compared with the code.
const COLUMNS: [&str; 3] = ["defined in", "test", "hash"];

fn is_format(source: &&Source) -> bool {
    source.head().first().is_some_and(|line| line.starts_with("FORMAT"))
}

/// Compares the document with the code. Returns also the document with the hashes of today.
pub fn check(sources: &[Source], document: &str) -> (Vec<Finding>, String) {
    let formats: Vec<_> = sources.iter().filter(is_format).collect();
    let (mut findings, mut missing) = (Vec::new(), formats.clone());
    let mut lines: Vec<_> = document.lines().map(str::to_owned).collect();
    for (index, [defined, test, hash]) in rows(document) {
        let mut cells: Vec<_> = lines[index].split('|').map(str::to_owned).collect();
        let defined = files_of(&cells[defined], &formats);
        if defined.is_empty() {
            continue;
        }
        missing.retain(|format| !defined.iter().any(|other| other.path == format.path));
        let names = defined.iter().map(|format| &*format.path).collect::<Vec<_>>().join(", ");
        let mut add = |text| findings.push(Finding::new(DOCUMENT, index + 1, text));
        if !cells[test].contains('`') {
            add(format!(
                "no test is named for {names}: name one that fails when the bytes change (tests/formats/README.md)"
            ));
        }
        let beside = |source: &&Source| source.path.starts_with(folder_of(&defined[0].path));
        let tests: BTreeSet<_> = sources.iter().filter(beside).flat_map(Source::tests).collect();
        for test in in_quotes(&cells[test]).filter(|test| !tests.contains(test)) {
            add(format!("there is no test `{test}` beside {names}: name the one that guards the format now"));
        }
        let now = hash_of(&defined);
        if in_quotes(&cells[hash]).next() != Some(&now) {
            add(format!(
                "{names} has changed. Have the bytes changed, too? Then an older version must be able to notice it, and this row must \
                 still hold. When all is well, write the new hash: TIDY_WRITE=1 cargo test -p holdfast-tidy format"
            ));
        }
        cells[hash] = format!(" `{now}` ");
        lines[index] = cells.join("|");
    }
    let undocumented = |format: &&Source| {
        let text = format!(
            "this format has no row in {DOCUMENT}: add one, with a test that fails when its bytes change"
        );
        Finding::new(&format.path, 1, text)
    };
    findings.extend(missing.iter().map(undocumented));
    (findings, lines.join("\n") + "\n")
}

/// The rows of all tables that have the [`COLUMNS`]: the line number, and the indexes of these columns.
fn rows(document: &str) -> Vec<(usize, [usize; 3])> {
    let (mut rows, mut columns) = (Vec::new(), None);
    for (index, line) in document.lines().enumerate() {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        if let [Some(defined), Some(test), Some(hash)] =
            COLUMNS.map(|name| cells.iter().position(|cell| *cell == name))
        {
            columns = Some([defined, test, hash]);
        } else if cells.len() == 1 {
            columns = None;
        } else {
            rows.extend(columns.map(|columns| (index, columns)));
        }
    }
    rows
}

fn in_quotes(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// The formats that a cell names: by their files, or by a folder. A file without a folder is in that of the
/// file before it.
fn files_of<'s>(cell: &str, formats: &[&'s Source]) -> Vec<&'s Source> {
    let mut folder = "";
    let mut found = Vec::new();
    for name in in_quotes(cell) {
        let path = if name.contains('/') { name.to_owned() } else { joined(folder, name) };
        folder = if name.contains('/') { folder_of(name) } else { folder };
        let is_named =
            |format: &&&Source| format.path == path || path.ends_with('/') && format.path.starts_with(&path);
        found.extend(formats.iter().filter(is_named));
    }
    found
}

/// The hash (FNV-1a, 32 bits) of what defines these formats.
fn hash_of(formats: &[&Source]) -> String {
    let mut hash = 0x811c_9dc5_u32;
    for format in formats {
        let head = format.head();
        let drawings = head.split(|line| line.starts_with("```")).skip(1).step_by(2);
        let mut words: Vec<_> = drawings.flatten().flat_map(|line| line.split_whitespace()).collect();
        let code = format.code();
        let declared = declarations(&code);
        let says_nothing = words.is_empty() && declared.is_empty();
        words.extend(if says_nothing { code } else { declared }.iter().map(|token| token.text));
        for byte in words.join(" ").bytes() {
            hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        }
    }
    format!("{hash:08x}")
}

/// Formats that are described in the middle of a file.
pub fn formats_without_a_home(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let is_format =
            |(_, token): &(_, &Token)| token.kind == Kind::Comment && token.text.starts_with("/// FORMAT");
        for (index, comment) in source.tokens.iter().enumerate().filter(is_format) {
            // A list of modules may say which of them define a format.
            let item = source.tokens[index..].iter().skip_while(|token| token.kind == Kind::Comment);
            let is_module = item.take_while(|token| !token.is(";")).any(|token| token.is("mod"));
            if !is_module {
                let text = "a format has a file of its own, whose head says `FORMAT:` and draws the bytes: move it there";
                findings.push(Finding::new(&source.path, comment.line, text));
            }
        }
    }
    findings
}

#[test]
fn a_format_and_its_document_change_together() {
    let source = |path, text| Source::new(path, text);
    let text = "//! FORMAT: a. Some words.\n//! ```text\n//! a  u8\n//! ```\nconst A: u8 = 1; fn f() -> u8 { 1 }\n#[test]\nfn known() {}";
    let format = || source("a/b.rs", text);
    let document =
        "| what | defined in | test | hash |\n|---|---|---|---|\n| b | `a/b.rs` | `known` | `0` |\n\nmore\n";
    let (findings, document) = check(&[format()], document);
    assert!(
        findings.len() == 1
            && findings[0].text.starts_with("docs/internals/formats.md:3: a/b.rs has changed"),
        "{findings:?}"
    );
    assert_eq!(check(&[format()], &document).0, []);
    let texts = |sources: &[Source], document: &str| -> Vec<String> {
        check(sources, document).0.iter().map(|finding| finding.text.chars().take(45).collect()).collect()
    };
    // Words and functions may change, drawings and constants may not.
    for (old, new, is_change) in [
        ("Some", "Other", false),
        ("{ 1 }", "{ 2 }", false),
        ("a  u8", "a u8", false),
        ("a  u8", "a  u9", true),
        ("= 1", "= 2", true),
    ] {
        let changed = source("a/b.rs", text.replace(old, new).leak());
        assert_eq!(texts(&[changed], &document).len(), usize::from(is_change), "{old} becomes {new}");
    }
    assert_eq!(
        texts(&[format()], &document.replace("`known`", "`gone`")),
        ["docs/internals/formats.md:3: there is no test"]
    );
    assert_eq!(
        texts(&[format()], &document.replace("`known`", "")),
        ["docs/internals/formats.md:3: no test is named"]
    );
    assert_eq!(texts(&[format()], &document.replace("`a/b.rs`", "`a/`")), [""; 0]);
    let other = source("a/c.rs", "//! FORMAT: c.");
    assert_eq!(
        texts(&[format(), other], &document),
        [&format!("a/c.rs:1: this format has no row in {DOCUMENT}")[..45]]
    );
}

#[test]
fn a_format_in_the_middle_of_a_file_is_found() {
    let source = Source::new(
        "a.rs",
        "//! A.\n/// FORMAT: a module.\npub mod a;\n/// FORMAT: b.\n/// More.\nstruct B;",
    );
    let findings = formats_without_a_home(&[source]);
    assert!(findings.len() == 1 && findings[0].text.starts_with("a.rs:4: "), "{findings:?}");
}
