//! The metrics that every component exports about its process.

use apiserver::version::GIT_VERSION;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

const TICKS_PER_SECOND: f64 = 100.0;

/// The fields of `/proc/self/stat` between the process name and the user time, which the system time follows.
const FIELDS_BEFORE_CPU_TIME: usize = 11;

/// The resources that this process uses.
#[derive(Debug, Default)]
pub(crate) struct ProcessUsage {
    pub(super) resident_bytes: u64,
    pub(super) cpu_seconds: f64,
}

/// Renders the process's metrics, and those that `register` adds, in the Prometheus text format.
pub fn render(register: impl FnOnce(&mut Registry)) -> String {
    let mut registry = Registry::default();
    if let Some(usage) = usage() {
        let bytes = ConstGauge::new(usage.resident_bytes as f64);
        registry.register("process_resident_memory_bytes", "Resident memory size in bytes", bytes);

        let seconds = ConstCounter::new(usage.cpu_seconds);
        registry.register("process_cpu_seconds", "Total user and system CPU time in seconds", seconds);
    }

    let build = registry.sub_registry_with_label(("git_version".into(), GIT_VERSION.into()));
    build.register("kubernetes_build_info", "The running version", ConstGauge::new(1_i64));
    register(&mut registry);

    let mut text = String::new();
    encode(&mut text, &registry).expect("writing into memory does not fail");
    text
}

/// Returns this process's resident memory and CPU time. See proc(5).
pub(crate) fn usage() -> Option<ProcessUsage> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;

    Some(ProcessUsage { resident_bytes: resident(&status)?, cpu_seconds: cpu_ticks(&stat)? as f64 / TICKS_PER_SECOND })
}

fn resident(status: &str) -> Option<u64> {
    let row = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = row.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes << 10)
}

/// Returns the CPU time in ticks, which are hundredths of a second on Linux. The process name can contain any
/// character, so parsing starts after the last parenthesis.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(") ")?;
    let mut fields = after_name.split(' ').skip(FIELDS_BEFORE_CPU_TIME);

    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_process_usage() {
        assert_eq!(resident("Name:\tmesh\nVmRSS:\t    2048 kB\n"), Some(2 << 20));
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 5 0 0 0 120 30 0 0 20 0 9 0 8 1 2";
        assert_eq!(cpu_ticks(stat), Some(150));
        assert!(usage().is_some_and(|usage| usage.resident_bytes > 0));
    }
}
