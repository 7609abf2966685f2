//! Sends HTTP requests with curl, as readers of the documents do.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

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

/// GET of a path without curl, for tests that must ask many times a second. Returns the status and the body.
///
/// # Errors
/// When the connection fails, or the answer is not HTTP.
pub fn get_quickly(address: SocketAddr, path: &str) -> anyhow::Result<(u16, String)> {
    let (mut socket, mut answer) = (TcpStream::connect(address)?, String::new());
    socket.write_all(
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    socket.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    Ok((head.split(' ').nth(1).unwrap_or_default().parse()?, body.to_owned()))
}
