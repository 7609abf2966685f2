//! `holdfast cluster rebalance` and `drain`: migrate slots from masters with too many to masters with
//! too few, while all of them serve. Without `--force`, no slots move to a shard with fewer copies.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use holdfast_cluster::slots::slot_plan::{self, PlannedMigration};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::copies::{Route, Shortfall, find_shortfall};
use crate::archives::{Position, bring_up_to_date};
use crate::client::named_node::NamedNode;
use crate::client::nodes::{NodeClient, NodeLine};
use crate::wait::{NO_TIMEOUT, wait_until};

/// Number of slots that one CLUSTER MIGRATESLOTS command moves. The progress bar advances after each command.
const SLOTS_AT_ONCE: usize = 1024;
/// Number of slots that one letter represents in the printed diagram of slot owners.
const SLOTS_PER_LETTER: usize = 256;
/// Number of slots of a cluster.
const SLOTS: usize = holdfast_ids::SLOT_COUNT as usize;
/// Time between two polls of a migration.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `holdfast cluster rebalance`.
#[derive(Args)]
pub struct RebalanceArguments {
    #[command(flatten)]
    cluster: NamedNode,
    /// Weight of a master: one with weight 2 gets twice as many slots as the others, which have weight 1;
    /// one with weight 0 gets none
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
    /// Move slots even to a shard that keeps fewer copies of the data, or keeps its copies on fewer machines
    #[arg(long)]
    pub(super) force: bool,
}

impl CopiesOption {
    /// Calls [`find_shortfall`], unless the operator has accepted fewer copies with `--force`.
    pub(super) fn shortfall(self, cluster: &NamedNode, routes: &[Route<'_>]) -> Result<Option<Shortfall>> {
        if self.force { Ok(None) } else { find_shortfall(cluster, routes) }
    }
}

/// Arguments of `holdfast cluster drain`.
#[derive(Args)]
pub struct DrainArguments {
    #[command(flatten)]
    cluster: NamedNode,
    /// The master that gives all its slots to the others
    #[arg(value_name = "HOST:PORT")]
    node: String,
    #[command(flatten)]
    copies: CopiesOption,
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

/// Spreads the slots over the masters by their weights.
///
/// # Errors
/// When a node does not answer, slots would have fewer copies, or a migration fails. Slots that were migrated
/// before stay where they are.
pub fn rebalance(arguments: &RebalanceArguments, out: &mut dyn Write) -> Result<()> {
    let RebalanceArguments { cluster, weight, dry_run, copies } = arguments;
    let plan = Plan::for_cluster(cluster, Goal::Weights(weight))?;
    if *dry_run {
        return plan.show(cluster, *copies, out);
    }
    plan.carry_out(cluster, *copies, out)
}

/// Gives `target` the libraries of functions that `source` has.
pub(super) fn copy_functions(source: &mut NodeClient, target: &mut NodeClient) -> Result<()> {
    let functions: Vec<u8> = source.call(&["FUNCTION", "DUMP"])?;
    if functions == target.call::<Vec<u8>>(&["FUNCTION", "DUMP"])? {
        return Ok(());
    }
    target.call_with(&["FUNCTION", "RESTORE"], &[&functions, b"REPLACE"])
}

/// Migrates all slots of a master to the others.
///
/// # Errors
/// As [`rebalance`].
pub fn drain(arguments: &DrainArguments, out: &mut dyn Write) -> Result<()> {
    let DrainArguments { cluster, node, copies } = arguments;
    drain_master(cluster, node, *copies, out)?;
    Ok(writeln!(
        out,
        "{node} has no slots any more: remove its shard with `holdfast cluster remove --shard {node}`"
    )?)
}

/// Migrates all slots of the master at the address `node` to the others, and waits until the archive has
/// that master's last writes.
pub(super) fn drain_master(
    cluster: &NamedNode,
    node: &str,
    copies: CopiesOption,
    out: &mut dyn Write,
) -> Result<()> {
    // A plan would also even out the other masters, which nobody has asked for if this one is empty already.
    let is_drained = |line: &NodeLine| line.is_at(node) && line.master.is_none() && line.slots.is_empty();
    let mut known = cluster.connect()?;
    if known.replica_set()?.is_some() || !known.cluster_nodes()?.iter().any(is_drained) {
        Plan::for_cluster(cluster, Goal::Drain(node))?.carry_out(cluster, copies, out)?;
    }
    let lines = cluster.connect()?.cluster_nodes()?;
    if let Some(line) = lines.iter().find(|line| line.id.starts_with(node) || line.is_at(node))
        && let Ok(mut drained) = NodeClient::connect(&line.host, line.port, &cluster.login)
        && let Ok(position) = Position::ask(&mut drained, "POSITION")
        && !position.text("url").is_empty()
        && position.number("leads") == 1
        && let Some(trouble) = bring_up_to_date(&mut [drained], position.text("url")).pop()
    {
        anyhow::bail!(
            "{node} has no slots any more, but the archive lacks its last writes, so do not remove the \
             node yet: {trouble}"
        );
    }
    Ok(())
}

/// Decides the weights of the masters. A master without slots may have been drained in order to be removed,
/// so `add` and `drain` give it none.
#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// The masters at these addresses have these weights, and all other masters have weight 1.
    Weights(&'a [(String, f64)]),
    /// The master with this id gets its share from the masters that have slots.
    Fill(&'a str),
    /// The master at this address gives its slots to the other masters that have slots. If there are none, it
    /// gives them to the masters without slots.
    Drain(&'a str),
}

/// The migrations after which each master has its share.
pub(super) struct Plan {
    masters: Vec<Master>,
    migrations: Vec<PlannedMigration>,
}

impl Plan {
    pub(super) fn for_cluster(cluster: &NamedNode, goal: Goal<'_>) -> Result<Self> {
        let mut known = cluster.connect()?;
        if let Some(name) = known.replica_set()? {
            bail!(
                "{} is a member of replica set {name}, whose master has all slots: there is nothing to move",
                known.address
            );
        }
        let mut masters = match goal {
            Goal::Weights(weights) => masters(&mut known, weights)?,
            Goal::Fill(_) => masters(&mut known, &[])?,
            Goal::Drain(address) => masters(&mut known, &[(address.to_owned(), 0.0)])?,
        };
        leave_out_empty_masters(&mut masters, goal);
        Ok(Self { migrations: plan(&masters), masters })
    }

    /// The source master and the target master of each migration.
    pub(super) fn routes(&self) -> Vec<Route<'_>> {
        let node = |index: usize| &self.masters[index].node;
        self.migrations.iter().map(|one| Route { from: node(one.from), to: node(one.to) }).collect()
    }

    /// Prints the owners of the slots before and after the migrations. Returns how many slots move, if any.
    fn print(&self, out: &mut dyn Write) -> Result<Option<usize>> {
        print_distribution(&self.masters, &after(&self.masters, &self.migrations), out)?;
        let count: usize = self.migrations.iter().map(|one| one.slots.len()).sum();
        if count == 0 {
            writeln!(out, "no slots have to move")?;
        }
        Ok((count > 0).then_some(count))
    }

    /// Prints what [`Self::carry_out`] would do, and fails if it would refuse.
    fn show(&self, cluster: &NamedNode, copies: CopiesOption, out: &mut dyn Write) -> Result<()> {
        let Some(count) = self.print(out)? else { return Ok(()) };
        check_copies(cluster, copies, &self.routes()).context("no slots would be moved")?;
        Ok(writeln!(out, "{count} slots would be moved")?)
    }

    pub(super) fn carry_out(
        &self,
        cluster: &NamedNode,
        copies: CopiesOption,
        out: &mut dyn Write,
    ) -> Result<()> {
        let Some(count) = self.print(out)? else { return Ok(()) };
        let routes = self.routes();
        check_copies(cluster, copies, &routes).context("no slots were moved")?;
        let style = ProgressStyle::with_template("{bar:40} {pos} of {len} slots, {eta} to go {msg}");
        let bar = ProgressBar::with_draw_target(Some(count as u64), ProgressDrawTarget::stderr())
            .with_style(style.expect("the template is valid"));
        for (one, route) in self.migrations.iter().zip(routes) {
            let Route { from, to } = route;
            let mut source = NodeClient::connect(&from.host, from.port, &cluster.login)?;
            // Clients load functions only into masters with slots, so a new master may lack some.
            if to.slots.is_empty() {
                copy_functions(&mut source, &mut NodeClient::connect(&to.host, to.port, &cluster.login)?)?;
            }
            for slots in one.slots.chunks(SLOTS_AT_ONCE) {
                bar.set_message(format!("({} → {})", from.address(), to.address()));
                // Check the number of copies again, because the target may have lost a replica while the
                // earlier slots moved.
                check_copies(cluster, copies, &[route])
                    .and_then(|()| move_slots(&mut source, &to.id, slots))
                    .with_context(|| {
                        format!("cannot move slots from {} to {}", from.address(), to.address())
                    })?;
                bar.inc(slots.len() as u64);
            }
        }
        bar.finish_and_clear();
        Ok(writeln!(out, "{count} slots were moved")?)
    }
}

/// Refuses migrations that would leave their slots with fewer copies.
fn check_copies(cluster: &NamedNode, copies: CopiesOption, routes: &[Route<'_>]) -> Result<()> {
    let Some(shortfall) = copies.shortfall(cluster, routes)? else { return Ok(()) };
    bail!("{shortfall}\nTo accept fewer copies, add --force")
}

/// Migrates slots, and waits until the target has them.
fn move_slots(source: &mut NodeClient, to: &str, slots: &[u16]) -> Result<()> {
    let ranges = ranges(slots);
    let mut args = vec!["CLUSTER".to_owned(), "MIGRATESLOTS".to_owned(), "SLOTSRANGE".to_owned()];
    args.extend(ranges.iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]));
    args.extend(["NODE".to_owned(), to.to_owned()]);
    source.call::<()>(&args.iter().map(String::as_str).collect::<Vec<_>>())?;
    let shown = ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ");
    wait_until(NO_TIMEOUT, POLL_INTERVAL, || {
        let migrations: Vec<BTreeMap<String, String>> = source.call(&["CLUSTER", "GETSLOTMIGRATIONS"])?;
        // The node lists its newest migration first.
        let is_this =
            |one: &&BTreeMap<String, String>| one["slot_ranges"] == shown && one["target_node"] == to;
        let this =
            migrations.iter().find(is_this).context("the node does not know about the migration any more")?;
        match this["state"].as_str() {
            "failed" => bail!("{}", this["message"]),
            "cancelled" => bail!("the migration was cancelled"),
            state => Ok(state == "success"),
        }
    })
    .map(drop)
}

fn masters(known: &mut NodeClient, weights: &[(String, f64)]) -> Result<Vec<Master>> {
    let nodes = known.cluster_nodes()?;
    let mut weights: BTreeMap<&str, f64> =
        weights.iter().map(|(node, weight)| (node.as_str(), *weight)).collect();
    let mut masters = Vec::new();
    for node in nodes.into_iter().filter(|node| node.master.is_none()) {
        ensure!(
            !node.has("fail") && !node.has("fail?"),
            "{}:{} does not answer the other nodes",
            node.host,
            node.port
        );
        let named = weights.keys().copied().find(|address| node.is_at(address));
        let weight = named.and_then(|address| weights.remove(address)).unwrap_or(1.0);
        masters.push(Master { slots: node.slot_numbers(), node, weight });
    }
    if let Some(unknown) = weights.keys().next() {
        bail!("{unknown} is not a master of this cluster; `holdfast status` lists the masters");
    }
    ensure!(masters.iter().any(|master| master.weight > 0.0), "at least one master needs a weight above 0");
    masters.sort_by_key(Master::address);
    Ok(masters)
}

/// Sets the weight of each master without slots to 0, unless the goal needs that master.
fn leave_out_empty_masters(masters: &mut [Master], goal: Goal<'_>) {
    let can_owners_take_slots = masters.iter().any(|master| master.weight > 0.0 && !master.slots.is_empty());
    for master in masters.iter_mut().filter(|master| master.slots.is_empty()) {
        let is_needed = match goal {
            Goal::Weights(_) => true,
            Goal::Fill(id) => master.node.id == id,
            Goal::Drain(_) => !can_owners_take_slots,
        };
        if !is_needed {
            master.weight = 0.0;
        }
    }
}

/// Plans the smallest number of migrations that gives each master its share of the slots.
fn plan(masters: &[Master]) -> Vec<PlannedMigration> {
    let owners: Vec<(&[u16], f64)> =
        masters.iter().map(|master| (master.slots.as_slice(), master.weight)).collect();
    slot_plan::plan(&owners)
}

/// The owner of each slot before and after the migrations, as an index in the list of masters.
fn after(masters: &[Master], migrations: &[PlannedMigration]) -> [Vec<Option<usize>>; 2] {
    let mut owners = vec![None; SLOTS];
    for (index, master) in masters.iter().enumerate() {
        master.slots.iter().for_each(|slot| owners[usize::from(*slot)] = Some(index));
    }
    let before = owners.clone();
    for PlannedMigration { to, slots, .. } in migrations {
        slots.iter().for_each(|slot| owners[usize::from(*slot)] = Some(*to));
    }
    [before, owners]
}

fn letter(master: usize) -> char {
    let letters = ('A'..='Z').chain('a'..='z');
    letters.clone().cycle().nth(master % letters.count()).unwrap_or('?')
}

/// Prints the slots as rows of letters, before and after the migrations. Each letter represents a block of
/// slots, and identifies the master that owns most of that block.
fn print_distribution(
    masters: &[Master],
    [before, after]: &[Vec<Option<usize>>; 2],
    out: &mut dyn Write,
) -> Result<()> {
    let row = |owners: &[Option<usize>]| -> String {
        let most = |part: &[Option<usize>]| {
            let mut counts: BTreeMap<Option<usize>, usize> = BTreeMap::new();
            part.iter().for_each(|owner| *counts.entry(*owner).or_default() += 1);
            counts
                .into_iter()
                .max_by_key(|(_, count)| *count)
                .and_then(|(owner, _)| owner)
                .map_or('.', letter)
        };
        owners.chunks(SLOTS_PER_LETTER).map(most).collect()
    };
    writeln!(out, "now    {}\nthen   {}", row(before), row(after))?;
    let count = |owners: &[Option<usize>], master: usize| {
        owners.iter().filter(|owner| **owner == Some(master)).count()
    };
    for (index, master) in masters.iter().enumerate() {
        let now = count(before, index);
        let then = count(after, index);
        let change = if now == then { String::new() } else { format!(" → {then}") };
        writeln!(out, "{}      {:<21} {now} slots{change}", letter(index), master.address())?;
    }
    Ok(())
}

/// Merges a sorted list of slots into ranges.
fn ranges(slots: &[u16]) -> Vec<(u16, u16)> {
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for &slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(port: u16, slots: std::ops::Range<u16>, weight: f64) -> Master {
        let line = format!("{port} 10.0.0.1:{port}@1 master - 0 0 1 connected");
        Master { node: crate::client::nodes::parse_nodes(&line).remove(0), slots: slots.collect(), weight }
    }

    fn shares(masters: &[Master], migrations: &[PlannedMigration]) -> Vec<usize> {
        let [_, after] = after(masters, migrations);
        (0..masters.len()).map(|index| after.iter().filter(|owner| **owner == Some(index)).count()).collect()
    }

    #[test]
    fn a_new_master_gets_its_share_from_all_and_nothing_else_moves() {
        let three = [master(1, 0..5461, 1.0), master(2, 5461..10_923, 1.0), master(3, 10_923..16_384, 1.0)];
        assert_eq!(plan(&three), [], "it is even already");
        let four = three.into_iter().chain([master(4, 0..0, 1.0)]).collect::<Vec<_>>();
        let migrations = plan(&four);
        assert_eq!(shares(&four, &migrations), [4096; 4]);
        assert!(migrations.iter().all(|one| one.to == 3), "{migrations:?}");
        assert_eq!(migrations.iter().map(|one| one.slots.len()).sum::<usize>(), 4096);
    }

    #[test]
    fn a_master_without_slots_gets_some_only_if_the_goal_needs_it() {
        let shares_for = |goal, mut masters: [Master; 3]| {
            leave_out_empty_masters(&mut masters, goal);
            shares(&masters, &plan(&masters))
        };
        let two_owners = [master(1, 0..8192, 0.0), master(2, 8192..16_384, 1.0), master(3, 0..0, 1.0)];
        assert_eq!(shares_for(Goal::Drain("1"), two_owners), [0, 16_384, 0]);
        let one_owner = |weight| [master(1, 0..16_384, weight), master(2, 0..0, 1.0), master(3, 0..0, 1.0)];
        assert_eq!(shares_for(Goal::Drain("1"), one_owner(0.0)), [0, 8192, 8192]);
        assert_eq!(shares_for(Goal::Fill("3"), one_owner(1.0)), [8192, 0, 8192]);
    }

    #[test]
    fn a_drained_master_keeps_nothing_and_weights_count() {
        let masters = [master(1, 0..8192, 0.0), master(2, 8192..16_384, 1.0), master(3, 0..0, 3.0)];
        assert_eq!(shares(&masters, &plan(&masters)), [0, 4096, 12_288]);
    }

    #[test]
    fn the_drawing_shows_the_owners_of_the_slots() {
        let masters = [master(1, 0..16_384, 1.0), master(2, 0..0, 1.0)];
        let mut text = Vec::new();
        print_distribution(&masters, &after(&masters, &plan(&masters)), &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let halves = format!("then   {}{}\n", "A".repeat(32), "B".repeat(32));
        assert!(
            text.contains(&halves) && text.contains("10.0.0.1:1            16384 slots → 8192"),
            "{text}"
        );
    }

    #[test]
    fn slots_are_named_as_ranges() {
        assert_eq!(ranges(&[1, 2, 3, 7, 9, 10]), [(1, 3), (7, 7), (9, 10)]);
    }
}
