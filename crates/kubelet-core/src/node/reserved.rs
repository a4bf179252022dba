//! The resources that pods may not use: `systemReserved` and `kubeReserved`.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/reserve-compute-resources/>.

use api::quantity::Quantity;
use api_json::Value;

use super::{HostInfo, ResourceList};
use crate::eviction_thresholds::Signal;

const MIB: i64 = 1 << 20;

/// The sum of both settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// CPU in millicores.
    pub cpu_milli: i64,
    /// Memory in bytes, or `None` for the default.
    memory_bytes: Option<i64>,
    /// Ephemeral storage in bytes.
    disk_bytes: i64,
}

impl Reserved {
    /// Reads both settings from the kubelet configuration.
    pub(crate) fn read(fields: &Value, errors: &mut Vec<String>) -> Self {
        let mut sum = Self::default();
        for setting in ["systemReserved", "kubeReserved"] {
            let given = &fields[setting];
            if !given.is_null() && !given.is_object() {
                errors.push(format!("{setting}: {given} is not a map of resources"));
            }
            for (resource, given) in given.as_object().into_iter().flatten() {
                let Some(amount) = Quantity::from_json(given).ok().filter(|amount| amount.nanos() >= 0) else {
                    errors.push(format!("{setting}.{resource}: {given} is not a non-negative quantity"));
                    continue;
                };
                let (total, amount) = match resource.as_str() {
                    "cpu" => (&mut sum.cpu_milli, amount.milli_value()),
                    "memory" => (sum.memory_bytes.get_or_insert(0), amount.value()),
                    "ephemeral-storage" => (&mut sum.disk_bytes, amount.value()),
                    _ => {
                        errors.push(format!(
                            "{setting}.{resource}: only cpu, memory and ephemeral-storage can be reserved"
                        ));
                        continue;
                    }
                };
                *total = total.saturating_add(amount);
            }
        }
        sum
    }

    /// Returns the amounts for a machine with `memory_bytes` of memory. By default, a tenth of the memory is reserved,
    /// but between 256 MiB and 1 GiB, and never more than a quarter.
    #[must_use]
    pub fn list(&self, memory_bytes: i64) -> ResourceList {
        let default = (memory_bytes / 10).clamp(256 * MIB, 1024 * MIB).min(memory_bytes / 4) / MIB * MIB;
        let memory = self.memory_bytes.unwrap_or(default);
        let amounts =
            [("cpu", self.cpu_milli, "m"), ("memory", memory, ""), ("ephemeral-storage", self.disk_bytes, "")];
        let given = amounts.into_iter().filter(|(_, amount, _)| *amount > 0);
        given.map(|(name, amount, unit)| (name.to_owned(), format!("{amount}{unit}").into())).collect()
    }
}

/// Returns the memory limit that the reservation implies for the cgroup of all pods, in bytes.
#[must_use]
pub fn pods_memory_limit(host: &HostInfo) -> i64 {
    let reserved = crate::resources::quantity(&host.reserved, "memory").map_or(0, |amount| amount.value());
    host.memory_bytes.saturating_sub(reserved)
}

/// Returns whether [`pods_memory_limit`] can replace the `current` limit without an OOM kill or an eviction.
/// `working_set` is that of all pods.
#[must_use]
pub fn can_limit_pods(host: &HostInfo, current: Option<i64>, working_set: i64) -> bool {
    let limit = pods_memory_limit(host);
    // The working set includes page cache that the kernel can reclaim, which the host's usage does not.
    let used = working_set.min(host.memory_bytes - host.memory_bytes_free);
    let headroom = host.eviction_thresholds.threshold(Signal::Memory, host.memory_bytes);
    current.is_some_and(|current| current <= limit) || used.saturating_add(headroom) < limit
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn read(fields: &Value, memory_bytes: i64) -> (Value, usize) {
        let mut errors = Vec::new();
        (json!(Reserved::read(fields, &mut errors).list(memory_bytes)), errors.len())
    }

    #[test]
    fn default_depends_on_machine_size() {
        for (machine, expect) in [(512, 128), (2048, 256), (4096, 409), (65_536, 1024)] {
            assert_eq!(read(&json!({}), machine * MIB), (json!({ "memory": (expect * MIB).to_string() }), 0));
        }
    }

    #[test]
    fn settings_add_up_and_replace_the_default() {
        let both = json!({ "systemReserved": { "cpu": "100m", "memory": "1Ki" }, "kubeReserved": { "cpu": 1 } });
        assert_eq!(read(&both, 4096 * MIB), (json!({ "cpu": "1100m", "memory": "1024" }), 0));
        assert_eq!(read(&json!({ "systemReserved": { "memory": "0" } }), 4096 * MIB), (json!({}), 0));
        let invalid = json!({ "systemReserved": { "cpu": "-1", "pid": "5", "memory": "much" }, "kubeReserved": 1 });
        assert_eq!(read(&invalid, 0), (json!({}), 4));
    }

    #[test]
    fn limit_is_never_lowered_below_current_use() {
        let memory_bytes = 2048 * MIB;
        let reserved = Reserved::default().list(memory_bytes);
        let host = |free: i64| HostInfo {
            memory_bytes,
            memory_bytes_free: free * MIB,
            reserved: reserved.clone(),
            ..HostInfo::default()
        };
        assert_eq!(pods_memory_limit(&host(0)), 1792 * MIB);
        assert!(can_limit_pods(&host(200), None, 1000 * MIB));
        assert!(!can_limit_pods(&host(200), None, 1750 * MIB));
        assert!(can_limit_pods(&host(1500), None, 1750 * MIB), "page cache is reclaimed");
        assert!(can_limit_pods(&host(200), Some(1792 * MIB), 1750 * MIB));
    }
}
