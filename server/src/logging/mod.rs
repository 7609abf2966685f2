//! The node's own log: where it is written, in which format, and how much of it. Format and level can be
//! changed while the node runs.

/// The format of a line.
mod lines;
/// Replaces ids of nodes and shards by names.
pub mod names;
/// Writes the lines on a thread of its own.
mod output;

use std::fs::File;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer as _, Registry, reload};

use crate::config::{Config, LogFormat, LogLevel};
use lines::Lines;
pub use output::AUDIT;
use output::Output;

/// Changes the level. There is one log per process.
static RELOAD: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static OUTPUT: OnceLock<Output> = OnceLock::new();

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
    let path = Path::new(&config.dir).join(&config.logfile);
    let file = to_file.then(|| File::options().create(true).append(true).open(&path));
    let file =
        file.transpose().map_err(|error| format!("cannot open logfile {}: {error}", path.display()))?;
    let sink: Box<dyn std::io::Write + Send> = match file {
        Some(file) => Box::new(file),
        None => Box::new(std::io::stdout()),
    };
    let writer = Output::start(sink).map_err(|error| format!("cannot start logging: {error}"))?;
    OUTPUT.set(writer.clone()).ok();
    let (filter, handle) = reload::Layer::new(filter(config.loglevel));
    // Logging can be started only once, so a second call keeps the first handle.
    RELOAD.set(handle).ok();
    set_format(config.log_format);
    let output =
        || tracing_subscriber::fmt::layer().with_target(false).with_ansi(false).with_writer(writer.clone());
    let for_journal = !to_file && lines::go_to_journal();
    let json = output().json().map_event_format(|inner| Lines { inner, for_journal, is_json: true });
    let text = output().map_event_format(|inner| Lines { inner, for_journal, is_json: false });
    let set = tracing_subscriber::registry().with(filter).with(text.and_then(json)).try_init();
    set.map_err(|error| format!("cannot start logging: {error}"))
}

/// Waits a while until all lines are written. Call it before the process ends.
pub fn flush() {
    OUTPUT.get().inspect(|output| output.finish());
}

/// CONFIG SET log-format: changes the format of the running log.
pub fn set_format(format: LogFormat) {
    lines::ARE_JSON.store(format == LogFormat::Json, Ordering::Relaxed);
}

/// CONFIG SET loglevel: changes the level of the running log.
pub fn set_level(level: LogLevel) {
    let Some(handle) = RELOAD.get() else { return };
    if let Err(error) = handle.reload(filter(level)) {
        tracing::error!(%error, "the log level could not be changed");
    }
}
