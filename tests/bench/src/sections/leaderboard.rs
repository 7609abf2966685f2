//! A sorted set under load: partitioned over masters, or an ordinary one in one peer.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use holdfast_harness::client::encode;
use holdfast_ids::{SLOT_COUNT, SlotId};

use super::context::SectionContext;
use crate::load_generator::{self, Class, Outcome, Pace, Request, Template, Until};
use crate::machine::{CoreChoice, cpu_seconds, status_kib};
use crate::programs::Kind;
use crate::servers::{Launch, Server};

/// Members in one ZADD while the set is filled.
const BATCH: u64 = 100;
/// How long the masters may take to form a cluster.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server through which clients reach the set.
pub struct Coordinator {
    /// The server.
    pub server: Server,
    /// The set's name there.
    pub name: String,
}

/// A sorted set, and all servers that have its members. Each of them is a coordinator.
pub struct Leaderboard {
    /// The servers.
    pub coordinators: Vec<Coordinator>,
}

/// The result of a load on a [`Leaderboard`].
pub struct Measured {
    /// Requests per second.
    pub rate: f64,
    /// Median latency at the slowest coordinator.
    pub p50_us: f64,
    /// The same for the 99th percentile.
    pub p99_us: f64,
    /// For each server the CPU time that it used, divided by the requests at all coordinators.
    pub cpu_us: Vec<f64>,
}

impl Measured {
    /// CPU time of all servers together for one request.
    pub fn cpu_us_of_all(&self) -> f64 {
        self.cpu_us.iter().sum()
    }

    /// CPU time of the busiest server for one request of the whole load.
    pub fn cpu_us_of_busiest(&self) -> f64 {
        self.cpu_us.iter().copied().fold(0.0, f64::max)
    }
}

impl Coordinator {
    /// The request with these arguments. The argument `board` stands for the set's name.
    pub fn template(&self, args: &[&str]) -> Template {
        let own = |word: &&str| if *word == "board" { self.name.clone() } else { (*word).to_owned() };
        Template::of(&args.iter().map(own).collect::<Vec<String>>())
    }
}

impl Leaderboard {
    /// A partitioned sorted set on a new cluster of this many masters, which have no replicas.
    ///
    /// # Errors
    /// When a master fails, or they do not form a cluster.
    pub fn partitioned(context: &SectionContext<'_>, masters: usize) -> Result<Self> {
        let launch = Launch::of(Kind::Holdfast).without_rewrites().at(CoreChoice::BothCores);
        let start = |_| Server::start_alone(&launch, &context.below, context.cores);
        let servers = (0..masters).map(start).collect::<Result<Vec<_>>>()?;
        let until_all = |text: &str| -> Result<()> {
            let deadline = Instant::now() + TIMEOUT;
            let is_missing = |server: &Server| -> Result<bool> {
                Ok(!server.ask(&["CLUSTER", "INFO"])?.text().contains(text))
            };
            while servers.iter().map(is_missing).collect::<Result<Vec<bool>>>()?.contains(&true) {
                ensure!(Instant::now() < deadline, "the masters do not reach {text}");
                std::thread::sleep(Duration::from_millis(50));
            }
            Ok(())
        };
        for server in &servers[1..] {
            server.ask(&["CLUSTER", "MEET", "127.0.0.1", &servers[0].port.to_string()])?;
        }
        until_all(&format!("cluster_known_nodes:{masters}"))?;
        let first = |master: usize| usize::from(SLOT_COUNT) * master / masters;
        for (master, server) in servers.iter().enumerate() {
            let range = [first(master).to_string(), (first(master + 1) - 1).to_string()];
            let reply = server.ask(&["CLUSTER", "ADDSLOTSRANGE", &range[0], &range[1]])?;
            ensure!(reply.is_ok(), "a master takes no slots: {reply}");
        }
        until_all("cluster_state:ok")?;
        let mut coordinators: Vec<Coordinator> = Vec::new();
        for (master, server) in servers.into_iter().enumerate() {
            let slots = first(master)..first(master + 1);
            let mut names = (0..).map(|number| format!("board{{{number}}}"));
            let is_here = |name: &String| slots.contains(&SlotId::from_key(name.as_bytes()).index());
            let name = names.find(is_here).context("every slot has names")?;
            let mut args = vec!["HF.ZPARTITION", &name];
            args.extend(coordinators.first().into_iter().flat_map(|first| ["ALIAS", &first.name]));
            let reply = server.ask(&args)?;
            ensure!(reply.is_ok(), "{args:?} is answered {reply}");
            coordinators.push(Coordinator { server, name });
        }
        Ok(Self { coordinators })
    }

    /// An ordinary sorted set in one peer.
    ///
    /// # Errors
    /// When the server does not start.
    pub fn ordinary(context: &SectionContext<'_>) -> Result<Self> {
        let launch = Launch::of(Kind::FIRST_PEER).without_rewrites().at(CoreChoice::BothCores);
        Ok(Self {
            coordinators: vec![Coordinator { server: context.start(&launch)?, name: "board".to_owned() }],
        })
    }

    /// The name of the servers' program.
    pub fn name(&self) -> &'static str {
        self.coordinators[0].server.kind.name()
    }

    /// Adds members with random scores, many with each request.
    ///
    /// # Errors
    /// When a server fails.
    pub fn fill(&self, count: u64) -> Result<()> {
        let Coordinator { server, name } = &self.coordinators[0];
        let (mut number, mut rng) = (0, fastrand::Rng::with_seed(3));
        let next = Box::new(move |out: &mut Vec<u8>| {
            let mut args = vec!["ZADD".to_owned(), name.clone()];
            for _ in 0..BATCH {
                args.extend([rng.u64(..count).to_string(), format!("member:{:09}", number % count)]);
                number += 1;
            }
            out.extend_from_slice(&encode(&args));
            Request::of(0)
        });
        let class = Class { clients: 8, pipeline: 1, pace: Pace::Closed, next };
        load_generator::run(server.port, 1, &mut [class], Until::Requests(count.div_ceil(BATCH)))
            .with_context(|| format!("filling {}", server.kind.name()))?;
        Ok(())
    }

    /// Runs a load at each coordinator, all at the same time. `run` gets the coordinator's number and the
    /// coordinator.
    ///
    /// # Errors
    /// When a server fails.
    pub fn load(&self, run: impl Fn(usize, &Coordinator) -> Result<Outcome> + Sync) -> Result<Measured> {
        let cpu = || -> Result<Vec<f64>> {
            self.coordinators.iter().map(|coordinator| cpu_seconds(coordinator.server.pid())).collect()
        };
        let before = cpu()?;
        let outcomes: Vec<Outcome> = std::thread::scope(|scope| {
            let run = &run;
            let coordinators = self.coordinators.iter().enumerate();
            let running: Vec<_> = coordinators
                .map(|(number, coordinator)| scope.spawn(move || run(number, coordinator)))
                .collect();
            let ended = running.into_iter().map(|one| one.join().expect("the load does not panic"));
            ended.collect::<Result<Vec<_>>>()
        })?;
        let after = cpu()?;
        let answered = outcomes.iter().map(Outcome::answered).sum::<u64>().max(1) as f64;
        let slowest = |quantile| outcomes.iter().map(|one| one.latency_us(0, quantile)).fold(0.0, f64::max);
        Ok(Measured {
            rate: outcomes.iter().map(Outcome::rate_of_all).sum(),
            p50_us: slowest(0.5),
            p99_us: slowest(0.99),
            cpu_us: after
                .iter()
                .zip(&before)
                .map(|(after, before)| (after - before) * 1e6 / answered)
                .collect(),
        })
    }

    /// Resident memory of each server.
    ///
    /// # Errors
    /// When a server has ended.
    pub fn memory_kib(&self) -> Result<Vec<u64>> {
        self.coordinators.iter().map(|coordinator| status_kib(coordinator.server.pid(), "VmRSS")).collect()
    }
}
