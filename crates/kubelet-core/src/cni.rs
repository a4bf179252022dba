//! The node's settings for CNI plugins.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A node's CNI settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct CniSettings {
    /// Whether plugins are run. It is off by default, because Podman and nerdctl read the same directories.
    pub chaining: bool,
    /// The directory of configuration lists.
    pub conf_dir: PathBuf,
    /// The directory of plugins.
    pub bin_dir: PathBuf,
}

impl Default for CniSettings {
    fn default() -> Self {
        Self { chaining: false, conf_dir: "/etc/cni/net.d".into(), bin_dir: "/opt/cni/bin".into() }
    }
}
