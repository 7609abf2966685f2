//! Switches the cold store on and off as `maxdata` asks, and runs its background work.

use std::path::Path;
use std::sync::LazyLock;

use holdfast_storage::data_dir::cold_marker;
use holdfast_storage::platform::memory::available_memory_bytes;
use holdfast_storage::slots::{BackgroundCooling, ColdPass};
use holdfast_storage::types::cold::{self, Cooling};

use crate::config::Config;
use crate::node::{Node, maxdata};
use crate::platform;

/// For tests: if this variable is set, everything that can be cold is cold, with or without `maxdata`.
const ALWAYS_COLD: &str = "HOLDFAST_TEST_ALWAYS_COLD";

/// While the keys change, a pass measures their memory at most once in this many ms, and takes at most one
/// part in this many of the time.
const MEASURE_PERIOD_MS_MIN: u64 = 1000;
const MEASURE_PERIOD_PER_WORK: u64 = 50;

/// The memory for the slots in bytes, if the clients' buffers take `client_bytes`.
fn memory_limit(config: &Config, client_bytes: u64) -> u64 {
    // This also applies during a start, when a stored value of `maxmemory` is not known yet.
    static WITHOUT_MAXMEMORY: LazyLock<u64> = LazyLock::new(|| available_memory_bytes() / 3);
    let limit = if config.maxmemory > 0 { config.maxmemory } else { *WITHOUT_MAXMEMORY };
    limit.saturating_sub(client_bytes).max(limit / 8)
}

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
    cold::store().set_memory_limit(memory_limit(config, 0));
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
    cooling: BackgroundCooling,
    pass: Option<ColdPass>,
    /// The time that the steps of the newest pass have taken, in µs.
    pass_us: u64,
    /// When the newest pass began (monotonic clock, ms), and the memory of the keys at that time.
    pass_began_ms: u64,
    measured_bytes: u64,
    /// Whether the data directory is known to have the marker, or known not to have it.
    has_marker: Option<bool>,
    is_marker_failing: bool,
    has_warned_of_size: bool,
    /// The value of `maxdata` that was last compared with the size of the disk.
    checked_maxdata: u64,
}

impl ColdWork {
    /// Follows the configuration, cools values if memory is getting short, and continues a pass. Each of the
    /// last two may take about `budget_us`. Returns whether there is more to do.
    pub(super) fn take_turn(&mut self, node: &Node, budget_us: u64) -> bool {
        // All simulated nodes would share the cold store of the process.
        if cfg!(feature = "simulation") {
            return false;
        }
        self.follow_config(node);
        let slots = node.store.slots();
        // This comes first. If it fails to write, the store must not conclude that nothing is left to write.
        let deadline_us = platform::monotonic_us() + budget_us;
        let mut is_cooling = true;
        while is_cooling && platform::monotonic_us() < deadline_us {
            is_cooling = self.cooling.step(slots);
        }
        if self.pass.is_none() && (cold::store().take_pass() || self.is_measurement_due(node)) {
            self.pass = Some(ColdPass::default());
            (self.pass_us, self.pass_began_ms) = (0, platform::monotonic_ms());
            self.measured_bytes = slots.memory_bytes();
        }
        if self.pass.is_some() {
            let began_us = platform::monotonic_us();
            while self.pass.is_some() && platform::monotonic_us() < began_us + budget_us {
                self.pass.take_if(|pass| pass.step(slots));
            }
            self.pass_us += platform::monotonic_us() - began_us;
        }
        is_cooling || self.pass.is_some()
    }

    /// Whether a pass should measure again how much memory cannot be freed.
    fn is_measurement_due(&self, node: &Node) -> bool {
        let period_ms = MEASURE_PERIOD_MS_MIN.max(self.pass_us * MEASURE_PERIOD_PER_WORK / 1000);
        cold::store().is_on()
            && node.store.slots().memory_bytes() != self.measured_bytes
            && platform::monotonic_ms() >= self.pass_began_ms + period_ms
    }

    fn follow_config(&mut self, node: &Node) {
        let (config, store) = (node.config.snapshot(), cold::store());
        store.set_memory_limit(memory_limit(&config, node.client_bytes()));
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
