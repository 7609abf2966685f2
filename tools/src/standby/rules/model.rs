//! Checks the rules over all orders of switches, promotions, cuts and returns, for two clusters of two
//! masters. A cut link, a delayed request and a second service are all modelled in the same way: a rule may
//! run at any time, or never. The rule sees each other master either not at all, or in any standing that this
//! master has ever had.

use std::collections::{BTreeSet, HashSet};

use super::*;

type Next = fn((usize, Standing), Option<(usize, Standing)>, Option<Standing>) -> Option<Standing>;

/// The masters 0 and 1 are cluster 0, the masters 2 and 3 cluster 1. The even ones are the first masters.
const MASTERS: [usize; 4] = [0, 1, 2, 3];

fn side_of(master: usize) -> usize {
    master / 2
}

fn masters_of(side: usize) -> [usize; 2] {
    [2 * side, 2 * side + 1]
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct World {
    now: [Standing; 4],
    past: [BTreeSet<Standing>; 4],
    /// Number of commands that operators may still give in this run of the model.
    commands_left: u8,
    has_promotion: bool,
    /// The term of the newest switch or promotion, and the cluster that it opened to writes.
    newest: (u64, usize),
    /// The highest term so far. A correct clock shows a higher value.
    clock: u64,
}

impl World {
    fn new(commands_left: u8) -> Self {
        let following = Standing { phase: Phase::Following, ..Standing::default() };
        let now = [Standing::default(), Standing::default(), following, following];
        Self {
            now,
            past: now.map(|one| [one].into()),
            commands_left,
            has_promotion: false,
            newest: (0, 0),
            clock: 0,
        }
    }

    fn with(&self, master: usize, standing: Standing) -> Self {
        let mut world = self.clone();
        world.now[master] = standing;
        world.past[master].insert(standing);
        world.clock = world.clock.max(standing.term).max(standing.switch);
        if standing.phase == Phase::Open {
            world.newest = world.newest.max((standing.term, side_of(master)));
        }
        world
    }

    fn after_command(self) -> Self {
        Self { commands_left: self.commands_left - 1, ..self }
    }

    fn successors(&self, next: Next) -> Vec<Self> {
        let mut all = Vec::new();
        for side in 0..2 {
            let first = 2 * side;
            let own = masters_of(side).map(|master| self.now[master]);
            let others = masters_of(1 - side);
            // Try both a correct clock and a clock that is far behind.
            for now_ms in [self.clock + 1, 0].into_iter().filter(|_| self.commands_left > 0) {
                let is_standby = own.iter().all(|one| one.phase == Phase::Following);
                if is_standby && others.iter().all(|&master| self.now[master].takes_writes()) {
                    let begun = begun(own[0], new_term(self.now, now_ms, side == 1));
                    all.extend(begun.map(|begun| self.with(first, begun).after_command()));
                }
                if own.iter().any(|one| !one.takes_writes()) {
                    let world = self.with(first, promoted(new_term(own, now_ms, side == 1)));
                    all.push(Self { has_promotion: true, ..world.after_command() });
                }
                // With `--partial` the first master may be missing.
                if !own[1].takes_writes() && now_ms > 0 {
                    let world = self.with(first + 1, promoted(new_term([own[1]], now_ms, side == 1)));
                    all.push(Self { has_promotion: true, ..world.after_command() });
                }
            }
            all.extend(aborted(own[0]).map(|standing| self.with(first, standing)));
            for term in
                self.past[first].iter().filter(|one| one.phase == Phase::Following).map(|one| one.switch)
            {
                all.extend(others.iter().filter_map(|&it| Some(self.with(it, frozen(self.now[it], term)?))));
                let was_frozen = |master: &usize| {
                    self.past[*master]
                        .iter()
                        .any(|one| one.phase == Phase::Open && one.is_switching && one.switch == term)
                };
                let opened = switched(own[0], term).filter(|_| others.iter().all(was_frozen));
                all.extend(opened.map(|standing| self.with(first, standing)));
            }
            // The operator makes a superseded master a standby again.
            for master in masters_of(side).into_iter().filter(|&it| self.now[it].phase == Phase::Superseded) {
                all.push(self.with(master, Standing { phase: Phase::Following, ..self.now[master] }));
            }
        }
        let seen = MASTERS.iter().flat_map(|&it| self.past[it].iter().map(move |one| (side_of(it), *one)));
        let winners: BTreeSet<_> = seen.map(|one| winner([one])).chain([None]).collect();
        for master in MASTERS {
            let firsts = self.past[2 * (1 - side_of(master))].iter().copied().map(Some).chain([None]);
            let views = firsts.flat_map(|first| winners.iter().map(move |winner| (*winner, first)));
            let own = (side_of(master), self.now[master]);
            let standings: BTreeSet<_> =
                views.filter_map(|(winner, first)| next(own, winner, first)).collect();
            all.extend(standings.into_iter().map(|standing| self.with(master, standing)));
        }
        all
    }

    /// The standings after all failed parts have returned, and one service has run until nothing changes.
    fn settled(&self, next: Next) -> [Standing; 4] {
        let mut now = self.now;
        for _ in 0..4 {
            [0, 2].into_iter().for_each(|first| now[first] = aborted(now[first]).unwrap_or(now[first]));
            let winner = winner(MASTERS.map(|it| (side_of(it), now[it])));
            let step = |it: usize| next((side_of(it), now[it]), winner, Some(now[2 * (1 - side_of(it))]));
            now = MASTERS.map(|it| step(it).unwrap_or(now[it]));
        }
        now
    }

    fn violation(&self, next: Next) -> Option<&'static str> {
        let writes = |now: [Standing; 4], side| masters_of(side).map(|it| now[it].takes_writes());
        let settled = self.settled(next);
        let won = self.newest.1;
        if !self.has_promotion && writes(self.now, 0).contains(&true) && writes(self.now, 1).contains(&true) {
            Some("both clusters take writes without a promotion")
        } else if !self.has_promotion && self.now.iter().any(|one| one.phase == Phase::Superseded) {
            Some("a planned switch has left the old source unable to follow without a new full copy")
        } else if writes(settled, 1 - won).contains(&true) {
            Some("the former primary cluster still accepts writes, although the other cluster has taken over")
        } else if writes(settled, won).contains(&false) {
            Some("the cluster that was most recently opened for writes does not accept writes")
        } else {
            None
        }
    }
}

/// Explores all reachable states of the model. Returns their number, or the first violation of the rules.
fn search(commands: u8, next: Next) -> Result<usize, String> {
    let mut seen = HashSet::new();
    let mut open = std::collections::VecDeque::from([World::new(commands)]);
    while let Some(world) = open.pop_front() {
        if let Some(violation) = world.violation(next) {
            return Err(format!("{violation}: {world:?}"));
        }
        open.extend(world.successors(next).into_iter().filter(|world| seen.insert(world.clone())));
    }
    Ok(seen.len())
}

#[test]
fn one_cluster_takes_writes_in_every_order_of_switches_and_promotions() {
    let commands = if holdfast_test_support::long_run::is_long_run() { 4 } else { 3 };
    let worlds = search(commands, next).unwrap();
    println!("{worlds} worlds");
    assert!(worlds > 1000, "the model reaches only {worlds} worlds");
}

#[test]
fn the_model_notices_rules_that_are_too_simple() {
    let thaws_when_cut_off: Next = |(side, own), winner, first| match first {
        None if own.phase == Phase::Open && own.is_switching => Some(Standing { is_switching: false, ..own }),
        _ => next((side, own), winner, first),
    };
    let trusts_an_old_view: Next = |own, winner, first| {
        next(own, winner, first.map(|first| Standing { switch: first.switch.max(own.1.switch), ..first }))
    };
    let never_supersedes: Next =
        |own, winner, first| next(own, winner, first).filter(|it| it.phase != Phase::Superseded);
    let never_thaws: Next = |own, winner, _| next(own, winner, None);
    for broken in [thaws_when_cut_off, trusts_an_old_view, never_supersedes, never_thaws] {
        assert!(search(2, broken).is_err());
    }
}

/// The exhaustive search needs four operator commands to reach this state, so only a long run of the search
/// covers it.
#[test]
fn a_late_freeze_does_not_keep_the_other_cluster_frozen() {
    let waiting = frozen(promoted(2), 5).unwrap();
    let first = Standing { switch: 5, ..promoted(1) };
    let first = frozen(first, 4).unwrap_or(first);
    assert!(next((0, waiting), Some((0, waiting)), Some(first)).is_some_and(|it| it.takes_writes()));
}
