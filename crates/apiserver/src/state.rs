//! What all requests of one server share. Main type: [`ServerState`].

pub mod api_services;
pub mod catalog;
pub(crate) mod documents;
pub mod health;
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

use arc_swap::ArcSwapOption;
use auth::certificate::Certificate;
use store::Storage;
use tokio_util::sync::CancellationToken;

use self::{
    catalog::Catalogs, health::Health, metrics::Metrics, monitoring::Archive, pagination::Begun, rbac::Rules,
    streams::Streams,
};
use crate::{
    config::Config,
    credentials::{
        client_certificates::{Lease, Trust},
        secrets::FrontProxy,
        tokens::Tokens,
    },
    flow_control::Flow,
    response::cache::Cache,
    service_allocation::Pools,
};

/// State of one server.
#[derive(Debug)]
pub struct ServerState {
    /// Where objects are.
    pub storage: Store,
    /// What the operator set.
    pub config: Config,
    /// Encodings made before.
    pub cache: Arc<Cache>,
    /// Lists of which there are more pages.
    pub(crate) begun: Begun,
    /// Who may do what.
    pub rules: Arc<Rules>,
    /// ServiceAccount tokens: signing and reading them.
    pub tokens: Tokens,
    /// Which client certificates count.
    pub trust: Trust,
    /// Which kinds there are.
    pub catalogs: Catalogs,
    /// Who is asked about writes.
    pub webhooks: webhooks::Registry,
    /// API groups that other servers answer for.
    pub(crate) aggregation: api_services::Registry,
    /// What nodes and pods use.
    pub(crate) usage: resource_metrics::Asked,
    /// How those know this one.
    pub(crate) front_proxy: ArcSwapOption<FrontProxy>,
    /// Counters.
    pub metrics: Metrics,
    /// What streams of pods share.
    pub streams: Streams,
    /// The way to what nodes keep.
    pub archive: Archive,
    /// What `/readyz` and its kin look at.
    pub health: Health,
    /// Whose requests run.
    pub flow: Flow,
    /// Rules about what may be stored.
    pub policies: policies::Registry,
    /// What Services are given.
    pub pools: Pools,
    /// Where writers that a quota counts wait for their turn.
    pub lanes: crate::state::quota_locks::QuotaLocks,
    /// Ends what lasts when the server stops.
    pub closing: CancellationToken,
    /// The CA clients pin, in PEM.
    pub serving_ca_pem: String,
}

/// The store, with a `Debug` of its own.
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
    /// For what lasts: see [`Lease`].
    pub(crate) fn lease(&self, certificate: Option<&Certificate>) -> Lease {
        self.trust.lease(&self.closing, certificate)
    }

    /// Puts the parts together.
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
            begun: Begun::default(),
            rules: Arc::default(),
            tokens,
            trust: Trust::default(),
            catalogs,
            webhooks: webhooks::Registry::default(),
            aggregation: api_services::Registry::default(),
            usage: resource_metrics::Asked::default(),
            front_proxy: ArcSwapOption::empty(),
            metrics: Metrics::default(),
            streams: Streams::default(),
            archive: Archive::default(),
            health: Health::default(),
            flow: Flow::new(config.max_reads_in_flight, config.max_writes_in_flight),
            policies: policies::Registry::default(),
            pools,
            lanes: crate::state::quota_locks::QuotaLocks::default(),
            closing: CancellationToken::new(),
            config,
            serving_ca_pem,
        }
    }
}
