//! One of the two clusters: finds its masters, and changes their roles. Any part of it may be down, and each
//! request may cross a long link, so all nodes are asked at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_ids::SLOT_COUNT;
use holdfast_storage::standby::format::{Id, Phase, Role, Standing, State, Survey, decode, encode};
use parking_lot::Mutex;

use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::nodes::NodeClient;
use crate::client::retry::reconnecting;
use crate::client::servers::Servers;
use crate::runtime::{Instant, in_parallel};

/// How long a node may take to connect and to report its state.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a change of a role may take. It waits for replicas and for the disk.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

const IN_NO_CLUSTER: &str = "is in no cluster: first run holdfast cluster create";

/// Connects to a node. Each answer may take `timeout`.
pub fn connect(address: &str, login: &Login, timeout: Duration) -> Result<NodeClient> {
    let mut client = NodeClient::at_within(LOOK_TIMEOUT, address, login)?;
    client.set_answer_timeout(timeout).map(|()| client)
}

/// Sends a subcommand of HF.STANDBY, and decodes its answer.
pub fn ask<T: serde::de::DeserializeOwned>(client: &mut NodeClient, name: &str, args: &[&[u8]]) -> Result<T> {
    Ok(decode(&client.call_with::<Vec<u8>>(&["HF.STANDBY", name], args)?)?)
}

/// The master of a shard, as it was seen last.
#[derive(Clone)]
pub struct Master {
    pub address: String,
    pub state: State,
    /// The master read its clock for `state` at some time within this range.
    pub asked: Range<Instant>,
}

impl Master {
    /// Whether the master accepts writes, and if not, why.
    pub fn standing(&self) -> Standing {
        self.state.role.standing
    }

    /// Whether the master got its role from being paired with `cluster`. A cluster that was recovered from
    /// one of the `ancestors` is superseded just as that ancestor would be. But it cannot be a source yet,
    /// because a master that rejects writes may have writes that the recovery has lost.
    pub fn has_peer(&self, cluster: Id, ancestors: &[Id]) -> bool {
        let peer = self.state.role.peer;
        peer == cluster || self.standing().phase == Phase::Open && ancestors.contains(&peer)
    }
}

/// A change of the role of the master with this index in [`Side::all`], and the steps that go with it.
pub type Change = (usize, Role, Vec<u8>);

#[derive(Default)]
struct Link {
    client: Option<NodeClient>,
    /// The cluster's nodes as this node lists them, and the version of the node's registry at that time.
    members: Option<(u64, Vec<String>)>,
}

/// A cluster, a replica set or a lone node.
pub struct Side {
    /// The cluster as the operator named it, without user and password.
    pub name: String,
    pub login: Login,
    /// The cluster's ID, once it is known. Nodes of other clusters are ignored from then on.
    pub cluster: Option<Id>,
    /// The clusters from which this cluster was recovered.
    pub ancestors: Vec<Id>,
    /// The masters with slots that have answered, in the order of their slots.
    pub masters: Vec<Master>,
    /// The masters without slots.
    pub idle: Vec<Master>,
    /// All shards of the cluster, including those that have not answered.
    pub shards: Vec<Id>,
    /// The state of a master of another cluster that has answered. It is set if that cluster was recovered
    /// from this cluster, or if no node of this cluster has answered.
    pub stranger: Option<State>,
    /// Why a node has not answered.
    error: Option<anyhow::Error>,
    seeds: Vec<String>,
    links: BTreeMap<String, Mutex<Link>>,
}

impl Side {
    /// The cluster at these addresses. Nothing is asked yet.
    pub fn new(name: &str, login: Login) -> Result<Self> {
        let servers = Servers::parse(name, login, None)?;
        ensure!(
            !servers.has_sentinels(),
            "sentinel:// is only for holdfast import: name a member as HOST:PORT"
        );
        let seeds = servers.addresses();
        let Servers { name, login, .. } = servers;
        // Fail now if a certificate cannot be read, because retrying would not help.
        login.client(&seeds[0])?;
        let links = seeds.iter().map(|seed| (seed.clone(), Mutex::default())).collect();
        let (masters, idle, shards) = Default::default();
        Ok(Self {
            name,
            login,
            cluster: None,
            ancestors: Vec::new(),
            masters,
            idle,
            shards,
            stranger: None,
            error: None,
            seeds,
            links,
        })
    }

    /// The command `holdfast standby VERB` for this cluster, with its login.
    pub fn command(&self, verb: &str) -> String {
        format!("holdfast standby {verb} --to {}{}", self.name, self.login.options(""))
    }

    /// As [`Self::command`], for a verb that also needs the source. Without `login`, the source is assumed to
    /// have the same user as this cluster.
    pub fn command_from(&self, verb: &str, source: &str, login: Option<&Login>) -> String {
        let guessed = Login { user: self.login.user.clone(), ..Login::default() };
        self.command(&format!("{verb} --from {source}{}", login.unwrap_or(&guessed).options("from-")))
    }

    /// The addresses of the cluster's nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.links.keys().cloned().collect()
    }

    /// Records the addresses of the cluster's nodes, in case the nodes that the operator named do not answer.
    pub fn remember(&mut self, cluster: Id, addresses: &[String]) {
        self.cluster = Some(cluster);
        addresses.iter().for_each(|address| _ = self.links.entry(address.clone()).or_default());
    }

    fn with_link<T>(
        &self,
        address: &str,
        timeout: Duration,
        work: impl FnOnce(&mut NodeClient, &mut Option<(u64, Vec<String>)>) -> Result<T>,
    ) -> Result<T> {
        let link = &mut *self.links.get(address).context("the node has left its cluster")?.lock();
        let connect = || connect(address, &self.login, timeout);
        reconnecting(&mut link.client, connect, |client| {
            client.set_answer_timeout(timeout)?;
            work(client, &mut link.members)
        })
    }

    fn look_at(&self, address: &str) -> Result<(State, Vec<String>)> {
        self.with_link(address, LOOK_TIMEOUT, |client, members| {
            let answer = ask(client, "STATE", &[]);
            if answer.as_ref().is_err_and(|error| Failure::of(error).is_unknown_command())
                && client.port_behind_sentinel()?.is_some()
            {
                // A sentinel-port only names the members, which are asked next.
                let mut own = client.connect_again(&self.login)?.at_own_port(&self.login)?;
                let members = own.cluster_nodes()?.iter().map(|node| node.address()).collect();
                let state: State = ask(&mut own, "STATE", &[])?;
                ensure!(state.cluster != Id::default(), "{address} {IN_NO_CLUSTER}");
                return Ok((State { is_master: false, ..state }, members));
            }
            let state: State = answer.map_err(|error| match Failure::of(&error) {
                failure if failure.is_unknown_command() => anyhow!(
                    "{address} is an older version, or not holdfast. To copy from Redis, use holdfast import --follow"
                ),
                Failure::NotTls => anyhow!(
                    "{address} does not speak TLS. Nodes that have both kinds of port need `tls-cluster yes`"
                ),
                _ => error,
            })?;
            ensure!(state.cluster != Id::default(), "{address} {IN_NO_CLUSTER}");
            if members.as_ref().is_none_or(|(version, _)| *version != state.registry_version) {
                let nodes = client.members()?.unwrap_or_default();
                *members = Some((state.registry_version, nodes.iter().map(|node| node.address()).collect()));
            }
            Ok((state, members.clone().unwrap_or_default().1))
        })
    }

    /// Asks all nodes for their states.
    pub fn look(&mut self) {
        let mut asked = BTreeSet::new();
        let mut answers = Vec::new();
        let mut strangers = Vec::new();
        let mut error = None;
        loop {
            let mut new = self.addresses();
            new.retain(|address| asked.insert(address.clone()));
            if new.is_empty() {
                break;
            }
            let began = Instant::now();
            let look = |address: String| (self.look_at(&address), began..Instant::now(), address);
            for (answer, asked, address) in in_parallel(new, look) {
                match answer {
                    Ok((state, members)) if *self.cluster.get_or_insert(state.cluster) == state.cluster => {
                        self.remember(state.cluster, &members);
                        answers.push((Master { address, state, asked }, members));
                    }
                    Ok((state, _)) => {
                        error = Some(anyhow!(
                            "another cluster answers at {address}. If it was recovered or rebuilt, run holdfast standby copy-again"
                        ));
                        strangers.push(state);
                    }
                    Err(failure) => error = error.or(Some(failure)),
                }
            }
        }
        if let Some((newest, members)) =
            answers.iter().max_by_key(|(it, all)| (it.state.registry_version, all.len()))
        {
            let answered = |address: &String| answers.iter().any(|(it, _)| it.address == *address);
            self.links.retain(|it, _| members.contains(it) || self.seeds.contains(it) || answered(it));
            self.shards.clone_from(&newest.state.shards);
            self.ancestors.clone_from(&newest.state.ancestors);
        }
        // The lost machines of the cluster from which this one was recovered may have come back, and must not
        // hide the recovered cluster.
        let is_recovered = |it: &State| self.cluster.is_some_and(|own| it.ancestors.contains(&own));
        strangers.retain(|it| answers.is_empty() || is_recovered(it));
        self.stranger = strangers.into_iter().max_by_key(|it| it.role.peer);
        let mut masters =
            Vec::from_iter(answers.into_iter().map(|(it, _)| it).filter(|it| it.state.is_master));
        // If a node has two addresses, use the one that the operator named, because it may be the only one
        // that is reachable from here.
        masters.sort_by_key(|it| (it.state.end.epoch, self.seeds.contains(&it.address)));
        let by_shard = BTreeMap::from_iter(masters.into_iter().map(|it| (it.state.shard, it)));
        (self.masters, self.idle) = by_shard.into_values().partition(|it| it.state.slots.count() > 0);
        self.masters.sort_by_key(|it| it.state.slots.first());
        self.error = error;
    }

    /// Checks that a master has answered for each slot, and that no cluster recovered from this one has
    /// answered in its place.
    pub fn check_whole(&self) -> Result<()> {
        let served: usize = self.masters.iter().map(|it| it.state.slots.count()).sum();
        match &self.error {
            _ if served == usize::from(SLOT_COUNT) && self.stranger.is_none() => Ok(()),
            Some(error) => Err(Failure::of(error).clone().saying(format!("{}: {error:#}", self.name))),
            None => Err(anyhow!("{}: not all slots have a master; holdfast status says why", self.name)),
        }
    }

    /// All masters; those without slots come last.
    pub fn all(&self) -> impl Iterator<Item = &Master> {
        self.masters.iter().chain(&self.idle)
    }

    /// Whether every master that was opened to writes had a complete copy of its slots at that time.
    /// Otherwise the cluster may lack data that it had as a standby.
    pub fn has_opened_whole(&self) -> bool {
        let opened = self.all().filter_map(|it| it.state.opened.as_ref());
        opened.map(|it| it.slots.count()).sum::<usize>() >= SLOT_COUNT.into()
    }

    /// A master that does not follow the source, although other masters do and no switch or promotion is
    /// under way. Such a master was assigned its slots by hand, or has missed a change of the roles.
    pub fn stray(&self) -> Option<&Master> {
        let term = self.masters.iter().map(Master::standing).find(|it| it.phase == Phase::Following)?.term;
        let is_opening = self.all().any(|it| it.standing().phase == Phase::Open && it.standing().term > term);
        let is_stray = |it: Standing| it.phase != Phase::Following && !it.is_switching;
        self.masters.iter().find(|it| !is_opening && is_stray(it.standing()))
    }

    /// The master of slot 0, which decides a switch to this cluster.
    pub fn first(&self) -> Option<&Master> {
        self.masters.first().filter(|it| it.state.slots.first() == Some(0))
    }

    /// Changes roles, each only if it is still the one that was seen. After an error any of the changes may
    /// have been made.
    pub fn change(&mut self, changes: Vec<Change>, timeout: Duration) -> Result<()> {
        let began = Instant::now();
        let changed = in_parallel(changes, |(index, to, steps)| {
            let Master { address, state, .. } = self.all().nth(index).context("the master is gone")?;
            let args = [&encode(&state.role)[..], &encode(&to), &steps];
            self.with_link(address, timeout, |client, _| Ok((index, ask::<State>(client, "CHANGE", &args)?)))
        });
        let mut store = |(index, state): (usize, State)| {
            self.masters
                .iter_mut()
                .chain(&mut self.idle)
                .nth(index)
                .into_iter()
                .for_each(|it| (it.state, it.asked) = (state.clone(), began..Instant::now()));
        };
        let stored = changed.into_iter().map(|done| done.map(&mut store));
        stored.collect::<Vec<_>>().into_iter().collect()
    }

    /// Changes the role of the first master.
    pub fn change_first(&mut self, edit: impl FnOnce(&mut Role)) -> Result<()> {
        let mut role = self.first().context("the master of slot 0 does not answer")?.state.role.clone();
        edit(&mut role);
        self.change(vec![(0, role, Vec::new())], CHANGE_TIMEOUT)
    }

    /// Asks each master to survey all of its slots.
    pub fn survey(&self, timeout: Duration) -> Result<Survey> {
        let surveys = in_parallel(&self.masters, |Master { address, .. }| {
            let state: State =
                self.with_link(address, timeout, |client, _| ask(client, "STATE", &[b"FULL"]))?;
            state.survey.with_context(|| format!("{address} is no longer a master"))
        });
        Ok(total(surveys.into_iter().collect::<Result<Vec<_>>>()?))
    }

    /// Returns a message if `source` uses a database or a feature that clients of this cluster could not use.
    pub fn missing_feature(&self, source: &Self) -> Option<String> {
        self.missing_databases(source).or_else(|| self.missing_search(source))
    }

    fn missing_search(&self, source: &Self) -> Option<String> {
        let has_indexes = source.masters.iter().any(|it| it.state.has_indexes && !it.state.cannot_search);
        let unable = self.masters.iter().find(|it| it.state.cannot_search && has_indexes)?;
        Some(format!(
            "the source has search indexes, and {} answers no search: it is part of a sharded cluster, has 'search-indexes no', or lacks the memory for an index",
            unable.address
        ))
    }

    /// Returns a message if `source` has keys in a database that clients of this cluster could not select.
    pub fn missing_databases(&self, source: &Self) -> Option<String> {
        let highest = source.masters.iter().map(|it| it.state.highest_database).max()?;
        let short = self.masters.iter().find(|it| it.state.databases <= highest.into())?;
        Some(format!(
            "the source uses database {highest}, which {} lacks. Raise `cluster-databases` at the standby's nodes, or `databases` in a replica set",
            short.address
        ))
    }
}

/// The survey of a cluster, from those of its masters.
pub fn total(surveys: impl IntoIterator<Item = Survey>) -> Survey {
    surveys.into_iter().fold(Survey::default(), |all, one| Survey {
        keys: all.keys + one.keys,
        tokens: all.tokens.max(one.tokens),
        is_moving: all.is_moving || one.is_moving,
    })
}
