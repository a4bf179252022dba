//! CPU and memory usage of a cgroup.

/// The usage of a cgroup and its descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CgroupUsage {
    /// CPU time, in nanoseconds.
    pub cpu_nanos: u64,
    /// Number of elapsed CFS enforcement periods, if a CPU limit is set.
    pub periods: u64,
    /// Number of periods in which the cgroup was throttled.
    pub throttled: u64,
    /// Total time throttled, in nanoseconds.
    pub throttled_nanos: u64,
    /// Memory usage, in bytes.
    pub memory: i64,
    /// The part of `memory` that the kernel cannot easily reclaim.
    pub working_set: i64,
    /// The part of `memory` that is not file-backed (RSS).
    pub resident: i64,
    /// The part of `memory` that the kernel cannot free without swap. It includes files in tmpfs, but no page cache.
    pub unreclaimable: i64,
    /// Number of processes and threads.
    pub pids: i64,
    /// Page faults as (total, major).
    pub page_faults: (u64, u64),
    /// Number of processes that the OOM killer has killed. On cgroup v1, descendants are not included.
    pub oom_kills: u64,
}
