//! Clients without the password, and browsers. No password is written where others could read it.

use std::io::Write;
use std::net::TcpStream;

use holdfast_harness::client::{Reply, encode};

use super::servers::{pipeline, read_to_end, servers};

#[test]
fn clients_without_the_password_cannot_occupy_much_memory() {
    for server in servers(&["--requirepass", "secret"]) {
        let mut honest = server.client();
        assert!(honest.call(&["AUTH", "secret"]).is_ok());
        let before_kib = server.resident_kib();
        // The strangers send requests all the time and never read.
        let mut strangers: Vec<TcpStream> = (0..20).map(|_| server.connect()).collect();
        let requests = pipeline(&[b"HELLO"], 5000);
        for stream in &mut strangers {
            stream.set_nonblocking(true).expect("a socket option");
            for _ in 0..200 {
                // The node may close the connection, or take no more.
                if stream.write(&requests).is_err() {
                    break;
                }
            }
        }
        assert!(honest.call(&["PING"]).is_pong());
        let grown_kib = server.resident_kib().saturating_sub(before_kib);
        if !server.is_redis() {
            let limit_kib = 8 * 1024 * server.nodes().count() as u64;
            assert!(grown_kib < limit_kib, "{}: 20 strangers take {grown_kib} KiB", server.name());
        }
        drop(strangers);
        server.wait_until_others_are_gone(&mut honest, "HELLO without the password");
    }
}

#[test]
fn what_follows_a_login_that_has_to_wait_does_not_count_as_a_strangers() {
    for server in servers(&["--requirepass", "secret"]) {
        let (mut operator, mut client) = (server.client(), server.client());
        operator.run_all(&["AUTH secret", "CLIENT PAUSE 500 ALL"]);
        let value = "v".repeat(300_000);
        client.send_raw(&[encode(&["AUTH", "secret"]), encode(&["ECHO", &value])].concat()).expect("sent");
        let replies = [(); 2].map(|()| client.read().map(|reply| reply.flat().len()).ok());
        assert_eq!(replies, [Some(2), Some(value.len())], "{}", server.name());
    }
}

#[test]
fn request_limits_follow_auth_and_reset_within_one_packet() {
    let many: Vec<String> = (0..40).map(|number| format!("word{number}")).collect();
    let mut large = vec!["RPUSH".to_owned(), "list".to_owned()];
    large.extend(many);
    for server in servers(&["--requirepass", "secret"]) {
        // The password, and the command that needs it, come in one packet.
        let mut client = server.client();
        let requests =
            [encode(&["AUTH", "secret"]), encode(&large), encode(&["SET", "k", &"v".repeat(20_000)])];
        client.send_raw(&requests.concat()).expect("sent");
        assert!(client.read().expect("an answer").is_ok(), "{}", server.name());
        assert_eq!(client.read().expect("an answer"), Reply::Integer(40), "{}", server.name());
        assert!(client.read().expect("an answer").is_ok(), "{}", server.name());
        // The other way round: after RESET the same command is refused.
        client.send_raw(&[encode(&["RESET"]), encode(&large)].concat()).expect("sent");
        assert_eq!(client.read().expect("an answer").text(), "RESET");
        let refused = client.read().expect("an answer").to_string();
        assert!(refused.contains("unauthenticated multibulk length"), "{}: {refused}", server.name());
    }
}

#[test]
fn no_password_is_needed_after_requirepass_is_cleared() {
    for server in servers(&["--requirepass", "secret"]) {
        let mut early = server.client();
        assert!(early.call(&["GET", "k"]).is_error_code("NOAUTH"), "{}", server.name());
        let mut operator = server.client();
        assert!(operator.call(&["AUTH", "secret"]).is_ok());
        assert!(operator.call(&["CONFIG", "SET", "requirepass", ""]).is_ok());
        assert_eq!(early.call(&["GET", "k"]), Reply::Null, "{}", server.name());
    }
}

#[test]
fn passwords_are_in_neither_slow_log_nor_process_list_nor_log() {
    let secrets = ["--requirepass", "geheim1", "--masterauth", "geheim2", "--slowlog-log-slower-than", "0"];
    let mut slow_logs = Vec::new();
    for server in servers(&secrets) {
        let mut client = server.client();
        // Reset the slow log, which may hold the commands that formed the replica set.
        assert!(client.call(&["AUTH", "geheim1"]).is_ok() && client.call(&["SLOWLOG", "RESET"]).is_ok());
        for args in [
            &["AUTH", "geheim1"][..],
            &["AUTH", "default", "geheim1"],
            &["AUTH", "default", "geheim9"],
            &["HELLO", "2", "AUTH", "default", "geheim1", "SETNAME", "me"],
            &["CONFIG", "SET", "requirepass", "geheim3", "timeout", "0"],
        ] {
            client.call(args);
        }
        let slow = client.call(&["SLOWLOG", "GET", "-1"]).array();
        let requests = slow.into_iter().map(|entry| entry.array().swap_remove(3)).collect::<Vec<Reply>>();
        assert!(!format!("{requests:?}").contains(&format!("{:?}", &b"geheim"[..]).replace(['[', ']'], "")));
        slow_logs.push(
            requests
                .into_iter()
                .filter(|args| !format!("{args:?}").contains("80, 73, 78, 71"))
                .collect::<Vec<_>>(),
        );
        for node in server.nodes().filter(|_| !server.is_redis()) {
            let command_line = std::fs::read(format!("/proc/{}/cmdline", node.pid())).expect("the node runs");
            let shown = String::from_utf8_lossy(&command_line).replace('\0', " ");
            assert!(shown.contains("--port") && !shown.contains("geheim"), "{shown}");
            assert!(!node.log().contains("geheim"));
        }
    }
    assert!(slow_logs.iter().all(|log| *log == slow_logs[0]), "{slow_logs:?}");
}

#[test]
fn http_requests_of_a_browser_run_no_commands() {
    for server in servers(&[]) {
        let mut honest = server.client();
        assert!(honest.call(&["SET", "k", "v"]).is_ok());
        for method in ["POST", "GET"] {
            let mut browser = server.connect();
            let head =
                format!("{method} / HTTP/1.1\r\nHost: localhost:6379\r\nContent-Type: text/plain\r\n\r\n");
            browser.write_all(format!("{head}FLUSHALL\r\n").as_bytes()).expect("the node reads");
            read_to_end(&mut browser, usize::MAX);
            assert_eq!(honest.call(&["GET", "k"]).text(), "v", "{}: {method}", server.name());
        }
    }
}
