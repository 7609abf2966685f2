//! `holdfast cluster rebalance`: migrates slots from masters with too much data to masters with too little,
//! while all of them serve. Without `--force`, no slots move to a shard with fewer copies.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::slots::slot_plan::PlannedMigration;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::copies::{Route, Shortfall, find_shortfall};
use super::migration::{move_slots, wait_for_migrations};
use super::shares;
use super::task::{Task, check_answers, master_of};
use crate::client::errors::Failure;
use crate::client::login::Login;
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::print::human_bytes;

/// Number of slots that one CLUSTER MIGRATESLOTS command moves. The progress bar advances after each command.
const SLOTS_AT_ONCE: usize = 1024;
/// Number of slots that one letter represents in the printed diagram of slot owners.
const SLOTS_PER_LETTER: usize = 256;
/// Number of slots of a cluster.
const SLOTS: usize = holdfast_ids::SLOT_COUNT as usize;
/// About how much memory a slot takes besides its keys.
const BYTES_PER_SLOT: u64 = 64;

/// Arguments of `holdfast cluster rebalance`.
#[derive(Args)]
pub struct RebalanceArguments {
    #[command(flatten)]
    cluster: NamedNode,
    /// Weight of this member's shard: one with weight 2 gets twice as much data as the others, which have
    /// weight 1; one with weight 0 gets no slots
    #[arg(long, value_name = "HOST:PORT=WEIGHT", value_parser = weight)]
    weight: Vec<(String, f64)>,
    /// Only show what would be moved
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    copies: CopiesOption,
}

/// The `--force` option, which all commands that move slots accept.
#[derive(Args, Clone, Copy)]
pub(super) struct CopiesOption {
    /// Move slots even to a shard that keeps fewer copies of the data, keeps its copies on fewer machines,
    /// or would exceed its maxmemory
    #[arg(long)]
    pub(super) force: bool,
}

impl CopiesOption {
    /// Calls [`find_shortfall`], unless the operator has accepted fewer copies with `--force`.
    pub(super) fn shortfall(self, cluster: &NamedNode, routes: &[Route<'_>]) -> Result<Option<Shortfall>> {
        if self.force || routes.is_empty() { Ok(None) } else { find_shortfall(cluster, routes) }
    }
}

fn weight(text: &str) -> Result<(String, f64), String> {
    let wanted = || format!("{text:?} is not HOST:PORT=WEIGHT");
    let (node, weight) = text.split_once('=').ok_or_else(wanted)?;
    let weight: f64 = weight.parse().map_err(|_| wanted())?;
    if weight.is_finite() && weight >= 0.0 { Ok((node.to_owned(), weight)) } else { Err(wanted()) }
}

/// A master with its slots and its weight.
struct Master {
    node: NodeLine,
    slots: Vec<u16>,
    weight: f64,
}

impl Master {
    fn address(&self) -> String {
        self.node.address()
    }
}

/// Spreads the data over the masters by their weights.
///
/// # Errors
/// When a node does not answer, slots would have fewer copies, or a migration fails. Slots that were migrated
/// before stay where they are.
pub fn rebalance(arguments: &RebalanceArguments, out: &mut dyn Write) -> Result<()> {
    let RebalanceArguments { cluster, weight, dry_run, copies } = arguments;
    check_sharded(cluster)?;
    if *dry_run {
        return Plan::for_cluster(cluster, Goal::Weights(weight))?.show(cluster, *copies, out);
    }
    Task::begin(cluster, out)?.run(|task| {
        wait_for_migrations(task)?;
        let plan = Plan::for_cluster(&task.cluster, Goal::Weights(weight))?;
        plan.check(task, *copies)?;
        plan.carry_out(task, *copies)
    })
}

/// Refuses a replica set.
pub(super) fn check_sharded(cluster: &NamedNode) -> Result<()> {
    let mut known = cluster.connect()?;
    let Some(name) = known.replica_set()? else { return Ok(()) };
    bail!(
        "{} is a member of replica set {name}, whose master has all slots: there is nothing to move",
        known.address
    )
}

/// Gives `target` the libraries of functions that `source` has.
pub(super) fn copy_functions(source: &mut NodeClient, target: &mut NodeClient) -> Result<()> {
    let functions: Vec<u8> = source.call(&["FUNCTION", "DUMP"])?;
    if functions == target.call::<Vec<u8>>(&["FUNCTION", "DUMP"])? {
        return Ok(());
    }
    target.call_with(&["FUNCTION", "RESTORE"], &[&functions, b"REPLACE"]).with_context(|| {
        format!(
            "cannot copy the functions to {}. If that node has outdated libraries, run FUNCTION FLUSH on it",
            target.address
        )
    })
}

/// Decides the weights of the masters. A drained shard always has weight 0. A shard without slots may still
/// be waiting for its replicas, so `add` and `drain` give it none. Shards are named by any of their members.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// These shards have these weights, and all other shards have weight 1.
    Weights(&'a [(String, f64)]),
    /// This shard gets its share from the shards that have slots.
    Fill(&'a str),
    /// This shard gives its slots to the other shards that have slots. If there are none, it gives them to
    /// the shards without slots.
    Drain(&'a str),
}

/// The migrations after which each master has its share.
pub(super) struct Plan {
    masters: Vec<Master>,
    /// The bytes of each slot, or `None` if a master is too old to report them.
    sizes: Option<Vec<u64>>,
    migrations: Vec<PlannedMigration>,
}

impl Plan {
    pub(super) fn for_cluster(cluster: &NamedNode, goal: Goal<'_>) -> Result<Self> {
        let lines = cluster.connect()?.cluster_nodes()?;
        let masters = masters(&lines, goal)?;
        masters.iter().try_for_each(|master| check_answers(&lines, &master.node, &cluster.login))?;
        let sizes = measure(&masters, &cluster.login)?;
        Ok(Self::new(masters, sizes))
    }

    fn new(masters: Vec<Master>, sizes: Option<Vec<u64>>) -> Self {
        let owners = Vec::from_iter(masters.iter().map(|master| (master.slots.as_slice(), master.weight)));
        let migrations = shares::plan(&owners, sizes.as_deref().unwrap_or(&vec![0; SLOTS]));
        Self { masters, sizes, migrations }
    }

    /// The source master and the target master of each migration.
    pub(super) fn routes(&self) -> Vec<Route<'_>> {
        let node = |index: usize| &self.masters[index].node;
        self.migrations.iter().map(|one| Route { from: node(one.from), to: node(one.to) }).collect()
    }

    fn moving_slots(&self) -> impl Iterator<Item = usize> {
        self.migrations.iter().flat_map(|one| &one.slots).map(|slot| usize::from(*slot))
    }

    /// The memory of these slots, for display.
    fn bytes_of(&self, slots: impl Iterator<Item = usize>) -> Option<String> {
        self.sizes.as_ref().map(|sizes| human_bytes(slots.map(|slot| sizes[slot]).sum()))
    }

    /// The line that says how much moves. `verb` is "were" or "would be".
    fn summary(&self, verb: &str) -> String {
        let bytes = self.bytes_of(self.moving_slots()).map(|bytes| format!(", with {bytes}"));
        match self.moving_slots().count() {
            0 => "no slots have to move".to_owned(),
            count => format!("{count} slots {verb} moved{}", bytes.unwrap_or_default()),
        }
    }

    /// Prints what [`Self::carry_out`] would do, and fails if [`Self::check`] would refuse.
    fn show(&self, cluster: &NamedNode, copies: CopiesOption, out: &mut dyn Write) -> Result<()> {
        self.print(out)?;
        check_copies(cluster, copies, &self.routes()).context("no slots would be moved")?;
        self.check_memory(&cluster.login, copies, out).context("no slots would be moved")?;
        Ok(writeln!(out, "{}", self.summary("would be"))?)
    }

    /// Refuses a plan whose keys would not fit below a target's `maxmemory`, because it would fail halfway. A
    /// target that may evict any key takes any amount, so it only gets a warning.
    pub(super) fn check_memory(
        &self,
        login: &Login,
        copies: CopiesOption,
        out: &mut dyn Write,
    ) -> Result<()> {
        let Some(sizes) = &self.sizes else { return Ok(()) };
        for (index, master) in self.masters.iter().enumerate() {
            let bytes = |is_chosen: &dyn Fn(&&PlannedMigration) -> bool| -> u64 {
                let slots = self.migrations.iter().filter(is_chosen).flat_map(|one| &one.slots);
                slots.map(|slot| sizes[usize::from(*slot)]).sum()
            };
            let gain = bytes(&|one| one.to == index).saturating_sub(bytes(&|one| one.from == index));
            if gain == 0 {
                continue;
            }
            // The sizes are estimates: small keys with a TTL took 7 % more. Each slot also has tables of its
            // own, and clients must still be able to write.
            let gain = gain + gain / 8 + BYTES_PER_SLOT * SLOTS as u64;
            let address = master.address();
            let info = NodeClient::at(&address, login)?.fields(&["INFO", "memory", "cold"])?;
            let number = |name| info.get(name).and_then(|value| value.parse::<u64>().ok()).unwrap_or(0);
            let [directive, field] =
                if number("maxdata") > 0 { ["maxdata", "used_data"] } else { ["maxmemory", "used_memory"] };
            let [limit, used] = [directive, field].map(number);
            if limit == 0 || used + gain <= limit {
                continue;
            }
            let text = format!(
                "{address} would need about {}, but its {directive} is {}",
                human_bytes(used + gain),
                human_bytes(limit)
            );
            let evicts = info.get("maxmemory_policy").is_some_and(|policy| policy.starts_with("allkeys"));
            ensure!(evicts || copies.force, "{text}. Raise {directive}, or add a shard first");
            writeln!(out, "warning: {text}{}", if evicts { ", so it will evict keys" } else { "" })?;
        }
        Ok(())
    }

    /// Prints the plan, and refuses it if slots would have fewer copies, or would not fit.
    pub(super) fn check(&self, task: &mut Task<'_>, copies: CopiesOption) -> Result<()> {
        self.print(task.out)?;
        check_copies(&task.cluster, copies, &self.routes()).context("no slots were moved")?;
        self.check_memory(&task.cluster.login, copies, task.out).context("no slots were moved")
    }

    pub(super) fn carry_out(&self, task: &mut Task<'_>, copies: CopiesOption) -> Result<()> {
        let style = ProgressStyle::with_template("{bar:40} {pos} of {len} slots, {eta} to go {msg}");
        let count = self.moving_slots().count() as u64;
        let bar = ProgressBar::with_draw_target(Some(count), ProgressDrawTarget::stderr())
            .with_style(style.expect("the template is valid"));
        let login = task.cluster.login.clone();
        for (one, route) in self.migrations.iter().zip(self.routes()) {
            let Route { from, to } = route;
            let mut source = NodeClient::connect(&from.host, from.port, &login)?;
            // Clients load functions only into masters with slots, so a new master may lack some.
            if to.slots.is_empty() {
                copy_functions(&mut source, &mut NodeClient::connect(&to.host, to.port, &login)?)?;
            }
            for slots in one.slots.chunks(SLOTS_AT_ONCE) {
                bar.set_message(format!("({} → {})", from.address(), to.address()));
                // Check the number of copies again, because the target may have lost a replica while the
                // earlier slots moved.
                check_copies(&task.cluster, copies, &[route])
                    .and_then(|()| move_slots(&mut source, &to.id, slots))
                    .with_context(|| {
                        format!("cannot move slots from {} to {}", from.address(), to.address())
                    })?;
                task.note_progress();
                bar.inc(slots.len() as u64);
            }
        }
        bar.finish_and_clear();
        Ok(writeln!(task.out, "{}", self.summary("were"))?)
    }

    /// The owner of each slot before and after the migrations, as an index in the list of masters.
    fn owners(&self) -> [Vec<Option<usize>>; 2] {
        let mut owners = vec![None; SLOTS];
        for (index, master) in self.masters.iter().enumerate() {
            master.slots.iter().for_each(|slot| owners[usize::from(*slot)] = Some(index));
        }
        let before = owners.clone();
        for PlannedMigration { to, slots, .. } in &self.migrations {
            slots.iter().for_each(|slot| owners[usize::from(*slot)] = Some(*to));
        }
        [before, owners]
    }

    /// Prints the owners of the slots before and after the migrations, and each master's slots and bytes.
    pub(super) fn print(&self, out: &mut dyn Write) -> Result<()> {
        let [before, after] = &self.owners();
        writeln!(out, "now    {}\nthen   {}", drawing(before), drawing(after))?;
        let change = |now: &str, then: &str| if now == then { String::new() } else { format!(" → {then}") };
        for (index, master) in self.masters.iter().enumerate() {
            let [now, then] = [before, after]
                .map(|owners| Vec::from_iter((0..SLOTS).filter(|slot| owners[*slot] == Some(index))));
            let slots =
                format!("{} slots{}", now.len(), change(&now.len().to_string(), &then.len().to_string()));
            let bytes = self.bytes_of(now.into_iter()).zip(self.bytes_of(then.into_iter()));
            let bytes =
                bytes.map(|(now, then)| format!(", {now}{}", change(&now, &then))).unwrap_or_default();
            writeln!(out, "{}      {:<21} {slots}{bytes}", letter(index), master.address())?;
        }
        if self.sizes.is_none() {
            writeln!(out, "this plan counts slots and not bytes, because a master runs holdfast 1.0")?;
        }
        Ok(())
    }
}

/// Refuses migrations that would leave their slots with fewer copies.
fn check_copies(cluster: &NamedNode, copies: CopiesOption, routes: &[Route<'_>]) -> Result<()> {
    let Some(shortfall) = copies.shortfall(cluster, routes)? else { return Ok(()) };
    bail!("{shortfall}\nTo accept fewer copies, add --force")
}

/// Asks each master for the bytes of its slots. Returns `None` if a master is too old to report them.
fn measure(masters: &[Master], login: &Login) -> Result<Option<Vec<u64>>> {
    let mut sizes = vec![0; SLOTS];
    for Master { node, slots, .. } in masters.iter().filter(|master| !master.slots.is_empty()) {
        let own: Vec<u64> =
            match NodeClient::connect(&node.host, node.port, login)?.call(&["HF.SHARD", "SIZES"]) {
                Err(error) if Failure::of(&error).is_unknown_command() => return Ok(None),
                own => own?,
            };
        ensure!(own.len() == SLOTS, "{} has reported the sizes of {} slots", node.address(), own.len());
        slots.iter().map(|slot| usize::from(*slot)).for_each(|slot| sizes[slot] = own[slot]);
    }
    Ok(Some(sizes))
}

/// The masters that have slots or are to get some, with the weights that the goal gives them.
fn masters(lines: &[NodeLine], goal: Goal<'_>) -> Result<Vec<Master>> {
    let named = match goal {
        Goal::Weights(weights) => weights.iter().map(|(member, weight)| (member.as_str(), *weight)).collect(),
        Goal::Fill(member) => vec![(member, 1.0)],
        Goal::Drain(member) => vec![(member, 0.0)],
    };
    let mut weights = BTreeMap::new();
    for (member, weight) in named {
        let master = master_of(lines, member)?;
        ensure!(
            weight == 0.0 || !master.has("drained"),
            "the shard of {0} is drained, so it gets no slots. To use that shard again, first run holdfast \
             cluster drain --undo {0}",
            master.address()
        );
        weights.insert(&master.id, weight);
    }
    let all = || lines.iter().filter(|line| line.master.is_none());
    let usual = |line: &NodeLine| if line.has("drained") { 0.0 } else { 1.0 };
    let is_staying_owner =
        |line: &NodeLine| !line.slots.is_empty() && *weights.get(&line.id).unwrap_or(&usual(line)) > 0.0;
    let fills_empty_shards = match goal {
        Goal::Weights(_) => true,
        Goal::Fill(_) => false,
        Goal::Drain(_) => !all().any(is_staying_owner),
    };
    let master = |line: &NodeLine| {
        let unnamed = if line.slots.is_empty() && !fills_empty_shards { 0.0 } else { usual(line) };
        let weight = weights.get(&line.id).copied().unwrap_or(unnamed);
        Master { node: line.clone(), slots: line.slot_numbers(), weight }
    };
    let mut masters = Vec::from_iter(all().map(master).filter(|it| it.weight > 0.0 || !it.slots.is_empty()));
    ensure!(
        masters.iter().any(|master| master.weight > 0.0),
        "no shard is left to take the slots: at least one shard must have a weight above 0, and must not be \
         drained. Nothing was changed"
    );
    masters.sort_by_key(Master::address);
    Ok(masters)
}

fn letter(master: usize) -> char {
    let letters = ('A'..='Z').chain('a'..='z');
    letters.clone().cycle().nth(master % letters.count()).unwrap_or('?')
}

/// Draws the slots as a row of letters. Each letter represents a block of slots, and identifies the master
/// that owns most of that block.
fn drawing(owners: &[Option<usize>]) -> String {
    let most = |part: &[Option<usize>]| {
        let mut counts: BTreeMap<Option<usize>, usize> = BTreeMap::new();
        part.iter().for_each(|owner| *counts.entry(*owner).or_default() += 1);
        counts.into_iter().max_by_key(|(_, count)| *count).and_then(|(owner, _)| owner).map_or('.', letter)
    };
    owners.chunks(SLOTS_PER_LETTER).map(most).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::nodes::parse_nodes;
    use crate::client::nodes::tests::answering;

    /// Masters at `h:1`, `h:2` and so on, with these slots. A `!` in front marks a drained shard. The node
    /// `h:9` is a replica of the first master.
    fn lines(slots: &[&str]) -> Vec<NodeLine> {
        let line = |(slots, port): (&&str, u16)| {
            let flags = if slots.starts_with('!') { "master,drained" } else { "master" };
            format!("{port} h:{port}@1 {flags} - 0 0 1 connected {}", slots.trim_start_matches('!'))
        };
        let mut all = Vec::from_iter(slots.iter().zip(1..).map(line));
        all.push("9 h:9@1 slave 1 0 0 1 connected".to_owned());
        all.iter().flat_map(|line| parse_nodes(line.trim_end())).collect()
    }

    /// The number of slots of each master after the plan.
    fn counts(slots: &[&str], goal: Goal<'_>) -> Result<Vec<usize>> {
        let plan = Plan::new(masters(&lines(slots), goal)?, None);
        let [_, after] = plan.owners();
        let ports = Vec::from_iter(after.iter().flatten().map(|index| plan.masters[*index].node.port));
        Ok((1..).take(slots.len()).map(|port| ports.iter().filter(|it| **it == port).count()).collect())
    }

    #[test]
    fn a_new_master_gets_its_share_from_all_and_nothing_else_moves() {
        let plan = |slots| Plan::new(masters(&lines(slots), Goal::Weights(&[])).unwrap(), None);
        let four = ["0-5460", "5461-10922", "10923-16383", ""];
        assert_eq!(plan(&four[..3]).migrations, [], "it is even already");
        assert_eq!(counts(&four, Goal::Weights(&[])).unwrap(), [4096; 4]);
        assert_eq!(plan(&four).moving_slots().count(), 4096);
    }

    #[test]
    fn a_master_without_slots_gets_some_only_if_the_goal_needs_it() {
        assert_eq!(counts(&["0-8191", "8192-16383", ""], Goal::Drain("h:1")).unwrap(), [0, 16_384, 0]);
        assert_eq!(counts(&["0-16383", "", ""], Goal::Drain("h:1")).unwrap(), [0, 8192, 8192]);
        assert_eq!(counts(&["0-16383", "", ""], Goal::Fill("h:3")).unwrap(), [8192, 0, 8192]);
    }

    #[test]
    fn weights_count_and_any_member_names_its_shard() {
        let weights = [("h:9".to_owned(), 0.0), ("h:3".to_owned(), 3.0)];
        assert_eq!(
            counts(&["0-8191", "8192-16383", ""], Goal::Weights(&weights)).unwrap(),
            [0, 4096, 12_288]
        );
    }

    #[test]
    fn no_goal_gives_slots_to_a_drained_shard() {
        assert_eq!(counts(&["0-9999", "!10000-16383", "!"], Goal::Weights(&[])).unwrap(), [16_384, 0, 0]);
        for goal in [Goal::Drain("h:1"), Goal::Fill("h:2"), Goal::Weights(&[("h:2".to_owned(), 1.0)])] {
            assert!(counts(&["0-16383", "!"], goal).is_err());
        }
    }

    #[test]
    fn the_plan_shows_the_owners_of_the_slots_and_their_bytes() {
        let masters = masters(&lines(&["0-16383", ""]), Goal::Weights(&[])).unwrap();
        let mut text = Vec::new();
        Plan::new(masters, Some(vec![1024; SLOTS])).print(&mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let halves = format!("then   {}{}\n", "A".repeat(32), "B".repeat(32));
        let first = format!("16384 slots → 8192, {} → {}", human_bytes(16 << 20), human_bytes(8 << 20));
        assert!(text.contains(&halves) && text.contains(&first), "{text}");
    }

    #[test]
    fn a_target_needs_a_margin_of_memory_beyond_the_keys_that_it_gets() {
        // The second master gets 8 MiB of keys.
        let check = |info: &'static str, force: bool| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let mut both = masters(&lines(&["0-16383", ""]), Goal::Weights(&[])).unwrap();
            both[1].node.host = "127.0.0.1".to_owned();
            both[1].node.port = listener.local_addr().unwrap().port();
            answering(listener, info);
            let plan = Plan::new(both, Some(vec![1024; SLOTS]));
            plan.check_memory(&Login::default(), CopiesOption { force }, &mut std::io::sink())
        };
        let tight = "used_memory:1000000\r\nmaxmemory:11000000";
        let error = check(tight, false).unwrap_err();
        assert!(error.to_string().contains("its maxmemory is"), "{error}");
        check(tight, true).unwrap();
        check("used_memory:1000000\r\nmaxmemory:12000000", false).unwrap();
    }
}
