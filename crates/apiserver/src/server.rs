//! The API server's interface to the rest of the node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::catalog::Catalog;
use api_json::Value;
use connection_budget::Share;
use futures::future::BoxFuture;
use store::{Freshness, Storage};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::client::Client;
use crate::config::{Config, ConfigError};
use crate::controllers::{api_services, flow_schemas};
use crate::credentials::client_certificates::CredentialUsage;
use crate::credentials::secrets::{FrontProxy, Secrets};
use crate::credentials::tokens::{Tokens, TokensError};
use crate::handler::HttpHandler;
use crate::http::connection::Timeouts;
use crate::http::handshake::Remote;
use crate::http::listener::{Acceptor, BoxStream};
use crate::http::tls::{TlsError, server_config};
use crate::node_client::admin::AdminBackend;
use crate::node_client::images::ImageBackend;
use crate::node_client::kubelet::Kubelets;
use crate::node_client::monitoring::MonitoringBackend;
use crate::service_allocation::{PoolError, Pools};
use crate::state::catalog::{self, Catalogs};
use crate::state::health::{Health, Probe};
use crate::state::metrics::Metrics;
use crate::state::{Dashboard, Linter, ServerState, rbac};
use crate::status::ApiError;
use crate::{audit, resource_metrics};

/// Delay between checks for a quorum.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The limits of client connections. The store, the kubelet and requests need the rest of the process's resources.
const SHARE: Share = Share { listener: "api", memory_percent: 18, files_percent: 60, files_max: usize::MAX };

/// An API server. Clones share all state.
#[derive(Clone, Debug)]
pub struct ApiServer {
    shared: Arc<ServerState>,
    acceptor: Arc<Acceptor<HttpHandler>>,
}

/// An error that prevents the API server from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or key is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The Service ranges are invalid.
    #[error(transparent)]
    Pools(#[from] PoolError),
    /// The ServiceAccount signing key is unusable.
    #[error(transparent)]
    Tokens(#[from] TokensError),
}

impl ApiServer {
    /// Validates the configuration and builds the server. Binds no socket and spawns no task.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn new(storage: Arc<dyn Storage>, config: Config, secrets: &Secrets) -> Result<Self, StartError> {
        config.check()?;
        let tls = server_config(secrets)?;
        let tokens = Tokens::new(&config, &secrets.token_key_pem, &secrets.more_token_keys_pem)?;

        let timeouts = Timeouts {
            handshake: Duration::from_secs(config.handshake_timeout_seconds),
            header: Duration::from_secs(config.header_timeout_seconds),
        };
        let share = Share { files_max: config.max_connections, ..SHARE };

        let pools = Pools::new(&config.service_ranges, &config.service_node_ports)?;
        let catalogs = Catalogs::new(resource_metrics::discovery(&[]));
        let shared =
            Arc::new(ServerState::new(storage, config, pools, tokens, catalogs, secrets.serving_ca_pem.clone()));

        shared.trust.set(secrets);
        shared.trust.set_token_authority(secrets);
        shared.front_proxy.store(secrets.front_proxy.clone().map(Arc::new));

        add_checks(&shared);
        shared.metrics.register(|registry| shared.audit.register(registry));

        let handler = Arc::new(HttpHandler(Arc::clone(&shared)));
        Ok(Self { acceptor: Arc::new(Acceptor::new(handler, tls, timeouts, share)), shared })
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Serves until `stop` is cancelled, then drains. `streams` delivers connections from other parts of the node.
    pub async fn run(&self, listener: TcpListener, streams: mpsc::Receiver<BoxStream>, stop: CancellationToken) {
        tokio::join!(self.acceptor.accept(listener), self.acceptor.accept_streams(streams), self.run_background(stop));
    }

    /// Runs the background tasks until `stop` is cancelled, then drains the connections of [`Self::serve_stream`]. For
    /// a node that accepts connections itself.
    pub async fn run_background(&self, stop: CancellationToken) {
        let follower = tokio::spawn(run_sync(Arc::clone(&self.shared)));
        stop.cancelled().await;

        let began = Instant::now();
        // Do this before watches end, so that a client that reconnects immediately uses a new connection to a live
        // server.
        self.acceptor.announce_shutdown().await;

        self.shared.closing.cancel();
        let grace = Duration::from_secs(self.shared.config.drain_timeout_seconds);
        self.acceptor.stop(grace.saturating_sub(began.elapsed())).await;

        follower.abort();
        // This comes last, so that the events of the drained requests are written too.
        audit::backends::flush(&self.shared).await;
    }

    /// Waits until the server can serve requests: there is a quorum and the authorization indexes are built.
    pub async fn ready(&self) {
        self.shared.authorizers.built().await;
        while self.shared.storage.read(Freshness::Linearizable).await.is_err() {
            tokio::time::sleep(QUORUM_POLL_INTERVAL).await; // a read waits for a quorum by itself, but not for one that has been lost
        }
    }

    /// Serves one stream of TLS bytes until it closes.
    pub fn serve_stream(&self, stream: BoxStream, remote: Remote) -> BoxFuture<'_, ()> {
        // Boxed, so that the HTTP server is compiled in this crate (ADR 112).
        Box::pin(self.acceptor.serve_stream(stream, remote))
    }

    /// Keeps the RBAC index, the catalog and other caches in sync with the store. [`Self::run`] includes this. Call it
    /// directly when using only the [`Client`].
    pub async fn run_sync(&self) {
        run_sync(Arc::clone(&self.shared)).await;
    }

    /// Replaces the secrets used for new connections and new tokens. Revoked or removed credentials stop working
    /// immediately, even on existing connections, and their watches and streams end.
    ///
    /// # Errors
    /// Fails if the secrets are unusable. Nothing changes in that case.
    pub fn set_serving(&self, secrets: &Secrets) -> Result<(), StartError> {
        let tls = server_config(secrets)?;

        // In this order, a request that old keys authenticated is withdrawn before a new key can sign a token for it.
        self.shared.trust.set(secrets);
        self.shared.tokens.set(&self.shared.config, &secrets.token_key_pem, &secrets.more_token_keys_pem)?;
        self.shared.trust.set_token_authority(secrets);

        self.shared.front_proxy.store(secrets.front_proxy.clone().map(Arc::new));
        self.acceptor.set_tls(tls);
        Ok(())
    }

    /// During a CA rotation, returns which users have authenticated with old credentials and which with new ones.
    #[must_use]
    pub fn credential_usage(&self) -> HashMap<String, CredentialUsage> {
        self.shared.trust.usage()
    }

    /// Subscribes to the served kinds and their changes.
    #[must_use]
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.shared.catalogs.subscribe()
    }

    /// Returns the credentials for requests to extension servers.
    pub(crate) fn front_proxy(&self) -> Option<Arc<FrontProxy>> {
        self.shared.front_proxy.load_full()
    }

    /// Returns an in-process client.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(Arc::clone(&self.shared))
    }

    /// Records an action in the audit log, if auditing is on.
    pub async fn audit(&self, action: audit::action::AuditAction) {
        audit::action::record(&self.shared, action).await;
    }

    /// Like [`Self::audit`], for actions that were encoded while no server was running.
    pub async fn audit_encoded(&self, lines: &[u8]) {
        audit::action::record_encoded(&self.shared, lines).await;
    }

    /// Signs a legacy token for the ServiceAccount named in a Secret's annotations.
    ///
    /// # Errors
    /// 500 if signing fails.
    pub fn secret_token(&self, secret: &Value) -> Result<String, ApiError> {
        self.shared.tokens.mint_for(secret).map_err(ApiError::internal)
    }

    /// Sets the backend for pod streams. Only the first call has an effect.
    pub fn set_kubelets(&self, kubelets: Arc<dyn Kubelets>) {
        self.shared.streams.set_kubelets(kubelets);
    }

    /// Sets the backend for monitoring queries. Only the first call has an effect.
    pub fn set_monitoring_backend(&self, records: Arc<dyn MonitoringBackend>) {
        self.shared.monitoring.set_backend(records);
    }

    /// Sets the backend for pushed images. Only the first call has an effect.
    pub fn set_image_backend(&self, backend: Arc<dyn ImageBackend>) {
        let _ = self.shared.images.backend.set(backend);
    }

    /// Sets the backend for cluster commands. Only the first call has an effect.
    pub fn set_admin_backend(&self, backend: Arc<dyn AdminBackend>) {
        let _ = self.shared.admin_backend.set(backend);
    }

    /// Sets the checks of objects that Mesh's own components read. Only the first call has an effect.
    pub fn set_linter(&self, linter: Linter) {
        let _ = self.shared.linter.set(linter);
    }

    /// Sets the function that may change an Ingress's class. Only the first call has an effect.
    pub fn set_ingress_mutator(&self, mutator: crate::state::IngressMutator) {
        let _ = self.shared.ingress_mutator.set(mutator);
    }

    /// Sets the function that serves the dashboard's files. Only the first call has an effect.
    pub fn set_dashboard(&self, dashboard: Dashboard) {
        let _ = self.shared.dashboard.set(dashboard);
    }

    /// Returns the health checks, to which other components of the node can add.
    #[must_use]
    pub fn health(&self) -> &Health {
        &self.shared.health
    }

    /// Returns the metrics, with which other components of the node can register.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

async fn run_sync(shared: Arc<ServerState>) {
    tokio::join!(
        rbac::run_sync(Arc::clone(&shared)),
        catalog::run_sync(Arc::clone(&shared)),
        api_services::run_sync(Arc::clone(&shared)),
        flow_schemas::run_sync(Arc::clone(&shared)),
        audit::backends::run(Arc::clone(&shared)),
        shared.pagination.expire(),
        shared.cache.expire(),
    );
}

fn add_checks(shared: &Arc<ServerState>) {
    // The checks are stored in the state, so they must not keep it alive.
    let weak = Arc::downgrade(shared);
    let storage = move || {
        let shared = weak.upgrade();
        let check: futures::future::BoxFuture<'static, Result<(), String>> = Box::pin(async move {
            let Some(shared) = shared else { return Err("stopped".to_owned()) };
            let read = shared.storage.read(Freshness::Linearizable).await;
            read.map(|_| ()).map_err(|error| error.to_string())
        });
        check
    };
    shared.health.add("storage", Probe::Ready, Arc::new(storage));

    let weak = Arc::downgrade(shared);
    let rbac = move || {
        let built = weak.upgrade().is_some_and(|shared| shared.authorizers.is_built());
        let check: futures::future::BoxFuture<'static, Result<(), String>> =
            Box::pin(async move { if built { Ok(()) } else { Err("not built yet".to_owned()) } });
        check
    };
    shared.health.add("poststarthook/rbac/bootstrap-roles", Probe::Ready, Arc::new(rbac));

    let weak = Arc::downgrade(shared);
    let shutdown = move || {
        let closing = weak.upgrade().is_none_or(|shared| shared.closing.is_cancelled());
        let check: futures::future::BoxFuture<'static, Result<(), String>> =
            Box::pin(async move { if closing { Err("process is shutting down".to_owned()) } else { Ok(()) } });
        check
    };
    shared.health.add("shutdown", Probe::Ready, Arc::new(shutdown));
}
