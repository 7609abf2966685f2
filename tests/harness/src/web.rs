//! Sends HTTP requests with curl, as readers of the documents do.

use std::process::{Command, Stdio};

/// The status and the body of the answer to curl with these arguments; status 0 when there is none.
///
/// # Panics
/// When curl is not installed.
pub fn curl(arguments: &[&str]) -> (u16, String) {
    let mut command = Command::new("curl");
    command.args(["--silent", "--noproxy", "*", "--max-time", "120", "--write-out", "\n%{http_code}"]);
    let output = command.args(arguments).output().expect("curl is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    let (body, status) = text.rsplit_once('\n').unwrap_or_default();
    (status.parse().unwrap_or(0), body.to_owned())
}

/// GET of a path on this machine.
pub fn get(port: u16, path: &str) -> (u16, String) {
    curl(&[&format!("http://127.0.0.1:{port}{path}")])
}

/// The first of these programs that is not installed, as a reason to skip a test.
pub fn missing(programs: &[&str]) -> Option<String> {
    let is_there = |program: &str| {
        let found =
            Command::new("sh").args(["-c", "command -v \"$0\"", program]).stdout(Stdio::null()).status();
        found.is_ok_and(|status| status.success())
    };
    programs.iter().find(|program| !is_there(program)).map(|program| format!("{program} is not installed"))
}
