//! The kubelet's interface to pod networking. [`PodNetwork`] implements it on a real node, and a fake does in tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use net_pod::pod::{Attachment, Ipam, PodNetwork};
use tokio::sync::watch;

pub mod cni;

/// Attaches pods to the network. All operations are idempotent.
pub trait Network: Send + Sync + 'static {
    /// Gives a pod a network namespace and IP addresses. `namespace` can name an existing namespace to use.
    fn attach<'a>(&'a self, uid: &'a str, namespace: Option<&'a Path>) -> BoxFuture<'a, Result<Attachment, String>>;
    /// Does only the first step of [`Network::attach`], and returns the namespace's path. CNI plugins need it.
    fn create_namespace<'a>(
        &'a self,
        _uid: &'a str,
        _existing: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<PathBuf, String>> {
        Box::pin(async { Err("this pod network does not support CNI plugins".to_owned()) })
    }
    /// Removes a pod's namespace.
    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), String>>;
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
    fn attach<'a>(&'a self, uid: &'a str, namespace: Option<&'a Path>) -> BoxFuture<'a, Result<Attachment, String>> {
        Box::pin(async move { PodNetwork::attach_in(self, uid, namespace).await.map_err(|error| error_chain(&error)) })
    }

    fn create_namespace<'a>(
        &'a self,
        uid: &'a str,
        existing: Option<&'a Path>,
    ) -> BoxFuture<'a, Result<PathBuf, String>> {
        Box::pin(
            async move { PodNetwork::create_namespace(self, uid, existing).await.map_err(|error| error_chain(&error)) },
        )
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { PodNetwork::detach(self, uid).await.map_err(|error| error_chain(&error)) })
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
        fn attach<'a>(&'a self, uid: &'a str, _: Option<&'a Path>) -> BoxFuture<'a, Result<Attachment, String>> {
            let mut attached = self.0.lock();
            let number = attached.len() as u8 + 2;
            let address = Ipv4Addr::new(10, 42, 0, number).into();
            let made = Attachment { netns: format!("/run/netns/{uid}").into(), addresses: vec![address] };
            let attachment = attached.entry(uid.to_owned()).or_insert(made).clone();
            Box::pin(async move { Ok(attachment) })
        }

        fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), String>> {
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
