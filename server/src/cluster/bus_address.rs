//! The addresses that the bus listens on. The bus carries the values of all keys and the cluster's decisions,
//! so it is closed by default: without a secret it listens on this machine only.

use std::net::IpAddr;

use crate::config::Config;

/// The addresses of a bus without a secret: this machine only.
const LOOPBACK: [&str; 2] = ["127.0.0.1", "-::1"];

/// The advice shown when a cluster node has no secret.
const MAKE_ONE: &str = "Without a secret, the cluster bus listens only on this machine. For a cluster of several machines, generate a secret with `openssl rand -hex 32` \
     and give it to every node, in its configuration file: cluster-secret SECRET";

/// The addresses on which the bus of a cluster node listens: the same as for clients, or only the loopback
/// addresses if there is no `cluster-secret`.
///
/// # Errors
/// When the configuration names an address at which other machines are to reach this node, but has no secret.
pub fn of_cluster_node(config: &Config) -> Result<Vec<String>, String> {
    if !config.cluster_secret.is_empty() {
        return Ok(config.bind.clone());
    }
    check_announced(config, &config.cluster_announce_ip)?;
    if let Some(host) = config.bind.iter().find(|host| !is_wildcard(host) && !is_loopback(host)) {
        return Err(format!(
            "bind {host} is refused for a cluster node: there is no cluster-secret. {MAKE_ONE}"
        ));
    }
    if !config.bind.iter().any(|host| is_wildcard(host)) {
        return Ok(config.bind.clone());
    }
    tracing::warn!("there is no cluster-secret. {MAKE_ONE}");
    Ok(LOOPBACK.map(str::to_owned).to_vec())
}

/// Checks that the node does not announce an external address while its bus listens on loopback only.
///
/// # Errors
/// When `host`, which is to be announced, is an address for other machines, and there is no secret.
pub fn check_announced(config: &Config, host: &str) -> Result<(), String> {
    if host.is_empty() || is_loopback(host) || !config.cluster_secret.is_empty() {
        Ok(())
    } else {
        Err(format!("cluster-announce-ip {host} is refused: there is no cluster-secret. {MAKE_ONE}"))
    }
}

/// Checks that a new `bind` keeps the address `own`, to which the other nodes send clients.
///
/// # Errors
/// When the node listens on `own` now, and would no longer do so with the new configuration.
pub fn check_kept(old: &Config, new: &Config, own: &str) -> Result<(), String> {
    let has_own =
        |config: &Config| config.bind.iter().any(|address| is_wildcard(address) || host(address) == own);
    if !own.is_empty() && has_own(old) && !has_own(new) {
        return Err(format!(
            "clients and other nodes know this node as {own}: keep that address in bind, or change bind in the file and restart the node"
        ));
    }
    Ok(())
}

/// An address without the `-` that marks it as optional.
fn host(address: &str) -> &str {
    address.strip_prefix('-').unwrap_or(address)
}

fn is_wildcard(address: &str) -> bool {
    let host = host(address);
    matches!(host, "*" | "::*") || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

fn is_loopback(address: &str) -> bool {
    let host = host(address);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(bind: &str, secret: &str) -> Config {
        Config {
            bind: bind.split(' ').map(str::to_owned).collect(),
            cluster_secret: secret.to_owned(),
            ..Config::default()
        }
    }

    fn all_are_loopback(addresses: &[String]) -> bool {
        !addresses.is_empty() && addresses.iter().all(|address| is_loopback(address))
    }

    #[test]
    fn with_a_secret_the_bus_listens_where_clients_are_served() {
        for bind in ["* -::*", "192.0.2.11 127.0.0.1"] {
            let config = config(bind, "s");
            assert_eq!(of_cluster_node(&config).unwrap(), config.bind);
        }
    }

    #[test]
    fn without_a_secret_no_bus_listens_on_anything_but_loopback() {
        for (bind, is_closed) in [
            ("* -::*", true),
            ("0.0.0.0", true),
            ("-0:0::0", true),
            ("127.0.0.1 *", true),
            ("127.0.0.1", false),
            ("-::1 127.0.0.2", false),
        ] {
            let addresses = of_cluster_node(&config(bind, "")).unwrap();
            assert!(all_are_loopback(&addresses), "{bind}: {addresses:?}");
            assert_eq!(addresses == LOOPBACK, is_closed, "{bind}");
        }
    }

    #[test]
    fn a_cluster_node_for_other_machines_without_a_secret_is_refused_with_the_remedy() {
        let announced = Config { cluster_announce_ip: "192.0.2.11".into(), ..config("*", "") };
        for config in [
            config("192.0.2.11 127.0.0.1", ""),
            config("-192.0.2.11", ""),
            config("example.net", ""),
            announced,
        ] {
            let error = of_cluster_node(&config).unwrap_err();
            assert!(
                error.contains("openssl rand -hex 32") && error.contains("cluster-secret SECRET"),
                "{error}"
            );
        }
    }
}
