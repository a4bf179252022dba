//! Creates and removes a test container, to find out whether this host can run pods. See ADR 124.
//!
//! The container is never started, so it needs no image. Its creation already runs the shim and the OCI runtime, mounts
//! a root filesystem of two layers, opens log pipes, and sets up namespaces, cgroups and the device filter.

use std::collections::HashMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{CommitSnapshotRequest, PrepareSnapshotRequest};
use containerd_client::services::v1::{CreateContainerRequest, CreateTaskRequest};
use containerd_client::types::Mount;
use prost_types::Any;
use serde_json::{Value, json};
use tonic::{Code, Status};
use tracing::{debug, warn};

use super::sandbox::{SPEC_TYPE, blocking};
use super::streams::stdio::IdlePipe;
use super::{Containerd, Record, handlers};
use crate::{HandlerError, HostPart, HostProblem, HostReport, RuntimeError, labels};

/// The value of [`labels::KIND`] that keeps a test container out of the lists of sandboxes and containers.
const KIND: &str = "host-check";

const SNAPSHOTTER_FIX: &str = "run `modprobe overlay`, keep containerd's root directory on ext4 or XFS, and restart \
    containerd; or set containerd.snapshotter to `native` in the node's configuration";

const RUNTIME_FIX: &str = "install current releases of runc and containerd, and check the default runtime in \
    containerd's configuration; a node in a container needs --privileged, or nesting in Proxmox and Incus";

const LOG_PIPE_FIX: &str = "containerd must be able to open files in Mesh's state directory; with SELinux on Debian, \
    add the rules from docs/security/selinux.md";

/// The step at which the test container failed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("the default runtime handler is not usable: {0}")]
    Handler(HandlerError),
    #[error("containerd cannot store a container: {}", .0.message())]
    Record(Status),
    #[error("containerd's snapshotter cannot provide a root filesystem: {}", .0.message())]
    Snapshot(Status),
    #[error("a container's output cannot be logged: {0}")]
    LogPipe(String),
    #[error("containerd cannot create a container: {}", .0.message())]
    Task(Status),
}

impl CheckError {
    /// Returns what the error proves about the host, or `None` if containerd was only slow or unreachable.
    fn problem(&self, id: &str) -> Option<HostProblem> {
        let (part, fix) = match self {
            Self::Record(status) | Self::Snapshot(status) | Self::Task(status) if is_unanswered(status) => return None,
            Self::Record(_) => (HostPart::Snapshotter, "make containerd's root directory writable"),
            Self::Snapshot(_) => (HostPart::Snapshotter, SNAPSHOTTER_FIX),
            Self::LogPipe(_) => (HostPart::OciRuntime, LOG_PIPE_FIX),
            Self::Handler(_) | Self::Task(_) => (HostPart::OciRuntime, RUNTIME_FIX),
        };

        // The Node's status would otherwise change with every attempt.
        let message = self.to_string().replace(id, "ID");

        // DiskPressure reports a full disk, and evicts only as many pods as necessary.
        let is_disk_full = message.to_lowercase().contains("no space left on device");
        let fix = if is_disk_full { "free some space on containerd's disk" } else { fix };

        Some(HostProblem { part, blocks_pods: !is_disk_full, message, fix: fix.to_owned() })
    }
}

/// Returns whether a call failed because containerd was unreachable or slow, not because it rejected the call.
fn is_unanswered(status: &Status) -> bool {
    // Only an error of the connection has a source.
    status.source().is_some()
        || matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded)
        || status.message().contains("deadline exceeded")
}

impl Containerd {
    /// Checks the cgroups, then creates and removes a test container. Reports the problems and the parts left untested.
    pub(super) async fn try_host(&self) -> HostReport {
        // containerd can block the ID of an interrupted attempt, so each attempt has its own.
        let id = format!("mesh-check-{}-{}", std::process::id(), clock::now().as_nanosecond());
        let mut report = HostReport::default();

        let cgroups = self.shared.cgroups.clone();
        let cgroup = pod_cgroup(&id);
        match blocking("check the cgroups", move || Ok(cgroups.check(&cgroup))).await {
            Ok(problems) => report.problems = problems,
            Err(_) => report.untested.push(HostPart::Cgroups),
        }

        if report.blockers().next().is_some() {
            report.untested.extend([HostPart::Snapshotter, HostPart::OciRuntime]);
        } else if let Err(error) = self.create_test_container(&id).await {
            debug!(%error, "cannot create the test container");
            let problem = error.problem(&id);

            // The failure proves something about at most one of the two parts. The other remains untested.
            report.untested.extend([HostPart::Snapshotter, HostPart::OciRuntime]);
            report.untested.retain(|part| problem.as_ref().is_none_or(|problem| problem.part != *part));
            report.problems.extend(problem);
        }

        let removed = self.remove_test_containers().await;
        // The cgroup check may have created a cgroup although no record was created.
        match removed.and(self.remove_test_cgroup(&id).await) {
            Ok(()) | Err(RuntimeError::Unavailable { .. }) => {}
            Err(error) => warn!(%error, id, "cannot remove the test container"),
        }

        report
    }

    /// Creates a container as for a pod, but does not start it. The caller removes it, also after an error.
    async fn create_test_container(&self, id: &str) -> Result<(), CheckError> {
        let handler = handlers::find(&self.shared.config.config, &self.shared.installed, "");
        let runtime = handler.map_err(CheckError::Handler)?.runtime();
        let boots_a_kernel = handlers::needs_sandbox_container(Some(&runtime));

        // The record refers to every snapshot, so containerd collects them when it is deleted, and not before.
        let unpacking = format!("{id}-unpacking");
        let layer = format!("{id}-layer");
        let mut labels = HashMap::from([(labels::KIND.to_owned(), KIND.to_owned())]);
        for key in [&unpacking, &layer] {
            labels.insert(format!("containerd.io/gc.ref.snapshot.{}/{key}", self.snapshotter()), key.clone());
        }

        let record = Record {
            id: id.to_owned(),
            labels,
            runtime: Some(runtime),
            spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: self.test_spec(id).to_string().into_bytes() }),
            snapshotter: self.snapshotter(),
            snapshot_key: id.to_owned(),
            ..Record::default()
        };

        let request = self.request(CreateContainerRequest { container: Some(record) });
        ContainersClient::new(self.channel()).create(request).await.map_err(CheckError::Record)?;

        let rootfs = self.test_rootfs(id, &unpacking, &layer).await.map_err(CheckError::Snapshot)?;
        if boots_a_kernel {
            return Ok(());
        }

        self.create_test_task(id, rootfs).await
    }

    /// Creates the test container's task without starting it. The error names the part of the host that failed.
    async fn create_test_task(&self, id: &str, rootfs: Vec<Mount>) -> Result<(), CheckError> {
        let streams = self.streams(id);
        let pipe = blocking("create a pipe", move || IdlePipe::create(&streams)).await;
        let pipe = pipe.map_err(|error| CheckError::LogPipe(error.to_string()))?;

        let task = CreateTaskRequest {
            container_id: id.to_owned(),
            rootfs,
            stdout: pipe.path.clone(),
            stderr: pipe.path.clone(),
            ..CreateTaskRequest::default()
        };
        match self.tasks().create(self.request(task)).await {
            Ok(_) => Ok(()),
            // The snapshotter only describes the mount. The shim performs it.
            Err(status) if status.message().contains("failed to mount rootfs") => Err(CheckError::Snapshot(status)),
            Err(status) if status.message().contains(&pipe.path) && !is_unanswered(&status) => {
                Err(CheckError::LogPipe(status.message().to_owned()))
            }
            Err(status) => Err(CheckError::Task(status)),
        }
    }

    /// Creates a snapshot on an empty layer. Without a parent, it would be a bind mount and would not try overlayfs.
    async fn test_rootfs(&self, id: &str, unpacking: &str, layer: &str) -> Result<Vec<Mount>, Status> {
        let mut snapshots = SnapshotsClient::new(self.channel());
        let prepare = |key: &str, parent: &str| PrepareSnapshotRequest {
            snapshotter: self.snapshotter(),
            key: key.to_owned(),
            parent: parent.to_owned(),
            labels: HashMap::new(),
        };
        let commit = CommitSnapshotRequest {
            snapshotter: self.snapshotter(),
            name: layer.to_owned(),
            key: unpacking.to_owned(),
            labels: HashMap::new(),
        };

        snapshots.prepare(self.request(prepare(unpacking, ""))).await?;
        snapshots.commit(self.request(commit)).await?;
        Ok(snapshots.prepare(self.request(prepare(id, layer))).await?.into_inner().mounts)
    }

    /// Returns an OCI spec with the kernel features that every pod's containers use.
    fn test_spec(&self, id: &str) -> Value {
        let cgroup = pod_cgroup(id).join("container");
        let mut namespaces = vec!["mount", "pid", "ipc", "uts"];
        let mut resources = json!({
            "cpu": { "shares": 1024, "quota": -1 },
            "pids": { "limit": 1024 },
            "devices": [{ "allow": false, "access": "rwm" }],
        });
        if self.shared.cgroups.is_unified() {
            namespaces.push("cgroup");
            resources["unified"] = json!({ "memory.oom.group": "1" });
        }
        self.shared.cgroups.omit_unsupported(&cgroup, &mut resources);

        let namespaces: Value = namespaces.iter().map(|kind| json!({ "type": kind })).collect();
        let mount = |target: &str, kind: &str| json!({ "destination": target, "type": kind, "source": kind });
        let helper = &self.shared.config.helper;

        json!({
            "ociVersion": "1.0.2",
            "root": { "path": "rootfs" },
            "process": { "args": ["/mesh"], "cwd": "/", "user": { "uid": 0, "gid": 0 } },
            "mounts": [
                mount("/proc", "proc"),
                mount("/dev", "tmpfs"),
                mount("/dev/pts", "devpts"),
                mount("/dev/mqueue", "mqueue"),
                // The OCI runtime requires that the command exists.
                { "destination": "/mesh", "type": "bind", "source": helper, "options": ["bind", "ro"] },
            ],
            "linux": { "cgroupsPath": cgroup, "namespaces": namespaces, "resources": resources },
        })
    }

    /// Removes all test containers, including those of a process that died during its check.
    pub(super) async fn remove_test_containers(&self) -> Result<(), RuntimeError> {
        for record in self.records(KIND, None).await? {
            self.end_task(&record.id).await?;
            self.remove_streams(&record.id).await;
            self.remove_test_cgroup(&record.id).await?;
            self.delete_record(&record.id).await?;
        }

        Ok(())
    }

    async fn remove_test_cgroup(&self, id: &str) -> Result<(), RuntimeError> {
        let cgroups = self.shared.cgroups.clone();
        let cgroup = pod_cgroup(id);

        blocking("remove the test cgroup", move || cgroups.remove(&cgroup)).await
    }
}

fn pod_cgroup(id: &str) -> PathBuf {
    Path::new("/").join(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_containerd_and_full_disk_do_not_block_pods() {
        let blocks_pods = |status| CheckError::Task(status).problem("test").map(|problem| problem.blocks_pods);

        assert_eq!(blocks_pods(Status::unknown("runc: executable file not found")), Some(true));
        assert_eq!(blocks_pods(Status::unknown("mkdir: no space left on device")), Some(false));
        assert_eq!(blocks_pods(Status::unknown("context deadline exceeded")), None);
        assert_eq!(blocks_pods(Status::unavailable("connection refused")), None);
    }
}
