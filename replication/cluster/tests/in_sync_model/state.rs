//! The state of one shard in the model. It is small, so that millions of states fit into memory. Positions
//! count records; members are numbers.

/// The most members that a shard can have.
pub const MEMBERS_MAX: usize = 3;
/// The most records that a log can have.
const RECORDS_MAX: usize = 10;

/// A set of members, one bit for each.
pub type Set = u8;

/// The set with this member only.
pub const fn bit(member: u8) -> Set {
    1 << member
}

/// A log. A record has its epoch in the lower half of the byte and the number of its write in the upper half.
/// Number 0 marks the record that begins an epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Log {
    records: [u8; RECORDS_MAX],
    len: u8,
}

impl Log {
    /// Appends a record of this epoch: a write, or with 0 the record that begins the epoch.
    pub fn push(&mut self, epoch: u8, write: u8) {
        self.records[usize::from(self.len)] = epoch | write << 4;
        self.len += 1;
    }

    /// Appends the next record of `other`. This log must be a prefix of it.
    pub fn append_next_of(&mut self, other: &Self) {
        self.records[usize::from(self.len)] = other.records[usize::from(self.len)];
        self.len += 1;
    }

    /// The number of records.
    pub const fn len(&self) -> u8 {
        self.len
    }

    /// The epoch of its last record.
    pub fn epoch(&self) -> u8 {
        self.as_slice().last().map_or(0, |record| record & 15)
    }

    /// Truncates the log to `len` records.
    pub fn truncate(&mut self, len: u8) {
        self.records[usize::from(len)..].fill(0);
        self.len = len;
    }

    /// How many records both logs have in common at their beginning.
    pub fn common(&self, other: &Self) -> u8 {
        self.as_slice().iter().zip(other.as_slice()).take_while(|(one, other)| one == other).count() as u8
    }

    /// Whether `other` is a prefix of this log.
    pub fn starts_with(&self, other: &Self) -> bool {
        self.common(other) == other.len
    }

    /// This log up to its last write below `len`.
    pub fn writes_below(&self, len: u8) -> Self {
        let mut writes = *self;
        writes.truncate(len);
        while writes.as_slice().last().is_some_and(|record| record >> 4 == 0) {
            writes.truncate(writes.len - 1);
        }
        writes
    }

    /// Its records.
    pub fn as_slice(&self) -> &[u8] {
        &self.records[..usize::from(self.len)]
    }
}

/// A member of the shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Node {
    /// The log as the kernel has it. It survives a crash of the process.
    pub log: Log,
    /// How many of the records are on the disk and survive a power cut.
    pub disk: u8,
    /// Its log is sure to have everything that it ever acknowledged.
    pub trusted: bool,
    /// Its directory says that every acknowledgement has waited for its disk.
    pub synced: bool,
    /// It has the shard's whole data, not a copy that is half done.
    pub whole: bool,
    /// It is configured with `write-ack local`.
    pub is_local: bool,
    /// It refuses records of older epochs.
    pub fence: u8,
    /// The shard config knows of its present start.
    pub recorded: bool,
    /// The shard's epoch when that start was recorded. The member follows no master of an older epoch.
    pub known_epoch: u8,
    /// Set while the member considers itself master.
    pub lead: Option<MasterState>,
    /// What the metadata leader knows about it in the election under way.
    pub reported: Option<ReportedPositions>,
}

/// What a master keeps in memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct MasterState {
    /// Its epoch.
    pub epoch: u8,
    /// How far each member has acknowledged the log in this epoch.
    pub acked: [u8; MEMBERS_MAX],
    /// Members that have a connection to this master.
    pub linked: Set,
    /// A majority of voters lets it serve.
    pub has_lease: bool,
    /// It holds writes for the handover at this epoch.
    pub held: u8,
    /// The in-sync set as this master knows it. The fields from here to `acknowledged` model its
    /// `InSyncKeeper`.
    pub in_sync: Set,
    /// The shard config has not changed since this master last read it.
    pub is_current: bool,
    pub joining: Set,
    pub may_be_alone: bool,
    /// The shard config's `write_ack` is `local`, as this master last read it.
    pub is_local: bool,
    pub may_be_local: bool,
    pub acknowledged: u8,
    /// How much of its log it has acknowledged to clients.
    pub answered: u8,
}

/// A member's positions as the metadata leader knows them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ReportedPositions {
    pub epoch: u8,
    pub len: u8,
    pub disk: u8,
    pub trusted: bool,
    pub synced: bool,
    pub whole: bool,
    /// The member has started again since it reported them.
    pub is_old: bool,
}

/// The election or handover under way in the shard config.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub enum Pending {
    #[default]
    Nothing,
    Election {
        epoch: u8,
        candidate: Option<u8>,
    },
    Handover {
        epoch: u8,
        to: u8,
    },
}

/// The shard config.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ModelConfig {
    pub epoch: u8,
    /// The newest epoch that was handed out.
    pub newest: u8,
    pub master: u8,
    pub in_sync: Set,
    pub pending: Pending,
    /// Its `write_ack` is `local`.
    pub is_local: bool,
    /// The epoch of the last promotion that may have lost acknowledged writes.
    pub unclean_epoch: u8,
}

/// What a proposal asks for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Change {
    SetInSync { from: Set, to: Set },
    SetWriteAck { is_local: bool },
    Promote { winner: u8, is_unclean: bool },
}

/// A proposal that can be applied at any time, or never.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Proposal {
    pub change: Change,
    /// The shard config as the proposer saw it: epoch, master, and the epoch of the election or handover
    /// under way.
    pub seen: (u8, u8, Option<u8>),
    /// The shard config has not changed since.
    pub is_current: bool,
}

/// The most proposals that can be under way.
const PROPOSALS_MAX: usize = 4;

/// How often each kind of event may happen. In a `State` it holds the remaining counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Budget {
    pub writes: u8,
    /// Proposals that change the in-sync set.
    pub proposals: u8,
    /// `kill -9` of a member and a new start.
    pub crashes: u8,
    /// Power cuts, and members that throw their data away to copy it anew.
    pub losses: u8,
    pub handovers: u8,
    /// Changes of a member's `write-ack`.
    pub switches: u8,
    /// Changes of a member's `appendfsync`.
    pub fsync_switches: u8,
    /// Members whose place an empty node takes by itself. They do not count as losses.
    pub replacements: u8,
}

/// The whole state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct State {
    pub nodes: [Node; MEMBERS_MAX],
    pub shard_config: ModelConfig,
    pub proposals: [Option<Proposal>; PROPOSALS_MAX],
    /// The longest log that was acknowledged to clients.
    pub acked: Log,
    /// Two diverging logs were both acknowledged to clients.
    pub has_diverged: bool,
    /// A write was acknowledged while fewer than `min-replicas-to-write` other members of the in-sync set had
    /// it.
    pub has_missed_minimum: bool,
    pub left: Budget,
}

impl State {
    /// The first state: all `members` are in sync, and the first one is master of epoch 1.
    pub fn new(members: u8, left: Budget) -> Self {
        let mut log = Log::default();
        log.push(1, 0);
        let all = bit(members) - 1;
        let node =
            Node { log, disk: 1, trusted: true, whole: true, fence: 1, recorded: true, ..Node::default() };
        let mut state = Self { left, ..Self::default() };
        state.nodes[..usize::from(members)].fill(node);
        let acked = std::array::from_fn(|n| u8::from(n < usize::from(members)));
        state.nodes[0].lead = Some(MasterState {
            epoch: 1,
            acked,
            linked: all & !1,
            has_lease: true,
            in_sync: all,
            is_current: true,
            acknowledged: 1,
            ..MasterState::default()
        });
        state.shard_config = ModelConfig { epoch: 1, newest: 1, in_sync: all, ..ModelConfig::default() };
        state
    }

    pub fn node(&mut self, member: u8) -> &mut Node {
        &mut self.nodes[usize::from(member)]
    }

    /// Sends a proposal; `None` when too many are under way, or an equal one is.
    pub fn propose(&mut self, change: Change) -> Option<()> {
        let shard_config = self.shard_config;
        let pending = match shard_config.pending {
            Pending::Nothing => None,
            Pending::Election { epoch, .. } | Pending::Handover { epoch, .. } => Some(epoch),
        };
        let proposal =
            Proposal { change, seen: (shard_config.epoch, shard_config.master, pending), is_current: true };
        if self.proposals.contains(&Some(proposal)) {
            return None;
        }
        *self.proposals.iter_mut().find(|place| place.is_none())? = Some(proposal);
        self.proposals.sort_unstable();
        Some(())
    }

    /// The smallest of all states that differ from this one only in the members' names.
    pub fn canonical(&self, members: u8) -> Self {
        const ORDERS: [[u8; MEMBERS_MAX]; 6] =
            [[0, 1, 2], [1, 0, 2], [0, 2, 1], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let orders = if members == 2 { &ORDERS[..2] } else { &ORDERS[..] };
        orders.iter().map(|order| self.renamed(order)).min().unwrap_or(*self)
    }

    /// The same state with member `order[n]` renamed to `n`.
    fn renamed(&self, order: &[u8; MEMBERS_MAX]) -> Self {
        let mut new = *self;
        let place = |member: u8| order.iter().position(|old| *old == member).unwrap_or(0) as u8;
        let places = |set: Set| (0u8..).zip(order).map(|(new, old)| (set >> old & 1) << new).sum::<Set>();
        for (node, old) in new.nodes.iter_mut().zip(order) {
            *node = self.nodes[usize::from(*old)];
            if let Some(lead) = &mut node.lead {
                let acked = lead.acked;
                lead.acked = order.map(|old| acked[usize::from(old)]);
                for set in [&mut lead.linked, &mut lead.in_sync, &mut lead.joining] {
                    *set = places(*set);
                }
            }
        }
        new.shard_config.master = place(new.shard_config.master);
        new.shard_config.in_sync = places(new.shard_config.in_sync);
        match &mut new.shard_config.pending {
            Pending::Election { candidate: Some(node), .. } | Pending::Handover { to: node, .. } => {
                *node = place(*node);
            }
            Pending::Election { candidate: None, .. } | Pending::Nothing => {}
        }
        for proposal in new.proposals.iter_mut().flatten() {
            proposal.seen.1 = place(proposal.seen.1);
            match &mut proposal.change {
                Change::SetInSync { from, to } => (*from, *to) = (places(*from), places(*to)),
                Change::Promote { winner, .. } => *winner = place(*winner),
                Change::SetWriteAck { .. } => {}
            }
        }
        new.proposals.sort_unstable();
        new
    }
}
