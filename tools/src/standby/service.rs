//! `holdfast standby follow`: the service. Several times a second it looks at the clusters, applies the
//! rules, and keeps a session running from whichever cluster accepts writes. After any fault, the service
//! waits and retries.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_storage::standby::format::{Asked, Phase, Standing, State};

use super::pair::{Pair, Refused};
use super::session::Session;
use super::side::{Master, Side};
use super::{rules, setup, switch};
use crate::client::errors::Failure;
use crate::print::print_line;
use crate::runtime::{Instant, in_parallel, sleep};

const TICK: Duration = Duration::from_millis(100);
/// How often the clusters are polled while all is well. The operator's requests are stored at the standby.
const LOOK_AT_STANDBY: Duration = Duration::from_millis(300);
const LOOK_AT_SOURCE: Duration = Duration::from_secs(2);
/// Error codes of the standby that tend to recur. After each occurrence, the error stays in the status report
/// for the time that is given below.
const LASTING: [&str; 4] = ["OOM", "MISCONF", "DIFFERS", "NEWER"];
const LASTING_SHOWN: Duration = Duration::from_secs(5);
/// Error codes of a failed login. The service keeps waiting until the user exists, but an operator should be
/// told about these errors.
const LOGIN: [&str; 3] = ["NOAUTH", "WRONGPASS", "NOPERM"];
/// How long after the beginning of a switch any service may report it.
const REPORT_MS: u64 = 4000;
/// Number of attempts for one requested switch, and the delay between two attempts. Each attempt pauses the
/// source's writes.
const ATTEMPTS: u32 = 3;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

struct Service {
    pair: Pair,
    copies_again: bool,
    /// Whether this service has seen the standby follow the source. Only a service that has just been started
    /// may replace a superseded cluster's data.
    has_seen_standby: bool,
    /// The running session, and the index of its standby.
    session: Option<(usize, Session)>,
    /// When each cluster is asked next.
    looks: [Instant; 2],
    /// When this process last had a session. For a short time afterwards, the masters still count this
    /// process as attached.
    tended: Option<Instant>,
    lasting: Option<(Failure, String, Instant)>,
    /// The request that is being worked on, the attempts that have failed, and when the next may be made.
    attempts: Option<(Asked, u32, Instant)>,
    /// The summary line of this process's last switch. It is kept until the operator has received it.
    summary: Option<String>,
    warning: Option<String>,
    pause: switch::Pause,
}

/// What the operator has asked for.
#[derive(Clone, Copy, PartialEq)]
pub enum Task {
    Follow,
    /// Quarantines the data that only the standby has, and begins a new copy. Then it exits, and the running
    /// `follow` service carries out the copy.
    CopyAgain,
    CopyAgainAndFollow,
}

/// Runs until it is killed, except for [`Task::CopyAgain`].
///
/// # Errors
/// When the clusters cannot be a pair.
pub fn follow(sides: [Side; 2], task: Task) -> Result<()> {
    let copies_again = task != Task::Follow;
    let (has_seen_standby, session, tended, lasting, attempts, summary, warning, pause) = Default::default();
    let pair = Pair::new(sides);
    let looks = [Instant::now(); 2];
    let mut service = Service {
        pair,
        copies_again,
        has_seen_standby,
        session,
        looks,
        tended,
        lasting,
        attempts,
        summary,
        warning,
        pause,
    };
    let mut said = String::new();
    loop {
        let line = match service.tick() {
            Ok(line) => line,
            Err(error) if error.is::<Refused>() => return Err(error),
            Err(error) if task == Task::CopyAgain && Failure::of(&error).has_code(&LOGIN) => {
                return Err(
                    error.context("give the passwords in HOLDFAST_FROM_PASSWORD and HOLDFAST_PASSWORD")
                );
            }
            Err(error) => {
                service.looks = [Instant::now() + TICK; 2];
                format!("waiting: {error:#}")
            }
        };
        if line != said {
            print_line(&line);
            said = line;
        }
        if task == Task::CopyAgain && !service.copies_again {
            let status = service.pair.sides[1].command("status");
            print_line(format!(
                "holdfast standby follow makes the copy, so that service must be running. To see the \
                 progress: {status}"
            ));
            return Ok(());
        }
        sleep(TICK);
    }
}

impl Service {
    /// Runs one iteration of the service, and returns a line that describes the current state.
    fn tick(&mut self) -> Result<String> {
        self.look();
        let [from, to] = &self.pair.sides;
        let names = [from.name.clone(), to.name.clone()];
        if from.cluster.is_some() && from.cluster == to.cluster {
            bail!(Refused(format!(
                "{} and {} are the same cluster. Nothing was changed",
                names[0], names[1]
            )));
        }
        let settled = self.settle();
        self.note_end_of_pause();
        let follows = |side| self.pair.in_phase(side, Phase::Following).count();
        let side = usize::from(follows(1) > 0 || follows(0) == 0);
        let is_standby = follows(side) == self.pair.sides[side].masters.len() && follows(side) > 0;
        if self.copies_again && self.pair.winner().is_some_and(|(side, _)| side == 1) {
            bail!(Refused(format!(
                "{} takes the writes now: swap --from and --to. Nothing was changed",
                names[1]
            )));
        }
        if self.copies_again && side == 0 {
            bail!(Refused(format!(
                "{} is the standby now: swap --from and --to. Nothing was changed",
                names[0]
            )));
        }
        if !is_standby || self.copies_again {
            // Keep the session if none of the standby's masters has answered. They may only be slow, and the
            // session itself notices a real failure.
            self.session.take_if(|(side, _)| !self.pair.sides[*side].masters.is_empty());
            settled?;
            return self.without_standby(&names);
        }
        self.has_seen_standby = true;
        self.session.take_if(|(running, _)| *running != side);
        let line = self.run_session(side, &names);
        let settled = settled.and(self.report_switch(side));
        settled.and(line)
    }

    fn note_end_of_pause(&mut self) {
        let takes_writes = |side: &Side| side.masters.iter().all(|it| it.standing().takes_writes());
        if self.pair.sides.iter().any(|side| side.check_whole().is_ok() && takes_writes(side)) {
            self.pause.end();
        }
    }

    fn look(&mut self) {
        let now = Instant::now();
        let standby = self.session.as_ref().map(|(side, _)| *side);
        in_parallel(self.pair.sides.iter_mut().zip(&mut self.looks).enumerate(), |(index, (side, due))| {
            if *due <= now {
                side.look();
                *due = now + if standby == Some(1 - index) { LOOK_AT_SOURCE } else { LOOK_AT_STANDBY };
            }
        });
        for side in 0..2 {
            // `cluster recover` gives a cluster a new id. So use the masters' stored roles to decide whether
            // a cluster with an unknown id is one of the two paired clusters.
            let (own, other) = self.pair.split(side);
            let is_paired = |it: &mut State| {
                Some(it.role.peer) == other.cluster
                    || other.all().any(|other| other.has_peer(it.cluster, &it.ancestors))
            };
            if let Some(state) = own.stranger.take_if(is_paired) {
                own.cluster = Some(state.cluster);
                own.look();
                self.session = None;
            }
        }
        for side in (0..2).filter(|_| !self.copies_again) {
            let (own, other) = self.pair.split(side);
            let knows = other.masters.iter().map(|it| &it.state).find(|it| it.role.peer_name == own.name);
            if let Some(state) = knows.filter(|_| own.cluster.is_none()) {
                own.remember(state.role.peer, &state.progress.addresses);
            }
        }
    }

    /// Finishes the steps that an interrupted switch or a promotion has left undone.
    fn settle(&mut self) -> Result<()> {
        let mut done = Vec::new();
        for side in 0..2 {
            let is_own = self.session.as_ref().is_some_and(|(running, _)| *running == side);
            let first = self.pair.sides[side].first().filter(|it| self.pair.is_paired(side, it));
            // Leave a switch alone if another service is carrying it out.
            let idle = first.filter(|it| is_own || !it.state.is_attached);
            if let Some(standing) = idle.and_then(|first| rules::aborted(first.standing())) {
                done.push(self.pair.sides[side].change_first(|role| role.standing = standing));
            }
        }
        let first = self.pair.winner().map_or(0, |(side, _)| side);
        for side in [first, 1 - first] {
            done.extend([self.pair.settle(side), self.pair.block_stray(side)]);
            self.pair.keep_unsent(side);
        }
        done.push(self.pair.note_superseded(first));
        done.into_iter().collect()
    }

    fn without_standby(&mut self, names: &[String; 2]) -> Result<String> {
        let winner = self.pair.winner().filter(|(side, _)| *side == 1 || self.has_seen_standby);
        let Some((side, won)) = winner else {
            self.pair.make_standby(self.copies_again)?;
            self.copies_again = false;
            self.session = None;
            return Ok(format!("{} is a standby of {} now, and takes no writes", names[1], names[0]));
        };
        let from = &names[1 - side];
        let to = &names[side];
        let is_switched = won.standing.switch == won.standing.term;
        let how = if is_switched { "has taken over" } else { "was promoted" };
        let old = &self.pair.sides[1 - side];
        if let Err(error) = old.check_whole() {
            ensure!(!is_switched, error);
            bail!(
                "{to} {how}. Until all masters of {from} have been reached and reject writes, keep clients away from that cluster ({error:#})"
            );
        }
        let again = old.command_from("copy-again", to, Some(&self.pair.sides[side].login));
        if let Some(stray) = old.stray().filter(|it| it.standing().phase == Phase::Superseded) {
            bail!(
                "{} is superseded, and may have data that {to} lacks. To replace its data and let it \
                 follow again: {again}",
                stray.address
            );
        }
        ensure!(self.pair.in_phase(1 - side, Phase::Superseded).count() == old.masters.len(), "{to} {how}");
        Ok(format!("{to} {how}, and {from} is superseded. To make it the standby: {again}"))
    }

    fn run_session(&mut self, side: usize, names: &[String; 2]) -> Result<String> {
        let standby = &names[side];
        let source = &names[1 - side];
        self.lasting.take_if(|(.., at)| at.elapsed() >= LASTING_SHOWN);
        let lasting = self.lasting.as_ref().map(|(_, text, _)| text.clone());
        let (_, session) = match &mut self.session {
            Some(running) => running,
            none => {
                let own = &self.pair.sides[side];
                own.check_whole()?;
                if own.masters[0].state.is_attached {
                    let is_own = self.tended.is_some_and(|at| at.elapsed() < LASTING_SHOWN);
                    ensure!(!is_own, "connecting to {standby} again");
                    self.looks[1 - side] = Instant::now() + LOOK_AT_SOURCE;
                    return Ok(format!(
                        "another service copies {source} to {standby}; this service takes over if the other stops"
                    ));
                }
                // Poll the source again now, because a switch may have stopped its writes since the last
                // poll.
                self.looks[1 - side] = Instant::now();
                let trouble = lasting.clone().unwrap_or_default();
                let is_full = self.lasting.as_ref().is_some_and(|(failure, ..)| failure.has_code(&["OOM"]));
                let makes_room = is_full && self.pair.has_memory_for_all(side);
                none.insert((side, Session::attach(own, trouble, makes_room)?))
            }
        };
        self.tended = Some(Instant::now());
        let trouble = lasting.or_else(|| self.pair.unfit(side));
        let (own, other) = self.pair.split(side);
        let is_foreign = |it: &&Master| it.standing().phase != Phase::Open;
        if let Some(master) = other.masters.iter().find(is_foreign) {
            self.session = None;
            bail!(
                "{} is itself a standby of {}, or superseded by it, so it cannot be a source",
                master.address,
                master.state.role.peer_name
            );
        }
        let copied = if other.masters.is_empty() {
            Ok(())
        } else {
            session.if_users_changed(own, |own| {
                let warning = setup::copy(other, own)?;
                warning.iter().filter(|_| warning != self.warning).for_each(print_line);
                self.warning = warning;
                Ok(())
            })
        };
        let trouble = trouble.or(copied.err().map(|error| format!("{error:#}")));
        let trouble = match session.tend(own, other, trouble) {
            Ok(trouble) => trouble,
            Err(error) => {
                let failure = Failure::of(&error).clone();
                let mut text = format!("{error:#}");
                text += if failure.has_code(&["DIFFERS"]) {
                    ". To start over: holdfast standby copy-again"
                } else {
                    ""
                };
                if failure.has_code(&LASTING) {
                    self.lasting = Some((failure.clone(), text.clone(), Instant::now()));
                    sleep(ATTEMPT_PAUSE);
                }
                self.session = None;
                return Err(failure.saying(text));
            }
        };
        let is_copied = session.progress().iter().all(|it| it.moment_ms().is_some());
        self.answer_request(side, trouble.as_deref())?;
        match trouble {
            Some(trouble) => bail!(trouble),
            None if is_copied => Ok(format!("{standby} follows {source}")),
            None => Ok(format!("copying {source} to {standby}")),
        }
    }

    /// Once the old source follows the new one, reports the result to the operator who requested the switch.
    fn report_switch(&mut self, side: usize) -> Result<()> {
        let (standby, source) = self.pair.split(side);
        let Some(State { role, now_ms, .. }) = source.first().map(|it| &it.state) else { return Ok(()) };
        let Standing { term, switch, .. } = role.standing;
        let is_followed = self.session.is_some() || standby.first().is_some_and(|it| it.state.is_attached);
        // If this service has no summary of the switch, it reports the switch only after a delay. Another
        // service may have made the switch, and that service can report more details.
        let late = (*now_ms > term + REPORT_MS).then(|| {
            format!(
                "The switch was completed late, after up to {:.2} s without writes",
                (now_ms - term) as f64 / 1000.0
            )
        });
        if is_followed
            && term > 0
            && switch == term
            && role.answer.is_empty()
            && let Some(summary) = self.summary.clone().or(late)
        {
            source.change_first(|role| role.answer = summary)?;
            self.summary = None;
        }
        Ok(())
    }

    /// Works on the operator's request for a switch, if there is one.
    fn answer_request(&mut self, side: usize, trouble: Option<&str>) -> Result<()> {
        let Some(first) = self.pair.sides[side].first() else { return Ok(()) };
        let (Some(asked), Some((_, session))) = (first.state.role.asked, &self.session) else {
            return Ok(());
        };
        let is_late = first.state.now_ms > asked.until_ms;
        let max_pause = Duration::from_millis(asked.pause_ms);
        if self.attempts.is_none_or(|(known, ..)| known != asked) {
            (self.attempts, self.pause) = Default::default();
        }
        let (_, failed, due) = self.attempts.get_or_insert((asked, 0, Instant::now()));
        if *due > Instant::now() {
            return Ok(());
        }
        self.pair.sides[1 - side].look();
        // Judge the source's newest state, because it may have begun to use another database.
        let ready = match trouble.map(str::to_owned).or_else(|| self.pair.unfit(side)) {
            Some(trouble) => Err(anyhow::anyhow!("{trouble}")),
            None => switch::check_ready(&self.pair, side, session, max_pause),
        };
        let error = match ready {
            Err(_) if !is_late => return Ok(()),
            Err(error) => error,
            // The operator's command has timed out, so a switch now would come as a surprise.
            Ok(()) if is_late => anyhow::anyhow!("the standby was not ready in time for the switch"),
            Ok(()) => match switch::attempt(&mut self.pair, side, session, max_pause, &mut self.pause) {
                Ok(()) => {
                    let summary =
                        format!("{}; both have the same number of keys", self.pause.text(max_pause));
                    print_line(format!("switched to {}: {summary}", self.pair.sides[side].name));
                    self.summary = Some(summary);
                    self.session = None;
                    self.looks = [Instant::now(); 2];
                    return self.pair.settle(1 - side);
                }
                Err(error) => error,
            },
        };
        *failed += 1;
        *due = Instant::now() + ATTEMPT_PAUSE;
        let is_last = is_late || *failed >= ATTEMPTS;
        print_line(format!("not switched: {error:#}"));
        // Apply the rules immediately, because the source may be frozen and reject writes.
        self.settle()?;
        // Poll the source, because if it has not answered, it may have stopped accepting writes without this
        // service knowing.
        self.pair.sides[1 - side].look();
        self.note_end_of_pause();
        if is_last && self.pair.in_phase(side, Phase::Following).next().is_some() {
            let answer = format!("{error:#}. {}", self.pause.text(max_pause));
            self.pair.sides[side].change_first(|role| (role.asked, role.answer) = (None, answer))?;
        }
        Err(error)
    }
}
