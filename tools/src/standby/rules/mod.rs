//! The rules that decide which cluster of a pair accepts writes. Each master stores its [`Standing`], and
//! changes it only by compare-and-set. These functions are pure, and are safe even with an outdated view of
//! the other masters, so any number of services may apply them. `model.rs` checks that.
//!
//! A planned switch is a two-phase commit, which the standby's first master decides:
//!
//! | step | if it ends here |
//! |---|---|
//! | 1. the first master records the switch: [`begun`] | the switch is aborted: [`aborted`] |
//! | 2. the source's masters stop taking writes: [`frozen`] | as 1, and then they take writes again: [`next`] |
//! | 3. the standby catches up, and its first master opens: [`switched`] | [`next`] does the rest |
//! | 4. its other masters open, and the source's masters begin to follow: [`next`] | |
//!
//! A promotion opens one cluster without asking the other: [`promoted`]. Where both clusters are open, the
//! one with the higher term wins, and [`next`] marks the other as superseded. Terms follow the wall clock, so
//! the winner is the cluster that an operator opened last.

use holdfast_storage::standby::format::{Phase, Standing};

/// A term above those of `known`, and at least `now_ms`. One cluster's terms are odd and the other's even, so
/// two promotions never tie.
pub fn new_term(known: impl IntoIterator<Item = Standing>, now_ms: u64, is_odd: bool) -> u64 {
    let above =
        known.into_iter().map(|one| one.term.max(one.switch).saturating_add(1)).fold(now_ms, u64::max);
    above.saturating_add(u64::from((above % 2 == 1) != is_odd))
}

/// The new standing of the standby's first master when the switch with this term begins.
pub fn begun(first: Standing, term: u64) -> Option<Standing> {
    let may_begin = first.phase == Phase::Following && !first.is_switching;
    may_begin.then_some(Standing { switch: term, is_switching: true, ..first })
}

/// The new standing of a master of the source, which stops accepting writes during the switch with this term.
/// The master never replaces its record of a later switch with an earlier one, because masters that are
/// frozen for the later switch learn only from that record that the switch has ended.
pub fn frozen(own: Standing, term: u64) -> Option<Standing> {
    let is_due = own.takes_writes() && own.term < term && own.switch <= term;
    is_due.then_some(Standing { switch: term, is_switching: true, ..own })
}

/// The new standing of the standby's first master when its undecided switch is aborted. Aborting is safe at
/// any time.
pub fn aborted(first: Standing) -> Option<Standing> {
    (first.phase == Phase::Following && first.is_switching)
        .then_some(Standing { is_switching: false, ..first })
}

/// The new standing of the standby's first master when the switch with this term is committed. All masters of
/// the source must be [`frozen`] for this switch, and the standby must have their complete logs.
pub fn switched(first: Standing, term: u64) -> Option<Standing> {
    let opened = Standing { phase: Phase::Open, term, switch: term, is_switching: false };
    aborted(first).filter(|_| first.switch == term && first.term < term).and(Some(opened))
}

/// The standing of a master of a cluster that was promoted with this term.
pub fn promoted(term: u64) -> Standing {
    Standing { phase: Phase::Open, term, switch: 0, is_switching: false }
}

/// Returns which of the two clusters was opened to writes last, and the master whose standing shows this.
/// `masters` are the masters that were seen, each with its cluster's index.
pub fn winner(masters: impl IntoIterator<Item = (usize, Standing)>) -> Option<(usize, Standing)> {
    let opened = masters.into_iter().filter(|(_, one)| one.phase == Phase::Open && one.term > 0);
    opened.max_by_key(|(_, one)| one.term)
}

/// How a master relates to the newest switch or promotion of either cluster. The cluster that this switch or
/// promotion has opened to writes is called the winner.
#[derive(Clone, Copy)]
enum Case {
    /// The master knows of the newest switch or promotion, or there was none.
    UpToDate,
    /// The master was added to the winning cluster later, so it has no term yet. It has stopped accepting
    /// writes for the next switch.
    AddedAndFrozen,
    /// The master belongs to the winning cluster, and has recorded a later switch. The masters that are
    /// frozen for that switch must learn that it has ended.
    WinnerWithLaterSwitch,
    /// The master belongs to the winning cluster, and has not opened to writes yet.
    Winner,
    /// The master was frozen for the switch that has opened the winning cluster, so the winning cluster has
    /// all of the master's writes.
    SwitchedOver,
    /// The master may have writes that the winning cluster lacks.
    Superseded,
    /// The master belongs to the winning cluster's standby, and has begun a later switch.
    StandbyWithLaterSwitch,
    /// The master belongs to the winning cluster's standby.
    Standby,
}

impl Case {
    fn of(own: Standing, is_of_winner: bool, won: Standing) -> Self {
        let is_frozen = own.phase == Phase::Open && own.is_switching;
        let has_later_switch = own.switch > won.term;
        let is_by_own_switch = own.switch == won.term && won.switch == won.term;
        match (is_of_winner, own.phase) {
            _ if own.term >= won.term => Self::UpToDate,
            (true, _) if has_later_switch && is_frozen => Self::AddedAndFrozen,
            (true, _) if has_later_switch => Self::WinnerWithLaterSwitch,
            (true, _) => Self::Winner,
            (false, Phase::Open) if is_frozen && is_by_own_switch => Self::SwitchedOver,
            (false, Phase::Open | Phase::Superseded) => Self::Superseded,
            (false, Phase::Following) if has_later_switch => Self::StandbyWithLaterSwitch,
            (false, Phase::Following) => Self::Standby,
        }
    }
}

/// Returns the next standing of a master of the cluster `side`, or `None` if the standing does not change.
/// `other_first` is the standing of the other cluster's first master.
pub fn next(
    (side, own): (usize, Standing),
    winner: Option<(usize, Standing)>,
    other_first: Option<Standing>,
) -> Option<Standing> {
    let (winning_side, won) = winner.unwrap_or_default();
    let becomes = |phase, switch| Some(Standing { phase, term: won.term, switch, is_switching: false });
    match Case::of(own, side == winning_side, won) {
        Case::UpToDate | Case::AddedAndFrozen => thawed(own, other_first),
        Case::WinnerWithLaterSwitch => becomes(Phase::Open, own.switch),
        Case::Winner => becomes(Phase::Open, if won.switch == won.term { won.term } else { 0 }),
        Case::SwitchedOver | Case::Standby => becomes(Phase::Following, own.switch),
        Case::Superseded => becomes(Phase::Superseded, own.switch),
        Case::StandbyWithLaterSwitch => Some(Standing { term: won.term, ..own }),
    }
}

/// A frozen master accepts writes again once its switch can no longer be committed.
fn thawed(own: Standing, other_first: Option<Standing>) -> Option<Standing> {
    let first = other_first.filter(|first| first.term < own.switch)?;
    let is_aborted = first.switch > own.switch || first.switch == own.switch && !first.is_switching;
    (own.phase == Phase::Open && own.is_switching && is_aborted)
        .then_some(Standing { is_switching: false, ..own })
}

#[cfg(test)]
mod model;
