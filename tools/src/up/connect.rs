//! Connects to the nodes, with the password from their options.

use std::sync::OnceLock;

use anyhow::Result;

use crate::client::login::Login;
use crate::client::nodes::NodeClient;

static LOGIN: OnceLock<Login> = OnceLock::new();

/// Sets the login for connections to the nodes: the one from the command line, or else the nodes'
/// `requirepass`.
pub(super) fn set_login(given: &Login, requirepass: Option<String>) {
    let password = given.password.clone().or(requirepass.filter(|_| given.user.is_none()));
    LOGIN.get_or_init(|| Login { password, ..given.clone() });
}

pub(super) fn login() -> &'static Login {
    LOGIN.get_or_init(Login::default)
}

pub(super) fn connect(host: &str, port: u16) -> Result<NodeClient> {
    NodeClient::connect(host, port, LOGIN.get().unwrap_or(&Login::default()))
}

/// Whether the node on this port is a cluster member: it knows other nodes, or it owns slots as the only
/// survivor.
pub(super) fn is_member(host: &str, port: u16) -> bool {
    let info = connect(host, port).and_then(|mut node| node.fields(&["CLUSTER", "INFO"]));
    let when_empty = [("cluster_known_nodes", "1"), ("cluster_slots_assigned", "0")];
    info.is_ok_and(|info| when_empty.iter().any(|(name, empty)| info.get(*name).is_none_or(|it| it != empty)))
}
