//! The metrics ports of the scheduler and the controllers. A voter opens each while its Service exists. See ADR 049.
//!
//! As upstream, a client needs `get` on the non-resource URL, and the health checks are public.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::service::SERVICE;
use api_client::Api;
use apiserver::http::body::ReplyBody;
use apiserver::http::connection::{Handler, Peer};
use apiserver::object;
use apiserver::state::health::Health;
use connection_budget::Share;
use controllers::metrics_services::{self, CONTROLLER_MANAGER, Component, NAMESPACE, SCHEDULER};
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use membership_core::{Role, member};
use monitoring::process;
use node_base::handles::counters::Counts;
use node_base::handles::{LocalNode, Store};
use parking_lot::Mutex;
use pki::certificate::Certificates;
use pki::secure_serving::auth::{Attributes, DelegatingAuthorizer};
use pki::secure_serving::{self, metrics_page, text};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use store::Scope;
use supervisor::{Error, Next, QueueMetrics, Rules, Work};
use tokio::task::JoinSet;

use crate::controllers::Queues;

/// The limits of each port.
const SHARE: Share = Share::small("metrics", 256);

/// Returns the supervision settings for [`MetricsPorts`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "metrics-ports", deadline: Duration::from_secs(10), resync: None }
}

/// Returns the part of the store that holds the Services.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::prefix(&SERVICE, NAMESPACE), index: None }
}

/// A metrics port that could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot bind port {port} for {service} metrics: {error}")]
struct BindError {
    port: u16,
    service: &'static str,
    error: std::io::Error,
}

/// The handles of [`MetricsPorts`].
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) certificates: Certificates,
    /// The client with this node's identity.
    pub(crate) client: Api,
    pub(crate) counts: Arc<Counts>,
    pub(crate) queues: Queues,
}

/// The actor that opens and closes the ports.
pub(crate) struct MetricsPorts {
    handles: Handles,
    /// The server of each open port.
    servers: Mutex<BTreeMap<u16, JoinSet<()>>>,
}

impl MetricsPorts {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, servers: Mutex::default() }
    }

    /// Opens each port whose Service exists if this node is a voter, and closes the others. One that cannot be bound
    /// does not hold up the other.
    async fn reconcile(&self) -> Result<Next, Error> {
        let view = self.handles.store.view().await?;
        let is_voter = member::member(&view, self.handles.node.id()).is_some_and(|member| member.role == Role::Voter);

        let mut result = Ok(Next::Done);
        for component in [&SCHEDULER, &CONTROLLER_MANAGER] {
            let service = view.get(&object::key(&SERVICE, NAMESPACE, component.service));
            let is_wanted =
                is_voter && service.is_some_and(|record| metrics_services::is_for_component(&object::decode(record)));

            if !is_wanted {
                self.servers.lock().remove(&component.port);
            } else if let Err(error) = self.open(component) {
                result = Err(BindError { port: component.port, service: component.service, error }.into());
            }
        }
        result
    }

    fn open(&self, component: &'static Component) -> std::io::Result<()> {
        let Handles { node, certificates, client, .. } = &self.handles;
        let mut servers = self.servers.lock();
        if servers.contains_key(&component.port) {
            return Ok(());
        }

        let listener = secure_serving::bind(SocketAddr::new(node.config.api_listen.ip(), component.port))?;
        let server = Arc::new(MetricsServer {
            component,
            handles: self.handles.clone(),
            authorizer: DelegatingAuthorizer::new(client.clone(), node.clone(), certificates.clone()),
            health: Health::default(),
        });

        let serve = secure_serving::serve("metrics port", certificates.clone(), server, listener, SHARE);
        servers.entry(component.port).or_default().spawn(serve);
        Ok(())
    }
}

impl Work for MetricsPorts {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}

/// Serves one component's port.
struct MetricsServer {
    component: &'static Component,
    handles: Handles,
    authorizer: DelegatingAuthorizer,
    health: Health,
}

impl MetricsServer {
    async fn route(&self, request: Request<()>, peer: &Peer) -> Result<Response<ReplyBody>, Response<ReplyBody>> {
        match request.uri().path() {
            "/metrics" => {
                self.authorizer.authorize(&request, &[Attributes::Path("/metrics")], peer).await?;
                Ok(metrics_page(self.metrics().await))
            }
            "/metrics/slis" => {
                self.authorizer.authorize(&request, &[Attributes::Path("/metrics/slis")], peer).await?;
                Ok(metrics_page(self.health.slis()))
            }
            path @ ("/healthz" | "/livez" | "/readyz") => {
                self.health.observe("ping", &path[1..], true);
                Ok(text(StatusCode::OK, "ok".to_owned()))
            }
            _ => Err(text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned())),
        }
    }

    async fn metrics(&self) -> String {
        let is_controller_manager = self.component.port == CONTROLLER_MANAGER.port;
        let queues = if is_controller_manager { Some(self.handles.queues.metrics().await) } else { None };

        process::render(|registry| {
            let election = registry.sub_registry_with_label(("name".into(), self.component.service.into()));
            let is_leader = ConstGauge::new(i64::from(self.handles.store.leading().is_some()));
            election.register("leader_election_master_status", "Whether this instance is the active one", is_leader);

            match queues {
                Some(queues) => registry.register_collector(Box::new(WorkQueues(queues))),
                None => self.handles.counts.scheduler.register(registry),
            }
        })
    }
}

impl Handler for MetricsServer {
    type Session = Peer;

    fn connected(&self, peer: Peer) -> Peer {
        peer
    }

    fn handle(self: Arc<Self>, peer: Arc<Peer>, request: Request<Incoming>) -> BoxFuture<'static, Response<ReplyBody>> {
        Box::pin(async move { self.route(request.map(drop), &peer).await.unwrap_or_else(|rejection| rejection) })
    }

    fn on_panic(&self) -> Response<ReplyBody> {
        text(StatusCode::INTERNAL_SERVER_ERROR, "this request caused a panic".to_owned())
    }
}

/// The metrics of each controller's queue, under client-go's names.
#[derive(Debug)]
struct WorkQueues(Vec<(&'static str, QueueMetrics)>);

impl WorkQueues {
    fn encode_family<M: EncodeMetric>(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        kind: MetricType,
        metric: fn(&QueueMetrics) -> M,
    ) -> std::fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, kind)?;
        for (controller, queue) in &self.0 {
            metric(queue).encode(family.encode_family(&[("name", *controller)])?)?;
        }
        Ok(())
    }
}

impl Collector for WorkQueues {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        use MetricType::{Counter, Gauge, Histogram};
        let encoder = &mut encoder;

        let help = "Keys that are ready to run";
        self.encode_family(encoder, "workqueue_depth", help, Gauge, |queue| {
            ConstGauge::new(i64::try_from(queue.depth).unwrap_or(i64::MAX))
        })?;

        let help = "Keys that became ready to run";
        self.encode_family(encoder, "workqueue_adds", help, Counter, |queue| ConstCounter::new(queue.adds))?;

        let help = "Keys that were queued again after a failure";
        self.encode_family(encoder, "workqueue_retries", help, Counter, |queue| ConstCounter::new(queue.retries))?;

        let help = "Time that a key waited to run";
        self.encode_family(encoder, "workqueue_queue_duration_seconds", help, Histogram, |queue| {
            queue.queue_duration.clone()
        })?;

        let help = "Time to reconcile a key";
        self.encode_family(encoder, "workqueue_work_duration_seconds", help, Histogram, |queue| {
            queue.work_duration.clone()
        })
    }
}
