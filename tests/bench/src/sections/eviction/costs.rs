//! The processor time of a SET of a new key on a full node, which has to evict another key.

use anyhow::{Result, ensure};
use holdfast_harness::client::Client;

use super::limit::{Evicts, Policy, configure, present_bytes};
use crate::findings::{Bound, Finding, Findings};
use crate::load_generator::{self, Class, Pace, Request, Template, Until};
use crate::machine::cpu_seconds;
use crate::programs::Kind;
use crate::sections::context::{CLIENTS, SectionContext, VALUE_SIZE, set_request};
use crate::servers::{Launch, Server};
use crate::statistics::{median, short};

/// With fewer keys, the buffers of the clients alone could exceed `maxmemory`.
const KEYS_MIN: u64 = 30_000;

/// A server whose keys fill its `maxmemory`.
struct FullServer<'a> {
    server: Server,
    request: &'a Template,
    /// The number of keys that were ever written.
    written: u64,
}

impl<'a> FullServer<'a> {
    fn start(context: &SectionContext<'_>, kind: Kind, request: &'a Template) -> Result<Self> {
        let server = context.start(&Launch::of(kind).without_rewrites())?;
        let written = context.keys().max(KEYS_MIN);
        context.fill(&server, request, written)?;
        let bytes = present_bytes(&mut Client::connect(server.port)?)?;
        configure(server.port, "maxmemory", &bytes.to_string())?;
        Ok(Self { server, request, written })
    }

    /// Writes `count` new keys, and returns the microseconds of processor time for each.
    fn cpu_us(&mut self, pipeline: usize, count: u64) -> Result<f64> {
        let next = Box::new(|out: &mut Vec<u8>| {
            self.request.write(out, self.written);
            self.written += 1;
            Request::of(0)
        });
        let mut classes = [Class { clients: CLIENTS, pipeline, pace: Pace::Closed, next }];
        let before = cpu_seconds(self.server.pid())?;
        let outcome = load_generator::run(self.server.port, 1, &mut classes, Until::Requests(count))?;
        Ok((cpu_seconds(self.server.pid())? - before) * 1e6 / outcome.answered() as f64)
    }
}

/// Adds two rows for each policy: without a pipeline, and with one.
pub fn measure(context: &SectionContext<'_>, policies: &[Policy], findings: &mut Findings) -> Result<()> {
    for group in policies.chunk_by(|one, next| (one.evicts, one.peer) == (next.evicts, next.peer)) {
        let request = match group[0].evicts {
            Evicts::AllKeys => set_request(),
            Evicts::VolatileKeys => {
                Template::of(&["SET", "key:############", &"x".repeat(VALUE_SIZE), "EX", "86400"])
            }
        };
        let start = |kind| FullServer::start(context, kind, &request);
        let mut servers = [start(Kind::Holdfast)?, start(group[0].peer)?];
        for Policy { name: policy, peer, .. } in group {
            for full in &mut servers {
                configure(full.server.port, "maxmemory-policy", policy)?;
                // The first run also evicts keys for the buffers of its clients, so it does not count.
                full.cpu_us(16, context.count(20_000).max(2000))?;
                let evicted = full.server.number("stats", "evicted_keys")?;
                ensure!(evicted > 0.0, "{} does not evict under {policy}", full.server.kind.name());
            }
            for (pipeline, count) in [(1, context.count(30_000)), (16, context.count(80_000))] {
                let work = format!("a SET that evicts, `{policy}`, {pipeline} per batch");
                context.announce(&work);
                let rounds = context.in_turn(&[0, 1], |&index| servers[index].cpu_us(pipeline, count))?;
                let ratios = rounds[0].iter().zip(&rounds[1]).map(|(ours, theirs)| ours / theirs).collect();
                let [ours, theirs] = [0, 1].map(|index| short(median(rounds[index].iter().copied())));
                let figures = format!("{ours} µs; {}: {theirs} µs", peer.name());
                findings.rows.push(Finding::from_ratio(&work, "CPU", ratios, Bound::AtMost(1.1), &figures));
            }
        }
    }
    findings.paragraph(
        "Processor time: `maxmemory` is what each server needs for its first keys, and every further SET writes \
         a new key. The keys have an expiry only under the `volatile` policies.",
    );
    Ok(())
}
