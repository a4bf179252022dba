//! Checks of the machine's resources: disk latency, disk space, memory and open files.

use super::diagnostics::Diagnostics;
use super::machine::Machine;
use super::{Check, Verdict, bytes, high, low, sync};

/// Thresholds for free space on the data directory's file system, in percent. The kubelet evicts pods below 10%.
const DISK_LIMITS: (u64, u64) = (10, 3);

/// Thresholds for available memory, in percent.
const MEMORY_LIMITS: (u64, u64) = (10, 3);

/// Thresholds for open files, in percent of the limit.
const FILES_LIMITS: (u64, u64) = (70, 95);

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Diagnostics>] = &[
    Check { name: "disk latency", evaluate: |facts| sync::evaluate(&facts.syncs) },
    Check { name: "disk space", evaluate: |facts| space(&facts.machine) },
    Check { name: "memory", evaluate: memory_and_own },
    Check { name: "open files", evaluate: |facts| files(&facts.machine) },
];

/// Checks free disk space. Also used as a preflight check.
pub(super) fn space(machine: &Machine) -> Option<Verdict> {
    let percent = (machine.disk_free * 100).checked_div(machine.disk_total)?;
    let figure = format!("{} free of {}", bytes(machine.disk_free), bytes(machine.disk_total));
    low(
        percent,
        DISK_LIMITS,
        figure,
        "free disk space, for example with `mesh image remove`; pods are evicted when space is low, and \
         writes stop when the disk is full",
    )
}

/// Checks available memory. Also used as a preflight check.
pub(super) fn memory(machine: &Machine) -> Option<Verdict> {
    let percent = (machine.memory_free * 100).checked_div(machine.memory_total)?;
    let figure = format!("{} available of {}", bytes(machine.memory_free), bytes(machine.memory_total));
    low(
        percent,
        MEMORY_LIMITS,
        figure,
        "stop or move workloads that use memory; the kernel kills processes when it runs out",
    )
}

fn memory_and_own(facts: &Diagnostics) -> Option<Verdict> {
    let verdict = memory(&facts.machine)?;
    let figure = format!("{}; mesh uses {}", verdict.figure, bytes(facts.machine.held));
    Some(Verdict { figure, ..verdict })
}

fn files(machine: &Machine) -> Option<Verdict> {
    let percent = (machine.files.saturating_mul(100)).checked_div(machine.files_limit)?;
    let figure = format!("{} of {}", machine.files, machine.files_limit);
    high(percent, FILES_LIMITS, figure, "raise LimitNOFILE in mesh.service, or run `ulimit -n` before starting mesh")
}
