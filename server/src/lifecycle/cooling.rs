//! Switches the cold store on and off as `maxdata` asks, and runs its passes in the background.

use std::path::Path;

use holdfast_storage::data_dir::cold_marker;
use holdfast_storage::slots::ColdPass;
use holdfast_storage::types::cold::{self, Cooling};

use crate::config::Config;
use crate::node::{Node, maxdata};
use crate::platform;

/// For tests: if this variable is set, everything that can be cold is cold, with or without `maxdata`.
const ALWAYS_COLD: &str = "HOLDFAST_TEST_ALWAYS_COLD";

fn on(config: &Config) -> Cooling {
    // The log must be able to begin its next segment.
    Cooling::On { maxdata: config.maxdata, free_bytes_min: config.wal_segment_size }
}

/// Prepares the cold store, before the data are loaded.
///
/// # Errors
/// When the disk is too small for `maxdata`, or the data directory cannot be read.
pub(super) fn prepare(config: &Config) -> Result<(), String> {
    let root = Path::new(&config.dir);
    if !config.witness {
        maxdata::check_disk(root, config.maxdata)?;
    }
    let had_maxdata =
        cold_marker::exists(root).map_err(|error| format!("cannot read {}: {error}", config.dir))?;
    cold::store().set_directory(root);
    if std::env::var_os(ALWAYS_COLD).is_some() {
        cold::store().set_cooling(Cooling::Always);
    } else if config.maxdata > 0 || had_maxdata {
        cold::store().set_cooling(on(config));
    }
    Ok(())
}

/// The background work for cold data.
#[derive(Default)]
pub(super) struct ColdWork {
    pass: Option<ColdPass>,
    /// Whether the data directory is known to have the marker, or known not to have it.
    has_marker: Option<bool>,
    is_marker_failing: bool,
    has_warned_of_size: bool,
    /// The value of `maxdata` that was last compared with the size of the disk.
    checked_maxdata: u64,
}

impl ColdWork {
    /// Follows the configuration, and continues a pass for about `budget_us`. Returns whether the pass has
    /// more to do.
    pub(super) fn take_turn(&mut self, node: &Node, budget_us: u64) -> bool {
        // All simulated nodes would share the cold store of the process.
        if cfg!(feature = "simulation") {
            return false;
        }
        self.follow_config(node);
        if self.pass.is_none() && cold::store().take_pass() {
            self.pass = Some(ColdPass::default());
        }
        let deadline_us = platform::monotonic_us() + budget_us;
        while self.pass.is_some() && platform::monotonic_us() < deadline_us {
            self.pass.take_if(|pass| pass.step(node.store.slots()));
        }
        self.pass.is_some()
    }

    fn follow_config(&mut self, node: &Node) {
        let (config, store) = (node.config.snapshot(), cold::store());
        if store.cooling() == Cooling::Always {
            return;
        }
        // A stored value was checked only by the node that has stored it. Refusing it here would be worse
        // than a small disk, because all data would then stay in memory.
        if std::mem::replace(&mut self.checked_maxdata, config.maxdata) != config.maxdata
            && !config.witness
            && let Err(why) = maxdata::check_disk(node.store.directory().root(), config.maxdata)
        {
            tracing::warn!("{why}");
        }
        // `maxdata` can vanish without the check of CONFIG SET, for example from the configuration file.
        let must_stay_on = config.maxdata == 0 && !node.has_memory_for_cold_data(&config);
        if !std::mem::replace(&mut self.has_warned_of_size, must_stay_on) && must_stay_on {
            tracing::warn!(
                cold_bytes = store.data_bytes(),
                "keeping data in cold files although maxdata is not set, because they do not fit into memory. They count towards maxmemory, so writes may be refused: set maxdata again"
            );
        }
        let is_on = config.maxdata > 0 || must_stay_on;
        // The marker must stay as long as any data are cold.
        let wants_marker = is_on || store.data_bytes() > 0;
        if self.has_marker != Some(wants_marker) {
            let set = cold_marker::set(node.store.directory().root(), wants_marker);
            if let (Err(error), false) = (&set, self.is_marker_failing) {
                tracing::warn!(%error, "cannot record in the data directory whether maxdata is set; retrying");
            }
            self.is_marker_failing = set.is_err();
            self.has_marker = set.is_ok().then_some(wants_marker);
        }
        store.set_cooling(if is_on { on(&config) } else { Cooling::Off });
    }
}
