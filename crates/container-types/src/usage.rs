//! CPU and memory usage of a cgroup.

/// What all that runs in a control group, and below it, has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupUsage {
    /// CPU time, in nanoseconds.
    pub cpu_nanos: u64,
    /// Times that it was given its share of the CPU, where that is bounded,
    pub periods: u64,
    /// in how many of them that was not enough,
    pub throttled: u64,
    /// and how long it waited therefore, in nanoseconds.
    pub throttled_nanos: u64,
    /// Bytes of memory that it has.
    pub memory: i64,
    /// Of these, what the kernel could not simply drop.
    pub working_set: i64,
    /// Of these, what is no file's.
    pub resident: i64,
    /// Times that memory was not there at once, and of these when a disk had to be asked.
    pub page_faults: (u64, u64),
}
