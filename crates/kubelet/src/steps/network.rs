//! The steps that attach a pod to the network and detach it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api_views::Pod;
use kubelet_core::observed;
use net_pod::pod::Attachment;
use tokio::time::timeout;
use tracing::warn;

use super::error::POLICIES_NOT_LOADED;
use super::{StepError, StepExecutor};
use crate::network::cni::Chain;
use crate::network::{Network, NetworkError};
use crate::volumes::mounts::blocking;

/// How long a pod waits for the data plane before that is reported.
const POLICIES_TIMEOUT: Duration = Duration::from_secs(15);

impl StepExecutor<'_> {
    /// Connects the pod to the network, once network policies are in force, and stores its addresses in the worker.
    pub(super) async fn attach(&self) -> Result<(), StepError> {
        let cni = &self.kubelet.network.cni;
        let uid = &self.worker.uid;
        self.wait_for_policies().await?;

        // A reboot or a crash can have left the state of an earlier attempt.
        if cni.has(uid) {
            self.detach().await?;
        }

        let pod = self.kubelet.pod(uid).ok_or(StepError::PodGone)?;
        let chain = cni.begin(Pod::of(&pod))?;
        let attached = self.create_attachment(chain).await;

        // If a plugin failed after the pod was attached, undo that. The pod would otherwise start without its plugins.
        if attached.is_err() && cni.is_interrupted(uid) {
            self.detach().await?;
        }

        let Attachment { netns, addresses } = attached?;
        self.worker.inner.lock().network = Some(observed::Network { namespace: netns, addresses });
        Ok(())
    }

    /// Waits for the data plane. After a reboot the kernel has no rules, and would let every packet through.
    async fn wait_for_policies(&self) -> Result<(), StepError> {
        let mut enforced = self.kubelet.network.policies_enforced.subscribe();
        if timeout(POLICIES_TIMEOUT, enforced.wait_for(|enforced| *enforced)).await.is_err() {
            warn!(pod = %self.worker.uid, reason = POLICIES_NOT_LOADED, "cannot attach a pod");
            return Err(StepError::PoliciesNotLoaded);
        }

        Ok(())
    }

    /// Creates the pod's network namespace and attaches it. If the pod has a user namespace, that owns the network
    /// namespace, so the pod can change its settings.
    async fn create_attachment(&self, chain: Option<Chain>) -> Result<Attachment, StepError> {
        let network = self.network()?;
        let Some(users) = self.users().await? else { return self.attach_in(&*network, chain, None).await };

        let holder = self.kubelet.runtime.client.create_userns_network(&users).await?;
        let attached = self.attach_in(&*network, chain, Some(&holder.namespace("net"))).await;

        // Dropping waits for a process to exit.
        blocking(move || {
            drop(holder);
            Ok(())
        })
        .await?;
        attached
    }

    /// Attaches an `existing` network namespace, or a new one.
    async fn attach_in(
        &self,
        network: &dyn Network,
        chain: Option<Chain>,
        existing: Option<&Path>,
    ) -> Result<Attachment, StepError> {
        let uid = &self.worker.uid;
        let Some(chain) = chain else { return Ok(network.attach(uid, existing).await?) };

        let netns = network.create_namespace(uid, existing).await?;
        Ok(self.kubelet.network.cni.add(uid, chain, netns, network.attach(uid, None)).await?)
    }

    /// Undoes the pod's CNI plugins, and removes its network.
    pub(super) async fn detach(&self) -> Result<(), StepError> {
        let network = self.network()?;
        let uid = &self.worker.uid;

        self.kubelet.network.cni.delete(uid).await?;
        network.detach(uid).await?;
        self.kubelet.network.cni.forget(uid)?;

        self.worker.inner.lock().network = None;
        Ok(())
    }

    fn network(&self) -> Result<Arc<dyn Network>, NetworkError> {
        self.kubelet.network.current.borrow().clone().ok_or(NetworkError::NotReady)
    }
}
