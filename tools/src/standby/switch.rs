//! The service's part of a planned switch. `rules` describes the steps.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_storage::standby::format::Role;

use super::pair::Pair;
use super::session::Session;
use super::side::{CHANGE_TIMEOUT, Master, total};
use super::{rules, setup};
use crate::print::grouped;
use crate::runtime::Instant;
use crate::wait::wait_until;

/// How long the attempts for one switch have stopped the writes. After a failed attempt, the pause continues
/// until the service reaches the source again.
#[derive(Default)]
pub struct Pause {
    ended: Duration,
    since: Option<Instant>,
}

impl Pause {
    /// Ends the pause. Call this when one of the clusters accepts writes again.
    pub fn end(&mut self) {
        self.ended += self.since.take().map_or(Duration::ZERO, |since| since.elapsed());
    }

    /// Describes the pause of writes for the operator. The text is empty if there was no pause.
    pub fn text(&self, max_pause: Duration) -> String {
        let seconds = self.ended.as_secs_f64();
        match self.since {
            Some(_) => "The source refuses writes until holdfast standby follow reaches it again".to_owned(),
            None if self.ended.is_zero() => String::new(),
            None if self.ended > max_pause => {
                format!("{seconds:.2} s without writes in all, which is MORE THAN --max-pause")
            }
            None => format!("{seconds:.2} s without writes"),
        }
    }
}

/// Checks that a switch to the cluster `side` is likely to succeed within `max_pause`.
pub fn check_ready(pair: &Pair, side: usize, session: &Session, max_pause: Duration) -> Result<()> {
    let source = &pair.sides[1 - side];
    source.check_whole()?;
    // After the switch, the old source has to be able to read what the standby writes.
    ensure!(
        !pair.has_older_formats(1 - side),
        "{} has older formats for storing data: upgrade it, and run holdfast upgrade finish there",
        source.name
    );
    // During a password change, the standby has a copy of both passwords. Once it is the source, it would
    // keep copying both of them back to the other cluster.
    let mut masters = pair.sides.iter().flat_map(|side| &side.masters);
    if let Some(Master { address, .. }) = masters.find(|it| it.state.has_previous_password) {
        bail!("{address} has requirepass-previous: first finish the change of the password");
    }
    if let Some(Master { address, .. }) = pair.sides[side].masters.iter().find(|it| it.state.builds_indexes) {
        bail!(
            "{address} is still building its search indexes, so searches would have to wait after the switch"
        );
    }
    let ages: Option<Vec<u64>> = session.progress().iter().map(|it| it.behind_ms(it.heard_ms)).collect();
    // Even an idle standby is reported as about a quarter of a second behind.
    let behind = ages.and_then(|all| all.into_iter().max()).context("the copy is not complete")?;
    let behind = Duration::from_millis(behind);
    ensure!(
        behind < max_pause.max(Duration::from_secs(2)) / 2,
        "the standby is {:.1} s behind",
        behind.as_secs_f64()
    );
    ensure!(!source.survey(CHANGE_TIMEOUT)?.is_moving, "slots are moving at the source");
    Ok(())
}

/// Makes one attempt to switch to the cluster `side`.
///
/// # Errors
/// When it has failed, or its outcome is unknown. The rules then end the switch one way or the other.
pub fn attempt(
    pair: &mut Pair,
    side: usize,
    session: &Session,
    max_pause: Duration,
    pause: &mut Pause,
) -> Result<()> {
    let (standby, source) = pair.split(side);
    let first = standby.first().context("the standby's first master does not answer")?;
    let known = source.masters.iter().chain(&standby.masters).map(Master::standing);
    let term = rules::new_term(known, first.state.now_ms, standby.cluster > source.cluster);
    let begun = rules::begun(first.standing(), term).context("another switch is under way")?;
    standby.change_first(|role| role.standing = begun)?;
    session.if_users_changed(standby, |standby| setup::copy(source, standby).map(drop))?;

    let freeze = |(index, master): (usize, &Master)| {
        let standing = rules::frozen(master.standing(), term)?;
        let peer = standby.cluster?;
        Some((
            index,
            Role { standing, peer, peer_name: standby.name.clone(), ..master.state.role.clone() },
            Vec::new(),
        ))
    };
    let changes = source.masters.iter().enumerate().map(freeze).collect::<Option<_>>();
    let began = Instant::now();
    pause.since.get_or_insert(began);
    // The remaining quarter of the pause is reserved for opening the standby to writes, or for reopening the
    // source.
    let deadline = began + max_pause * 3 / 4;
    let left = || deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
    source.change(
        changes.context("a master of the source takes no writes at present, so the switch cannot begin")?,
        left(),
    )?;
    // The masters' answers show the slots as they are now, and no slot can migrate any more.
    source.check_whole()?;
    // Clients may have begun to use a database or a search index since the last check.
    if let Some(missing) = standby.missing_feature(source) {
        bail!("{missing}");
    }
    let has_caught_up =
        || Ok(source.masters.iter().all(|it| session.has_all_of(it.state.shard, it.state.end.lsn)));
    ensure!(
        wait_until(
            deadline.saturating_duration_since(Instant::now()),
            Duration::from_millis(2),
            has_caught_up
        )?,
        "the standby has not caught up within --max-pause"
    );
    let theirs = total(source.masters.iter().filter_map(|it| it.state.survey));
    let ours = standby.survey(left())?;
    ensure!(
        theirs.keys == ours.keys,
        "the source has {} keys and the standby {}: run holdfast standby copy-again",
        grouped(theirs.keys),
        grouped(ours.keys)
    );
    session.if_users_changed(standby, |standby| setup::copy(source, standby).map(drop))?;
    ensure!(Instant::now() < deadline, "the switch takes longer than --max-pause");

    let first = standby.first().map(Master::standing).and_then(|first| rules::switched(first, term));
    let switched = first.context("the switch was aborted in the meantime")?;
    standby.change_first(|role| {
        role.standing = switched;
        role.tokens = theirs.tokens;
        role.asked = None;
        role.answer = String::new();
    })?;
    pair.settle(side)?;
    pause.end();
    Ok(())
}
