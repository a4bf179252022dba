//! The kubelet's interface to pod networking. [`PodNetwork`] implements it on a real node, and a fake does in tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use kubelet_core::observed::Network as PodAddresses;
use net_pod::pod::{Attachment, Ipam, PodNetwork, PodNetworkError};
use tokio::sync::watch;

use crate::Uid;

pub mod cni;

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

/// Reads the state of the pod network, which may not be open yet.
#[derive(Clone)]
pub struct NetworkHandle(watch::Receiver<Option<Arc<dyn Network>>>);

impl NetworkHandle {
    pub(crate) fn new(network: watch::Receiver<Option<Arc<dyn Network>>>) -> Self {
        Self(network)
    }

    /// Returns whether the network has been opened.
    pub fn is_open(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Returns a receiver that is notified when the network is opened or gets another CIDR.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<dyn Network>>> {
        let mut changes = self.0.clone();
        changes.mark_unchanged();
        changes
    }

    /// Returns the address management, once the host's pod network is open.
    pub fn ipam(&self) -> Option<Arc<Ipam>> {
        self.0.borrow().as_ref()?.ipam()
    }

    /// Returns a pod's network, if it is attached.
    pub fn attachment(&self, uid: &str) -> Option<PodAddresses> {
        let network = self.0.borrow().clone()?;
        let attachment = network.attachment(uid)?;
        Some(PodAddresses { namespace: attachment.netns, addresses: attachment.addresses })
    }

    pub(crate) fn attached_pods(&self) -> Vec<Uid> {
        let Some(network) = self.0.borrow().clone() else { return Vec::new() };
        network.attached().into_iter().map(|(uid, _)| uid).collect()
    }
}

/// Formats an error with its chain of sources.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", error_chain(cause)),
        None => error.to_string(),
    }
}

#[cfg(test)]
pub(crate) mod twin {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use parking_lot::Mutex;

    use super::*;

    /// Assigns addresses without creating a network.
    #[derive(Debug, Default)]
    pub(crate) struct NoNetwork(Mutex<BTreeMap<String, Attachment>>);

    impl Network for NoNetwork {
        fn attach<'a>(&'a self, uid: &'a str, _: Option<&'a Path>) -> BoxFuture<'a, Result<Attachment, NetworkError>> {
            let mut attached = self.0.lock();
            let number = attached.len() as u8 + 2;
            let address = Ipv4Addr::new(10, 42, 0, number).into();
            let made = Attachment { netns: format!("/run/netns/{uid}").into(), addresses: vec![address] };
            let attachment = attached.entry(uid.to_owned()).or_insert(made).clone();
            Box::pin(async move { Ok(attachment) })
        }

        fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), NetworkError>> {
            self.0.lock().remove(uid);
            Box::pin(async { Ok(()) })
        }

        fn attached(&self) -> Vec<(String, Attachment)> {
            self.0.lock().iter().map(|(uid, attachment)| (uid.clone(), attachment.clone())).collect()
        }

        fn changes(&self) -> watch::Receiver<u64> {
            watch::Sender::default().subscribe()
        }
    }
}
