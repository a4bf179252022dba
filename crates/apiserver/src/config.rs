//! What an operator may set of the API server: plain data, checked before anything binds.

use std::time::Duration;

use auth::pod_security::Settings as PodSecurity;

use crate::service_allocation::Pools;

/// Settings of one API server. [`Config::default`] serves a cluster; [`Config::check`] names what is wrong.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Open client connections; more wait in the kernel's backlog.
    pub max_connections: usize,
    /// Reading requests that may run at once; one more waits its turn, or gets 429. Watches are not counted.
    pub max_reads_in_flight: usize,
    /// Writing requests that may run at once; one more waits its turn, or gets 429.
    pub max_writes_in_flight: usize,
    /// How long a client may take to finish the TLS handshake, in seconds.
    #[serde(rename = "handshakeTimeout", with = "clock::duration::seconds")]
    pub handshake_timeout_seconds: u64,
    /// How long a client may take to send a request's head, in seconds.
    #[serde(rename = "headerTimeout", with = "clock::duration::seconds")]
    pub header_timeout_seconds: u64,
    /// How long a client may take to send a request's body, in seconds.
    #[serde(rename = "bodyTimeout", with = "clock::duration::seconds")]
    pub body_timeout_seconds: u64,
    /// How long a request other than a watch may take, in seconds: then 504.
    #[serde(rename = "requestTimeout", with = "clock::duration::seconds")]
    pub request_timeout_seconds: u64,
    /// A watch that names no time-out ends after this to twice this, in seconds.
    #[serde(rename = "watchTimeout", with = "clock::duration::seconds")]
    pub watch_timeout_seconds: u64,
    /// Time between bookmarks of a quiet watch, in seconds.
    #[serde(rename = "bookmarkInterval", with = "clock::duration::seconds")]
    pub bookmark_period_seconds: u64,
    /// How long requests may finish after the stop signal, in seconds.
    #[serde(rename = "drainTimeout", with = "clock::duration::seconds")]
    pub drain_timeout_seconds: u64,
    /// Bound of the cache of encodings, in bytes.
    pub encoding_cache_bytes: usize,
    /// `iss` of ServiceAccount tokens, a URL; also where their keys are discovered.
    pub service_account_issuer: String,
    /// Audiences this server accepts in tokens. Empty means the issuer.
    pub api_audiences: Vec<String>,
    /// Longest lifetime a TokenRequest is given, in seconds.
    #[serde(rename = "maxTokenExpiration", with = "clock::duration::seconds")]
    pub max_token_seconds: u64,
    /// Ranges that Services' addresses are taken from, in CIDR notation, the primary family first. A node sets the
    /// cluster's own.
    pub service_ranges: Vec<String>,
    /// Ports of every node that Services can be given, the first and the last with a dash between.
    pub service_node_ports: String,
    /// How long an event lives after its last write, in seconds; 0 is for ever. The leader's setting counts.
    #[serde(rename = "eventTtl", with = "clock::duration::seconds")]
    pub event_ttl_seconds: u64,
    /// How long a new pod tolerates an unreachable node by default, in seconds. Set it to the same value on all nodes.
    #[serde(rename = "unreachableToleration", with = "clock::duration::seconds")]
    pub unreachable_toleration_seconds: u32,
    /// The same for a pod that a ReplicaSet can replace on another node.
    #[serde(rename = "replaceableToleration", with = "clock::duration::seconds")]
    pub replaceable_toleration_seconds: u32,
    /// What pods may be where a namespace's labels do not say, and who may do everything. The same on all nodes.
    pub pod_security: PodSecurity,
    /// `host:port` clients are told to use (in `/api` and the discovery of keys), from outside and in pods. Empty means the
    /// address of the node.
    pub advertise_address: String,
    /// Where the keys of ServiceAccount tokens are read, an `https://` URL; for those who publish them elsewhere. Empty means here.
    pub service_account_jwks_uri: String,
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
        }
    }
}

/// A setting that cannot work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {value} is not usable: {remedy}")]
pub struct ConfigError {
    /// Name of the setting.
    pub field: &'static str,
    /// What was given.
    pub value: String,
    /// What to give instead.
    pub remedy: &'static str,
}

impl Config {
    /// Checks every setting.
    ///
    /// # Errors
    /// The first that cannot work.
    pub fn check(&self) -> Result<(), ConfigError> {
        let counts = [
            ("maxConnections", self.max_connections),
            ("maxReadsInFlight", self.max_reads_in_flight),
            ("maxWritesInFlight", self.max_writes_in_flight),
        ];
        if let Some((field, _)) = counts.into_iter().find(|(_, n)| *n == 0) {
            return Err(ConfigError { field, value: "0".into(), remedy: "give at least 1" });
        }
        let seconds = [
            ("handshakeTimeout", self.handshake_timeout_seconds),
            ("headerTimeout", self.header_timeout_seconds),
            ("bodyTimeout", self.body_timeout_seconds),
            ("requestTimeout", self.request_timeout_seconds),
            ("watchTimeout", self.watch_timeout_seconds),
            ("bookmarkInterval", self.bookmark_period_seconds),
        ];
        if let Some((field, value)) = seconds.into_iter().find(|(_, s)| !(1..=86_400).contains(s)) {
            return Err(ConfigError { field, value: format!("{value}s"), remedy: "give 1 to 86400 seconds" });
        }
        if let Err(error) = Pools::new(&self.service_ranges, &self.service_node_ports) {
            return Err(ConfigError { field: "serviceRanges", value: error.value, remedy: error.why });
        }
        if let Some((value, remedy)) = self.pod_security.wrong() {
            return Err(ConfigError { field: "podSecurity.exemptions", value, remedy });
        }
        if !self.service_account_issuer.starts_with("https://") {
            let value = self.service_account_issuer.clone();
            return Err(ConfigError { field: "serviceAccountIssuer", value, remedy: "give an https:// URL" });
        }
        let uri = &self.service_account_jwks_uri;
        if !uri.is_empty() && !uri.starts_with("https://") {
            let remedy = "give an https:// URL, or nothing";
            return Err(ConfigError { field: "serviceAccountJwksUri", value: uri.clone(), remedy });
        }
        Ok(())
    }

    /// Host and port that clients are told to use.
    #[must_use]
    pub fn advertised(&self) -> &str {
        /// Of a server that no node has given an address.
        const LOOPBACK: &str = "127.0.0.1:6443";
        if self.advertise_address.is_empty() { LOOPBACK } else { &self.advertise_address }
    }

    /// The host that clients are told to use, which the server's certificate must name.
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

    /// Audiences accepted in tokens; never empty.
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
    fn the_certificate_names_the_advertised_host() {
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
    fn names_the_setting_that_cannot_work() {
        check(|_| {}, None);
        check(|c| c.max_connections = 0, Some("maxConnections"));
        check(|c| c.watch_timeout_seconds = 0, Some("watchTimeout"));
        check(|c| c.pod_security.exemptions.usernames.push(String::new()), Some("podSecurity.exemptions"));
        check(|c| c.service_account_issuer = "http://x".into(), Some("serviceAccountIssuer"));
        check(|c| c.service_account_jwks_uri = "example.com/keys".into(), Some("serviceAccountJwksUri"));
    }
}
