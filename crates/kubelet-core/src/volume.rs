//! Describes the directories, files and tokens that a pod's volumes need, and what each container mounts.
//!
//! Volumes live in `<pods_dir>/<uid>/volumes/<name>`. The files of a [`Source::Files`] volume are written like
//! upstream's atomic writer: they go into a new directory `..<time>`, and then the symlink `..data` is switched to it.
//! Each top-level path is a symlink to `..data/<element>`.
//!
//! See <https://kubernetes.io/docs/concepts/storage/volumes/>.

use std::collections::BTreeSet;
use std::path::PathBuf;

mod claim;
mod content;
mod csi;
mod csi_driver;
mod empty_dir;
mod error;
mod etc_files;
mod export;
mod location;
mod mount;
mod nesting;
mod plan;
pub mod pod_certificate;
mod referenced_objects;
mod resolv_conf;
mod token;
pub mod trust_bundle;

pub use claim::IGNORE_FS_GROUP;
pub use csi::{CsiVolume, EXPANSION_FAILED, Expansion, Secrets};
pub use csi_driver::{CsiDriverSpec, UnsupportedMode};
pub use error::{ClaimError, MediumError, VolumeError};
pub use etc_files::{hostname, hosts};
pub use export::Export;
pub use location::{IMAGES, VOLUMES, path};
pub use mount::{CONTAINERS, HOSTS_FILE, SUB_PATHS};
pub(crate) use mount::{MountError, NewContainer, mounts, termination_log};
pub(crate) use plan::is_used_by;
pub use plan::plan;
pub use referenced_objects::{ReferencedNames, references};
pub use resolv_conf::ResolvConf;
pub(crate) use token::refresh_at;

/// The desired state of one volume.
#[derive(Clone, Debug, PartialEq)]
pub struct Volume {
    /// The volume's name in the pod spec.
    pub name: String,
    /// The path on the host.
    pub path: PathBuf,
    /// The volume's source.
    pub source: Source,
    /// `fsGroup`: the volume is owned by this group, group-writable and setgid. Ignored for [`Source::Host`].
    pub fs_group: Option<u32>,
    /// How node agents see the volume. `None` if they do not, or if `path` is already where they look.
    pub export: Option<Export>,
}

/// The source of a volume.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// An `emptyDir`, with mode 0777, or 1777 if it is memory-backed.
    Empty {
        /// The storage medium.
        medium: Medium,
    },
    /// A `hostPath`.
    Host {
        /// What must exist at the path, or is created there.
        check: HostCheck,
    },
    /// A directory on the node whose contents outlive the pod.
    Persistent {
        /// Create the directory with mode 0777 if it is missing.
        create: bool,
        /// The size in bytes to enforce, if the file system can.
        size_limit: Option<u64>,
        /// `OnRootMismatch`: apply `fsGroup` only if the top directory does not have it yet.
        on_root_mismatch: bool,
    },
    /// A volume that a CSI driver mounts.
    Csi(Box<CsiVolume>),
    /// An NFS export.
    Nfs {
        /// The source, as `server:/path`.
        from: String,
        /// Mount options.
        options: Vec<String>,
    },
    /// The read-only contents of an image.
    Image {
        /// The image reference.
        reference: String,
        /// `Always`, `Never` or `IfNotPresent`.
        policy: String,
        /// Names of the pull secrets.
        secrets: Vec<String>,
    },
    /// Files that are kept up to date. They are on a tmpfs if any is secret.
    Files {
        /// The files.
        files: Vec<File>,
        /// The storage medium.
        medium: Medium,
        /// Relative paths at which containers mount other volumes. They hide files of the same name.
        mount_points: BTreeSet<PathBuf>,
    },
}

/// `emptyDir.medium`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// The node's disk.
    Disk,
    /// Memory (tmpfs).
    Memory {
        /// `None` means half of the host's memory.
        size_bytes_max: Option<i64>,
    },
    /// Huge pages of the given size in bytes (hugetlbfs).
    HugePages(u64),
}

/// `hostPath.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostCheck {
    /// No check.
    Unset,
    /// A directory must exist.
    Directory,
    /// A directory must exist or is created with mode 0755.
    DirectoryOrCreate,
    /// A file must exist.
    File,
    /// A file must exist or is created with mode 0644. Its parent directory is not created.
    FileOrCreate,
    /// A Unix socket must exist.
    Socket,
    /// A character device must exist.
    CharDevice,
    /// A block device must exist.
    BlockDevice,
}

/// A file in a volume.
#[derive(Clone, Debug, PartialEq)]
pub struct File {
    /// The relative path, without `..`.
    pub path: String,
    /// The file mode.
    pub mode: u32,
    /// The owner's UID. `None` means root.
    pub owner: Option<u32>,
    /// The contents.
    pub content: Content,
}

/// The contents of a file. `Debug` omits the bytes, because they may be secret.
#[derive(Clone, PartialEq)]
pub enum Content {
    /// Literal bytes.
    Bytes(Vec<u8>),
    /// A service account token. An existing one is reused until it is due for renewal.
    Token(TokenRequest),
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "{} bytes", bytes.len()),
            Self::Token(request) => request.fmt(f),
        }
    }
}

/// A request for a service account token that is bound to the pod and node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRequest {
    /// A key that is unique in the pod: `<volume>/<path>`.
    pub key: String,
    /// The service account's name.
    pub service_account: String,
    /// The audience. `None` means the API server.
    pub audience: Option<String>,
    /// The requested lifetime in seconds.
    pub expiration_seconds: i64,
    /// Whether an existing token must be replaced.
    pub renew: bool,
}

#[cfg(test)]
mod tests;
