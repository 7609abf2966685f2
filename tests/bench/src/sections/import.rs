//! Section about the methods of importing keys from a running peer.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::context::SectionContext;
use crate::findings::{Finding, Findings};
use crate::machine::CoreChoice;
use crate::programs::Kind;
use crate::servers::{Launch, Server};

/// Returns the seconds until `target` has `keys` keys. `child`, if given, is the program that copies them; it
/// is killed afterwards.
fn seconds_until(target: &Server, keys: u64, child: Option<&mut Command>) -> Result<f64> {
    let began = Instant::now();
    let mut child =
        child.map(|command| command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()).transpose()?;
    loop {
        let has_ended = child.as_mut().map(std::process::Child::try_wait).transpose()?.flatten().is_some();
        if target.ask(&["DBSIZE"])?.flat() == keys.to_string() {
            break;
        }
        ensure!(!has_ended, "the copy has ended before it was complete");
        std::thread::sleep(Duration::from_millis(20));
    }
    let seconds = began.elapsed().as_secs_f64();
    child.map(|mut child| child.kill().and_then(|()| child.wait())).transpose()?;
    Ok(seconds)
}

/// Imports 10 M keys once with each method. The slow methods get fewer keys.
///
/// # Errors
/// When a server or a copy fails.
pub fn ways_in(context: &SectionContext<'_>) -> Result<Findings> {
    let alone = |launch: Launch| Launch { cluster: false, ..launch };
    let peer = || Launch::of(Kind::FIRST_PEER).without_rewrites();
    let source = context.start(
        &alone(peer())
            .with(&["--enable-debug-command", "local", "--repl-diskless-sync-delay", "0"])
            .at(CoreChoice::LoadCore),
    )?;
    let (from, mut findings) = (format!("127.0.0.1:{}", source.port), Findings::default());
    let mut measure =
        |way: &str, full: u64, launch: Launch, program: Option<(&str, &[&str])>| -> Result<()> {
            context.announce(way);
            let keys = context.count(full);
            let mut client = holdfast_harness::client::Client::connect(source.port)?;
            client.set_timeout(Duration::from_secs(600));
            ensure!(
                client.try_call(&["DEBUG", "POPULATE", &keys.to_string(), "key", "100"])?.is_ok(),
                "the source takes no keys"
            );
            let target = context.start(&launch)?;
            let mut command = program.map(|(program, args)| {
                let mut command = Command::new(program);
                command.args(args).arg(format!("127.0.0.1:{}", target.port));
                command
            });
            if command.is_none() {
                target.ask(&["REPLICAOF", "127.0.0.1", &source.port.to_string()])?;
            }
            let seconds = seconds_until(&target, keys, command.as_mut())?;
            let figures = format!("{keys} keys in {seconds:.1} s, {:.0} a second", keys as f64 / seconds);
            findings.rows.push(Finding::reported(way, figures));
            Ok(())
        };
    let (own, ours) = (std::env::current_exe()?.display().to_string(), || Launch::of(Kind::Holdfast));
    let by_cli = ["--cluster-from", &from, "--cluster-copy", "--cluster", "import"];
    measure("redis-cli --cluster import, into the peer", 100_000, peer(), Some(("redis-cli", &by_cli)))?;
    measure(
        "holdfast import, key by key",
        1_000_000,
        ours(),
        Some((&own, &["import", "--from", &from, "--to"])),
    )?;
    measure(
        "holdfast import --follow",
        10_000_000,
        ours(),
        Some((&own, &["import", "--follow", "--from", &from, "--to"])),
    )?;
    measure("the peer as a replica", 10_000_000, alone(peer()), None)?;
    findings.paragraph("Strings of 100 bytes, until the target has all. The source and the tool share one core, the target has another.");
    Ok(findings)
}
