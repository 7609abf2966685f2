//! Distinguishes a stopped node from an unreachable node.

use holdfast_ids::frozen_texts;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the host refuses connections, or does not exist. A host that does not respond may still be serving
/// other clients.
pub fn is_stopped(host: &str, port: u16) -> bool {
    let refuses = |address| {
        TcpStream::connect_timeout(&address, TIMEOUT)
            .is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    };
    (host, port).to_socket_addrs().map_or_else(|error| is_unknown_name(&error), |mut all| all.all(refuses))
}

/// Whether the name server has said that a name does not exist. If the name server does not answer, the node
/// may still be running. `std` passes on only the text of `getaddrinfo`'s error, so this function matches the
/// texts of glibc and musl.
fn is_unknown_name(error: &io::Error) -> bool {
    frozen_texts::foreign::UNKNOWN_HOST.iter().any(|text| error.to_string().contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_server_that_fails_does_not_prove_that_a_node_is_stopped() {
        let texts = ["Name or service not known", "Temporary failure in name resolution"];
        assert_eq!(texts.map(|text| is_unknown_name(&io::Error::other(text))), [true, false]);
        assert!(!is_stopped("no\0name", 7000), "a lookup that could not be made");
    }
}
