//! Preflight checks for a machine that is about to become a node (`mesh check --pre`).
//!
//! The machine is inspected once into a [`Host`]. The checks cover what real machines tend to lack, and suggest the
//! package or command that fixes it.

mod environment;
mod inspect;
mod kernel;
mod programs;
mod trial;

use actors::Config;
use actors::boot::ranges::{Ranges, RangesError};
use anyhow::Result;
use container_runtime::{HostPart, HostReport};

use health_checks::diagnostics::Machine;
use health_checks::firewall::Firewall;
use health_checks::packages::native;
use health_checks::{Check, CheckResult, Finding, evaluate_all};

/// The inspected properties of the machine.
#[derive(Debug)]
pub(super) struct Host {
    /// Whether the node will run pods. Without pods, fewer checks apply.
    runs_pods: bool,
    /// Whether this process runs as root.
    root: bool,
    /// The kernel's release.
    kernel: String,
    /// The result of trying what a pod needs, or why nothing was tried.
    trial: Result<HostReport>,
    /// Whether overlayfs is built in or available as a module.
    overlay: bool,
    /// Whether `CAP_SYS_RESOURCE` is held.
    sys_resource: bool,
    /// The maximum number of inotify instances per user.
    inotify: u64,
    /// Whether the policy of the FORWARD chain is to drop.
    forward_drops: bool,
    /// The ranges that a cluster would get if it were created here.
    ranges: Result<Ranges, RangesError>,
    /// The host firewall, if one is active.
    firewall: Option<Firewall>,
    /// The interface of the default route and its MTU.
    device: Option<(String, u32)>,
    /// The required binaries, each with the first line of its `--version` output.
    programs: Vec<(&'static str, Option<String>)>,
    /// The result of connecting to containerd's socket.
    containerd: Result<(), String>,
    /// The required ports, each with the error from binding it, if any.
    ports: Vec<(String, Option<String>)>,
    /// Whether the clock is synchronized, or `None` if that is unknown.
    clock_synced: Option<bool>,
    /// Seconds since this binary was built. Negative if the clock is behind.
    program_age: i64,
    /// The duration of each test sync in the future data directory, in microseconds.
    syncs: Result<Vec<u64>, String>,
    /// Disk, memory and file usage.
    machine: Machine,
}

impl Host {
    /// Returns the result of trying a part, or `None` if it was not tried.
    fn tried(&self, part: HostPart) -> Option<CheckResult> {
        health_checks::host::evaluate(self.trial.as_ref().ok()?, part)
    }
}

/// The preflight checks, in output order.
const GROUPS: &[&[Check<Host>]] = &[kernel::CHECKS, programs::CHECKS, environment::CHECKS];

/// Runs all preflight checks on this machine.
pub(crate) async fn run(config: &Config) -> Vec<Finding> {
    let mut findings = all(&Host::inspect(config, trial::run(config).await));
    for Finding { result, .. } in &mut findings {
        result.suggested_fix = native(std::mem::take(&mut result.suggested_fix));
    }
    findings
}

fn all(host: &Host) -> Vec<Finding> {
    GROUPS.iter().flat_map(|checks| evaluate_all(checks, host)).collect()
}

#[cfg(test)]
mod tests;
