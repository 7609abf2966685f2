//! What the checks find, and how it is compared with the table of exceptions. The table only shrinks: an
//! exception that nothing needs any more fails the test.

/// A place where a rule does not hold.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// File, line, what is wrong, and what to do.
    pub text: String,
    /// The key by which an exception matches this finding: a file, and an item in it.
    pub key: (String, String),
}

impl Finding {
    /// A finding at `line` of `file`. Its key names only the file.
    pub fn new(file: &str, line: usize, text: impl std::fmt::Display) -> Self {
        Self { text: format!("{file}:{line}: {text}"), key: (file.to_owned(), String::new()) }
    }

    /// Sets the key, so that an exception for `what` in `file` matches this finding.
    pub fn excepted_as(self, file: &str, what: &str) -> Self {
        Self { key: (file.to_owned(), what.to_owned()), ..self }
    }
}

/// Accepted faults: the two parts of [`Finding::key`], and why the fault may stay.
pub type Exceptions = [(&'static str, &'static str, &'static str)];

/// Fails if there are findings that `exceptions` does not list, or exceptions without a finding.
///
/// # Panics
/// As above.
pub fn judge(findings: &[Finding], exceptions: &Exceptions) {
    let faults = faults(findings, exceptions);
    assert!(faults.is_empty(), "\n\n{}\n", faults.join("\n"));
}

/// Fails if there are findings.
///
/// # Panics
/// As above.
pub fn expect_none(findings: &[Finding]) {
    judge(findings, &[]);
}

fn faults(findings: &[Finding], exceptions: &Exceptions) -> Vec<String> {
    let is_about =
        |(file, what, _): &(&str, &str, &str), found: &Finding| found.key.0 == *file && found.key.1 == *what;
    let new = findings.iter().filter(|found| !exceptions.iter().any(|exception| is_about(exception, found)));
    let new = new.map(|found| found.text.clone());
    let old = exceptions.iter().filter_map(|exception| {
        let (file, what, reason) = exception;
        let fault = if !findings.iter().any(|found| is_about(exception, found)) {
            "is no longer needed: remove it"
        } else if reason.trim().is_empty() {
            "has no reason: write why the fault may stay"
        } else {
            return None;
        };
        Some(format!("tests/tidy/src/exceptions.rs: the exception for {file} ({what}) {fault}"))
    });
    new.chain(old).collect()
}

#[test]
fn an_exception_covers_its_finding_and_goes_with_it() {
    let found = |file: &str, what: &str| Finding::new(file, 7, "is wrong; repair it").excepted_as(file, what);
    let findings = [found("a.rs", "x"), found("a.rs", "y"), found("b.rs", "x")];
    let exceptions = [("a.rs", "x", "old"), ("b.rs", "x", ""), ("c.rs", "x", "gone")];
    let place = "tests/tidy/src/exceptions.rs: the exception for";
    let faults = faults(&findings, &exceptions);
    assert_eq!(
        faults,
        [
            "a.rs:7: is wrong; repair it".to_owned(),
            format!("{place} b.rs (x) has no reason: write why the fault may stay"),
            format!("{place} c.rs (x) is no longer needed: remove it"),
        ]
    );
}
