//! Two nodes of one shard, each on a machine of its own. One writes and sends its log, the other is its
//! replica. They change roles, truncate records that they do not have in common, copy all data when the log
//! does not reach back far enough, and die in the middle of any of this. Each node must always contain
//! exactly what its own log says, and keep what was durable. As long as no disk has a fault, no operation may
//! be refused.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use holdfast_ids::{Lsn, SlotId, SlotSequence};
use holdfast_storage::checkpoint::slot_snapshot_format::{ChunkHeader, Compression, SlotSnapshotBuilder};
use holdfast_storage::log::{FsyncPolicy, Log, LogConfig, LogHealth, ReadError, whole_records};
use holdfast_storage::platform::simulation::disk::{self, Disk, Faults};
use holdfast_storage::platform::simulation::{InstalledWorld, World, install};
use holdfast_storage::store::{NeededByReplicas, RebuildError, Store, StoreConfig};

use crate::model::{Change, compare, make_change};
use crate::one_node::Finding;
use crate::world::SmallWorld;

/// Counts what a pair has done. A simulation that never replicates anything would prove nothing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counts {
    /// The replica appended a part of the master's log.
    pub follows: u32,
    /// How many of these parts ended inside a group of records.
    pub open_groups: u32,
    /// The replica truncated its log.
    pub truncations: u32,
    /// A truncation was refused because slot snapshots contained records of the tail.
    pub truncations_refused: u32,
    /// The replica copied all data.
    pub copies: u32,
    /// The replica became master.
    pub changes_of_role: u32,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, more: Self) {
        self.follows += more.follows;
        self.open_groups += more.open_groups;
        self.truncations += more.truncations;
        self.truncations_refused += more.truncations_refused;
        self.copies += more.copies;
        self.changes_of_role += more.changes_of_role;
    }
}

/// Runs the simulation of a seed. Returns the trace, what the pair did, and what went wrong, if anything.
pub fn simulate_two_nodes(seed: u64) -> (Vec<String>, Counts, Option<Finding>) {
    let world = SmallWorld::from_seed(seed);
    let installed = install(world.clone());
    let mut pair = Pair::new(seed, world.clone(), installed);
    let finding = pair.run().err();
    for member in &pair.members {
        world.note(format_args!("disk of {}: {:08x}", member.root.display(), member.disk.fingerprint()));
    }
    (world.trace(), pair.counts, finding)
}

struct Member {
    store: Option<Arc<Store>>,
    disk: Arc<Disk>,
    root: PathBuf,
    /// The changes that this node's log contains, from its first byte on.
    changes: Vec<Rc<Change>>,
    /// The changes that its log may contain instead, if it died in the middle of a full copy.
    alternative_changes: Option<Vec<Rc<Change>>>,
    durable: Lsn,
    /// Whether this node's log is a prefix of the master's log.
    has_joined: bool,
    /// Whether this node's disk may refuse an operation.
    has_faults: bool,
}

struct Pair {
    // The stores must be dropped before the world.
    members: [Member; 2],
    master: usize,
    /// If the replica has received only part of a group: the LSN at which the rest begins.
    within_group_at: Option<Lsn>,
    counts: Counts,
    world: Rc<SmallWorld>,
    rng: fastrand::Rng,
    _installed: InstalledWorld,
}

/// An operation failed, for this reason. The next start finds the state that it left behind.
struct Failed(String);

impl<E: std::error::Error> From<E> for Failed {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl Pair {
    fn new(seed: u64, world: Rc<SmallWorld>, installed: InstalledWorld) -> Self {
        let member = |name: &str| Member {
            store: None,
            disk: disk::machine_disk(name),
            root: PathBuf::from(format!("/simulated/{name}/node")),
            changes: Vec::new(),
            alternative_changes: None,
            durable: Lsn::ZERO,
            has_joined: false,
            has_faults: false,
        };
        Self {
            members: [member("one"), member("two")],
            master: 0,
            within_group_at: None,
            counts: Counts::default(),
            world,
            rng: fastrand::Rng::with_seed(seed),
            _installed: installed,
        }
    }

    fn run(&mut self) -> Result<(), Finding> {
        self.start(0)?;
        self.start(1)?;
        for _ in 0..self.rng.u32(20..250) {
            self.step()?;
            for index in 0..2 {
                let member = &mut self.members[index];
                let store = member.store.as_ref().expect("it lives");
                if store.is_complete() {
                    member.durable = member.durable.max(store.log().positions().durable_lsn());
                }
                if store.log().is_poisoned() || member.disk.has_stopped(&member.root) {
                    self.die(index)?;
                }
            }
        }
        (0..2).try_for_each(|index| self.die(index))
    }

    fn store(&self, index: usize) -> Arc<Store> {
        self.members[index].store.clone().expect("it lives")
    }

    fn start(&mut self, index: usize) -> Result<(), Finding> {
        let log = LogConfig {
            segment_size: 4096 + self.rng.u64(4 << 10..24 << 10),
            fsync: [FsyncPolicy::Always, FsyncPolicy::EverySecond, FsyncPolicy::No][self.rng.usize(..3)],
            spare_segments: self.rng.usize(..3),
            record_size: self.rng.usize(100..800),
            group_size: self.rng.usize(50..500),
            ..LogConfig::default()
        };
        let config = StoreConfig { log, load_threads: 2, checkpoint_log_size: 0, retain_bytes: 0 };
        let member = &mut self.members[index];
        let name = member.root.display();
        let (store, _) =
            Store::open(&member.root, config).map_err(|error| format!("{name}: does not open: {error}"))?;
        let end = store.log().end().lsn;
        if !store.is_complete() {
            // A full copy was interrupted, so all data are discarded.
            (member.changes, member.alternative_changes, member.durable) = (Vec::new(), None, Lsn::ZERO);
        }
        if end < member.durable {
            return Err(format!("{name}: {} was durable, the log ends at {end}", member.durable));
        }
        let alternative_changes = member.alternative_changes.take();
        member.changes.retain(|change| change.end <= end);
        if let Err(finding) = compare(&store, &member.changes) {
            let Some(mut alternative_changes) = alternative_changes else {
                return Err(format!("{name}: {finding}"));
            };
            alternative_changes.retain(|change| change.end <= end);
            compare(&store, &alternative_changes)
                .map_err(|other| format!("{name}: neither {finding}, nor {other}"))?;
            member.changes = alternative_changes;
        }
        member.durable = end;
        member.has_joined = false;
        member.store = Some(store);
        if index == self.master {
            self.members[1 - index].has_joined = false;
        }
        Ok(())
    }

    /// The process is killed or the power fails. Then the node starts again.
    fn die(&mut self, index: usize) -> Result<(), Finding> {
        let member = &mut self.members[index];
        if self.rng.bool() {
            member.store = None;
        }
        if self.rng.u32(..3) == 0 {
            member.disk.kill(&member.root);
        } else {
            member.disk.cut_power(&mut self.rng);
        }
        member.store = None;
        member.disk.clear_faults(&member.root);
        member.has_faults = false;
        self.start(index)
    }

    /// Reports a failed `outcome` as a finding, unless a disk has faults or a log has failed.
    fn excuse(&self, what: &str, outcome: Result<(), Failed>) -> Result<(), Finding> {
        let Err(Failed(why)) = outcome else { return Ok(()) };
        self.world.note(format_args!("{what}: {why}"));
        let is_well = |member: &Member| {
            let store = member.store.as_ref().expect("it lives");
            !member.has_faults && store.log().health() == LogHealth::Good
        };
        if self.members.iter().all(is_well) {
            Err(format!("{what} is refused without a fault: {why}"))
        } else {
            Ok(())
        }
    }

    fn step(&mut self) -> Result<(), Finding> {
        let (master, replica) = (self.master, 1 - self.master);
        match self.rng.u32(..40) {
            0..14 => self.write(master),
            14..22 => {
                let followed = self.follow();
                self.excuse("following", followed)?;
            }
            22..25 => self.world.run_for(Duration::from_millis(self.rng.u64(..600))),
            25 | 26 => {
                let index = self.rng.usize(..2);
                drop(self.store(index).log().sync());
            }
            27..30 => self.checkpoint(),
            30 => {
                let changed = self.change_roles();
                self.excuse("a change of roles", changed)?;
            }
            31 => self.die(master)?,
            32 => self.die(replica)?,
            33 => self.limit(),
            34 => self.change_faults(),
            35 => {
                let copied = self.copy_all();
                self.excuse("a full copy", copied)?;
            }
            _ => self.join()?,
        }
        Ok(())
    }

    fn write(&mut self, index: usize) {
        let store = self.store(index);
        if !store.is_complete() {
            return;
        }
        for _ in 0..self.rng.u32(1..8) {
            self.members[index].changes.extend(make_change(&store, &mut self.rng).map(Rc::new));
        }
        if self.rng.u32(..4) > 0 {
            drop(store.log().write_up_to(store.log().end().lsn));
        }
    }

    /// From now on the disk of one node fails after a limited number of changes.
    fn limit(&mut self) {
        let changes_left = Some(self.rng.u64(..80));
        let member = &mut self.members[self.rng.usize(..2)];
        member.disk.set_faults(&member.root, Faults { changes_left, ..Faults::default() });
        member.has_faults = true;
    }

    /// Gives the disk of one node another fault, or none.
    fn change_faults(&mut self) {
        let mut faults = Faults::default();
        match self.rng.u32(..6) {
            0 => faults.sync_error = Some(libc::EIO),
            1 => faults.write_error = Some(libc::EIO),
            2 => faults.sync_delay = Duration::from_millis(self.rng.u64(..900)),
            3 | 4 => faults.space_left = Some(self.rng.u64(..60_000)),
            _ => {}
        }
        let member = &mut self.members[self.rng.usize(..2)];
        member.disk.set_faults(&member.root, faults);
        // An earlier fault may have left something unfinished, even if there is none now.
        member.has_faults = true;
    }

    fn checkpoint(&mut self) {
        let index = self.rng.usize(..2);
        let store = self.store(index);
        let other = self.store(1 - index).log().end().lsn;
        let for_full_copy = self.rng.bool().then_some(other);
        store.set_needed_by_replicas(NeededByReplicas { for_full_copy, for_lagging_replicas: None });
        let outcome = store.checkpoint().map(|report| report.covered_lsn);
        self.note(index, format_args!("checkpoint: {outcome:?}"));
    }

    fn note(&self, index: usize, what: std::fmt::Arguments<'_>) {
        self.world.note(format_args!("{}: {what}", self.members[index].root.display()));
    }

    /// The replica appends a part of the master's log.
    fn follow(&mut self) -> Result<(), Failed> {
        let (master, replica) = (self.store(self.master), self.store(1 - self.master));
        let within_group_at = self.within_group_at.take();
        if !self.members[1 - self.master].has_joined {
            return Ok(());
        }
        let end = replica.log().end().lsn;
        // Now and then the connection breaks in between, and the replica begins the group again.
        let within_group_at = within_group_at.filter(|_| self.rng.u32(..8) > 0);
        let (from, read) = match within_group_at {
            Some(at) => (at, Log::read_records as fn(&Log, Lsn, usize, &mut Vec<u8>) -> _),
            None => (end, Log::read_chunk as _),
        };
        let mut bytes = Vec::new();
        match read(master.log(), from, self.rng.usize(1..9000), &mut bytes) {
            Ok(_) => {}
            Err(ReadError::TooOld { .. }) => {
                // A checkpoint has released this part of the log, so the replica has to join again.
                self.members[1 - self.master].has_joined = false;
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let to = from.advance(bytes.len() as u64);
        let new_changes =
            self.members[self.master].changes.iter().filter(|change| end < change.end && change.end <= to);
        let new_changes: Vec<Rc<Change>> = new_changes.cloned().collect();
        let taken = replica.append_received(from, &bytes);
        // The end of the replica's log shows what it has, no matter whether the records were accepted,
        // refused, or accepted in part.
        let end = replica.log().end().lsn;
        let new_changes = new_changes.into_iter().filter(|change| change.end <= end);
        self.members[1 - self.master].changes.extend(new_changes);
        taken?;
        replica.apply_waiting()?;
        if !whole_records(&bytes).1 {
            self.within_group_at = Some(to);
            self.counts.open_groups += 1;
        } else if end != to {
            return Err(Failed(format!("it took the log up to {to}, and its own ends at {end}")));
        }
        self.counts.follows += u32::from(!bytes.is_empty());
        Ok(())
    }

    /// The replica becomes master, in a new epoch.
    fn change_roles(&mut self) -> Result<(), Failed> {
        let next = 1 - self.master;
        if !self.store(next).is_complete() {
            return Ok(());
        }
        let epoch = self.store(0).log().epoch().max(self.store(1).log().epoch()).next();
        let store = self.store(next);
        self.note(next, format_args!("leads in epoch {epoch} from {}", store.log().end().lsn));
        self.master = next;
        self.members.iter_mut().for_each(|member| member.has_joined = false);
        store.log().start_epoch(epoch, store.node_id(), 1)?;
        self.counts.changes_of_role += 1;
        Ok(())
    }

    /// The replica truncates what the master does not have, or copies all data.
    fn join(&mut self) -> Result<(), Finding> {
        let replica = 1 - self.master;
        if self.members[replica].has_joined {
            return Ok(());
        }
        // A new connection begins with a whole group.
        self.within_group_at = None;
        let at = match self.common_point() {
            Ok(at) => at,
            failed => return self.excuse("reading both logs", failed.map(|_| ())),
        };
        if let Some(at) = at {
            let store = self.store(replica);
            let end = store.log().end().lsn;
            self.note(replica, format_args!("joins at {at}, it has {end}"));
            let cut = if at < end { store.truncate_at(at).map(|_| ()) } else { Ok(()) };
            match cut {
                Ok(()) => {
                    let member = &mut self.members[replica];
                    member.durable = member.durable.min(at);
                    member.changes.retain(|change| change.end <= at);
                    compare(&store, &member.changes)
                        .map_err(|finding| format!("after a truncation at {at}: {finding}"))?;
                    member.has_joined = true;
                    self.counts.truncations += u32::from(at < end);
                    return Ok(());
                }
                Err(RebuildError::Snapshotted { .. }) => self.counts.truncations_refused += 1,
                Err(error) => {
                    self.excuse("a truncation", Err(error.into()))?;
                    // The log may be truncated in part. The next start has to deal with that.
                    let member = &mut self.members[replica];
                    member.durable = member.durable.min(at);
                    drop(store);
                    return self.die(replica);
                }
            }
        }
        let copied = self.copy_all();
        self.excuse("a full copy", copied)?;
        let store = self.store(replica);
        let member = &self.members[replica];
        let is_well = store.is_complete() && !store.log().is_poisoned() && member.has_joined;
        if is_well {
            compare(&store, &member.changes).map_err(|finding| format!("after a copy: {finding}"))
        } else {
            Ok(())
        }
    }

    /// The LSN up to which both logs contain the same bytes; `None` when it cannot be determined.
    fn common_point(&self) -> Result<Option<Lsn>, Failed> {
        let stores = [self.store(0), self.store(1)];
        let logs = [stores[0].log(), stores[1].log()];
        if stores.iter().any(|store| !store.is_complete()) || logs[0].owner() != logs[1].owner() {
            return Ok(None);
        }
        for log in logs {
            log.write_up_to(log.end().lsn)?;
        }
        let mut at = logs[0].first_lsn().max(logs[1].first_lsn());
        let end = logs[0].end().lsn.min(logs[1].end().lsn);
        if at > end || (at == end && at > Lsn::ZERO) {
            return Ok(None);
        }
        let first = at;
        let mut common = at;
        while at < end {
            let mut records = [Vec::new(), Vec::new()];
            for (log, record) in logs.iter().zip(&mut records) {
                match log.read_records(at, 1, record) {
                    // One log begins inside a record of the other, so they have different histories.
                    Err(ReadError::File { .. }) if at == first => return Ok(None),
                    read => read?,
                };
            }
            if records[0] != records[1] {
                break;
            }
            at = at.advance(records[0].len() as u64);
            if whole_records(&records[0]).1 {
                common = at;
            }
        }
        Ok(Some(common))
    }

    /// The replica copies all data, while the master goes on writing.
    fn copy_all(&mut self) -> Result<(), Failed> {
        let (master, replica) = (self.store(self.master), self.store(1 - self.master));
        if !master.is_complete() {
            return Ok(());
        }
        let start = master.log().positions().written_lsn();
        self.note(1 - self.master, format_args!("copies from {start}"));
        let member = &mut self.members[1 - self.master];
        (member.has_joined, member.durable) = (false, Lsn::ZERO);
        member.alternative_changes = Some(Vec::new());
        replica.restart_as_empty_member(
            replica.node_id(),
            master.shard_id(),
            start,
            master.log().epoch_history(),
        )?;
        let changes = self.members[self.master].changes.iter().filter(|change| change.end <= start);
        let changes: Vec<Rc<Change>> = changes.cloned().collect();
        let member = &mut self.members[1 - self.master];
        (member.changes, member.alternative_changes) = (changes, None);
        let mut receiver = replica.snapshot_receiver();
        let mut builder = SlotSnapshotBuilder::new(Compression::Lz4);
        let mut newest = start;
        for slot in SlotId::all() {
            if master.slots().with(slot, |slot| slot.sequence() == SlotSequence::ZERO) {
                continue;
            }
            if self.rng.u32(..10) == 0 {
                self.write(self.master);
            }
            let mut snapshot = Vec::new();
            let keep = &mut |mut piece: Vec<u8>| {
                snapshot.append(&mut piece);
                true
            };
            master.send_snapshot(slot, &mut builder, keep)?;
            let mut rest = snapshot.as_slice();
            while !rest.is_empty() {
                let length = ChunkHeader::decode(rest)?.chunk_length() as usize;
                newest = newest.max(replica.receive_snapshot(&mut receiver, &rest[..length])?.lsn);
                rest = &rest[length..];
            }
        }
        replica.finish_snapshots(&mut receiver)?;
        self.within_group_at = None;
        self.members[1 - self.master].has_joined = true;
        master.log().write_up_to(newest)?;
        while replica.log().positions().written_lsn() < newest {
            if replica.log().end().lsn >= newest {
                return Err(Failed("its disk is full: it accepted the log, but has not written it".into()));
            }
            self.follow()?;
            if !self.members[1 - self.master].has_joined {
                return Err(Failed("the master no longer has the log since the copy began".into()));
            }
        }
        replica.log().sync()?;
        replica.mark_complete()?;
        self.counts.copies += 1;
        Ok(())
    }
}
