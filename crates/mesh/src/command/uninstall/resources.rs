//! Removes each kind of resource that a node creates on its machine. Resources that are already gone are skipped.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use actors::Config;
use actors::kubelet::{LOGIND, remove_all_pods, unshare};
use anyhow::{Context, Result, anyhow, ensure};
use container_runtime::{Containerd, ContainerdConfig, PurgeSummary};
use dataplane::persist;
use host_fs::cleanup::{cgroups, mounts};
use ipnet::IpNet;
use net_pod::cleanup;
use net_pod::dataplane::DataplaneNode;
use net_pod::pod::ADDRESSES;
use node_base::data_dir::marker::NodeMarker;
use node_base::data_dir::state::MachineState;
use node_base::data_dir::{DISK_KEY, DataDir, FEED, IDENTITY, MEMBERSHIP};
use node_base::handles::feed::Feed;
use volume::disk::PROTECTED;
use volume::erase::Disposal;
use volume_data::remove::remove;

use super::report::UninstallReport;
use super::volumes::kept_note;
use crate::host_paths::{CONTAINERS, HostPaths, stop_forwarding};
use crate::telemetry::chain;

/// The directory that systemd creates for notes about former data directories.
const NOTES: &str = "/var/lib/mesh-nodes";

/// The directories below `podLogs` that the kubelet creates for log collectors.
const COLLECTED: [&str; 2] = ["containers", "pods"];

/// The subdirectory of the data directory that holds container logs, or links to them.
const LOGS: &str = "logs/pods";

/// The kubelet's plugin and monitoring sockets, relative to the kubelet directory (the parent of `devicePlugins`).
const SOCKETS: [&str; 2] = ["device-plugins/kubelet.sock", "pod-resources/kubelet.sock"];

/// Where CSI drivers mount volumes, relative to the kubelet directory.
const VOLUMES: [&str; 2] = ["pods", "plugins/kubernetes.io/csi"];
const DIRS: [&str; 3] = ["pods", "plugins", "plugins_registry"];

/// Every data directory that a node has used contains at least one of these. The disk key is deleted last.
const DATA_MARKERS: [&str; 3] = [IDENTITY, MEMBERSHIP, DISK_KEY];

/// What a node creates in its state directory, besides the files whose names start with `dataplane.`.
const STATE_ENTRIES: [&str; 8] = [
    "netns",
    "cri.sock",
    "ingress-metrics.json",
    CONTAINERS,
    ADDRESSES,
    net_pod::dataplane::handover::SOCKET,
    container_runtime::watchdog::DIRECTORY,
    progress::FILE,
];
const DATAPLANE_PREFIX: &str = "dataplane.";

/// Reads the node's pod CIDRs from the persisted membership feed.
fn pod_ranges(data_dir: &Path, name: &str) -> Option<Vec<IpNet>> {
    let feed: Feed = serde_json::from_slice(&fs::read(data_dir.join(FEED)).ok()?).ok()?;
    Some(feed.members.into_iter().find(|member| member.name == name)?.pod_ranges.clone())
}

/// Returns whether a custom data directory holds only what a former node has kept, or an unfinished command has left. It
/// has no record of other paths, and the default ones may belong to another node.
pub(super) fn is_only_kept_data(data_dir: &Path) -> bool {
    use MachineState::{Creating, FormerMember, Joining, Left, Uninstalled};

    data_dir != Config::default().data_dir
        && HostPaths::find(data_dir).is_none()
        && matches!(MachineState::read(data_dir), Ok(Creating | FormerMember | Joining | Left(_) | Uninstalled))
}

/// The locations of a node's resources, read before anything is removed.
pub(super) struct NodeResources {
    data_dir: PathBuf,
    host_paths: HostPaths,
    /// The node information that the data plane last received.
    node: Option<DataplaneNode>,
    /// The node's pod CIDRs.
    ranges: Vec<IpNet>,
    is_only_kept_data: bool,
}

impl NodeResources {
    /// Reads the locations. Must be called while the data directory still exists.
    pub(super) fn find(data_dir: &Path, host_paths: HostPaths) -> Self {
        let ranges = pod_ranges(data_dir, &host_paths.name).unwrap_or_default();
        Self {
            node: persist::node(data_dir),
            ranges,
            data_dir: data_dir.to_owned(),
            host_paths,
            is_only_kept_data: is_only_kept_data(data_dir),
        }
    }

    /// Returns the state directory. A node without pods does not use it, so its contents then belong to another node.
    pub(super) fn state_dir(&self) -> Option<&Path> {
        self.host_paths.containerd.as_ref().map(|_| self.host_paths.state_dir.as_path())
    }

    /// Returns the kubelet's directory. Like the state directory, it is not that of a node without pods.
    fn kubelet_dir(&self) -> Option<&Path> {
        self.host_paths.containerd.as_ref().and(self.host_paths.device_plugins.parent())
    }

    /// Returns whether there is anything to remove.
    pub(super) fn any(&self) -> bool {
        let has_entries = |dir: &Path| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
        has_entries(&self.data_dir)
            || self.state_dir().is_some_and(has_entries)
            || NodeMarker::find(&self.data_dir).is_some()
    }

    /// Rejects directories that do not belong to a node, because they would be emptied and another node's containers
    /// removed. The default directories are always accepted.
    pub(super) fn check(&self) -> Result<()> {
        let defaults = Config::default();
        let data = &self.data_dir;
        let state = &self.host_paths.state_dir;
        let is_data = DATA_MARKERS.iter().any(|name| data.join(name).exists()) || self.is_only_kept_data;
        ensure!(
            *data == defaults.data_dir || is_data,
            "{} is not a node's data directory, so nothing was removed: set --data-dir to the correct \
             directory",
            data.display()
        );

        ensure!(
            self.state_dir().is_none()
                || *state == defaults.state_dir
                || !state.exists()
                || entries(state).iter().any(|entry| is_state(entry)),
            "{} is not a node's state directory, so nothing was removed: set --state-dir to the correct \
             directory",
            state.display()
        );
        Ok(())
    }

    /// Fails if containers may be running without their containerd, which alone can stop them.
    pub(super) fn check_containerd(&self) -> Result<()> {
        let Some(socket) = self.stopped_containerd() else { return Ok(()) };

        ensure!(
            !self.host_paths.may_have_containers(),
            "containerd does not listen at {}, and the node's containers may still be running: start containerd or \
             reboot, and run this command again",
            socket.display()
        );
        Ok(())
    }

    /// Returns the socket of the node's containerd, if nothing listens there.
    fn stopped_containerd(&self) -> Option<&Path> {
        self.host_paths.containerd.as_deref().filter(|socket| UnixStream::connect(socket).is_err())
    }

    /// Removes all resources and reports each. Returns a message for each kind that could not be removed.
    pub(super) async fn remove(&self, disposal: &Disposal, report: &mut UninstallReport) -> Vec<String> {
        if !self.is_only_kept_data {
            let failed = self.remove_from_host(report).await;
            if !failed.is_empty() {
                return failed;
            }
        }

        let removed = self.remove_data(disposal, report);
        Vec::from_iter(removed.err().map(|error| format!("data ({})", chain(&error))))
    }

    /// Removes everything outside the data directory. Returns a message for each kind that could not be removed.
    async fn remove_from_host(&self, report: &mut UninstallReport) -> Vec<String> {
        if let Some(socket) = self.stopped_containerd() {
            report.note(format!("containerd does not listen at {}, so any images stay in it", socket.display()));
        }

        // Containers that still run need their network policies and their mounts.
        if let Some(failure) = report.step("containers", self.remove_containers().await) {
            return vec![failure];
        }

        // These are independent, so that one failure does not block the rest.
        let failures = [
            report.step("network", self.remove_network().await),
            report.step("control groups", self.remove_cgroups()),
            report.step("mounts", self.remove_mounts()),
            report.step("logs", self.remove_logs()),
            report.step("sockets", self.remove_sockets()),
        ];
        if failures.iter().any(Option::is_some) {
            return failures.into_iter().flatten().collect();
        }

        Vec::from_iter(report.step("state", self.remove_state()))
    }

    /// Removes the node's pods and images from containerd. Like the following methods, it returns a description of what
    /// it removed, or `None` if there was nothing.
    async fn remove_containers(&self) -> Result<Option<String>> {
        let Some(socket) = &self.host_paths.containerd else { return Ok(None) };
        if self.stopped_containerd().is_some() {
            return self.check_containerd().map(|()| None);
        }

        let containerd = Containerd::open(ContainerdConfig {
            socket: socket.clone(),
            namespace: self.host_paths.namespace.clone(),
            snapshotter: self.host_paths.snapshotter.clone(),
            registries: Default::default(),
            config: PathBuf::new(),
            state: self.host_paths.state_dir.join(CONTAINERS),
            helper: std::env::current_exe()?,
        })?;
        let PurgeSummary { pods, images } = containerd.purge().await?;
        Ok((pods + images > 0).then(|| format!("{pods} pods, {images} images")))
    }

    async fn remove_network(&self) -> Result<Option<String>> {
        if self.host_paths.containerd.is_none() {
            return Ok(None);
        }

        cleanup::remove(self.node.clone(), self.ranges.clone(), &self.host_paths.state_dir).await?;
        let forwarding = if stop_forwarding(&self.host_paths)? { "; IP forwarding is disabled again" } else { "" };
        Ok(Some(format!("links, routes, addresses, nftables tables{forwarding}")))
    }

    fn remove_cgroups(&self) -> Result<Option<String>> {
        let removed = match self.host_paths.name.as_str() {
            "" => 0,
            name => cgroups::remove_node(name),
        };
        Ok((removed > 0).then(|| format!("mesh/{} in {removed} hierarchies", self.host_paths.name)))
    }

    fn remove_mounts(&self) -> Result<Option<String>> {
        // The other mounts must go even if this fails, because their directories are deleted next.
        let pods_removed = remove_all_pods(&self.data_dir);

        // The data directory may itself be a mount point, which must stay mounted. So must the disks with volume data.
        let has_volume_data = |path: &Path| PROTECTED.iter().any(|name| path.starts_with(self.data_dir.join(name)));
        let mut mount_points = mounts::below(&self.data_dir)?;
        mount_points.retain(|path| *path != self.data_dir && !has_volume_data(path));
        if let Some(dir) = self.state_dir() {
            mount_points.extend(mounts::below(dir)?);
        }
        mount_points.extend(self.volume_mounts()?);
        mount_points.iter().rev().try_for_each(|path| mounts::unmount(path))?;

        pods_removed?;
        Ok((!mount_points.is_empty()).then(|| mount_points.len().to_string()))
    }

    /// Returns the mounts that drivers made for pods. Excludes the kubelet directory itself, which may be a mounted
    /// disk.
    fn volume_mounts(&self) -> Result<Vec<PathBuf>> {
        let Some(dir) = self.kubelet_dir() else { return Ok(Vec::new()) };
        let is_volume = |path: &PathBuf| VOLUMES.iter().any(|part| path.starts_with(dir.join(part)));
        let volumes = mounts::below(dir)?.into_iter().filter(is_volume);

        // Another kubelet may be using the same directory.
        if UnixStream::connect(dir.join(SOCKETS[0])).is_ok() {
            return Ok(Vec::new());
        }
        Ok(volumes.collect())
    }

    /// Removes this node's container logs. They live under `podLogs`, and the data directory links to the ones that
    /// belong to this node.
    fn remove_logs(&self) -> Result<Option<String>> {
        let [containers, pods] = COLLECTED.map(|name| self.host_paths.pod_logs.join(name));
        let mut removed = 0;
        for link in entries(&self.data_dir.join(LOGS)) {
            if let Ok(dir) = fs::read_link(&link)
                && dir.parent() == Some(&pods)
            {
                removed += usize::from(remove_tree(&dir)?.is_some());
            }
        }

        // Remove the links that now dangle.
        for link in entries(&containers).into_iter().filter(|link| link.is_symlink() && !link.exists()) {
            fs::remove_file(&link).with_context(|| link.display().to_string())?;
        }

        [containers, pods].iter().for_each(|dir| remove_if_empty(dir));
        Ok((removed > 0).then(|| format!("{removed} directories in {}", self.host_paths.pod_logs.display())))
    }

    /// Removes the kubelet's sockets, and its directories if they are empty.
    fn remove_sockets(&self) -> Result<Option<String>> {
        let Some(dir) = self.kubelet_dir() else { return Ok(None) };

        let mut removed = Vec::new();
        for socket in SOCKETS.map(|name| dir.join(name)) {
            // A socket that accepts connections belongs to another kubelet.
            if socket.exists() && UnixStream::connect(&socket).is_err() {
                fs::remove_file(&socket).with_context(|| socket.display().to_string())?;
                removed.push(socket.display().to_string());
            }
            socket.parent().into_iter().for_each(remove_if_empty);
        }

        DIRS.iter().for_each(|name| remove_if_empty(&dir.join(name)));
        if entries(dir).is_empty() {
            unshare(dir)?;
        }
        remove_if_empty(dir);
        Ok((!removed.is_empty()).then(|| removed.join(", ")))
    }

    /// Removes the default state directory completely. From any other directory, removes only the node's own files.
    fn remove_state(&self) -> Result<Option<String>> {
        let Some(dir) = self.state_dir() else { return Ok(None) };
        if *dir == Config::default().state_dir {
            // A reboot would remove this file anyway, so ignore errors.
            let _ = fs::remove_file(LOGIND);
            return remove_tree(dir);
        }

        let (ours, others): (Vec<_>, Vec<_>) = entries(dir).into_iter().partition(|entry| is_state(entry));
        for path in &ours {
            remove(path)?;
        }
        remove_if_empty(dir);

        let names: Vec<_> = others.iter().filter_map(|path| Some(path.file_name()?.to_string_lossy())).collect();
        Ok(match (ours.is_empty(), names.is_empty()) {
            (true, _) => None,
            (false, true) => Some(dir.display().to_string()),
            (false, false) => Some(format!(
                "mesh's files in {} (kept the directory, which also contains {})",
                dir.display(),
                names.join(", ")
            )),
        })
    }

    /// Clears the data directory, except for what `disposal` keeps, and reports both.
    fn remove_data(&self, disposal: &Disposal, report: &mut UninstallReport) -> Result<()> {
        NodeMarker::remove(&self.data_dir);
        if let Some((path, _)) = NodeMarker::find(&self.data_dir) {
            // It would block the next node. This repeats the removal to learn why it fails.
            fs::remove_file(&path).with_context(|| path.display().to_string())?;
        }
        if !self.data_dir.exists() {
            return Ok(());
        }

        let kept = DataDir::open(&self.data_dir)?
            .clear(disposal, kubelet::volumes::cleanup::remove_all_pods)
            .map_err(|error| anyhow!(error))?;

        // If the directory is a mount point, it stays behind, empty.
        remove_if_empty(&self.data_dir);
        remove_if_empty(Path::new(NOTES));

        if kept.is_empty() {
            report.removed("data", self.data_dir.display().to_string());
        } else {
            report.removed("data", format!("the node's state in {}", self.data_dir.display()));
            report.kept(&kept, kept_note(&self.data_dir, &kept, disposal));
        }
        Ok(())
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Returns whether a node created this entry of its state directory.
fn is_state(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(DATAPLANE_PREFIX) || STATE_ENTRIES.contains(&&*name)
}

/// Removes a directory with its contents. Returns its path for the report, or `None` if it did not exist.
fn remove_tree(dir: &Path) -> Result<Option<String>> {
    let existed = dir.exists();
    remove(dir)?;
    Ok(existed.then(|| dir.display().to_string()))
}

/// Removes a directory unless something else still has files in it.
fn remove_if_empty(dir: &Path) {
    let _ = fs::remove_dir(dir);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_directories_that_do_not_belong_to_a_node() {
        let dir = tempfile::tempdir().expect("a directory");
        let [data, state] = ["data", "state"].map(|name| dir.path().join(name));
        let check =
            || NodeResources::find(&data, HostPaths { state_dir: state.clone(), ..HostPaths::default() }).check();
        let refuses = |dir: &Path| check().is_err_and(|error| error.to_string().contains(&*dir.to_string_lossy()));
        assert!(refuses(&data), "a missing directory");
        fs::create_dir_all(data.join("photos")).expect("made");
        assert!(refuses(&data));
        fs::create_dir(data.join("identity")).expect("made");
        check().expect("a node's directory");
        fs::create_dir_all(state.join("letters")).expect("made");
        assert!(refuses(&state));
        fs::write(state.join("dataplane.lock"), "").expect("made");
        check().expect("a node's directory");
    }

    #[test]
    fn a_second_run_deletes_the_data_that_the_first_has_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path().join("data");
        for name in ["identity", "volumes/v/orders", "recovery.keys"] {
            fs::create_dir_all(data.join(name)).expect("made");
        }
        let uninstall = |disposal: &Disposal| {
            let resources = NodeResources::find(&data, HostPaths { containerd: None, ..HostPaths::default() });
            resources.check().expect("a node's directory");
            resources.remove_data(disposal, &mut UninstallReport::default()).expect("removed");
        };

        uninstall(&Disposal::default());
        assert!(data.join("volumes/v/orders").exists() && data.join("recovery.keys").exists());
        assert!(is_only_kept_data(&data));

        uninstall(&Disposal::Everything);
        assert!(!data.exists());
    }

    #[tokio::test]
    async fn nothing_is_removed_while_containers_may_be_running() {
        let dir = tempfile::tempdir().expect("a directory");
        let [data, state] = ["data", "state"].map(|name| dir.path().join(name));
        let paths = [data.join(MEMBERSHIP), state.join("containers/io/0123")];
        paths.iter().for_each(|path| fs::create_dir_all(path).expect("made"));

        let containerd = Some(dir.path().join("stopped.sock"));
        let resources = NodeResources::find(&data, HostPaths { state_dir: state, containerd, ..HostPaths::default() });
        let failed = resources.remove(&Disposal::Everything, &mut UninstallReport::default()).await;

        assert!(matches!(&failed[..], [failure] if failure.contains("start containerd")), "{failed:?}");
        assert!(paths.iter().all(|path| path.exists()));
    }

    #[test]
    fn keeps_foreign_files_in_state_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let state = dir.path().join("state");
        for name in ["netns", "containers/a", "letters"] {
            fs::create_dir_all(state.join(name)).expect("made");
        }
        fs::write(state.join("dataplane.lock"), "").expect("made");
        let resources = NodeResources::find(dir.path(), HostPaths { state_dir: state.clone(), ..HostPaths::default() });
        let detail = resources.remove_state().expect("removed").expect("something");
        assert!(detail.ends_with("which also contains letters)"), "{detail}");
        assert_eq!(entries(&state), [state.join("letters")]);
        fs::remove_dir(state.join("letters")).expect("removed");
        fs::create_dir(state.join("netns")).expect("made");
        assert_eq!(resources.remove_state().expect("removed"), Some(state.display().to_string()));
        assert!(!state.exists());
    }
}
