//! The metrics that every component exports about its process.

use apiserver::version::GIT_VERSION;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

/// Renders the process's metrics, and those that `register` adds, in the Prometheus text format.
pub(crate) fn render(register: impl FnOnce(&mut Registry)) -> String {
    let mut registry = Registry::default();
    if let Some((bytes, ticks)) = usage() {
        registry.register(
            "process_resident_memory_bytes",
            "Resident memory size in bytes",
            ConstGauge::new(bytes as f64),
        );
        let seconds = ConstCounter::new(ticks as f64 / 100.0);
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
pub(super) fn usage() -> Option<(u64, u64)> {
    let [status, stat] = ["status", "stat"].map(|file| std::fs::read_to_string(format!("/proc/self/{file}")));
    Some((resident(&status.ok()?)?, cpu_ticks(&stat.ok()?)?))
}

fn resident(status: &str) -> Option<u64> {
    let row = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(row.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// Returns the CPU time in ticks, which are hundredths of a second on Linux. The process name can contain any
/// character, so parsing starts after the last parenthesis.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let mut rest = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let mut ticks = || rest.next()?.parse::<u64>().ok();
    Some(ticks()? + ticks()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_process_usage() {
        assert_eq!(resident("Name:\tmesh\nVmRSS:\t    2048 kB\n"), Some(2 << 20));
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 5 0 0 0 120 30 0 0 20 0 9 0 8 1 2";
        assert_eq!(cpu_ticks(stat), Some(150));
        assert!(usage().is_some_and(|(bytes, _)| bytes > 0));
    }
}
