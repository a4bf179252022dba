//! The API server as the node sees it. Main type: [`ApiServer`].

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use api::catalog::Catalog;
use serde_json::Value;
use store::{Freshness, Storage};
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
};
use tokio_util::sync::CancellationToken;

use crate::{
    client::Client,
    config::{Config, ConfigError},
    controllers::{api_services, flow_schemas},
    credentials::{
        client_certificates::Seen,
        secrets::{FrontProxy, Secrets},
        tokens::{Tokens, TokensError},
    },
    handler::HttpHandler,
    http::{
        connection::Timeouts,
        listener::{Acceptor, BoxStream, Stream},
        tls::{TlsError, server_config},
    },
    node_client::{kubelet::Kubelets, monitoring::Records},
    resource_metrics,
    service_allocation::{PoolError, Pools},
    state::{
        ServerState,
        catalog::{self, Catalogs},
        health::{Health, Probe},
        metrics::Metrics,
        rbac,
    },
    status::ApiError,
};

/// Between two looks for a quorum.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Streams from other parts of the node that may wait for a place.
pub const STREAM_QUEUE: usize = 64;

/// One API server. Clones share everything.
#[derive(Clone, Debug)]
pub struct ApiServer {
    shared: Arc<ServerState>,
    acceptor: Arc<Acceptor<HttpHandler>>,
}

/// Why an API server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting cannot work.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or key cannot work.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The ranges of Services cannot work.
    #[error(transparent)]
    Pools(#[from] PoolError),
    /// The key that signs ServiceAccount tokens cannot work.
    #[error(transparent)]
    Tokens(#[from] TokensError),
}

impl ApiServer {
    /// Checks and puts together; binds nothing, spawns nothing.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn new(storage: Arc<dyn Storage>, config: Config, secrets: &Secrets) -> Result<Self, StartError> {
        config.check()?;
        let tls = server_config(secrets)?;
        let tokens = Tokens::new(&config, &secrets.token_key_pem, &secrets.more_token_keys_pem)?;
        let patience = Timeouts {
            handshake: Duration::from_secs(config.handshake_timeout_seconds),
            header: Duration::from_secs(config.header_timeout_seconds),
        };
        let max_connections = config.max_connections;
        let pools = Pools::new(&config.service_ranges, &config.service_node_ports)?;
        let catalogs = Catalogs::new(resource_metrics::offer());
        let shared =
            Arc::new(ServerState::new(storage, config, pools, tokens, catalogs, secrets.serving_ca_pem.clone()));
        shared.trust.set(secrets);
        shared.front_proxy.store(secrets.front_proxy.clone().map(Arc::new));
        add_checks(&shared);
        let front = Arc::new(HttpHandler(Arc::clone(&shared)));
        Ok(Self { acceptor: Arc::new(Acceptor::new(front, tls, patience, max_connections)), shared })
    }

    /// Its settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Serves until `stop`, then drains. `streams` carries connections that other parts of the node hand over.
    pub async fn run(&self, listener: TcpListener, streams: mpsc::Receiver<BoxStream>, stop: CancellationToken) {
        tokio::join!(self.acceptor.accept(listener), self.acceptor.accept_streams(streams), self.attend(stop));
    }

    /// Everything beside accepting connections, until `stop`; then drains those of [`Self::serve_stream`]. For a node
    /// that accepts connections itself.
    pub async fn attend(&self, stop: CancellationToken) {
        let follower = tokio::spawn(follow(Arc::clone(&self.shared)));
        stop.cancelled().await;
        let began = Instant::now();
        // Before watches end: whoever opens his anew at once does so over another connection, at a server that lives.
        self.acceptor.announce_end().await;
        self.shared.closing.cancel();
        let grace = Duration::from_secs(self.shared.config.drain_timeout_seconds);
        self.acceptor.stop(grace.saturating_sub(began.elapsed())).await;
        follower.abort();
    }

    /// Returns once requests can be answered as they should: a quorum is there, and it is known who may do what.
    pub async fn ready(&self) {
        self.shared.rules.built().await;
        while self.shared.storage.read(Freshness::Linearizable).await.is_err() {
            tokio::time::sleep(LOOK_PAUSE).await; // a look waits for a quorum by itself, but not for one that has ended
        }
    }

    /// Serves one stream of TLS bytes to its end; `client`: where it comes from, if that is known.
    pub async fn serve_stream(&self, stream: impl Stream, client: Option<SocketAddr>) {
        self.acceptor.serve_stream(stream, client).await;
    }

    /// Keeps what requests are decided by (the RBAC index, the kinds) equal to the store; part of [`Self::run`], for those who
    /// use only the [`Client`].
    pub async fn follow(&self) {
        follow(Arc::clone(&self.shared)).await;
    }

    /// New connections are met with these from now on, and new tokens signed. What is revoked or dropped opens nothing more, on old
    /// connections neither, and the watches and streams end that came with it.
    ///
    /// # Errors
    /// Where they cannot work; nothing changes then.
    pub fn set_serving(&self, secrets: &Secrets) -> Result<(), StartError> {
        let tls = server_config(secrets)?;
        self.shared.tokens.set(&self.shared.config, &secrets.token_key_pem, &secrets.more_token_keys_pem)?;
        self.shared.trust.set(secrets);
        self.shared.front_proxy.store(secrets.front_proxy.clone().map(Arc::new));
        self.acceptor.set_tls(tls);
        Ok(())
    }

    /// While an authority is replaced: which users came with credentials that are about to end, and with which that stay.
    #[must_use]
    pub fn seen(&self) -> HashMap<String, Seen> {
        self.shared.trust.seen()
    }

    /// The kinds that are served, and each change of them.
    #[must_use]
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.shared.catalogs.subscribe()
    }

    /// How servers of other API groups know this one.
    pub(crate) fn front_proxy(&self) -> Option<Arc<FrontProxy>> {
        self.shared.front_proxy.load_full()
    }

    /// The same pipeline, without HTTP.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(Arc::clone(&self.shared))
    }

    /// Signs the token of a Secret, for the account that its annotations name.
    ///
    /// # Errors
    /// 500 where the key fails.
    pub fn secret_token(&self, secret: &Value) -> Result<String, ApiError> {
        self.shared.tokens.mint_for(secret).map_err(ApiError::internal)
    }

    /// From now on streams of pods come from there; the first call counts.
    pub fn reach(&self, kubelets: Arc<dyn Kubelets>) {
        self.shared.streams.reach(kubelets);
    }

    /// From now on what nodes keep of their past is asked for there; the first call counts.
    pub fn recall(&self, records: Arc<dyn Records>) {
        self.shared.archive.recall(records);
    }

    /// Where others of the node add their checks.
    #[must_use]
    pub fn health(&self) -> &Health {
        &self.shared.health
    }

    /// Where others of the node register their metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

async fn follow(shared: Arc<ServerState>) {
    tokio::join!(
        rbac::follow(Arc::clone(&shared)),
        catalog::follow(Arc::clone(&shared)),
        api_services::follow(Arc::clone(&shared)),
        flow_schemas::follow(Arc::clone(&shared)),
        shared.begun.expire()
    );
}

fn add_checks(shared: &Arc<ServerState>) {
    let weak = Arc::downgrade(shared);
    let storage = move || {
        let shared = weak.upgrade();
        let check: futures::future::BoxFuture<'static, Result<(), String>> = Box::pin(async move {
            let Some(shared) = shared else { return Err("stopped".to_owned()) };
            let read = shared.storage.read(Freshness::Linearizable).await;
            read.map(|_| ()).map_err(|e| e.to_string())
        });
        check
    };
    shared.health.add("storage", Probe::Ready, Arc::new(storage));
    let weak = Arc::downgrade(shared);
    let rbac = move || {
        let built = weak.upgrade().is_some_and(|shared| shared.rules.is_built());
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
