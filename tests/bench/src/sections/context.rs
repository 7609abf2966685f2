//! Context shared by all sections: the scale, the servers, and rounds that measure both servers in turn.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use crate::load_generator::{self, Class, Outcome, Pace, Request, Template, Until};
use crate::machine::{CoreChoice, Cores};
use crate::measure::one_round;
use crate::options::Options;
use crate::programs::Kind;
use crate::servers::{Launch, Server};

/// Number of clients, unless a section says something else.
pub const CLIENTS: usize = 50;
/// Bytes of a value.
pub const VALUE_SIZE: usize = 100;
/// Bytes of a key.
pub const KEY_SIZE: usize = 16;
/// GET as a kind of request in mixed loads: its index in [`Outcome::kinds`].
pub const GET: usize = 0;
/// SET as a kind of request in mixed loads: its index in [`Outcome::kinds`].
pub const SET: usize = 1;

/// What a section needs to start servers and to measure them.
pub struct SectionContext<'a> {
    /// The command line.
    pub options: &'a Options,
    /// The cores on which servers and load run.
    pub cores: &'a Cores,
    /// The directory in which servers get their data directories.
    pub below: PathBuf,
    began: Instant,
}

impl<'a> SectionContext<'a> {
    /// Servers get their data directories in `below`.
    pub fn new(options: &'a Options, cores: &'a Cores, below: &Path) -> Self {
        Self { options, cores, below: below.to_owned(), began: Instant::now() }
    }

    /// Prints a line about progress, with the time since the start.
    pub fn announce(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs();
        eprintln!("{:3}:{:02}  {text}", seconds / 60, seconds % 60);
    }

    /// A number, multiplied by `--scale`; at least 20.
    pub fn count(&self, full: u64) -> u64 {
        ((full as f64 * self.options.scale) as u64).max(20)
    }

    /// A number of seconds, multiplied by `--scale`; at least 0.1 s.
    pub fn seconds(&self, full: f64) -> Duration {
        Duration::from_secs_f64((full * self.options.scale).max(0.1))
    }

    /// Number of keys: 1 M, multiplied by `--scale`.
    pub fn keys(&self) -> u64 {
        self.count(1_000_000)
    }

    /// Number of pairs of runs.
    pub fn rounds(&self) -> usize {
        usize::from(self.options.rounds)
    }

    /// The `rows` that `--rows` names, or all rows without that option.
    ///
    /// # Errors
    /// When it names a row that the section does not have.
    pub fn chosen_rows<T: Copy>(&self, rows: &[(&'static str, T)]) -> Result<Vec<(&'static str, T)>> {
        let (asked, known) = (&self.options.rows, rows.iter().map(|(name, _)| *name).collect::<Vec<_>>());
        if let Some(unknown) = asked.iter().find(|name| !known.contains(&name.as_str())) {
            bail!("--rows {unknown}: there is no such row; there are {}", known.join(", "));
        }
        let is_asked = |name: &str| asked.is_empty() || asked.iter().any(|asked| asked == name);
        Ok(rows.iter().copied().filter(|(name, _)| is_asked(name)).collect())
    }

    /// Starts a server.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start(&self, launch: &Launch) -> Result<Server> {
        Server::start(launch, &self.below, self.cores)
    }

    /// Starts holdfast and the first peer. The result has holdfast first.
    ///
    /// # Errors
    /// When one does not start.
    pub fn start_both(&self, launch: impl Fn(Kind) -> Launch) -> Result<[Server; 2]> {
        Ok([self.start(&launch(Kind::Holdfast))?, self.start(&launch(Kind::FIRST_PEER))?])
    }

    /// Starts holdfast and all peers.
    ///
    /// # Errors
    /// When one does not start.
    pub fn start_all(&self, launch: impl Fn(Kind) -> Launch) -> Result<Vec<Server>> {
        Kind::all().into_iter().map(|kind| self.start(&launch(kind))).collect()
    }

    /// Runs `work` with this process (the load generator) and the programs that it starts pinned to `core`.
    ///
    /// # Errors
    /// The error of `work`, or when taskset fails.
    pub fn on_cores<T>(&self, core: CoreChoice, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.cores.pin_this_process(core)?;
        let result = work();
        self.cores.pin_this_process(CoreChoice::LoadCore)?;
        result
    }

    /// Measures each item of `all` once per round, in turn. Returns one list of results per item.
    ///
    /// # Errors
    /// The first error of `measure`.
    pub fn in_turn<S, T>(&self, all: &[S], mut measure: impl FnMut(&S) -> Result<T>) -> Result<Vec<Vec<T>>> {
        let mut results: Vec<Vec<T>> = all.iter().map(|_| Vec::new()).collect();
        for round in 0..self.rounds() {
            results.iter_mut().zip(one_round(all, round, &mut measure)?).for_each(|(own, new)| own.push(new));
        }
        Ok(results)
    }

    /// Measures one thing on both servers, once per round. The servers take turns to go first, but each
    /// returned pair has holdfast's result first.
    ///
    /// # Errors
    /// The first error of `measure`.
    pub fn pairs<T>(&self, what: &str, mut measure: impl FnMut(Kind) -> Result<T>) -> Result<Vec<[T; 2]>> {
        let mut pairs = Vec::new();
        for round in 0..self.rounds() {
            self.announce(&format!("{what}, round {} of {}", round + 1, self.rounds()));
            let order = if round.is_multiple_of(2) { Kind::BOTH } else { [Kind::FIRST_PEER, Kind::Holdfast] };
            let mut measure = |kind: Kind| measure(kind).with_context(|| format!("{what}, {}", kind.name()));
            let (first, second) = (measure(order[0])?, measure(order[1])?);
            pairs.push(if round.is_multiple_of(2) { [first, second] } else { [second, first] });
        }
        Ok(pairs)
    }

    /// Sends this request once for each number below `count`, in order, many at a time.
    ///
    /// # Errors
    /// When a connection fails or the server answers with an error.
    pub fn fill(&self, server: &Server, template: &Template, count: u64) -> Result<Outcome> {
        let mut number = 0;
        let next = Box::new(move |out: &mut Vec<u8>| {
            template.write(out, number % count);
            number += 1;
            Request::of(0)
        });
        let class = Class { clients: 8, pipeline: 64, pace: Pace::Closed, next };
        load_generator::run(server.port, 1, &mut [class], Until::Requests(count))
            .with_context(|| format!("filling {}", server.kind.name()))
    }
}

/// The element of a pair that belongs to this server.
pub fn of_server<T>(pair: &[T; 2], kind: Kind) -> &T {
    &pair[kind.index()]
}

/// The ratio holdfast / peer of a measurement, for each pair in which it is a finite number.
pub fn ratios<T>(pairs: &[[T; 2]], figure: impl Fn(&T) -> f64) -> Vec<f64> {
    let ratio = |[holdfast, redis]: &[T; 2]| figure(holdfast) / figure(redis);
    pairs.iter().map(ratio).filter(|ratio| ratio.is_finite()).collect()
}

/// `SET key:… value`
pub fn set_request() -> Template {
    Template::of(&["SET", "key:############", &"x".repeat(VALUE_SIZE)])
}

/// `GET key:…`
pub fn get_request() -> Template {
    Template::of(&["GET", "key:############"])
}

/// Connections that send this request with random numbers below `keys`.
pub fn random<'a>(
    clients: usize,
    pipeline: usize,
    pace: Pace,
    kind: usize,
    template: &'a Template,
    keys: u64,
) -> Class<'a> {
    let mut rng = fastrand::Rng::with_seed(clients as u64 + 1);
    let next = Box::new(move |out: &mut Vec<u8>| {
        template.write(out, rng.u64(..keys));
        Request::of(kind)
    });
    Class { clients, pipeline, pace, next }
}
