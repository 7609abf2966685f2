//! `holdfast standby`: a second cluster, usually in another region, that follows the source and can take over
//! (`docs/operations/standby.md`). `follow` is a service without state of its own; everything that it knows
//! is stored at the masters, with the data. The other commands talk only to one cluster. Modules in layer
//! order.

/// The rules that decide which cluster accepts writes after a switch or a promotion, and a model that checks
/// them.
mod rules;
/// One of the two clusters: finds its masters, and changes their roles.
mod side;
/// Turns the source's records and slot snapshots into batches for one master of the standby.
mod follower;
/// Reads one shard of the source.
mod reader;
/// The threads that read the source and write the standby.
mod session;
/// Copies users.
mod users;
/// Copies users, settings and loaded scripts.
mod setup;
/// Applies the rules to both clusters, and makes a cluster a standby.
mod pair;
/// The service's part of a planned switch.
mod switch;
/// `follow`: the service.
mod service;
/// How far a standby is behind its source.
mod lag;
/// `status` and `switch`.
mod control;
/// `promote` and `end`.
mod promotion;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};

use crate::client::login::{Login, SourceLogin};
use crate::import::parse_pause;
use service::Task;
use side::Side;

/// Arguments of `holdfast standby`.
#[derive(Args)]
pub struct StandbyArguments {
    #[command(subcommand)]
    verb: StandbyVerb,
}

#[derive(Args)]
struct To {
    /// The standby: any node of a cluster, or any member of a replica set; several with commas
    #[arg(long, visible_alias = "node", value_name = "HOST:PORT")]
    to: String,
    #[command(flatten)]
    login: Login,
}

impl To {
    fn side(&self) -> Result<Side> {
        Side::new(&self.to, self.login.clone())
    }
}

#[derive(Args)]
struct Both {
    /// The source: any node of a cluster, or any member of a replica set; several with commas
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    #[command(flatten)]
    to: To,
    #[command(flatten)]
    from_login: Box<SourceLogin>,
}

impl Both {
    fn sides(&self) -> Result<[Side; 2]> {
        Ok([Side::new(&self.from, (*self.from_login).clone().into())?, self.to.side()?])
    }
}

#[derive(Subcommand)]
enum StandbyVerb {
    /// Copy the source into an empty standby, and keep following it. After a switch the direction reverses
    Follow {
        /// First do what `copy-again` does. Do not use this option in a service definition, because every
        /// restart would copy all data again
        #[arg(long)]
        copy_again: bool,
        #[command(flatten)]
        both: Both,
    },
    /// Quarantine (move aside) the data that only the standby or a former source has, and let `standby
    /// follow` copy all slots again
    CopyAgain {
        #[command(flatten)]
        both: Both,
    },
    /// Show how far the standby is behind; the exit code is 1 if it needs attention
    #[command(mut_arg("to", |to| to.env("HOLDFAST_NODE").hide_env_values(true)))]
    Status {
        /// Print one JSON object
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        to: To,
    },
    /// Switch without loss: the standby catches up and takes the writes, and the source becomes its standby
    Switch {
        /// Roll back a switch that would pause writes for longer than this
        #[arg(long, value_name = "TIME", value_parser = parse_pause, default_value = "2s")]
        max_pause: Duration,
        #[command(flatten)]
        to: To,
    },
    /// Open the standby, or the target of an import, for writes after its source was lost
    Promote {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Open the standby even if its copy is not complete, or some of its masters are down
        #[arg(long)]
        partial: bool,
        /// Rehearse: make every check, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        to: To,
    },
    /// Make the cluster that --to names independent of the other cluster. Afterwards it accepts writes, and
    /// no longer blocks writes at the other cluster
    End {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Open a standby for writes even if its copy is not complete
        #[arg(long)]
        partial: bool,
        #[command(flatten)]
        to: To,
    },
}

/// Runs the command.
///
/// # Errors
/// When the command was not carried out. The message says what state the clusters are in.
pub fn standby(arguments: &StandbyArguments) -> Result<ExitCode> {
    match &arguments.verb {
        StandbyVerb::Follow { copy_again: false, both } => service::follow(both.sides()?, Task::Follow)?,
        StandbyVerb::Follow { both, .. } => service::follow(both.sides()?, Task::CopyAgainAndFollow)?,
        StandbyVerb::CopyAgain { both } => service::follow(both.sides()?, Task::CopyAgain)?,
        StandbyVerb::Status { json, to } => return control::status(to.side()?, *json),
        StandbyVerb::Switch { max_pause, to } => control::switch(to.side()?, *max_pause)?,
        StandbyVerb::Promote { yes, partial, dry_run, to } => {
            promotion::promote(to.side()?, *yes, *partial, *dry_run)?
        }
        StandbyVerb::End { yes, partial, to } => promotion::end(to.side()?, *yes, *partial)?,
    }
    Ok(ExitCode::SUCCESS)
}
