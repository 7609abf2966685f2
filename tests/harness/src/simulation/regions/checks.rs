//! The writers, and what must hold for their data. Each region has a client that always tries to write to
//! that region. A write pushes a new number to one of a few lists. The clients delete nothing.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use holdfast_ids::SlotId;
use holdfast_storage::platform::clock::wall_clock_ms;
use holdfast_storage::platform::files;
use holdfast_storage::rdb::file::{FileReader, Item};
use holdfast_storage::types::ValueRef;

use super::pair::{Pair, Writes, nodes_of};
use crate::client::Reply;
use crate::simulation::caller::{Caller, Sent};
use crate::simulation::findings::Finding;

/// No node's wall clock is off by more than this.
pub const CLOCK_ERROR_MS: u64 = 300;
/// An OK may be this far behind.
const BEHIND_MS_MAX: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_millis(500);

/// The first list is in slot 0, with the notes of the standby.
static LISTS: LazyLock<Vec<Arc<str>>> = LazyLock::new(|| {
    let names = || (0..).map(|number| format!("l{number}"));
    let first = names().find(|name| SlotId::from_key(name.as_bytes()) == SlotId::default());
    first.into_iter().chain(names().take(11)).map(Arc::from).collect()
});

/// Pushes a new element. Returns whether that was acknowledged.
async fn write(caller: &mut Caller, writes: &Writes, list: usize) -> bool {
    let element = writes.borrow().len();
    writes.borrow_mut().push(None);
    let sent = caller.send(&LISTS[list], &["RPUSH", &LISTS[list], &element.to_string()]).await;
    writes.borrow_mut()[element] = matches!(sent, Sent::Reply(Reply::Integer(_))).then(wall_clock_ms);
    writes.borrow()[element].is_some()
}

fn number(text: &[u8]) -> usize {
    String::from_utf8_lossy(text).parse().expect("the lists have numbers")
}

impl Pair<'_> {
    fn caller(&mut self, region: usize) -> Caller {
        Caller::new(self.addresses(region), TIMEOUT, self.sim.rng.fork())
    }

    pub fn start_writer(&mut self, region: usize) {
        let (mut caller, writes) = (self.caller(region), self.writes.clone());
        self.sim.start_client(region, async move {
            loop {
                let list = caller.rng.usize(..LISTS.len());
                let pause_ms = if write(&mut caller, &writes, list).await { 25 } else { 100 };
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
        });
    }

    /// The lists at a region; `None` for those that cannot be read now.
    fn read(&mut self, region: usize) -> Vec<Option<Vec<usize>>> {
        let mut caller = self.caller(region);
        let lists = self.sim.run_as_operator(TIMEOUT * 100, async move {
            let mut lists = Vec::new();
            for list in LISTS.iter() {
                lists.push(match caller.send(list, &["LRANGE", list, "0", "-1"]).await {
                    Sent::Reply(Reply::Array(all)) => {
                        Some(Vec::from_iter(all.iter().map(|it| number(it.text().as_bytes()))))
                    }
                    _ => None,
                });
            }
            lists
        });
        let lists = lists.unwrap_or_default();
        self.held[region].extend(lists.iter().flatten().flatten());
        lists
    }

    /// All elements of a region that is whole.
    fn elements(&mut self, region: usize) -> Result<BTreeSet<usize>, String> {
        for _ in 0..20 {
            if let Some(lists) = self.read(region).into_iter().collect::<Option<Vec<_>>>() {
                return Ok(lists.into_iter().flatten().collect());
            }
            self.sim.run_for(TIMEOUT);
        }
        Err(format!("{}: region {region} cannot be read", Finding::NotWhole))
    }

    /// Notes that a region is about to lose data.
    pub fn begin_loss(&mut self, region: usize) {
        (self.repaired_ms[region], self.is_unguarded) = (u64::MAX, true);
    }

    /// Notes that the region is whole again. The checks no longer expect it to have the writes that it lost.
    pub fn end_loss(&mut self, region: usize) -> Result<(), String> {
        self.held[region] = self.elements(region)?;
        self.repaired_ms[region] = wall_clock_ms();
        Ok(())
    }

    /// Lets this much time pass, and checks the standby's status and the alarm meanwhile.
    pub fn watch(&mut self, millis: std::ops::Range<u64>) -> Result<(), String> {
        let end = self.sim.elapsed() + Duration::from_millis(self.sim.rng.u64(millis));
        while self.sim.elapsed() < end {
            self.sim.run_for_a_moment(300..900);
            self.check_alarm()?;
            if let Some(standby) = self.find_standby() {
                self.check_status(standby)?;
            }
        }
        Ok(())
    }

    /// Returns the status. If it is OK, each list must be a beginning of the source's, with everything that
    /// was acknowledged before the moment named.
    pub fn check_status(&mut self, standby: usize) -> Result<serde_json::Value, String> {
        let (asked_ms, status) = (wall_clock_ms(), self.status(standby));
        let own = self.read(standby);
        let Some(moment_ms) = status["moment_ms"].as_u64().filter(|_| status["is_well"] == true) else {
            return Ok(status);
        };
        let wrong = |what: String| Err(format!("{}: region {standby} {what}: {status}", Finding::FalseOk));
        if moment_ms + BEHIND_MS_MAX + 2 * CLOCK_ERROR_MS < asked_ms {
            return wrong(format!("is too far behind at {asked_ms}"));
        }
        // Otherwise the source may have lost what it had at that moment.
        let before_ms = moment_ms - CLOCK_ERROR_MS;
        if self.repaired_ms[1 - standby] >= before_ms {
            return Ok(status);
        }
        for ((own, source), name) in own.into_iter().zip(self.read(1 - standby)).zip(LISTS.iter()) {
            let Some((own, source)) = own.zip(source) else { continue };
            let Some(later) = source.strip_prefix(&own[..]) else {
                return wrong(format!("has {name} = {own:?}, and its source {source:?}"));
            };
            if let Some(lacking) =
                later.iter().find(|it| self.writes.borrow()[**it].is_some_and(|ms| ms < before_ms))
            {
                return wrong(format!("lacks {lacking} in {name}"));
            }
            self.sim.coverage.add("oks-checked", 1);
        }
        Ok(status)
    }

    fn both_write(&mut self, list: usize) -> bool {
        let (mut callers, writes) = ([self.caller(0), self.caller(1)], self.writes.clone());
        let both = async move {
            write(&mut callers[1], &writes, list).await && write(&mut callers[0], &writes, list).await
        };
        self.sim.run_as_operator(TIMEOUT * 20, both) == Some(true)
    }

    /// If both regions take writes to one list, before and after a look at INFO, that must have the alarm.
    pub fn check_alarm(&mut self) -> Result<(), String> {
        let list = self.sim.rng.usize(..LISTS.len());
        if self.is_unguarded || !self.both_write(list) {
            return Ok(());
        }
        let alarms = [0, 1].map(|region| self.at_masters(region, "standby_unfenced_source")).concat();
        if alarms.iter().all(Option::is_none) && self.both_write(list) {
            return Err(format!("{}: {}", Finding::NoAlarm, LISTS[list]));
        }
        self.sim.coverage.add("alarms-checked", 1);
        Ok(())
    }

    /// Checks that what either region has held is in one of the clusters, or in a quarantine.
    pub fn check_last_copies(&mut self) -> Result<(), String> {
        let held = &self.held[0] | &self.held[1];
        let present = &self.elements(0)? | &self.elements(1)?;
        let mut missing = &held - &present;
        for node in (0..2).flat_map(nodes_of) {
            let directory = self.sim.nodes[node].directory();
            for folder in ["quarantine", "wal/quarantine"].map(|name| directory.join(name)) {
                for name in files::list(&folder).unwrap_or_default() {
                    if !missing.is_empty() {
                        let before = missing.len();
                        missing = &missing - &self.restored(&folder.join(name))?;
                        self.sim.coverage.add("in-quarantines", (before - missing.len()) as u64);
                    }
                }
            }
        }
        // A later round may destroy the quarantines with their machines.
        self.held.iter_mut().for_each(|held| held.retain(|element| present.contains(element)));
        if missing.is_empty() { Ok(()) } else { Err(format!("{}: {missing:?}", Finding::LastCopy)) }
    }

    /// The elements that `restore --quarantine` finds.
    fn restored(&mut self, quarantine: &Path) -> Result<BTreeSet<usize>, String> {
        let file = PathBuf::from(format!("/simulated/operator/{}.rdb", self.sim.elapsed().as_millis()));
        files::create_dir_all(Path::new("/simulated/operator")).map_err(|error| error.to_string())?;
        // It fails for a damaged log after it has written the rest, and for what has no keys.
        self.run(&format!("restore --quarantine {} --rdb {}", quarantine.display(), file.display())).ok();
        let (Ok(bytes), mut found) = (files::read(&file), BTreeSet::new()) else {
            return Ok(BTreeSet::new());
        };
        let mut reader = FileReader::new(&bytes[..]).map_err(|error| error.to_string())?;
        while let Some(item) = reader.next_item().map_err(|error| error.to_string())? {
            if let Item::Key(key) = item
                && let ValueRef::List(list) = key.value.as_ref()
            {
                found.extend(list.iter().map(|element| number(&element)));
            }
        }
        Ok(found)
    }
}
