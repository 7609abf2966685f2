//! Decides when a slot's data at the standby may be replaced. That is allowed only if the source holds the
//! same data, or data derived from them. Any other slot stops following and waits for an operator.

use std::collections::BTreeSet;

use holdfast_ids::{SlotId, SlotRange};
use holdfast_storage::standby::format::{Id, Link, SlotState};

/// Maximum number of slot ranges that a message lists.
const RANGES_SHOWN: usize = 4;

/// What is known about data that the source may have lost.
#[derive(Default)]
pub struct Evidence {
    /// Whether the source may have lost data since every slot was last known to follow its owner. As long as
    /// the source has lost nothing, each new owner of a slot has received the slot's data by a migration.
    pub has_losses: bool,
    /// The shards whose logs have been read to their ends since the newest loss.
    pub read_since: BTreeSet<Id>,
    /// Shards that were removed from the source. The service can no longer check their logs for losses.
    pub gone: BTreeSet<Id>,
}

impl Evidence {
    /// Whether a snapshot from `owner` may replace the slot.
    pub fn allows_snapshot(&self, state: &SlotState, owner: Id) -> bool {
        state.origin.is_none_or(|origin| match origin.link {
            Link::Lost | Link::Differs => false,
            Link::Follows | Link::Skipped if self.gone.contains(&origin.shard) => false,
            Link::Skipped if origin.shard == owner => true,
            Link::Follows | Link::Skipped | Link::Left => !self.has_losses,
        })
    }

    /// Whether the data of a migration from the shard `from` may replace the slot.
    pub fn allows_migration(&self, state: &SlotState, from: Id) -> bool {
        state.origin.is_none_or(|origin| match origin.link {
            Link::Lost | Link::Differs => false,
            Link::Follows | Link::Skipped if self.gone.contains(&origin.shard) => false,
            _ => !self.has_losses || origin.shard == from && self.read_since.contains(&from),
        })
    }
}

/// The slots that have stopped following the source, grouped by reason.
#[derive(Default)]
pub struct Stopped {
    pub lost: Vec<u16>,
    pub reassigned: Vec<u16>,
    pub differing: Vec<u16>,
}

impl Stopped {
    /// What has happened, and what the operator can do; empty if no slot has stopped.
    pub fn text(self) -> String {
        let reasons = [
            (
                "the source has lost writes that the standby has, or can no longer prove that it has them, in the slots",
                self.lost,
            ),
            ("the source has reassigned slots without their keys, which the standby has:", self.reassigned),
            ("the standby differs from the source in the slots", self.differing),
        ];
        let sentence = |(reason, mut slots): (&str, Vec<u16>)| {
            slots.sort_unstable();
            let ranges = SlotRange::fold(slots.into_iter().filter_map(SlotId::new));
            let shown = Vec::from_iter(ranges.iter().take(RANGES_SHOWN).map(SlotRange::to_string));
            let more = if ranges.len() > RANGES_SHOWN { " and more" } else { "" };
            (!shown.is_empty()).then(|| format!("{reason} {}{more}", shown.join(" ")))
        };
        match Vec::from_iter(reasons.into_iter().filter_map(sentence)).join("; ") {
            all if all.is_empty() => all,
            all => format!(
                "{all}. These slots have stopped, which means that they no longer follow the source, and \
                 they keep their keys. To quarantine these keys (move them aside) and follow the source \
                 again: holdfast standby copy-again. To continue with the standby's data instead: holdfast \
                 standby promote"
            ),
        }
    }
}
