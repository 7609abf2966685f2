//! What the checks find, and how it is compared with the tables of exceptions. The tables only shrink: an
//! exception that nothing needs any more fails the test.

use std::collections::BTreeMap;

/// A place where a rule does not hold.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// File, line, what is wrong, and what to do.
    pub text: String,
    /// What an exception for it names: a file, and something in it.
    pub key: (String, String),
}

impl Finding {
    /// A fault in a line of a file, which stands for itself.
    pub fn new(file: &str, line: usize, text: impl std::fmt::Display) -> Self {
        Self { text: format!("{file}:{line}: {text}"), key: (file.to_owned(), String::new()) }
    }

    /// The same, excepted as `what` in `file`.
    pub fn excepted_as(self, file: &str, what: &str) -> Self {
        Self { key: (file.to_owned(), what.to_owned()), ..self }
    }
}

/// Accepted faults: the two parts of [`Finding::key`], and why the fault may stay.
pub type Exceptions = [(&'static str, &'static str, &'static str)];

/// Stands for the reason of an exception that is printed for the first time.
const NO_REASON: &str = "?";

/// Fails if there are findings that `exceptions` does not list, or exceptions without a finding. `table` is
/// the table's name in `exceptions.rs`. With `TIDY_PRINT` in the environment it prints the table as it has to
/// be today, and does not fail.
///
/// # Panics
/// As above.
pub fn judge(findings: &[Finding], table: &str, exceptions: &Exceptions) {
    if is_printing() {
        println!("{}", printed(findings, table, exceptions));
        return;
    }
    let faults = faults(findings, table, exceptions);
    assert!(faults.is_empty(), "\n\n{}\n", faults.join("\n"));
}

/// Whether the tables of exceptions are printed instead of compared.
pub fn is_printing() -> bool {
    std::env::var_os("TIDY_PRINT").is_some()
}

/// Fails if there are findings.
///
/// # Panics
/// As above.
pub fn expect_none(findings: &[Finding]) {
    let faults = faults(findings, "", &[]);
    assert!(faults.is_empty(), "\n\n{}\n", faults.join("\n"));
}

fn faults(findings: &[Finding], table: &str, exceptions: &Exceptions) -> Vec<String> {
    let is_about =
        |(file, what, _): &(&str, &str, &str), found: &Finding| found.key.0 == *file && found.key.1 == *what;
    let new = findings.iter().filter(|found| !exceptions.iter().any(|exception| is_about(exception, found)));
    let new = new.map(|found| found.text.clone());
    let old = exceptions.iter().filter_map(|exception| {
        let (file, what, reason) = exception;
        let fault = if !findings.iter().any(|found| is_about(exception, found)) {
            "is no longer needed: remove it"
        } else if matches!(reason.trim(), "" | NO_REASON) {
            "has no reason: write why the fault may stay"
        } else {
            return None;
        };
        Some(format!("tests/tidy/src/exceptions.rs: in {table}, the exception for {file} ({what}) {fault}"))
    });
    new.chain(old).collect()
}

/// The table as Rust source. Reasons stay with their exceptions; those of exceptions that are gone follow as
/// comments, because a renamed file may need them.
fn printed(findings: &[Finding], table: &str, exceptions: &Exceptions) -> String {
    let reasons: BTreeMap<_, _> =
        exceptions.iter().map(|(file, what, reason)| ((*file, *what), *reason)).collect();
    let mut needed: Vec<_> = findings.iter().map(|found| (&*found.key.0, &*found.key.1)).collect();
    needed.sort_unstable();
    needed.dedup();
    let mut text = format!("#[rustfmt::skip]\npub const {table}: &Exceptions = &[\n");
    for key in &needed {
        let reason = reasons.get(key).unwrap_or(&NO_REASON);
        // One row a line, so that two branches that each remove a row can be merged.
        text += &format!("    ({:?}, {:?}, {reason:?}),\n", key.0, key.1);
    }
    text += "];\n";
    for ((file, what), reason) in reasons.iter().filter(|(key, _)| !needed.contains(key)) {
        text += &format!("// Gone: {file} ({what}): {reason}\n");
    }
    text
}

#[test]
fn an_exception_covers_its_finding_and_goes_with_it() {
    let found = |file: &str, what: &str| Finding::new(file, 7, "is wrong; repair it").excepted_as(file, what);
    let findings = [found("a.rs", "x"), found("a.rs", "y"), found("b.rs", "x")];
    let exceptions = [("a.rs", "x", "old"), ("b.rs", "x", "?"), ("c.rs", "x", "gone")];
    let place = "tests/tidy/src/exceptions.rs: in T, the exception for";
    let faults = faults(&findings, "T", &exceptions);
    assert_eq!(
        faults,
        [
            "a.rs:7: is wrong; repair it".to_owned(),
            format!("{place} b.rs (x) has no reason: write why the fault may stay"),
            format!("{place} c.rs (x) is no longer needed: remove it"),
        ]
    );
    let table = "#[rustfmt::skip]\npub const T: &Exceptions = &[\n    (\"a.rs\", \"x\", \"old\"),\n    (\"a.rs\", \"y\", \"?\"),\n    \
                 (\"b.rs\", \"x\", \"?\"),\n];\n// Gone: c.rs (x): gone\n";
    assert_eq!(printed(&findings, "T", &exceptions), table);
}
