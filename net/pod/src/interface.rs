//! The kubelet's interface to pod networking. [`PodNetwork`] implements it on a real node, and a fake does in tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::pod::{Attachment, Ipam, PodNetwork, PodNetworkError};

/// Why an operation of the pod network failed.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The network has not been opened yet.
    #[error("the pod network is not ready")]
    NotReady,
    /// A simulated network cannot be chained with plugins.
    #[error("this pod network does not support CNI plugins")]
    CniUnsupported,
    /// The host's pod network failed.
    #[error("{}", error_chain(.0))]
    Host(#[from] PodNetworkError),
    /// The thread that opens the network panicked.
    #[error(transparent)]
    Panic(#[from] tokio::task::JoinError),
}

/// Attaches pods to the network. All operations are idempotent.
pub trait Network: Send + Sync + 'static {
    /// Gives a pod a network namespace and IP addresses. `namespace` can name an existing namespace to use.
    fn attach<'a>(
        &'a self,
        uid: &'a str,
        namespace: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<Attachment, NetworkError>>;

    /// Does only the first step of [`Network::attach`], and returns the namespace's path. CNI plugins need it.
    fn create_namespace<'a>(
        &'a self,
        _uid: &'a str,
        _existing: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<PathBuf, NetworkError>> {
        Box::pin(async { Err(NetworkError::CniUnsupported) })
    }

    /// Removes a pod's namespace.
    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), NetworkError>>;

    /// Returns all attached pods, including those attached by an earlier process.
    fn attached(&self) -> Vec<(String, Attachment)>;

    /// Returns a receiver that is notified when a pod is attached or detached.
    fn changes(&self) -> watch::Receiver<u64>;

    /// Returns a pod's attachment.
    fn attachment(&self, uid: &str) -> Option<Attachment> {
        self.attached().into_iter().find(|(attached, _)| attached == uid).map(|(_, attachment)| attachment)
    }

    /// Returns the address management. A simulated network has none.
    fn ipam(&self) -> Option<Arc<Ipam>> {
        None
    }
}

impl Network for PodNetwork {
    fn attach<'a>(
        &'a self,
        uid: &'a str,
        namespace: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<Attachment, NetworkError>> {
        Box::pin(async move { Ok(PodNetwork::attach_in(self, uid, namespace).await?) })
    }

    fn create_namespace<'a>(
        &'a self,
        uid: &'a str,
        existing: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<PathBuf, NetworkError>> {
        Box::pin(async move { Ok(PodNetwork::create_namespace(self, uid, existing).await?) })
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), NetworkError>> {
        Box::pin(async move { Ok(PodNetwork::detach(self, uid).await?) })
    }

    fn attached(&self) -> Vec<(String, Attachment)> {
        PodNetwork::attached(self)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        PodNetwork::changes(self)
    }

    fn ipam(&self) -> Option<Arc<Ipam>> {
        Some(PodNetwork::ipam(self))
    }
}

/// Formats an error with its chain of sources.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", error_chain(cause)),
        None => error.to_string(),
    }
}
