//! Information about the host from which the Node status is computed.

use jiff::Timestamp;

use super::ResourceList;
use crate::eviction_thresholds::{EvictionThresholds, Signal};

/// The host's capacity, free resources and health.
#[derive(Clone, Debug, Default)]
pub struct HostInfo {
    /// CPU capacity in millicores.
    pub cpu_milli: i64,
    /// Total memory in bytes.
    pub memory_bytes: i64,
    /// Preallocated huge pages.
    pub huge_pages: Vec<HugePages>,
    /// Size of the filesystem that pods write to, in bytes.
    pub disk_bytes: i64,
    /// Maximum number of pods.
    pub pods_max: i64,
    /// Resources reserved for the system.
    pub reserved: ResourceList,
    /// Memory available to pods, in bytes.
    pub memory_bytes_free: i64,
    /// Free bytes on the filesystem that pods write to.
    pub disk_bytes_free: i64,
    /// That filesystem's inodes, if it has inodes.
    pub inodes: Option<Inodes>,
    /// The image filesystem, if it is separate.
    pub image_disk: Option<Disk>,
    /// The eviction thresholds.
    pub eviction_thresholds: EvictionThresholds,
    /// The signals that have recently called for an eviction.
    pub recent_pressure: Vec<Signal>,
    /// Process IDs, if known.
    pub pids: Option<Pids>,
    /// Set while the container runtime is unresponsive.
    pub runtime_outage: Option<RuntimeOutage>,
    /// The error, if pod networking is not working.
    pub network_error: Option<String>,
    /// The result of the host checks.
    pub health: HostHealth,
    /// Whether the node is shutting down.
    pub shutting_down: bool,
}

/// Whether the host can run a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum HostHealth {
    /// No check has had a result since the kubelet started.
    Unknown,
    /// Every operation that pods require has succeeded.
    #[default]
    Working,
    /// A required operation fails.
    Broken {
        /// Each failure with its fix.
        problems: Vec<String>,
        /// When the checks began to fail.
        since: Timestamp,
    },
}

/// The capacity and free space of a filesystem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Total bytes.
    pub bytes: i64,
    /// Free bytes.
    pub bytes_free: i64,
    /// `None` if the filesystem has no inodes.
    pub inodes: Option<Inodes>,
}

/// The inode counts of a filesystem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inodes {
    /// Inodes available for new files.
    pub free: u64,
    /// Free and used inodes together.
    pub total: u64,
}

impl Inodes {
    pub(crate) fn used(self) -> u64 {
        self.total.saturating_sub(self.free)
    }
}

/// The host's use of process IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pids {
    /// IDs in use.
    pub used: u64,
    /// The most that the kernel allows.
    pub limit: u64,
}

/// The pool of huge pages of one size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HugePages {
    /// The size of one page.
    pub page_bytes: i64,
    /// The number of pages.
    pub count: i64,
}

impl HugePages {
    pub(crate) fn total_bytes(&self) -> i64 {
        self.page_bytes.saturating_mul(self.count)
    }
}

/// A period in which the container runtime does not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuntimeOutage {
    /// The error from the runtime.
    pub why: String,
    /// When the first request failed.
    pub since: Timestamp,
}
