//! Checks that a migration leaves its slots with as many copies as they have now. The source deletes all its
//! copies of the slots, so afterwards only the target's shard has the keys.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, bail};
use holdfast_cluster::slots::copies::Copies;
use holdfast_server::health::report::Node;

use super::task::Setback;
use crate::client::named_node::NamedNode;
use crate::client::nodes::NodeLine;
use crate::status;
use crate::wait::wait_until;

/// How long to wait for replicas of the target that are not in sync, for example because they were just
/// added.
const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two checks. Each check asks every node.
const PAUSE: Duration = Duration::from_millis(200);

/// The masters between which slots are to move.
#[derive(Clone, Copy)]
pub(super) struct Route<'l> {
    pub from: &'l NodeLine,
    pub to: &'l NodeLine,
}

/// A migration that would leave its slots with fewer copies.
#[derive(Debug)]
pub(super) struct Shortfall {
    source: String,
    target: String,
    now: Copies,
    afterwards: Copies,
    cause: Cause,
}

/// Why the target's shard has too few copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    /// The shard needs more replicas, or replicas on other machines.
    TooFewMembers,
    /// The shard has enough copies, but unlike the source it has no replica that takes over automatically.
    NoSuccessor,
    /// A member of one of the two shards does not answer or is not in sync. This may resolve by itself.
    MemberNotWell,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, target, now, afterwards, cause } = self;
        write!(f, "the move would reduce redundancy: ")?;
        if *cause != Cause::NoSuccessor {
            write!(f, "the slots of {source} have {now}, and would have only {afterwards} at {target}. ")?;
        }
        match cause {
            Cause::NoSuccessor => write!(
                f,
                "a replica takes over if {source} fails, but none would if {target} failed. First allow one \
                 of its replicas to take over: see cluster-replica-no-failover and replica-priority"
            ),
            Cause::TooFewMembers if afterwards.nodes >= now.nodes && afterwards.machines >= now.machines => {
                write!(
                    f,
                    "First add a replica in another zone: holdfast cluster add NEW:PORT --replica-of {target}"
                )
            }
            Cause::TooFewMembers if afterwards.nodes >= now.nodes => {
                write!(f, "First put that shard's copies on different machines: holdfast status says how")
            }
            Cause::TooFewMembers => write!(
                f,
                "First add a replica on another machine: holdfast cluster add NEW:PORT --replica-of {target}"
            ),
            Cause::MemberNotWell => write!(f, "First bring all replicas in sync: holdfast status says how"),
        }
    }
}

/// The first of these migrations that would leave its slots with fewer copies. Waits for a while if the
/// target has enough replicas, but they are not in sync yet.
///
/// # Errors
/// When the named node does not answer, or one of the masters has lost its role.
pub(super) fn find_shortfall(cluster: &NamedNode, routes: &[Route<'_>]) -> Result<Option<Shortfall>> {
    let mut found = None;
    wait_until(IN_SYNC_TIMEOUT, PAUSE, || {
        let nodes = status::ask(&cluster.host, cluster.port, &cluster.login)?.nodes;
        found = routes.iter().find_map(|route| shortfall(&nodes, *route).transpose()).transpose()?;
        Ok(found.as_ref().is_none_or(|found| found.cause != Cause::MemberNotWell))
    })?;
    Ok(found)
}

/// Compares the number of copies at the source and at the target of a migration. All members of the source
/// shard count, because a replica that restarts still has the keys on its disk. At the target only the
/// replicas that are in sync count, because the migration does not wait for the others.
fn shortfall(nodes: &[Node], Route { from, to }: Route<'_>) -> Result<Option<Shortfall>> {
    let members = |master: &NodeLine| {
        let is_member = |node: &&Node| *node.master.as_ref().unwrap_or(&node.id) == master.id;
        // A member that has lost its disk is listed for a while beside its replacement at the same address.
        let is_replaced = |old: &Node| {
            let mut others = nodes.iter().filter(is_member).filter(|new| new.id != old.id);
            !old.is_alive && others.any(|new| new.is_alive && new.address == old.address)
        };
        let members = Vec::from_iter(nodes.iter().filter(is_member).filter(|node| !is_replaced(node)));
        if members.is_empty() {
            bail!(Setback::Changing(format!("{} is no longer a master", master.address())));
        }
        Ok(members)
    };
    let source = members(from)?;
    let target = members(to)?;
    let count = |members: &[&Node]| {
        Copies::on(members.iter().map(|node| node.machine.as_str()))
            .in_zones(members.iter().filter_map(|node| node.zone.as_deref()))
    };
    let has_all_writes = |node: &&Node| node.is_copy || node.id == to.id && node.is_alive;
    let now = count(&source);
    let in_sync = count(&Vec::from_iter(target.iter().copied().filter(has_all_writes)));
    // The machines are known only if all nodes answer, because each node reports its own machine.
    let are_machines_known = source.iter().chain(&target).all(|node| node.stats.is_some());
    let lacks_members =
        target.len() < source.len() || are_machines_known && count(&target).are_fewer_than(now);
    let has_successor =
        |members: &[&Node]| members.iter().any(|node| node.master.is_some() && !node.is_never_promoted);
    let (cause, afterwards) = match in_sync.are_fewer_than(now) {
        true if lacks_members => (Cause::TooFewMembers, count(&target)),
        true => (Cause::MemberNotWell, in_sync),
        false if has_successor(&source) && !has_successor(&target) => (Cause::NoSuccessor, in_sync),
        false => return Ok(None),
    };
    Ok(Some(Shortfall { source: from.address(), target: to.address(), now, afterwards, cause }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Why slots may not move between two shards. Each letter is the machine of one member, the master first.
    /// A capital letter stands for a replica that is not in sync. A `-` stands for a dead replica, whose
    /// address the member before it has taken. The machine `n` runs a replica that is never promoted.
    fn cause(source: &str, target: &str) -> Option<Cause> {
        let mut nodes = Vec::new();
        for (master, machines) in [("from", source), ("to", target)] {
            nodes.extend(machines.chars().enumerate().map(|(index, machine)| Node {
                id: if index == 0 { master.into() } else { format!("{master}{index}") },
                master: (index > 0).then(|| master.into()),
                machine: machine.to_lowercase().collect(),
                address: format!("{master}:{}", index - usize::from(machine == '-')),
                is_alive: machine != '-',
                is_copy: machine.is_lowercase(),
                is_never_promoted: machine == 'n',
                stats: Some(Default::default()),
                ..Node::default()
            }));
        }
        let [from, to] = &["from", "to"].map(|id| NodeLine { id: id.into(), ..NodeLine::default() });
        shortfall(&nodes, Route { from, to }).unwrap().map(|found| found.cause)
    }

    #[test]
    fn the_target_needs_as_many_copies_in_sync_on_as_many_machines() {
        for (source, target) in [("a", "b"), ("aa", "aa"), ("ab", "cd"), ("ab", "abC"), ("a", "bC")] {
            assert_eq!(cause(source, target), None, "{source} to {target}");
        }
        for (source, target) in [("ab", "c"), ("aa", "a"), ("ab", "cc"), ("abc", "de"), ("aB", "c")] {
            assert_eq!(cause(source, target), Some(Cause::TooFewMembers), "{source} to {target}");
        }
        assert_eq!(cause("ab", "cD"), Some(Cause::MemberNotWell));
        assert_eq!(cause("ab-", "cd"), None, "a member and its replacement are one copy");
    }

    #[test]
    fn the_target_needs_a_replica_that_takes_over_if_the_source_has_one() {
        assert_eq!(cause("ab", "cn"), Some(Cause::NoSuccessor));
        assert_eq!(cause("an", "cn"), None);
        assert_eq!(cause("ab", "cnd"), None);
    }
}
