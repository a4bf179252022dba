//! User namespace support (`hostUsers: false`) for the steps that need it.

use std::path::PathBuf;

use container_runtime::UserNamespaceSpec;
use kubelet_core::model::Pod;

use super::{Failure, StepExecutor};
use crate::volumes::mounts::blocking;

/// Upstream's error for a runtime without user namespace support.
const NO_USERS: &str = "can't set `spec.hostUsers: false`, runtime does not support user namespaces";
use crate::network::cni::Chain;

impl StepExecutor<'_> {
    /// Returns the pod's user namespace, or `None` if it uses the host's.
    pub(super) async fn users(&self) -> Result<Option<UserNamespaceSpec>, Failure> {
        let pod = self.kubelet.pod(&self.worker.uid).and_then(|pod| Pod::read(&pod).ok());
        if pod.is_none_or(|pod| pod.spec.host_users != Some(false)) {
            return Ok(None);
        }
        if let Some(why) = &self.kubelet.features().await?.userns_error {
            return Err(Failure(format!("{NO_USERS}: {why}")));
        }
        let (kubelet, uid) = (self.kubelet.clone(), self.worker.uid.clone());
        let count = kubelet.node_info().config.ids_per_pod;
        Ok(Some(blocking(move || kubelet.users.get_or_allocate(&uid, count)).await?))
    }

    /// Attaches the pod's network. If the pod has a user namespace, that owns the network namespace, so the pod can
    /// change its settings.
    pub(super) async fn attach_network(&self, chain: Option<Chain>) -> Result<net_pod::pod::Attachment, Failure> {
        let (network, uid) = (self.network()?, &self.worker.uid);
        let attach = |existing: Option<PathBuf>| async move {
            let Some(chain) = chain else { return network.attach(uid, existing.as_deref()).await };
            let netns = network.create_namespace(uid, existing.as_deref()).await?;
            self.kubelet.cni.add(uid, chain, netns, network.attach(uid, None)).await
        };
        let Some(users) = self.users().await? else { return Ok(attach(None).await?) };
        let held = self.kubelet.runtime.create_userns_network(&users).await?;
        let attached = attach(Some(held.namespace("net"))).await;
        // Dropping waits for a process to exit.
        blocking(move || {
            drop(held);
            Ok(())
        })
        .await?;
        Ok(attached?)
    }
}
