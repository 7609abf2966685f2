//! Random sequences of steps: commands on keys of all types, transactions that other clients disturb,
//! scripts, keys that expire, and kills of the node.

use fastrand::Rng;
use holdfast_test_support::command_generator::CommandGenerator;
use holdfast_test_support::templates;

use super::newer_forms::with_forms_of;
use super::step::{Args, CLIENTS, LAST_STRING, Step, Way};
use crate::peers::Peer;

/// Commands that involve several types or databases, and commands that the tests of single handlers cannot
/// try, such as BLPOP.
pub(super) const MIXED: &[&str] = &[
    "RENAME k k",
    "RENAMENX k k",
    "COPY k k [DB 0|1|2] [REPLACE]",
    "MOVE k 0|1|2",
    "SWAPDB 0|1|2 0|1|2",
    "SELECT 0|1|2",
    "DEL k k",
    "TYPE k",
    "PERSIST k",
    "EXPIRE k u",
    "PEXPIRETIME k",
    "EXISTS k k k",
    "OBJECT ENCODING t|s|h|z",
    "BLPOP l l 0.001",
    "BRPOP l l 0.001",
    "BLMOVE l l LEFT|RIGHT LEFT|RIGHT 0.001",
    "BRPOPLPUSH l l 0.001",
    "BLMPOP 0.001 #l LEFT|RIGHT [COUNT n]",
    "BZPOPMIN z z 0.001",
    "BZPOPMAX z z 0.001",
    "BZMPOP 0.001 #z MIN|MAX [COUNT n]",
    "XINFO STREAM y",
    "XINFO GROUPS y",
    "XGROUP CREATECONSUMER y g1|g2 k3",
    "XREAD BLOCK 1 STREAMS y $",
    "DBSIZE",
    "FLUSHDB [ASYNC|SYNC]",
    "FLUSHALL",
];

pub(super) const TYPES: [&[&str]; 16] = [
    templates::STRINGS,
    templates::BITS,
    templates::SKETCHES,
    templates::LISTS,
    templates::SETS,
    templates::SORTED_SETS,
    templates::MEMBER_RANGES,
    templates::HASHES,
    templates::STREAMS,
    templates::KEYS,
    templates::GEO_POSITIONS,
    templates::SORTS,
    templates::LONG_LISTS,
    templates::LARGE_SETS,
    templates::LARGE_SORTED_SETS,
    templates::LARGE_HASHES,
];
/// Most sequences use only this many entries at the start of [`TYPES`]. The later entries include large
/// collections, which take longer.
pub(super) const SMALL_TYPES: usize = 10;

/// The steps of one run.
#[derive(Clone, Debug)]
pub struct Sequence {
    /// The version of RESP that all clients speak.
    pub protocol: u8,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

impl Sequence {
    /// The sequence that belongs to this seed. It uses the newer commands of only one of the `peers`. A peer
    /// that refuses a write has different data from then on, so no peer could judge a sequence that mixes the
    /// newer commands of both.
    pub fn from_seed(seed: u64, peers: &[Peer]) -> Self {
        let peer = Some(&peers[seed as usize % peers.len()]).filter(|peer| peer.is_recent());
        let peer = peer.map(|peer| peer.family);
        let mut rng = Rng::with_seed(seed);
        let protocol = [2, 3][rng.usize(..2)];
        let types = if rng.u8(..5) == 0 { TYPES.len() } else { SMALL_TYPES };
        // Use only a few types, so that commands meet keys that earlier ones left.
        let chosen = (0..rng.usize(1..5)).map(|_| with_forms_of(peer, TYPES[rng.usize(..types)])).collect();
        let generator = CommandGenerator::new(rng.u64(..));
        let mut maker = Maker { rng, generator, chosen, has_recent_peer: peer.is_some(), steps: Vec::new() };
        let length = maker.rng.usize(50..400);
        while maker.steps.len() < length {
            maker.next();
        }
        if maker.rng.u8(..12) == 0 {
            let saved = maker.rng.bool();
            maker.steps.push(Step::Restart { saved });
        }
        Self { protocol, steps: maker.steps }
    }
}

/// Whether the word after the key is a value or a member in each form of this command.
fn takes_value(name: &[u8]) -> bool {
    matches!(
        name.to_ascii_lowercase().as_slice(),
        b"append"
            | b"getset"
            | b"hget"
            | b"hset"
            | b"incrby"
            | b"lpos"
            | b"lpush"
            | b"rpush"
            | b"sadd"
            | b"set"
            | b"setnx"
            | b"sismember"
            | b"srem"
    )
}

/// Whether this is one of the blocking commands in [`MIXED`].
pub(super) fn blocks(args: &Args) -> bool {
    let name = args[0].to_ascii_lowercase();
    let has_option = args.iter().any(|word| word.eq_ignore_ascii_case(b"block"));
    has_option || [b"bl", b"br", b"bz"].iter().any(|prefix| name.starts_with(*prefix))
}

struct Maker {
    rng: Rng,
    generator: CommandGenerator,
    chosen: Vec<Vec<&'static str>>,
    has_recent_peer: bool,
    steps: Vec<Step>,
}

impl Maker {
    fn next(&mut self) {
        let client = if self.rng.u8(..5) == 0 { self.rng.usize(..CLIENTS) } else { 0 };
        match self.rng.u16(..1000) {
            0..780 => self.call(client),
            780..870 => self.transaction(client),
            870..970 => self.script(client),
            970..999 => {
                let key = self.generator.fill("k").swap_remove(0);
                self.steps.push(Step::Expire { client, key });
            }
            _ => {
                let saved = self.rng.bool();
                self.steps.push(Step::Restart { saved });
            }
        }
    }

    fn command(&mut self) -> Args {
        let of =
            if self.rng.u8(..6) == 0 { MIXED } else { &self.chosen[self.rng.usize(..self.chosen.len())] };
        self.generator.command(of)
    }

    fn call(&mut self, client: usize) {
        let args = self.command();
        self.steps.push(Step::Call { client, args });
    }

    fn script(&mut self, client: usize) {
        let way = match self.rng.u8(..8) {
            0..3 => Way::Text,
            3 => Way::ReadOnly,
            4..6 => Way::Arguments,
            _ => Way::Function,
        };
        let mut calls: Vec<Args> = (0..self.rng.usize(1..6)).map(|_| self.command()).collect();
        // Redis 7.0 refuses blocking commands in scripts. Newer servers run them without waiting.
        calls.retain(|args| self.has_recent_peer || !blocks(args));
        if matches!(way, Way::Arguments | Way::Function) {
            // What one command has returned becomes a value, or the name of a member, in the next one.
            for args in calls.iter_mut().skip(1).filter(|args| args.len() > 2) {
                if takes_value(&args[0]) && self.rng.bool() {
                    args[2] = LAST_STRING.to_vec();
                }
            }
        }
        // Redis 7.0 prints more digits than needed of the coordinates that such a script returns.
        let has_coordinates = calls.iter().any(|args| args[0].to_ascii_lowercase().starts_with(b"geo"));
        let (raises, sees_resp3) = (self.rng.u8(..3) == 0, self.rng.u8(..4) == 0 && !has_coordinates);
        self.steps.push(Step::Script { client, calls, raises, sees_resp3, way });
    }

    /// Runs a command on this client while another one may watch keys.
    fn disturb(&mut self, client: usize) {
        // The two servers disagree about what these commands change for WATCH. In Redis, LTRIM changes a list
        // even when it removes nothing, and a new group does not change a stream. In holdfast it is the other
        // way round. Neither lets a client miss a change of data that it can read.
        const JUDGED_OTHERWISE: [&[u8]; 2] = [b"ltrim", b"xgroup"];
        let args = self.command();
        if !JUDGED_OTHERWISE.contains(&args[0].to_ascii_lowercase().as_slice()) {
            self.steps.push(Step::Call { client, args });
        }
    }

    /// WATCH, MULTI … EXEC with commands and scripts, sometimes with commands of another client in between.
    fn transaction(&mut self, client: usize) {
        let other = (client + 1) % CLIENTS;
        let push_call = |this: &mut Self, template: &str| {
            let args = this.generator.fill(template);
            this.steps.push(Step::Call { client, args });
        };
        if self.rng.bool() {
            push_call(self, "WATCH k k");
            (0..self.rng.usize(..3)).for_each(|_| self.disturb(other));
            if self.rng.u8(..8) == 0 {
                push_call(self, "UNWATCH");
            }
        }
        push_call(self, "MULTI");
        for _ in 0..self.rng.usize(..8) {
            match self.rng.u8(..6) {
                0 => self.script(client),
                _ => self.call(client),
            }
            if self.rng.u8(..10) == 0 {
                self.disturb(other);
            }
        }
        let end = if self.rng.u8(..8) == 0 { "DISCARD" } else { "EXEC" };
        push_call(self, end);
    }
}
