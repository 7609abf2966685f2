//! `holdfast standby status` and `switch`. They talk only to the standby, so they work from its own region.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_server::platform::time::utc;
use holdfast_storage::standby::format::{Asked, Phase, Role};

use super::lag::Lag;
use super::side::{CHANGE_TIMEOUT, Master, Side};
use crate::print::{Colour, Painter, print_line};
use crate::runtime::{Instant, sleep};
use crate::wait::wait_until;

/// How long a request for a switch is valid, and how long a command waits for a master or for the service.
pub const REQUEST_MS: u64 = 20_000;
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// Asks the nodes until all masters answer, because one of the masters may be failing over.
pub fn look_at_all(side: &mut Side) -> Result<()> {
    wait_until(PATIENCE, POLL, || {
        side.look();
        Ok(side.cluster.is_none() || side.check_whole().is_ok())
    })?;
    side.check_whole()
}

fn check_standby(side: &Side) -> Result<()> {
    if let Some(stray) = side.stray() {
        let peer = side.masters.iter().map(|it| &it.state.role.peer_name).max().cloned().unwrap_or_default();
        let (what, verb) = match stray.standing().phase {
            Phase::Open => ("TAKES WRITES", "follow"),
            _ => ("may have data that the source lacks", "copy-again"),
        };
        bail!(
            "{} is a standby, but its master {} does not follow the source, and {what}. Run: {}",
            side.name,
            stray.address,
            side.command_from(verb, &peer, None)
        );
    }
    let Some(other) = side.masters.iter().find(|it| it.standing().phase != Phase::Following) else {
        return Ok(());
    };
    // Search all masters, including those without slots, because the master that was promoted may have given
    // its slots away since.
    let other = side.all().find(|it| it.state.role.is_peer_writable).unwrap_or(other);
    let name = &side.name;
    let Role { standing, peer_name: peer, .. } = &other.state.role;
    match standing.phase {
        Phase::Superseded => bail!(
            "{name} is superseded, because {peer} was promoted. It therefore rejects writes. To make it \
             the standby: {}",
            side.command_from("copy-again", peer, None)
        ),
        _ if other.state.role.is_peer_writable => bail!(
            "{name} was promoted, and {peer} is not known to reject writes: BOTH MAY TAKE WRITES. Keep clients away from {peer}, and run: {}",
            side.command_from("follow", peer, None)
        ),
        _ if standing.is_switching => bail!("{name} is not a standby. It is switching over to {peer}"),
        _ if standing.term > 0 => {
            bail!("{name} is not a standby. It takes writes since {}", utc(standing.term))
        }
        _ => bail!(
            "{name} is not a standby. Name the standby with --to, or create a standby with holdfast standby follow"
        ),
    }
}

/// Prints how far the standby is behind its source. The exit code is 1 if the standby needs attention.
pub fn status(mut side: Side, is_json: bool) -> Result<ExitCode> {
    side.look();
    match side.check_whole().and_then(|()| check_standby(&side)) {
        Err(error) if is_json => {
            print_line(serde_json::json!({"is_well": false, "trouble": format!("{error:#}")}));
            return Ok(ExitCode::FAILURE);
        }
        checked => checked?,
    }
    let lag = Lag::of(&side);
    if is_json {
        print_line(serde_json::to_string(&lag)?);
    } else {
        let (word, colour) =
            if lag.is_well { ("OK      ", Colour::Green) } else { ("PROBLEM ", Colour::Red) };
        print_line(format!("{} {}", Painter::for_stdout().paint(word, colour), lag.line(&side.name)));
        lag.trouble.iter().for_each(|trouble| print_line(format!("         {trouble}")));
        print_line(format!("\n{}", lag.table().trim_end()));
        print_line(match lag.equal_ms {
            Some(ms) => {
                format!("\nEvery slot was found equal to the source's in a comparison made after {}", utc(ms))
            }
            None => "\nThe first comparison of all slots with the source's is not finished".to_owned(),
        });
    }
    Ok(if lag.is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Opens a cluster for writes: gives the role `won` to each master whose term is lower than the term of
/// `won`. The master of slot 0 is changed first, because it decides which one wins if a promotion and a
/// switch compete.
pub fn open(side: &mut Side, won: &Role) -> Result<()> {
    let began = Instant::now();
    loop {
        let is_due = |(_, it): &(usize, &Master)| it.standing().term < won.standing.term;
        let change = |(index, it): (usize, &Master)| {
            let Role { standing, peer, peer_name, tokens, is_peer_writable, .. } = won.clone();
            (
                index,
                Role {
                    standing,
                    peer,
                    peer_name,
                    tokens,
                    is_peer_writable,
                    asked: None,
                    ..it.state.role.clone()
                },
                Vec::new(),
            )
        };
        let mut changes = Vec::from_iter(side.masters.iter().enumerate().filter(is_due).map(change));
        match changes.first() {
            None => return Ok(()),
            Some((0, ..)) => changes.truncate(1),
            Some(_) => {}
        }
        if let Err(error) = side.change(changes, CHANGE_TIMEOUT) {
            let again = side.command("promote");
            let ended =
                || format!("some masters of {} may not accept writes yet. Run again: {again}", side.name);
            if began.elapsed() > PATIENCE {
                return Err(error.context(ended()));
            }
            let ended = ended();
            sleep(POLL);
            look_at_all(side).context(ended)?;
        }
    }
}

/// Asks the running `holdfast standby follow` service for a switch, and waits until the switch has ended.
pub fn switch(mut side: Side, max_pause: Duration) -> Result<()> {
    look_at_all(&mut side).and_then(|()| check_standby(&side))?;
    let name = side.name.clone();
    let first = side.masters[0].state.clone();
    let source = &first.role.peer_name;
    let term = first.role.standing.term;
    ensure!(
        first.role.asked.is_none_or(|it| it.until_ms < first.now_ms),
        "another command has asked for a switch already"
    );
    if let Some(defect) = side.masters.iter().find_map(|it| it.state.progress.defect()) {
        bail!("not switched: {defect}");
    }
    let asked = Asked { until_ms: first.now_ms + REQUEST_MS, pause_ms: max_pause.as_millis() as u64 };
    side.change_first(|role| (role.asked, role.answer) = (Some(asked), String::new()))?;
    let if_lost = format!("If {source} is lost: {}", side.command("promote"));
    let mut heard = Instant::now();
    loop {
        sleep(POLL);
        look_at_all(&mut side).context("cannot find out whether the switch was made")?;
        let Master { state, .. } = side.masters[0].clone();
        let role = &state.role;
        let is_silent = heard.elapsed() > PATIENCE;
        match role.standing.phase {
            Phase::Open if role.standing.switch != role.standing.term => {
                bail!("{name} was promoted meanwhile")
            }
            Phase::Open if !role.answer.is_empty() => {
                print_line(format!(
                    "switched: {name} takes writes, and {source} is its standby. {}",
                    role.answer
                ));
                print_line(
                    "Send the clients to that cluster now; in a replica set, to its service-port or its Sentinels.",
                );
                return Ok(());
            }
            Phase::Open if is_silent => {
                // Keep only the masters that still follow. Masters that were added after the switch already
                // accept writes, and must not be opened again.
                side.masters.retain(|it| it.standing().phase == Phase::Following);
                open(&mut side, role)?;
                bail!(
                    "switched: {name} takes writes, and {source} takes none. But {source} does not follow \
                     yet, so there is no standby: start holdfast standby follow, or check its output if it \
                     is running"
                );
            }
            Phase::Open => continue,
            _ if role.standing.term > term && role.standing.term == role.standing.switch => {
                bail!("{name} has taken over, and has been switched back already")
            }
            _ if role.standing.is_switching => ensure!(
                !is_silent,
                "the switch is undecided, and {source} may take no writes until it is completed or \
                 aborted: start holdfast standby follow. {if_lost}"
            ),
            _ if role.asked != Some(asked) => bail!("not switched: {}\n{if_lost}", role.answer),
            _ if is_silent && side.change_first(|role| role.asked = None).is_ok() => {
                bail!(
                    "not switched: no holdfast standby follow answers. That service carries out the \
                     switch, so start it. {if_lost}"
                )
            }
            _ => {}
        }
        if state.is_attached && state.now_ms < asked.until_ms + asked.pause_ms {
            heard = Instant::now();
        }
    }
}
