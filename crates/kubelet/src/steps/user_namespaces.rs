//! User namespace support (`hostUsers: false`) for the steps that need it.

use api_views::Pod;
use container_runtime::UserNamespaceSpec;
use kubelet_core::pod_spec::defaults;

use super::{StepError, StepExecutor};
use crate::volumes::mounts::blocking;

impl StepExecutor<'_> {
    /// Returns the pod's user namespace, or `None` if it uses the host's.
    pub(super) async fn users(&self) -> Result<Option<UserNamespaceSpec>, StepError> {
        let pod = self.kubelet.pod(&self.worker.uid);
        if pod.is_none_or(|pod| defaults::host_users(Pod::of(&pod))) {
            return Ok(None);
        }
        if let Some(reason) = &self.kubelet.runtime.features().await?.userns_error {
            return Err(StepError::NoUserNamespaces { reason: reason.clone() });
        }

        let kubelet = self.kubelet.clone();
        let uid = self.worker.uid.clone();
        let count = kubelet.node_info().config.ids_per_pod;
        Ok(Some(blocking(move || kubelet.runtime.users.get_or_allocate(&uid, count)).await?))
    }
}
