//! Checks of the machine's resources: disk latency, disk space, memory and open files.

use super::diagnostics::{Diagnostics, Machine};
use super::{Check, CheckResult, Limits, bytes, high, low, sync};

/// Thresholds for free space on the data directory's file system, in percent. The kubelet evicts pods below 10%.
const DISK_LIMITS: Limits = Limits { warning: 10, failure: 3 };

/// Thresholds for available memory, in percent.
const MEMORY_LIMITS: Limits = Limits { warning: 10, failure: 3 };

/// Thresholds for open files, in percent of the limit.
const FILES_LIMITS: Limits = Limits { warning: 70, failure: 95 };

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Diagnostics>] = &[
    Check { name: "disk latency", evaluate: |diagnostics| sync::evaluate(&diagnostics.syncs) },
    Check { name: "disk space", evaluate: |diagnostics| space(&diagnostics.machine) },
    Check { name: "routes", evaluate: super::routes::evaluate },
    Check { name: "backups", evaluate: super::backups::evaluate },
    Check { name: "memory", evaluate: memory_and_own },
    Check { name: "open files", evaluate: |diagnostics| files(&diagnostics.machine) },
];

/// Checks free disk space. Also used as a preflight check.
pub fn space(machine: &Machine) -> Option<CheckResult> {
    let percent = (machine.disk_free * 100).checked_div(machine.disk_total)?;
    let message = format!("{} free of {}", bytes(machine.disk_free), bytes(machine.disk_total));
    low(
        percent,
        DISK_LIMITS,
        message,
        "free disk space, for example with `mesh image remove`; pods are evicted when space is low, and \
         writes stop when the disk is full",
    )
}

/// Checks available memory. Also used as a preflight check.
pub fn memory(machine: &Machine) -> Option<CheckResult> {
    let percent = (machine.memory_free * 100).checked_div(machine.memory_total)?;
    let message = format!("{} available of {}", bytes(machine.memory_free), bytes(machine.memory_total));
    low(
        percent,
        MEMORY_LIMITS,
        message,
        "stop or move workloads that use memory; the kernel kills processes when it runs out",
    )
}

fn memory_and_own(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let result = memory(&diagnostics.machine)?;
    let message = format!("{}; mesh uses {}", result.message, bytes(diagnostics.machine.held));
    Some(CheckResult { message, ..result })
}

fn files(machine: &Machine) -> Option<CheckResult> {
    let percent = (machine.files.saturating_mul(100)).checked_div(machine.files_limit)?;
    let message = format!("{} of {}", machine.files, machine.files_limit);
    high(percent, FILES_LIMITS, message, "raise LimitNOFILE in mesh.service, or run `ulimit -n` before starting mesh")
}
