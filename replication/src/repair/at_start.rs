//! Repairs damage that is found at startup. Before the data is opened, this node asks the other members of
//! its shard for intact copies of the damaged bytes. It finds those members in its stored registry. The bus
//! is not running yet, so the other members see this node as down, and replace it if it was the master. The
//! node serves nothing and keeps retrying until the damage is repaired.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use holdfast_ids::{Epoch, Lsn, NodeId};
use holdfast_net::links::peer_error::PeerError;
use holdfast_net::platform;
use holdfast_net::wire::certificates::Certificates;
use holdfast_net::wire::hello::Identity;
use holdfast_net::wire::member_key::MemberKey;
use holdfast_net::wire::secrets::{Membership, Secrets};
use holdfast_net::wire::start_book::own_start;
use holdfast_raft::offline::OfflineGroup;
use holdfast_storage::checkpoint::load::LoadError;
use holdfast_storage::data_dir::DataDir;
use holdfast_storage::repair::at_start::{Abandoned, Extent, RepairLogError, abandon_tail, repair_log};
use holdfast_storage::repair::damage::SegmentDamage;
use holdfast_storage::repair::sources::{ClosedLog, RecordSource, RepairError};
use holdfast_storage::store::{Damage, Restart, Store, StoreConfig, StoreError};

use super::connection::{LogByteConnection, LogByteError};
use super::question::LogDescription;
use super::source::members_to_ask;
use crate::log_span::LogSpan;

/// Pause between two rounds of requests, when no member had the bytes or none was reachable.
const AGAIN_MS: u64 = 1000;

/// If no member has supplied the bytes after this long, the node logs an error that asks an operator to act.
const TIMEOUT_MS: u64 = 15_000;

/// If more slot snapshots than this are damaged, the node takes a full copy instead of replacing them one by
/// one.
const REPLACED_SNAPSHOTS_MAX: usize = 64;

/// Called with a status text while the start waits, for the program that supervises this node.
pub type SetStatus<'a> = &'a dyn Fn(&str);

/// The status text while the log waits to be repaired.
const WAITING_STATUS: &str =
    "waiting for another member of its shard, to repair this node's damaged log with that member's copy";

/// This node's shard, as far as the node's own metadata knows it.
struct KnownShard {
    /// The identity that this node presents in handshakes.
    me: Identity,
    /// The shard's newest epoch. The log contains no newer epoch, not even in its unreadable parts.
    epoch: Epoch,
    others: Vec<OtherMember>,
}

/// Another member of the shard, with the address of its bus if it is known.
#[derive(Clone, Copy, Debug)]
struct OtherMember {
    node: NodeId,
    bus: Option<SocketAddr>,
}

/// Opens the store of a node in cluster mode. Outdated data (from before the node's last start) are treated
/// as damaged at every start, until a full copy has replaced them.
///
/// # Errors
/// As [`Store::open`].
pub fn open_without_repair(root: &Path, config: &StoreConfig) -> Result<(Arc<Store>, Restart), StoreError> {
    match DataDir::open_read_only(root) {
        Ok(directory) if directory.identity().outdated => {
            tracing::warn!(
                "these data are from before this node's last start, so they may lack acknowledged writes: \
                 this node cannot become master until it has \
                 copied everything from another member of its shard. If no other member has the data, run \
                 holdfast salvage {}",
                root.display()
            );
            Store::open_outdated(root, config.clone())
        }
        // `Store::open` reports any problem with the directory.
        _ => Store::open(root, config.clone()),
    }
}

/// Opens the store as [`open_without_repair`] does. If the data is damaged and the shard has other members,
/// the damage is first repaired with their help: a damaged log is repaired in place, and a few damaged slot
/// snapshots are replaced. If snapshots remain damaged, the store is opened in a state in which all data is
/// copied from a master.
///
/// # Errors
/// As [`Store::open`]. Damage is an error only when the shard has no other member, or when the repair failed.
pub fn open_store(
    root: &Path,
    config: &StoreConfig,
    secrets: &Secrets,
    certificates: &Certificates,
    set_status: SetStatus<'_>,
) -> Result<(Arc<Store>, Restart), StoreError> {
    let mut last = None;
    let mut repaired = Vec::new();
    let mut replaced = None;
    loop {
        let error = match open_without_repair(root, config) {
            Ok((store, restart)) => {
                store.note_repaired_at_start(&repaired);
                replaced.into_iter().for_each(|damage| store.note_snapshots_replaced(damage));
                return Ok((store, restart));
            }
            Err(error) => error,
        };
        let Some(damage) = error.damage() else { return Err(error) };
        if damage == Damage::Log && last.replace(error.to_string()) == Some(error.to_string()) {
            tracing::error!(
                "the repaired log is damaged again at the same place: the disk does not keep what is written"
            );
            return Err(error);
        }
        let shard = match known_shard(root, secrets, certificates) {
            Ok(Some(shard)) if !shard.others.is_empty() => shard,
            Ok(_) => return Err(error),
            Err(why) => {
                tracing::error!(
                    why,
                    "no other member can be asked for the damaged data: this node's metadata cannot be read"
                );
                return Err(error);
            }
        };
        tracing::warn!(%error, "requesting a copy from another member of the shard before serving: this node's data are damaged");
        let error = match damage {
            Damage::Log => error,
            Damage::SlotSnapshots => match Store::open_damaged(root, config.clone(), &error) {
                Ok((store, restart)) => {
                    // Replace single slot snapshots only if a snapshot file failed to load. After any other
                    // error it is not known which slot snapshots the node should have.
                    if matches!(error, StoreError::Load(LoadError::File(_))) && replaced.is_none() {
                        match replace_snapshots(&store, &shard) {
                            Ok(()) => {
                                replaced = Some(error.to_string());
                                continue;
                            }
                            Err(why) => {
                                tracing::info!(
                                    why,
                                    "the damaged slot snapshots cannot be fetched one by \
                                    one from other members, so this node needs a full copy"
                                )
                            }
                        }
                    }
                    store.note_repaired_at_start(&repaired);
                    tracing::warn!(
                        "slot snapshots are damaged: this node serves nothing until it has copied everything from \
                         another member of its shard"
                    );
                    return Ok((store, restart));
                }
                // The log is damaged too, and is repaired first.
                Err(error) if error.damage() == Some(Damage::Log) => error,
                Err(error) => return Err(error),
            },
        };
        let extent = match damage {
            Damage::Log => Extent::BehindSlotSnapshots,
            // The log may be all that is left of a slot whose snapshot is damaged.
            Damage::SlotSnapshots => Extent::WholeLog,
        };
        match repair_with_members(root, extent, &shard, set_status) {
            Ok(places) => repaired.extend(places),
            Err(why) => {
                tracing::error!(%why, "the damaged log could not be repaired");
                return Err(error);
            }
        }
    }
}

/// What this node's own metadata says about its shard; `None` if the node is in none.
fn known_shard(
    root: &Path,
    secrets: &Secrets,
    certificates: &Certificates,
) -> Result<Option<KnownShard>, String> {
    let directory = DataDir::open_offline(root).map_err(|error| error.to_string())?;
    let node = directory.identity().node;
    if !directory.identity().in_group {
        return Ok(None);
    }
    let group = OfflineGroup::open(&directory.metadata(), directory.boot());
    let group = group.map_err(|error| error.to_string())?;
    let registry = &group.known().registry;
    let Some((_, shard_config)) = registry.shard_of(node) else { return Ok(None) };
    let me = Identity {
        start: own_start(&directory.identity()),
        bus_port: registry.nodes.get(&node).map_or(0, |record| record.address.bus_port),
        certificates: certificates.clone(),
        ..Identity::new(node, secrets.clone())
    };
    if me.secrets.uses_member_key() {
        let key = MemberKey::read(&directory.metadata()).map_err(|error| format!("member-key: {error}"))?;
        me.secrets.set_membership(Membership { cluster: registry.cluster, key });
    }
    let others = members_to_ask(shard_config, node).into_iter().map(|other| {
        let address = registry.nodes.get(&other).map(|node| &node.address);
        let places = address.and_then(|address| platform::look_up(&address.ip, address.bus_port).ok());
        OtherMember { node: other, bus: places.and_then(|places| places.first().copied()) }
    });
    Ok(Some(KnownShard { me, epoch: shard_config.epoch, others: others.collect() }))
}

/// Replaces each damaged slot snapshot with another member's snapshot. It does not wait for members that are
/// unavailable, because a full copy always works as a fallback.
fn replace_snapshots(store: &Store, shard: &KnownShard) -> Result<(), String> {
    let damaged = store.damaged_snapshots(REPLACED_SNAPSHOTS_MAX + 1);
    if damaged.len() > REPLACED_SNAPSHOTS_MAX {
        return Err(format!("more than {REPLACED_SNAPSHOTS_MAX} slot snapshots are damaged"));
    }
    let runtime = platform::runtime().map_err(|error| error.to_string())?;
    let description = LogDescription::of(store);
    let mut refusals = Vec::new();
    let mut damaged = damaged.into_iter().peekable();
    for OtherMember { node, bus } in &shard.others {
        let replace_rest = async {
            let bus = bus.ok_or(PeerError::UnknownAddress)?;
            let mut connection = LogByteConnection::dial(&shard.me, *node, bus).await?;
            while let Some(&slot) = damaged.peek() {
                store.replace_slot_snapshot(slot, &connection.snapshot(&description, slot).await?)?;
                tracing::warn!(%slot, member = %node, "a damaged slot snapshot was replaced by another member's copy");
                damaged.next();
            }
            Ok::<(), Box<dyn std::error::Error>>(())
        };
        match runtime.block_on(replace_rest) {
            Ok(()) => return Ok(()),
            Err(error) => refusals.push(format!("{node}: {error}")),
        }
    }
    Err(refusals.join("; "))
}

/// Repairs the log, and returns the repaired locations. Waits for as long as no member has the bytes, unless
/// the shard's master says that they are not part of the shard's history.
fn repair_with_members(
    root: &Path,
    extent: Extent,
    shard: &KnownShard,
    set_status: SetStatus<'_>,
) -> Result<Vec<SegmentDamage>, String> {
    let runtime = platform::runtime().map_err(|error| error.to_string())?;
    let mut members = MemberRecordSource { runtime, shard, connection: None, same_up_to: None };
    let began_ms = platform::now_ms();
    let mut last_logged = None;
    let mut abandoned_from = None;
    loop {
        match repair_log(root, extent, &mut members) {
            Ok(repaired) if repaired.places.is_empty() && abandoned_from.is_none() => {
                return Err("a second check found no damage in the log, so nothing was repaired".to_owned());
            }
            Ok(repaired) => {
                for place in &repaired.places {
                    tracing::warn!(damage = %place, "damage in the log was repaired with another member's bytes, and verified");
                }
                for kept in &repaired.kept {
                    tracing::warn!(damaged_file = %kept.display(), "the damaged file is kept for \
                        inspection; the log now uses the repaired file");
                }
                return Ok(repaired.places);
            }
            Err(RepairLogError::Repair(RepairError::NoBytes { lost, .. }))
                if members.same_up_to.is_some() && members.same_up_to != abandoned_from =>
            {
                let from = members.same_up_to.take().unwrap_or(lost.start);
                let kept = match abandon_tail(root, from, lost.start).map_err(|error| error.to_string())? {
                    Abandoned::Tail(kept) => kept,
                    Abandoned::Everything => {
                        tracing::warn!(
                            from_lsn = from.0,
                            "copying all data from the shard's master: no member has the lost bytes of the log, and the slot snapshots contain later changes"
                        );
                        return Ok(Vec::new());
                    }
                };
                tracing::warn!(
                    from_lsn = from.0,
                    damaged_lsn = lost.start.0,
                    damaged_file = kept.map(|path| path.display().to_string()),
                    "discarding the damaged end of the log: no other member has supplied these records, and the shard's master has \
                     different records at that position or has already deleted them"
                );
                abandoned_from = Some(from);
            }
            Err(RepairLogError::Repair(error @ RepairError::NoBytes { .. })) => {
                // Only warn at first: when all nodes start together, the others are up in a moment.
                let is_urgent = platform::now_ms() - began_ms >= TIMEOUT_MS;
                let state = Some((error.to_string(), is_urgent));
                if last_logged != state {
                    if is_urgent {
                        tracing::error!(
                            why = %error,
                            "no member has sent the log's lost bytes; this node keeps retrying. Start the other members of the shard. If none \
                             has the bytes, stop this node: `holdfast salvage {}` says what would be lost without them",
                            root.display()
                        );
                    } else {
                        tracing::warn!(why = %error, "no member has sent the log's lost bytes yet; this node keeps retrying");
                    }
                    set_status(WAITING_STATUS);
                    last_logged = state;
                }
                platform::threads::sleep(std::time::Duration::from_millis(AGAIN_MS));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// The other members. The one that answered last is asked first.
struct MemberRecordSource<'a> {
    runtime: tokio::runtime::Runtime,
    shard: &'a KnownShard,
    connection: Option<LogByteConnection>,
    /// Set when the shard's master has different records at the wanted LSN, or has deleted them. The log is
    /// usable only up to this LSN.
    same_up_to: Option<Lsn>,
}

impl RecordSource for MemberRecordSource<'_> {
    fn records(&mut self, log: &ClosedLog, from: Lsn) -> Result<Vec<u8>, String> {
        let span = LogSpan { history: log.history.clone(), first_lsn: log.first_lsn, end: log.end };
        let description = LogDescription { shard: log.owner, span };
        if let Some(connection) = &mut self.connection
            && let Ok(records) = self.runtime.block_on(connection.records(&description, from))
        {
            return Ok(records);
        }
        self.connection = None;
        self.same_up_to = None;
        let mut refusals = Vec::new();
        for OtherMember { node, bus } in &self.shard.others {
            let request = async {
                let bus = bus.ok_or(PeerError::UnknownAddress)?;
                let mut connection = LogByteConnection::dial(&self.shard.me, *node, bus).await?;
                let records = connection.records(&description, from).await?;
                Ok::<_, LogByteError>((connection, records))
            };
            match self.runtime.block_on(request) {
                Ok((connection, records)) => {
                    self.connection = Some(connection);
                    return Ok(records);
                }
                Err(error) => {
                    // Ignore this answer from a master whose epoch is older than the shard's: that master may
                    // have been replaced, for example by this node.
                    if let LogByteError::OtherHistory { epoch, same } = error
                        && epoch >= self.shard.epoch
                    {
                        self.same_up_to = Some(same);
                    }
                    refusals.push(format!("{node}: {error}"));
                }
            }
        }
        Err(refusals.join("; "))
    }
}
