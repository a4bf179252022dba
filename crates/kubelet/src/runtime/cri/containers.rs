//! The CRI calls about containers and their resource usage.

use std::collections::BTreeMap;

use container_runtime::{Container, ContainerState, PodRef};
use k8s_cri::v1 as cri;
use tonic::Status;

use super::{Service, find_by_prefix, is_selected, nanos, pod_labels, unavailable};

/// The exit code that containerd reports if it does not know the real one.
const UNKNOWN_EXIT_CODE: i32 = 255;

impl Service {
    pub(super) async fn list_containers(
        &self,
        request: cri::ListContainersRequest,
    ) -> Result<cri::ListContainersResponse, Status> {
        let filter = request.filter.unwrap_or_default();
        let containers = self.runtime.containers().await.map_err(unavailable)?;

        let selected = containers.iter().map(describe).filter(|container| {
            container.id.starts_with(&filter.id)
                && container.pod_sandbox_id.starts_with(&filter.pod_sandbox_id)
                && filter.state.is_none_or(|wanted| wanted.state == container.state)
                && is_selected(&filter.label_selector, &container.labels)
        });

        Ok(cri::ListContainersResponse { containers: selected.collect() })
    }

    pub(super) async fn container_status(
        &self,
        request: cri::ContainerStatusRequest,
    ) -> Result<cri::ContainerStatusResponse, Status> {
        let container = self.container(&request.container_id).await?;

        let cri::Container { id, metadata, image, image_ref, state, created_at, labels, .. } = describe(&container);
        let log_path = self.log_path(&container);
        let mut status = cri::ContainerStatus {
            id,
            metadata,
            image,
            image_ref,
            state,
            created_at,
            labels,
            log_path,
            ..Default::default()
        };

        // Agents read the process ID from the key that containerd uses.
        let mut info = api_json::json!({ "sandboxID": container.sandbox, "pid": 0 });

        match container.state {
            ContainerState::Created => {}
            ContainerState::Running { started_at, pid } => {
                status.started_at = nanos(started_at);
                info["pid"] = pid.into();
            }
            ContainerState::Exited(exit) => {
                let reason = match exit.code {
                    _ if exit.oom_killed => "OOMKilled",
                    Some(0) => "Completed",
                    _ => "Error",
                };

                status.started_at = nanos(exit.started_at);
                status.finished_at = nanos(exit.finished_at);
                status.exit_code = exit.code.unwrap_or(UNKNOWN_EXIT_CODE);
                status.reason = reason.to_owned();
                status.message = exit.message.unwrap_or_default();
            }
        }

        Ok(cri::ContainerStatusResponse { status: Some(status), info: [("info".to_owned(), info.to_string())].into() })
    }

    pub(super) async fn container_stats(
        &self,
        request: cri::ContainerStatsRequest,
    ) -> Result<cri::ContainerStatsResponse, Status> {
        let container = self.container(&request.container_id).await?;
        let mut stats = self.stats_of(vec![describe(&container)]).await?;

        Ok(cri::ContainerStatsResponse { stats: stats.pop() })
    }

    pub(super) async fn list_stats(
        &self,
        request: cri::ListContainerStatsRequest,
    ) -> Result<cri::ListContainerStatsResponse, Status> {
        let cri::ContainerStatsFilter { id, pod_sandbox_id, label_selector } = request.filter.unwrap_or_default();
        let filter = Some(cri::ContainerFilter { id, state: None, pod_sandbox_id, label_selector });
        let listed = self.list_containers(cri::ListContainersRequest { filter }).await?;

        Ok(cri::ListContainerStatsResponse { stats: self.stats_of(listed.containers).await? })
    }

    /// Leaves out the containers whose usage is unknown.
    async fn stats_of(&self, containers: Vec<cri::Container>) -> Result<Vec<cri::ContainerStats>, Status> {
        let node = self.stats.collect().await.map_err(unavailable)?;
        let timestamp = nanos(node.at);

        let measured = node.pods.iter().flat_map(|pod| &pod.containers);
        let usages: BTreeMap<_, _> = measured.map(|container| (&container.id, &container.usage)).collect();

        let mut stats = Vec::new();
        for cri::Container { id, metadata, labels, .. } in containers {
            let Some(usage) = usages.get(&id) else { continue };
            let usage_core_nano_seconds = Some(cri::UInt64Value { value: usage.cpu_nanos });
            let working_set_bytes = Some(cri::UInt64Value { value: usage.working_set.try_into().unwrap_or_default() });

            stats.push(cri::ContainerStats {
                attributes: Some(cri::ContainerAttributes { id, metadata, labels, ..Default::default() }),
                cpu: Some(cri::CpuUsage { timestamp, usage_core_nano_seconds, ..Default::default() }),
                memory: Some(cri::MemoryUsage { timestamp, working_set_bytes, ..Default::default() }),
                ..Default::default()
            });
        }

        Ok(stats)
    }

    async fn container(&self, id_prefix: &str) -> Result<Container, Status> {
        let containers = self.runtime.containers().await.map_err(unavailable)?;

        find_by_prefix(containers, |container| container.id.as_str(), id_prefix)
    }

    fn log_path(&self, container: &Container) -> String {
        let PodRef { uid, namespace, name } = &container.pod;
        let file = format!("{namespace}_{name}_{uid}/{}/{}.log", container.name, container.attempt);

        self.logs_dir.join(file).display().to_string()
    }
}

fn describe(container: &Container) -> cri::Container {
    let mut labels = pod_labels(&container.pod);
    labels.insert("io.kubernetes.container.name".to_owned(), container.name.clone());

    let state = match container.state {
        ContainerState::Created => cri::ContainerState::ContainerCreated,
        ContainerState::Running { .. } => cri::ContainerState::ContainerRunning,
        ContainerState::Exited(_) => cri::ContainerState::ContainerExited,
    };

    cri::Container {
        id: container.id.to_string(),
        pod_sandbox_id: container.sandbox.to_string(),
        metadata: Some(cri::ContainerMetadata { name: container.name.clone(), attempt: container.attempt }),
        image: Some(cri::ImageSpec { image: container.image.clone(), ..Default::default() }),
        image_ref: container.image_digest.clone(),
        state: state.into(),
        created_at: nanos(container.created_at),
        labels,
        ..Default::default()
    }
}
