//! The probes and lifecycle hooks of a container spec.

use api_json::Value;
use serde::Deserialize;

/// A probe. Missing fields have the API's defaults.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Probe {
    /// Run a command.
    pub exec: Option<ExecAction>,
    /// Send an HTTP GET request.
    pub http_get: Option<HttpGet>,
    /// Open a TCP connection.
    pub tcp_socket: Option<TcpSocket>,
    /// Call the gRPC health service.
    pub grpc: Option<GrpcAction>,
    /// Seconds between the container's start and the first probe.
    pub initial_delay_seconds: i64,
    /// The timeout in seconds, at least 1.
    pub timeout_seconds: i64,
    /// Seconds between probes, at least 1.
    pub period_seconds: i64,
    /// Consecutive successes needed for the probe to pass.
    pub success_threshold: i64,
    /// Consecutive failures needed for the probe to fail.
    pub failure_threshold: i64,
    /// The grace period when a failure stops the container. Defaults to the pod's.
    pub termination_grace_period_seconds: Option<i64>,
}

impl Default for Probe {
    fn default() -> Self {
        Self {
            exec: None,
            http_get: None,
            tcp_socket: None,
            grpc: None,
            initial_delay_seconds: 0,
            timeout_seconds: 1,
            period_seconds: 10,
            success_threshold: 1,
            failure_threshold: 3,
            termination_grace_period_seconds: None,
        }
    }
}

/// A command in the container.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExecAction {
    /// The executable and its arguments.
    pub command: Vec<String>,
}

/// An HTTP GET request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HttpGet {
    /// The path. Defaults to `/`.
    pub path: String,
    /// The port number or name.
    pub port: Value,
    /// The host. Defaults to the pod's IP address.
    pub host: String,
    /// `HTTP` or `HTTPS`. Empty means HTTP.
    pub scheme: String,
    /// Request headers.
    pub http_headers: Vec<Header>,
}

/// An HTTP header.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Header {
    /// Name.
    pub name: String,
    /// Value.
    pub value: String,
}

/// A TCP connection attempt.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TcpSocket {
    /// The port number or name.
    pub port: Value,
    /// The host. Defaults to the pod's IP address.
    pub host: String,
}

/// `grpc.health.v1.Health/Check`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GrpcAction {
    /// The port number.
    pub port: u16,
    /// The service name, if any.
    pub service: Option<String>,
}

/// A sleep hook.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SleepAction {
    /// The duration in seconds.
    pub seconds: i64,
}

/// `lifecycle`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Lifecycle {
    /// Runs after the container starts.
    pub post_start: Option<LifecycleHandler>,
    /// Runs before the stop signal is sent.
    pub pre_stop: Option<LifecycleHandler>,
    /// The signal to send instead of SIGTERM.
    pub stop_signal: Option<String>,
}

/// A lifecycle hook.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LifecycleHandler {
    /// Run a command.
    pub exec: Option<ExecAction>,
    /// Send an HTTP GET request.
    pub http_get: Option<HttpGet>,
    /// Sleep.
    pub sleep: Option<SleepAction>,
    /// Accepted for old objects. The hook always fails.
    pub tcp_socket: Option<TcpSocket>,
}
