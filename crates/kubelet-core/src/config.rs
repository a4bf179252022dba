//! Cluster-wide kubelet configuration: the supported fields of upstream's `KubeletConfiguration`.
//!
//! As with `kubeadm`, it is stored under [`KEY`] in the ConfigMap [`NAME`] in `kube-system`. Unknown fields are
//! ignored.
//!
//! See <https://kubernetes.io/docs/reference/config-api/kubelet-config.v1beta1/>.

use std::time::Duration;

use api_json::Value;

use crate::eviction::thresholds::EvictionThresholds;
use crate::node::reserved::Reserved;
use crate::node::shutdown::GracePeriods;
use crate::node::{sysctls, user_namespaces};

mod error;
pub(crate) mod field;

pub use error::ConfigError;

/// Name of the ConfigMap, in `kube-system`.
pub const NAME: &str = "kubelet-config";

/// The ConfigMap key that holds the YAML configuration.
pub const KEY: &str = "kubelet";

/// Maximum size of the configuration, in bytes. A complete `KubeletConfiguration` is about a tenth of this.
pub const BYTES_MAX: usize = 64 << 10;

/// Kubelet settings for all nodes. Unset fields have their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// `seccompDefault`: containers without a seccomp profile get `RuntimeDefault`.
    pub seccomp_default: bool,
    /// `allowedUnsafeSysctls`: sysctl names, or prefixes that end in `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// `evictionHard`.
    pub eviction_thresholds: EvictionThresholds,
    /// `systemReserved`, `kubeReserved`.
    pub reserved: Reserved,
    /// Thresholds for image garbage collection.
    pub images: ImageGcPolicy,
    /// Limits for container log rotation.
    pub container_logs: LogLimits,
    /// `nodeLeaseDurationSeconds`: the duration of the node Lease. The default depends on the cluster size.
    pub lease: Option<Duration>,
    /// `logRetentionTime`, `logRetentionSize`: retention of the logs of removed containers. Mesh extension.
    pub logs: Retention,
    /// `metricsRetentionTime`, `metricsRetentionSize`: retention of node and pod metrics. Mesh extension.
    pub history: Retention,
    /// `eventRetentionTime`, `eventRetentionSize`: retention of Events that have expired from the cluster state. Mesh
    /// extension.
    pub events: Retention,
    /// `userNamespaces.idsPerPod`: number of IDs for each pod with a user namespace.
    pub ids_per_pod: u32,
    /// `crashLoopBackOff.maxContainerRestartPeriod`: the maximum restart backoff of a crashing container.
    pub max_restart_backoff: Duration,
    /// `shutdownGracePeriod` and related fields: grace periods for graceful node shutdown.
    pub shutdown: GracePeriods,
    /// `enableSystemLogHandler`: the kubelet API serves the files in `/var/log`.
    pub system_logs: bool,
    /// `enableSystemLogQuery`: the kubelet API also queries the systemd journal.
    pub system_log_query: bool,
    /// `podCongestionControl`: the TCP congestion control for pod traffic within the cluster. `None` uses the host's
    /// default. Mesh extension.
    pub congestion: Option<String>,
}

/// Retention limits for one kind of monitoring history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Maximum age.
    pub age: Duration,
    /// Maximum size on disk, in bytes.
    pub bytes: u64,
}

/// `leaseDurationSeconds` is a 32-bit field, and one day is already longer than any useful value.
const LEASE_SECONDS_MAX: u64 = 86_400;

const MIN_RESTART_BACKOFF: Duration = Duration::from_secs(1);

/// Upstream's default, which is also the maximum.
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(300);

/// BBR does not treat packet loss as congestion.
const CONGESTION: &str = "bbr";

/// The kernel's maximum length for the name of a congestion control algorithm.
const CONGESTION_NAME_MAX: usize = 15;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Logs compress to about a tenth of their size.
const LOGS: Retention = Retention { age: DAY.saturating_mul(3), bytes: 512 << 20 };

/// A hundred pods need less than half of this.
const HISTORY: Retention = Retention { age: DAY.saturating_mul(15), bytes: 512 << 20 };

/// Enough for at least half a million Events.
const EVENTS: Retention = Retention { age: DAY.saturating_mul(15), bytes: 128 << 20 };

/// The names of the settings for one kind of monitoring history, now and in 0.1.0.
struct RetentionKeys {
    age: &'static str,
    size: &'static str,
    former_age: &'static str,
    former_size: &'static str,
}

const LOG_RETENTION_KEYS: RetentionKeys = RetentionKeys {
    age: "logRetentionTime",
    size: "logRetentionSize",
    former_age: "keptLogsAge",
    former_size: "keptLogsSize",
};
const METRICS_RETENTION_KEYS: RetentionKeys = RetentionKeys {
    age: "metricsRetentionTime",
    size: "metricsRetentionSize",
    former_age: "historyAge",
    former_size: "historySize",
};
const EVENT_RETENTION_KEYS: RetentionKeys = RetentionKeys {
    age: "eventRetentionTime",
    size: "eventRetentionSize",
    former_age: "keptEventsAge",
    former_size: "keptEventsSize",
};

impl Retention {
    /// Reads the settings under their 0.1.0 names, then under their current names, which win. Reports any conflict.
    fn read(fields: &Value, keys: &RetentionKeys, default: Self, errors: &mut Vec<ConfigError>) -> Self {
        let former_age = field::duration(fields, keys.former_age, errors).unwrap_or(default.age);
        let former_bytes = field::size(fields, keys.former_size, errors).unwrap_or(default.bytes);

        let age = field::duration(fields, keys.age, errors).unwrap_or(former_age);
        let bytes = field::size(fields, keys.size, errors).unwrap_or(former_bytes);

        if age != former_age && !fields[keys.former_age].is_null() {
            errors.push(ConfigError::FormerNameConflict { current: keys.age, former: keys.former_age });
        }
        if bytes != former_bytes && !fields[keys.former_size].is_null() {
            errors.push(ConfigError::FormerNameConflict { current: keys.size, former: keys.former_size });
        }

        Self { age, bytes }
    }
}

/// `containerLogMaxSize`, `containerLogMaxFiles`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// File size in bytes at which a log is rotated.
    pub bytes_max: u64,
    /// Files kept per container, including the current one.
    pub files_max: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { bytes_max: 10 << 20, files_max: 5 }
    }
}

impl LogLimits {
    fn read(fields: &Value, errors: &mut Vec<ConfigError>) -> Self {
        let mut limits = Self::default();

        match field::size(fields, "containerLogMaxSize", errors) {
            Some(0) => errors.push(ConfigError::ZeroLogSize),
            Some(bytes) => limits.bytes_max = bytes,
            None => {}
        }

        let parse_count = |value: &Value| usize::try_from(value.as_u64()?).ok().filter(|count| *count > 1);
        if let Some(count) =
            field::read(fields, "containerLogMaxFiles", "an integer greater than 1", parse_count, errors)
        {
            limits.files_max = count;
        }

        limits
    }
}

/// `imageGCHighThresholdPercent`, `imageGCLowThresholdPercent`, `imageMinimumGCAge`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageGcPolicy {
    /// Disk usage in percent at which garbage collection starts. 100 disables it.
    pub high: u8,
    /// Disk usage in percent that garbage collection aims for.
    pub low: u8,
    /// Minimum age before an image can be removed.
    pub age: Duration,
    /// The same if a pod would otherwise be evicted. It is zero unless `imageMinimumGCAge` is set.
    pub age_under_pressure: Duration,
}

impl Default for ImageGcPolicy {
    fn default() -> Self {
        Self { high: 85, low: 80, age: Duration::from_secs(120), age_under_pressure: Duration::ZERO }
    }
}

impl ImageGcPolicy {
    fn read(fields: &Value, default: Self, errors: &mut Vec<ConfigError>) -> Self {
        let high = field::percentage(fields, "imageGCHighThresholdPercent", errors).unwrap_or(default.high);
        let low = field::percentage(fields, "imageGCLowThresholdPercent", errors).unwrap_or(default.low);
        if low >= high {
            errors.push(ConfigError::ImageGcThresholds);
            return default;
        }

        match field::duration(fields, "imageMinimumGCAge", errors) {
            Some(age) => Self { high, low, age, age_under_pressure: age },
            None => Self { high, low, ..default },
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            seccomp_default: false,
            allowed_unsafe_sysctls: Vec::new(),
            eviction_thresholds: EvictionThresholds::default(),
            reserved: Reserved::default(),
            images: ImageGcPolicy::default(),
            container_logs: LogLimits::default(),
            lease: None,
            logs: LOGS,
            history: HISTORY,
            events: EVENTS,
            ids_per_pod: user_namespaces::IDS,
            max_restart_backoff: MAX_RESTART_BACKOFF,
            shutdown: GracePeriods::default(),
            system_logs: true,
            system_log_query: false,
            congestion: Some(CONGESTION.to_owned()),
        }
    }
}

impl Config {
    /// Returns the defaults for a node whose disk mostly holds other data, such as a laptop's (ADR 164).
    #[must_use]
    pub fn for_shared_disk() -> Self {
        Self {
            eviction_thresholds: EvictionThresholds::for_shared_disk(),
            // Disk pressure still removes unused images.
            images: ImageGcPolicy { high: 100, ..ImageGcPolicy::default() },
            ..Self::default()
        }
    }

    /// Parses a configuration and returns it with a list of errors. Valid fields apply even if others are invalid.
    #[must_use]
    pub fn read(text: &str) -> (Self, Vec<ConfigError>) {
        Self::read_with_defaults(text, Self::default())
    }

    /// Like [`Config::read`], with defaults such as [`Config::for_shared_disk`].
    #[must_use]
    pub fn read_with_defaults(text: &str, default: Self) -> (Self, Vec<ConfigError>) {
        if text.len() > BYTES_MAX {
            return (default, vec![ConfigError::TooLarge]);
        }

        let fields: Value = match serde_saphyr::from_str(text) {
            Ok(fields) => fields,
            Err(error) => return (default, vec![ConfigError::Syntax(error.to_string())]),
        };

        let mut errors = Vec::new();
        let config = Self::from_fields(&fields, default, &mut errors);
        (config, errors)
    }

    /// Reads every setting from `fields`. An invalid one is added to `errors` and keeps its default.
    fn from_fields(fields: &Value, default: Self, errors: &mut Vec<ConfigError>) -> Self {
        Self {
            seccomp_default: field::boolean(fields, "seccompDefault", errors).unwrap_or(default.seccomp_default),
            system_logs: field::boolean(fields, "enableSystemLogHandler", errors).unwrap_or(default.system_logs),
            system_log_query: field::boolean(fields, "enableSystemLogQuery", errors)
                .unwrap_or(default.system_log_query),
            allowed_unsafe_sysctls: read_unsafe_sysctls(fields, errors),
            eviction_thresholds: read_eviction_thresholds(fields, errors).unwrap_or(default.eviction_thresholds),
            reserved: Reserved::read(fields, errors),
            images: ImageGcPolicy::read(fields, default.images, errors),
            ids_per_pod: read_ids_per_pod(fields, errors).unwrap_or(default.ids_per_pod),
            container_logs: LogLimits::read(fields, errors),
            lease: read_lease_duration(fields, errors),
            max_restart_backoff: read_max_restart_backoff(fields, errors).unwrap_or(default.max_restart_backoff),
            shutdown: GracePeriods::read(fields, errors),
            logs: Retention::read(fields, &LOG_RETENTION_KEYS, default.logs, errors),
            history: Retention::read(fields, &METRICS_RETENTION_KEYS, default.history, errors),
            events: Retention::read(fields, &EVENT_RETENTION_KEYS, default.events, errors),
            congestion: match read_congestion(fields, errors) {
                None => default.congestion,
                Some("") => None,
                Some(name) => Some(name.to_owned()),
            },
        }
    }
}

/// Returns the valid patterns of `allowedUnsafeSysctls`, and adds an error for each of the others.
fn read_unsafe_sysctls(fields: &Value, errors: &mut Vec<ConfigError>) -> Vec<String> {
    const FIELD: &str = "allowedUnsafeSysctls";
    let Some(entries) = field::read(fields, FIELD, "a list", Value::as_array, errors) else { return Vec::new() };

    let mut allowed = Vec::new();
    for entry in entries {
        let Some(pattern) = entry.as_str().map(sysctls::dotted) else {
            errors.push(ConfigError::invalid(FIELD, entry, "a string"));
            continue;
        };

        match sysctls::check(&pattern) {
            Ok(()) => allowed.push(pattern),
            Err(error) => errors.push(ConfigError::Sysctl(error)),
        }
    }

    allowed
}

fn read_eviction_thresholds(fields: &Value, errors: &mut Vec<ConfigError>) -> Option<EvictionThresholds> {
    match EvictionThresholds::read(field::get(fields, "evictionHard")?) {
        Ok(thresholds) => Some(thresholds),
        Err(error) => {
            errors.push(ConfigError::Eviction(error));
            None
        }
    }
}

/// Reads `userNamespaces.idsPerPod`. Returns `None` if it is unset or invalid.
fn read_ids_per_pod(fields: &Value, errors: &mut Vec<ConfigError>) -> Option<u32> {
    let value = field::get(&fields["userNamespaces"], "idsPerPod")?;

    match value.as_u64().map(u32::try_from) {
        Some(Ok(count)) if count > 0 && count.is_multiple_of(user_namespaces::IDS) => Some(count),
        _ => {
            errors.push(ConfigError::IdsPerPod(value.clone()));
            None
        }
    }
}

fn read_lease_duration(fields: &Value, errors: &mut Vec<ConfigError>) -> Option<Duration> {
    let value = field::get(fields, "nodeLeaseDurationSeconds")?;
    let Some(seconds @ 1..=LEASE_SECONDS_MAX) = value.as_u64() else {
        errors.push(ConfigError::LeaseDuration(value.clone()));
        return None;
    };

    Some(Duration::from_secs(seconds))
}

fn read_max_restart_backoff(fields: &Value, errors: &mut Vec<ConfigError>) -> Option<Duration> {
    let backoff = field::duration(&fields["crashLoopBackOff"], "maxContainerRestartPeriod", errors)?;
    if !(MIN_RESTART_BACKOFF..=MAX_RESTART_BACKOFF).contains(&backoff) {
        errors.push(ConfigError::RestartBackoff);
        return None;
    }

    Some(backoff)
}

/// Reads `podCongestionControl`. Returns `None` if it is unset or invalid. An empty name is valid.
fn read_congestion<'a>(fields: &'a Value, errors: &mut Vec<ConfigError>) -> Option<&'a str> {
    let value = field::get(fields, "podCongestionControl")?;
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';

    match value.as_str() {
        Some(name) if name.len() <= CONGESTION_NAME_MAX && name.bytes().all(is_name_byte) => Some(name),
        _ => {
            errors.push(ConfigError::CongestionControl(value.clone()));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_control_defaults_to_bbr() {
        let rows = [
            ("null", Some("bbr"), 0),
            ("cubic", Some("cubic"), 0),
            ("''", None, 0),
            ("a/b", Some("bbr"), 1),
            ("5", Some("bbr"), 1),
        ];
        for (given, expect, faults) in rows {
            let (config, errors) = Config::read(&format!("podCongestionControl: {given}"));
            assert_eq!((config.congestion.as_deref(), errors.len()), (expect, faults), "{given}");
        }
    }

    #[test]
    fn retention_settings_accept_old_and_current_names() {
        let cases = [
            ("keptLogsAge", "logRetentionTime", "1h", "2h"),
            ("keptLogsSize", "logRetentionSize", "1Gi", "2Gi"),
            ("historyAge", "metricsRetentionTime", "1h", "2h"),
            ("historySize", "metricsRetentionSize", "1Gi", "2Gi"),
            ("keptEventsAge", "eventRetentionTime", "1h", "2h"),
            ("keptEventsSize", "eventRetentionSize", "1Gi", "2Gi"),
        ];
        for (old, new, value, other) in cases {
            let expected = Config::read(&format!("{new}: {value}"));
            assert!(expected.0 != Config::default() && expected.1.is_empty(), "{new}");
            assert_eq!(Config::read(&format!("{old}: {value}")), expected);
            assert_eq!(Config::read(&format!("{old}: {value}\n{new}: {value}")), expected);
            let (config, errors) = Config::read(&format!("{old}: {other}\n{new}: {value}"));
            assert_eq!(config, expected.0);
            assert!(
                errors.len() == 1 && errors[0].to_string().contains(old) && errors[0].to_string().contains(new),
                "{errors:?}"
            );
        }
    }

    fn check(text: &str, seccomp_default: bool, sysctls: &[&str], errors: &[&str]) {
        let allowed_unsafe_sysctls = sysctls.iter().map(|one| (*one).to_owned()).collect();
        let (found, reported) = Config::read(text);
        assert_eq!(found, Config { seccomp_default, allowed_unsafe_sysctls, ..Config::default() }, "{text}");
        assert_eq!(reported.len(), errors.len(), "{reported:?}");
        assert!(
            reported.iter().zip(errors).all(|(reported, errors)| reported.to_string().contains(errors)),
            "{reported:?}"
        );
    }

    #[test]
    fn shared_disk_changes_only_defaults() {
        let read = |text| Config::read_with_defaults(text, Config::for_shared_disk()).0;

        for text in ["", "maxPods: 5", "{", "evictionHard: 5", "imageGCHighThresholdPercent: 1"] {
            assert_eq!(read(text), Config::for_shared_disk(), "{text}");
        }

        let explicit = "evictionHard: {nodefs.available: 20%}\nimageGCHighThresholdPercent: 90";
        assert_eq!(read(explicit), Config::read(explicit).0);
    }

    #[test]
    fn applies_valid_fields_and_reports_invalid_ones() {
        check("", false, &[], &[]);
        let whole = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nmaxPods: 5\n";
        check(whole, false, &[], &[]);
        let both = "seccompDefault: true\nallowedUnsafeSysctls: [kernel.msg*, net/core/somaxconn]\n";
        check(both, true, &["kernel.msg*", "net.core.somaxconn"], &[]);
        let half = "seccompDefault: yes please\nallowedUnsafeSysctls: [vm.swappiness, kernel.sem]\n";
        check(half, false, &["kernel.sem"], &["seccompDefault: \"yes please\"", "\"vm.swappiness\""]);
        check("allowedUnsafeSysctls: kernel.sem", false, &[], &["is not a list"]);
        check("evictionHard: {memory.available: 5 apples}", false, &[], &["evictionHard: memory.available"]);
        check("imageGCHighThresholdPercent: 70", false, &[], &["must be less than"]);
        check(
            "imageGCHighThresholdPercent: 170\nimageMinimumGCAge: soon",
            false,
            &[],
            &["not a percentage", "not a duration"],
        );
        let (found, _) =
            Config::read("imageGCHighThresholdPercent: 50\nimageGCLowThresholdPercent: 40\nimageMinimumGCAge: 1m30s");
        let age = Duration::from_secs(90);
        assert_eq!(found.images, ImageGcPolicy { high: 50, low: 40, age, age_under_pressure: age });
        check(
            "userNamespaces: {idsPerPod: 65537}",
            false,
            &[],
            &["userNamespaces.idsPerPod: 65537 is not a positive multiple"],
        );
        let (found, _) = Config::read("userNamespaces: {idsPerPod: 131072}");
        assert_eq!(found.ids_per_pod, 131_072);
        let (found, _) = Config::read("crashLoopBackOff: {maxContainerRestartPeriod: 20s}");
        assert_eq!(found.max_restart_backoff, Duration::from_secs(20));
        check("crashLoopBackOff: {maxContainerRestartPeriod: 10m}", false, &[], &["must be between 1s and 300s"]);
        let (found, _) = Config::read("keptLogsAge: 1h\nkeptLogsSize: 2Gi");
        assert_eq!(found.logs, Retention { age: Duration::from_secs(3600), bytes: 2 << 30 });
        let (found, _) =
            Config::read("containerLogMaxSize: 1Mi\ncontainerLogMaxFiles: 3\nnodeLeaseDurationSeconds: 60");
        assert_eq!(found.container_logs, LogLimits { bytes_max: 1 << 20, files_max: 3 });
        assert_eq!(found.lease, Some(Duration::from_secs(60)));
        check(
            "containerLogMaxSize: 0\ncontainerLogMaxFiles: 1\nnodeLeaseDurationSeconds: 0",
            false,
            &[],
            &[
                "containerLogMaxSize: 0",
                "containerLogMaxFiles: 1 is not an integer greater than 1",
                "nodeLeaseDurationSeconds: 0",
            ],
        );
        check("keptLogsAge: -1h\nkeptLogsSize: much", false, &[], &["keptLogsAge", "keptLogsSize: \"much\""]);
        check("a: [", false, &[], &["invalid YAML"]);
        check(&" ".repeat(BYTES_MAX + 1), false, &[], &["larger than"]);
    }
}
