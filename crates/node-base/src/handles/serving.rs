//! The handle to a running API server.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

/// A running API server.
#[derive(Clone, Debug)]
pub struct Serving {
    /// The server that handles connections.
    pub server: apiserver::ApiServer,
    /// Cancelled once this server has created the cluster's default objects, which only the leader does.
    pub bootstrapped: CancellationToken,
    stop: CancellationToken,
    tasks: Arc<tokio::sync::Mutex<tokio::task::JoinSet<()>>>,
}

impl Serving {
    /// Starts the server's background tasks.
    pub fn start(server: apiserver::ApiServer) -> Self {
        let stop = CancellationToken::new();
        let mut tasks = tokio::task::JoinSet::new();
        let background = server.clone();
        let stopped = stop.clone();
        tasks.spawn(async move { background.run_background(stopped).await });

        Self { server, bootstrapped: CancellationToken::new(), stop, tasks: Arc::new(tasks.into()) }
    }

    /// Returns whether the server is shutting down and accepts no new connections.
    pub fn is_draining(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Stops accepting requests and waits for those in flight.
    pub async fn drain(&self) {
        self.stop.cancel();
        while self.tasks.lock().await.join_next().await.is_some() {}
    }
}
