//! `holdfast cluster`: commands for a whole cluster.

/// `accept-loss`: promotes a member that lacks its shard's newest writes.
mod accept_loss;
/// Carries a command with several steps through failovers.
mod task;
/// Decides which slots move, so that each master has its share of the bytes and of the slots.
mod shares;
/// Checks that a migration leaves its slots with as many copies as they have now.
mod copies;
/// Carries out one migration, and waits for the migrations of others.
mod migration;
/// `rebalance`: migrates slots between masters.
mod balance;
/// `drain`: migrates all slots of a shard to the other shards.
mod drain;
/// `add`: makes an empty node a member.
mod add;
/// `check-restart`: whether nodes may be restarted one after the other.
mod check_restart;
/// `remove`: removes a member.
mod remove;
/// Forms a cluster or a replica set of running nodes.
pub(crate) mod forming;
/// `shrink`: removes all members of a replica set but the named ones.
mod shrink;
/// `create` for the members of a replica set.
mod create_replica_set;
/// `create`: forms a cluster from empty nodes.
mod create;
/// `recover`: makes a new cluster of the surviving nodes when a majority of voters is lost for good.
mod recover;
/// Describes the cluster as a node's directory records it.
pub(crate) mod show;

use std::io::{BufRead, Write};

use anyhow::Result;
use clap::{Args, Subcommand};

/// Arguments of `holdfast cluster`.
#[derive(Args)]
pub struct ClusterArguments {
    #[command(subcommand)]
    verb: ClusterVerb,
}

#[derive(Subcommand)]
enum ClusterVerb {
    /// Form a replica set or a cluster from running nodes. Changes nothing if it exists already
    Create(create::CreateArguments),
    /// Spread the data evenly over the masters, while they serve
    Rebalance(balance::RebalanceArguments),
    /// Add a member to a replica set, or a replica, a master or a whole shard to a cluster. A new master gets
    /// its share of the slots only if those slots keep their number of copies and of machines
    Add(add::AddArguments),
    /// Remove a replica, a witness, or a master without slots, whether it runs or not; or, with
    /// --shard, a whole shard
    Remove(remove::RemoveArguments),
    /// Keep only these members of a replica set, and remove the others
    Shrink(shrink::ShrinkArguments),
    /// Give all slots of a shard to the others, so that it can be removed. The shard gets no slots again
    /// until you run this command with --undo
    Drain(drain::DrainArguments),
    /// Say whether these nodes may be restarted one after the other, as for an upgrade; changes nothing
    CheckRestart(check_restart::CheckRestartArguments),
    /// Promote a node that lacks the newest writes, when every node that held them is permanently lost
    AcceptLoss(accept_loss::AcceptLossArguments),
    /// Make a new cluster from the surviving nodes when a majority of voters is permanently lost. Without
    /// --keep or --lost, only show the cluster state that is stored in a stopped node's directory
    Recover(recover::RecoverArguments),
    /// Let an old cluster accept writes again. It rejects them because it has found a new cluster that
    /// `recover` made from some of its nodes
    Unfence(recover::UnfenceArguments),
}

/// Runs the subcommand. Reads the answers to its questions from `input` and prints to `out`.
///
/// # Errors
/// When the subcommand refuses or fails; the message says why.
pub fn cluster(arguments: &ClusterArguments, input: &mut dyn BufRead, out: &mut dyn Write) -> Result<()> {
    match &arguments.verb {
        ClusterVerb::Create(arguments) => create::create(arguments, out),
        ClusterVerb::Rebalance(arguments) => balance::rebalance(arguments, out),
        ClusterVerb::Add(arguments) => add::add(arguments, out),
        ClusterVerb::Remove(arguments) => remove::remove(arguments, out),
        ClusterVerb::Shrink(arguments) => shrink::shrink(arguments, out),
        ClusterVerb::Drain(arguments) => drain::drain(arguments, out),
        ClusterVerb::CheckRestart(arguments) => check_restart::check_restart(arguments, out),
        ClusterVerb::AcceptLoss(arguments) => accept_loss::accept_loss(arguments, input, out),
        ClusterVerb::Unfence(arguments) => recover::unfence(arguments, input, out),
        ClusterVerb::Recover(arguments) => recover::recover(arguments, input, out),
    }
}
