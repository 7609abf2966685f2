//! Runs other programs, such as `ip` and `losetup`.

use std::process::Command;

use anyhow::{Context, bail};

/// Runs a program to its end and returns what it printed.
///
/// # Errors
/// When it cannot be started or fails.
pub fn run<A: AsRef<str>>(program: &str, arguments: &[A]) -> anyhow::Result<String> {
    let arguments: Vec<&str> = arguments.iter().map(AsRef::as_ref).collect();
    let output =
        Command::new(program).args(&arguments).output().with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let (out, error) = (text(&output.stdout), text(&output.stderr));
        bail!("{program} {}: {} {out} {error}", arguments.join(" "), output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
