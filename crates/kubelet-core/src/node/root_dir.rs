//! The kubelet root directory, where plugins register and drivers mount volumes.
//!
//! Driver manifests mount `/var/lib/kubelet` from the host and receive paths inside it. A node that shares its machine
//! keeps the directory elsewhere and mounts it at that path in the driver's containers, so the manifests work
//! unchanged.

use std::path::{Path, PathBuf};

/// The standard path that manifests expect.
const STANDARD_ROOT: &str = "/var/lib/kubelet";

/// The directory of CSI volumes inside a pod's directory, as upstream.
pub const CSI: &str = "volumes/kubernetes.io~csi";

/// The location of this node's kubelet root directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root(PathBuf);

impl Default for Root {
    fn default() -> Self {
        Self(STANDARD_ROOT.into())
    }
}

impl Root {
    /// Creates a root from an absolute path.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        Self(dir.to_owned())
    }

    /// Returns a path inside the root.
    #[must_use]
    pub fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Maps a path under the standard root to the actual path on this node.
    #[must_use]
    pub fn host_path(&self, path: &Path) -> PathBuf {
        rebase(path, Path::new(STANDARD_ROOT), &self.0)
    }

    /// Maps a path on this node to the path that containers see.
    #[must_use]
    pub fn container_path(&self, path: &Path) -> PathBuf {
        rebase(path, &self.0, Path::new(STANDARD_ROOT))
    }

    /// Returns the path at which a driver publishes a volume for a pod.
    #[must_use]
    pub fn target(&self, uid: &str, volume: &str, is_device: bool) -> PathBuf {
        if is_device {
            self.0.join("plugins/kubernetes.io/csi/volumeDevices/publish").join(volume).join(uid)
        } else {
            self.0.join("pods").join(uid).join(CSI).join(volume).join("mount")
        }
    }
}

/// Moves a path from under `from` to under `to`. Any other path is unchanged.
fn rebase(path: &Path, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        Ok(rest) if rest.as_os_str().is_empty() => to.to_owned(),
        Ok(rest) => to.join(rest),
        Err(_) => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_paths_between_standard_and_actual_root() {
        let root = Root::new(Path::new("/n1/kubelet"));
        let check = |in_container: &str, on_host: &str| {
            assert_eq!(root.host_path(Path::new(in_container)), Path::new(on_host));
            assert_eq!(root.container_path(Path::new(on_host)), Path::new(in_container));
        };
        check("/var/lib/kubelet", "/n1/kubelet");
        check("/var/lib/kubelet/plugins/a.sock", "/n1/kubelet/plugins/a.sock");
        check("/var/lib/kubelets", "/var/lib/kubelets");
        check("/var/lib", "/var/lib");
        assert_eq!(Root::default().host_path(Path::new("/var/lib/kubelet/pods")), Path::new("/var/lib/kubelet/pods"));
    }
}
