//! The node's own log: where it is written, in which format, and how much of it. The level can be changed
//! while the node runs.

/// The format of a line.
mod lines;
/// Replaces ids of nodes and shards by names.
pub mod names;

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use crate::config::{Config, LogFormat, LogLevel};
use lines::Lines;

/// The target of audit lines. They are written at every `loglevel`, because a client could otherwise hide
/// them by changing the level.
pub const AUDIT: &str = "audit";

/// Changes the level. There is one log per process.
static RELOAD: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// openraft logs each message that it sends. These lines are left out, because holdfast logs the results
/// itself.
fn filter(level: LogLevel) -> Targets {
    let (own, raft) = match level {
        LogLevel::Debug => (LevelFilter::DEBUG, LevelFilter::INFO),
        LogLevel::Verbose | LogLevel::Notice => (LevelFilter::INFO, LevelFilter::OFF),
        LogLevel::Warning => (LevelFilter::WARN, LevelFilter::OFF),
        LogLevel::Nothing => (LevelFilter::OFF, LevelFilter::OFF),
    };
    Targets::new().with_default(own).with_target("openraft", raft).with_target(AUDIT, LevelFilter::INFO)
}

/// Begins to log as configured.
///
/// # Errors
/// When the log file cannot be opened, or when the process logs already.
pub fn start(config: &Config) -> Result<(), String> {
    let to_file = !config.logfile.is_empty();
    let writer: Box<dyn Fn() -> Box<dyn std::io::Write> + Send + Sync> = if to_file {
        let path = Path::new(&config.dir).join(&config.logfile);
        let file = File::options().create(true).append(true).open(&path);
        let file =
            Arc::new(file.map_err(|error| format!("cannot open logfile {}: {error}", path.display()))?);
        Box::new(move || Box::new(file.clone()))
    } else {
        Box::new(|| Box::new(std::io::stdout()))
    };
    let (filter, handle) = reload::Layer::new(filter(config.loglevel));
    // Logging can be started only once, so a second call keeps the first handle.
    RELOAD.set(handle).ok();
    let filtered = tracing_subscriber::registry().with(filter);
    let output = tracing_subscriber::fmt::layer()
        .with_target(false)
        .with_ansi(false)
        // Otherwise tracing would report a failed write on standard error, and end the process when that is
        // on the same full disk.
        .log_internal_errors(false)
        .with_writer(writer);
    let for_journal = !to_file && lines::go_to_journal();
    let set = match config.log_format {
        LogFormat::Json => {
            let lines =
                output.json().map_event_format(|inner| Lines { inner, for_journal, with_names: false });
            filtered.with(lines).try_init()
        }
        LogFormat::Text => {
            let lines = output.map_event_format(|inner| Lines { inner, for_journal, with_names: true });
            filtered.with(lines).try_init()
        }
    };
    set.map_err(|error| format!("cannot start logging: {error}"))
}

/// CONFIG SET loglevel: changes the level of the running log.
pub fn set_level(level: LogLevel) {
    let Some(handle) = RELOAD.get() else { return };
    if let Err(error) = handle.reload(filter(level)) {
        tracing::error!(%error, "the log level could not be changed");
    }
}
