//! Measures how much memory, disk space, inodes and process IDs each pod uses.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use api_views::Pod;
use container_runtime::log::log_path;
use container_runtime::{CgroupUsage, ContainerId, PodRef};
use kubelet_core::Observed;
use kubelet_core::eviction::pressure::PodUsage;
use kubelet_core::eviction::{self, Measurements, Usage};
use kubelet_core::eviction_thresholds::Signal;
use kubelet_core::resources::cgroup_parent;
use supervisor::Error;
use tokio::time::Instant;

use super::{EvictionManager, RUN_MAX};
use crate::resources::disk_usage::{Budget, Unit, measure};
use crate::volumes::mounts::blocking;

/// Subdirectories of a pod's directory that are measured separately or are only mounts of others.
const EXCLUDED_DIRS: &[&str] = &["volumes", "volume-subpaths"];

/// The directories that hold a pod's data.
struct PodPaths {
    pod: PathBuf,
    volumes: Vec<(String, PathBuf)>,
    containers: Vec<ContainerPaths>,
}

struct ContainerPaths {
    name: String,
    writable_layer: Option<PathBuf>,
    logs: PathBuf,
}

/// A pod's measured disk usage.
#[derive(Default)]
pub(super) struct DiskUsage {
    pub(super) usage: Usage,
    /// Whether its writable layers are on a different filesystem than its volumes.
    pub(super) dedicated_image_fs: bool,
}

impl EvictionManager {
    /// Returns each running pod's usage of the starved resource. A pod that cannot be measured counts as zero.
    pub(super) async fn pod_usages(&self, signal: Signal, has_image_disk: bool) -> Vec<PodUsage> {
        let began = Instant::now();
        let unit = if matches!(signal, Signal::Inodes | Signal::ImageInodes) { Unit::Inodes } else { Unit::Bytes };
        let mut usages = Vec::new();

        for pod in self.handles.pods.running() {
            usages.push(match signal {
                Signal::Memory => self.cgroup_usage(pod, |usage| usage.working_set).await,
                Signal::Pids => self.cgroup_usage(pod, |usage| usage.pids).await,
                _ if began.elapsed() > RUN_MAX => PodUsage { pod, used: 0, containers: BTreeMap::new() },
                _ => {
                    let disk = self.disk_usage(&pod, &eviction::all(&pod), unit).await.unwrap_or_default();
                    PodUsage::on_disk(pod, &disk.usage, signal, has_image_disk)
                }
            });
        }

        usages
    }

    /// Returns one cgroup `counter` for a pod and for each of its containers. A cgroup that cannot be read counts as
    /// zero.
    async fn cgroup_usage(&self, pod: Pod, counter: fn(&CgroupUsage) -> i64) -> PodUsage {
        let cgroup = cgroup_parent(&self.handles.node_info.get().cgroup_root, &pod);
        let containers = self.latest_containers(pod.metadata().uid());

        let cgroups = containers.values().map(|id| cgroup.join(id.as_str())).chain([cgroup.clone()]).collect();
        let usages = self.handles.runtime.usage(cgroups).await.unwrap_or_default();
        let used = |path: &Path| usages.get(path).map_or(0, counter);

        let containers = containers.into_iter().map(|(name, id)| (name, used(&cgroup.join(id.as_str()))));
        PodUsage { pod, used: used(&cgroup), containers: containers.collect() }
    }

    /// Returns the IDs of a pod's latest containers, by name.
    pub(super) fn latest_containers(&self, uid: &str) -> BTreeMap<String, ContainerId> {
        let mut observed = Observed::default();
        self.handles.cache.observe(uid, &mut observed);

        observed.containers.sort_by_key(|container| container.attempt);
        observed.containers.into_iter().map(|container| (container.name, container.id)).collect()
    }

    pub(super) async fn disk_usage(&self, pod: &Pod, required: &Measurements, unit: Unit) -> Result<DiskUsage, Error> {
        let paths = self.pod_paths(pod, required).await?;
        Ok(blocking(move || measure_pod(&paths, unit)).await?)
    }

    /// Returns the directories to measure for a pod. Containers are included only if `required` asks for them.
    async fn pod_paths(&self, pod: &Pod, required: &Measurements) -> Result<PodPaths, Error> {
        let metadata = pod.metadata();
        let dir = self.handles.paths.pods.join(metadata.uid());
        let volumes = required.volumes.iter().map(|name| (name.clone(), dir.join("volumes").join(name)));

        let mut paths = PodPaths { volumes: volumes.collect(), pod: dir, containers: Vec::new() };
        if !required.containers {
            return Ok(paths);
        }

        let pod_ref = PodRef {
            uid: metadata.uid().to_owned(),
            namespace: metadata.namespace().to_owned(),
            name: metadata.name().to_owned(),
        };
        for (name, id) in self.latest_containers(metadata.uid()) {
            let writable_layer = self.handles.runtime.writable_layer(&id).await?;
            let first_log = log_path(&self.handles.paths.logs, &pod_ref, &name, 0);
            let logs = first_log.parent().map(Path::to_owned).unwrap_or_default();
            paths.containers.push(ContainerPaths { name, writable_layer, logs });
        }

        Ok(paths)
    }
}

/// Measures a pod's directories. Blocking.
fn measure_pod(paths: &PodPaths, unit: Unit) -> io::Result<DiskUsage> {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let mut budget = Budget::whole();
    let mut disk = DiskUsage::default();

    for (name, path) in &paths.volumes {
        disk.usage.volumes.insert(name.clone(), measure(path, &[], unit, &mut budget)?);
    }

    for container in &paths.containers {
        let mut layer = 0;
        if let Some(path) = &container.writable_layer {
            layer = measure(path, &[], unit, &mut budget)?;
            disk.dedicated_image_fs |= device(path) != device(&paths.pod);
        }

        let logs = measure(&container.logs, &[], unit, &mut budget)?;
        disk.usage.containers.insert(container.name.clone(), eviction::ContainerUsage { layer, logs });
    }

    if !paths.containers.is_empty() {
        disk.usage.files = measure(&paths.pod, EXCLUDED_DIRS, unit, &mut budget)?;
    }
    Ok(disk)
}
