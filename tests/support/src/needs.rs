//! Tests of the second tier need root and other programs. On a machine that lacks one of them the test fails,
//! because a test that returned early would count as passed.

use std::process::{Command, Stdio};

/// Fails the calling test, because this machine lacks something. It has any return type, so that it fits
/// `unwrap_or_else`.
///
/// # Panics
/// Always.
#[track_caller]
pub fn cannot_run<T>(reason: impl std::fmt::Display) -> T {
    panic!("this test cannot run here: {reason:#}\nRun .ci/install, and the test, as root.")
}

/// Whether a shell finds this program.
pub fn is_installed(program: &str) -> bool {
    let found = Command::new("sh").args(["-c", "command -v \"$0\"", program]).stdout(Stdio::null()).status();
    found.is_ok_and(|status| status.success())
}

/// Fails the calling test unless these programs are installed.
///
/// # Panics
/// When one of them is not.
#[track_caller]
pub fn require_programs(programs: &[&str]) {
    if let Some(program) = programs.iter().find(|program| !is_installed(program)) {
        cannot_run(format!("{program} is not installed"))
    }
}
