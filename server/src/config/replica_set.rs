//! Rejects inconsistent directives of a replica set.

use super::settings::Config;

/// The longest name of a replica set, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Checks the name of a replica set.
///
/// # Errors
/// Says which names are allowed.
pub fn check_replica_set_name(name: &str) -> Result<(), String> {
    // Sentinel clients split events at spaces, and INFO's fields at commas.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        return Err(format!(
            "replica-set {name:?} is refused: use up to {NAME_BYTES_MAX} letters, digits, dots, hyphens and underscores"
        ));
    }
    Ok(())
}

impl Config {
    /// Checks `replica-set`, and the directives that belong to it.
    ///
    /// # Errors
    /// What is wrong, and what to do.
    pub fn check_replica_set(&self) -> Result<(), String> {
        let name = &self.replica_set;
        if name.is_empty() {
            let set = [
                ("service-port", self.service_port != 0),
                ("sentinel-port", self.sentinel_port != 0),
                ("witness", self.witness),
                ("proxy-secret", !self.proxy_secret.is_empty()),
            ];
            return set.iter().find(|(_, is_set)| *is_set).map_or(Ok(()), |(directive, _)| {
                Err(format!(
                    "{directive} is for members of a replica set: add `replica-set NAME`, or remove {directive}"
                ))
            });
        }
        check_replica_set_name(name)?;
        self.check_proxy_secrets()?;
        let ports = [
            ("service-port", self.service_port),
            ("sentinel-port", self.sentinel_port),
            ("port", self.port),
            ("tls-port", self.tls_port),
            ("metrics-port", self.metrics_port),
            ("cluster-port", self.bus_port()?),
        ];
        for (at, (one, port)) in ports.iter().enumerate().take(2).filter(|(_, (_, port))| *port != 0) {
            if let Some((other, _)) = ports[at + 1..].iter().find(|(_, other)| other == port) {
                return Err(format!("{one} and {other} are both {port}: give each a port of its own"));
            }
        }
        // Without `service-port`, Sentinel clients would be sent to `port`, and would stay connected there
        // after this member has become a replica.
        if self.sentinel_port != 0 && self.service_port == 0 {
            return Err(
                "sentinel-port needs a service-port, to which Sentinel clients are sent: set service-port"
                    .into(),
            );
        }
        Ok(())
    }

    /// The secrets that this member accepts from proxies.
    pub fn proxy_secrets(&self) -> impl Iterator<Item = &String> {
        [&self.proxy_secret, &self.proxy_secret_previous].into_iter().filter(|secret| !secret.is_empty())
    }

    fn check_proxy_secrets(&self) -> Result<(), String> {
        let of_members = [&self.cluster_secret, &self.cluster_secret_previous];
        let fault = if self.proxy_secret.is_empty() && !self.proxy_secret_previous.is_empty() {
            "proxy-secret-previous is set and proxy-secret is not: set proxy-secret, or remove proxy-secret-previous"
        } else if !self.proxy_secret.is_empty() && self.cluster_secret.is_empty() {
            "proxy-secret needs a cluster-secret, with which members encrypt the sessions that proxies hold: set cluster-secret"
        } else if self.proxy_secrets().any(|secret| of_members.contains(&secret)) {
            "proxy-secret must differ from cluster-secret, or a proxy could act as a member: choose another proxy-secret"
        } else {
            return Ok(());
        };
        Err(fault.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secrets_of_proxies_need_secrets_of_members_that_differ_from_them() {
        for (secrets, fault) in [
            (["a", "b", "p", "q"], ""),
            (["", "", "", ""], ""),
            (["", "", "p", ""], "needs a cluster-secret"),
            (["a", "", "", "q"], "proxy-secret is not"),
            (["a", "", "a", ""], "must differ"),
            (["a", "b", "b", ""], "must differ"),
            (["a", "", "p", "a"], "must differ"),
        ] {
            let [cluster_secret, cluster_secret_previous, proxy_secret, proxy_secret_previous] =
                secrets.map(str::to_owned);
            let config = Config {
                replica_set: "main".into(),
                cluster_secret,
                cluster_secret_previous,
                proxy_secret,
                proxy_secret_previous,
                ..Config::default()
            };
            let found = config.check_replica_set().err().unwrap_or_default();
            assert!(found.contains(fault) && found.is_empty() == fault.is_empty(), "{secrets:?}: {found}");
        }
    }
}
