//! Records the paths that a node uses outside its data directory, so that `mesh uninstall` finds them whatever flags
//! and configuration the node was started with.

mod copies;

use std::fs;
use std::path::{Path, PathBuf};

use actors::Config;
use anyhow::{Context, Result};
use host_fs::atomic;
use serde::{Deserialize, Serialize};

use self::copies::Location;
pub(crate) use self::copies::ensure_not_copied_under_pods;

/// The container runtime's subdirectory of the state directory.
pub(crate) const CONTAINERS: &str = "containers";

/// Its subdirectory with an entry for each container that has not been cleaned up.
const STREAMS: &str = "io";

/// The name of the record in the data directory.
const FILE: &str = "places.json";

/// The sysctls for IPv4 and IPv6 forwarding.
const FORWARDING: [&str; 2] = ["/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"];

/// The paths and settings of the node's last start. New fields may be added; a missing field takes its default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct HostPaths {
    /// The node's name, which also names its cgroups.
    pub(crate) name: String,
    /// Where the record was written, so that a copy of the data directory can be recognized.
    pub(crate) data_dir: Option<Location>,
    /// The runtime state directory.
    pub(crate) state_dir: PathBuf,
    /// The directory for container logs.
    pub(crate) pod_logs: PathBuf,
    /// The directory for device plugin sockets.
    pub(crate) device_plugins: PathBuf,
    /// containerd's socket, or `None` if the node runs no pods.
    pub(crate) containerd: Option<PathBuf>,
    /// The node's containerd namespace.
    pub(crate) namespace: String,
    /// The containerd snapshotter.
    pub(crate) snapshotter: String,
    /// Whether IPv4 forwarding was enabled before the machine became a node.
    pub(crate) forwarded: bool,
    /// Whether IPv6 forwarding was enabled before the machine became a node.
    pub(crate) forwarded_v6: bool,
}

impl Default for HostPaths {
    fn default() -> Self {
        // Without a record the earlier forwarding state is unknown, so assume that it was enabled and leave it on.
        Self { forwarded: true, forwarded_v6: true, ..Self::of(&Config::default()) }
    }
}

impl HostPaths {
    fn of(config: &Config) -> Self {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Self {
            name: config.name.clone(),
            data_dir: None,
            state_dir: absolute(&config.state_dir),
            pod_logs: absolute(&config.pod_logs),
            device_plugins: absolute(&config.device_plugins),
            containerd: config.pods.then(|| absolute(&config.containerd.socket)),
            namespace: config.containerd.namespace.clone(),
            snapshotter: config.containerd.snapshotter.clone(),
            forwarded: forwards(FORWARDING[0]),
            forwarded_v6: forwards(FORWARDING[1]),
        }
    }

    /// Reads the record in this data directory, if there is one.
    pub(crate) fn find(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(data_dir.join(FILE)).ok()?).ok()
    }

    /// Builds the record for a node that is about to start. Keeps the forwarding state from an earlier record.
    pub(crate) fn before(config: &Config) -> Self {
        let now = Self::of(config);
        match Self::find(&config.data_dir) {
            Some(recorded) => Self { forwarded: recorded.forwarded, forwarded_v6: recorded.forwarded_v6, ..now },
            None => now,
        }
    }

    /// Returns whether the node has started containers since the last boot, and has not removed them.
    pub(crate) fn may_have_containers(&self) -> bool {
        fs::read_dir(self.state_dir.join(CONTAINERS).join(STREAMS)).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Writes the record, if it has changed.
    pub(crate) fn save(&self, data_dir: &Path) -> Result<()> {
        let record = Self { data_dir: Location::of(data_dir), ..self.clone() };
        if Self::find(data_dir).as_ref() == Some(&record) {
            return Ok(());
        }

        let path = data_dir.join(FILE);
        atomic::write(&path, &serde_json::to_vec_pretty(&record)?, 0o644).with_context(|| path.display().to_string())
    }
}

fn forwards(family: &str) -> bool {
    fs::read_to_string(family).is_ok_and(|text| text.trim() != "0")
}

/// Disables IP forwarding again, unless it was enabled before or other software's links may need it. Returns whether it
/// changed anything.
pub(crate) fn stop_forwarding(paths: &HostPaths) -> std::io::Result<bool> {
    let ours: Vec<&str> = FORWARDING
        .into_iter()
        .zip([paths.forwarded, paths.forwarded_v6])
        .filter(|(family, was_enabled)| !was_enabled && forwards(family))
        .map(|(family, _)| family)
        .collect();
    if ours.is_empty() || others_have_links() {
        return Ok(false);
    }

    for family in ours {
        fs::write(family, "0")?;
    }
    Ok(true)
}

/// Returns whether there is a virtual link other than loopback and the default route's, such as that of a container
/// engine, VM or tunnel.
fn others_have_links() -> bool {
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    // A default route has the destination 00000000.
    let is_expected =
        |name: &str| name == "lo" || routes.lines().any(|line| line.starts_with(&format!("{name}\t00000000\t")));

    let links = fs::read_dir("/sys/devices/virtual/net").into_iter().flatten().flatten();
    links.map(|link| link.file_name()).any(|name| !is_expected(&name.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarding_state_survives_restart_with_other_flags() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config { data_dir: dir.path().into(), name: "n1".into(), ..Config::default() };
        let first = HostPaths { forwarded: false, ..HostPaths::before(&config) };
        first.save(dir.path()).expect("written");

        let other = Config { state_dir: "/run/other".into(), pods: false, ..config };
        let again = HostPaths::before(&other);
        assert_eq!((again.forwarded, again.state_dir.as_path()), (false, Path::new("/run/other")));
        assert_eq!((again.containerd, again.name.as_str()), (None, "n1"));
    }

    #[test]
    fn reads_record_from_another_release() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(FILE), r#"{"name": "n1", "later": 1}"#).expect("written");

        let found = HostPaths::find(dir.path()).expect("found");
        assert_eq!((found.name.as_str(), found.namespace.as_str()), ("n1", "mesh"));
    }
}
