//! `holdfast standby promote` and `end`. They talk only to one cluster, so they work when the other one is
//! gone.

use anyhow::{Result, bail, ensure};
use holdfast_storage::standby::format::{Phase, Role, Standing, State};

use super::control::{REQUEST_MS, look_at_all, open};
use super::lag::Lag;
use super::pair::reset;
use super::rules;
use super::side::{CHANGE_TIMEOUT, Master, Side};
use crate::client::servers::Servers;
use crate::import::control::open_without_source;
use crate::print::{confirm, confirm_by, print_line};

/// A promotion raises fencing tokens by this much above the highest known token. The margin is enough for
/// 8,192 further failovers of the source, and tokens still stay below 2^53 after 255 promotions.
const TOKENS_MARGIN: i64 = 1 << 45;
const _: () = assert!(200 * TOKENS_MARGIN < 1 << 53, "clients in Lua and JavaScript need exact tokens");
/// While a switch is undecided, either cluster may be promoted without knowing of the other's promotion. The
/// later promotion wins, so tokens are additionally raised by this much for each ms since the switch began,
/// for up to two weeks.
const TOKENS_PER_MS: i64 = 1 << 19;
const UNDECIDED_MS_MAX: u64 = 1 << 30;

/// Returns a fencing token that is higher than every token that the other cluster can have issued.
fn first_token(side: &Side) -> Result<i64> {
    let states = || side.masters.iter().map(|it| &it.state);
    let known = states().flat_map(|it| [it.progress.tokens, it.role.tokens]);
    let undecided_ms = |it: &State| {
        let Standing { term, switch, is_switching, .. } = it.role.standing;
        // If the standby has heard from its source long after the switch began, it knows that the source has
        // aborted the switch too.
        let is_unheard = it.progress.moment_ms().is_some_and(|ms| ms < switch + REQUEST_MS);
        (switch > term && (is_switching || is_unheard))
            .then(|| it.now_ms.saturating_sub(switch).min(UNDECIDED_MS_MAX))
    };
    let margin = TOKENS_MARGIN + TOKENS_PER_MS * states().filter_map(undecided_ms).max().unwrap_or(0) as i64;
    Ok(known.fold(side.survey(CHANGE_TIMEOUT)?.tokens, i64::max).saturating_add(margin))
}

/// Whether a transaction that spans several masters may be only partly applied when the masters begin to
/// accept writes. The masters are opened one after the other, so this can also happen if such transactions
/// are still arriving.
fn may_tear(side: &Side, lag: &Lag) -> bool {
    let mut shards = side.masters.iter().flat_map(|it| it.state.progress.shards.values());
    lag.is_torn || lag.is_source_alive() && shards.any(|it| it.spread_lsn > 0)
}

/// Returns how far the cluster is behind its source, or `None` if the cluster is not a standby.
fn lag_of(side: &Side) -> Option<Lag> {
    (side.masters.iter().all(|it| it.standing().phase == Phase::Following) || side.stray().is_some())
        .then(|| Lag::of(side))
}

fn is_complete(side: &Side, lag: &Lag) -> bool {
    lag.is_complete() && side.stray().is_none() && !may_tear(side, lag)
}

fn check_complete(is_complete: bool, partial: bool) -> Result<()> {
    ensure!(
        is_complete || partial,
        "nothing was changed, because the copy is not complete. To open the incomplete copy for writes anyway, add --partial"
    );
    Ok(())
}

/// Makes the cluster independent of the other cluster. Afterwards it accepts writes, no longer blocks writes
/// at the other cluster, and no longer keeps log for it.
pub fn end(mut side: Side, yes: bool, partial: bool) -> Result<()> {
    look_at_all(&mut side)?;
    let name = side.name.clone();
    if side.masters.iter().all(|it| it.standing().takes_writes()) {
        print_line(format!(
            "{name} continues to take writes. It stops keeping log for standbys, and no longer tries to \
             block writes at a cluster that it used to follow."
        ));
    } else {
        print_line(format!(
            "{name} begins to take writes. The other cluster is NOT BLOCKED, and may take writes, too."
        ));
        if let Some(lag) = lag_of(&side) {
            print_line(lag.line(&name));
            check_complete(is_complete(&side, &lag), partial)?;
        }
    }
    confirm(yes, &mut std::io::stdin().lock(), &mut std::io::stdout())?;
    look_at_all(&mut side)?;
    let tokens = first_token(&side)?;
    let term = rules::new_term(side.all().map(Master::standing), side.masters[0].state.now_ms, false);
    let change = |(index, it): (usize, &Master)| {
        let role = match it.standing() {
            standing if standing.takes_writes() => Role { standing, ..Role::default() },
            _ => Role { standing: rules::promoted(term), tokens, ..Role::default() },
        };
        (index, role, reset())
    };
    side.change(side.all().enumerate().map(change).collect(), CHANGE_TIMEOUT)?;
    print_line(format!(
        "{name} is independent now. Stop the holdfast standby follow services of both clusters, and run this command for the other cluster, too"
    ));
    Ok(())
}

/// Reports what data the cluster has, asks for confirmation, and opens the cluster to writes.
pub fn promote(mut side: Side, yes: bool, partial: bool, is_dry: bool) -> Result<()> {
    let name = side.name.clone();
    let check = |is_complete| check_complete(is_complete, partial);
    let ask = |answer: &str| confirm_by(answer, yes, &mut std::io::stdin().lock(), &mut std::io::stdout());
    let look = |side: &mut Side| match look_at_all(side) {
        Err(error) if side.masters.is_empty() => Err(error),
        Err(error) if !partial => Err(error
            .context("nothing was changed. To open only the masters that answer for writes, add --partial")),
        _ => Ok(()),
    };
    look(&mut side)?;
    let Some(closed) = side.masters.iter().find(|it| !it.standing().takes_writes()).cloned() else {
        let is_closed = side.masters.iter().any(|it| it.state.is_closed);
        ensure!(
            !is_dry || !is_closed,
            "{name} is the target of an import, and --dry-run is only for a standby. Without --dry-run and without --yes, promote asks for confirmation before it changes anything"
        );
        ensure!(!is_dry, "{name} is not a standby");
        let ask = |is_complete| check(is_complete).and_then(|()| ask("yes"));
        let is_import =
            is_closed && open_without_source(Servers::parse(&name, side.login.clone(), None)?, ask)?;
        ensure!(
            is_import || side.masters.iter().any(|it| it.standing().term > 0),
            "{name} is not a standby, and takes writes"
        );
        print_line(if is_import {
            "Send the clients to the target now.".to_owned()
        } else {
            format!("{name} takes writes already")
        });
        return Ok(());
    };
    let Role { peer, peer_name: source, .. } = &closed.state.role;
    let lag = lag_of(&side);
    match (&lag, closed.standing().phase) {
        (Some(lag), _) => {
            print_line(format!("{}.\n\n{}", lag.line(&name), lag.table()));
            print_line(format!(
                "The writes that {source} has acknowledged after the times in this table may be missing."
            ));
            lag.trouble
                .iter()
                .for_each(|trouble| print_line(format!("The standby reports a problem: {trouble}")));
            if may_tear(&side, lag) {
                print_line(
                    "The standby's masters may be at different points in time: a transaction over several masters may have been applied only in part.",
                );
            }
            if lag.is_source_alive() {
                print_line(format!(
                    "WARNING: {source} still answered very recently. A planned switch loses nothing: {}",
                    side.command("switch")
                ));
            }
        }
        (None, Phase::Following) => {
            print_line(format!("A promotion of {name} was interrupted: not all of its masters take writes."))
        }
        (None, Phase::Superseded) => print_line(format!(
            "WARNING: {source} HAS TAKEN OVER, and the application may be running there. {name} lacks all that was written since.\n\
             To go back to {name} without loss, do not promote it. Run {}, and then {}",
            side.command_from("copy-again", source, None),
            side.command("switch")
        )),
        (None, Phase::Open) => print_line(format!(
            "{name} takes no writes, because {source} may have taken over. It lacks whatever {source} has acknowledged since."
        )),
    }
    let until_blocked = "Its writes are blocked as soon as holdfast standby follow reaches that cluster";
    print_line(format!(
        "{source} may still take writes. {until_blocked}; until then, only you can keep clients away from \
         it, because nothing does so automatically."
    ));
    check(lag.as_ref().is_none_or(|lag| is_complete(&side, lag)))?;
    if is_dry {
        if let Some(it) = side.masters.iter().find(|it| !it.state.cannot_write.is_empty()) {
            bail!("{} could not take the new role: {}", it.address, it.state.cannot_write);
        }
        first_token(&side)?;
        print_line(format!("\n{name} can be promoted. Nothing was changed"));
        return Ok(());
    }
    // If the source is still in use, ask for a different answer than yes. A tired operator who meant to run
    // `switch` would type yes without reading.
    let is_in_use =
        closed.standing().phase == Phase::Superseded || lag.as_ref().is_some_and(Lag::is_source_alive);
    ask(&if is_in_use { format!("fence {source}") } else { "yes".to_owned() })?;
    if !yes {
        // Poll the cluster again, because the operator may have taken long to answer.
        look(&mut side)?;
        check(lag.is_none() || is_complete(&side, &Lag::of(&side)))?;
    }
    let tokens = first_token(&side)?;
    let standings = side.masters.iter().map(Master::standing);
    let term = rules::new_term(standings, side.masters[0].state.now_ms, side.cluster > Some(*peer));
    let role = Role {
        standing: rules::promoted(term),
        peer: *peer,
        peer_name: source.clone(),
        tokens,
        is_peer_writable: true,
        ..Role::default()
    };
    open(&mut side, &role)?;
    print_line(format!(
        "promoted: {name} takes writes. Send the clients to that cluster now; in a replica set, to its service-port or its Sentinels."
    ));
    if let Err(error) = side.check_whole() {
        bail!(
            "some slots of {name} are not served: {error:#}. holdfast standby follow opens their masters for writes when these masters are back"
        );
    }
    if lag.is_some_and(|lag| !lag.is_followed) {
        print_line(format!(
            "Nothing blocks writes at {source} yet. Start: {}",
            side.command_from("follow", source, None)
        ));
    }
    Ok(())
}
