//! An honest client in a crowd of hostile ones, which do anything at random.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use holdfast_harness::client::encode;
use holdfast_test_support::long_run::{is_long_run, setting};

use super::extreme_numbers::{EXTREMES, GRAMMAR};
use super::servers::{Kind, Server, pipeline, servers};

/// Lets one client of the crowd do something bad.
fn misbehave(server: &Server, rng: &mut fastrand::Rng, crowd: &mut Vec<TcpStream>) {
    if crowd.len() < 30 {
        let stream = server.connect();
        stream.set_nonblocking(true).expect("a socket option");
        crowd.push(stream);
    }
    let at = rng.usize(..crowd.len());
    let extreme = |rng: &mut fastrand::Rng| EXTREMES[rng.usize(..EXTREMES.len())];
    let bytes = match rng.u8(..12) {
        0 => {
            drop(crowd.swap_remove(at));
            return;
        }
        1 => {
            // The server may have closed the connection.
            crowd[at].shutdown(Shutdown::Write).ok();
            return;
        }
        2 => {
            let mut some = vec![0; rng.usize(1..100_000)];
            // There may be nothing to read.
            crowd[at].read_exact(&mut some).ok();
            return;
        }
        3 => (0..rng.usize(1..3000)).map(|_| rng.u8(..)).collect(),
        4 => pipeline(&[b"GET", b"large"], rng.usize(1..2000)),
        5 => pipeline(&[b"ECHO", &vec![b'e'; rng.usize(1..50_000)]], rng.usize(1..50)),
        6 => encode(&["WAIT", "2", extreme(rng)]),
        7 => format!("*{}\r\n${}\r\nabc", extreme(rng), extreme(rng)).into_bytes(),
        8 => [encode(&["MULTI"]), pipeline(&[b"SET", b"hostile", &[b'm'; 1000]], rng.usize(1..500))].concat(),
        9 => b"*3\r\n$3\r\nSET\r\n$7\r\nhostile\r\n$100000\r\nand then nothing".to_vec(),
        _ => {
            let templates: Vec<&str> = GRAMMAR.split(['\n', '|']).collect();
            let template = templates[rng.usize(..templates.len())];
            if template.starts_with("CONFIG") || template.starts_with("CLIENT KILL") {
                return;
            }
            let words: Vec<&str> =
                template.split(' ').map(|word| if word == "#" { extreme(rng) } else { word }).collect();
            encode(&words)
        }
    };
    // The server may have closed the connection, or take no more.
    crowd[at].write_all(&bytes).ok();
}

/// `HOLDFAST_TEST_ROUNDS` sets the number of rounds, `HOLDFAST_TEST_SEED` the seed.
#[test]
fn an_honest_client_gets_its_answers_among_hostile_ones() {
    let seed = setting("HOLDFAST_TEST_SEED").unwrap_or(12);
    for server in servers(&[]) {
        let is_short = server.kind == Kind::Forwarded && !is_long_run();
        let rounds = setting("HOLDFAST_TEST_ROUNDS").unwrap_or(if is_short { 2000 } else { 10_000 });
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut honest = server.client();
        assert!(honest.call(&[b"SET", &b"large"[..], &[b'v'; 6000]]).is_ok());
        let before_kib = server.resident_kib();
        let mut crowd = Vec::new();
        for round in 0..rounds {
            misbehave(&server, &mut rng, &mut crowd);
            let (key, value) = (format!("honest:{}", rng.u8(..)), round.to_string());
            assert!(honest.call(&["SET", &key, &value]).is_ok(), "{}, round {round}", server.name());
            assert_eq!(honest.call(&["GET", &key]).text(), value, "{}, round {round}", server.name());
        }
        let grown_kib = server.resident_kib().saturating_sub(before_kib);
        println!(
            "{}: {rounds} rounds, {} hostile clients left, {grown_kib} KiB more",
            server.name(),
            crowd.len()
        );
        if !server.is_redis() {
            assert!(grown_kib < 256 * 1024, "30 hostile clients take {grown_kib} KiB");
        }
        drop(crowd);
        server.wait_until_others_are_gone(&mut honest, "everything");
    }
}
