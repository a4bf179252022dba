//! The paths under `/var/lib/kubelet/pods/<uid>` at which node agents expect a pod's volumes (ADR 120).

use std::path::PathBuf;

use api_views::Volume;

/// How a volume appears to node agents. Paths are relative to `/var/lib/kubelet/pods/<uid>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Export {
    /// A bind mount of the volume's directory.
    Directory(PathBuf),
    /// A symlink to the block device.
    Device(PathBuf),
    /// A volume of the built-in driver, laid out like that of any CSI driver.
    LocalCsi {
        /// The name of the PersistentVolume.
        name: String,
        /// Its `volumeHandle`.
        handle: String,
    },
}

impl Export {
    pub(super) fn directory(plugin: &str, name: &str) -> Self {
        Self::Directory(format!("volumes/kubernetes.io~{plugin}/{name}").into())
    }

    pub(super) fn device(plugin: &str, name: &str) -> Self {
        Self::Device(format!("volumeDevices/kubernetes.io~{plugin}/{name}").into())
    }

    /// Returns the export of a volume whose contents are in the pod's own directory.
    pub(super) fn inline(spec: &Volume) -> Option<Self> {
        let plugin = if spec.empty_dir_opt().is_some() {
            "empty-dir"
        } else if spec.config_map_opt().is_some() {
            "configmap"
        } else if spec.secret_opt().is_some() {
            "secret"
        } else if spec.downward_api_opt().is_some() {
            "downward-api"
        } else if spec.projected_opt().is_some() {
            "projected"
        } else {
            return None;
        };

        Some(Self::directory(plugin, spec.name()))
    }
}
