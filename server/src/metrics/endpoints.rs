//! The paths of `metrics-port`, and their answers. An answer is computed only a few times a second, however
//! many requests arrive.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use holdfast_net::links::connect::BusConnection;
use holdfast_storage::log::LogHealth;
use hyper::StatusCode;
use tokio::sync::Mutex;

use super::dashboard;
use super::others::{IDLE_MS, Others};
use super::own::Own;
use super::prometheus::{self, Source};
use super::stopped_majority;
use crate::node::Node;
use crate::node::readiness::why_not_serving;
use crate::node::service_state::ServiceTarget;
use crate::platform;

/// An answer is cached for this time, or for [`REUSE_MS_PER_NODE`] per node if that is longer.
const REUSE_MS: u64 = 200;
/// The cache time grows with the cluster, because the dashboard queries every node.
const REUSE_MS_PER_NODE: u64 = 10;
/// The reason for "not ready" until the `Node` has been created.
const LOADING: &str = "loading its data";

/// The answer to a request.
pub struct Reply {
    /// Its status.
    pub status: StatusCode,
    /// The type of its body.
    pub content_type: &'static str,
    /// Its body.
    pub body: Bytes,
}

impl Reply {
    /// One line of text.
    pub fn plain(status: StatusCode, line: &str) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: format!("{line}\n").into() }
    }

    /// The answer of a health check that fails if there is a reason `why`.
    pub fn of_check(why: Option<&str>) -> Self {
        match why {
            None => Self::plain(StatusCode::OK, "ok"),
            Some(why) => Self::plain(StatusCode::SERVICE_UNAVAILABLE, why),
        }
    }

    /// Metrics in Prometheus's text format, or an error if they could not be encoded.
    pub fn of_metrics(text: Option<Bytes>) -> Self {
        Self::of("text/plain; version=0.0.4; charset=utf-8", text)
    }

    fn of(content_type: &'static str, body: Option<Bytes>) -> Self {
        let failed = || Self::plain(StatusCode::INTERNAL_SERVER_ERROR, "the response could not be generated");
        body.map_or_else(failed, |body| Self { status: StatusCode::OK, content_type, body })
    }
}

/// The cached answer of a path, and when it expires (monotonic, ms).
#[derive(Default)]
struct Reused(Arc<Mutex<(Bytes, u64)>>);

impl Reused {
    /// The cached answer if it is fresh, else the result of `make`. `make` runs to its end even if the client
    /// leaves, and only once at a time, so no work piles up while a disk hangs.
    async fn get(
        &self,
        reuse_ms: u64,
        make: impl Future<Output = Option<String>> + 'static,
    ) -> Option<Bytes> {
        let mut last = self.0.clone().lock_owned().await;
        if platform::monotonic_ms() < last.1 {
            return Some(last.0.clone());
        }
        let making = async move {
            *last = (make.await?.into(), platform::monotonic_ms() + reuse_ms);
            Some(last.0.clone())
        };
        tokio::task::spawn_local(making).await.ok().flatten()
    }
}

/// The state that is needed to answer HTTP requests on `metrics-port`.
#[derive(Default)]
pub struct Endpoints {
    /// Set once the node has loaded its data and opened its ports.
    node: OnceLock<Arc<Node>>,
    is_stopping: AtomicBool,
    metrics: Reused,
    state: Reused,
    /// The cached answer to whether a majority of the nodes is stopped. It is empty unless that is so.
    stopped_majority: Reused,
    own: Arc<Own>,
    others: Arc<Others>,
}

impl Endpoints {
    /// Records that the node has started, so that the endpoints can report on it.
    pub fn begin(&self, node: Arc<Node>) {
        self.node.get_or_init(|| node);
    }

    /// The node, once it has started.
    pub fn node(&self) -> Option<Arc<Node>> {
        self.node.get().cloned()
    }

    /// Records that the node has begun to stop.
    pub fn note_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Answers another node's request for this node's stats. This is not a command: no client sees it or can
    /// delay it.
    pub async fn answer_node(self: Arc<Self>, mut connection: BusConnection) {
        while let Some(Ok(Some(_))) = platform::within_ms(2 * IDLE_MS, connection.reader.next()).await {
            let Some(node) = self.node.get() else { return };
            let text = self.own.text(node).await;
            if !matches!(
                platform::within_ms(IDLE_MS, connection.writer.send(text.as_bytes())).await,
                Some(Ok(()))
            ) {
                return;
            }
        }
    }

    fn why_not_ready(&self) -> Option<&'static str> {
        match self.node.get() {
            None => Some(LOADING),
            Some(_) if self.is_stopping.load(Ordering::Relaxed) => Some("stopping"),
            Some(_) if self.own.hangs() => Some("its disk hangs"),
            Some(node) => self
                .why_not_alive()
                .or_else(|| why_not_serving(node))
                .or_else(|| why_of_no_use(node))
                .or_else(|| match node.service.service_route.borrow().target {
                    ServiceTarget::Closed(why) => node.replica_set().map(|_| why),
                    _ => node
                        .service
                        .cannot_listen
                        .load(Ordering::Relaxed)
                        .then_some("service-port cannot be opened"),
                }),
        }
    }

    /// Reports only failures that a restart may fix. A node that waits for others is alive.
    fn why_not_alive(&self) -> Option<&'static str> {
        self.node.get()?.cluster.as_ref()?.hangs().then_some("a thread of this node hangs")
    }

    /// Returns the answer to an HTTP GET request for `path`.
    pub(super) async fn get(&self, path: &str) -> Reply {
        let check = Reply::of_check;
        match (path, self.node.get().cloned()) {
            ("/", _) => Reply::of("text/html; charset=utf-8", Some(include_str!("page.html").into())),
            ("/healthz", _) => check(self.why_not_alive()),
            ("/rollout", Some(node))
                if self.why_not_ready().is_some()
                    && !self.is_stopping.load(Ordering::Relaxed)
                    // Do not ask for a restart if the files were deleted, because the node's memory may hold
                    // the only copy of the data.
                    && node.store.log().health() != LogHealth::Deleted =>
            {
                let said = "this node is not ready, but most nodes do not run: they may be replaced, so the \
                 rolling update can continue";
                let make = async move {
                    Some(if stopped_majority::is_stopped(&node).await { said } else { "" }.to_owned())
                };
                match self.stopped_majority.get(REUSE_MS, make).await {
                    Some(text) if !text.is_empty() => Reply::plain(StatusCode::OK, said),
                    _ => check(self.why_not_ready()),
                }
            }
            ("/rollout", Some(node)) if node.is_restoring_indexes() => {
                check(self.why_not_ready().or(Some("building its search indexes")))
            }
            ("/rollout", Some(node)) if node.lacks_indexes_of_master() => {
                check(self.why_not_ready().or(Some("unable to search, unlike its master")))
            }
            ("/readyz" | "/rollout", _) => check(self.why_not_ready()),
            ("/writable", node) => check(self.why_not_ready().or_else(|| {
                let node = node?;
                let has_no_slots = node.cluster.as_ref().is_some_and(|cluster| {
                    cluster
                        .view()
                        .shards
                        .iter()
                        .all(|shard| shard.id != node.store.shard_id() || shard.slots.is_empty())
                });
                (has_no_slots || node.store.slots().refuses_writes())
                    .then_some(
                        "this node takes no writes: it is a standby, is fenced, is the target of an import, \
                         or has no slots",
                    )
                    .or_else(|| {
                        let refuses = !node.is_replica() && node.may_append(&node.config.snapshot()).is_err();
                        refuses.then_some(
                            "this node takes no writes: its disk is full, or it has too few replicas",
                        )
                    })
            })),
            ("/metrics", node) => {
                let is_ready = self.why_not_ready().is_none();
                let own = self.own.clone();
                let make = async move {
                    let Some(node) = node else { return prometheus::text(Source::Loading, is_ready) };
                    let asked = node.clone();
                    let text = own.read(move || prometheus::text(Source::Node(&asked), is_ready)).await;
                    text.unwrap_or_else(|| prometheus::text(Source::Hanging(&node), false))
                };
                Reply::of_metrics(self.metrics.get(REUSE_MS, make).await)
            }
            ("/state.json", None) => check(Some(LOADING)),
            ("/state.json", Some(node)) => {
                let nodes = node.cluster.as_ref().map_or(1, |cluster| cluster.view().nodes.len() as u64);
                let make = dashboard::state(node, self.own.clone(), self.others.clone());
                Reply::of(
                    "application/json",
                    self.state.get(REUSE_MS.max(nodes * REUSE_MS_PER_NODE), make).await,
                )
            }
            _ => Reply::plain(
                StatusCode::NOT_FOUND,
                "not found; the available paths are /, /metrics, /healthz, /readyz, /rollout and /writable",
            ),
        }
    }
}

/// Why a load balancer should send no clients to this node, although the node has started. This check must
/// not delay the ready notification to systemd, because the fix may be a command that runs only after the
/// start has completed.
fn why_of_no_use(node: &Node) -> Option<&'static str> {
    if matches!(node.store.log().health(), LogHealth::Deleted | LogHealth::Poisoned(_)) {
        return Some("this node's disk has failed, or its files were deleted");
    }
    if node.relatives.superseded_by().is_some() {
        return Some(
            "this node is obsolete: its cluster was recovered elsewhere with holdfast cluster recover",
        );
    }
    if node.cluster.is_none() && node.is_replica() {
        return Some("this node runs read-only on a cluster member's directory");
    }
    (node.cluster.as_ref()?.view().stats.slots_assigned == 0)
        .then_some("this node is in no cluster that has slots assigned")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_loads_its_data_is_alive_and_not_ready() {
        let endpoints = Endpoints::default();
        assert_eq!(endpoints.get("/healthz").await.status, StatusCode::OK);
        let ready = endpoints.get("/readyz").await;
        assert_eq!(
            (ready.status, &ready.body[..]),
            (StatusCode::SERVICE_UNAVAILABLE, &b"loading its data\n"[..])
        );
    }

    #[cfg(not(feature = "simulation"))]
    #[test]
    fn a_rolling_update_waits_for_the_indexes_after_a_start_but_not_after_ft_create() {
        use crate::node::testing::{TestNode, block_on};

        let (test, endpoints) = (TestNode::standalone(), Endpoints::default());
        endpoints.begin(test.node.clone());
        let state = || {
            let [ready, rollout] = ["/readyz", "/rollout"].map(|path| block_on(endpoints.get(path)).status);
            let info = test.client().call("INFO safety");
            assert_eq!(info.contains("indexes_restoring:1"), info.contains("problem_index_build:"));
            (ready.as_u16(), rollout.as_u16(), info.contains("problem_index_build:"))
        };
        // Nothing builds the indexes of a test node, so this node has not finished its start.
        test.client().call("FT.CREATE first SCHEMA kind TAG");
        assert_eq!(state(), (200, 503, true));
        while test.node.tend_indexes(&mut Default::default(), 1000) {}
        assert_eq!(state(), (200, 200, false));
        test.client().call("FT.CREATE second SCHEMA kind TAG");
        assert_eq!(state(), (200, 200, false));
        test.node.store.slots().reload(|| ());
        test.node.tend_indexes(&mut Default::default(), 0);
        assert_eq!(state(), (200, 503, true));
    }

    #[tokio::test]
    async fn many_askers_share_one_answer() {
        let reused = Reused::default();
        let ask = |text: &'static str| reused.get(3_600_000, async move { Some(text.to_owned()) });
        let both = async { tokio::join!(ask("first"), ask("second")) };
        let (first, second) = tokio::task::LocalSet::new().run_until(both).await;
        assert_eq!(first, second);
    }
}
