//! Manages the replication streams of a live import, one for each shard of the source. It starts or resumes
//! them, keeps them connected to their shards' masters, and tracks their lag.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::batches::{Batches, Position};
use super::replay::{Replay, Share, Tally};
use super::stream::{ImportStream, Status};
use super::target::{StartOver, State, Target};
use crate::client::nodes::NodeClient;
use crate::client::servers::{Layout, Servers};

/// The name under which the target stores which shard of the source owns which slots. The target stores this
/// text in the same way as a stream's position, although there is no such stream.
const SLOTS_STREAM: &str = "slots";
/// How often the source is asked for its masters. One interval applies normally, and the other while a master
/// does not answer.
const LOOK: Duration = Duration::from_secs(2);
const LOOK_IN_TROUBLE: Duration = Duration::from_millis(200);

/// The replication streams from all shards of the source. They stop when this value is dropped.
pub(super) struct Live {
    pub layout: Layout,
    /// The age of the oldest change that was received but not applied, as of the last `tend`.
    pub lag: Duration,
    streams: Vec<Arc<ImportStream>>,
    looked: Instant,
    /// Snapshots of each stream's received offset, kept until the target has applied all changes up to them.
    unapplied: VecDeque<(Instant, Vec<u64>)>,
}

/// Number of the source's shards, from the state of the target's first master; 0 before the copy has begun.
pub(super) fn shards_in(state: &State) -> usize {
    let owners =
        state.at(SLOTS_STREAM).split(' ').filter_map(|run| run.split_once('x')?.1.parse::<usize>().ok());
    owners.max().map_or(0, |last| last + 1)
}

/// Returns the position at which a stream resumes, given the positions that the target's masters have stored
/// for it. That is the earliest of those positions.
fn resume_at(master: &mut NodeClient, positions: &[String]) -> Result<Position> {
    let again = |why: &str| StartOver(why.to_owned());
    let positions: Option<Vec<Position>> = positions.iter().map(|text| Position::parse(text)).collect();
    let positions =
        positions.ok_or_else(|| again("the last run of the import did not finish its initial copy"))?;
    let info = master.fields(&["INFO", "replication"])?;
    let field = |name| info.get(name).with_context(|| format!("{} does not report {name}", master.address));
    let number = |name| Ok::<_, anyhow::Error>(field(name)?.parse::<i64>()?.max(0) as u64);
    // Check all positions, not only the earliest. Each master skips the commands up to its own position,
    // which is only correct if that position belongs to this replication stream.
    for Position { id, offset, step, .. } in &positions {
        let end = offset + u64::from(*step > 0);
        let is_there = id == field("master_replid")? && end <= number("master_repl_offset")?
            || id == field("master_replid2")? && end < number("second_repl_offset")?;
        ensure!(
            is_there,
            again("the source no longer has all the writes that the target has received from it")
        );
    }
    let first = positions.into_iter().min_by_key(Position::order).context("the target has no master")?;
    let is_kept =
        number("repl_backlog_active")? == 1 && first.offset + 1 >= number("repl_backlog_first_byte_offset")?;
    ensure!(
        is_kept,
        again("the source has not kept the writes that were made since the last run (repl-backlog-size)")
    );
    // Resume at the start of the source's command or transaction, even if some masters have already applied
    // their parts of it.
    Ok(Position { id: field("master_replid")?.clone(), step: 0, ..first })
}

impl Live {
    /// Starts the streams at the positions that the target's masters report in these states.
    ///
    /// # Errors
    /// [`StartOver`] when the streams cannot resume there.
    pub fn start(
        source: &Servers,
        layout: Layout,
        target: &Arc<Target>,
        states: &[State],
        tally: &Arc<Tally>,
        spool: &Path,
    ) -> Result<Self> {
        let is_new = states.iter().all(State::is_new);
        let slots: String = layout
            .owners
            .chunk_by(|one, next| one == next)
            .map(|run| format!("{}x{} ", run.len(), run[0]))
            .collect();
        if is_new {
            target.masters()[0].note(&target.run, SLOTS_STREAM, "", &slots)?;
        } else {
            ensure!(
                states.iter().all(|state| state.get("phase") == "importing"),
                StartOver("the last run of the import ended with an error".into())
            );
            ensure!(
                states[0].at(SLOTS_STREAM) == slots,
                StartOver("the source's shards own different slots than in the last run".into())
            );
        }
        let mut replays = Vec::new();
        for (index, address) in layout.masters.iter().enumerate() {
            let positions: Vec<String> =
                states.iter().map(|state| state.at(&index.to_string()).to_owned()).collect();
            let mut batches = Batches::new(target, index, &positions);
            if !is_new {
                batches.position = Some(resume_at(&mut source.connect(address)?, &positions)?);
            }
            let share =
                if layout.masters.len() == 1 { Share::All } else { Share::Shard(layout.clone(), index) };
            replays.push(Replay::new(batches, share, tally.clone()));
        }
        let start =
            |(address, replay): (&String, _)| ImportStream::start(address, &source.login, spool, replay);
        let streams = layout.masters.iter().zip(replays).map(start).collect();
        Ok(Self { layout, lag: Duration::ZERO, streams, looked: Instant::now(), unapplied: VecDeque::new() })
    }

    /// How far each stream has come.
    pub fn statuses(&self) -> Vec<Status> {
        self.streams.iter().map(|stream| stream.status.lock().clone()).collect()
    }

    /// The longest time for which any stream has received no data.
    pub fn silence(&self) -> Option<Duration> {
        self.statuses().iter().filter_map(|status| Some(status.heard?.elapsed())).max()
    }

    /// Supervises the streams. Call it several times a second.
    ///
    /// # Errors
    /// When a stream has ended, with the reason.
    pub fn tend(&mut self, source: &Servers) -> Result<()> {
        if let Some(error) = self.streams.iter().find_map(|stream| stream.failure.lock().take()) {
            return Err(error);
        }
        let statuses = self.statuses();
        self.unapplied.push_back((Instant::now(), statuses.iter().map(|status| status.received).collect()));
        let is_applied = |offsets: &[u64]| {
            statuses.iter().zip(offsets).all(|(status, offset)| status.applied >= Some(*offset))
        };
        while self.unapplied.pop_front_if(|(_, offsets)| is_applied(offsets)).is_some() {}
        self.lag = self.unapplied.front().map_or(Duration::ZERO, |(then, _)| then.elapsed());
        let is_in_trouble = statuses.iter().any(|status| status.trouble.is_some());
        if self.looked.elapsed() >= if is_in_trouble { LOOK_IN_TROUBLE } else { LOOK } {
            // Ignore the error: if no server answers, the streams report the problem.
            if let Ok(layout) = source.layout() {
                ensure!(
                    layout.owners == self.layout.owners,
                    StartOver("slots have moved at the source".into())
                );
                self.streams
                    .iter()
                    .zip(&layout.masters)
                    .for_each(|(stream, address)| stream.status.lock().address.clone_from(address));
                self.layout = layout;
            }
            self.looked = Instant::now();
        }
        Ok(())
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.streams.iter().for_each(|stream| stream.stop());
    }
}
