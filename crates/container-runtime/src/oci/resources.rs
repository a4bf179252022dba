//! The `linux.resources` section of an OCI spec.

use serde_json::{Value, json};

use super::Input;
use super::devices::Device;
use crate::Resources;
use crate::linux::cgroup::huge_pages;

/// The default CFS period, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// Returns a new container's cgroup settings.
pub(super) fn build(input: &Input<'_>) -> Value {
    let mut resources = linux_resources(&input.spec.resources, input.cgroup_unified);
    if input.has_swap {
        forbid_swap(&mut resources);
    }

    let privileged = input.spec.security.privileged;
    let mut rules = vec![json!({ "allow": privileged, "access": "rwm" })];
    if !privileged {
        rules.extend(input.devices.iter().filter_map(Device::rule));
    }
    resources["devices"] = rules.into();

    if input.has_huge_pages
        && let Some(pages) = &input.spec.resources.huge_pages
    {
        resources["hugepageLimits"] = huge_pages::limits(pages);
    }

    if input.cgroup_unified {
        // An OOM kill takes down all processes of the container, and swap is disabled.
        let mut unified = json!({ "memory.oom.group": "1" });
        if input.has_swap {
            unified["memory.swap.max"] = "0".into();
        }
        resources["unified"] = unified;
    }

    resources
}

/// Converts resources to the OCI format. A missing CPU quota is set explicitly to unlimited, in case it was limited
/// before.
pub(crate) fn linux_resources(requested: &Resources, unified: bool) -> Value {
    let mut cpu = json!({});
    if let Some(shares) = requested.cpu_shares {
        cpu["shares"] = shares.into();
    }
    cpu["quota"] = requested.cpu_quota.unwrap_or(-1).into();

    // Cgroup v2 rejects a period without a quota.
    let default_period = if unified { None } else { Some(CPU_PERIOD) };
    if let Some(period) = requested.cpu_period.or(default_period) {
        cpu["period"] = period.into();
    }

    let mut resources = json!({ "cpu": cpu });
    if let Some(bytes) = requested.memory_bytes_max {
        resources["memory"] = json!({ "limit": bytes });
    }
    if let Some(pids) = requested.pids_max {
        resources["pids"] = json!({ "limit": pids });
    }

    resources
}

/// Sets the limit on memory plus swap to the memory limit. Cgroup v1 has no limit on swap alone.
pub(crate) fn forbid_swap(resources: &mut Value) {
    if let Some(memory) = resources.get_mut("memory") {
        memory["swap"] = memory["limit"].clone();
    }
}
