//! API server configuration. It is validated before any socket is bound.

use std::path::PathBuf;
use std::time::Duration;

use auth::pod_security::Settings as PodSecurity;

use crate::service_allocation::Pools;

/// API server settings. [`Config::default`] is a working configuration, and [`Config::check`] validates one.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Maximum number of open client connections. Further connections wait in the kernel's backlog.
    pub max_connections: usize,
    /// Maximum number of concurrent read requests, excluding watches. Further requests are queued or get 429.
    pub max_reads_in_flight: usize,
    /// Maximum number of concurrent write requests. Further requests are queued or get 429.
    pub max_writes_in_flight: usize,
    /// Timeout for the TLS handshake, in seconds.
    #[serde(rename = "handshakeTimeout", with = "clock::duration::seconds")]
    pub handshake_timeout_seconds: u64,
    /// Timeout for receiving the request headers, in seconds.
    #[serde(rename = "headerTimeout", with = "clock::duration::seconds")]
    pub header_timeout_seconds: u64,
    /// Timeout for receiving the request body, in seconds.
    #[serde(rename = "bodyTimeout", with = "clock::duration::seconds")]
    pub body_timeout_seconds: u64,
    /// Timeout for requests other than watches, in seconds. The client then gets 504.
    #[serde(rename = "requestTimeout", with = "clock::duration::seconds")]
    pub request_timeout_seconds: u64,
    /// A watch without its own timeout ends after one to two times this many seconds.
    #[serde(rename = "watchTimeout", with = "clock::duration::seconds")]
    pub watch_timeout_seconds: u64,
    /// Interval between bookmarks on an idle watch, in seconds.
    #[serde(rename = "bookmarkInterval", with = "clock::duration::seconds")]
    pub bookmark_period_seconds: u64,
    /// Time that running requests get to finish at shutdown, in seconds.
    #[serde(rename = "drainTimeout", with = "clock::duration::seconds")]
    pub drain_timeout_seconds: u64,
    /// Size limit of the encoding cache, in bytes.
    pub encoding_cache_bytes: usize,
    /// The `iss` claim of ServiceAccount tokens. This URL is also used for key discovery.
    pub service_account_issuer: String,
    /// Audiences this server accepts in tokens. Empty means the issuer.
    pub api_audiences: Vec<String>,
    /// Maximum lifetime of a token from a TokenRequest, in seconds.
    #[serde(rename = "maxTokenExpiration", with = "clock::duration::seconds")]
    pub max_token_seconds: u64,
    /// Service address ranges in CIDR notation, primary family first. The node sets this to the cluster's ranges.
    pub service_ranges: Vec<String>,
    /// The node port range, such as `30000-32767`.
    pub service_node_ports: String,
    /// How long an Event is retained after its last write, in seconds. 0 disables expiry. The leader's setting applies.
    #[serde(rename = "eventTtl", with = "clock::duration::seconds")]
    pub event_ttl_seconds: u64,
    /// How long a new pod tolerates an unreachable node by default, in seconds. Set it to the same value on all nodes.
    #[serde(rename = "unreachableToleration", with = "clock::duration::seconds")]
    pub unreachable_toleration_seconds: u32,
    /// The same for a pod that a ReplicaSet can replace on another node.
    #[serde(rename = "replaceableToleration", with = "clock::duration::seconds")]
    pub replaceable_toleration_seconds: u32,
    /// Pod security defaults for unlabeled namespaces, and exemptions. Set it to the same value on all nodes.
    pub pod_security: PodSecurity,
    /// The `host:port` advertised to clients inside and outside the cluster, in `/api` and in key discovery. Empty
    /// means the node's address.
    pub advertise_address: String,
    /// The `https://` URL of the ServiceAccount token keys, if they are published elsewhere. Empty means this server.
    pub service_account_jwks_uri: String,
    /// Where this node writes audit events, if the cluster has an audit policy.
    pub audit_log: AuditLog,
}

/// The location and rotation of the audit log. The defaults are those that the CIS Kubernetes Benchmark recommends.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct AuditLog {
    /// The directory of `audit.log`. If unset, the node uses `audit` in its data directory.
    pub directory: Option<PathBuf>,
    /// The size at which the file is rotated, in MiB.
    pub max_size_megabytes: u64,
    /// The number of rotated files to keep.
    pub max_backups: usize,
    /// How long rotated files are kept, in seconds.
    #[serde(rename = "maxAge", with = "clock::duration::seconds")]
    pub max_age_seconds: u64,
}

impl Default for AuditLog {
    fn default() -> Self {
        Self { directory: None, max_size_megabytes: 100, max_backups: 10, max_age_seconds: 30 * 24 * 3600 }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_connections: 8192,
            max_reads_in_flight: 400,
            max_writes_in_flight: 200,
            handshake_timeout_seconds: 10,
            header_timeout_seconds: 30,
            body_timeout_seconds: 30,
            request_timeout_seconds: 60,
            watch_timeout_seconds: 1800,
            bookmark_period_seconds: 60,
            drain_timeout_seconds: 10,
            encoding_cache_bytes: 64 << 20,
            service_account_issuer: "https://kubernetes.default.svc.cluster.local".into(),
            api_audiences: Vec::new(),
            max_token_seconds: 365 * 24 * 3600,
            service_ranges: vec!["10.43.0.0/16".into()],
            service_node_ports: "30000-32767".into(),
            event_ttl_seconds: 3600,
            unreachable_toleration_seconds: api::kinds::pod::tolerations::DEFAULT_SECONDS,
            replaceable_toleration_seconds: 10,
            pod_security: PodSecurity::default(),
            advertise_address: String::new(),
            service_account_jwks_uri: String::new(),
            audit_log: AuditLog::default(),
        }
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {value} is not usable: {remedy}")]
pub struct ConfigError {
    /// The name of the setting.
    pub field: &'static str,
    /// The configured value.
    pub value: String,
    /// How to fix it.
    pub remedy: &'static str,
}

impl Config {
    /// Validates all settings.
    ///
    /// # Errors
    /// Fails on the first invalid setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        let counts = [
            ("maxConnections", self.max_connections),
            ("maxReadsInFlight", self.max_reads_in_flight),
            ("maxWritesInFlight", self.max_writes_in_flight),
        ];
        if let Some((field, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
            return Err(ConfigError { field, value: "0".into(), remedy: "must be at least 1" });
        }

        let seconds = [
            ("handshakeTimeout", self.handshake_timeout_seconds),
            ("headerTimeout", self.header_timeout_seconds),
            ("bodyTimeout", self.body_timeout_seconds),
            ("requestTimeout", self.request_timeout_seconds),
            ("watchTimeout", self.watch_timeout_seconds),
            ("bookmarkInterval", self.bookmark_period_seconds),
        ];
        if let Some((field, value)) = seconds.into_iter().find(|(_, seconds)| !(1..=86_400).contains(seconds)) {
            return Err(ConfigError {
                field,
                value: format!("{value}s"),
                remedy: "must be between 1 and 86400 seconds",
            });
        }

        if !(1..=10_000).contains(&self.audit_log.max_size_megabytes) {
            let value = self.audit_log.max_size_megabytes.to_string();
            return Err(ConfigError {
                field: "auditLog.maxSizeMegabytes",
                value,
                remedy: "must be between 1 and 10000",
            });
        }

        if let Err(error) = Pools::new(&self.service_ranges, &self.service_node_ports) {
            return Err(ConfigError { field: "serviceRanges", value: error.value, remedy: error.why });
        }
        if let Some((value, remedy)) = self.pod_security.first_invalid() {
            return Err(ConfigError { field: "podSecurity.exemptions", value, remedy });
        }

        if !self.service_account_issuer.starts_with("https://") {
            let value = self.service_account_issuer.clone();
            return Err(ConfigError { field: "serviceAccountIssuer", value, remedy: "must be an https:// URL" });
        }
        let uri = &self.service_account_jwks_uri;
        if !uri.is_empty() && !uri.starts_with("https://") {
            let remedy = "must be an https:// URL or empty";
            return Err(ConfigError { field: "serviceAccountJwksUri", value: uri.clone(), remedy });
        }

        Ok(())
    }

    /// Returns the host and port advertised to clients.
    #[must_use]
    pub fn advertised(&self) -> &str {
        /// Used if no node has set an address.
        const LOOPBACK: &str = "127.0.0.1:6443";
        if self.advertise_address.is_empty() { LOOPBACK } else { &self.advertise_address }
    }

    /// Returns the advertised host, which the serving certificate must include.
    #[must_use]
    pub fn advertised_host(&self) -> &str {
        let address = self.advertised();
        let host = address.rsplit_once(':').filter(|(host, port)| {
            // An IPv6 address without brackets has no port.
            !port.is_empty()
                && port.bytes().all(|byte| byte.is_ascii_digit())
                && (!host.contains(':') || host.ends_with(']'))
        });
        host.map_or(address, |(host, _)| host).trim_matches(['[', ']'])
    }

    /// Returns the audiences accepted in tokens. Never empty.
    #[must_use]
    pub fn audiences(&self) -> Vec<String> {
        match self.api_audiences.is_empty() {
            true => vec![self.service_account_issuer.clone()],
            false => self.api_audiences.clone(),
        }
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(self.request_timeout_seconds)
    }

    pub(crate) fn body_timeout(&self) -> Duration {
        Duration::from_secs(self.body_timeout_seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(change: impl FnOnce(&mut Config), field: Option<&str>) {
        let mut config = Config::default();
        change(&mut config);
        assert_eq!(config.check().err().map(|e| e.field), field);
    }

    #[test]
    fn extracts_advertised_host() {
        let check = |address: &str, host: &str| {
            let config = Config { advertise_address: address.into(), ..Config::default() };
            assert_eq!(config.advertised_host(), host, "{address}");
        };
        check("", "127.0.0.1");
        check("api.example.com:443", "api.example.com");
        check("api.example.com", "api.example.com");
        check("[fd00::1]:6443", "fd00::1");
        check("fd00::1", "fd00::1");
    }

    #[test]
    fn reports_invalid_setting() {
        check(|_| {}, None);
        check(|c| c.max_connections = 0, Some("maxConnections"));
        check(|c| c.watch_timeout_seconds = 0, Some("watchTimeout"));
        check(|c| c.pod_security.exemptions.usernames.push(String::new()), Some("podSecurity.exemptions"));
        check(|c| c.service_account_issuer = "http://x".into(), Some("serviceAccountIssuer"));
        check(|c| c.service_account_jwks_uri = "example.com/keys".into(), Some("serviceAccountJwksUri"));
    }
}
