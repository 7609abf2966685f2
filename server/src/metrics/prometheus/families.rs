//! Metrics that are collected in any order, and then encoded by their names. The node owns the counters; the
//! Prometheus library only encodes them.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// The value of a series.
pub struct Value(f64);

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self(value)
    }
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self(value as f64)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self(value.into())
    }
}

#[derive(Debug)]
struct Series {
    labels: Vec<(&'static str, String)>,
    /// For a histogram: the sum.
    value: f64,
    /// For a histogram: each bucket's upper bound, and its own count.
    steps: Vec<(f64, u64)>,
}

/// The series of one name.
#[derive(Debug)]
pub struct Family {
    help: &'static str,
    kind: MetricType,
    series: Vec<Series>,
}

impl Family {
    /// Adds a series.
    pub fn set(&mut self, labels: &[(&'static str, &str)], value: impl Into<Value>) {
        self.set_steps(labels, value.into().0, Vec::new());
    }

    /// Adds a series for each state: 1 for the present one, 0 for the others.
    pub fn one_of(&mut self, label: &'static str, states: &[&str], present: &str) {
        states.iter().for_each(|state| self.set(&[(label, state)], *state == present));
    }

    /// Adds a histogram. Its last bucket counts all values above the other buckets.
    pub fn set_steps(&mut self, labels: &[(&'static str, &str)], sum: f64, mut steps: Vec<(f64, u64)>) {
        if let Some((bound, _)) = steps.last_mut() {
            *bound = f64::INFINITY;
        }
        let labels = labels.iter().map(|&(name, value)| (name, value.to_owned())).collect();
        self.series.push(Series { labels, value: sum, steps });
    }
}

/// All metrics of one scrape.
#[derive(Default, Debug)]
pub struct Families(BTreeMap<&'static str, Family>);

impl Families {
    fn family(&mut self, name: &'static str, help: &'static str, kind: MetricType) -> &mut Family {
        self.0.entry(name).or_insert(Family { help, kind, series: Vec::new() })
    }

    /// A value that goes up and down.
    pub fn gauge(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.family(name, help, MetricType::Gauge)
    }

    /// A value that only grows. `_total` is added to its name.
    pub fn counter(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.family(name, help, MetricType::Counter)
    }

    /// A histogram: counts of values by bucket.
    pub fn histogram(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.family(name, help, MetricType::Histogram)
    }

    /// The text for Prometheus.
    pub fn encode(self) -> Option<String> {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).ok().map(|()| text)
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, family) in &self.0 {
            let mut encoder = encoder.encode_descriptor(name, family.help, None, family.kind)?;
            for Series { labels, value, steps } in &family.series {
                let mut encoder = encoder.encode_family(labels)?;
                match family.kind {
                    MetricType::Counter => encoder.encode_counter::<NoLabelSet, _, f64>(value, None)?,
                    MetricType::Histogram => {
                        let count = steps.iter().map(|(_, count)| count).sum();
                        encoder.encode_histogram::<NoLabelSet>(*value, count, steps, None)?;
                    }
                    _ => encoder.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}
