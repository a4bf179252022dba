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
    let mut all = linux_resources(&input.spec.resources, input.cgroup_unified);
    if input.has_swap {
        forbid_swap(&mut all);
    }

    let privileged = input.spec.security.privileged;
    let mut rules = vec![json!({ "allow": privileged, "access": "rwm" })];
    rules.extend(input.devices.iter().filter(|_| !privileged).filter_map(Device::rule));
    all["devices"] = rules.into();

    if let Some(pages) = input.spec.resources.huge_pages.as_ref().filter(|_| input.has_huge_pages) {
        all["hugepageLimits"] = huge_pages::limits(pages);
    }

    if input.cgroup_unified {
        // An OOM kill takes down all processes of the container, and swap is disabled.
        let mut unified = json!({ "memory.oom.group": "1" });
        if input.has_swap {
            unified["memory.swap.max"] = "0".into();
        }
        all["unified"] = unified;
    }

    all
}

/// Converts resources to the OCI format. A missing CPU quota is set explicitly to unlimited, in case it was limited
/// before.
pub(crate) fn linux_resources(requested: &Resources, unified: bool) -> Value {
    let mut cpu = serde_json::Map::new();
    cpu.extend(requested.cpu_shares.map(|shares| ("shares".to_owned(), json!(shares))));
    cpu.insert("quota".to_owned(), json!(requested.cpu_quota.unwrap_or(-1)));

    // Cgroup v2 rejects a period without a quota.
    let period = requested.cpu_period.or((!unified).then_some(CPU_PERIOD));
    cpu.extend(period.map(|period| ("period".to_owned(), json!(period))));

    let mut all = json!({ "cpu": cpu });
    if let Some(bytes) = requested.memory_bytes_max {
        all["memory"] = json!({ "limit": bytes });
    }
    if let Some(pids) = requested.pids_max {
        all["pids"] = json!({ "limit": pids });
    }

    all
}

/// Sets the limit on memory plus swap to the memory limit. Cgroup v1 has no limit on swap alone.
pub(crate) fn forbid_swap(resources: &mut Value) {
    if let Some(memory) = resources.get_mut("memory") {
        memory["swap"] = memory["limit"].clone();
    }
}
