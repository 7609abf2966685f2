//! The sections of INFO that have a line for each command or error code.

use std::fmt::Write as _;

use holdfast_protocol::command_table::RowNumber;

use crate::node::Node;

/// Appends one line of INFO.
pub fn line(text: &mut String, content: std::fmt::Arguments<'_>) {
    write!(text, "{content}\r\n").expect("writing to a String cannot fail");
}

/// `# Commandstats`: the calls and the time of each command that was used.
pub fn commandstats(node: &Node, text: &mut String) {
    for row in RowNumber::all() {
        let stats = node.stats.command(row);
        let calls = stats.calls();
        let microseconds = stats.nanoseconds.get() / 1000;
        if calls > 0 || stats.rejected.get() > 0 || stats.failed.get() > 0 {
            line(
                text,
                format_args!(
                    "cmdstat_{}:calls={calls},usec={microseconds},usec_per_call={:.2},rejected_calls={},failed_calls={}",
                    row.spec().name,
                    microseconds as f64 / calls.max(1) as f64,
                    stats.rejected.get(),
                    stats.failed.get(),
                ),
            );
        }
    }
}

/// `# Latencystats`: the percentiles of the time of each command that was used.
pub fn latencystats(node: &Node, text: &mut String) {
    let config = node.config.snapshot();
    for row in RowNumber::all().filter(|_| config.latency_tracking) {
        let stats = node.stats.command(row);
        if stats.histogram().is_empty() {
            continue;
        }
        let percentiles = config.latency_tracking_info_percentiles.iter().filter_map(|percent| {
            let took = stats.percentile(percent.parse().ok()?);
            Some(format!("p{percent}={:.3}", took.nanoseconds() as f64 / 1000.0))
        });
        let percentiles = percentiles.collect::<Vec<_>>().join(",");
        line(text, format_args!("latency_percentiles_usec_{}:{percentiles}", row.spec().name));
    }
}

/// `# Errorstats`: how often each error code was sent.
pub fn errorstats(node: &Node, text: &mut String) {
    for (code, count) in node.stats.errors() {
        line(text, format_args!("errorstat_{code}:count={count}"));
    }
}
