//! Runs probes and lifecycle hooks, either as a command in the container or as a request from the host's network
//! namespace. Error messages match upstream's kubelet and Go's HTTP client.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#types-of-probe>.

use std::time::Duration;

use container_runtime::{ContainerId, ContainerRuntime, ExecSpec};
use kubelet_core::probe::{Check, ProbeResult};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::network::error_chain;

mod grpc;
mod http;

/// Maximum retained output in bytes, as upstream.
const OUTPUT_MAX: u64 = 10 << 10;

/// Runs the probes and hooks of one container.
pub struct Prober<'a> {
    /// The runtime of the container.
    pub runtime: &'a dyn ContainerRuntime,
    /// The container ID.
    pub container: ContainerId,
}

impl std::fmt::Debug for Prober<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prober").field("container", &self.container).finish_non_exhaustive()
    }
}

impl Prober<'_> {
    /// Runs a probe.
    pub async fn probe(&self, check: &Check, limit: Duration) -> ProbeResult {
        match check {
            Check::Exec { command } => match timeout(limit, self.exec(command)).await {
                Ok(Ok((0, _))) => ProbeResult::Success,
                Ok(Ok((_, output))) => ProbeResult::Failure(output),
                Ok(Err(error)) => ProbeResult::Error(error),
                Err(_) => {
                    let command = command.join(" ");
                    ProbeResult::Failure(format!(
                        "command timed out: {command:?} timed out after {}",
                        format_duration(limit)
                    ))
                }
            },
            Check::Http { .. } => http::probe(check, limit).await,
            Check::Tcp { host, port } => tcp(host, *port, limit).await,
            Check::Grpc { host, port, service } => grpc::probe(host, *port, service, limit).await,
            Check::Impossible { message } => ProbeResult::Error(message.clone()),
        }
    }

    /// Runs a hook to completion.
    ///
    /// # Errors
    /// Returns the message to show to users.
    pub async fn hook(&self, check: &Check) -> Result<(), String> {
        match check {
            Check::Exec { command } => match self.exec(command).await? {
                (0, _) => Ok(()),
                (code, output) => Err(format!("command '{}' exited with {code}: {output}", command.join(" "))),
            },
            Check::Http { .. } => http::hook(check).await,
            Check::Impossible { message } => Err(message.clone()),
            Check::Tcp { .. } | Check::Grpc { .. } => Err("invalid handler: no such hook".to_owned()),
        }
    }

    /// Runs a command and returns its exit code and output. Dropping the future kills the command.
    ///
    /// # Errors
    /// Returns the runtime's message if the command could not be run.
    pub async fn exec(&self, command: &[String]) -> Result<(i32, String), String> {
        let spec = ExecSpec { command: command.to_vec(), ..ExecSpec::default() };
        let exec = self.runtime.exec(&self.container, &spec).await.map_err(|error| error_chain(&error))?;
        let output = async {
            let stderr = async {
                match exec.stderr {
                    Some(stderr) => read(stderr).await,
                    None => Vec::new(),
                }
            };
            tokio::join!(read(exec.stdout), stderr)
        };
        let (exit, (mut out, err)) = tokio::join!(exec.exit, output);
        out.extend(err);
        out.truncate(OUTPUT_MAX as usize);
        Ok((exit.map_err(|error| error_chain(&error))?, String::from_utf8_lossy(&out).into_owned()))
    }
}

/// Drains a stream and returns its first `OUTPUT_MAX` bytes.
async fn read(stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut output = Vec::new();
    let mut start = stream.take(OUTPUT_MAX);
    // Keep whatever was read before an error.
    let _ = start.read_to_end(&mut output).await;
    let _ = tokio::io::copy(&mut start.into_inner(), &mut tokio::io::sink()).await;
    output
}

/// Formats `host:port`, with brackets around an IPv6 address.
fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Formats a duration like Go, for whole seconds and milliseconds.
fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match (seconds, duration.subsec_millis()) {
        (0, ms) => format!("{ms}ms"),
        (s, 0) if s < 60 => format!("{s}s"),
        (s, 0) => format!("{}m{}s", s / 60, s % 60),
        _ => format!("{}s", duration.as_secs_f64()),
    }
}

/// Formats a connection error like Go's dialer.
fn dial_error(address: &str, error: &std::io::Error) -> String {
    use std::io::ErrorKind;
    let why = match error.kind() {
        ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        ErrorKind::ConnectionReset => "connect: connection reset by peer".to_owned(),
        _ => error.to_string(),
    };
    format!("dial tcp {address}: {why}")
}

async fn tcp(host: &str, port: u16, limit: Duration) -> ProbeResult {
    let address = host_port(host, port);
    match timeout(limit, TcpStream::connect(&address)).await {
        Ok(Ok(_)) => ProbeResult::Success,
        Ok(Err(error)) => ProbeResult::Failure(dial_error(&address, &error)),
        Err(_) => ProbeResult::Failure(format!("dial tcp {address}: i/o timeout")),
    }
}

#[cfg(test)]
mod tests;
