//! Cluster-wide kubelet configuration: the supported fields of upstream's `KubeletConfiguration`.
//!
//! As with `kubeadm`, it is stored under [`KEY`] in the ConfigMap [`NAME`] in `kube-system`. Unknown fields are
//! ignored.
//!
//! See <https://kubernetes.io/docs/reference/config-api/kubelet-config.v1beta1/>.

use std::time::Duration;

use api::quantity::Quantity;
use api_json::Value;
use jiff::SignedDuration;

use crate::eviction_thresholds::EvictionThresholds;
use crate::node::reserved::Reserved;
use crate::node::sysctls;
use crate::shutdown::GracePeriods;
use crate::user_namespaces;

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

/// The keys for a retention time and size: their 0.1.0 names, then their current names.
type RetentionKeys = ([&'static str; 2], [&'static str; 2]);

const LOG_RETENTION_KEYS: RetentionKeys = (["keptLogsAge", "keptLogsSize"], ["logRetentionTime", "logRetentionSize"]);
const METRICS_RETENTION_KEYS: RetentionKeys =
    (["historyAge", "historySize"], ["metricsRetentionTime", "metricsRetentionSize"]);
const EVENT_RETENTION_KEYS: RetentionKeys =
    (["keptEventsAge", "keptEventsSize"], ["eventRetentionTime", "eventRetentionSize"]);

impl Retention {
    fn read(mut self, fields: &Value, [age, size]: [&str; 2], errors: &mut Vec<String>) -> Self {
        read_duration(fields, age, &mut self.age, errors);
        read_size(fields, size, &mut self.bytes, errors);
        self
    }

    /// Reads the settings under their 0.1.0 names, then under their current names, which win. Reports any conflict.
    fn read_renamed(self, fields: &Value, (former, current): RetentionKeys, errors: &mut Vec<String>) -> Self {
        let before = self.read(fields, former, errors);
        let after = before.read(fields, current, errors);
        let changed = [before.age != after.age, before.bytes != after.bytes];
        for ((old, new), changed) in former.into_iter().zip(current).zip(changed) {
            if changed && !fields[old].is_null() {
                errors.push(format!("{new} and its former name {old} have different values: remove {old}"));
            }
        }
        after
    }
}

fn read_unsafe_sysctls(fields: &Value, errors: &mut Vec<String>) -> Vec<String> {
    let mut allowed = Vec::new();
    let patterns = match &fields["allowedUnsafeSysctls"] {
        Value::Null => &[],
        Value::Array(patterns) => patterns.as_slice(),
        other => {
            errors.push(format!("allowedUnsafeSysctls: {other} is not a list"));
            &[]
        }
    };
    for pattern in patterns {
        match pattern.as_str().map(sysctls::dotted).map(|name| sysctls::check(&name).map(|()| name)) {
            Some(Ok(pattern)) => allowed.push(pattern),
            Some(Err(why)) => errors.push(format!("allowedUnsafeSysctls: {why}")),
            None => errors.push(format!("allowedUnsafeSysctls: {pattern} is not a string")),
        }
    }
    allowed
}

fn read_congestion(fields: &Value, to: &mut Option<String>, errors: &mut Vec<String>) {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    match &fields["podCongestionControl"] {
        Value::Null => {}
        Value::String(name) if name.len() <= CONGESTION_NAME_MAX && name.bytes().all(fits) => {
            *to = Some(name.clone()).filter(|name| !name.is_empty());
        }
        given => {
            errors.push(format!(r#"podCongestionControl: {given} must be an algorithm name such as `cubic`, or """#))
        }
    }
}

fn read_size(fields: &Value, name: &str, to: &mut u64, errors: &mut Vec<String>) {
    match &fields[name] {
        Value::Null => {}
        given => match Quantity::from_json(given).ok().and_then(|size| u64::try_from(size.value()).ok()) {
            Some(bytes) => *to = bytes,
            None => errors.push(format!("{name}: {given} is not a size such as `512Mi`")),
        },
    }
}

pub(crate) fn read_duration(fields: &Value, name: &str, to: &mut Duration, errors: &mut Vec<String>) {
    match &fields[name] {
        Value::Null => {}
        given => match given.as_str().and_then(|text| text.parse::<SignedDuration>().ok()?.try_into().ok()) {
            Some(duration) => *to = duration,
            None => errors.push(format!("{name}: {given} is not a duration such as `2m0s`")),
        },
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
    fn read(fields: &Value, errors: &mut Vec<String>) -> Self {
        let mut limits = Self::default();
        read_size(fields, "containerLogMaxSize", &mut limits.bytes_max, errors);
        if limits.bytes_max == 0 {
            errors.push("containerLogMaxSize: 0 is invalid, the size must be positive".to_owned());
            limits.bytes_max = Self::default().bytes_max;
        }
        match &fields["containerLogMaxFiles"] {
            Value::Null => {}
            given => match given.as_u64().and_then(|given| usize::try_from(given).ok()).filter(|given| *given > 1) {
                Some(given) => limits.files_max = given,
                None => errors.push(format!("containerLogMaxFiles: {given} is not an integer greater than 1")),
            },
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
}

impl Default for ImageGcPolicy {
    fn default() -> Self {
        Self { high: 85, low: 80, age: Duration::from_secs(120) }
    }
}

impl ImageGcPolicy {
    fn read(fields: &Value, errors: &mut Vec<String>) -> Self {
        let mut marks = Self::default();
        let mut percent = |name: &str, mark: &mut u8| match &fields[name] {
            Value::Null => {}
            given => match given.as_u64().and_then(|given| u8::try_from(given).ok()).filter(|given| *given <= 100) {
                Some(given) => *mark = given,
                None => errors.push(format!("{name}: {given} is not a percentage")),
            },
        };
        percent("imageGCHighThresholdPercent", &mut marks.high);
        percent("imageGCLowThresholdPercent", &mut marks.low);
        if marks.low >= marks.high {
            errors.push("imageGCLowThresholdPercent: must be less than imageGCHighThresholdPercent".to_owned());
            return Self::default();
        }
        read_duration(fields, "imageMinimumGCAge", &mut marks.age, errors);
        marks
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
    /// Parses a configuration and returns it with a list of errors. Valid fields apply even if others are invalid.
    #[must_use]
    pub fn read(text: &str) -> (Self, Vec<String>) {
        let mut config = Self::default();
        if text.len() > BYTES_MAX {
            return (config, vec![format!("the configuration is larger than {BYTES_MAX} bytes")]);
        }
        let fields: Value = match serde_saphyr::from_str(text) {
            Ok(fields) => fields,
            Err(error) => return (config, vec![format!("invalid YAML: {error}")]),
        };
        let mut errors = Vec::new();
        let mut switch = |name: &str, set: &mut bool| match &fields[name] {
            Value::Null => {}
            Value::Bool(is_on) => *set = *is_on,
            other => errors.push(format!("{name}: {other} is not a boolean")),
        };
        switch("seccompDefault", &mut config.seccomp_default);
        switch("enableSystemLogHandler", &mut config.system_logs);
        switch("enableSystemLogQuery", &mut config.system_log_query);
        config.allowed_unsafe_sysctls = read_unsafe_sysctls(&fields, &mut errors);
        match &fields["evictionHard"] {
            Value::Null => {}
            all => match EvictionThresholds::read(all) {
                Ok(thresholds) => config.eviction_thresholds = thresholds,
                Err(why) => errors.push(format!("evictionHard: {why}")),
            },
        }
        config.reserved = Reserved::read(&fields, &mut errors);
        config.images = ImageGcPolicy::read(&fields, &mut errors);
        match &fields["userNamespaces"]["idsPerPod"] {
            Value::Null => {}
            given => match given.as_u64().and_then(|given| u32::try_from(given).ok()) {
                Some(given) if given > 0 && given % user_namespaces::IDS == 0 => config.ids_per_pod = given,
                _ => errors.push(format!(
                    "userNamespaces.idsPerPod: {given} is not a positive multiple of {}",
                    user_namespaces::IDS
                )),
            },
        }
        config.container_logs = LogLimits::read(&fields, &mut errors);
        match &fields["nodeLeaseDurationSeconds"] {
            Value::Null => {}
            given => match given.as_u64().filter(|given| (1..=LEASE_SECONDS_MAX).contains(given)) {
                Some(given) => config.lease = Some(Duration::from_secs(given)),
                None => {
                    errors.push(format!("nodeLeaseDurationSeconds: {given} is not between 1 and {LEASE_SECONDS_MAX}"))
                }
            },
        }
        let mut wait = MAX_RESTART_BACKOFF;
        read_duration(&fields["crashLoopBackOff"], "maxContainerRestartPeriod", &mut wait, &mut errors);
        if (Duration::from_secs(1)..=MAX_RESTART_BACKOFF).contains(&wait) {
            config.max_restart_backoff = wait;
        } else {
            errors.push(format!(
                "crashLoopBackOff.maxContainerRestartPeriod: must be between 1s and {MAX_RESTART_BACKOFF:?}"
            ));
        }
        config.shutdown = GracePeriods::read(&fields, &mut errors);
        config.logs = LOGS.read_renamed(&fields, LOG_RETENTION_KEYS, &mut errors);
        config.history = HISTORY.read_renamed(&fields, METRICS_RETENTION_KEYS, &mut errors);
        config.events = EVENTS.read_renamed(&fields, EVENT_RETENTION_KEYS, &mut errors);
        read_congestion(&fields, &mut config.congestion, &mut errors);
        (config, errors)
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
            assert!(errors.len() == 1 && errors[0].contains(old) && errors[0].contains(new), "{errors:?}");
        }
    }

    fn check(text: &str, seccomp_default: bool, sysctls: &[&str], errors: &[&str]) {
        let allowed_unsafe_sysctls = sysctls.iter().map(|one| (*one).to_owned()).collect();
        let (found, reported) = Config::read(text);
        assert_eq!(found, Config { seccomp_default, allowed_unsafe_sysctls, ..Config::default() }, "{text}");
        assert_eq!(reported.len(), errors.len(), "{reported:?}");
        assert!(reported.iter().zip(errors).all(|(reported, errors)| reported.contains(errors)), "{reported:?}");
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
        assert_eq!(found.images, ImageGcPolicy { high: 50, low: 40, age: Duration::from_secs(90) });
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
