//! The proxy's metrics and health checks. They show no key, value or client address.

use std::rc::Rc;

use hyper::StatusCode;

use super::state::Proxy;
use crate::metrics::{Families, Paths, Reply};

impl Paths for Rc<Proxy> {
    async fn answer(&self, path: &str) -> Reply {
        match path {
            // A restart helps only in this case. If the proxy's thread hangs, there is no answer at all.
            "/healthz" if self.routes.borrow().is_replaced() => {
                Reply::of_check(self.why_not_ready().as_deref())
            }
            "/healthz" => Reply::of_check(None),
            "/readyz" => Reply::of_check(self.why_not_ready().as_deref()),
            "/metrics" => Reply::of_metrics(metrics(self).encode().map(Into::into)),
            _ => Reply::plain(
                StatusCode::NOT_FOUND,
                "not found; the available paths are /metrics, /healthz and /readyz",
            ),
        }
    }
}

fn metrics(proxy: &Proxy) -> Families {
    let mut all = Families::default();
    let (routes, clients, counters) = (proxy.routes.borrow(), proxy.clients.all(), &proxy.counters);
    let waiting = clients.iter().filter(|client| client.service.session_epoch.epoch().is_none()).count();
    all.gauge("holdfast_proxy_info", "The proxy's version.")
        .set(&[("version", env!("CARGO_PKG_VERSION"))], true);
    for (name, help, value) in [
        ("holdfast_proxy_ready", "Whether /readyz succeeds.", proxy.why_not_ready().is_none().into()),
        ("holdfast_proxy_clients", "Connected clients.", clients.len() as u64),
        ("holdfast_proxy_waiting_clients", "Clients that wait for a master.", waiting as u64),
        ("holdfast_proxy_members", "Members that the replica set has.", routes.members.len() as u64),
        (
            "holdfast_proxy_answering_members",
            "Members that report to the proxy.",
            routes.heard().count() as u64,
        ),
        ("holdfast_proxy_epoch", "The newest epoch that a member has reported.", routes.newest_epoch.0),
    ] {
        all.gauge(name, help).set(&[], value);
    }
    for (name, help, counter) in [
        ("holdfast_proxy_connections", "Accepted connections.", &counters.connections),
        (
            "holdfast_proxy_rejected_connections",
            "Connections that found no room.",
            &counters.rejected_connections,
        ),
        ("holdfast_proxy_master_changes", "Changes of the master or of its epoch.", &counters.master_changes),
        (
            "holdfast_proxy_abandoned_connections",
            "Connections that were closed because no master could be reached in time.",
            &counters.abandoned_connections,
        ),
        (
            "holdfast_proxy_unresumed_sessions",
            "Sessions that the proxy has closed because it could not have resumed them.",
            &counters.unresumed_sessions,
        ),
    ] {
        all.counter(name, help).set(&[], counter.get());
    }
    all
}
