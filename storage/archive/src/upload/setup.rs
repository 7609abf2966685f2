//! Stores a master's users and configuration in the master's timeline.

use std::sync::Arc;

use holdfast_storage::platform::clock;

use super::step::{MasterState, Step};
use crate::contents;
use crate::error::{Result, if_valid};
use crate::names::{Object, SetupName};
use crate::setup::{self, Entry, Setup};
use crate::timeline::CLOCKS_DIFFER_MS_MAX;

/// The users and the configuration are uploaded again after this time even if they have not changed, so that
/// a lifecycle rule of the bucket never deletes the only copy.
const RENEWAL_MS: u64 = 12 * 3_600_000;

/// Whether a setup is recent enough to need no rewrite. A setup dated in the future must be rewritten,
/// because it does not apply to the present.
fn is_recent(name: SetupName) -> bool {
    let now_ms = clock::wall_clock_ms();
    (now_ms.saturating_sub(RENEWAL_MS)..now_ms + CLOCKS_DIFFER_MS_MAX).contains(&name.at_ms)
}

impl Step<'_> {
    /// Uploads `wanted` as the timeline's newest copy of the users and the configuration, if an upload is
    /// due.
    pub(super) fn upload_setup(
        &mut self,
        master: &mut MasterState,
        wanted: Option<&Arc<Setup>>,
    ) -> Result<()> {
        let Some(wanted) = wanted else { return Ok(()) };
        let is_known = master.setup.as_ref().is_some_and(|known| Arc::ptr_eq(known, wanted))
            && master.complete.setup.is_some_and(is_recent);
        if master.next_setup_ms > 0 && (is_known || clock::monotonic_ms() < master.next_setup_ms) {
            return Ok(());
        }
        self.check_claim(master)?;
        if !self.can_continue(master) {
            return Ok(());
        }
        let id = master.id;
        let said = master.complete.setup;
        let newest = setup::list(self.objects, id)?.last().map(Entry::name).max(said);
        let mut stored = None;
        if let Some(name) = newest.map(|newest| id.name(Object::Setup(newest))) {
            stored = if_valid(contents::read::<Setup>(self.objects, &name))?;
            if let Some(known) = master.setup.as_ref().filter(|_| stored.is_none() && newest == said) {
                if !self.settings.is_backup {
                    tracing::error!(
                        name,
                        "the archive's copy of the ACL users and the configuration is \
                        missing or damaged; this master is uploading it again"
                    );
                }
                self.put(&name, contents::encode(&name, &**known))?;
                stored = Some(Setup::clone(known));
            }
            master.has_news |= stored.is_some() && master.complete.garbled.remove(&name);
        }
        let name = match newest {
            Some(newest) if is_recent(newest) && stored.as_ref() == Some(&**wanted) => newest,
            _ => {
                // Start at 1 if earlier setups may be lost, because a restore applies setup 0 to all older
                // points in time too.
                let number =
                    newest.map_or(master.was_undescribed.into(), |newest| newest.number.saturating_add(1));
                let name = SetupName { number, at_ms: clock::wall_clock_ms() };
                let object = id.name(Object::Setup(name));
                self.put(&object, contents::encode(&object, &**wanted))?;
                name
            }
        };
        master.has_news |= said != Some(name);
        master.complete.setup = Some(name);
        master.setup = Some(wanted.clone());
        master.next_setup_ms = clock::monotonic_ms() + 1 + self.settings.delay_ms / 2;
        Ok(())
    }
}
