//! The device nodes and mounts of a Container Device Interface (CDI) spec, in the spec's format.
//!
//! See <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The type of a device node, serialized as in mknod(1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceKind {
    /// A disk.
    #[serde(rename = "b")]
    Block,
    /// Any other device.
    #[serde(rename = "c", alias = "u")]
    Character,
    /// A named pipe.
    #[serde(rename = "p")]
    Fifo,
}

/// A device node. It needs no node on the host if its type and numbers are given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CdiDevice {
    /// The path in the container.
    pub path: PathBuf,
    /// The path on the host, if it differs.
    pub host_path: Option<PathBuf>,
    /// Defaults to the type on the host.
    #[serde(rename = "type")]
    pub kind: Option<DeviceKind>,
    /// The major number, or 0 to use both numbers from the host.
    pub major: u64,
    /// The minor number.
    pub minor: u64,
    /// Defaults to the mode on the host.
    pub file_mode: Option<u32>,
    /// As [`crate::HostDevice::access`].
    pub permissions: String,
    /// Defaults to the container's user.
    pub uid: Option<u32>,
    /// Defaults to the container's primary group.
    pub gid: Option<u32>,
}

/// A mount that is passed to the OCI runtime without being relabelled or idmapped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CdiMount {
    /// The source, which is a path for a bind mount.
    pub host_path: PathBuf,
    /// The mount point.
    pub container_path: PathBuf,
    /// The filesystem type. Defaults to a bind mount.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// The options of mount(8).
    pub options: Option<Vec<String>>,
}
