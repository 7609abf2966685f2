//! When a slot's data at the standby may be replaced: only if the source has them, or something that was made
//! from them. Any other slot stops, and waits for an operator.

use holdfast_ids::{SlotId, SlotRange};
use holdfast_storage::standby::format::{Id, Link, SlotState};

/// Most ranges of slots in a message.
const RANGES_SHOWN: usize = 4;

/// Whether an image from `owner` may replace the slot. `answers` says whether a shard has a master.
pub fn by_image(state: &SlotState, owner: Id, answers: impl Fn(Id) -> bool) -> bool {
    let Some(origin) = state.origin else { return true };
    // Without a migration, an operator has given `owner` the slot without its keys.
    let may_have_migrated = state.missed.contains(&owner);
    match origin.link {
        Link::Skipped => origin.shard == owner || may_have_migrated && answers(origin.shard),
        Link::Left => may_have_migrated,
        Link::Follows | Link::Lost | Link::Differs => false,
    }
}

/// Whether the data of a migration from the shard `from` may replace the slot.
pub fn by_migration(state: &SlotState, from: Id, answers: impl Fn(Id) -> bool) -> bool {
    state.origin.is_none_or(|origin| match origin.link {
        Link::Left => true,
        // The log of the origin may have the rest of the way. If the origin is lost, `from` got no keys.
        Link::Follows | Link::Skipped => origin.shard == from || answers(origin.shard),
        Link::Lost | Link::Differs => false,
    })
}

/// The slots that have stopped, by the reason.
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
            ("the source has lost writes that the standby has, in the slots", self.lost),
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
                "{all}. These slots have stopped, and keep their keys. To go on with the standby's data: holdfast standby promote. \
                 To quarantine them, and follow the source again: holdfast standby copy-again"
            ),
        }
    }
}
