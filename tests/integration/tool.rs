//! Runs the `holdfast` command to its end.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use holdfast_harness::cluster::text_of;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

use crate::BINARY;

/// Runs `holdfast` with these arguments.
pub fn holdfast(args: &[&str]) -> Output {
    Command::new(BINARY).args(args).output().expect("the tool can be started")
}

/// Runs `holdfast` with these arguments, and with this answer to its question.
pub fn holdfast_answering(args: &[&str], answer: &str) -> Output {
    let mut command = Command::new(BINARY);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut tool = command.spawn().expect("the tool can be started");
    // The tool may have ended without asking.
    tool.stdin.take().expect("it is piped").write_all(answer.as_bytes()).ok();
    tool.wait_with_output().expect("the tool ends")
}

/// What `holdfast` prints for this command line, whose arguments are separated by spaces; an error if it
/// fails.
pub fn tool(line: &str) -> Result<String, String> {
    let output = holdfast(&Vec::from_iter(line.split(' ')));
    if output.status.success() { Ok(text_of(&output)) } else { Err(text_of(&output)) }
}

/// What `holdfast status` prints with these options. It must succeed at once, unless it finds this machine's
/// disk slow, which other tests can cause.
pub fn ok_status(options: &[&str]) -> String {
    let mut text = String::new();
    wait_for("the disk to be fast again", TIMEOUT, || {
        let output = holdfast(&[&["status"], options].concat());
        text = text_of(&output);
        assert!(output.status.success() || text.contains("its disk is slow"), "{text}");
        (!output.status.success()).then(|| text.clone())
    });
    text
}

/// What a program printed. It must have succeeded.
#[track_caller]
pub fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}", text_of(output));
    text_of(output)
}

/// Asserts that a text has all these parts.
#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
