//! Measures the stages of a search for FT.PROFILE.

use holdfast_protocol::command_table::errors::CommandResult;
use holdfast_storage::platform::clock::monotonic_us;

use crate::item::{Item, text, texts};
use crate::outline::{Detail, Outline};
use crate::query::Query;
use crate::schema::Schema;

/// Receives the progress of a search. The default profiler ignores it, and reads no clock.
#[derive(Default)]
pub(crate) struct Profiler(Option<Measurements>);

struct Measurements {
    detail: Detail,
    began_us: u64,
    /// When the previous stage ended.
    lap_us: u64,
    parsing_us: u64,
    outline: Option<Outline>,
    stages: Vec<Item>,
}

fn milliseconds(us: u64) -> Item {
    Item::Number(us as f64 / 1000.0)
}

impl Measurements {
    /// Ends a stage, and returns its duration in microseconds.
    fn lap(&mut self) -> u64 {
        let now_us = monotonic_us();
        now_us - std::mem::replace(&mut self.lap_us, now_us)
    }
}

impl Profiler {
    /// A profiler that measures from now on.
    pub fn start(detail: Detail) -> Self {
        let now_us = monotonic_us();
        let (parsing_us, outline, stages) = Default::default();
        Self(Some(Measurements { detail, began_us: now_us, lap_us: now_us, parsing_us, outline, stages }))
    }

    /// Notes that the request has been parsed.
    pub fn end_parsing(&mut self) {
        if let Some(measurements) = &mut self.0 {
            measurements.parsing_us = measurements.lap();
        }
    }

    /// Notes that a stage has ended with this many results. If the search is retried, its stages are listed
    /// again.
    pub fn end_stage(&mut self, kind: &str, results: usize) {
        if let Some(measurements) = &mut self.0 {
            let time = milliseconds(measurements.lap());
            let pairs =
                vec![("Type", text(kind)), ("Time", time), ("Results processed", Item::Count(results))];
            measurements.stages.push(Item::Map(pairs));
        }
    }

    /// Notes the query. It must have run, so that the frequencies of its words are known.
    pub fn note_query(&mut self, query: &Query, schema: &Schema) -> CommandResult {
        if let Some(measurements) = &mut self.0 {
            measurements.outline = Some(Outline::of(query, schema)?);
        }
        Ok(())
    }

    /// The profile, in the form that Redis gives to a deployment with one shard.
    pub fn finish(self) -> Item {
        let shard = self.0.map(|Measurements { detail, began_us, parsing_us, outline, stages, .. }| {
            let mut pairs = vec![
                ("Total profile time", milliseconds(monotonic_us() - began_us)),
                ("Parsing time", milliseconds(parsing_us)),
                // Parsing already produces the pipeline.
                ("Pipeline creation time", milliseconds(0)),
                ("Warning", texts(&["None"])),
            ];
            pairs.extend(outline.map(|outline| ("Iterators profile", outline.to_item(detail))));
            pairs.push(("Result processors profile", Item::List(stages)));
            Item::Map(pairs)
        });
        Item::Map(vec![("Shards", Item::List(Vec::from_iter(shard))), ("Coordinator", Item::Map(Vec::new()))])
    }
}
