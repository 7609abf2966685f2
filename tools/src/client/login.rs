//! Credentials and TLS options for connections to nodes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use clap::Args;
use redis::cluster::ClusterClientBuilder;
use redis::{ClientTlsConfig, ConnectionInfo, IntoConnectionInfo as _, RedisConnectionInfo, TlsCertificates};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::print::shell_word;

/// The options of every command that talks to nodes. They are named as those of `redis-cli`.
#[derive(Args, Clone, Default, Debug)]
pub struct Login {
    /// Name of the user, if it is not `default`
    #[arg(long, env = "HOLDFAST_USER", help_heading = "Login")]
    pub user: Option<String>,
    /// The password. The variable is safer: it stays out of the shell's history
    #[arg(long, short = 'a', env = "HOLDFAST_PASSWORD", hide_env_values = true, help_heading = "Login")]
    pub password: Option<String>,
    /// Connect with TLS. --cacert and --cert imply this
    #[arg(long, help_heading = "Login")]
    pub tls: bool,
    /// The CA certificate that signed the nodes' certificates. Default: the CAs that this machine trusts
    #[arg(long, alias = "to-cacert", value_name = "FILE", help_heading = "Login")]
    pub cacert: Option<PathBuf>,
    /// A client certificate
    #[arg(long, alias = "to-cert", value_name = "FILE", requires = "key", help_heading = "Login")]
    pub cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, alias = "to-key", value_name = "FILE", requires = "cert", help_heading = "Login")]
    pub key: Option<PathBuf>,
}

/// As [`Login`], which is for the target.
#[derive(Args, Clone)]
#[command(next_help_heading = "Login at the source")]
pub struct SourceLogin {
    /// Name of the user at the source; --user and the other options of Login are for the target
    #[arg(long, env = "HOLDFAST_FROM_USER")]
    from_user: Option<String>,
    /// The password at the source
    #[arg(long, env = "HOLDFAST_FROM_PASSWORD", hide_env_values = true)]
    from_password: Option<String>,
    /// As --tls, for the source
    #[arg(long)]
    from_tls: bool,
    /// As --cacert, for the source
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// As --cert, for the source
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// As --key, for the source
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
}

impl From<SourceLogin> for Login {
    fn from(source: SourceLogin) -> Self {
        Self {
            user: source.from_user,
            password: source.from_password,
            tls: source.from_tls,
            cacert: source.from_cacert,
            cert: source.from_cert,
            key: source.from_key,
        }
    }
}

impl Login {
    /// Formats these options for a command line that is printed. Each option follows a space, and has
    /// `prefix` before its name. The password is omitted, because people share such lines.
    pub fn options(&self, prefix: &str) -> String {
        let Self { user, tls, cacert, cert, key, password: _ } = self;
        let [cacert, cert, key] = [cacert, cert, key].map(|file| Some(file.as_ref()?.display().to_string()));
        let with_values = [("user", user.clone()), ("cacert", cacert), ("cert", cert), ("key", key)]
            .into_iter()
            .filter_map(|(name, value)| Some(format!(" --{prefix}{name} {}", shell_word(&value?))));
        tls.then(|| format!(" --{prefix}tls")).into_iter().chain(with_values).collect()
    }

    /// Takes the user, the password and TLS from `[SCHEME://][USER[:PASSWORD]@]REST`. Returns the scheme and
    /// the rest.
    pub fn take_from_url<'t>(&mut self, text: &'t str) -> (&'t str, &'t str) {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (who, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = who.split_once(':').unwrap_or((who, ""));
        for (own, given) in [(&mut self.user, user), (&mut self.password, password)] {
            if !given.is_empty() {
                *own = Some(percent_encoding::percent_decode_str(given).decode_utf8_lossy().into_owned());
            }
        }
        self.tls |= scheme == "rediss";
        (scheme, rest)
    }

    /// The command that logs in, if one is needed.
    pub fn auth_command(&self) -> Option<Vec<&str>> {
        match (self.user.as_deref(), self.password.as_deref()) {
            (Some(user), password) => Some(vec!["AUTH", user, password.unwrap_or_default()]),
            (None, password) => password.map(|password| vec!["AUTH", password]),
        }
    }

    /// A client for one node. It does not log in.
    ///
    /// # Errors
    /// When the address is not valid, or a certificate cannot be read.
    pub fn client(&self, address: &str) -> Result<redis::Client> {
        // Disable the command that the client library sends on connecting. With a node that hangs, that
        // command would wait for the whole timeout, and the first real request would then wait for it again.
        let wanted =
            self.info(address)?.set_redis_settings(RedisConnectionInfo::default().set_skip_set_lib_name());
        match self.certificates()? {
            Some(certificates) => {
                redis::Client::build_with_tls(wanted, certificates).context("the certificates cannot be used")
            }
            None => Ok(redis::Client::open(wanted)?),
        }
    }

    /// A client for all nodes of a cluster. It logs in.
    ///
    /// # Errors
    /// As [`Self::client`].
    pub fn cluster_client(&self, address: &str) -> Result<ClusterClientBuilder> {
        let mut builder = ClusterClientBuilder::new([self.info(address)?]);
        if let Some(user) = &self.user {
            builder = builder.username(user).password("");
        }
        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        Ok(match self.certificates()? {
            Some(certificates) => builder.certs(certificates),
            None => builder,
        })
    }

    /// The client's side of TLS, for a connection that the client library cannot make. `None` without TLS.
    ///
    /// # Errors
    /// When a certificate cannot be read or used.
    pub fn tls_connection(&self, host: &str) -> Result<Option<rustls::ClientConnection>> {
        let Some(TlsCertificates { client_tls, root_cert }) = self.certificates()? else { return Ok(None) };
        let chain = |pem: &[u8]| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(match root_cert {
            Some(pem) => chain(&pem)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        let builder =
            rustls::ClientConfig::builder_with_provider(Arc::new(holdfast_server::net::tls::provider()))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots);
        let config = match client_tls {
            Some(own) => builder.with_client_auth_cert(
                chain(&own.client_cert)?,
                PrivateKeyDer::from_pem_slice(&own.client_key)?,
            )?,
            None => builder.with_no_client_auth(),
        };
        Ok(Some(rustls::ClientConnection::new(Arc::new(config), host.to_owned().try_into()?)?))
    }

    /// Whether connections use TLS.
    pub fn uses_tls(&self) -> bool {
        self.tls || self.cacert.is_some() || self.cert.is_some()
    }

    fn info(&self, address: &str) -> Result<ConnectionInfo> {
        let scheme = if self.uses_tls() { "rediss" } else { "redis" };
        format!("{scheme}://{address}")
            .into_connection_info()
            .ok()
            .with_context(|| format!("{address:?} is not a valid address: write HOST:PORT"))
    }

    fn certificates(&self) -> Result<Option<TlsCertificates>> {
        let read =
            |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        let client_tls = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                Some(ClientTlsConfig { client_cert: read(cert)?, client_key: read(key)? })
            }
            _ => None,
        };
        let root_cert = self.cacert.as_deref().map(read).transpose()?;
        Ok(self.uses_tls().then_some(TlsCertificates { client_tls, root_cert }))
    }
}
