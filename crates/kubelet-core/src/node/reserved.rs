//! The resources that pods may not use: `systemReserved` and `kubeReserved`.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/reserve-compute-resources/>.

use api::quantity::Quantity;
use api_json::Value;

use super::{HostInfo, ResourceList};
use crate::config::{ConfigError, field};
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
    pub(crate) fn read(fields: &Value, errors: &mut Vec<ConfigError>) -> Self {
        let mut sum = Self::default();
        for setting in ["systemReserved", "kubeReserved"] {
            let Some(amounts) = field::read(fields, setting, "a map of resources", Value::as_object, errors) else {
                continue;
            };

            for (resource, value) in amounts {
                if let Err(error) = sum.add(setting, resource, value) {
                    errors.push(error);
                }
            }
        }

        sum
    }

    fn add(&mut self, setting: &str, resource: &str, value: &Value) -> Result<(), ConfigError> {
        let field = format!("{setting}.{resource}");
        let Some(amount) = Quantity::from_json(value).ok().filter(|amount| amount.nanos() >= 0) else {
            return Err(ConfigError::invalid(&field, value, "a non-negative quantity"));
        };

        match resource {
            "cpu" => self.cpu_milli = self.cpu_milli.saturating_add(amount.milli_value()),
            "memory" => self.memory_bytes = Some(self.memory_bytes.unwrap_or(0).saturating_add(amount.value())),
            "ephemeral-storage" => self.disk_bytes = self.disk_bytes.saturating_add(amount.value()),
            _ => return Err(ConfigError::NotReservable(field)),
        }

        Ok(())
    }

    /// Returns the amounts for a machine with `memory_bytes` of memory. By default, a tenth of the memory is reserved,
    /// but between 256 MiB and 1 GiB, and never more than a quarter.
    #[must_use]
    pub fn list(&self, memory_bytes: i64) -> ResourceList {
        let unrounded = (memory_bytes / 10).clamp(256 * MIB, 1024 * MIB).min(memory_bytes / 4);
        let default = unrounded / MIB * MIB;
        let memory = self.memory_bytes.unwrap_or(default);

        let mut list = ResourceList::new();
        if self.cpu_milli > 0 {
            list.insert("cpu".to_owned(), format!("{}m", self.cpu_milli).into());
        }
        if memory > 0 {
            list.insert("memory".to_owned(), memory.to_string().into());
        }
        if self.disk_bytes > 0 {
            list.insert("ephemeral-storage".to_owned(), self.disk_bytes.to_string().into());
        }

        list
    }
}

/// Returns the memory limit that the reservation implies for the cgroup of all pods, in bytes.
#[must_use]
pub fn pods_memory_limit(host: &HostInfo) -> i64 {
    let reserved = crate::resources::node_quantity(&host.reserved, "memory").map_or(0, |amount| amount.value());
    host.memory_bytes.saturating_sub(reserved)
}

/// Returns whether [`pods_memory_limit`] can replace the `current` limit without an OOM kill or an eviction.
/// `working_set` is that of all pods.
#[must_use]
pub fn can_limit_pods(host: &HostInfo, current: Option<i64>, working_set: i64) -> bool {
    let limit = pods_memory_limit(host);
    if current.is_some_and(|current| current <= limit) {
        return true;
    }

    // The working set includes page cache that the kernel can reclaim, which the host's usage does not.
    let used = working_set.min(host.memory_bytes - host.memory_bytes_free);
    let headroom = host.eviction_thresholds.threshold(Signal::Memory, host.memory_bytes);
    used.saturating_add(headroom) < limit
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
