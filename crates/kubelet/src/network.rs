//! The kubelet's handle of the pod network.

use std::sync::Arc;

use kubelet_core::observed::Network as PodAddresses;
pub(crate) use net_pod::interface::error_chain;
pub use net_pod::interface::{Network, NetworkError};
use net_pod::pod::Ipam;
use tokio::sync::watch;

use crate::Uid;

pub mod cni;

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

#[cfg(test)]
pub(crate) mod twin {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;
    use std::path::Path;

    use futures::future::BoxFuture;
    use net_pod::pod::Attachment;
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
