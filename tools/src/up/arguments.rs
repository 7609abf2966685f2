//! The command lines of `holdfast up` and `holdfast down`.

use std::path::PathBuf;

use clap::Args;

use crate::client::login::Login;

/// Arguments of `holdfast up`.
#[derive(Args)]
pub struct UpArguments {
    /// Start a replica set instead of a cluster: three members that look like one Redis. The three ports
    /// after their data ports forward to the master, the next three answer as Sentinels, and the next one
    /// belongs to a proxy, which keeps connections open when a member crashes
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "main")]
    #[arg(value_parser = |name: &str| holdfast_server::config::check_replica_set_name(name).map(|()| name.to_owned()))]
    pub(super) replica_set: Option<String>,
    /// Number of masters of a cluster: at least three, so that a majority survives the loss of one machine
    /// [default: 3]
    #[arg(long)]
    pub(super) masters: Option<u16>,
    /// Replicas of each master of a cluster [default: 1]
    #[arg(long)]
    pub(super) replicas: Option<u16>,
    /// Accepts `--sentinel`, which Redis users may type when they mean --replica-set.
    #[arg(long, hide = true)]
    pub(super) sentinel: bool,
    /// Data port of the first node; the other nodes take the next ports. Each node's bus port is its data
    /// port plus 10000 [default: 7000]
    #[arg(long, short)]
    pub(super) port: Option<u16>,
    /// Directory for the nodes' data. The layout, the ports and the options are stored there, so you need not
    /// repeat them in the next `holdfast up`
    #[arg(long, short, default_value = "data")]
    pub(super) dir: PathBuf,
    /// Address to bind and announce [default: 127.0.0.1]
    #[arg(long)]
    pub(super) host: Option<String>,
    /// Leave the nodes running in the background
    #[arg(long)]
    pub(super) detach: bool,
    /// Start empty nodes in place of those whose directory is gone. They copy the data from the others
    #[arg(long)]
    pub(super) replace_lost: bool,
    #[command(flatten)]
    pub(super) login: Login,
    /// Remove an option that was kept from an earlier `holdfast up`: --forget requirepass, --forget 'user
    /// app'
    #[arg(long, value_name = "OPTION")]
    pub(super) forget: Vec<String>,
    /// Options for every node, as holdfast server takes them: -- --appendfsync always. They are kept for the
    /// next up. Each replaces an earlier option of the same name, and the other earlier options stay
    #[arg(last = true)]
    pub(super) options: Vec<String>,
}

/// Arguments of `holdfast down`.
#[derive(Args)]
pub struct DownArguments {
    /// Directory with the nodes' data
    #[arg(long, short, default_value = "data")]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) login: Login,
}
