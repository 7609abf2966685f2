//! `holdfast import --follow`: copies the source's data, replicates its later changes, and compares source
//! and target. When the operator asks for it, switches the writes to the target.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::compare::Comparison;
use super::control::{self, ASKED, REFUSED, TAKEN};
use super::live::Live;
use super::replay::Tally;
use super::sentinels::Sentinels;
use super::slot_moves::moves_slots;
use super::switch::{FINISHED, Outcome, Switch, SwitchOptions, leave_source, run_hook};
use super::target::{StartOver, State, Target};
use super::users::copy_users;
use super::write_block::{self, WriteBlock};
use crate::client::libraries::libraries;
use crate::client::servers::{Layout, Servers, keyspace};
use crate::print::{counted, grouped, human_bytes, print_line};

/// Time between two polls of the streams and of the operator's requests.
const TICK: Duration = Duration::from_millis(100);
/// Time between two lines about the progress, when they go to a file.
const LINE_PERIOD: Duration = Duration::from_secs(5);
/// How often the target's search indexes are updated to match the source's.
const INDEX_PERIOD: Duration = Duration::from_secs(5);
/// If the source sends nothing for longer than this, the progress line shows it. Even an idle master sends
/// PING every 10 s.
const SILENCE: Duration = Duration::from_secs(11);
/// Number of times that `--follow --switch` attempts the switch.
const ATTEMPTS: u32 = 3;
/// Maximum number of consecutive restarts of the copy. A copy that has run for `STEADY` resets the count.
const COPIES_MAX: u32 = 7;
const STEADY: Duration = Duration::from_secs(3600);

/// The terminal output: a progress line that is overwritten, below the lines that stay.
struct Screen {
    is_terminal: bool,
    shown: Instant,
    /// The number of changes when the progress line was last shown.
    changes: u64,
}

impl Screen {
    fn overwrite(&self, line: &str) {
        if self.is_terminal {
            // Write errors are ignored, as in `print_line`. Line wrapping is turned off, because a wrapped
            // line could not be overwritten.
            let _ = write!(std::io::stdout(), "\r\x1b[K\x1b[?7l{line}\x1b[?7h")
                .and_then(|()| std::io::stdout().flush());
        }
    }

    fn say(&self, line: impl std::fmt::Display) {
        self.overwrite("");
        print_line(line);
    }

    fn is_due(&self) -> bool {
        self.shown.elapsed() >= if self.is_terminal { Duration::from_millis(500) } else { LINE_PERIOD }
    }
}

/// The operator's options for `--follow`.
pub(super) struct Follow {
    pub source: Arc<Servers>,
    pub target: Arc<Target>,
    pub tally: Arc<Tally>,
    pub spool: PathBuf,
    pub options: SwitchOptions,
    pub with_users: bool,
    /// Switch as soon as the import is ready.
    pub switches: bool,
}

impl Follow {
    /// Runs until the switch.
    pub fn run(&self) -> Result<()> {
        if self.finish_switch()? {
            return Ok(());
        }
        let layout = self.source.layout().context(
            "cannot query the source (give the user in the URL and the password in HOLDFAST_FROM_PASSWORD; use rediss:// for TLS)",
        )?;
        let (about, is_old) = self.describe(&layout)?;
        self.indexes(&layout)?;
        let mut states = self.target.begin(&self.source.name)?;
        let masters = counted(states.len() as u64, "master");
        print_line(format!(
            "{about}; target: {masters}, {}",
            if states.iter().all(State::is_new) { "empty" } else { "imported in part" }
        ));
        if let Some((name, _)) = self.source.sentinels() {
            print_line(format!(
                "at the switch the Sentinels forget {name}, which means that they stop monitoring it: to \
                 be able to roll back, keep a copy of their configuration files"
            ));
        }
        // Report problems with the write block now, rather than at the switch.
        match WriteBlock::plan(&self.source, &layout) {
            Ok(block) => block.warnings.iter().for_each(|warning| print_line(format!("warning: {warning}"))),
            Err(_) if !states[0].at(write_block::STREAM).is_empty() => {}
            Err(error) => print_line(format!("warning: the switch would be refused: {error:#}")),
        }
        let mut screen =
            Screen { is_terminal: std::io::stdout().is_terminal(), shown: Instant::now(), changes: 0 };
        let typed = typed_switches();
        let mut follow = || {
            self.undo_leftovers(&states[0])?;
            self.copy_users(&layout, &screen)?;
            let mut failures = 0;
            loop {
                let began = Instant::now();
                let error = match self.copy(&states, is_old, &typed, &mut screen) {
                    Err(error) if error.is::<StartOver>() => error,
                    ended => return ended,
                };
                // Limit the number of restarts, because the source has to make a snapshot for each new copy.
                failures = if began.elapsed() > STEADY { 1 } else { failures + 1 };
                ensure!(
                    failures <= COPIES_MAX,
                    "stopping the import, because the copy has begun {failures} times and would have to begin again: {error:#}"
                );
                self.check_source_has_data(&screen)?;
                screen.say(format!("the copy begins again: {error:#}"));
                states = self.target.change_all(&["RESTART", &self.target.run])?;
                self.tally.keys.store(0, Relaxed);
                self.tally.left_out.lock().clear();
                std::thread::sleep(TICK * (1 << (failures + 1)));
            }
        };
        let ended = follow();
        screen.overwrite("");
        ended.map_err(|error| self.with_advice(error))
    }

    /// Refuses to empty the target for a source that has come back without most of its keys.
    fn check_source_has_data(&self, screen: &Screen) -> Result<()> {
        let there = self.source.key_count(&self.settled_layout(screen))?;
        let here = self.target.key_count()?;
        ensure!(
            here <= 2 * there,
            "the copy would begin again from the start, but the source has only {} keys and the target \
             {}: the source may have lost its data. To keep the target's data, run: holdfast standby \
             promote --to {}",
            grouped(there),
            grouped(here),
            self.target.servers.name
        );
        Ok(())
    }

    /// Adds advice to the error if the target will still reject writes after this process has ended.
    fn with_advice(&self, error: anyhow::Error) -> anyhow::Error {
        let target = &self.target;
        let is_own = |state: State| state.is_closed() && state.get("run") == target.run;
        let is_in_trouble = target.trouble.lock().is_some();
        if !is_in_trouble && !target.masters()[0].change(&["STATE"]).is_ok_and(is_own) {
            return error;
        }
        let cancel = format!("holdfast import --cancel --to {}", target.servers.name);
        anyhow::anyhow!(
            "{error:#}\nThe target only serves reads. To continue the import, run the same command again. To empty the target and open it for writes, run {cancel}"
        )
    }

    /// Returns a line that describes the source, and whether the source is older than Redis 7.
    fn describe(&self, layout: &Layout) -> Result<(String, bool)> {
        let is_alone = |layout: &Layout| !layout.is_cluster;
        ensure!(
            !self.options.keeps_source
                || is_alone(layout) && is_alone(&self.target.layout) && !self.source.has_sentinels(),
            "--keep-source requires a source that is one server without Sentinels, and a target that is a lone node or a replica set"
        );
        let mut databases = BTreeSet::new();
        for address in &layout.masters {
            databases.extend(
                keyspace(&mut self.source.connect(address)?)?
                    .into_keys()
                    .map(|number| (number, format!(" {number}"))),
            );
        }
        if let Some((highest, _)) = databases.last() {
            let mut master = self.target.servers.connect(&self.target.layout.masters[0])?;
            master.call::<()>(&["SELECT", &highest.to_string()]).with_context(|| {
                format!("the source uses database {highest}. Raise `cluster-databases` at the target's nodes, or `databases` in a replica set and at a lone node")
            })?;
        }
        let mut first = self.source.connect(&layout.masters[0])?;
        let info = first.fields(&["INFO", "server"])?;
        ensure!(
            !info.contains_key("holdfast_version"),
            "{} is a holdfast node. --follow is for Redis and Valkey: use holdfast standby follow, and \
             then holdfast standby switch",
            first.address
        );
        let of_redis =
            info.get("redis_version").with_context(|| format!("{} reports no version", first.address))?;
        let numbers: Vec<u32> = of_redis.split('.').filter_map(|number| number.parse().ok()).collect();
        ensure!(
            numbers >= vec![6, 2],
            "the switch needs Redis 6.2 or later, and {} is {of_redis}: import from its dump.rdb",
            first.address
        );
        let mut parts = vec![
            info.get("valkey_version")
                .map_or(format!("Redis {of_redis}"), |version| format!("Valkey {version}")),
        ];
        parts.extend(layout.is_cluster.then(|| counted(layout.masters.len() as u64, "master")));
        parts.push(if databases.is_empty() {
            "no keys".to_owned()
        } else {
            databases.into_iter().fold("databases".to_owned(), |all, (_, one)| all + &one)
        });
        parts.push(match libraries(&mut first)?.len() {
            1 => "1 library".to_owned(),
            count => format!("{count} libraries"),
        });
        if let Ok(users) = first.call::<Vec<String>>(&["ACL", "USERS"]) {
            let hint = if users.len() > 1 && !self.with_users { " (--with-users copies them)" } else { "" };
            parts.push(counted(users.len() as u64, "user") + hint);
        }
        Ok((format!("{}: {}", self.source.name, parts.join(", ")), numbers < vec![7]))
    }

    /// The commands that make the source's search indexes.
    fn indexes(&self, layout: &Layout) -> Result<BTreeSet<Vec<String>>> {
        let mut all = BTreeSet::new();
        for master in &layout.masters {
            all.extend(self.tally.indexes(&mut self.source.connect(master)?)?);
        }
        let is_sharded = || {
            let mut master = self.target.servers.connect(&self.target.layout.masters[0])?;
            anyhow::Ok(master.is_in_cluster_mode()? && master.replica_set()?.is_none())
        };
        ensure!(
            all.is_empty() || !is_sharded()?,
            "the source has search indexes, and a sharded cluster does not support search (--without 'FT.*' leaves them out)"
        );
        Ok(all)
    }

    /// Builds the source's search indexes at the target. That takes time, during which the source's indexes
    /// may change.
    fn prepare_indexes(&self, layout: &Layout, made: &mut BTreeSet<Vec<String>>) -> Result<()> {
        let wanted = self.indexes(layout)?;
        super::indexes::prepare(&self.target, &wanted, made)?;
        ensure!(
            wanted == self.indexes(layout)?,
            "the source's search indexes have changed while the import was copying them"
        );
        Ok(())
    }

    fn copy_users(&self, layout: &Layout, screen: &Screen) -> Result<()> {
        if self.with_users {
            screen.say(copy_users(&mut self.source.connect(&layout.masters[0])?, &self.target.servers)?);
        }
        Ok(())
    }

    /// Returns whether an earlier run has already switched from this source to the target, and the target has
    /// not been emptied since (for example to rehearse the import again). If so, also finishes any steps that
    /// the earlier run left undone.
    fn finish_switch(&self) -> Result<bool> {
        let target = &self.target;
        let mut first = self.target.masters().remove(0);
        let state = first.change(&["STATE"])?;
        let keys =
            target.layout.masters.iter().map(|address| keyspace(&mut target.servers.connect(address)?));
        let is_empty = || {
            Ok::<_, anyhow::Error>(
                keys.collect::<Result<Vec<_>>>()?.iter().all(|databases| databases.is_empty()),
            )
        };
        if state.get("phase") != "switched" || state.get("source") != self.source.name || is_empty()? {
            return Ok(false);
        }
        print_line(format!("switched already: {}", state.get("summary")));
        if state.at(FINISHED).is_empty() {
            print_line(
                "running the --on-switch command and the final steps at the source now, because the \
                 earlier run that made the switch did not finish them",
            );
            run_hook(&self.options, &self.source, target)?;
            let note = state.at(write_block::STREAM);
            let masters = if self.options.keeps_source {
                vec![self.source.first()?]
            } else if self.source.has_sentinels() {
                // Take the master's address from the record that the write block stored at the target,
                // because the Sentinels may already have forgotten the master.
                write_block::servers_in(note).take(1).map(|(address, _)| address.to_owned()).collect()
            } else {
                self.source.layout()?.masters
            };
            let mut masters =
                masters.iter().map(|address| self.source.connect(address)).collect::<Result<Vec<_>>>()?;
            let sentinels = Sentinels::find(&self.source);
            print_line(leave_source(&self.options, &self.source, target, &mut masters, sentinels, note)?);
            first.note(state.get("run"), FINISHED, "", FINISHED)?;
        }
        Ok(true)
    }

    /// Undoes an earlier run's preparations for a switch, if that run ended before it committed the switch.
    fn undo_leftovers(&self, state: &State) -> Result<()> {
        let mut first = self.target.masters().remove(0);
        if !state.at(write_block::STREAM).is_empty() {
            match write_block::lift(&self.source, state.at(write_block::STREAM)) {
                Ok(()) => print_line(
                    "the last run was interrupted during the switch: the source takes writes again",
                ),
                Err(error) => print_line(format!(
                    "warning: the last run was interrupted during the switch, and {error:#}"
                )),
            }
        }
        for stream in
            [write_block::STREAM, control::STREAM].into_iter().filter(|stream| !state.at(stream).is_empty())
        {
            first.note(&self.target.run, stream, state.at(stream), "")?;
        }
        Ok(())
    }

    /// Waits until the source's masters and slots are stable, and returns them.
    fn settled_layout(&self, screen: &Screen) -> Layout {
        let mut said = String::new();
        loop {
            let settled = self.source.layout().and_then(|layout| {
                for address in &layout.masters {
                    let mut master = self.source.connect(address)?;
                    ensure!(
                        !layout.is_cluster || !moves_slots(&mut master)?,
                        "slots are moving at {address}"
                    );
                }
                Ok(layout)
            });
            match settled.map_err(|error| format!("waiting for the source: {error:#}")) {
                Ok(layout) => return layout,
                Err(line) if line == said => {}
                Err(line) => {
                    screen.say(&line);
                    said = line;
                }
            }
            std::thread::sleep(5 * TICK);
        }
    }

    /// Runs one attempt of the import: copies the data, and follows the source's changes until the switch.
    fn copy(
        &self,
        states: &[State],
        is_old: bool,
        typed: &mpsc::Receiver<()>,
        screen: &mut Screen,
    ) -> Result<()> {
        let source = &*self.source;
        let target = &self.target;
        let run = &self.target.run;
        let mut live =
            Live::start(source, self.settled_layout(screen), target, states, &self.tally, &self.spool)?;
        let mut comparison = Comparison::new(self.source.clone(), target.clone(), is_old);
        let mut first = target.masters().remove(0);
        let mut has_been_ready = false;
        let mut attempts = 0;
        let mut said = None;
        let mut indexes = BTreeSet::new();
        // When the target's search indexes were last updated to match the source's, and the error if that has
        // failed.
        let mut prepared: Option<(Instant, Option<String>)> = None;
        loop {
            live.tend(source)?;
            let statuses = live.statuses();
            let is_copied = statuses.iter().all(|status| status.applied.is_some());
            let mut trouble =
                statuses.iter().find_map(|status| status.trouble.clone()).or(target.trouble.lock().clone());
            let tick_end = Instant::now() + TICK;
            let is_close = live.lag < self.options.max_pause.min(Duration::from_secs(2)) / 2;
            while is_copied && is_close && trouble.is_none() && Instant::now() < tick_end {
                match comparison.step(&live.layout) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => trouble = Some(format!("the comparison has failed: {error:#}")),
                }
            }
            // Keep the target's search indexes up to date before the switch. They are needed if the operator
            // tests the target, and if the target has to take over because the source is lost.
            let is_due = |(at, why): &(Instant, Option<_>)| {
                at.elapsed() > if why.is_some() { 5 * TICK } else { INDEX_PERIOD }
            };
            if is_copied && trouble.is_none() && !self.switches && prepared.as_ref().is_none_or(is_due) {
                let why = self.prepare_indexes(&live.layout, &mut indexes).err().map(|it| format!("{it:#}"));
                prepared = Some((Instant::now(), why));
            }
            trouble = trouble.or_else(|| prepared.as_ref()?.1.clone());
            std::thread::sleep(tick_end.saturating_duration_since(Instant::now()));
            let not_ready = if trouble.is_some() {
                trouble.clone()
            } else if !is_copied {
                Some("the copy is not complete".to_owned())
            } else if !comparison.is_through() {
                Some(format!("only {} % of the keys are compared", comparison.percent()))
            } else if !is_close {
                Some(format!("the target is {:.2} s behind", live.lag.as_secs_f64()))
            } else {
                None
            };
            let is_first_ready = not_ready.is_none() && !std::mem::replace(&mut has_been_ready, true);
            if screen.is_due() || is_first_ready {
                self.show_progress(screen, &live, &comparison, trouble.as_deref());
            }
            if let Some(line) = self.tally.left_out_line().filter(|_| is_copied && said.is_none()) {
                screen.say(said.insert(line));
            }
            if is_first_ready && !self.switches {
                let press = if std::io::stdin().is_terminal() { "press s and Enter, or " } else { "" };
                screen
                    .say(format!("ready: {press}run  holdfast import --switch --to {}", target.servers.name));
            }
            let state = first.change(&["STATE"])?;
            ensure!(state.get("phase") != "cancelled", "the import was cancelled");
            ensure!(state.is_closed(), "the target was opened for writes with holdfast standby promote");
            ensure!(state.get("run") == run, "another holdfast import has taken over this target");
            let is_asked =
                state.at(control::STREAM) == ASKED && first.note(run, control::STREAM, ASKED, TAKEN)?;
            let is_own_attempt = self.switches && not_ready.is_none();
            if !(is_asked || is_own_attempt || typed.try_recv().is_ok()) {
                continue;
            }
            let prepare =
                || self.prepare_indexes(&live.layout, &mut indexes).err().map(|it| format!("{it:#}"));
            let outcome = match not_ready.or_else(prepare) {
                Some(why) => Outcome::Undone(why),
                None => {
                    self.copy_users(&live.layout, screen)?;
                    Switch { source, target, live: &live, options: &self.options }.attempt(&mut comparison)?
                }
            };
            match outcome {
                Outcome::Switched(mut lines, afterwards) => {
                    let made =
                        format!("{} of search indexes created", counted(indexes.len() as u64, "definition"));
                    lines.extend((!indexes.is_empty()).then(|| super::indexes::with_advice(&made)));
                    lines.into_iter().chain(self.tally.left_out_line()).for_each(|line| screen.say(line));
                    if let (Err(error), true) = (&afterwards, is_asked) {
                        first.note(run, control::STREAM, TAKEN, &format!("{REFUSED}{error:#}"))?;
                    }
                    return afterwards;
                }
                Outcome::Undone(why) => {
                    screen.say(format!(
                        "not switched: {why}. The source takes writes, and the import continues"
                    ));
                    if is_asked {
                        first.note(run, control::STREAM, TAKEN, &format!("{REFUSED}{why}"))?;
                    }
                    attempts += u32::from(is_own_attempt);
                    ensure!(attempts < ATTEMPTS, "the switch has failed {ATTEMPTS} times");
                    std::thread::sleep(if is_own_attempt { 10 * TICK } else { Duration::ZERO });
                }
            }
        }
    }

    fn show_progress(
        &self,
        screen: &mut Screen,
        live: &Live,
        comparison: &Comparison,
        trouble: Option<&str>,
    ) {
        let statuses = live.statuses();
        let changes = self.tally.changes.load(Relaxed);
        let rate = ((changes - std::mem::replace(&mut screen.changes, changes)) as f64
            / screen.shown.elapsed().as_secs_f64()) as u64;
        let behind: Option<u64> =
            statuses.iter().map(|status| Some(status.received.saturating_sub(status.applied?))).sum();
        let mut line = match self.tally.keys.load(Relaxed) {
            0 if behind.is_some() => "copied all keys".to_owned(),
            keys => format!("copied {} keys", grouped(keys)),
        };
        if let Some(bytes) = behind {
            let lag = live.lag.as_secs_f64();
            let differing = comparison.differing().count() as u64;
            line +=
                &format!("    live {} changes/s    behind {lag:.2} s, {}", grouped(rate), human_bytes(bytes));
            line += &format!("    compared {} %, {} differ", comparison.percent(), grouped(differing));
            line.extend(
                comparison.differing().next().map(|key| format!(", such as \"{}\"", key.escape_ascii())),
            );
        }
        if let Some(silence) = live.silence().filter(|silence| *silence > SILENCE) {
            line += &format!("    nothing heard for {} s", silence.as_secs());
        }
        if let Some(trouble) = trouble {
            line = format!("waiting: {trouble}    {line}");
        }
        if screen.is_terminal {
            screen.overwrite(&line)
        } else {
            print_line(line)
        }
        screen.shown = Instant::now();
    }
}

/// Returns a channel that receives a message whenever the operator types `s`.
fn typed_switches() -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel();
    if std::io::stdin().is_terminal() {
        let lines = || std::io::stdin().lines().map_while(Result::ok);
        std::thread::spawn(move || {
            lines().filter(|line| line.trim() == "s").try_for_each(|_| sender.send(()))
        });
    }
    receiver
}
