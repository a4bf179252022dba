//! The CRI calls about pod sandboxes.

use api::meta;
use container_runtime::{PodRef, Sandbox};
use k8s_cri::v1 as cri;
use k8s_cri::v1::PodSandboxState::{SandboxNotready, SandboxReady};
use tonic::Status;

use super::{Service, find_by_prefix, is_selected, nanos, pod_labels, unavailable};

impl Service {
    pub(super) async fn list_sandboxes(
        &self,
        request: cri::ListPodSandboxRequest,
    ) -> Result<cri::ListPodSandboxResponse, Status> {
        let filter = request.filter.unwrap_or_default();
        let sandboxes = self.runtime.sandboxes().await.map_err(unavailable)?;

        let items = sandboxes.into_iter().map(|sandbox| self.describe_sandbox(sandbox)).filter(|sandbox| {
            sandbox.id.starts_with(&filter.id)
                && filter.state.is_none_or(|wanted| wanted.state == sandbox.state)
                && is_selected(&filter.label_selector, &sandbox.labels)
        });

        Ok(cri::ListPodSandboxResponse { items: items.collect() })
    }

    pub(super) async fn sandbox_status(
        &self,
        request: cri::PodSandboxStatusRequest,
    ) -> Result<cri::PodSandboxStatusResponse, Status> {
        let sandboxes = self.runtime.sandboxes().await.map_err(unavailable)?;
        let sandbox = find_by_prefix(sandboxes, |sandbox| sandbox.id.as_str(), &request.pod_sandbox_id)?;

        let network = Some(self.network_status(&sandbox.pod));
        let cri::PodSandbox { id, metadata, state, created_at, labels, annotations, .. } =
            self.describe_sandbox(sandbox);
        let status = cri::PodSandboxStatus {
            id,
            metadata,
            state,
            created_at,
            network,
            labels,
            annotations,
            ..Default::default()
        };

        Ok(cri::PodSandboxStatusResponse { status: Some(status), ..Default::default() })
    }

    fn network_status(&self, pod: &PodRef) -> cri::PodSandboxNetworkStatus {
        let Some(attachment) = self.network.attachment(&pod.uid) else { return Default::default() };
        let mut addresses = attachment.addresses.iter().map(ToString::to_string);

        cri::PodSandboxNetworkStatus {
            ip: addresses.next().unwrap_or_default(),
            additional_ips: addresses.map(|ip| cri::PodIp { ip }).collect(),
        }
    }

    fn describe_sandbox(&self, sandbox: Sandbox) -> cri::PodSandbox {
        let pod = self.pods.desired(&sandbox.pod.uid).unwrap_or_default();
        let to_owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let labels = meta::labels(&pod).map(to_owned).chain(pod_labels(&sandbox.pod)).collect();

        let state = if sandbox.ready { SandboxReady } else { SandboxNotready };
        let PodRef { uid, namespace, name } = sandbox.pod;

        cri::PodSandbox {
            id: sandbox.id.to_string(),
            metadata: Some(cri::PodSandboxMetadata { name, uid, namespace, attempt: sandbox.attempt }),
            state: state.into(),
            created_at: nanos(sandbox.created_at),
            labels,
            annotations: meta::annotations(&pod).map(to_owned).collect(),
            ..Default::default()
        }
    }
}
