//! Accepts connections on `metrics-port`, and limits their number, memory and duration.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::task::{JoinHandle, LocalSet, spawn_local};

use super::endpoints::{Endpoints, Reply};
use crate::config::{Config, host_and_port};
use crate::platform::{self, Bound, TcpStream};

/// Maximum number of connections per listening address. Above this limit, the oldest connection of the host
/// with the most connections is closed, so that idle connections cannot lock out a health check.
const CONNECTIONS_MAX: usize = 64;
/// Maximum size of an HTTP request's first line and headers, in bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// A connection carries one request, and is closed after this time at the latest.
const CONNECTION_MS_MAX: u64 = 15_000;
/// The dashboard loads nothing from other origins, and cannot be framed.
const POLICY: &str = "default-src 'none'; connect-src 'self'; img-src data:; script-src 'unsafe-inline'; \
    style-src 'unsafe-inline'; frame-ancestors 'none'";

/// What a process serves on its port for metrics.
pub trait Paths: Clone + 'static {
    /// The answer to an HTTP GET request for `path`.
    fn answer(&self, path: &str) -> impl Future<Output = Reply>;
}

impl Paths for Arc<Endpoints> {
    async fn answer(&self, path: &str) -> Reply {
        self.get(path).await
    }
}

/// The host names that are answered. A web site could otherwise point its own host name at this node, and
/// read the answers in a visitor's browser (DNS rebinding). IP addresses are not open to this attack.
pub struct KnownHosts(Vec<String>);

impl KnownHosts {
    /// `metrics-hosts`, and the names that this node is known to have.
    pub fn of(config: &Config) -> Self {
        let machine = platform::machine_name();
        let announced = &config.cluster_announce_hostname;
        let own = ["localhost", &machine, announced, &config.cluster_announce_ip];
        let names = own.into_iter().chain(config.metrics_hosts.iter().map(String::as_str));
        Self(names.filter_map(host_of).collect())
    }

    fn has(&self, header: &HeaderValue) -> bool {
        let host = header.to_str().ok().and_then(host_of);
        host.is_some_and(|host| host.parse::<IpAddr>().is_ok() || self.0.contains(&host))
    }
}

fn host_of(authority: &str) -> Option<String> {
    let host = host_and_port(authority).map(|(host, _)| host);
    let host = host.or_else(|| authority.strip_prefix('[')?.strip_suffix(']'))?;
    Some(host.trim_end_matches('.').to_ascii_lowercase())
}

/// Serves these ports for as long as the process runs.
pub async fn serve(listeners: Vec<Bound>, hosts: KnownHosts, endpoints: impl Paths) {
    let hosts = Arc::new(hosts);
    let tasks = LocalSet::new();
    for listener in listeners {
        tasks.spawn_local(accept(listener, hosts.clone(), endpoints.clone()));
    }
    tasks.await;
}

async fn accept(listener: Bound, hosts: Arc<KnownHosts>, endpoints: impl Paths) {
    let listener = match platform::listen(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "metrics-port accepts no connections"),
    };
    let mut connections: VecDeque<(IpAddr, JoinHandle<()>)> = VecDeque::new();
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Probably there are no file descriptors left.
                tracing::warn!(%error, "a connection to metrics-port could not be accepted");
                platform::sleep_ms(1000).await;
                continue;
            }
        };
        connections.retain(|(_, connection)| !connection.is_finished());
        let of_host = |at: &usize| connections.iter().filter(|(host, _)| *host == connections[*at].0).count();
        if connections.len() >= CONNECTIONS_MAX
            && let Some(at) = (0..connections.len()).rev().max_by_key(of_host)
            && let Some((_, oldest)) = connections.remove(at)
        {
            oldest.abort();
        }
        connections.push_back((from.ip(), spawn_local(answer(stream, hosts.clone(), endpoints.clone()))));
        // Yield, so that the closed connection releases its descriptor and pending requests can run.
        tokio::task::yield_now().await;
    }
}

async fn answer(stream: TcpStream, hosts: Arc<KnownHosts>, endpoints: impl Paths) {
    let service = service_fn(|request: hyper::Request<_>| {
        let endpoints = endpoints.clone();
        // A browser always names the host. Some health checks do not.
        let is_known = request.headers().get_all(HOST).iter().all(|host| hosts.has(host));
        async move {
            let reply = match *request.method() {
                _ if !is_known => Reply::plain(
                    StatusCode::MISDIRECTED_REQUEST,
                    "this node does not know that host name: use the node's IP address, or add the name to metrics-hosts",
                ),
                Method::GET | Method::HEAD => endpoints.answer(request.uri().path()).await,
                _ => Reply::plain(StatusCode::METHOD_NOT_ALLOWED, "this port is read-only; use GET"),
            };
            Ok::<_, Infallible>(response(reply))
        }
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).max_buf_size(HEAD_BYTES_MAX);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    if let Some(Err(error)) = platform::within_ms(CONNECTION_MS_MAX, connection).await {
        tracing::debug!(%error, "a connection to metrics-port has failed");
    }
}

fn response(Reply { status, content_type, body }: Reply) -> Response<Full<Bytes>> {
    let head = Response::builder()
        .status(status)
        .header(CONTENT_TYPE, content_type)
        .header(CACHE_CONTROL, "no-store")
        .header(ALLOW, "GET, HEAD")
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(CONTENT_SECURITY_POLICY, POLICY);
    head.body(Full::new(body)).expect("the headers are constants")
}
