//! The format of a log line: as tracing writes it, with names instead of ids, and with a priority in front if
//! systemd's journal reads it.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::registry::LookupSpan;

use super::names;

/// Whether log lines are written as JSON instead of as plain text.
pub static ARE_JSON: AtomicBool = AtomicBool::new(false);

/// A log formatter that post-processes the lines of `inner`.
pub struct Lines<F> {
    /// Formats the line as tracing does.
    pub inner: F,
    /// systemd's journal reads the lines: `<3>` at the beginning marks an error (sd-daemon(3)).
    pub for_journal: bool,
    /// `inner` writes JSON. Otherwise people read the lines, so ids are replaced by names.
    pub is_json: bool,
}

impl<S, N, F> FormatEvent<S, N> for Lines<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if self.is_json != ARE_JSON.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut line = String::new();
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        if self.for_journal {
            write!(writer, "<{}>", priority(*event.metadata().level()))?;
        }
        writer.write_str(&if self.is_json { line.as_str().into() } else { names::with_names(&line) })
    }
}

/// The priority that syslog gives this level.
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

/// Whether standard output goes to systemd's journal: `JOURNAL_STREAM` names exactly this file
/// (systemd.exec(5)).
pub fn go_to_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    let Ok(output) = rustix::fs::fstat(std::io::stdout()) else { return false };
    stream == format!("{}:{}", output.st_dev, output.st_ino)
}
