//! The two clusters together: applies [`super::rules`] to their masters, and makes one of them a standby.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_ids::frozen_texts;
use holdfast_storage::standby::format::{
    Id, Link, Origin, Phase, Position, Progress, Role, ShardProgress, SlotState, Standing, State, Step,
    encode,
};

use super::rules;
use super::side::{CHANGE_TIMEOUT, Change, Master, Side, ask, connect};
use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::print::{human_bytes, print_line};
use crate::runtime::{JoinHandle, in_parallel, sleep, spawn};

/// How long a master may take to quarantine its writes. They may be gigabytes.
const KEEP_TIMEOUT: Duration = Duration::from_secs(3600);
/// A standby whose clock is more than this many ms ahead of its source's clock is not fit to take over.
const CLOCK_AHEAD_MS_MAX: u64 = 2000;

/// An error that retrying will not fix. It holds the message.
#[derive(Debug)]
pub struct Refused(pub String);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refused {}

/// The clusters that were named with `--from` and `--to`. Either may be the standby.
pub struct Pair {
    pub sides: [Side; 2],
    /// The threads that quarantine the writes which the other cluster never received, by shard.
    keeping: BTreeMap<Id, JoinHandle<()>>,
}

/// Makes a master quarantine the writes that come after any of these log positions, or all its writes if no
/// position is given. Prints where the writes are kept, and returns that path.
fn keep(address: &str, login: &Login, from: &[Position]) -> Result<String> {
    let path: String = ask(&mut connect(address, login, KEEP_TIMEOUT)?, "KEEP", &[&encode(&from)])?;
    if !path.is_empty() {
        print_line(format!(
            "{address} has writes that the other cluster may lack. You can list those writes and restore \
             the affected keys. On its machine: holdfast wal diff --since -999d {path}\n\
             To bring its keys back: holdfast restore --quarantine {path} --into HOST:PORT"
        ));
    }
    Ok(path)
}

/// The list of copied users for the master with this index, when source and standby swap roles. These are the
/// users that `source` once copied from that master's cluster. The users that `source` has deleted since then
/// are deleted in that cluster too.
fn copied_users(source: &Side, index: usize) -> Vec<String> {
    source.all().filter(|_| index == 0).flat_map(|it| it.state.role.users.clone()).collect()
}

/// The steps that delete everything that the standby service has stored at a master, except for the master's
/// role.
pub fn reset() -> Vec<u8> {
    let mut steps = Vec::new();
    Step::Reset.push(&mut steps, 0, &[]);
    steps
}

impl Pair {
    pub fn new(sides: [Side; 2]) -> Self {
        Self { sides, keeping: BTreeMap::new() }
    }

    /// Returns the cluster with this index, and the other cluster.
    pub fn split(&mut self, side: usize) -> (&mut Side, &mut Side) {
        let [from, to] = &mut self.sides;
        if side == 0 { (from, to) } else { (to, from) }
    }

    /// Whether this master of `side` got its role from being paired with the other cluster.
    pub fn is_paired(&self, side: usize, master: &Master) -> bool {
        let other = &self.sides[1 - side];
        other.cluster.is_some_and(|cluster| master.has_peer(cluster, &other.ancestors))
    }

    /// The masters of `side` that are in this phase as a result of being paired with the other cluster.
    pub fn in_phase(&self, side: usize, phase: Phase) -> impl Iterator<Item = &Master> {
        self.sides[side]
            .masters
            .iter()
            .filter(move |it| it.standing().phase == phase && self.is_paired(side, it))
    }

    /// The cluster that was opened last by a switch or a promotion, and the role of one of its masters.
    pub fn winner(&self) -> Option<(usize, &Role)> {
        let opened = || {
            let all = (0..2).flat_map(|side| self.sides[side].all().map(move |it| (side, it)));
            all.filter(|(side, it)| self.is_paired(*side, it)).map(|(side, it)| (side, &it.state.role))
        };
        let won = rules::winner(opened().map(|(side, role)| (side, role.standing)))?;
        opened().find(|(side, role)| (*side, role.standing) == won)
    }

    /// Applies the role changes that the rules in `super::rules` require for the masters of one cluster.
    pub fn settle(&mut self, side: usize) -> Result<()> {
        let own = &self.sides[side];
        let other = &self.sides[1 - side];
        let winner = self.winner();
        let first = other.first().filter(|it| self.is_paired(1 - side, it)).map(Master::standing);
        let has_superseded = self.in_phase(side, Phase::Superseded).next().is_some();
        let change = |(index, master): (usize, &Master)| -> Option<Change> {
            let before = master.standing();
            let role = &master.state.role;
            let won = winner.map(|(side, role)| (side, role.standing));
            let standing = rules::next((side, before), won, first)
                .filter(|_| before.takes_writes() || self.is_paired(side, master))?;
            // A master without slots takes no part in a switch. But after a promotion, it may hold writes
            // that the other cluster never received.
            if index >= own.masters.len() && standing.phase == Phase::Superseded && !has_superseded {
                return None;
            }
            let peer = other.cluster?;
            let peer_name = other.name.clone();
            let role = Role { standing, peer, peer_name, ..role.clone() };
            let Some((_, won)) = winner.filter(|_| standing.term > before.term) else {
                return Some((index, role, Vec::new()));
            };
            let is_peer_writable = won.is_peer_writable && standing.phase == Phase::Open;
            let role = Role { tokens: role.tokens.max(won.tokens), is_peer_writable, ..role };
            Some(match (before.phase, standing.phase) {
                (Phase::Open, Phase::Following) => {
                    let role = Role { users: copied_users(other, index), answer: String::new(), ..role };
                    (index, role, self.turned(side, master, standing.term)?)
                }
                (Phase::Open, Phase::Superseded) => (index, Role { kept: None, ..role }, Vec::new()),
                _ => (index, role, Vec::new()),
            })
        };
        let changes = Vec::from_iter(own.all().enumerate().filter_map(change));
        let is_superseded = |it: &Master| it.standing().phase == Phase::Superseded;
        let others = Vec::from_iter(own.all().map(|it| !is_superseded(it)));
        let changed = self.sides[side].change(changes, CHANGE_TIMEOUT);
        for (master, _) in self.sides[side].all().zip(others).filter(|(it, was)| *was && is_superseded(it)) {
            print_line(format!(
                "superseded: {} takes no more writes, because the other cluster has taken over",
                master.address
            ));
        }
        changed
    }

    /// Blocks writes at a standby master that still accepts them because an operator assigned its slots by
    /// hand.
    pub fn block_stray(&mut self, side: usize) -> Result<()> {
        // Do nothing before the first copy has begun. At that stage, a master that accepts writes is one
        // whose writes another service is about to block.
        let Some(model) =
            self.in_phase(side, Phase::Following).find(|it| !it.state.progress.shards.is_empty())
        else {
            return Ok(());
        };
        let own = &self.sides[side];
        let Role { standing, peer, peer_name, .. } = &model.state.role;
        let standing = Standing { phase: Phase::Superseded, term: standing.term, ..Standing::default() };
        let role = Role { standing, peer: *peer, peer_name: peer_name.clone(), ..Role::default() };
        let is_due = |it: &Master| it.standing().takes_writes() && it.state.role.peer == Id::default();
        let due = own.masters.iter().enumerate().filter(|(_, it)| own.stray().is_some() && is_due(it));
        let changes = due.map(|(index, _)| (index, role.clone(), Vec::new())).collect();
        self.sides[side].change(changes, CHANGE_TIMEOUT)
    }

    /// Clears the warning at a promoted cluster that both clusters may accept writes, once all masters of the
    /// other cluster have stopped accepting them.
    pub fn note_superseded(&mut self, side: usize) -> Result<()> {
        let other = &self.sides[1 - side];
        let has_given_way = |term| {
            let is_closed = |it: &Master| it.standing().phase != Phase::Open && it.standing().term >= term;
            other.check_whole().is_ok() && other.masters.iter().all(is_closed)
        };
        let is_due = |(_, it): &(usize, &Master)| {
            it.state.role.is_peer_writable && self.is_paired(side, it) && has_given_way(it.standing().term)
        };
        let change = |(index, it): (usize, &Master)| {
            (index, Role { is_peer_writable: false, ..it.state.role.clone() }, Vec::new())
        };
        let changes = self.sides[side].all().enumerate().filter(is_due).map(change).collect();
        self.sides[side].change(changes, CHANGE_TIMEOUT)
    }

    /// The steps that make a frozen master (one that has stopped accepting writes for a switch) follow the
    /// cluster that has taken over in the switch `term`. Both clusters had the same data when the new source
    /// opened to writes. Returns `None` while not all masters of the new source have opened.
    fn turned(&self, side: usize, master: &Master, term: u64) -> Option<Vec<u8>> {
        let other = &self.sides[1 - side];
        other
            .check_whole()
            .ok()
            .filter(|()| other.masters.iter().all(|it| it.standing().phase == Phase::Open))?;
        let own = std::collections::BTreeSet::from_iter(master.state.slots.slots());
        let mut steps = reset();
        let mut progress = Progress { addresses: other.addresses(), ..Progress::default() };
        progress.uncopied = own.len() as u16;
        for Master { state, .. } in other.all().filter(|it| it.standing().term == term) {
            let Some(opened) = &state.opened else { continue };
            let origin = Some(Origin { shard: state.shard, snapshot_lsn: 0, token: 0, link: Link::Follows });
            let slot_state = encode(&SlotState { origin, ..SlotState::default() });
            let mut slots = 0;
            for slot in opened.slots.slots().filter(|slot| own.contains(slot)) {
                Step::SetSlot.push(&mut steps, slot.number(), &[&slot_state]);
                slots += 1;
            }
            let position = opened.position;
            let moment_ms = term.min(state.now_ms);
            progress.shards.insert(
                state.shard,
                ShardProgress { position, moment_ms, complete: position, slots, ..ShardProgress::default() },
            );
            progress.uncopied = progress.uncopied.saturating_sub(slots);
            progress.tokens = progress.tokens.max(state.role.tokens);
        }
        Step::SetProgress.push(&mut steps, 0, &[&encode(&progress)]);
        Some(steps)
    }

    /// Makes the superseded masters of `side` quarantine the writes that the other cluster lacks, in the
    /// background.
    pub fn keep_unsent(&mut self, side: usize) {
        self.keeping.retain(|_, thread| !thread.is_finished());
        let other = &self.sides[1 - side];
        let due = self.sides[side]
            .all()
            .filter(|it| it.standing().phase == Phase::Superseded && self.is_paired(side, it));
        let due = due.filter(|it| it.state.role.kept_at(it.state.node).is_none());
        let due = due.filter(|it| other.check_whole().is_ok() && !self.keeping.contains_key(&it.state.shard));
        for Master { address, state, .. } in Vec::from_iter(due.cloned()) {
            let had = other.all().map(|it| &it.state.progress).filter(|progress| progress.heard_ms > 0);
            let had = had
                .map(|progress| progress.shards.get(&state.shard).map(|it| it.complete).unwrap_or_default());
            // If the other cluster was not a standby, then this cluster was its standby. In that case,
            // everything that this cluster had when it opened to writes came from the other cluster.
            let mut from = Vec::from_iter(had);
            from.extend(state.opened.map(|it| it.position).filter(|_| from.is_empty()));
            from.retain(|_| other.has_opened_whole());
            let login = self.sides[side].login.clone();
            let role = state.role;
            let work = move || {
                let done = connect(&address, &login, CHANGE_TIMEOUT).and_then(|mut client| {
                    // Read the role again, because the known role may date from before an earlier attempt
                    // finished.
                    if ask::<State>(&mut client, "STATE", &[])?.role != role {
                        return Ok(());
                    }
                    let kept = Some(keep(&address, &login, &from)?);
                    let args =
                        [encode(&role), encode(&Role { kept, kept_by: state.node, ..role }), Vec::new()];
                    client.call_with::<()>(&["HF.STANDBY", "CHANGE"], &args.each_ref().map(Vec::as_slice))
                });
                // The error STALE means that another service has already made this change.
                if let Some(error) = done.err().filter(|error| !Failure::of(error).has_code(&["STALE"])) {
                    print_line(format!(
                        "the writes that only {address} has are not quarantined yet: {error:#}"
                    ));
                    sleep(CHANGE_TIMEOUT);
                }
            };
            self.keeping.insert(state.shard, spawn(work));
        }
    }

    /// Makes the `--to` cluster a standby of the other cluster. This is allowed if the `--to` cluster is
    /// empty, or if it is superseded and has nothing that the other cluster lacks. With `copies_again`, it is
    /// also allowed if the cluster accepts no writes.
    ///
    /// # Errors
    /// [`Refused`] if none of these conditions holds, or the cluster is not compatible with the source.
    pub fn make_standby(&mut self, copies_again: bool) -> Result<()> {
        let [source, standby] = &self.sides;
        let from = &source.name;
        let to = &standby.name;
        let refuse = |why: String| Err(anyhow!(Refused(format!("{why}. Nothing was changed"))));
        source.check_whole().and(standby.check_whole())?;
        if let Some(closed) = source.masters.iter().find(|it| !it.standing().takes_writes()) {
            ensure!(!self.is_paired(0, closed), "{from} takes no writes yet");
            return refuse(format!(
                "{from} is a standby of {} or superseded by it, so it cannot be a source: follow that \
                 other cluster instead",
                closed.state.role.peer_name
            ));
        }
        if let Some(why) = self.sides[1].missing_databases(&self.sides[0]) {
            return refuse(why);
        }
        let again = standby.command_from("copy-again", from, Some(&source.login));
        let is_due =
            |it: &&Master| copies_again || it.standing().phase != Phase::Following || !self.is_paired(1, it);
        let due = || standby.masters.iter().enumerate().filter(|(_, it)| is_due(it));
        for (_, master) in due().filter(|(_, it)| !copies_again && !it.standing().takes_writes()) {
            if !self.is_paired(1, master) {
                let peer = &master.state.role.peer_name;
                return refuse(format!(
                    "{to} has the data of another cluster, which was at {peer}. To keep that data: {}. To quarantine and replace that data: {again}",
                    standby.command("promote")
                ));
            }
        }
        let is_superseded = |it: &&Master| it.standing().phase == Phase::Superseded && self.is_paired(1, it);
        let superseded =
            || standby.all().filter(is_superseded).map(|it| it.state.role.kept_at(it.state.node));
        ensure!(
            superseded().all(|kept| kept.is_some()),
            "{to} is quarantining the writes that only it has: it moves them aside before it follows the \
             source"
        );
        // If the source was opened with an incomplete copy, it may lack data that it had received from the
        // superseded cluster.
        let has_all = source.has_opened_whole();
        ensure!(
            copies_again
                || superseded()
                    .flatten()
                    .all(|kept| kept.is_empty() && (has_all || standby.stray().is_some())),
            "{to} is superseded, and may have data that {from} lacks. To quarantine that data (move it \
             aside), and make {to} the standby: {again}"
        );
        let is_open = due().any(|(_, it)| it.standing().takes_writes());
        if is_open && due().count() == standby.masters.len() && standby.survey(CHANGE_TIMEOUT)?.keys > 0 {
            return refuse(format!("{to} is not empty. A new standby must have no keys and no functions"));
        }
        let closed = due().filter(|(_, it)| copies_again && !it.standing().takes_writes());
        let closed = closed.filter(|(_, it)| !(is_superseded(it) && has_all));
        let kept = in_parallel(closed, |(_, it)| keep(&it.address, &standby.login, &[]));
        kept.into_iter().try_for_each(|kept| kept.map(drop))?;
        let term =
            source.masters.iter().chain(&standby.masters).map(|it| it.standing().term).max().unwrap_or(0);
        let before = Vec::from_iter(due().map(|(index, it)| (index, it.state.role.clone(), Vec::new())));
        let change = |(index, role, _): &Change| {
            let standing = Standing { phase: Phase::Following, term, is_switching: false, ..role.standing };
            let peer = source.cluster.unwrap_or_default();
            let peer_name = from.clone();
            let users =
                if self.is_paired(0, &source.masters[0]) { copied_users(source, *index) } else { Vec::new() };
            let users = [users, role.users.clone()].concat();
            let mut steps = reset();
            Step::SetProgress.push(&mut steps, 0, &[&encode(&Progress::default())]);
            (
                *index,
                Role {
                    standing,
                    peer,
                    peer_name,
                    asked: None,
                    kept: None,
                    users,
                    is_peer_writable: false,
                    ..role.clone()
                },
                steps,
            )
        };
        let idle = standby.all().enumerate().skip(standby.masters.len());
        let opened = Role { standing: Standing { term, ..Standing::default() }, ..Role::default() };
        let idle = idle
            .filter(|(_, it)| !it.standing().takes_writes())
            .map(|(index, _)| (index, opened.clone(), Vec::new()));
        let changes = before.iter().map(change).chain(idle).collect();
        let standby = &mut self.sides[1];
        match standby.change(changes, CHANGE_TIMEOUT) {
            Err(error)
                if [frozen_texts::NOT_EMPTY, frozen_texts::IMPORT_TARGET]
                    .iter()
                    .any(|it| Failure::of(&error).is_err_with(it)) =>
            {
                let is_changed = |(index, role, _): &Change| {
                    role.standing.takes_writes() && standby.masters[*index].state.role != *role
                };
                let undone = before.into_iter().filter(is_changed).collect();
                standby.change(undone, CHANGE_TIMEOUT)?;
                refuse(format!("{error:#}"))
            }
            changed => changed,
        }
    }

    /// Returns a reason why the cluster `side` could not take over even with a complete copy of the data, if
    /// there is one.
    pub fn unfit(&self, side: usize) -> Option<String> {
        let older = "the standby has older formats than its source for storing data: upgrade it, and run \
             holdfast upgrade finish there";
        let unfit = self.sides[side]
            .missing_feature(&self.sides[1 - side])
            .or_else(|| self.lack_of_memory(side))
            .or_else(|| self.early_clock(side));
        unfit.or_else(|| self.has_older_formats(side).then(|| older.to_owned()))
    }

    /// Whether the other cluster may write data formats that `side` does not support.
    pub fn has_older_formats(&self, side: usize) -> bool {
        let levels = |side: usize| self.sides[side].masters.iter().map(|it| it.state.format_level);
        levels(side).min().zip(levels(1 - side).max()).is_some_and(|(own, other)| own < other)
    }

    fn lack_of_memory(&self, side: usize) -> Option<String> {
        let exceeds = |it: &Master, percent: u64| {
            it.state.maxmemory > 0 && it.state.memory_bytes > it.state.maxmemory / 100 * percent
        };
        // Allow a margin if the other cluster is at its `maxmemory`, as a cache always is. The same keys take
        // slightly more or less memory on another node.
        let percent = if self.sides[1 - side].masters.iter().any(|it| exceeds(it, 97)) { 103 } else { 100 };
        let Master { address, state, .. } =
            self.sides[side].masters.iter().find(|it| exceeds(it, percent))?;
        Some(format!(
            "the keys do not fit into the maxmemory of {address}, which is {}: raise maxmemory",
            human_bytes(state.maxmemory)
        ))
    }

    /// Whether the data of the other cluster would about fit into the `maxmemory` of `side`.
    pub fn has_memory_for_all(&self, side: usize) -> bool {
        let sum =
            |side: &Side, of: fn(&State) -> u64| side.masters.iter().map(|it| of(&it.state)).sum::<u64>();
        let own = &self.sides[side];
        let other = &self.sides[1 - side];
        other.check_whole().is_ok() && sum(other, |it| it.memory_bytes) / 9 * 8 <= sum(own, |it| it.maxmemory)
    }

    fn early_clock(&self, side: usize) -> Option<String> {
        let ahead_ms = |own: &Master, other: &Master| {
            // Compute the latest time that the other master's clock can have shown when this master's clock
            // was read.
            let since = other.asked.start;
            let until = own.asked.end;
            let other_ms = (other.state.now_ms + (until - since).as_millis() as u64)
                .saturating_sub((since - until).as_millis() as u64);
            own.state.now_ms.saturating_sub(other_ms)
        };
        let others = &self.sides[1 - side].masters;
        let is_early = |own: &&Master| others.iter().any(|other| ahead_ms(own, other) > CLOCK_AHEAD_MS_MAX);
        Some(format!(
            "the clock of {} is more than {} s ahead of the source's, so keys would expire early: synchronize the clocks",
            self.sides[side].masters.iter().find(is_early)?.address,
            CLOCK_AHEAD_MS_MAX / 1000
        ))
    }
}
