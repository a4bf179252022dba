//! The state that all requests to one server share.

pub(crate) mod access;
pub mod api_services;
pub(crate) mod audit;
pub mod catalog;
pub(crate) mod documents;
pub mod health;
mod images;
pub(crate) mod match_rules;
pub mod metrics;
pub mod monitoring;
mod pagination;
pub mod policies;
pub(crate) mod query_limits;
pub mod quota_locks;
pub mod rbac;
pub(crate) mod resource_metrics;
pub mod streams;
pub mod webhooks;

use std::sync::Arc;

use api_json::Value;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use store::Storage;
use tokio_util::sync::CancellationToken;

use self::catalog::Catalogs;
use self::health::Health;
use self::images::ImagesState;
use self::metrics::Metrics;
use self::monitoring::MonitoringState;
use self::pagination::PaginationSnapshots;
use self::rbac::Authorizers;
use self::streams::Streams;
use crate::config::Config;
use crate::credentials::client_certificates::{ClientTrust, RequestLifetime};
use crate::credentials::presented::PresentedCredential;
use crate::credentials::secrets::FrontProxy;
use crate::credentials::tokens::Tokens;
use crate::flow_control::FlowControl;
use crate::node_client::admin::AdminBackend;
use crate::response::cache::Cache;
use crate::service_allocation::Pools;

/// Changes a new or changed Ingress before it is validated. The arguments are the cluster state, the Ingress and its
/// previous version. Returns a warning.
pub type IngressMutator = fn(&store::View, &mut Value, Option<&Value>) -> Option<String>;

/// Checks a new or changed object against what Mesh's own components support. The arguments are the cluster state, the
/// kind, the object and its previous version. Returns warnings, and records errors that reject the write.
pub type Linter = fn(&store::View, &api::kinds::Kind, &Value, Option<&Value>, &mut api::field::Errors) -> Vec<String>;

/// Serves the dashboard's files, or returns `None` for any other request. The arguments are the method, the decoded
/// path and the headers. It runs before authentication, so everything that it serves is public.
pub type Dashboard = fn(&Method, &str, &HeaderMap) -> Option<Response<Bytes>>;

/// The shared state of an API server.
#[derive(Debug)]
pub struct ServerState {
    /// The object store.
    pub storage: Store,
    /// The server's configuration.
    pub config: Config,
    /// The encoding cache.
    pub cache: Arc<Cache>,
    /// The snapshots of paginated lists in progress.
    pub(crate) pagination: PaginationSnapshots,
    /// The authorizers.
    pub authorizers: Arc<Authorizers>,
    /// The authentication, authorization and audit settings.
    pub(crate) access: access::Access,
    /// The audit events that wait for a backend.
    pub(crate) audit: audit::AuditState,
    /// Signs and verifies ServiceAccount tokens.
    pub tokens: Tokens,
    /// Tracks which client certificates are valid.
    pub trust: ClientTrust,
    /// The served kinds.
    pub catalogs: Catalogs,
    /// The admission webhooks.
    pub webhooks: webhooks::Registry,
    /// The aggregated API groups.
    pub(crate) aggregation: api_services::Registry,
    /// The cached resource usage of nodes and pods.
    pub(crate) usage: resource_metrics::UsageCache,
    /// The credentials for requests to extension servers.
    pub(crate) front_proxy: ArcSwapOption<FrontProxy>,
    /// The server's metrics.
    pub metrics: Metrics,
    /// The state shared by pod streams.
    pub streams: Streams,
    /// The state of the monitoring endpoints.
    pub monitoring: MonitoringState,
    /// The state of the image endpoints.
    pub(crate) images: ImagesState,
    /// Set by the node.
    pub(crate) admin_backend: std::sync::OnceLock<Arc<dyn AdminBackend>>,
    /// The checks behind `/livez`, `/readyz` and `/healthz`.
    pub health: Health,
    /// API priority and fairness.
    pub flow: FlowControl,
    /// The admission policies.
    pub policies: policies::Registry,
    /// Set by the node.
    pub(crate) linter: std::sync::OnceLock<Linter>,
    /// Set by the node.
    pub(crate) ingress_mutator: std::sync::OnceLock<IngressMutator>,
    /// Set by the node.
    pub(crate) dashboard: std::sync::OnceLock<Dashboard>,
    /// The Service address and node port ranges.
    pub pools: Pools,
    /// Serializes the writes that are charged to a quota.
    pub quota_locks: crate::state::quota_locks::QuotaLocks,
    /// Cancelled at shutdown to end long-running requests.
    pub closing: CancellationToken,
    /// The CA that clients pin, in PEM.
    pub serving_ca_pem: String,
}

/// Wraps the store to implement `Debug`.
#[derive(Clone)]
pub struct Store(pub Arc<dyn Storage>);

impl std::ops::Deref for Store {
    type Target = dyn Storage;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Storage")
    }
}

impl ServerState {
    /// Returns the lifetime of a long-running request made with `credential`.
    pub(crate) fn request_lifetime(&self, credential: Option<Arc<PresentedCredential>>) -> RequestLifetime {
        self.trust.request_lifetime(&self.closing, credential)
    }

    /// Creates the shared state.
    #[must_use]
    pub fn new(
        storage: Arc<dyn Storage>,
        config: Config,
        pools: Pools,
        tokens: Tokens,
        catalogs: Catalogs,
        serving_ca_pem: String,
    ) -> Self {
        Self {
            storage: Store(storage),
            cache: Arc::new(Cache::new(config.encoding_cache_bytes)),
            pagination: PaginationSnapshots::default(),
            authorizers: Arc::default(),
            access: access::Access::default(),
            audit: audit::AuditState::default(),
            tokens,
            trust: ClientTrust::default(),
            catalogs,
            webhooks: webhooks::Registry::default(),
            aggregation: api_services::Registry::default(),
            usage: resource_metrics::UsageCache::default(),
            front_proxy: ArcSwapOption::empty(),
            metrics: Metrics::default(),
            streams: Streams::default(),
            monitoring: MonitoringState::default(),
            images: ImagesState::default(),
            admin_backend: std::sync::OnceLock::new(),
            health: Health::default(),
            flow: FlowControl::new(config.max_reads_in_flight, config.max_writes_in_flight),
            policies: policies::Registry::default(),
            ingress_mutator: std::sync::OnceLock::new(),
            linter: std::sync::OnceLock::new(),
            dashboard: std::sync::OnceLock::new(),
            pools,
            quota_locks: crate::state::quota_locks::QuotaLocks::default(),
            closing: CancellationToken::new(),
            config,
            serving_ca_pem,
        }
    }
}
