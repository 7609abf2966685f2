//! A second copy of a node's [`Role`], in the file `standby-role` of its directory. The role is stored as a
//! note in slot 0, and a salvage may lose that note or roll it back. Without the second copy, a standby or a
//! node of a superseded source cluster would then accept writes.

use std::io;
use std::path::Path;

use holdfast_ids::{DatabaseId, SlotId};

use super::format::{Id, Link, Origin, Phase, Role, SlotState, decode, encode};
use super::steps::{Notes, role_notes, slot_note, slot_states_in};
use crate::platform::files;
use crate::repair::salvage::Salvage;

const FILE: &str = "standby-role";

/// The role that was saved in this directory; the default one if none was.
///
/// # Errors
/// When the file cannot be read or understood.
pub fn load(root: &Path) -> io::Result<Role> {
    match files::read(&root.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Role::default()),
        read => {
            decode(&read?).map_err(|_| io::Error::other(format!("{} is damaged", root.join(FILE).display())))
        }
    }
}

/// Saves the role, durably.
///
/// # Errors
/// When the file cannot be written. The previously saved role is then kept.
pub fn save(root: &Path, role: &Role) -> io::Result<()> {
    files::replace(root, FILE, &encode(role))
}

/// Restores the saved role in the salvaged data, if the data has an older role. At a standby, slots that have
/// keys but have lost their notes stop following the source, because their keys may be the only copy.
///
/// # Errors
/// As [`load`].
pub fn put_back(salvage: &Salvage) -> io::Result<()> {
    let saved = load(salvage.directory().root())?;
    let slots = salvage.slots();
    let with_keys = Vec::from_iter(SlotId::all().filter(|id| slots.with(*id, |slot| slot.holds_keys())));
    slots.with(SlotId::default(), |slot| {
        let notes = slot.keyspace(DatabaseId::SYSTEM);
        let own = Notes::read(notes);
        let states = slot_states_in(notes);
        let own = own.map_err(io::Error::other)?.role;
        let states = states.map_err(io::Error::other)?;
        let is_first_lost = own.peer == Id::default() && !saved.standing.takes_writes();
        let is_older = (saved.standing.term, is_first_lost) > (own.standing.term, false);
        let mut changes = Vec::from_iter(role_notes(&saved).into_iter().filter(|_| is_older));
        let role = if is_older { saved } else { own };
        if role.standing.phase == Phase::Following {
            let origin =
                Some(Origin { shard: Id::default(), snapshot_lsn: 0, token: 0, link: Link::Differs });
            let state = encode(&SlotState { origin, ..SlotState::default() });
            let is_unknown =
                |id: &SlotId| states.get(&id.number()).is_none_or(|state| state.origin.is_none());
            changes.extend(with_keys.into_iter().filter(is_unknown).map(|id| slot_note(id, state.clone())));
        }
        changes.iter().try_for_each(|note| {
            slot.mark_not_snapshotted();
            slot.replay_mutation(DatabaseId::SYSTEM, note).map(drop).map_err(io::Error::other)
        })
    })
}
