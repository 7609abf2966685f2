//! What a node knows about its cluster's standby, or about its own role in a standby. This is used for INFO,
//! and to retain the log that a standby needs. The commands are in `follow/standby/`.

use std::fmt::Arguments;

use holdfast_ids::{DatabaseId, Lsn, ShardId, SlotId};
use holdfast_storage::log::LogHealth;
use holdfast_storage::platform::files;
use holdfast_storage::standby::format::{Id, Phase};
use holdfast_storage::standby::saved_role;
use holdfast_storage::standby::source::is_in_history;
use holdfast_storage::standby::steps::Notes;

use super::Node;
use crate::platform;

/// The error with which a standby that lacks data refuses to make a backup or an RDB file.
pub const PARTIAL_COPY: &str =
    "This standby's copy is not complete: holdfast standby status shows the details";

impl Node {
    /// The stored state of this shard's standbys (the *notes*), which is kept in slot 0. If slot 0 is locked,
    /// returns the notes as they were last read.
    pub fn standby_notes(&self) -> Notes {
        self.store.slots().with_if_unlocked(SlotId::default(), |slot| {
            // An error is ignored here, because HF.STANDBY reports notes that cannot be read.
            if let Ok(notes) = Notes::read(slot.keyspace(DatabaseId::SYSTEM)) {
                *self.standby.notes.lock() = notes;
            }
        });
        let notes = self.standby.notes.lock().clone();
        self.checked_by_log(notes)
    }

    /// Adjusts the stored state of the standbys (`notes`), in case this node's log has lost records since
    /// that state was written.
    pub fn checked_by_log(&self, mut notes: Notes) -> Notes {
        if notes.role.peer == Id::default() {
            return notes;
        }
        let log = self.store.log();
        notes.progress.is_doubtful |= !is_in_history(log, notes.progress.attached_at);
        notes.opened.take_if(|opened| !is_in_history(log, opened.position));
        notes
    }

    /// Tells the store how much log to retain for standbys. Replicas retain it too, for a failover.
    pub fn keep_log_for_standbys(&self) {
        let log = self.store.log();
        // If the log that a standby needs has already been deleted, the standby gets slot snapshots instead.
        let needed = self.standby_notes().needs.into_values().map(|needs| Lsn(needs.lsn));
        let from = needed.filter(|lsn| *lsn >= log.first_lsn()).min();
        // Ignore an error from the disk here: the next write will report it.
        let disk_bytes = from.map_or(0, |_| files::disk_bytes(log.directory()).unwrap_or(u64::MAX));
        self.store.set_needed_by_standby(from, self.config.snapshot().standby_backlog.bytes(disk_bytes));
    }

    /// Saves this node's standby role to a file in its directory, in the background.
    pub fn save_standby_role(&self) {
        let Ok(mut saved) = self.standby.saved_role.clone().try_lock_owned() else { return };
        let (role, store) = (self.standby.notes.lock().role.clone(), &self.store);
        // A full disk is reported elsewhere, and an unfinished copy of the data may lack the role.
        if saved.as_ref() == Some(&role) || store.log().health() != LogHealth::Good || !store.is_complete() {
            return;
        }
        let root = store.directory().root().to_owned();
        platform::spawn_blocking(move || match saved_role::save(&root, &role) {
            Ok(()) => *saved = Some(role),
            Err(error) => tracing::warn!(%error, "the file standby-role cannot be written; retrying"),
        });
    }

    /// Writes the fields of INFO about standbys, with one call of `field` for each.
    pub fn describe_standby(&self, field: &mut impl FnMut(&str, Arguments<'_>)) {
        let Notes { role, progress, needs, .. } = self.standby_notes();
        let now_ms = platform::wall_clock_ms();
        if !role.standing.takes_writes() {
            let name = match role.standing.phase {
                Phase::Open => "switching",
                Phase::Following => "standby",
                Phase::Superseded => "fenced",
            };
            field("standby_role", format_args!("{name}"));
            field("standby_peer", format_args!("{}", one_line(&role.peer_name)));
        }
        if let (Phase::Superseded, Some(kept)) =
            (role.standing.phase, role.kept_at(Id(self.store.node_id().0)))
        {
            field("standby_unsent_writes", format_args!("{}", one_line(kept)));
        }
        if role.standing.phase == Phase::Following {
            if let Some(behind_ms) = progress.behind_ms(now_ms) {
                field("standby_behind_ms", format_args!("{behind_ms}"));
            }
            field("standby_behind_bytes", format_args!("{}", progress.behind_bytes()));
            field(
                "standby_trouble",
                format_args!("{}", one_line(progress.defect().unwrap_or(&progress.trouble))),
            );
        }
        if role.is_peer_writable {
            field("standby_unfenced_source", format_args!("{}", one_line(&role.peer_name)));
        }
        let slowest =
            needs.iter().min_by_key(|(_, needs)| needs.lsn).filter(|_| role.standing.takes_writes());
        if let Some((id, needs)) = slowest {
            let end = self.store.log().positions().written_lsn();
            field("standby_slowest", format_args!("{}", ShardId(id.0)));
            field("standby_silent_s", format_args!("{}", now_ms.saturating_sub(needs.heard_ms) / 1000));
            field("standby_backlog_bytes", format_args!("{}", end.since(Lsn(needs.lsn))));
            field("standby_backlog_max_bytes", format_args!("{}", self.store.kept_for_standby().1));
        }
    }
}

fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
