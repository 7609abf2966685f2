//! `holdfast proxy`: the command line. The proxy itself is in `holdfast_server::proxy`.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use holdfast_server::config::secrets::PROXY_SECRET;
use holdfast_server::config::{Config, FileMode, host_and_port};
use holdfast_server::proxy::{self, MemberAddress, Options};

/// Arguments of `holdfast proxy`.
#[derive(Args)]
pub struct ProxyArguments {
    /// The address of a member's bus, whose port is usually its port + 10000. Give this option for each
    /// member
    #[arg(long, required = true, value_name = "HOST:BUSPORT", value_delimiter = ',', value_parser = member)]
    member: Vec<MemberAddress>,
    /// A file that contains the members' proxy-secret. Without this option, the secret is taken from
    /// HOLDFAST_PROXY_SECRET
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Where clients connect; `none` turns TCP off
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:6379", value_parser = listen)]
    listen: Listen,
    /// Also accept clients on this Unix socket
    #[arg(long, value_name = "PATH")]
    unixsocket: Option<String>,
    /// The permissions of the Unix socket, in octal
    #[arg(long, value_name = "MODE", default_value = "700", value_parser = mode)]
    unixsocketperm: u32,
    /// The most clients that may be connected at once
    #[arg(long, value_name = "COUNT", default_value_t = 10_000)]
    maxclients: u32,
    /// Serve /metrics, /healthz and /readyz at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Further host names under which the metrics may be requested
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "metrics")]
    metrics_hosts: Vec<String>,
    /// The proxy's certificate, for members that have `tls-replication yes`
    #[arg(long, value_name = "FILE", requires_all = ["tls_key_file", "tls_ca_cert_file"])]
    tls_cert_file: Option<String>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_key_file: Option<String>,
    /// The authorities that have signed the members' certificates
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_ca_cert_file: Option<String>,
}

#[derive(Clone)]
struct Listen(Option<SocketAddr>);

fn listen(text: &str) -> Result<Listen, &'static str> {
    match text {
        "none" => Ok(Listen(None)),
        _ => text.parse().map(|address| Listen(Some(address))).map_err(|_| "use IP:PORT, or none"),
    }
}

fn member(text: &str) -> Result<MemberAddress, &'static str> {
    match host_and_port(text) {
        Some((host, Some(port))) => Ok(MemberAddress { host: host.to_owned(), port }),
        _ => Err("use HOST:BUSPORT, for example db1:17000"),
    }
}

fn mode(text: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777).ok_or("use an octal number, such as 770")
}

/// Runs the proxy until it is told to stop.
pub fn proxy(arguments: ProxyArguments) -> Result<()> {
    let secret = match &arguments.secret_file {
        Some(path) => std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the secret from {}", path.display()))?
            .trim_end_matches(['\r', '\n'])
            .to_owned(),
        None => std::env::var(PROXY_SECRET).unwrap_or_default(),
    };
    ensure!(
        !secret.is_empty(),
        "the proxy has no secret: give it the members' proxy-secret with --secret-file or in {PROXY_SECRET}"
    );
    ensure!(
        arguments.listen.0.is_some() || arguments.unixsocket.is_some(),
        "no client could connect: add --unixsocket, or give --listen an address"
    );
    let config = Config {
        proxy_secret: secret,
        unixsocket: arguments.unixsocket.unwrap_or_default(),
        unixsocketperm: FileMode(arguments.unixsocketperm),
        maxclients: arguments.maxclients.into(),
        metrics_hosts: arguments.metrics_hosts,
        tls_replication: arguments.tls_cert_file.is_some(),
        tls_cert_file: arguments.tls_cert_file.unwrap_or_default(),
        tls_key_file: arguments.tls_key_file.unwrap_or_default(),
        tls_ca_cert_file: arguments.tls_ca_cert_file.unwrap_or_default(),
        ..Config::default()
    };
    let options =
        Options { members: arguments.member, listen: arguments.listen.0, metrics: arguments.metrics, config };
    proxy::run(options).map_err(|error| anyhow!(error))
}
