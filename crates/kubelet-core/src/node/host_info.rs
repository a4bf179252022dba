//! Information about the host from which the Node status is computed.

use jiff::Timestamp;

use super::ResourceList;
use crate::eviction_thresholds::EvictionThresholds;

/// The host's capacity, free resources and health.
#[derive(Clone, Debug, Default)]
pub struct HostInfo {
    /// CPU capacity in millicores.
    pub cpu_milli: i64,
    /// Total memory in bytes.
    pub memory_bytes: i64,
    /// Preallocated huge pages, as (page size in bytes, count).
    pub huge_pages: Vec<(i64, i64)>,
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
    /// That filesystem's inodes as (free, total), if it has inodes.
    pub inodes: Option<(u64, u64)>,
    /// The image filesystem, if it is separate.
    pub image_disk: Option<Disk>,
    /// The eviction thresholds.
    pub eviction_thresholds: EvictionThresholds,
    /// PIDs as (used, limit), if known.
    pub pids: Option<(u64, u64)>,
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
    /// Inodes as (free, total), if the filesystem has inodes.
    pub inodes: Option<(u64, u64)>,
}

/// A period in which the container runtime does not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuntimeOutage {
    /// The error from the runtime.
    pub why: String,
    /// When the first request failed.
    pub since: Timestamp,
}
