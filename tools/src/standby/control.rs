//! `holdfast standby status`, `switch` and `promote`. They talk only to the standby, so they work from its
//! own region when the other one is gone.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_ids::SLOT_COUNT;
use holdfast_server::health::standby::BEHIND_MS_MAX;
use holdfast_server::platform::time::utc;
use holdfast_storage::standby::format::{Asked, Id, Phase, Role, ShardProgress, Standing, State};
use serde::Serialize;

use super::rules;
use super::side::{CHANGE_TIMEOUT, Master, Side};
use crate::import::control::open_without_source;
use crate::import::servers::Servers;
use crate::print::{Colour, Painter, confirm, counted, human_bytes, print_line, table};

/// A promotion raises fencing tokens by this much above the highest one that is known. The source may have
/// gone on for 8,192 failovers since, and 255 promotions stay below 2^53.
const TOKENS_MARGIN: i64 = 1 << 45;
const _: () = assert!(200 * TOKENS_MARGIN < 1 << 53, "clients in Lua and JavaScript need exact tokens");
/// While a switch is undecided, either cluster may be promoted without knowing of the other's promotion. The
/// later one wins, so tokens are raised by this much more for each ms since the switch began; for two weeks.
const TOKENS_PER_MS: i64 = 1 << 19;
const UNDECIDED_MS_MAX: u64 = 1 << 30;
/// A standby that is less far behind has a living source.
const ALIVE_S: f64 = 2.0;
/// A service that cannot attach stores its reason about this often.
const REPORTED_MS: u64 = 5000;
/// How long a request for a switch is valid, and how long a command waits for a master or for the service.
const REQUEST_MS: u64 = 20_000;
const PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// How far a standby has one shard of the source.
#[derive(Serialize)]
struct Shard {
    id: String,
    slots: u16,
    /// It has every write that was acknowledged before this time, ms since 1970.
    moment_ms: Option<u64>,
    behind_bytes: u64,
}

/// How far a standby is.
#[derive(Serialize)]
struct Lag {
    is_well: bool,
    source: String,
    /// `None` while the copy is not complete.
    moment_ms: Option<u64>,
    behind_seconds: Option<f64>,
    behind_bytes: u64,
    uncopied_slots: usize,
    /// Some slots have been copied again, and others have not yet.
    is_mixed: bool,
    is_followed: bool,
    trouble: Option<String>,
    shards: Vec<Shard>,
}

impl Lag {
    fn of(side: &Side) -> Self {
        let states = || side.masters.iter().map(|it| &it.state);
        let mut shards = BTreeMap::<Id, ShardProgress>::new();
        for (id, one) in states().flat_map(|it| &it.progress.shards).filter(|(_, one)| one.slots > 0) {
            let all = shards
                .entry(*id)
                .or_insert(ShardProgress { moment_ms: u64::MAX, ..ShardProgress::default() });
            (all.slots, all.moment_ms) =
                (all.slots.saturating_add(one.slots), all.moment_ms.min(one.moment_ms));
            all.behind_bytes = all.behind_bytes.max(one.behind_bytes);
        }
        let copied: usize = shards.values().map(|it| usize::from(it.slots)).sum();
        let uncopied_slots = usize::from(SLOT_COUNT).saturating_sub(copied);
        let moment_ms =
            states().map(|it| it.progress.moment_ms()).min().flatten().filter(|_| uncopied_slots == 0);
        let behind_ms = moment_ms.and(states().filter_map(|it| it.progress.behind_ms(it.now_ms)).max());
        let is_mixed = states().flat_map(|it| it.progress.shards.values()).any(|it| it.is_mixed);
        let is_new = |it: &&State| it.is_attached || it.now_ms < it.progress.heard_ms + REPORTED_MS;
        let reported =
            states().filter(is_new).map(|it| it.progress.trouble.clone()).find(|it| !it.is_empty());
        let is_followed = states().all(|it| it.is_attached);
        let trouble = reported.or((!is_followed).then(|| "no holdfast standby follow is running".to_owned()));
        let shard = |(id, it): (&Id, &ShardProgress)| Shard {
            id: id.to_string(),
            slots: it.slots,
            moment_ms: Some(it.moment_ms).filter(|ms| *ms > 0),
            behind_bytes: it.behind_bytes,
        };
        Self {
            is_well: trouble.is_none() && !is_mixed && behind_ms.is_some_and(|ms| ms <= BEHIND_MS_MAX),
            source: side.masters[0].state.role.peer_name.clone(),
            moment_ms,
            behind_seconds: behind_ms.map(|ms| ms as f64 / 1000.0),
            behind_bytes: shards.values().map(|it| it.behind_bytes).sum(),
            uncopied_slots,
            is_mixed,
            is_followed,
            trouble,
            shards: shards.iter().map(shard).collect(),
        }
    }

    fn line(&self, name: &str) -> String {
        let (source, bytes) = (&self.source, human_bytes(self.behind_bytes));
        match self.behind_seconds {
            Some(_) if self.is_mixed => format!(
                "{name} is a standby of {source}. It is being COPIED AGAIN: transactions over several slots may be there in part"
            ),
            Some(seconds) if self.trouble.is_some() => {
                format!("{name} is a standby of {source}, {seconds:.1} s and at least {bytes} behind")
            }
            Some(seconds) => format!("{name} is a standby of {source}, {seconds:.1} s and {bytes} behind"),
            None => format!(
                "{name} is a standby of {source}. Its copy is NOT COMPLETE: {} are missing",
                counted(self.uncopied_slots as u64, "slot")
            ),
        }
    }

    fn is_complete(&self) -> bool {
        self.moment_ms.is_some() && !self.is_mixed
    }

    fn table(&self) -> String {
        let row = |it: &Shard| {
            let moment = it.moment_ms.map_or("-".to_owned(), utc);
            [it.id.clone(), it.slots.to_string(), moment, human_bytes(it.behind_bytes)]
                .map(|it| (it, Colour::Plain))
                .into()
        };
        let head = ["source's shard", "slots", "has every write before", "log to come"];
        table(Painter::for_stdout(), &head, &Vec::from_iter(self.shards.iter().map(row)))
    }
}

/// Looks until all masters answer. One of them may be failing over.
fn look_at_all(side: &mut Side) -> Result<()> {
    let began = Instant::now();
    loop {
        side.look();
        match side.check_whole() {
            Err(_) if side.cluster.is_some() && began.elapsed() < PATIENCE => std::thread::sleep(POLL),
            checked => return checked,
        }
    }
}

fn check_standby(side: &Side) -> Result<()> {
    let Some(other) = side.masters.iter().find(|it| it.standing().phase != Phase::Following) else {
        return Ok(());
    };
    let (name, Role { standing, peer_name: peer, .. }) = (&side.name, &other.state.role);
    match standing.phase {
        Phase::Fenced => bail!(
            "{name} is fenced, because {peer} was promoted. To make it the standby: holdfast standby follow --from {peer} --to {name}"
        ),
        _ if standing.is_switching => bail!("{name} is no standby. It is switching over to {peer}"),
        _ if standing.term > 0 => bail!("{name} is no standby. It takes writes since {}", utc(standing.term)),
        _ => bail!("{name} is no standby. --to names the standby, and holdfast standby follow makes one"),
    }
}

/// Prints how far the standby is. The exit code is 1 if it needs attention.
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
    }
    Ok(if lag.is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Gives the masters that have a lower term this role. The first master comes first: it decides between a
/// promotion and a switch.
fn open(side: &mut Side, won: &Role) -> Result<()> {
    let began = Instant::now();
    loop {
        let is_due = |(_, it): &(usize, &Master)| it.standing().term < won.standing.term;
        let change = |(index, it): (usize, &Master)| {
            let Role { standing, peer, peer_name, tokens, .. } = won.clone();
            (
                index,
                Role { standing, peer, peer_name, tokens, asked: None, ..it.state.role.clone() },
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
            let again = format!("holdfast standby promote --to {}", side.name);
            let ended = || format!("not all masters of {} may be open. Run again: {again}", side.name);
            if began.elapsed() > PATIENCE {
                return Err(error.context(ended()));
            }
            let ended = ended();
            std::thread::sleep(POLL);
            look_at_all(side).context(ended)?;
        }
    }
}

/// Asks the service for a switch, and waits for its end.
pub fn switch(mut side: Side, max_pause: Duration) -> Result<()> {
    look_at_all(&mut side).and_then(|()| check_standby(&side))?;
    let (name, first) = (side.name.clone(), side.masters[0].state.clone());
    let (source, term) = (&first.role.peer_name, first.role.standing.term);
    ensure!(
        first.role.asked.is_none_or(|it| it.until_ms < first.now_ms),
        "somebody else has asked for a switch"
    );
    let asked = Asked { until_ms: first.now_ms + REQUEST_MS, pause_ms: max_pause.as_millis() as u64 };
    side.change_first(|role| (role.asked, role.answer) = (Some(asked), String::new()))?;
    let if_lost = format!("If {source} is lost: holdfast standby promote --to {name}");
    let mut heard = Instant::now();
    loop {
        std::thread::sleep(POLL);
        look_at_all(&mut side).context("whether the switch was made is not known")?;
        let Master { state, .. } = side.masters[0].clone();
        let (role, is_silent) = (&state.role, heard.elapsed() > PATIENCE);
        match role.standing.phase {
            Phase::Open if role.standing.switch != role.standing.term => {
                bail!("{name} was promoted meanwhile")
            }
            Phase::Open if !role.answer.is_empty() => {
                print_line(format!(
                    "switched: {name} takes writes, and {source} is its standby. {}",
                    role.answer
                ));
                print_line(format!("Send the clients to {name} now."));
                return Ok(());
            }
            Phase::Open if is_silent => {
                // Masters that were added since are open, and must not be opened again.
                side.masters.retain(|it| it.standing().phase == Phase::Following);
                open(&mut side, role)?;
                bail!(
                    "switched: {name} takes writes, and {source} takes none. But it does not follow yet: start holdfast standby follow, or read what it prints"
                );
            }
            Phase::Open => continue,
            _ if role.standing.term > term && role.standing.term == role.standing.switch => {
                bail!("{name} has taken over, and has been switched back already")
            }
            _ if role.standing.is_switching => ensure!(
                !is_silent,
                "the switch is undecided, and {source} may take no writes: start holdfast standby follow. {if_lost}"
            ),
            _ if role.asked != Some(asked) => bail!("not switched: {}\n{if_lost}", role.answer),
            _ if is_silent && side.change_first(|role| role.asked = None).is_ok() => {
                bail!("not switched: no holdfast standby follow answers. Start it. {if_lost}")
            }
            _ => {}
        }
        if state.is_attached && state.now_ms < asked.until_ms + asked.pause_ms {
            heard = Instant::now();
        }
    }
}

/// Says what the cluster has, asks, and opens it.
pub fn promote(mut side: Side, yes: bool, partial: bool) -> Result<()> {
    let name = side.name.clone();
    let ask = |is_complete: bool| {
        ensure!(
            is_complete || partial,
            "nothing was changed, because its copy is not complete. To open it all the same: --partial"
        );
        confirm(yes, &mut std::io::stdin().lock(), &mut std::io::stdout())
    };
    let look = |side: &mut Side| match look_at_all(side) {
        Err(error) if side.masters.is_empty() => Err(error),
        Err(error) if !partial => {
            Err(error.context("nothing was changed. --partial opens the masters that answer"))
        }
        _ => Ok(()),
    };
    look(&mut side)?;
    let Some(closed) = side.masters.iter().find(|it| !it.standing().takes_writes()).cloned() else {
        let is_import = side.masters.iter().any(|it| it.state.is_closed)
            && open_without_source(Servers::parse(&name, side.login.clone(), None)?, ask)?;
        ensure!(
            is_import || side.masters.iter().any(|it| it.standing().term > 0),
            "{name} is no standby, and takes writes"
        );
        print_line(if is_import {
            "Send the clients there now.".to_owned()
        } else {
            format!("{name} takes writes already")
        });
        return Ok(());
    };
    let Role { peer, peer_name: source, .. } = &closed.state.role;
    let is_standby = side.masters.iter().all(|it| it.standing().phase == Phase::Following);
    let lag = is_standby.then(|| Lag::of(&side));
    match (&lag, closed.standing().phase) {
        (Some(lag), _) => {
            print_line(format!("{}.\n\n{}", lag.line(&name), lag.table()));
            print_line(format!(
                "The writes that {source} has acknowledged after these moments may be missing."
            ));
            lag.trouble.iter().for_each(|trouble| print_line(format!("Its trouble: {trouble}")));
            if lag.is_followed && lag.behind_seconds.is_some_and(|seconds| seconds < ALIVE_S) {
                print_line(format!(
                    "WARNING: {source} still answered a moment ago. holdfast standby switch loses nothing."
                ));
            }
        }
        (None, Phase::Following) => {
            print_line(format!("{name} was being opened, and not all of its masters are."))
        }
        (None, _) => print_line(format!(
            "{name} takes no writes, because {source} has taken over or may have. It lacks whatever {source} has acknowledged since."
        )),
    }
    let is_fenced = "It is fenced as soon as holdfast standby follow reaches it";
    print_line(format!(
        "{source} may still take writes. {is_fenced}; until then, only you can keep clients away from it."
    ));
    ask(lag.as_ref().is_none_or(Lag::is_complete))?;
    if !yes {
        // The answer may have taken long.
        look(&mut side)?;
        ensure!(
            partial || lag.is_none() || Lag::of(&side).is_complete(),
            "nothing was changed: it is being copied again now"
        );
    }
    let states = || side.masters.iter().map(|it| &it.state);
    let known = states().flat_map(|it| [it.progress.tokens, it.role.tokens]);
    let undecided_ms = |it: &State| {
        let Standing { term, switch, is_switching, .. } = it.role.standing;
        // A standby that has heard its source well after the switch knows that it was given up there too.
        let is_unheard = it.progress.moment_ms().is_some_and(|ms| ms < switch + REQUEST_MS);
        (switch > term && (is_switching || is_unheard))
            .then(|| it.now_ms.saturating_sub(switch).min(UNDECIDED_MS_MAX))
    };
    let margin = TOKENS_MARGIN + TOKENS_PER_MS * states().filter_map(undecided_ms).max().unwrap_or(0) as i64;
    let tokens = known.fold(side.survey(CHANGE_TIMEOUT)?.tokens, i64::max).saturating_add(margin);
    let standings = side.masters.iter().map(Master::standing);
    let term = rules::new_term(standings, side.masters[0].state.now_ms, side.cluster > Some(*peer));
    let role = Role {
        standing: rules::promoted(term),
        peer: *peer,
        peer_name: source.clone(),
        tokens,
        ..Role::default()
    };
    open(&mut side, &role)?;
    print_line(format!("promoted: {name} takes writes. Send the clients there now."));
    if let Err(error) = side.check_whole() {
        bail!(
            "some of its slots are not served: {error:#}. holdfast standby follow opens their masters when they are back"
        );
    }
    if lag.is_some_and(|lag| !lag.is_followed) {
        print_line(format!(
            "Nothing fences {source} yet. Start: holdfast standby follow --from {source} --to {name}"
        ));
    }
    Ok(())
}
